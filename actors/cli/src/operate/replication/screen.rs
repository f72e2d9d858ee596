//! The status of links as text.

use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::reason::Reason;
use ringwork_replication::status::{LinkStatus, ReplicationStatus};
use ringwork_server::command::client::{CliError, printable, write_line};
use ringwork_server::command::table::{Align, Table, bytes};
use ringwork_server::operate::replication::findings::{sources, span, warnings, warnings_of_sources};
use std::collections::BTreeMap;
use std::io::Write;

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
    if link.warnings.is_empty()
        && link.definitions.iter().flatten().any(|line| Reason::of(line) != Some(Reason::OnlyThere))
    {
        lines.push(format!(
            "'{PROGRAM} replication copy-definitions {name} --replace' gives the target this cluster's"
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
    lines.extend(status.has_entities.then(|| "entities are not linked; see 'backup --follow'".to_owned()));
    lines.extend(status.problem.iter().map(|problem| format!("problem: {problem}")));
    lines.iter().try_for_each(|line| write_line(output, &printable(line)))
}
