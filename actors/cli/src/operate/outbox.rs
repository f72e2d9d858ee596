//! `ringwork outbox`: the timers, messages and effects that keep failing.

use crate::operate::cluster::understood;
use clap::{Args, Subcommand};
use ringwork_cluster::outbox::failing::FailingJobs;
use ringwork_core::module::call_id::CallId;
use ringwork_server::command::client::{CliError, NodeArguments, json_line, write_line};
use ringwork_server::command::table::{Align, Table};
use serde_json::json;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

const OUTBOX_HELP: &str = "\
Modules set timers, send each other messages and start effects. One that fails is retried with
exponential backoff (1, 2, 4, ... seconds, at most an hour), and is given up after 32 attempts. Any
node answers for the whole cluster.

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
    /// Shows the timers, messages and effects whose last attempt has failed.
    List {
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Retries a failing timer, message or effect now; without an id, all of them.
    Retry {
        /// Its id, as 'list' shows it.
        id: Option<CallId>,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Deletes a failing timer, message or effect.
    Drop {
        /// Its id, as 'list' shows it.
        id: CallId,
        #[command(flatten)]
        node: NodeArguments,
    },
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
