//! When each partition of a service has to be scanned for jobs that are due. The jobs themselves stay in the store,
//! so waiting ones take no memory. Vnodes report what they commit, and [`crate::outbox`] runs the scans.

use ringwork_core::ids::Partition;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

/// How long a job is left to its first replica.
const STANDBY_AFTER_MS: u64 = 2000;

/// Why a replica scans for jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum JobRole {
    /// For the keys of which it is the first replica. Each job is tried once, when it is due.
    First,
    /// For all its keys. Jobs that are overdue are tried until they are gone.
    Standby,
}

impl JobRole {
    /// How long after its time a job is taken up.
    pub(crate) fn delay_ms(self) -> u64 {
        if self == Self::First { 0 } else { STANDBY_AFTER_MS }
    }
}

struct Cursor {
    /// No job is due before this time.
    from_ms: u64,
    /// The next scan does not begin before this time. It is `u64::MAX` while a scan runs.
    not_before_ms: u64,
}

/// The schedule of scans for due jobs, by partition and role.
#[derive(Default)]
pub(crate) struct DueJobs {
    cursors: Mutex<BTreeMap<(Partition, JobRole), Cursor>>,
    pub(crate) changed: Arc<Notify>,
}

impl DueJobs {
    fn cursors(&self) -> MutexGuard<'_, BTreeMap<(Partition, JobRole), Cursor>> {
        locked(&self.cursors)
    }

    /// The partition has a job with this time; 0 if it may have any.
    pub(crate) fn note(&self, partition: Partition, due_ms: u64) {
        let mut cursors = self.cursors();
        for role in [JobRole::First, JobRole::Standby] {
            let cursor =
                cursors.entry((partition, role)).or_insert(Cursor { from_ms: u64::MAX, not_before_ms: 0 });
            if due_ms < cursor.from_ms {
                cursor.from_ms = due_ms;
                self.changed.notify_one();
            }
        }
    }

    /// Begins the scans that are due, and returns each with the time to read from. Also returns when the next is due.
    pub(crate) fn begin(&self, now_ms: u64) -> (Vec<(Partition, JobRole, u64)>, Option<u64>) {
        let mut scans = Vec::new();
        let mut next_ms = u64::MAX;
        for ((partition, role), cursor) in self.cursors().iter_mut() {
            let due_ms = cursor.from_ms.saturating_add(role.delay_ms()).max(cursor.not_before_ms);
            if due_ms <= now_ms {
                scans.push((*partition, *role, cursor.from_ms));
                *cursor = Cursor { from_ms: u64::MAX, not_before_ms: u64::MAX };
            } else {
                next_ms = next_ms.min(due_ms);
            }
        }
        (scans, Some(next_ms).filter(|next_ms| *next_ms < u64::MAX))
    }

    /// Ends a scan, which has left no job before `from_ms`.
    pub(crate) fn end(&self, partition: Partition, role: JobRole, from_ms: u64, not_before_ms: u64) {
        let mut cursors = self.cursors();
        let noted_ms = cursors.remove(&(partition, role)).map_or(u64::MAX, |cursor| cursor.from_ms);
        let from_ms = from_ms.min(noted_ms);
        if from_ms < u64::MAX {
            cursors.insert((partition, role), Cursor { from_ms, not_before_ms });
            self.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_arrives_during_a_scan_is_found() {
        let (due, partition) = (DueJobs::default(), Partition(3));
        due.note(partition, 500);
        assert_eq!(due.begin(499), (vec![], Some(500)));
        assert_eq!(due.begin(500), (vec![(partition, JobRole::First, 500)], Some(2500)));

        due.note(partition, 400);
        assert_eq!(due.begin(501), (vec![], Some(2400)));
        due.end(partition, JobRole::First, 9000, 0);
        assert_eq!(due.begin(502).0, [(partition, JobRole::First, 400)]);
    }
}
