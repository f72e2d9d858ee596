//! What needs attention in the status of links.

use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::CLOCK_DIFFERENCE_MS_MAX;
use ringwork_replication::status::{LinkStatus, ReplicationStatus, SourceStatus};
use std::collections::{BTreeMap, BTreeSet};

/// As in the alert rules.
const LAG_MS_MAX: u64 = 300_000;

/// A duration for people, such as `3 min`.
pub fn span(ms: u64) -> String {
    match ms {
        ..120_000 => format!("{:.1} s", ms as f64 / 1000.0),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{:.1} days", ms as f64 / 86_400_000.0),
    }
}

/// What an operator should know about a link.
pub fn warnings(link: &LinkStatus) -> Vec<String> {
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
pub struct Source {
    /// `None` if all is well, otherwise whether it needs action now.
    pub is_problem: Option<bool>,
    /// Says in words which writes of the source this cluster may lack.
    pub completeness: String,
}

/// How complete the data of each source is.
pub fn sources(status: &ReplicationStatus) -> Vec<Source> {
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
/// What an operator should know about the clusters that send here.
pub fn warnings_of_sources(status: &ReplicationStatus) -> Vec<String> {
    let mut all = Vec::new();
    for (cluster, modules) in &status.received {
        let written = modules.iter().filter(|(_, its)| its.own_writes_for_ms.is_some());
        let written = Vec::from_iter(written.map(|(module, _)| module.as_str())).join(", ");
        if let Some(ms) = modules.values().filter_map(|its| its.own_writes_for_ms).max() {
            all.push(format!(
                "this cluster has been in use for {written} for {}, and the cluster {cluster} does not get its writes. \
                 Add a link to that one; or if it is lost, run '{PROGRAM} replication remove {cluster}'",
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
pub fn findings(status: &ReplicationStatus) -> Vec<(bool, String)> {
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
