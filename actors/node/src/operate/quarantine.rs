//! `ringwork quarantine` and its routes: the calls that have ended a node.

use crate::command::client::{CliError, NodeArguments, json_line, printable, write_line};
use crate::command::table::{Align, Table, counted};
use crate::front::changes::{answer, optional};
use crate::front::input::Query;
use crate::front::problem::quoted;
use crate::front::{AppState, Problem, only_get, only_post};
use crate::operate::cluster::understood;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use clap::{Args, Subcommand};
use ringwork_core::module::quarantine::{Report, scope, shown_key};
use ringwork_runtime::context::quarantine;
use ringwork_runtime::node::NodeCore;
use ringwork_runtime::outbox::failing;
use ringwork_runtime::platform::metrics::Metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

const LIST: &str = "/admin/quarantine";
const RELEASE: &str = "/admin/quarantine/release";
const EXAMPLE: &str = r#"{"id": "5f0c1b7a9e3d2c48"}"#;

const HELP: &str = "\
A call that crashes a node, or never returns, is refused from then on. After two calls at one key the
method is closed for that key, and after calls at three keys for all. Release it when the program is
corrected: otherwise it ends a node again. Any node answers for the whole cluster.

Examples:
  ringwork quarantine list
  ringwork quarantine release";

/// Arguments of `ringwork quarantine`.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct QuarantineArguments {
    #[command(subcommand)]
    command: QuarantineCommand,
}

#[derive(Subcommand)]
enum QuarantineCommand {
    /// Shows the calls in quarantine.
    List {
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Lets one of them run again, or all, and retries their timers, messages and effects.
    Release {
        /// Its id, as 'list' shows it.
        id: Option<String>,
        #[command(flatten)]
        node: NodeArguments,
    },
}

#[derive(Deserialize, Default, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReleaseBody {
    id: Option<String>,
}

/// A call that has ended a node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct QuarantinedCall {
    id: String,
    module: String,
    key: String,
    /// The method, message, command or effect.
    method: String,
    /// The node that it has ended, and how.
    node: String,
    cause: String,
    /// "this call", "the method for this key" or "the method for all keys".
    refused: String,
    /// In milliseconds since 1970.
    at_ms: u64,
    /// When it is released by itself; null if only an operator does that.
    until_ms: Option<u64>,
}

/// Calls that have ended a node, the oldest one first.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct QuarantinedCalls {
    calls: Vec<QuarantinedCall>,
    /// Why not all jobs of released calls were retried now.
    problems: Vec<String>,
}

impl QuarantinedCalls {
    fn of(reports: Vec<Report>, problems: Vec<String>) -> Self {
        let shown = |report: &Report| {
            let Report { call, node, cause, at_ms, until_ms, .. } = report.clone();
            QuarantinedCall {
                id: call.id(),
                key: String::from_utf8_lossy(&call.key).into_owned(),
                module: call.module,
                method: call.method,
                node,
                cause,
                refused: scope(&reports, report).to_owned(),
                at_ms,
                until_ms,
            }
        };
        Self { calls: reports.iter().map(shown).collect(), problems }
    }
}

/// The calls in quarantine, in words.
pub(super) fn described(node: &NodeCore) -> Vec<String> {
    let reports = node.quarantined();
    reports.iter().map(|report| format!("{report}, so {} is refused", scope(&reports, report))).collect()
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get(LIST, web::get().to(list))).service(only_post(RELEASE, web::post().to(release)));
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(
        Query::parse_only(&request, &[]).map(|_| QuarantinedCalls::of(state.core.quarantined(), Vec::new())),
    )
}

async fn release(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<web::Json<QuarantinedCalls>, Problem> {
    let ReleaseBody { id } = optional(&state, &request, payload, EXAMPLE).await?;
    let released = quarantine::release(&state.core, id.clone()).await.map_err(Problem::administration)?;
    if let Some(id) = id.filter(|_| released.is_empty()) {
        let why = format!("no call with the id {:?} is in quarantine", quoted(&id));
        return Err(Problem::not_found("not-quarantined", why));
    }

    let mut retried = failing::retry_quarantined(&state.core).await;
    retried.problems.extend(retried.more.then(|| "more jobs fail than are handled at a time".to_owned()));
    Ok(web::Json(QuarantinedCalls::of(released, retried.problems)))
}

pub(super) fn add_metrics(node: &NodeCore, metrics: &mut Metrics) {
    let mut counts = BTreeMap::<_, u64>::new();
    for Report { call, .. } in node.quarantined() {
        *counts.entry((call.module, shown_key(&call.key), call.method)).or_default() += 1;
    }

    let help =
        "Calls that have ended a node of the cluster and are refused, by `module`, `key` and `method`.";
    let mut series = metrics.gauge("quarantined_calls", help);
    for ((module, key, method), count) in counts {
        series.with(&[("module", &module), ("key", &key), ("method", &method)], count);
    }
}

/// Runs `ringwork quarantine`.
pub(crate) async fn run(arguments: QuarantineArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let (node, release) = match arguments.command {
        QuarantineCommand::List { node } => (node, None),
        QuarantineCommand::Release { id, node } => (node, Some(json!({ "id": id }))),
    };
    let client = node.client()?;
    let answer = match &release {
        Some(body) => client.post(RELEASE, Some(body)).await?,
        None => client.get(LIST).await?,
    };
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let QuarantinedCalls { calls, problems } = understood(&answer, client.url())?;
    match release {
        _ if calls.is_empty() => write_line(output, "no call is in quarantine")?,
        Some(_) => write_line(output, &format!("released {}", counted(calls.len(), "call", "calls")))?,
        None => table(calls).write(output)?,
    }
    let advice = "other jobs run at their next attempt, or after 'outbox retry'";
    problems.iter().try_for_each(|problem| write_line(output, &format!("{}; {advice}", printable(problem))))
}

fn table(calls: Vec<QuarantinedCall>) -> Table {
    let columns = ["id", "module", "key", "method", "refused", "until", "ended", "at", "by"];
    let mut table = Table::new(&columns.map(|title| (title, Align::Left)));
    let time = |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
    for QuarantinedCall { id, module, key, method, node, cause, refused, at_ms, until_ms } in calls {
        let until = until_ms.map_or("a release".to_owned(), time);
        table.row([id, module, key, method, refused, until, node, time(at_ms), cause]);
    }
    table
}
