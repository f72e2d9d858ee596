//! The status of links as text, and what in it needs attention.

use crate::command::client::{CliError, printable, write_line};
use crate::command::table::{Align, Table, bytes};
use ringwork_core::limits::CLOCK_DIFFERENCE_MS_MAX;
use ringwork_runtime::replication::status::{LinkStatus, ReplicationStatus, SourceStatus};
use std::collections::{BTreeMap, BTreeSet};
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
    all.extend(link.warnings.iter().cloned());
    all
}

/// What this cluster has of a source, for those of its modules that are in the same state.
pub(super) struct Source {
    /// `None` if all is well, otherwise whether it needs action now.
    pub(super) is_problem: Option<bool>,
    pub(super) completeness: String,
}

pub(super) fn sources(status: &ReplicationStatus) -> Vec<Source> {
    let mut all = Vec::new();
    for (cluster, modules) in &status.received {
        let mut by_state = BTreeMap::<_, Vec<_>>::new();
        modules
            .iter()
            .for_each(|(module, its)| by_state.entry(its.state.as_str()).or_default().push((module, its)));

        for (state, modules) in by_state {
            let names = Vec::from_iter(modules.iter().map(|(module, _)| module.as_str())).join(", ");
            let worst =
                |of: fn(&SourceStatus) -> Option<u64>| modules.iter().filter_map(|(_, its)| of(its)).max();
            let (lag_ms, silent_ms) = (worst(|its| its.lag_ms), worst(|its| its.silent_ms));
            let has = match (
                lag_ms,
                modules.iter().map(|(_, its)| (its.partitions_complete, its.partitions)).min(),
            ) {
                (Some(lag_ms), _) => format!("may lack the writes of the last {}", span(lag_ms)),
                (None, _) if state != "incomplete" => {
                    "may lack writes; the source's release does not report".into()
                }
                (None, Some((done, all @ 1..))) => {
                    format!("is incomplete: {done} of {all} partitions are copied")
                }
                (None, _) => "is incomplete: the first copy has not begun".to_owned(),
            };
            let heard = silent_ms
                .map_or("not heard since the start".to_owned(), |ms| format!("last heard {} ago", span(ms)));

            // After a failover, the silence is no news.
            let is_late =
                silent_ms.max(lag_ms) > Some(LAG_MS_MAX) && !modules.iter().any(|(_, its)| its.is_taken_over);
            all.push(Source {
                is_problem: (!matches!(state, "running" | "unknown")).then_some(is_late),
                completeness: format!("the copy of {names} from the cluster {cluster} {has}; {heard}"),
            });
        }
    }
    all
}

/// Why a target may have other data than its sources, although it has got everything.
fn warnings_of_sources(status: &ReplicationStatus) -> Vec<String> {
    let mut all = Vec::new();
    for (cluster, modules) in &status.received {
        let written = modules.iter().filter(|(_, its)| its.own_writes_for_ms.is_some());
        let written = Vec::from_iter(written.map(|(module, _)| module.as_str())).join(", ");
        if let Some(ms) = modules.values().filter_map(|its| its.own_writes_for_ms).max() {
            all.push(format!(
                "this cluster has been in use for {written} for {}, and the cluster {cluster} does not get its writes. \
                 Add a link to that one; or if it is lost, run 'ringwork replication remove {cluster}'",
                span(ms)
            ));
        }

        // A link back reports the same.
        let has_link_back = status.links.values().any(|link| link.target.as_ref() == Some(cluster));
        let reported =
            BTreeSet::from_iter(modules.values().filter(|_| !has_link_back).flat_map(|its| &its.warnings));
        all.extend(reported.into_iter().map(|warning| format!("from the cluster {cluster}: {warning}")));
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

    found.extend(
        sources(status).into_iter().filter_map(|source| Some((source.is_problem?, source.completeness))),
    );
    found.extend(warnings_of_sources(status).into_iter().map(|warning| (false, warning)));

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
    let warnings = warnings_of_sources(status).into_iter().map(|warning| format!("warning: {warning}"));
    let mut lines = sources(status).into_iter().map(|source| source.completeness).chain(warnings);
    lines.try_for_each(|line| write_line(output, &printable(&line)))?;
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
    if link.warnings.is_empty() && link.definitions.iter().flatten().any(|line| !line.ends_with("only there"))
    {
        lines.push(format!(
            "'ringwork replication copy-definitions {name} --replace' gives the target this cluster's"
        ));
    }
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
