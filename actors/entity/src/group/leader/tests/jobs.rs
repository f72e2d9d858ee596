//! The rows of jobs and queues, and the search for the jobs that are due.

use super::{Bench, SECOND, room};
use crate::group::leader::due_jobs::{Jobs, Starter, start_jobs};
use crate::group::leader::led_group::LedGroup;
use crate::group::leader::{queues, stored_jobs};
use crate::store::jobs::{Beat, Queued, Repeat};
use crate::store::rows::{AT_ONCE, Address, DUE, JOB};
use ringwork_core::internal::shares::{Account, Accounts};
use ringwork_core::module::outbox::Job;
use std::time::Duration;

/// Takes places as a leader does, and lets each start take a millisecond.
struct Recorder {
    bench: Bench,
    jobs: Jobs,
    started: Vec<(String, Accounts)>,
}

impl Starter for Recorder {
    fn parts(&mut self) -> (&mut Jobs, &LedGroup) {
        (&mut self.jobs, &self.bench.group)
    }

    fn start(&mut self, address: Address, _: Job, accounts: Accounts) -> Result<(), Account> {
        self.jobs.shares.take(&accounts)?;
        self.bench.host.pass(Duration::from_millis(1));
        self.started.push((address.key().to_owned(), accounts));
        Ok(())
    }
}

impl Recorder {
    fn new() -> Self {
        Self { bench: Bench::new(), jobs: Jobs::new(), started: Vec::new() }
    }

    fn set_timer(&mut self, key: &str, name: &str, delay: Duration) {
        let timer = self.bench.timer(key, name, delay);
        let rows = self
            .bench
            .change(|group, changes| stored_jobs::put_job(group, &room(key), &timer, None, changes));
        for row in rows.iter().filter(|row| matches!(row[0], DUE | AT_ONCE)) {
            self.jobs.note_due(row);
        }
    }

    /// Returns the keys whose jobs have started.
    fn round(&mut self, budget: Duration) -> Vec<String> {
        let before = self.started.len();
        start_jobs(self, self.bench.group.now() + budget).unwrap();
        self.started[before..].iter().map(|(key, _)| key.clone()).collect()
    }
}

#[test]
fn a_timer_starts_once_when_it_is_due() {
    let mut recorder = Recorder::new();
    recorder.set_timer("ann", "late", 9 * SECOND);
    recorder.set_timer("bob", "early", 2 * SECOND);
    assert!(recorder.round(SECOND).is_empty());
    assert_eq!(recorder.jobs.next_due_ms(&recorder.bench.group), recorder.bench.group.now_ms() + 2000);

    recorder.bench.host.pass(3 * SECOND);
    assert_eq!(recorder.round(SECOND), ["bob"]);
    assert!(recorder.round(SECOND).is_empty());
}

#[test]
fn without_a_budget_a_round_starts_one_timer_and_those_with_credit() {
    let mut recorder = Recorder::new();
    (0..6).for_each(|key| recorder.set_timer(&format!("k{key}"), "tick", SECOND));
    recorder.bench.host.pass(2 * SECOND);

    assert_eq!(recorder.round(Duration::ZERO).len(), 1);
    assert!(recorder.jobs.take_has_more());
    recorder.jobs.note_request();
    assert_eq!(recorder.round(Duration::ZERO).len(), 2);
    assert_eq!(recorder.round(SECOND).len(), 3);
}

#[test]
fn the_backlog_of_one_key_holds_no_other_up_and_is_resumed() {
    let mut recorder = Recorder::new();
    (0..300).for_each(|name| recorder.set_timer("ann", &format!("t{name}"), SECOND));
    recorder.set_timer("bob", "tick", 2 * SECOND);
    recorder.bench.host.pass(3 * SECOND);

    let first = recorder.round(SECOND);
    assert!(first.len() < 300 && first.last().is_some_and(|key| key == "bob"));

    let mut ended = 0;
    while let Some((_, accounts)) = recorder.started.get(ended) {
        recorder.jobs.end_attempt(accounts, Duration::ZERO);
        recorder.round(SECOND);
        ended += 1;
    }
    assert_eq!(ended, 301);
}

#[test]
fn a_timer_replaces_the_one_of_its_name_with_its_index() {
    let mut bench = Bench::new();
    let timers = [SECOND, 5 * SECOND].map(|delay| bench.timer("ann", "tick", delay));
    for timer in &timers {
        bench.change(|group, changes| stored_jobs::put_job(group, &room("ann"), timer, None, changes));
    }
    let is_there = timers.map(|timer| stored_jobs::has_job(&bench.group, &room("ann"), &timer).unwrap());
    assert_eq!(is_there, [false, true]);
    assert_eq!([bench.count(&[JOB]), bench.count(&[DUE])], [1, 1]);

    bench.change(|group, changes| stored_jobs::remove_timers(group, &room("ann"), changes));
    assert_eq!([bench.count(&[JOB]), bench.count(&[DUE])], [0, 0]);
}

#[test]
fn only_the_first_message_of_a_queue_is_a_job() {
    let mut bench = Bench::new();
    let ann = room("ann");
    let messages = ["one", "two", "three"].map(|name| bench.message("rooms", "bob", name));
    for job in messages.clone() {
        bench
            .change(|group, changes| queues::enqueue(group, &ann, Queued { job, is_strict: false }, changes));
    }
    let batch = |bench: &Bench, head| {
        let calls = queues::batch_of(&bench.group, &ann, head).unwrap().unwrap_or_default();
        Vec::from_iter(calls.into_iter().map(|call| call.method))
    };
    assert_eq!(batch(&bench, &messages[0]), ["one", "two", "three"]);
    assert!(batch(&bench, &messages[1]).is_empty());
    assert!(!stored_jobs::has_job(&bench.group, &ann, &messages[1]).unwrap());

    bench.change(|group, changes| queues::leave_queue(group, &ann, &messages[0], changes));
    assert_eq!(batch(&bench, &messages[1]), ["two", "three"]);
    assert!(stored_jobs::has_job(&bench.group, &ann, &messages[1]).unwrap());
}

#[test]
fn overdue_beats_outlast_their_schedule_unless_the_interval_restarts() {
    let mut bench = Bench::new();
    let begun_ms = bench.group.now_ms();
    let set = |bench: &mut Bench, key: &str, first_ms: u64, beat: Beat| {
        let timer = bench.timer(key, "tick", Duration::from_millis(beat.due_ms - bench.group.now_ms()));
        bench.change(|group, changes| {
            stored_jobs::set_interval(
                group,
                &room(key),
                &timer,
                Repeat::Interval(beat),
                first_ms,
                true,
                changes,
            )
        });

        let stored = stored_jobs::stored_job(&bench.group, &room(key).timer("tick")).unwrap().unwrap();
        let (beats, next) = stored.beat.unwrap().pass(bench.group.now_ms()).unwrap();
        [stored.job.due_ms().unwrap() - begun_ms, beats, next.due_ms() - begun_ms]
    };
    for key in ["ann", "bob"] {
        set(&mut bench, key, 0, Beat { due_ms: begun_ms + 1000, period_ms: 1000 });
    }
    bench.host.pass(3 * SECOND + SECOND / 2);

    let slower = Beat { due_ms: begun_ms + 60_000, period_ms: 60_000 };
    assert_eq!(set(&mut bench, "ann", 0, slower), [1000, 3, 60_000]);
    assert_eq!(set(&mut bench, "ann", 0, slower), [1000, 3, 60_000], "setting it again changes nothing");
    assert_eq!(set(&mut bench, "bob", slower.due_ms, slower), [60_000, 1, 120_000]);
}
