//! Verifies the archive in the background, and records damage in its head. The lag and the next full backup follow from
//! that.

use super::super::archive::inspection::{Depth, Inspection};
use super::super::archive::{Archive, Base, Head};
use super::super::files::Directory;
use super::super::storage::Place;
use super::super::warn;
use super::job::Job;
use ringwork_server::command::client::CliError;
use std::time::Duration;

/// A listing finds missing files. It is repeated after this time, and after a millisecond more for each segment.
const LIST_EVERY: Duration = Duration::from_secs(2);
const BUCKET_LISTED_LESS_OFTEN: u32 = 10;
const FAILED_CHECK_PAUSE: Duration = Duration::from_secs(60);

/// A check that is repeated. Its times count from the start of the service.
#[derive(Default)]
struct Check {
    job: Option<Job<Vec<Inspection>>>,
    due_at: Duration,
    /// The archive's time at the first of the failures since the last result.
    failing_since_ms: Option<u64>,
}

pub(super) struct Watch {
    root: Place,
    read_every: Duration,
    listing: Check,
    reading: Check,
    /// The first segment that has not been read back.
    unread_segment: u64,
    /// The backup of the older base that was read last. They take turns.
    older_backup: u32,
}

impl Check {
    fn is_due(&self, now: Duration) -> bool {
        self.job.is_none() && now >= self.due_at
    }

    fn take_findings(&mut self, head: &Head, now: Duration) -> Vec<Inspection> {
        let Some(result) = self.job.as_mut().and_then(Job::take_result) else { return Vec::new() };
        self.job = None;
        self.failing_since_ms = result.is_err().then(|| self.failing_since_ms.unwrap_or(head.asked_ms));

        result.unwrap_or_else(|error| {
            warn(&format!("the archive could not be verified, which is tried again: {error}"));
            self.due_at = self.due_at.min(now + FAILED_CHECK_PAUSE);
            Vec::new()
        })
    }
}

/// Only a check that has read the files can say that they are intact again.
fn record(head: &mut Head, found: Inspection, has_read_all: bool) {
    let Some(base) = head.base_mut(found.backup) else { return };
    let mut damage = found.damage;
    let unchecked =
        base.damage.in_segments.filter(|known| !has_read_all || known.segment >= found.end_segment);
    damage.in_segments = unchecked.into_iter().chain(damage.in_segments).min_by_key(|broken| broken.segment);
    damage.in_backup |= base.damage.in_backup && !has_read_all;

    if std::mem::replace(&mut base.damage, damage) != damage && !found.causes.is_empty() {
        warn(&format!("{}; {}", found.causes.join("; "), head.describe()));
    }
}

impl Watch {
    pub(super) fn new(root: &Place, head: &Head, read_every: Duration) -> Self {
        Self {
            root: root.clone(),
            read_every,
            listing: Check::default(),
            reading: Check::default(),
            unread_segment: head.span.next_segment,
            older_backup: 0,
        }
    }

    /// A storage that takes writes, but refuses reads, protects nothing.
    pub(super) fn readable_until_ms(&self) -> u64 {
        [&self.listing, &self.reading]
            .iter()
            .filter_map(|check| check.failing_since_ms)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// To be called for a new base.
    pub(super) fn read_soon(&mut self) {
        self.reading.due_at = Duration::ZERO;
    }

    /// Records what the checks have found, and starts those that are due.
    pub(super) fn poll(&mut self, archive: &mut Archive, now: Duration) -> Result<(), CliError> {
        for found in self.reading.take_findings(&archive.head, now) {
            record(&mut archive.head, found, true);
        }
        for found in self.listing.take_findings(&archive.head, now) {
            self.unread_segment = self.unread_segment.max(found.end_segment);
            record(&mut archive.head, found, false);
        }

        let head = &archive.head;
        let Some(newest) = head.bases().next_back() else { return Ok(()) };
        if self.listing.is_due(now) {
            let pause = LIST_EVERY + Duration::from_millis(head.segments_of(newest).count() as u64);
            let factor = if self.root.is_in_bucket() { BUCKET_LISTED_LESS_OFTEN } else { 1 };

            // An older base stands in for a damaged one, but the same accident may have hit it.
            let count = if newest.is_intact() { 1 } else { usize::MAX };
            let job = self.start(
                archive,
                head.bases().rev().take(count).cloned().collect(),
                Depth::Listing { read_from: self.unread_segment },
            )?;
            self.listing = Check { job: Some(job), due_at: now + pause * factor, ..self.listing };
        }

        if self.reading.is_due(now) {
            let older =
                head.bases().rev().skip(1).max_by_key(|base| (base.backup < self.older_backup, base.backup));
            self.older_backup = older.map_or(0, |base| base.backup);

            let job =
                self.start(archive, [newest].into_iter().chain(older).cloned().collect(), Depth::Contents)?;
            self.reading =
                Check { job: Some(job), due_at: now.saturating_add(self.read_every), ..self.reading };
        }
        Ok(())
    }

    fn start(
        &self,
        archive: &Archive,
        bases: Vec<Base>,
        depth: Depth,
    ) -> Result<Job<Vec<Inspection>>, CliError> {
        let archive = archive.clone();
        let root = self.root.clone();

        Job::start("verify", move || {
            let directory = Directory::open(&root)?;
            bases.iter().map(|base| archive.inspect(&directory, base, depth)).collect()
        })
    }
}
