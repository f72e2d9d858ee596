//! The paths and bodies of the routes for the runs of workflows and the history of keys. The crate `ringwork-entity`
//! serves them, and the commands read them. [`EndedRun`] and [`PastCall`] are also stored, so they must not change.

// The names of most fields say it all, and each comment would also be a description in `/openapi.json`.
#![allow(missing_docs)]

use ringwork_core::module::call_id::CallId;
use ringwork_core::wire::Wire;
use ringwork_http::front::Problem;
use ringwork_http::front::input::Query;
use ringwork_http::front::openapi::{Api, number, text};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// These three show users' data, so they need the permission for backups.
pub const LIST: &str = "/admin/backup/entities/runs";
pub const ENDED: &str = "/admin/backup/entities/ended";
/// How many ended runs a page has at most.
pub const PAGE_RUNS: usize = 100;
/// The latest time in a search: the end of the year 9999.
pub const TIME_MS_MAX: u64 = 253_402_300_800_000;
pub const HISTORY: &str = "/admin/backup/entities/history";
pub const RETRY: &str = "/admin/entities/runs/retry";
pub const CANCEL: &str = "/admin/entities/runs/cancel";
pub const DROP: &str = "/admin/entities/runs/drop";

/// The values of [`EndedRun::outcome`].
pub const OUTCOMES: [&str; 4] = [COMPLETED, STEP_FAILED, CANCELLED, TERMINATED];
pub const COMPLETED: &str = "completed";
pub const STEP_FAILED: &str = "step-failed";
pub const CANCELLED: &str = "cancelled";
pub const TERMINATED: &str = "terminated";

/// A run of a workflow that has not ended. Times are in milliseconds since 1970.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RunStatus {
    pub key: String,
    pub name: String,
    #[schemars(with = "String")]
    pub id: CallId,
    pub workflow: String,
    /// That of the workflow when the run began.
    pub version: u32,
    pub started_ms: u64,
    /// `running`, `queued`, `waiting`, `failing` or `stuck`.
    pub state: String,
    pub cancelled: bool,
    /// The first of its open awaits.
    pub waits_for: Vec<String>,
    /// When it goes on at the latest.
    pub due_ms: Option<u64>,
    pub error: Option<String>,
    /// The last ones, in their order.
    pub awaits: Vec<AwaitStatus>,
}

/// A step, a call or a wait of a run.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AwaitStatus {
    pub name: String,
    pub kind: String,
    pub begun_ms: u64,
    pub ended_ms: Option<u64>,
    pub failures: u32,
    /// A short result as JSON, or else its size, the last error, or `cancelled`.
    pub outcome: String,
}

/// Runs in the order of their keys, without their awaits.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct RunPage {
    pub runs: Vec<RunStatus>,
    /// The value of `after` for the next page; null at the end.
    pub next: Option<String>,
}

/// A run of a workflow that has ended. Times are in milliseconds since 1970.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct EndedRun {
    pub key: String,
    pub name: String,
    pub workflow: String,
    pub started_ms: u64,
    pub ended_ms: u64,
    /// `completed`, `step-failed` if a step has used up its attempts, `cancelled`, or `terminated`.
    pub outcome: String,
    /// Null unless it was traced.
    pub trace_id: Option<String>,
    /// The number of all its awaits.
    pub await_count: usize,
    /// The last hundred, in their order. Empty in a list of runs.
    pub awaits: Vec<AwaitStatus>,
}

impl Wire for EndedRun {}

/// Runs that have ended, the latest one first.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct EndedRunPage {
    pub runs: Vec<EndedRun>,
    /// The value of `after` for the next page; null at the end. A page may be empty although more follow.
    pub next: Option<String>,
}

/// A call of a writing method, without its arguments.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PastCall {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    pub method: String,
    /// `user`, `visitor`, `timer`, `message`, `workflow`, or `call` for one without a login.
    pub source: String,
    /// The name of the user, the visitor or the timer.
    pub by: Option<String>,
    /// Whether the method has returned an `Err`.
    pub declined: bool,
    /// The `x-request-id` of the client's request.
    pub request: Option<String>,
    /// Null unless it was traced.
    pub trace_id: Option<String>,
}

impl Wire for PastCall {}

/// What has happened to one key, the oldest first.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyHistory {
    /// Empty unless the entity has `history = …`.
    pub calls: Vec<PastCall>,
    pub runs: Vec<EndedRun>,
}

/// The outcome for which a request searches.
pub fn outcome_in(query: &Query) -> Result<Option<String>, Problem> {
    match query.get("outcome") {
        Some(outcome) if !OUTCOMES.contains(&outcome) => {
            Err(Problem::bad_request("bad-parameter", format!("outcome is one of {}", OUTCOMES.join(", "))))
        }
        outcome => Ok(outcome.map(str::to_owned)),
    }
}

/// Describes the routes [`HISTORY`] and [`ENDED`].
pub fn describe_history(api: &mut Api, key_bytes_max: usize, name_bytes_max: usize) {
    api.route(&format!("GET {HISTORY}"), "The last calls and the ended runs of a key")
        .needs("entity", text(1, 32), "Its name")
        .needs("key", text(1, key_bytes_max), "The key")
        .answers::<KeyHistory>(200);
    api.route(&format!("GET {ENDED}"), "The runs of an entity that have ended")
        .needs("entity", text(1, 32), "Its name")
        .query("prefix", text(0, key_bytes_max), "Only those of keys that begin with this")
        .query("workflow", text(1, name_bytes_max), "Only those of this workflow")
        .query("outcome", json!({ "type": "string", "enum": OUTCOMES }), "Only those with this outcome")
        .query("since_ms", number(0, TIME_MS_MAX), "Only those that ended then or later")
        .query("until_ms", number(0, TIME_MS_MAX), "Only those that ended before")
        .query("after", text(1, 2 * key_bytes_max), "The `next` of the page before")
        .answers::<EndedRunPage>(200);
}
