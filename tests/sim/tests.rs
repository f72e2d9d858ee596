//! The simulator's own tests: each kind of fault has an effect, runs are deterministic, and regression seeds pass.

use crate::histories;
use crate::library::documents_are_found_once;
use crate::plan::{plan_of, run, with_one_wrong_clock};
use libtest_mimic::{Arguments, Failed, Trial};
use ringwork_core::mutant::{Mutant, plant};
use ringwork_sim::faults;
use ringwork_sim::plan::Plan;
use ringwork_sim::runs::{scaled, summary};
use std::process::ExitCode;
use std::time::Duration;

/// Seeds that once failed. A change to the simulator may change the run of a seed, so each bug also needs a test of its
/// own.
const REGRESSIONS: [u64; 9] = [35, 53, 200_410, 820_158, 830_689, 830_778, 850_272, 860_337, 850_752];

/// The same for the history check.
const HISTORY_REGRESSIONS: [(&str, &str, u64); 33] = [
    ("late_send_at_start_stays_deleted", "chat", 3_600_359),
    ("delete_by_query_at_start_keeps_new_version", "search", 3_600_035),
    ("absence_right_after_join_is_noticed", "kv", 3_600_315),
    ("repeated_tombstone_is_buried_once", "kv", 3_600_269),
    ("query_sees_last_write_of_killed_node", "indexes", 4_700_030),
    ("new_holder_gets_earlier_writes_before_a_call", "busy-actors", 200_418),
    ("sends_with_one_key_get_one_id", "chat-keys", 1),
    ("complete_node_has_its_late_copies", "late-copies", 1),
    ("complete_node_has_copies_of_slow_fallback", "slow-fallback", 0),
    ("replica_without_parts_gets_whole_set", "missing-parts", 0),
    ("first_replica_gets_a_missed_write_before_a_call", "stale-first-replica", 0),
    ("queries_go_on_while_a_node_pauses", "paused-queries", 1),
    ("readers_miss_nothing", "readers", 1),
    ("deletions_are_final", "deletions", 1),
    ("undelete_of_data_types", "undelete", 0),
    ("undelete_of_items", "undelete", 1),
    ("rollback_of_data_types", "rollback", 0),
    ("rollback_of_items", "rollback", 1),
    ("archive_has_every_write", "archive", 0),
    ("restored_tombstone_deletes_although_expired", "archive-expiry", 0),
    ("linked_clusters_become_equal", "links", 0),
    ("links_outlast_recoveries_at_one_site", "link-recoveries", 0),
    ("links_outlast_recoveries_at_the_other", "link-recoveries", 1),
    ("linked_jobs_run_once", "link-jobs", 0),
    ("linked_timer_finds_its_data", "link-job-data", 0),
    ("returning_cluster_repeats_no_job", "link-failover", 0),
    ("confirmed_items_survive_power_loss", "link-power-loss", 0),
    ("expired_link_brings_nothing_back", "link-expiry", 0),
    ("next_replica_takes_link_over", "link-takeover", 0),
    ("takeover_comes_before_expiry", "link-early-takeover", 0),
    ("link_refuses_items_from_the_future", "link-clock", 0),
    ("lost_partition_stops_only_its_keys", "link-no-majority", 0),
    ("first_copy_keeps_later_changes", "link-first-copy", 0),
];

/// The faults that `cargo test` tries. scripts/sim.sh tries all.
const QUICK_FAULTS: [&str; 2] = ["halves", "kill"];

/// Runs the tests with the arguments of `cargo test` or `cargo nextest`.
pub fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let is_full = scaled(0, 1) == 1;
    let mut trials = vec![
        Trial::test("one_seed_is_one_run_to_the_byte", one_seed_is_one_run_to_the_byte),
        Trial::test("what_was_found_once_stays_away", what_was_found_once_stays_away),
        Trial::test("a_paused_replica_loses_no_change", a_paused_replica_loses_no_change),
        Trial::test("a_broken_path_fails_no_send", a_broken_path_fails_no_send),
    ];
    if is_full {
        trials.push(Trial::test(
            "one_clock_of_three_may_be_an_hour_wrong",
            one_clock_of_three_may_be_an_hour_wrong,
        ));
        trials.push(Trial::test("documents_are_found_once", || {
            documents_are_found_once(0..5);
            Ok(())
        }));
    }
    for (name, module, seed) in HISTORY_REGRESSIONS {
        trials.push(Trial::test(name, move || {
            let report = histories::run(module, seed, false);
            if report.violations.is_empty() { Ok(()) } else { Err(summary(&report).into()) }
        }));
    }
    for (name, script) in crate::actors::SCRIPTS {
        trials.push(Trial::test(name, move || {
            let mut reports = (0..scaled(1, 10)).map(|seed| crate::actors::run(seed, script));
            reports
                .find(|report| !report.violations.is_empty())
                .map_or(Ok(()), |report| Err(summary(&report).into()))
        }));
    }
    for module in histories::MODULES {
        trials.push(Trial::test(format!("later_writes_win_in_{module}"), move || later_writes_win(module)));
    }
    for fault in faults::all().into_iter().filter(|fault| is_full || QUICK_FAULTS.contains(&fault.name())) {
        let name = format!("{}_happens", fault.name().replace('-', "_"));
        trials.push(Trial::test(name, move || happens(fault)));
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn later_writes_win(module: &str) -> Result<(), Failed> {
    // A seed of these takes five times as long as others.
    let seeds = scaled(1, if ["metadata", "pipelines"].contains(&module) { 4 } else { 20 });
    let mut reports = (0..seeds).map(|seed| histories::run(module, seed, false));
    reports.find(|report| !report.violations.is_empty()).map_or(Ok(()), |report| Err(summary(&report).into()))
}

fn a_paused_replica_loses_no_change() -> Result<(), Failed> {
    let mut reports = (0..scaled(2, 10)).map(crate::overtaken::run);
    reports.find(|report| !report.violations.is_empty()).map_or(Ok(()), |report| Err(summary(&report).into()))
}

fn a_broken_path_fails_no_send() -> Result<(), Failed> {
    let mut reports = (0..scaled(3, 20)).map(|seed| histories::run("broken-path", seed, false));
    if let Some(report) = reports.find(|report| !report.violations.is_empty()) {
        return Err(summary(&report).into());
    }

    // A send that waits for longer than its key is reserved must succeed all the same.
    plant(Some(Mutant::WaitOnBrokenPath));
    let report = histories::run("broken-path", 0, false);
    plant(None);

    let is_only_slow = report.violations.iter().all(|violation| violation.contains(histories::SLOW));
    if is_only_slow && !report.violations.is_empty() { Ok(()) } else { Err(summary(&report).into()) }
}

fn one_seed_is_one_run_to_the_byte() -> Result<(), Failed> {
    for seed in (0..20).rev().take(scaled(1, 20) as usize) {
        let (first, second) = (run(plan_of(seed), true), run(plan_of(seed), true));
        let differing = first.text.iter().zip(&second.text).position(|(one, other)| one != other);
        if let Some(line) = differing {
            let (one, other) = (&first.text[line], &second.text[line]);
            return Err(format!("seed {seed}, line {line}: {one}\n{other}").into());
        }
        if first.sum != second.sum || first.text.len() != second.text.len() {
            return Err(format!("seed {seed}: one run went on after the other had ended").into());
        }
    }
    Ok(())
}

fn what_was_found_once_stays_away() -> Result<(), Failed> {
    for seed in REGRESSIONS.into_iter().take(scaled(1, REGRESSIONS.len() as u64) as usize) {
        let report = run(plan_of(seed), false);
        if !report.violations.is_empty() {
            return Err(summary(&report).into());
        }
    }
    Ok(())
}

fn one_clock_of_three_may_be_an_hour_wrong() -> Result<(), Failed> {
    for seed in [1, 2] {
        let report = run(with_one_wrong_clock(seed), false);
        if !report.violations.is_empty() || report.completed == 0 {
            return Err(summary(&report).into());
        }
    }
    Ok(())
}

/// Checks that a run with only this kind of fault shows its effect and violates no invariant.
fn happens(fault: &'static dyn faults::Fault) -> Result<(), Failed> {
    let plan = |seed: u64| Plan {
        faults: vec![fault.name()],
        fault_pause_max: Duration::from_secs(2),
        faults_for: Duration::from_secs(20),
        spares: 2,
        skews_ms: vec![0; 7],
        ..plan_of(seed)
    };
    for seed in 1..=5 {
        let report = run(plan(seed), false);
        if !report.violations.is_empty() {
            return Err(summary(&report).into());
        }
        if report.happened.contains_key(fault.name()) && fault.is_seen_in(&report.evidence) {
            return Ok(());
        }
    }
    Err("five runs, and it never happened".into())
}
