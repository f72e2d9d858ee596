//! The thread that looks for damage: it verifies all tables after the start and then once in each interval, at a
//! limited rate. Once a second it also syncs the record of how far the journal is synced.

use super::kept;
use super::keyspace::DiskKeyspace;
use super::verify::{self, Fault, Source};
use super::writer::Writer;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use lsm_tree::AbstractTree;
use ringwork_core::internal::integrity::{SCRUB_BYTES_PER_SECOND, SCRUB_INTERVAL, Scrubbing};
use ringwork_platform::locks::locked;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// Until the node sets its own.
const DEFAULT_PLAN: Plan = Plan { interval: SCRUB_INTERVAL, bytes_per_second: SCRUB_BYTES_PER_SECOND };
/// What opening a file counts as, so that many small ones are paced, too.
const FILE_BYTES: usize = 16 * 1024;
/// The kept files are measured when their number changes, and after so many ticks.
const MEASURE_EVERY_TICKS: u64 = 10;

#[derive(Clone, Copy)]
struct Plan {
    interval: Duration,
    bytes_per_second: u64,
}

/// The thread ends when this is dropped.
pub(super) struct Scrubber {
    shared: Arc<Mutex<(Plan, Scrubbing)>>,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Scrubber {
    /// `is_verified` says that the start has read all tables.
    pub(super) fn start(writer: Arc<Writer>, is_verified: bool) -> std::io::Result<Self> {
        let mut figures = Scrubbing::default();
        figures.passes = is_verified.into();
        let shared = Arc::new(Mutex::new((DEFAULT_PLAN, figures)));

        let (stop, stopped) = bounded(0);
        let passes = Passes { writer, shared: shared.clone(), stopped, ticks: 0, bytes_in_tick: 0 };
        passes.measure_kept();
        let thread = std::thread::Builder::new().name("ringwork-scrub".to_owned()).spawn(|| passes.run())?;
        Ok(Self { shared, stop: Some(stop), thread: Some(thread) })
    }

    pub(super) fn plan(&self, interval: Duration, bytes_per_second: u64) {
        locked(&self.shared).0 = Plan { interval, bytes_per_second: bytes_per_second.max(1) };
    }

    pub(super) fn figures(&self) -> Scrubbing {
        locked(&self.shared).1
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Passes {
    writer: Arc<Writer>,
    shared: Arc<Mutex<(Plan, Scrubbing)>>,
    stopped: Receiver<()>,
    ticks: u64,
    bytes_in_tick: u64,
}

impl Passes {
    fn run(mut self) {
        let mut begun_in_tick = (locked(&self.shared).1.passes > 0).then_some(0);
        while self.tick() {
            let interval = locked(&self.shared).0.interval;
            if begun_in_tick.is_some_and(|begun| self.ticks - begun < interval.as_secs()) {
                continue;
            }

            begun_in_tick = Some(self.ticks);

            // A pass can take days, and must not keep the files of keyspaces that are dropped meanwhile.
            let keyspaces = Vec::from_iter(self.writer.keyspaces().iter().map(Arc::downgrade));
            if !keyspaces.iter().filter_map(Weak::upgrade).all(|keyspace| self.verify(&keyspace)) {
                return;
            }
            locked(&self.shared).1.passes += 1;
        }
    }

    /// Waits for a second. Returns false when the store is closed.
    fn tick(&mut self) -> bool {
        if self.stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Disconnected) {
            return false;
        }
        self.ticks += 1;
        self.bytes_in_tick = self.bytes_in_tick.saturating_sub(locked(&self.shared).0.bytes_per_second);

        self.writer.sync_mark();
        self.measure_kept();
        true
    }

    fn measure_kept(&self) {
        let count = kept::count(&self.writer.directory);
        if count != locked(&self.shared).1.kept || count > 0 && self.ticks.is_multiple_of(MEASURE_EVERY_TICKS)
        {
            let bytes = kept::bytes(&self.writer.directory);
            let figures = &mut locked(&self.shared).1;
            (figures.kept, figures.kept_bytes) = (count, bytes);
        }
    }

    /// Counts a read, and waits if the bytes of this second are used up.
    fn pace(&mut self, bytes: usize) -> bool {
        self.bytes_in_tick += bytes as u64;
        while self.bytes_in_tick >= locked(&self.shared).0.bytes_per_second {
            if !self.tick() {
                return false;
            }
        }
        true
    }

    /// Returns false when the store is closed.
    fn verify(&mut self, keyspace: &DiskKeyspace) -> bool {
        let health = keyspace.health();
        let Some(tree) = keyspace.tree().filter(|_| health.cause().is_none()) else { return true };

        // A flush or a merge may replace the lists while they are read.
        let version = tree.tree.current_version().id();
        if let Err(Fault::Damaged(cause)) = verify::check_structure(tree.path())
            && tree.tree.current_version().id() == version
        {
            health.note_damage(cause);
        }

        let mut goes_on = self.pace(FILE_BYTES);
        for table in tree.files() {
            if !goes_on || health.cause().is_some() || tree.is_removed() {
                break;
            }
            let checked = table.check(Source::Disk, &mut |bytes| {
                locked(&self.shared).1.verified_bytes += bytes as u64;
                goes_on = self.pace(bytes.max(FILE_BYTES));
                goes_on
            });
            match checked {
                // A merge may have replaced the table.
                Err(Fault::Damaged(cause)) if tree.files().contains(&table) => health.note_damage(cause),
                Err(Fault::Other(error)) => tracing::warn!(%error, "cannot verify a table"),
                _ => {}
            }
        }
        goes_on
    }
}
