//! The checks of the automation and of the archive, and the checklist of docs/production.md.

use super::Findings;
use ringwork_server::operate::backup::archive::ArchiveStatus;
use ringwork_server::operate::overview::{Overview, Report};
use std::collections::BTreeSet;

const COPIES_MIN: usize = 3;
/// A daily backup may take some hours.
const BACKUP_AGE_MS_MAX: u64 = 36 * 3_600_000;
/// As in the alert rules.
const ARCHIVE_LAG_SECONDS_MAX: u64 = 60;
const SCRAPE_AGE_MS_MAX: u64 = 5 * 60_000;

impl Findings {
    pub(super) fn check_automation(&mut self, overview: &Overview) {
        let statuses =
            Vec::from_iter(overview.reports.values().filter_map(|report| report.automation.as_ref()));
        if !statuses.is_empty() && !overview.reports.values().any(|report| report.ready) {
            let advice = "a new cluster serves when its expected nodes are there. If this one has had data, check \
                          that the nodes have their volumes; see docs/automation.md";
            self.add("automation", true, "no member serves".to_owned(), advice);
        }

        if statuses.iter().any(|status| status.is_paused) {
            let advice = "resume it with 'ringwork unset cluster.automatic'";
            return self.add("automation", false, "it is paused".to_owned(), advice);
        }

        for reason in BTreeSet::from_iter(statuses.iter().filter_map(|status| status.waits_because.as_ref()))
        {
            self.add("automation", false, format!("it waits: {reason}"), "see docs/automation.md");
        }
        if let Some(names) =
            lacking(overview, |report| report.automation.is_some()).filter(|_| !statuses.is_empty())
        {
            self.add(
                "automation",
                false,
                format!("it is off at {names}"),
                "set cluster.automatic on all nodes",
            );
        }
    }

    /// A restore opens the entities last. `are_entities_restoring` says that it has not got so far.
    pub(super) fn check_archive(&mut self, status: &ArchiveStatus, are_entities_restoring: bool) {
        if status.is_restoring {
            let found = match status.restore {
                Some(_) => "the cluster refuses its clients, because its restore is not complete",
                None => {
                    "the cluster refuses its clients until it is restored, because of cluster.await_restore"
                }
            };
            let advice = "run 'ringwork restore', unless that is running; see docs/disaster-recovery.md";
            self.add("archive", true, found.to_owned(), advice);
        } else if are_entities_restoring {
            let found = "the entities refuse calls, because their restore is not complete".to_owned();
            self.add("entities", true, found, "run 'ringwork restore' again, unless it is running");
        } else if let Some(seconds) = status.lag_seconds.filter(|seconds| *seconds > ARCHIVE_LAG_SECONDS_MAX)
        {
            let advice = "see whether 'ringwork backup --follow' runs, and what it says";
            self.add("archive", false, format!("it is {seconds} s behind"), advice);
        }
    }

    /// `archive_lags_seconds` has an entry for each kind of modules, which is empty if they have no archive.
    pub(super) fn check_production(&mut self, overview: &Overview, archive_lags_seconds: &[Option<u64>]) {
        let mut add = |is_problem, found: Option<String>, advice| {
            if let Some(found) = found {
                self.add("production", is_problem, found, advice);
            }
        };
        let holders = Vec::from_iter(overview.cluster.members.iter().filter(|member| member.partitions > 0));

        let open = lacking(overview, |report| report.secured);
        add(true, open.map(|names| format!("no login is needed at {names}")), "see docs/security.md");

        let copies = holders.len().min(overview.replicas);
        let found = (copies < COPIES_MIN).then(|| format!("each key is on {copies} of the nodes"));
        add(true, found, "run at least three nodes, with quorum.n_val = 3 or more");

        let age_ms =
            overview.last_backup.as_ref().map(|last| overview.now_ms.saturating_sub(last.finished_ms));
        let is_old = age_ms.is_none_or(|age_ms| age_ms > BACKUP_AGE_MS_MAX);
        let found = is_old.then(|| "no backup has finished in the last 36 hours".to_owned());
        add(true, found, "check the backup service; see docs/backup.md");

        add(true, fault_of_archive(archive_lags_seconds), "check the backup service; see docs/archive.md");

        let unwatched =
            lacking(overview, |report| report.last_scrape_age_ms.is_some_and(|it| it < SCRAPE_AGE_MS_MAX));
        let found = unwatched
            .map(|names| format!("nothing has scraped the metrics of {names} in the last 5 minutes"));
        add(true, found, "check Prometheus; see docs/monitoring.md");

        let locations =
            BTreeSet::from_iter(holders.iter().filter_map(|member| member.location.as_ref())).len();
        let found = (locations < COPIES_MIN).then(|| format!("the nodes name {locations} of 3 locations"));
        add(false, found, "run them in three zones, and tell them with 'ringwork cluster location'");

        let removes =
            |report: &Report| report.automation.as_ref().is_some_and(|status| status.removes_members);
        let found =
            lacking(overview, removes).map(|_| "a member that stays down needs an operator".to_owned());
        add(false, found, "set cluster.automatic, and choose cluster.remove_after; see docs/automation.md");

        let unlimited = lacking(overview, |report| report.memory_bytes_max.is_some());
        let found = unlimited.map(|names| format!("there is no memory limit at {names}"));
        add(false, found, "set node.memory_bytes_max, or limit the container");
    }
}

fn fault_of_archive(lags_seconds: &[Option<u64>]) -> Option<String> {
    if lags_seconds.contains(&None) {
        return Some("the cluster has no archive".to_owned());
    }
    let seconds =
        lags_seconds.iter().flatten().max().filter(|seconds| **seconds > ARCHIVE_LAG_SECONDS_MAX)?;
    Some(format!("the writes of the last {seconds} s are in no archive"))
}

/// The names of the members that lack something, if there are any.
fn lacking(overview: &Overview, has_it: impl Fn(&Report) -> bool) -> Option<String> {
    let names = overview.reports.iter().filter(|(_, report)| !has_it(report)).map(|(name, _)| name.clone());
    names.reduce(|all, next| format!("{all}, {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_that_is_more_than_a_minute_behind_is_a_warning() {
        let found = |lag_seconds| {
            let mut status = ArchiveStatus::default();
            status.lag_seconds = lag_seconds;

            let mut findings = Findings::default();
            findings.check_archive(&status, false);
            Vec::from_iter(findings.0.iter().map(|it| format!("{}: {}", it.severity, it.found)))
        };

        assert!(found(None).is_empty() && found(Some(60)).is_empty());
        assert_eq!(found(Some(61)), ["warning: it is 61 s behind"]);
    }

    #[test]
    fn production_needs_an_archive_that_keeps_up() {
        assert_eq!(fault_of_archive(&[Some(1), Some(60)]), None);
        assert_eq!(fault_of_archive(&[Some(1), None]).unwrap(), "the cluster has no archive");
        assert_eq!(
            fault_of_archive(&[Some(61), Some(1)]).unwrap(),
            "the writes of the last 61 s are in no archive"
        );
    }

    #[test]
    fn a_restore_that_has_not_opened_the_entities_is_a_problem() {
        let mut findings = Findings::default();
        findings.check_archive(&ArchiveStatus::default(), true);
        assert_eq!(
            Vec::from_iter(findings.0.iter().map(|it| (it.check, it.severity))),
            [("entities", "problem")]
        );
    }
}
