//! `entities history`, and `entities runs --ended`.

use super::runs::show_awaits;
use super::understood;
use ringwork_backup::times::{parse_time, time};
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table};
use ringwork_server::operate::runs::{ENDED, EndedRun, EndedRunPage, HISTORY, KeyHistory, OUTCOMES};
use serde_json::json;
use std::io::Write;

/// The arguments of `entities history`.
#[derive(clap::Args)]
pub(crate) struct HistoryArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
pub(super) struct EndedFilter {
    /// Only the ended runs of this workflow.
    #[arg(long, requires = "ended")]
    workflow: Option<String>,
    /// Only those with this outcome.
    #[arg(long, requires = "ended", value_parser = OUTCOMES)]
    outcome: Option<String>,
    /// Only those that ended at this time or later: 2027-01-05T09:30:00Z, or 2h for two hours ago.
    #[arg(long, requires = "ended", value_name = "TIME", value_parser = time_or_age)]
    since: Option<u64>,
    /// Only those that ended before this time.
    #[arg(long, requires = "ended", value_name = "TIME", value_parser = time_or_age)]
    until: Option<u64>,
}

/// Returns milliseconds since 1970.
fn time_or_age(text: &str) -> Result<u64, String> {
    match humantime::parse_duration(text.trim()) {
        Ok(age) => {
            Ok(Clock::system().wall_ms().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)))
        }
        Err(_) => parse_time(text).map_err(|advice| format!("{advice}, or an age such as 2h")),
    }
}

fn summary(run: &EndedRun) -> String {
    let EndedRun { name, workflow, outcome, .. } = run;
    let (from, to) = (time(run.started_ms), time(run.ended_ms));
    let trace = run.trace_id.as_ref().map(|id| format!(", trace {id}")).unwrap_or_default();
    printable(&format!("run {name:?} of {workflow} from {from} to {to}: {outcome}{trace}")).into()
}

/// `entities history`.
pub(crate) async fn show(arguments: HistoryArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let HistoryArguments { entity, key, node } = arguments;
    let path = HISTORY.to_owned() + &query_string(&[("entity", entity), ("key", key)]);
    let answer = node.client()?.for_large_items().get(&path).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let KeyHistory { calls, runs } = understood(answer)?;
    if calls.is_empty() {
        let causes = "its entity needs `history = …`, and the key a write since then";
        write_line(output, &format!("no calls are kept: {causes}"))?;
    } else {
        let mut table =
            Table::new(&["time", "method", "by", "outcome", "request", "trace"].map(|it| (it, Align::Left)));
        for call in calls {
            let by = call.by.map_or(call.source.clone(), |name| format!("{} {name}", call.source));
            let outcome = if call.declined { "declined" } else { "ok" }.to_owned();
            let [request, trace] =
                [call.request, call.trace_id].map(|id| id.unwrap_or_else(|| "-".to_owned()));
            let cells = [time(call.at_ms), call.method, by, outcome, request, trace];
            table.row(cells.map(|it| printable(&it).into_owned()));
        }
        table.write(output)?;
    }

    for run in runs {
        write_line(output, &format!("\n{}", summary(&run)))?;
        if run.await_count > run.awaits.len() {
            write_line(output, &format!("the last {} of {} awaits:", run.awaits.len(), run.await_count))?;
        }
        show_awaits(run.awaits, output)?;
    }
    Ok(())
}

pub(super) async fn list_ended(
    node: &NodeArguments,
    entities: Vec<String>,
    filter: &EndedFilter,
    mut left: usize,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    if filter.since.zip(filter.until).is_some_and(|(since, until)| since > until) {
        return Err(CliError::Failed("--since is later than --until".to_owned()));
    }

    let client = node.client()?.for_large_items();
    let limit = left;
    for entity in entities {
        let mut after = None;
        while left > 0 {
            let given = [
                ("entity", Some(entity.clone())),
                ("workflow", filter.workflow.clone()),
                ("outcome", filter.outcome.clone()),
                ("since_ms", filter.since.map(|ms| ms.to_string())),
                ("until_ms", filter.until.map(|ms| ms.to_string())),
                ("after", after),
            ];
            let query = Vec::from_iter(given.into_iter().filter_map(|(name, value)| Some((name, value?))));
            let page: EndedRunPage =
                understood(client.get(&(ENDED.to_owned() + &query_string(&query))).await?)?;

            for run in page.runs.iter().take(left) {
                let mut fields = json!(run);
                fields["entity"] = json!(entity);
                let plain = || format!("{entity} {:?}, {}", run.key, summary(run));
                write_line(output, &if node.json { json_line(&fields) } else { plain() })?;
            }
            left = left.saturating_sub(page.runs.len());
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }

    if left == limit && !node.json {
        write_line(output, "no ended run matches; workflows.history_keep says for how long runs are kept")?;
    }
    Ok(())
}
