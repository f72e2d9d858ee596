//! The commands for the runs of workflows.

use super::understood;
use crate::group::leader::run_status::RunStatus;
use crate::service::admin::{self, EntityStatus};
use crate::service::runs::{CANCEL, DROP, LIST, RETRY, RunPage};
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table};
use serde_json::json;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999.
const WRITTEN_MS_MAX: u64 = 253_402_300_799_000;

#[derive(clap::Args)]
pub(super) struct ListArguments {
    /// Only the runs of this entity.
    entity: Option<String>,
    /// Only stuck runs, which wait for an operator or a deploy.
    #[arg(long)]
    stuck: bool,
    /// The maximum number of runs.
    #[arg(long)]
    limit: Option<usize>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
pub(super) struct RunArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    /// The name of the run.
    run: String,
    #[command(flatten)]
    node: NodeArguments,
}

fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(WRITTEN_MS_MAX))).to_string()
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

pub(super) fn show(runs: Vec<RunStatus>, output: &mut dyn Write) -> Result<(), CliError> {
    for run in runs {
        write_line(output, &format!("\n{}", summary(&run)))?;
        let mut table = Table::new(
            &["await", "kind", "begun", "took", "failures", "outcome"].map(|it| (it, Align::Left)),
        );
        for one in run.awaits {
            let took = one
                .ended_ms
                .map(|ms| humantime::format_duration(Duration::from_millis(ms.saturating_sub(one.begun_ms))));
            let took = took.map_or_else(|| "-".to_owned(), |took| took.to_string());
            table.row(
                [one.name, one.kind, time(one.begun_ms), took, one.failures.to_string(), one.outcome]
                    .map(|it| printable(&it).into_owned()),
            );
        }
        table.write(output)?;
    }
    Ok(())
}

pub(super) async fn list(arguments: ListArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let ListArguments { entity, stuck, limit, node } = arguments;
    let (client, mut left) = (node.client()?.for_large_items(), limit.unwrap_or(usize::MAX));
    let entities = match entity {
        Some(entity) => vec![entity],
        None => understood::<EntityStatus>(client.get(admin::STATUS).await?)?.entities,
    };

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

pub(super) async fn retry(run: RunArguments, output: &mut dyn Write) -> Result<(), CliError> {
    order(RETRY, run, "it is tried again; 'entities show' has its progress", output).await
}

pub(super) async fn cancel(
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
