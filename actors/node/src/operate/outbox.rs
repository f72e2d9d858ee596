//! `ringwork outbox` and its routes: the timers, messages and effects that keep failing.

use crate::command::client::{CliError, NodeArguments, json_line, write_line};
use crate::command::table::{Align, Table};
use crate::front::changes::{answer, needed, optional};
use crate::front::input::Query;
use crate::front::{AppState, Problem, only_get, only_post};
use crate::operate::cluster::understood;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use clap::{Args, Subcommand};
use ringwork_core::module::call_id::CallId;
use ringwork_runtime::outbox::failing::{self, FailingJobs, Order};
use serde::Deserialize;
use serde_json::json;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

const EXAMPLE: &str = r#"{"id": "019b5a3c41f20000d3a41c8e77b0f912"}"#;

const OUTBOX_HELP: &str = "\
Modules set timers, send each other messages and start effects. One that fails is tried again after
1, 2, 4, ... seconds, at least once an hour, and is given up after 32 attempts. Any node answers for
the whole cluster.

Examples:
  ringwork outbox list
  ringwork outbox retry";

/// Arguments of `ringwork outbox`.
#[derive(Args)]
#[command(after_help = OUTBOX_HELP)]
pub(crate) struct OutboxArguments {
    #[command(subcommand)]
    command: OutboxCommand,
}

#[derive(Subcommand)]
enum OutboxCommand {
    /// Shows those whose last attempt has failed.
    List {
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Tries one of them again now, or all.
    Retry {
        /// Its id, as 'list' shows it.
        id: Option<CallId>,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Deletes one of them.
    Drop {
        /// Its id, as 'list' shows it.
        id: CallId,
        #[command(flatten)]
        node: NodeArguments,
    },
}

#[derive(Deserialize, Default, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryBody {
    #[schemars(with = "Option<String>")]
    id: Option<CallId>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DropBody {
    #[schemars(with = "String")]
    id: CallId,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/admin/outbox", web::get().to(list)))
        .service(only_post("/admin/outbox/retry", web::post().to(retry)))
        .service(only_post("/admin/outbox/drop", web::post().to(drop_one)));
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(carry_out(&state, Query::parse_only(&request, &[]).map(|_| Order::List)).await)
}

async fn retry(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let body = optional(&state, &request, payload, EXAMPLE).await;
    answer(carry_out(&state, body.map(|RetryBody { id }| Order::Retry(id))).await)
}

async fn drop_one(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let body = needed(&state, &request, payload, EXAMPLE).await;
    answer(carry_out(&state, body.map(|DropBody { id }| Order::Drop(id))).await)
}

async fn carry_out(state: &AppState, order: Result<Order, Problem>) -> Result<FailingJobs, Problem> {
    let order = order?;
    let found = failing::order(&state.core, order).await;
    match order {
        Order::Retry(Some(id)) | Order::Drop(id) if found.jobs.is_empty() && found.problems.is_empty() => {
            Err(Problem::not_found(
                "not-failing",
                format!("no timer, message or effect with the id {id} fails"),
            ))
        }
        _ => Ok(found),
    }
}

/// Runs `ringwork outbox`.
pub(crate) async fn run(arguments: OutboxArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let (node, change) = match arguments.command {
        OutboxCommand::List { node } => (node, None),
        OutboxCommand::Retry { id, node } => (node, Some(("/admin/outbox/retry", id, "tried again now"))),
        OutboxCommand::Drop { id, node } => (node, Some(("/admin/outbox/drop", Some(id), "dropped"))),
    };
    let client = node.client()?;
    let answer = match change {
        Some((path, id, _)) => client.post(path, Some(&json!({ "id": id }))).await?,
        None => client.get("/admin/outbox").await?,
    };
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let found: FailingJobs = understood(&answer, client.url())?;
    match change {
        _ if found.jobs.is_empty() => write_line(output, "no timer, message or effect fails")?,
        Some((.., done)) => write_line(output, &format!("{done}: {}", found.jobs.len()))?,
        None => table(&found).write(output)?,
    }
    if found.more {
        write_line(output, "there are more; each node handles 1000 of a module at a time")?;
    }
    found.problems.iter().try_for_each(|problem| write_line(output, &format!("incomplete: {problem}")))
}

fn table(found: &FailingJobs) -> Table {
    let columns = ["id", "module", "key", "what", "attempts", "next", "error"];
    let mut table = Table::new(&columns.map(|title| (title, Align::Left)));
    for job in found.jobs.iter().cloned() {
        let time = |next_ms| {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(next_ms)).to_string()
        };
        let next = job.next_ms.map_or("given up".to_owned(), time);
        table.row([
            job.id.to_string(),
            job.service,
            job.key,
            job.what,
            job.attempts.to_string(),
            next,
            job.error,
        ]);
    }
    table
}
