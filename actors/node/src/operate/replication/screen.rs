//! The status of links as text, and what in it needs attention.

use crate::command::client::{CliError, printable, write_line};
use crate::command::table::{Align, Table, bytes};
use ringwork_core::limits::CLOCK_DIFFERENCE_MS_MAX;
use ringwork_runtime::replication::status::{LinkStatus, ReplicationStatus};
use std::collections::BTreeMap;
use std::io::Write;

/// As in the alert rules.
const LAG_MS_MAX: u64 = 300_000;

fn span(ms: u64) -> String {
    match ms {
        ..120_000 => format!("{:.1} s", ms as f64 / 1000.0),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{:.1} days", ms as f64 / 86_400_000.0),
    }
}

fn warnings(link: &LinkStatus) -> Vec<String> {
    let mut all =
        Vec::from_iter(link.definitions.iter().flatten().map(|line| format!("the definition {line}")));
    if link.clock_offset_ms.unsigned_abs() > CLOCK_DIFFERENCE_MS_MAX {
        all.push(format!(
            "the clocks of the two clusters differ by {}",
            span(link.clock_offset_ms.unsigned_abs())
        ));
    }
    all
}

/// What `doctor` reports, each with whether it needs action now.
pub(crate) fn findings(status: &ReplicationStatus) -> Vec<(bool, String)> {
    let mut found = Vec::from_iter(status.problem.iter().map(|problem| (true, problem.clone())));
    for (name, link) in &status.links {
        for (module, its) in &link.modules {
            let is_late = its.lag_ms > LAG_MS_MAX && its.state != "copying";
            let expires_soon = its.expires_in_ms.is_some_and(|ms| ms < its.lag_ms);
            let is_problem = is_late || expires_soon || its.state == "failing";
            if is_problem || its.state != "running" {
                let error = its
                    .last_error
                    .as_ref()
                    .filter(|_| matches!(its.state.as_str(), "failing" | "expired"))
                    .map(|error| format!("; last error: {}", error.message))
                    .unwrap_or_default();
                found.push((
                    is_problem,
                    format!(
                        "{name} is {} for {module}, with a lag of {}{error}",
                        its.state,
                        span(its.lag_ms)
                    ),
                ));
            }
        }
        found.extend(warnings(link).into_iter().map(|warning| (false, format!("{name}: {warning}"))));
    }

    let moving = status.jobs.iter().filter(|(_, jobs)| jobs.moving_to.is_some());
    found.extend(
        moving.map(|(module, _)| (false, format!("the jobs of {module} wait for their move to end"))),
    );
    found
}

pub(super) fn write(status: &ReplicationStatus, output: &mut dyn Write) -> Result<(), CliError> {
    write_line(output, &format!("cluster {}", printable(&status.cluster)))?;
    if status.links.is_empty() {
        write_line(output, "no link sends from here")?;
    }
    for (name, link) in &status.links {
        write_link(name, link, status.now_ms, output)?;
    }

    write_line(output, "")?;
    for (source, modules) in &status.sources {
        write_line(output, &printable(&format!("accepts {} from the cluster {source}", modules.join(", "))))?;
    }
    write_notes(status, output)
}

fn write_link(name: &str, link: &LinkStatus, now_ms: u64, output: &mut dyn Write) -> Result<(), CliError> {
    let target =
        link.target.as_ref().map_or("a stream to".to_owned(), |target| format!("to the cluster {target} at"));
    let limit = link.bytes_per_second.map(|rate| format!(", at most {}/s", bytes(rate))).unwrap_or_default();
    write_line(output, "")?;
    write_line(output, &printable(&format!("{name}: {target} {}{limit}", link.urls.join(" "))))?;

    let texts = ["module", "state"].map(|title| (title, Align::Left));
    let numbers =
        ["lag", "keys waiting", "items sent", "sent", "expires in"].map(|title| (title, Align::Right));
    let mut table = Table::new(&[&texts[..], &numbers].concat());
    let mut lines = Vec::new();
    for (module, its) in &link.modules {
        table.row([
            module.clone(),
            its.state.clone(),
            span(its.lag_ms),
            its.keys_waiting.to_string(),
            its.items_sent.to_string(),
            bytes(its.bytes_sent),
            its.expires_in_ms.filter(|_| its.state != "running").map(span).unwrap_or_default(),
        ]);
        if let Some(error) = &its.last_error {
            let ago = span(now_ms.saturating_sub(error.at_ms));
            lines.push(format!("last error of {module}, {ago} ago on {}: {}", error.node, error.message));
        }
    }
    table.write(output)?;

    lines.extend(warnings(link).iter().map(|warning| format!("warning: {warning}")));
    lines.iter().try_for_each(|line| write_line(output, &printable(line)))
}

pub(super) fn delay_by_members(status: &ReplicationStatus) -> Option<String> {
    let delays = !status.members_down.is_empty() && !status.links.is_empty();
    delays.then(|| format!("links can lag while nodes are down: {}", status.members_down.join(", ")))
}

/// What holds for the whole cluster.
pub(super) fn write_notes(status: &ReplicationStatus, output: &mut dyn Write) -> Result<(), CliError> {
    let mut modules = BTreeMap::<_, Vec<&str>>::new();
    status.jobs.iter().for_each(|(module, jobs)| modules.entry(jobs).or_default().push(module));

    let mut lines = Vec::new();
    for (jobs, modules) in modules {
        let place = match &jobs.moving_to {
            _ if jobs.run_here => "run here".to_owned(),
            None => format!("run only in the cluster {}; 'take-jobs' moves them here", jobs.cluster),
            Some(next) => format!("wait until the cluster {} has handed them to {next}", jobs.cluster),
        };
        lines.push(format!("timers, messages and effects of {} {place}", modules.join(", ")));
    }
    for source in status.sources.keys() {
        if status.links.values().all(|link| link.target.as_ref() != Some(source)) {
            lines.push(format!(
                "no link leads back to {source}; while that sends, what is deleted here can come back"
            ));
        }
    }
    lines.extend(delay_by_members(status));
    lines.extend(status.has_entities.then(|| "entities are not linked; only backups have them".to_owned()));
    lines.extend(status.problem.iter().map(|problem| format!("problem: {problem}")));
    lines.iter().try_for_each(|line| write_line(output, &printable(line)))
}
