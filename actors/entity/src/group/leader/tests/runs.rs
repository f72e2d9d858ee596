//! The runs of workflows: their rows, their history, and their turns.

use super::{Bench, SECOND, room};
use crate::call::api::flow::execution::Waits;
use crate::call::wire::protocol::Control;
use crate::error::EntityError;
use crate::group::leader::history::{self, History};
use crate::group::leader::run_status::show_runs;
use crate::group::leader::runs::{self, KeyRuns};
use crate::group::leader::scheduler::BackgroundWork;
use crate::group::leader::turns::{Commit, Flows, Verdict};
use crate::store::rows::JOB;
use crate::store::runs::EFFECT_PREFIX;
use crate::store::view::Changes;
use ringwork_core::module::outbox::Job;

fn start_run(bench: &mut Bench, key_runs: &mut KeyRuns<()>) -> Job {
    let job = bench.message("", "closing", &format!("{EFFECT_PREFIX}close"));
    let call = bench.call("ann");
    bench.change(|group, changes| key_runs.add_run(group, &call, "rooms", &job, changes));
    job
}

fn states(bench: &Bench) -> Vec<String> {
    let shown = show_runs(&bench.group, &|_| None, &room("ann"), 10).unwrap();
    shown.into_iter().map(|run| run.state).collect()
}

#[test]
fn a_stuck_run_is_tried_once_by_each_leader() {
    let mut bench = Bench::new();
    let mut key_runs = KeyRuns::open(&bench.group).unwrap();
    assert!(!key_runs.may_exist);
    bench.step(&mut key_runs);
    let job = start_run(&mut bench, &mut key_runs);
    assert_eq!(states(&bench), ["queued"]);

    let again = key_runs.add_run(&bench.group, &bench.call("ann"), "rooms", &job, &mut Changes::new());
    assert!(matches!(again, Err(EntityError::Wrong(_))), "its name is taken");

    let run = runs::runs(&bench.group, &room("ann"), &Changes::new()).unwrap().remove(0);
    let waits = Waits {
        due_ms: u64::MAX,
        has_condition: false,
        is_stuck: true,
        failure: Some((0, "a panic".into())),
    };
    runs::suspend(&mut bench.group, &room("ann"), &job, run, waits).unwrap();
    bench.commit();
    bench.step(&mut key_runs);
    assert_eq!(states(&bench), ["stuck"]);

    let mut of_next_leader = KeyRuns::<()>::open(&bench.group).unwrap();
    bench.step(&mut of_next_leader);
    assert!(of_next_leader.may_exist);
    assert_eq!(states(&bench), ["queued"]);
}

#[test]
fn a_terminated_run_is_in_the_history_until_its_time_is_over() {
    let mut bench = Bench::new();
    let mut key_runs = KeyRuns::open(&bench.group).unwrap();
    let mut kept = History::open(&bench.group).unwrap();
    let job = start_run(&mut bench, &mut key_runs);
    let outcomes = |bench: &Bench| {
        let ended = history::of_key(&bench.group.pending.stored, &room("ann")).unwrap().runs;
        Vec::from_iter(ended.into_iter().map(|run| run.outcome))
    };

    for is_found in [true, false] {
        assert_eq!(
            key_runs.control_run(&mut bench.group, &room("ann"), job.id(), Control::Drop),
            Ok(is_found)
        );
    }
    bench.commit().iter().for_each(|row| _ = kept.note_stored(row));
    assert!(states(&bench).is_empty() && bench.count(&[JOB]) == 0);

    bench.host.pass(3599 * SECOND);
    bench.finish(&mut kept);
    assert_eq!(outcomes(&bench), ["terminated"]);
    bench.host.pass(2 * SECOND);
    bench.finish(&mut kept);
    assert!(outcomes(&bench).is_empty());
}

#[test]
fn runs_get_one_turn_each_in_the_order_of_their_wakes() {
    let bench = Bench::new();
    let [one, other, absent] = [(); 3].map(|()| bench.id());
    let mut flows = Flows::new();
    flows.activate(one, "one");
    flows.activate(other, "other");
    [other, one, absent].into_iter().for_each(|id| flows.wake(id));

    let turns = std::iter::from_fn(|| flows.take_ready().map(|(_, active)| active.run));
    assert_eq!(Vec::from_iter(turns), ["one", "other"]);
}

#[test]
fn a_commit_counts_only_if_it_is_recent_and_of_this_activation() {
    let run = Bench::new().id();
    let mut flows = Flows::new();
    flows.activate(run, ());
    let (_, mut active) = flows.take_ready().unwrap();
    let commit = Commit { run, activation: active.activation, number: 1, asked_at: Some(SECOND) };

    let Verdict::Repeat(second) = active.take_commit(commit, 2 * SECOND) else { panic!("it is too old") };
    assert_eq!(active.commits_ended, 0);
    assert_eq!(active.take_commit(second, 9 * SECOND), Verdict::Counts);
    assert_eq!(active.commits_ended, 1);

    flows.restart(&mut active);
    assert_eq!(active.take_commit(second, 9 * SECOND), Verdict::Outdated);
    flows.put_back(run, active);
    flows.end_commit(second);
    assert!(!flows.has_ready());
}
