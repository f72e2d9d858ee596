//! The commands for the runs of workflows.

use super::history::{self, EndedFilter};
use super::understood;
use ringwork_backup::times::time;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table};
use ringwork_server::operate::runs::{AwaitStatus, CANCEL, DROP, LIST, RETRY, RunPage, RunStatus};
use serde_json::json;
use std::io::Write;
use std::time::Duration;

/// The arguments of `entities runs`.
#[derive(clap::Args)]
pub(crate) struct ListArguments {
    /// Only the runs of this entity.
    entity: Option<String>,
    /// Only stuck runs, which wait for an operator or a deploy.
    #[arg(long, conflicts_with = "ended")]
    stuck: bool,
    /// List the runs that have ended instead, the latest one first.
    #[arg(long)]
    ended: bool,
    #[command(flatten)]
    filter: EndedFilter,
    /// The maximum number of runs.
    #[arg(long)]
    limit: Option<usize>,
    #[command(flatten)]
    node: NodeArguments,
}

/// Names one run.
#[derive(clap::Args)]
pub(crate) struct RunArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    /// The name of the run.
    run: String,
    #[command(flatten)]
    node: NodeArguments,
}

fn summary(run: &RunStatus) -> String {
    let RunStatus { name, workflow, state, .. } = run;
    let cancelled = if run.cancelled { "cancelled, " } else { "" };
    let due = run.due_ms.map(|ms| format!(", due at {}", time(ms))).unwrap_or_default();
    let why = run.error.clone().unwrap_or_else(|| run.waits_for.join(", "));
    let separator = if why.is_empty() { "" } else { "; " };
    printable(&format!(
        "run {name:?} of {workflow} from {}: {cancelled}{state}{due}{separator}{why}",
        time(run.started_ms)
    ))
    .into()
}

/// Prints runs with their awaits.
pub(crate) fn show(runs: Vec<RunStatus>, output: &mut dyn Write) -> Result<(), CliError> {
    for run in runs {
        write_line(output, &format!("\n{}", summary(&run)))?;
        show_awaits(run.awaits, output)?;
    }
    Ok(())
}

pub(super) fn show_awaits(awaits: Vec<AwaitStatus>, output: &mut dyn Write) -> Result<(), CliError> {
    let mut table =
        Table::new(&["await", "kind", "begun", "took", "failures", "outcome"].map(|it| (it, Align::Left)));
    for one in awaits {
        let took = one
            .ended_ms
            .map(|ms| humantime::format_duration(Duration::from_millis(ms.saturating_sub(one.begun_ms))));
        let took = took.map_or_else(|| "-".to_owned(), |took| took.to_string());
        table.row(
            [one.name, one.kind, time(one.begun_ms), took, one.failures.to_string(), one.outcome]
                .map(|it| printable(&it).into_owned()),
        );
    }
    table.write(output)
}

/// `entities runs`.
pub(crate) async fn list(arguments: ListArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let ListArguments { entity, stuck, ended, filter, limit, node } = arguments;
    let (client, mut left) = (node.client()?.for_large_items(), limit.unwrap_or(usize::MAX));
    let entities = match entity {
        Some(entity) => vec![entity],
        None => understood(client.get("/admin/entities").await?["entities"].take())?,
    };
    if ended {
        return history::list_ended(&node, entities, &filter, left, output).await;
    }

    for entity in entities {
        let mut after = None;
        while left > 0 {
            let mut query = vec![("entity", entity.clone()), ("stuck", stuck.to_string())];
            query.extend(after.map(|after| ("after", after)));
            let page: RunPage = understood(client.get(&(LIST.to_owned() + &query_string(&query))).await?)?;

            for run in page.runs.iter().take(left) {
                let mut fields = json!(run);
                fields["entity"] = json!(entity);
                write_line(
                    output,
                    &if node.json {
                        json_line(&fields)
                    } else {
                        format!("{entity} {:?}, {}", run.key, summary(run))
                    },
                )?;
            }
            (left, after) = (left.saturating_sub(page.runs.len()), page.next);
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}

async fn order(
    path: &str,
    arguments: RunArguments,
    done: &str,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let RunArguments { entity, key, run, node } = arguments;
    node.client()?
        .post(&(path.to_owned() + &query_string(&[("entity", entity), ("key", key), ("run", run)])), None)
        .await?;
    write_line(output, if node.json { "{}" } else { done })
}

/// `entities retry`.
pub(crate) async fn retry(run: RunArguments, output: &mut dyn Write) -> Result<(), CliError> {
    order(RETRY, run, "it is tried again; 'entities show' has its progress", output).await
}

/// `entities cancel`.
pub(crate) async fn cancel(
    run: RunArguments,
    is_forced: bool,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    match is_forced {
        true => order(DROP, run, "the run has ended, and has undone nothing", output).await,
        false => {
            order(
                CANCEL,
                run,
                "cancelled: its waits end. A stuck run needs a corrected program, or --force",
                output,
            )
            .await
        }
    }
}
