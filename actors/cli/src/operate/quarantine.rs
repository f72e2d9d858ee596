//! `ringwork quarantine`: the calls that have ended a node.

use crate::operate::cluster::understood;
use clap::{Args, Subcommand};
use ringwork_server::command::client::{CliError, NodeArguments, json_line, printable, write_line};
use ringwork_server::command::table::{Align, Table, counted};
use ringwork_server::operate::quarantine::{LIST, QuarantinedCall, QuarantinedCalls, RELEASE};
use serde_json::json;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

const HELP: &str = "\
A call that crashes a node, or never returns, is refused from then on. After two such calls at one key,
the whole method is refused for that key. After such calls at three keys, it is refused for all keys.
Release a call only after you have fixed the program, or it crashes a node again. Any node answers for
the whole cluster.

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
    /// Releases one quarantined call, or all, and retries their timers, messages and effects.
    Release {
        /// Its id, as 'list' shows it.
        id: Option<String>,
        #[command(flatten)]
        node: NodeArguments,
    },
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
