//! Finds the call that ends or blocks this node, and reports it before the node ends. A thread cannot be stopped, so a
//! call that does not return ends the node, too.
//!
//! A kill from outside blames no call, with one exception. While a slow call takes much memory, a file names it. If the
//! next start finds that file, the kernel has probably killed the node for it, and the report counts for a day.

use super::Node;
use ringwork_cluster::context::node_core::{Ending, NodeCore};
use ringwork_cluster::context::quarantine::{self, NOTICE_WITHIN, Notice, SlowCall};
use ringwork_core::internal::quarantine::{NamedCall, Report};
use ringwork_platform::marks::{self, Patience, Slot};
use ringwork_platform::process::{memory_limit_bytes, resident_bytes};
use ringwork_platform::spawner::start_thread;
use ringwork_signals::Crashes;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::park_timeout;
use std::time::Duration;

/// In the data directory: the report with which the last run has ended.
pub(super) const FILE: &str = "quarantine";
/// The extension that this file gets once another member has stored the report.
const SHARED: &str = "shared";

/// Ticks are counted, not time, because the whole process may have been paused.
const TICK: Duration = Duration::from_millis(50);
const IDLE_TICKS_MAX: u32 = 20;
const NOTICE_EVERY_TICKS: u32 = 10;
/// When the other members are told of a call: before an election ends, and well before a claim does.
const TAKEN_OVER_AFTER: Duration = Duration::from_millis(100);
const REPLICATED_AFTER: Duration = Duration::from_secs(2);
const STUCK_AFTER: Duration = Duration::from_millis(300);
/// An actor with its own thread may keep it so many times as long.
const OWN_THREAD_FACTOR: u32 = 40;

/// The growth that makes a call a suspect, or that part of the memory limit.
const GROWTH_BYTES_MIN: u64 = 256 * 1024 * 1024;
const GROWTHS_IN_A_LIMIT: u64 = 8;
/// It outlasts the attempts of a job.
const SUSPICION_LASTS_MS: u64 = 24 * 3_600_000;
/// A start gets a shared report from the other members within this time, unless it was released.
const SHARED_COUNTS_FOR: Duration = Duration::from_secs(10);
/// For the last lines of the log, and for the rest of the program to end by itself.
const LOG_WITHIN: Duration = Duration::from_millis(50);
const END_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// Reports the call that crashes this process from now on, and ends the process if a call keeps its thread for
    /// longer than `timeout`. Only for a node that has the process to itself.
    #[doc(hidden)]
    pub fn watch_methods(&self, timeout: Duration) -> io::Result<()> {
        let file = self.directory.as_ref().map(|directory| directory.join(FILE));
        let reporter =
            Arc::new(Reporter { node: Arc::downgrade(&self.core), file, has_reported: false.into() });

        let (crashes, of_crashes) = (Crashes::intercept()?, reporter.clone());
        start_thread("crashes", move || {
            let _ = crashes.wait(|thread, cause| {
                let slot = Slot::all().into_iter().find(|slot| slot.thread == thread);
                if let Some((call, _)) = slot.and_then(|slot| slot.call_at(slot.steps())) {
                    of_crashes.report(call, cause);
                }
            });
        })?;

        let (seen, told, suspect) = Default::default();
        let growth_bytes =
            GROWTH_BYTES_MIN.min(memory_limit_bytes().unwrap_or(u64::MAX) / GROWTHS_IN_A_LIMIT);
        let watchdog = Watchdog { reporter, timeout, growth_bytes, seen, told, suspect, ticks: 0 };
        self.core.modules.quarantine.is_watched.store(true, Ordering::Relaxed);
        start_thread("watchdog", move || watchdog.run())
    }
}

/// Puts the call into quarantine that has ended the last run.
pub(super) async fn take_up_last_report(node: &Arc<NodeCore>, file: Option<PathBuf>) {
    let Some(file) = file else { return };
    let shared = file.with_extension(SHARED);
    if let Some(report) = read(&shared) {
        quarantine::log(&report);
        node.note_report(report, SHARED_COUNTS_FOR);
        let _ = fs::remove_file(shared);
    }
    if let Some(report) = read(&file)
        && quarantine::keep(node.clone(), report).await
    {
        let _ = fs::remove_file(file);
    }
}

fn read(path: &Path) -> Option<Report> {
    let report = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        json => json.map_err(|error| error.to_string()).and_then(|json| Report::from_json(&json)),
    };
    let unreadable = |why: &String| {
        let path = path.display();
        tracing::error!(%path, why, "cannot read which call has ended this node; it may do so again. Delete the file");
    };
    report.inspect_err(unreadable).ok()
}

struct Reporter {
    node: Weak<NodeCore>,
    file: Option<PathBuf>,
    has_reported: AtomicBool,
}

impl Reporter {
    /// A full disk must not keep the node from ending.
    fn write(&self, report: &Report) {
        let write = |file: &PathBuf| {
            let next = file.with_extension("next");
            let mut written = File::create(&next)?;
            written.write_all(&report.to_json())?;
            written.sync_all()?;
            fs::rename(next, file)
        };
        if let Some(Err(error)) = self.file.as_ref().map(write) {
            tracing::error!(%error, "cannot write which call ends this node");
        }
    }

    /// Returns when the other members know of the call, or have been waited for long enough.
    fn report(&self, call: NamedCall, cause: &str) -> Option<Report> {
        let node = self.node.upgrade()?;
        let report = Report::new(call, &node.name, cause, node.clock.wall_ms());
        let (sender, answers) = crossbeam_channel::unbounded();
        self.has_reported.store(true, Ordering::Relaxed);
        node.note_report(report.clone(), Duration::from_secs(60));
        node.send_notice(&Notice::Ending(report.to_json()), move |is_stored| _ = sender.send(is_stored));

        quarantine::log(&report);
        self.write(&report);

        let until = node.clock.moment() + NOTICE_WITHIN;
        let mut is_shared = false;
        while let Ok(is_stored) = answers.recv_timeout(until.saturating_sub(node.clock.moment())) {
            is_shared |= is_stored;
        }
        // An operator may release the call before this node starts again.
        if let Some(file) = self.file.as_ref().filter(|_| is_shared) {
            let _ = fs::rename(file, file.with_extension(SHARED));
        }
        park_timeout(LOG_WITHIN);
        Some(report)
    }
}

/// A thread at the last tick.
struct Seen {
    slot: Arc<Slot>,
    steps: u64,
    running_for: Duration,
    /// The memory of the process when the call became slow.
    resident_bytes: Option<u64>,
}

struct Watchdog {
    reporter: Arc<Reporter>,
    timeout: Duration,
    growth_bytes: u64,
    seen: Vec<Seen>,
    /// The calls in the last notice, each with whether it was growing.
    told: Vec<(NamedCall, bool)>,
    /// The call that the file names while it takes memory.
    suspect: Option<NamedCall>,
    ticks: u32,
}

impl Watchdog {
    fn run(mut self) {
        let mut idle_ticks = 0;
        while let Some(node) = self.reporter.node.upgrade() {
            idle_ticks = if self.tick(&node) { 0 } else { idle_ticks + 1 };
            drop(node);

            if idle_ticks >= IDLE_TICKS_MAX {
                marks::sleep_while_idle();
            }
            park_timeout(TICK);
        }
    }

    /// Returns whether any thread has run a call.
    fn tick(&mut self, node: &NodeCore) -> bool {
        let is_active = self.look_at_threads(node);
        self.ticks = self.ticks.wrapping_add(1);

        let mut slow_calls = Vec::new();
        let mut has_stuck_worker = false;
        for seen in self.seen.iter_mut().filter(|seen| !seen.running_for.is_zero()) {
            let Some((call, patience)) = seen.slot.call_at(seen.steps) else { continue };
            let (tell_after, timeout) = match patience {
                Patience::TakenOver => (TAKEN_OVER_AFTER, self.timeout),
                Patience::Replicated => (REPLICATED_AFTER, self.timeout),
                Patience::OwnThread => (Duration::MAX, self.timeout * OWN_THREAD_FACTOR),
            };
            if seen.running_for >= timeout {
                end(node, self.reporter.report(call, &format!("blocking a thread for {timeout:?}")));
            }

            let resident = resident_bytes().unwrap_or(0);
            let is_growing = resident >= *seen.resident_bytes.get_or_insert(resident) + self.growth_bytes;
            has_stuck_worker |= patience != Patience::OwnThread && seen.running_for >= STUCK_AFTER;
            if seen.running_for >= tell_after || is_growing && patience != Patience::OwnThread {
                slow_calls.push(SlowCall { call, running_for: seen.running_for, is_growing });
            }
        }

        let flag = &node.modules.quarantine.has_stuck_worker;
        flag.send_if_modified(|was| std::mem::replace(was, has_stuck_worker) != has_stuck_worker);
        let growing = slow_calls.iter().find(|slow| slow.is_growing).map(|slow| slow.call.clone());
        self.tell(node, slow_calls);
        self.note_suspect(node, growing);
        is_active
    }

    fn look_at_threads(&mut self, node: &NodeCore) -> bool {
        let is_disk_stalled = !node.storage.stalled_for().is_zero();
        let mut before = std::mem::take(&mut self.seen);
        let mut is_active = false;

        for slot in Slot::all() {
            let steps = slot.steps();
            let mut seen = match before
                .iter()
                .position(|it| Arc::ptr_eq(&it.slot, &slot) && it.steps == steps)
            {
                Some(place) => before.swap_remove(place),
                None => {
                    is_active = true;
                    self.seen.push(Seen { slot, steps, running_for: Duration::ZERO, resident_bytes: None });
                    continue;
                }
            };
            if steps % 2 == 1 {
                is_active = true;
                // A command reads the store. If that hangs, the command is innocent.
                let is_excused =
                    seen.running_for >= STUCK_AFTER && (is_disk_stalled || slot.waits_for_disk());
                seen.running_for += if is_excused { Duration::ZERO } else { TICK };
            }
            self.seen.push(seen);
        }
        is_active
    }

    fn tell(&mut self, node: &NodeCore, calls: Vec<SlowCall>) {
        let told = Vec::from_iter(calls.iter().map(|slow| (slow.call.clone(), slow.is_growing)));
        let is_due = !told.is_empty() && self.ticks.is_multiple_of(NOTICE_EVERY_TICKS);
        if is_due || told != self.told {
            self.told = told;
            node.note_slow_calls(node.id, calls.clone());
            node.send_notice(&Notice::Slow(node.id, calls), |_| {});
        }
    }

    fn note_suspect(&mut self, node: &NodeCore, suspect: Option<NamedCall>) {
        if suspect == self.suspect || self.reporter.has_reported.load(Ordering::Relaxed) {
            return;
        }

        self.suspect = suspect.clone();
        let Some(call) = suspect else { return drop(self.reporter.file.as_ref().map(fs::remove_file)) };
        let now_ms = node.clock.wall_ms();
        let mut report = Report::new(call, &node.name, "taking too much memory, as it seems", now_ms);
        report.until_ms = Some(now_ms + SUSPICION_LASTS_MS);
        self.reporter.write(&report);
    }
}

fn end(node: &NodeCore, report: Option<Report>) -> ! {
    node.end(Ending::Failed(report.map(|report| report.to_string()).unwrap_or_default()));

    // A graceful stop that has begun waits for the stuck thread.
    park_timeout(END_WITHIN);
    std::process::exit(1)
}
