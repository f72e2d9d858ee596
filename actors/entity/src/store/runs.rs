//! What is stored of a workflow's run: a job that says when it goes on, an entry in the list of its key, and a record
//! for each await. The records are the elements of a collection, so they are read and swept like those.

use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::{Action, Job};
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};

/// The job of a run is an effect with this text and the workflow as its name. The key of its action names the run.
pub(crate) const EFFECT_PREFIX: &str = "of the workflow ";
/// For the names of runs and of awaits.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// `None` for other jobs.
pub(crate) fn workflow_of(job: &Job) -> Option<&str> {
    job.action().filter(|action| action.service.is_empty())?.name.strip_prefix(EFFECT_PREFIX)
}

pub(crate) fn name_of(job: &Job) -> String {
    job.action().map(|action| String::from_utf8_lossy(&action.key).into_owned()).unwrap_or_default()
}

/// The runs of a key, the oldest one first.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Runs(pub(crate) Vec<Run>);

impl Wire for Runs {}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) name: String,
    /// That of its job.
    pub(crate) id: CallId,
    /// The ids of its steps derive from this. A job that starts the run again after a restore gives it the same one.
    pub(crate) origin: CallId,
    pub(crate) started_ms: u64,
    /// Of the workflow: at the start, and the highest that has run it.
    pub(crate) first_version: u32,
    pub(crate) last_version: u32,
    pub(crate) is_cancelled: bool,
    /// A change of the state has to wake it.
    pub(crate) has_condition: bool,
    /// When such a change has woken it. Its conditions were false until then.
    pub(crate) changed_ms: u64,
    pub(crate) is_stuck: bool,
    /// How often an operator has had it tried again.
    pub(crate) retries: u32,
    /// The names of its first open awaits, when it has last left memory.
    pub(crate) waits_for: Vec<String>,
}

impl Run {
    pub(crate) fn collection(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.id.ordered())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AwaitKind {
    Call,
    Step,
    Sleep,
    Until,
    Read,
}

impl AwaitKind {
    pub(crate) fn name(self) -> &'static str {
        ["call", "step", "sleep", "until", "read"][self as usize]
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) kind: AwaitKind,
    pub(crate) begun_ms: u64,
    /// The deadline of a wait, or the time of the next attempt.
    pub(crate) due_ms: u64,
    pub(crate) failure: Option<Box<Failure>>,
    /// Of an open call. Each attempt sends the same, whatever the program has become.
    pub(crate) message: Option<Box<(CallId, Action)>>,
    pub(crate) end: Option<End>,
}

impl Wire for Record {}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) attempts: u32,
    pub(crate) error: String,
    /// [`Run::retries`] at that time. After a further one, the attempts count from 0.
    pub(crate) retries: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct End {
    /// The awaits of a run have ended in this order.
    pub(crate) number: usize,
    pub(crate) at_ms: u64,
    /// `None` for a wait that was cancelled, and for a step after its last attempt.
    pub(crate) value: Option<Blob>,
}
