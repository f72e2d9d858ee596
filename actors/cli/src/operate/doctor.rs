//! `ringwork doctor`: checks the limits, clocks, disks, certificates and placement of a whole cluster, and says what to
//! do about each finding.

mod production;

use super::cluster::understood;
use super::status::safety_of;
use ringwork_cluster::cluster::administration::{Availability, RingStatus};
use ringwork_cluster::operator::safety::{Difference, Safety, loss_text};
use ringwork_cluster::operator::verdicts;
use ringwork_cluster::outbox::failing::FailingJobs;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::scale;
use ringwork_server::operate::programs::screen::unfinished_deploy;
use ringwork_server::settings::shared::SharedValue;

use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, printable, write_line,
};
use ringwork_server::command::table::{bytes, counted};
use ringwork_server::operate::backup::archive::{self, ArchiveStatus};
use ringwork_server::operate::disk::DiskState;
use ringwork_server::operate::overview::{Overview, Report};
use ringwork_server::operate::replication;
use ringwork_server::operate::safety::{Examination, FINDINGS_PATH};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;

const HELP: &str = "\
A problem needs action now, and makes the exit code 1. A warning can wait. One node is asked, and it
asks the others.";
const CHECKS: [&str; 10] = [
    "members",
    "data",
    "settings",
    "placement",
    "limits",
    "clocks",
    "disks",
    "certificates",
    "security",
    "methods",
];
/// With fewer open files a node takes few connections.
const OPEN_FILES_MIN: u64 = 8192;
/// Beyond the first offset, writes through two nodes can seem out of order. Beyond the second, a node corrects its
/// time.
const CLOCK_OFFSETS_MS: [u64; 2] = [200, 1000];
/// The days before a certificate expires that give a warning, and a problem.
const EXPIRY_DAYS: [u64; 2] = [30, 7];
/// The ages of the oldest due job that give a warning, and a problem.
const BACKLOG_AGES_MS: [u64; 2] = [3000, 600_000];

/// Arguments of `ringwork doctor`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct DoctorArguments {
    /// Also check the list in docs/production.md: logins, copies, backups, monitoring, zones and limits.
    #[arg(long)]
    production: bool,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Serialize)]
struct Finding {
    check: &'static str,
    /// `problem` or `warning`.
    severity: &'static str,
    found: String,
    advice: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, check: &'static str, is_problem: bool, found: String, advice: &'static str) {
        self.0.push(Finding {
            check,
            severity: if is_problem { "problem" } else { "warning" },
            found,
            advice: PROGRAM.named_in(advice),
        });
    }

    fn check_members(&mut self, overview: &Overview) {
        for member in &overview.cluster.members {
            let name = &member.name;
            match overview.reports.get(name) {
                None if member.available == Availability::Down => {}
                None => {
                    let advice = "it is overloaded, or of an earlier release; ask it with 'ringwork status'";
                    self.add("members", false, format!("{name} has not sent its report"), advice);
                }
                Some(report) if report.entries_unreadable > 0 => {
                    let entries = counted(report.entries_unreadable as usize, "entry", "entries");
                    let found = format!("{name} has {entries} that its actors cannot read");
                    let advice = "'ringwork modules check' names the keys and the cause; install a version that reads \
                                  them; if no version will, run 'ringwork modules remove-unreadable'";
                    self.add("members", true, found, advice);
                }
                Some(_) => {}
            }
        }

        let versions: BTreeSet<&str> = overview.reports.values().map(|report| &*report.version).collect();
        if let Some(found) = unfinished_deploy(&overview.reports) {
            let advice = "finish the deploy or roll it back; run 'ringwork wait safe' before each restart";
            self.add("members", false, found, advice);
        } else if versions.len() > 1 {
            let found = format!("the members have the versions {}", Vec::from_iter(versions).join(", "));
            self.add("members", false, found, "finish the upgrade");
        }
    }

    /// Adds the node's own findings. Those without advice only delay a stop, and pass by themselves.
    fn add_verdicts(&mut self, verdicts: Vec<verdicts::Finding>) {
        // For disks and entities, the reports of the members have more detail.
        let detailed =
            BTreeSet::from_iter(self.0.iter().filter(|it| it.severity == "problem").map(|it| it.check));
        let is_told = |check: &str| matches!(check, "disks" | "entities") && detailed.contains(check);

        let shown = verdicts.into_iter().filter(|it| !it.advice.is_empty() && !is_told(&it.check));
        let found = shown.map(|verdict| Finding {
            check: CHECKS
                .into_iter()
                .chain(["entities"])
                .find(|it| *it == verdict.check)
                .unwrap_or(CHECKS[0]),
            severity: if verdict.is_problem { "problem" } else { "warning" },
            found: verdict.text,
            advice: verdict.advice,
        });
        self.0.splice(..0, found);
    }

    /// A node of an earlier release has no findings of its own.
    fn check_earlier_release(&mut self, overview: &Overview, safety: &Safety) {
        for member in overview.cluster.members.iter().filter(|it| it.available == Availability::Down) {
            let advice = "start it; if it is lost for good, see 'ringwork cluster force-replace --help'";
            self.add("members", true, format!("{} is down", member.name), advice);
        }
        for (name, _) in overview.reports.iter().filter(|(_, report)| report.vnodes_resting > 0) {
            self.add("members", true, format!("{name} has vnodes that failed"), "its log has the reason");
        }

        for (module, partitions) in &safety.lost {
            let advice = "'ringwork restore DIR --only module:NAME', then 'ringwork accept-loss'; see docs/failures.md";
            self.add("data", true, loss_text(module, partitions), advice);
        }
        for Difference { is_problem, text } in &safety.differences {
            let advice = "all members need the same program and number of copies; see docs/settings.md";
            self.add("settings", *is_problem, text.clone(), advice);
        }
    }

    fn check_time_zones(&mut self, reports: &BTreeMap<String, Report>) {
        let mut versions =
            reports.iter().filter_map(|(name, report)| Some((name, report.time_zones.as_ref()?)));

        if let Some((first, first_version)) = versions.next()
            && let Some((other, other_version)) = versions.find(|(_, version)| *version != first_version)
        {
            let found =
                format!("the time zones are {first_version} at {first}, and {other_version} at {other}");
            self.add("members", false, found, "deploy the same build to all members; see docs/time-zones.md");
        }
    }

    fn check_placement(&mut self, overview: &Overview, ring: &RingStatus) {
        let (cluster, replicas) = (&overview.cluster, overview.replicas);
        let holders = cluster.members.iter().filter(|member| member.partitions > 0).count();
        let is_automatic = overview.reports.values().any(|report| report.automation.is_some());
        // The counts are for groups of 2, 3, … neighbours.
        let sharing = |violations: &[usize]| {
            violations.get(replicas.saturating_sub(2)).copied().filter(|_| replicas > 1)
        };

        if holders < replicas {
            let found =
                format!("the {replicas} copies of each key are on {}", counted(holders, "node", "nodes"));
            // Whoever has started these nodes believes that they have copies.
            let is_uncommitted = cluster.members.iter().any(|member| member.status == "joining");
            let advice = match is_uncommitted {
                _ if is_automatic => "start more nodes; the automation admits them",
                true => "the joining nodes hold nothing yet: run 'ringwork cluster plan', then 'commit'",
                false => "join more nodes; see 'ringwork cluster --help'",
            };
            self.add("placement", is_uncommitted, found, advice);
        } else if let Some(count @ 1..) = sharing(&ring.node_violations).filter(|_| ring.pending.is_empty()) {
            let found = format!("for {count} of {} partitions, two copies share a node", ring.ring_size);
            let advice = match holders == replicas && !ring.ring_size.is_multiple_of(holders) {
                true => "join another node; on these nodes, no placement of this ring keeps the copies apart",
                false => "try 'ringwork cluster rebalance', or join another node",
            };
            self.add("placement", false, found, advice);
        } else if let Some(count @ 1..) =
            sharing(&ring.location_violations).filter(|_| ring.pending.is_empty())
        {
            let found = format!("for {count} of {} partitions, two copies share a location", ring.ring_size);
            self.add(
                "placement",
                false,
                found,
                "use as many locations as copies, with equal numbers of nodes",
            );
        }

        let nodes = cluster.members.iter().filter(|member| member.status == "valid").count().max(holders);
        if let Some(found) = scale::shortage(ring.ring_size, "partitions", nodes) {
            self.add("placement", false, found, "move to a larger ring; see docs/large-clusters.md");
        }

        // The automation commits joins by itself, and reports the other changes that it waits for.
        if !cluster.staged.is_empty() && !is_automatic {
            let found = format!("{} staged", counted(cluster.staged.len(), "change is", "changes are"));
            self.add("placement", false, found, "run 'ringwork cluster plan', then 'commit' or 'clear'");
        }
        if !ring.pending.is_empty() {
            let found =
                format!("{} yet to move", counted(ring.pending.len(), "partition has", "partitions have"));
            self.add("placement", false, found, "'ringwork handoff status' shows the progress");
        }
    }

    fn check_groups(&mut self, lost_groups: usize) {
        if lost_groups > 0 {
            let found =
                format!("{} lost", counted(lost_groups, "group of entities is", "groups of entities are"));
            self.add(
                "data",
                true,
                found,
                "see your program's 'entities recover', and docs/entity-operations.md",
            );
        }
    }

    fn check_settings(&mut self, overview: &Overview) {
        let mut first_values = BTreeMap::new();
        let mut reported = BTreeSet::new();
        for (name, report) in &overview.reports {
            for SharedValue { key, value, changes_data } in &report.shared_settings {
                let (first, first_value) = *first_values.entry(key).or_insert((name, value));
                if value != first_value && reported.insert(key) {
                    let found = format!("{key} is {first_value} at {first}, and {value} at {name}");
                    self.add(
                        "settings",
                        *changes_data,
                        found,
                        "give all members the same value; see docs/settings.md",
                    );
                }
            }
        }
    }

    fn check_limits(&mut self, name: &str, report: &Report) {
        let (open, allowed) = (report.open_files.unwrap_or(0), report.open_files_max);
        let is_nearly_used = open > allowed / 10 * 9;
        if is_nearly_used || allowed < OPEN_FILES_MIN {
            let found = format!("{name} may open {allowed} files, and has {open} open");
            self.add(
                "limits",
                is_nearly_used,
                found,
                "raise 'ulimit -n' or LimitNOFILE to 65536, and restart it",
            );
        }
        if let Some((used, allowed)) = report.memory_bytes.zip(report.memory_bytes_max)
            && used > allowed / 10 * 9
        {
            let found = format!("{name} uses {} of {} of memory", bytes(used), bytes(allowed));
            self.add("limits", used > allowed, found, "give it more memory, or join more nodes");
        }
        if report.transfers_paused {
            self.add(
                "limits",
                false,
                format!("{name} has its transfers paused"),
                "run 'ringwork handoff resume' there",
            );
        }
    }

    fn check_machine(&mut self, name: &str, report: &Report) {
        if let Some(offset_ms) = report.clock_offset_ms.filter(|ms| ms.unsigned_abs() > CLOCK_OFFSETS_MS[0]) {
            let (ms, way) = (offset_ms.unsigned_abs(), if offset_ms > 0 { "ahead" } else { "behind" });
            let found = format!("the clock of {name} is {ms} ms {way}");
            self.add(
                "clocks",
                ms > CLOCK_OFFSETS_MS[1],
                found,
                "run a time service such as chrony on its machine",
            );
        }
        let disk = report.disk.filter(|_| !report.disk_state.lacks_inodes);
        if let Some(disk) = disk.filter(|disk| disk.full || disk.free_bytes < disk.size_bytes / 10) {
            let effect = if disk.full { ", and refuses writes" } else { "" };
            let found =
                format!("{name} has {} of {} free{effect}", bytes(disk.free_bytes), bytes(disk.size_bytes));
            let advice =
                "enlarge the disk or join more nodes; after deleting data, run 'ringwork compact' there";
            self.add("disks", disk.full, found, advice);
        }
    }

    fn check_disk(&mut self, name: &str, disk: &DiskState) {
        if disk.hung {
            let advice = "check the disk; the node ends if it does not answer for a minute";
            self.add("disks", true, format!("the disk of {name} does not answer"), advice);
        } else if disk.slow {
            let advice = "check the disk, and what else uses it; other nodes lead its entities meanwhile";
            self.add("disks", false, format!("the disk of {name} takes 100 ms or more for a sync"), advice);
        }

        if disk.shortfall_after_loss_bytes > 0 {
            let missing = bytes(disk.shortfall_after_loss_bytes);
            let found = format!("if another member were lost, {name} would lack {missing} for its share");
            self.add("disks", false, found, "enlarge the disks or join more nodes");
        }
        if disk.lacks_inodes {
            let advice = "delete files of other programs there; 'df -i' counts them";
            self.add(
                "disks",
                true,
                format!("the disk of {name} is out of inodes, so it takes only reads"),
                advice,
            );
        }
        if disk.refuses_transfers {
            let advice = "enlarge the disk or join more nodes; 'ringwork cluster cancel' calls a change off";
            self.add("disks", false, format!("transfers to {name} wait for room on its disk"), advice);
        }
        for finding in &disk.set_aside {
            let found = format!("{name} has set its files aside when it was removed, and {finding}");
            self.add(
                "disks",
                false,
                found,
                "keep these files: they may have writes that only this node acknowledged",
            );
        }

        if let Some(first) = disk.damage.first() {
            let keyspaces = counted(disk.keyspaces_damaged, "damaged keyspace", "damaged keyspaces");
            let advice = "it is replaced from other copies; if this lasts, see docs/failures.md";
            self.add("disks", true, format!("{name} has {keyspaces}: {first}"), advice);
        }
        if disk.partitions_rebuilding > 0 {
            let partitions = counted(disk.partitions_rebuilding, "partition", "partitions");
            let advice = "keep the other nodes running; 'ringwork handoff status' shows the progress";
            self.add("disks", false, format!("{name} fetches the data of {partitions} again"), advice);
        }
        if disk.kept_for_inspection > 0 {
            let found = format!(
                "{name} has met damage, and keeps {} in store.damaged ({})",
                counted(disk.kept_for_inspection as usize, "directory", "directories"),
                bytes(disk.kept_bytes)
            );
            let advice = "check the disk; if no data was lost, delete store.damaged in its data directory";
            self.add("disks", false, found, advice);
        }
    }

    fn check_methods(&mut self, overview: &Overview) {
        for found in &overview.blocking {
            let advice = "after runtime.blocking_timeout the node ends, and the call is put into quarantine";
            self.add("methods", true, found.clone(), advice);
        }
        for found in &overview.quarantined {
            let advice = "correct the program, and run 'ringwork quarantine release'";
            self.add("methods", true, format!("in quarantine: {found}"), advice);
        }
    }

    fn check_backlogs(&mut self, name: &str, report: &Report) {
        for backlog in report.backlogs.iter().filter(|it| it.oldest_age_ms >= BACKLOG_AGES_MS[0]) {
            let found = format!(
                "at {name}, {}; the oldest is of {} {:?}, and has been due for {} s",
                counted(
                    backlog.jobs as usize,
                    "timer, message or effect waits",
                    "timers, messages or effects wait"
                ),
                backlog.module,
                backlog.key,
                backlog.oldest_age_ms / 1000
            );
            let advice =
                "a receiver or an effect is slow, or an earlier message fails; see 'ringwork outbox list'";
            self.add("methods", backlog.oldest_age_ms >= BACKLOG_AGES_MS[1], found, advice);
        }
    }

    fn check_jobs(&mut self, failing: &Result<FailingJobs, CliError>) {
        let failing = match failing {
            Ok(failing) => failing,
            Err(error) => {
                let found = format!("failing timers, messages and effects cannot be listed: {error}");
                return self.add("methods", false, found, "try 'ringwork outbox list'");
            }
        };

        // One attempt fails whenever a leader changes.
        let mut stuck = failing.jobs.iter().filter(|job| job.attempts > 1);
        let Some(first) = stuck.next() else { return };

        let jobs =
            counted(1 + stuck.count(), "timer, message or effect keeps", "timers, messages or effects keep");
        let more = if failing.more { "at least " } else { "" };
        let found = format!("{more}{jobs} failing, such as {}: {}", first.what, first.error);
        self.add(
            "methods",
            false,
            found,
            "'ringwork outbox list' shows them; correct the cause, or drop them",
        );
    }

    fn check_visitor_tokens(&mut self, overview: &Overview) {
        let mut taken = overview.reports.iter().map(|(name, report)| (name, &report.visitor_tokens));
        if let Some((first, tokens)) = taken.next()
            && let Some((other, _)) = taken.find(|(_, others)| *others != tokens)
        {
            let found = format!("the members take different tokens, such as {first} and {other}");
            self.add("visitors", false, found, "give all the same visitors.issuer, audience and id_claim");
        }
    }

    fn check_security(&mut self, name: &str, report: &Report, now_ms: u64) {
        let days_left = report.certificate_expires_s.map(|at_s| at_s.saturating_sub(now_ms / 1000) / 86_400);
        if let Some(days) = days_left.filter(|days| *days < EXPIRY_DAYS[0]) {
            let found = match report.certificate_expires_s.is_some_and(|at_s| at_s <= now_ms / 1000) {
                true => format!("a certificate of {name} has expired"),
                false => {
                    format!("a certificate of {name} has {} left", counted(days as usize, "day", "days"))
                }
            };
            self.add("certificates", days < EXPIRY_DAYS[1], found, "renew it; see 'ringwork cert --help'");
        }
        let is_local =
            report.http_address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        if !report.secured && !is_local {
            let found = format!("{name} serves everybody who reaches {}", report.http_address);
            self.add("security", false, found, "secure the cluster; see docs/security.md");
        }
    }
}

fn examine(overview: &Overview, ring: &RingStatus, failing: &Result<FailingJobs, CliError>) -> Vec<Finding> {
    let mut findings = Findings::default();
    findings.check_members(overview);
    findings.check_time_zones(&overview.reports);
    findings.check_placement(overview, ring);
    findings.check_methods(overview);
    findings.check_jobs(failing);
    findings.check_visitor_tokens(overview);
    findings.check_settings(overview);
    findings.check_automation(overview);
    for (name, report) in &overview.reports {
        findings.check_backlogs(name, report);
        findings.check_limits(name, report);
        findings.check_machine(name, report);
        findings.check_disk(name, &report.disk_state);
        findings.check_security(name, report, overview.now_ms);
        for (is_problem, found) in report.visitors.iter().flatten() {
            findings.add("visitors", *is_problem, format!("at {name}, {found}"), "see docs/visitors.md");
        }
        for (is_problem, found) in report.entities.iter().flatten() {
            let advice = "your program's 'entities status' shows the groups, 'entities show' a key, and \
                          'entities check' all data that it cannot read";
            findings.add("entities", *is_problem, format!("at {name}, {found}"), advice);
        }
    }
    for (is_problem, found) in overview.replication.iter().flat_map(replication::findings::findings) {
        findings.add("replication", is_problem, found, "'ringwork replication status' has the details");
    }
    findings.0
}

/// The node asks every member and leader for them, and would wait for one that is in trouble. That is a finding itself.
async fn failing_jobs(client: &NodeClient, overview: &Overview) -> Result<FailingJobs, CliError> {
    let is_sound =
        |report: &Report| report.ready && report.entities.iter().flatten().all(|(is_problem, _)| !is_problem);
    let mut members = overview.cluster.members.iter();
    if !overview.blocking.is_empty()
        || !members.all(|member| overview.reports.get(&member.name).is_some_and(is_sound))
    {
        return Ok(FailingJobs::default());
    }
    understood(&client.get("/admin/outbox").await?, client.url())
}

/// A node of an earlier release does not have the route.
async fn verdicts_of(client: &NodeClient) -> Result<Option<Vec<verdicts::Finding>>, CliError> {
    match client.get(FINDINGS_PATH).await {
        Err(CliError::Refused { status: 404, .. }) => Ok(None),
        answer => understood(&answer?, client.url()).map(|it: Examination| Some(it.findings)),
    }
}

/// Earlier releases lack the route, and it is closed while a node starts.
async fn archive_of(client: &NodeClient) -> Result<ArchiveStatus, CliError> {
    match client.get(archive::STATUS).await {
        Err(CliError::Refused { status: 404 | 503, .. }) => Ok(ArchiveStatus::default()),
        answer => understood(&answer?, client.url()),
    }
}

/// A node finds out only after some seconds that a group has no leader, and never that none can be elected.
async fn lost_groups(client: &NodeClient, overview: &Overview, is_safe: bool) -> Result<usize, CliError> {
    let all_answer = overview.reports.len() == overview.cluster.members.len() && overview.blocking.is_empty();
    let all_have_entities = overview.reports.values().all(|report| report.ready && report.entities.is_some());
    if is_safe || !all_answer || !all_have_entities {
        return Ok(0);
    }

    let status = client.get("/admin/entities").await?;
    Ok(status["groups"].as_array().into_iter().flatten().filter(|group| group["state"] == "lost").count())
}

/// Runs `ringwork doctor`.
pub(crate) async fn run(arguments: DoctorArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let mut overview: Overview = understood(&client.get("/admin/overview").await?, client.url())?;
    // Only this route compares definitions. It is closed while a node starts.
    if let Some(links) = &mut overview.replication
        && let Ok(status) = client.get(replication::routes::STATUS).await
    {
        *links = understood(&status, client.url())?;
    }
    let ring = understood(&client.get("/admin/ring").await?, client.url())?;
    let verdicts = verdicts_of(&client).await?;
    let is_safe = verdicts.as_ref().is_some_and(|all| !all.iter().any(|verdict| verdict.forbids_stop));
    let lost_groups = lost_groups(&client, &overview, is_safe).await?;
    let failing =
        if lost_groups > 0 { Ok(FailingJobs::default()) } else { failing_jobs(&client, &overview).await };

    let mut findings = Findings(examine(&overview, &ring, &failing));
    findings.check_groups(lost_groups);
    match verdicts {
        Some(verdicts) => findings.add_verdicts(verdicts),
        None => findings.check_earlier_release(&overview, &safety_of(&client).await?.unwrap_or_default()),
    }

    let has_entities = overview.reports.values().any(|report| report.entities.is_some());
    let archive = archive_of(&client).await?;
    let has_replaced = archive.restore.as_ref().is_some_and(|restore| restore.was_awaited);
    let entities = if has_entities && has_replaced { client.get("/admin/entities").await.ok() } else { None };
    findings.check_archive(&archive, entities.is_some_and(|it| !it["lags"]["standby_seconds"].is_null()));
    if arguments.production {
        let status = if has_entities { Some(client.get("/admin/entities").await?) } else { None };
        let of_entities = status.map(|it| it["lags"]["archive_seconds"].as_u64());
        let of_others = archive.has_merging_modules.then_some(archive.lag_seconds);
        findings.check_production(&overview, &Vec::from_iter(of_entities.into_iter().chain(of_others)));
    }
    let Findings(findings) = findings;

    let mut checks = Vec::from_iter(CHECKS.into_iter().chain(has_entities.then_some("entities")));
    checks.extend(overview.reports.values().any(|report| report.visitors.is_some()).then_some("visitors"));
    checks.extend((archive.is_restoring || archive.lag_seconds.is_some()).then_some("archive"));
    checks.extend(overview.replication.is_some().then_some("replication"));
    checks
        .extend(overview.reports.values().any(|report| report.automation.is_some()).then_some("automation"));
    checks.extend(arguments.production.then_some("production"));
    if arguments.node.json {
        write_line(output, &json_line(&json!({ "checks": checks, "findings": findings })))?;
    }
    for check in checks.into_iter().filter(|_| !arguments.node.json) {
        let mut found = findings.iter().filter(|finding| finding.check == check).peekable();
        if found.peek().is_none() {
            write_line(output, &format!("ok       {check}"))?;
        }
        for Finding { severity, found, advice, .. } in found {
            write_line(output, &format!("{severity:<8} {check}: {}\n         {advice}", printable(found)))?;
        }
    }

    match findings.iter().filter(|finding| finding.severity == "problem").count() {
        0 => Ok(()),
        problems => Err(CliError::Failed(format!("found {}", counted(problems, "problem", "problems")))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_server::operate::overview::Disk;

    #[test]
    fn different_time_zones_are_a_warning() {
        let found = |versions: [Option<&str>; 3]| {
            let report = |version: Option<&str>| Report {
                time_zones: version.map(str::to_owned),
                ..Report::default()
            };
            let names = ["n1", "n2", "n3"].map(str::to_owned);
            let reports = BTreeMap::from_iter(names.into_iter().zip(versions.map(report)));

            let mut findings = Findings::default();
            findings.check_time_zones(&reports);
            Vec::from_iter(
                findings.0.iter().map(|finding| format!("{}: {}", finding.severity, finding.found)),
            )
        };

        assert!(found([None, Some("2026f"), Some("2026f")]).is_empty());
        assert_eq!(
            found([Some("2026f"), None, Some("2027a")]),
            ["warning: the time zones are 2026f at n1, and 2027a at n3"]
        );
    }

    #[test]
    fn each_trouble_of_a_node_is_named() {
        let found = |change: fn(&mut Report)| {
            let mut report =
                Report { http_address: "127.0.0.1:1".into(), open_files_max: 65_536, ..Report::default() };
            let mut findings = Findings::default();
            change(&mut report);
            findings.check_limits("n1", &report);
            findings.check_machine("n1", &report);
            findings.check_disk("n1", &report.disk_state);
            findings.check_security("n1", &report, 0);
            findings
                .0
                .iter()
                .map(|finding| format!("{} {}", finding.check, finding.severity))
                .collect::<String>()
        };

        assert_eq!(found(|_| {}), "");
        assert_eq!(found(|report| report.open_files_max = 1024), "limits warning");
        assert_eq!(found(|report| report.open_files = Some(65_000)), "limits problem");
        assert_eq!(
            found(|it| (it.memory_bytes, it.memory_bytes_max) = (Some(95), Some(100))),
            "limits warning"
        );
        assert_eq!(found(|report| report.clock_offset_ms = Some(-1500)), "clocks problem");
        assert_eq!(found(|it| it.disk = Some(Disk { size_bytes: 100, ..Disk::default() })), "disks warning");
        assert_eq!(found(|report| report.disk_state.hung = true), "disks problem");
        assert_eq!(
            found(|report| report.disk_state.damage = vec!["kv/3: a bad block".into()]),
            "disks problem"
        );
        assert_eq!(found(|report| report.disk_state.slow = true), "disks warning");
        assert_eq!(found(|report| report.disk_state.partitions_rebuilding = 1), "disks warning");
        assert_eq!(found(|report| report.disk_state.kept_for_inspection = 1), "disks warning");
        assert_eq!(found(|report| report.certificate_expires_s = Some(20 * 86_400)), "certificates warning");
        assert_eq!(found(|report| report.certificate_expires_s = Some(0)), "certificates problem");
        assert_eq!(found(|report| report.http_address = "0.0.0.0:1".into()), "security warning");
    }
}
