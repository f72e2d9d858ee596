//! The history of client requests with their outcomes and times: the oracle for all invariants about data. It is
//! independent of the service: a write is a serial number under a key, however the service stores it.

use crate::plan::Plan;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A client request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Writes a serial number under a key.
    Write {
        /// The key to write.
        key: String,
        /// The value, unique within a run.
        serial: u64,
        /// The idempotency key, if any: retries with the same one count as one write.
        name: Option<String>,
        /// The write quorum.
        w: u8,
    },
    /// Reads a key from `r` replicas.
    Read {
        /// The key to read.
        key: String,
        /// The read quorum.
        r: u8,
        /// Whether to read all writes rather than only the latest ones.
        whole: bool,
    },
    /// Deletes the writes under a key up to and including an id.
    Forget {
        /// The key to delete from.
        key: String,
        /// The id of the last write to delete.
        through: String,
    },
    /// Lists the keys that have data.
    List,
}

impl Operation {
    /// The key of the operation; empty for a listing.
    pub fn key(&self) -> &str {
        match self {
            Self::List => "",
            Self::Write { key, .. } | Self::Read { key, .. } | Self::Forget { key, .. } => key,
        }
    }

    /// The retry of this write after `outcome`, or `None` if there is no retry that cannot duplicate the write.
    pub fn retry_of(&self, outcome: &Outcome) -> Option<Self> {
        let Self::Write { key, serial, name, w } = self else { return None };
        let again = |name: Option<String>| Self::Write { key: key.clone(), serial: *serial, name, w: *w };
        match outcome {
            Outcome::Refused(_) => Some(again(name.clone())),
            Outcome::Unknown { name: Some(returned), .. } => Some(again(Some(returned.clone()))),
            Outcome::Unknown { name: None, .. } if name.is_some() => Some(again(name.clone())),
            _ => None,
        }
    }
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// Writes with their ids, in the service's order: all writes of the key, or with `cut` all from the first one
    /// shown.
    Writes {
        /// Serial and id.
        writes: Vec<(u64, String)>,
        /// Whether earlier writes were left out.
        cut: bool,
    },
    /// The number of writes.
    Count(u64),
}

/// The outcome of a request, as the client sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write succeeded.
    Acknowledged {
        /// The write's id, where the service gives ids. Ids sort as the service orders writes.
        id: Option<String>,
        /// Names of the nodes that confirmed.
        nodes: Vec<String>,
    },
    /// A `Forget` succeeded.
    Forgotten,
    /// The read succeeded.
    Read {
        /// The data returned.
        seen: Seen,
        /// Whether the service reported that data may be missing.
        degraded: bool,
    },
    /// The keys of a listing that claims to be complete.
    Listed(Vec<String>),
    /// The request had no effect and never will.
    Refused(String),
    /// The write arrived after a deletion that covers it.
    Deleted,
    /// The request may have taken effect, or may do so later.
    Unknown {
        /// The idempotency key for a retry, if the reply contained one.
        name: Option<String>,
        /// The reason why the outcome is unknown.
        why: String,
    },
    /// An answer that no client should get.
    Wrong(String),
}

/// One request and its outcome.
#[derive(Clone, Debug)]
pub struct Record {
    /// The request.
    pub operation: Operation,
    /// The node that received it.
    pub node: u8,
    /// The key's primaries at the start, in that node's view.
    pub primaries: Vec<String>,
    /// The key's preference list in that node's view, as (partition, node name).
    pub places: Vec<(u16, String)>,
    /// The start time, measured from the start of the run.
    pub begun: Duration,
    /// The time by which the request must end.
    pub deadline: Duration,
    /// The time at which it ended.
    pub ended: Option<Duration>,
    /// The outcome, once it has ended.
    pub outcome: Option<Outcome>,
}

impl Record {
    /// Keeps only the entries of `places` to which the request was certainly sent. An entry is uncertain if it has
    /// changed in any node's view by the end of the request. It is also uncertain if its node appears twice: a request
    /// that one of the two partitions answers as moved goes to the holder of the other.
    pub fn keep_sure_places(&mut self, views: &[Vec<(u16, String)>]) {
        let has = |places: &[(u16, String)], name: &String| {
            places.iter().filter(|(_, other)| other == name).count()
        };
        let before = std::mem::take(&mut self.places);
        let sure = |place: &&(u16, String)| {
            let in_view = |view: &Vec<(u16, String)>| view.contains(place) && has(view, &place.1) == 1;
            has(&before, &place.1) == 1 && views.iter().all(in_view)
        };
        self.places = before.iter().filter(sure).cloned().collect();
    }

    /// A primary can pass its partition on while a request waits, and then confirm it as a fallback for the new holder.
    /// The arguments are the coordinator's view at the end. `self.places` must still be that of the start.
    pub(crate) fn note_new_stand_ins(&mut self, primaries: &[String], places: &[(u16, String)]) {
        let stays =
            |name: &String| self.places.iter().any(|place| place.1 == *name && places.contains(place));
        self.primaries.retain(|name| primaries.contains(name) || !stays(name));
    }

    /// The id that a write was given.
    pub fn id(&self) -> Option<&String> {
        match &self.outcome {
            Some(Outcome::Acknowledged { id, .. }) => id.as_ref(),
            _ => None,
        }
    }
}

/// An event on a machine, such as a power loss, which destroys unsynced commits.
#[derive(Clone, Copy, Debug)]
pub struct MachineEvent {
    /// The machine's number.
    pub node: u8,
    /// The time of the event.
    pub at: Duration,
}

/// All requests and events of a run, ordered by start time.
#[derive(Default)]
pub struct History {
    /// Requests.
    pub records: Vec<Record>,
    /// Power losses.
    pub power_losses: Vec<MachineEvent>,
    /// Whether partitions may change owners.
    pub members_change: bool,
    /// Whether all clocks roughly agree throughout the run.
    pub clocks_are_right: bool,
    /// Disks that were lost.
    pub wipes: Vec<MachineEvent>,
    /// Process exits, whatever their cause.
    pub ends: Vec<MachineEvent>,
    /// Process starts.
    pub starts: Vec<MachineEvent>,
    /// How long an acknowledged write may stay unsynced; `None` means until a sync is requested.
    pub unsynced_at_most: Option<Duration>,
    /// Attempted metadata changes.
    pub metadata: Vec<MetadataChange>,
}

/// The namespace in which the simulator writes metadata.
pub const METADATA_NAMESPACE: &str = "sim";

/// One change of metadata.
pub struct MetadataChange {
    /// The machine that received the change.
    pub node: u8,
    /// The time of the request.
    pub at: Duration,
    /// The new value, or `None` for a removal.
    pub value: Option<String>,
    /// The values that the node knew and replaced or removed.
    pub gone: Vec<String>,
    /// Whether the node acknowledged the change.
    pub kept: bool,
    /// Other nodes on which the value was observed, with the time of the last observation.
    pub known_by: BTreeMap<u8, Duration>,
}

/// A cursor over the history that returns each request once, after it has ended.
#[derive(Default)]
pub struct NewlyEnded {
    looked_at: usize,
    under_way: Vec<usize>,
}

impl NewlyEnded {
    /// Returns the requests that have ended since the last call, ordered by start time.
    pub fn of<'a>(&mut self, history: &'a History) -> Vec<&'a Record> {
        let records = &history.records;
        self.under_way.extend(self.looked_at..records.len());
        self.looked_at = records.len();
        let all = std::mem::take(&mut self.under_way).into_iter();
        let (ended, under_way): (Vec<usize>, Vec<usize>) = all.partition(|at| records[*at].ended.is_some());
        self.under_way = under_way;
        ended.into_iter().map(|at| &records[at]).collect()
    }
}

/// All that is known about one write.
#[derive(Clone, Debug, Default)]
pub struct WriteFacts {
    /// The key that was written.
    pub key: String,
    /// The largest id with which the write was acknowledged.
    pub id: Option<String>,
    /// Every id that the write had in an acknowledgement or a read.
    pub ids: BTreeSet<String>,
    /// The time of the first acknowledgement.
    pub acknowledged: Option<Duration>,
    /// The write quorum of that attempt.
    pub w: u8,
    /// Whether an attempt had an idempotency key. Two such attempts may get two ids; the larger one eventually wins.
    pub named: bool,
    /// Attempts that were not refused.
    pub attempts: usize,
    /// The nodes that confirmed the write.
    pub nodes: Vec<String>,
    /// How many of those nodes were primaries.
    pub primaries: usize,
    /// The confirming nodes that were fallbacks.
    pub stand_ins: Vec<String>,
    /// The preference list entries that confirmed the write, as (partition, node name).
    pub confirmed: Vec<(u16, String)>,
    /// The start time of the first attempt.
    pub begun: Duration,
    /// Whether an attempt has taken effect or still may.
    pub possible: bool,
    /// Whether an attempt ended with [`Outcome::Deleted`].
    pub deleted: bool,
}

/// A deletion: key, id of the last deleted write, start time, and time of the acknowledgement.
pub type Forget<'a> = (&'a str, &'a str, Duration, Option<Duration>);

impl History {
    /// Creates an empty history for a plan.
    pub fn of(plan: &Plan) -> Self {
        Self { clocks_are_right: plan.clocks_are_right(), ..Self::default() }
    }

    /// What is known about every write, by serial.
    pub fn writes(&self) -> BTreeMap<u64, WriteFacts> {
        self.writes_where(|_| true)
    }

    /// Like [`Self::writes`], but only for some keys, which is cheap enough for frequent checks.
    pub fn writes_where(&self, wanted: impl Fn(&str) -> bool) -> BTreeMap<u64, WriteFacts> {
        let mut writes: BTreeMap<u64, WriteFacts> = BTreeMap::new();
        let mut shown: BTreeSet<&(u64, String)> = BTreeSet::new();
        for record in self.records.iter().filter(|record| wanted(record.operation.key())) {
            if let Some(Outcome::Read { seen: Seen::Writes { writes, .. }, .. }) = &record.outcome {
                shown.extend(writes);
            }

            let Operation::Write { key, serial, w, .. } = &record.operation else { continue };
            let fresh = || WriteFacts { key: key.clone(), begun: record.begun, ..WriteFacts::default() };
            let facts = writes.entry(*serial).or_insert_with(fresh);
            facts.attempts += usize::from(!matches!(record.outcome, Some(Outcome::Refused(_))));
            facts.named |= matches!(&record.operation, Operation::Write { name: Some(_), .. });

            match &record.outcome {
                Some(Outcome::Acknowledged { id, nodes }) => {
                    facts.possible = true;
                    facts.id = facts.id.take().max(id.clone());
                    facts.ids.extend(id.clone());
                    if facts.acknowledged.is_none() {
                        facts.acknowledged = record.ended;
                        facts.nodes.clone_from(nodes);
                        let holds = |node: &&String| record.primaries.contains(node);
                        facts.primaries = nodes.iter().filter(holds).count();
                        facts.stand_ins = nodes.iter().filter(|node| !holds(node)).cloned().collect();
                        let places = record.places.iter().filter(|(_, name)| nodes.contains(name));
                        facts.confirmed = places.cloned().collect();
                        facts.w = *w;
                    }
                }
                Some(Outcome::Deleted) => facts.deleted = true,
                Some(Outcome::Refused(_)) => {}
                _ => facts.possible = true,
            }
        }

        for (serial, id) in shown {
            if let Some(facts) = writes.get_mut(serial) {
                facts.ids.insert(id.clone());
            }
        }
        writes
    }

    /// The deletions that took effect or may have. One that may have been lost since counts as unacknowledged.
    pub fn forgets(&self) -> Vec<Forget<'_>> {
        self.records
            .iter()
            .filter_map(|record| match (&record.operation, &record.outcome) {
                (Operation::Forget { .. }, Some(Outcome::Refused(_))) => None,
                (Operation::Forget { key, through }, outcome) => {
                    let done = matches!(outcome, Some(Outcome::Forgotten)).then_some(record.ended).flatten();
                    let done = done.filter(|_| !self.may_be_undone(record));
                    Some((key.as_str(), through.as_str(), record.begun, done))
                }
                _ => None,
            })
            .collect()
    }

    /// Whether both confirmations of a deletion may have been lost with disks. A machine may have confirmed as a
    /// fallback, or twice, so the deletion is safe only if two of its three replicas are known and kept their disks.
    fn may_be_undone(&self, record: &Record) -> bool {
        let wiped = |name: &str| {
            let number: u8 = name.trim_start_matches('n').parse().unwrap_or(0);
            self.wipes.iter().any(|wipe| wipe.node == number && wipe.at >= record.begun)
        };
        let any = self.wipes.iter().any(|wipe| wipe.at >= record.begun);
        any && record.places.iter().filter(|(_, name)| !wiped(name)).count() < 2
    }

    /// Whether a deletion may cover this write: its id is not below the write's, or is any of the write's ids. A write
    /// that was sent twice with one idempotency key ends up with the larger of two ids, so a deletion below the
    /// acknowledged id does not cover it.
    pub fn may_be_forgotten(facts: &WriteFacts, forgets: &[Forget<'_>]) -> bool {
        let below = |through: &str| facts.id.as_deref().is_none_or(|id| id <= through);
        let takes = |(key, through, ..): &Forget<'_>| {
            *key == facts.key && (below(through) || facts.ids.contains(*through))
        };
        forgets.iter().any(takes)
    }

    /// The number of confirmations by primaries that cannot have been lost.
    pub fn sure_primaries(&self, facts: &WriteFacts) -> usize {
        let number = |name: &str| name.trim_start_matches('n').parse().unwrap_or(0);
        let lost = facts.nodes.iter().filter(|name| self.may_be_lost_at(number(name), facts)).count();
        facts.primaries.saturating_sub(lost)
    }

    /// Whether a machine that confirmed a write may have lost it since.
    pub fn may_be_lost_at(&self, node: u8, facts: &WriteFacts) -> bool {
        self.was_wiped(node, facts) || self.may_be_unsynced_at(node, facts)
    }

    /// Whether a machine that confirmed a write lost its disk afterwards.
    pub fn was_wiped(&self, node: u8, facts: &WriteFacts) -> bool {
        self.wipes.iter().any(|wipe| wipe.node == node && wipe.at >= facts.begun)
    }

    /// Whether a machine that confirmed a write lost power before it had synced.
    fn may_be_unsynced_at(&self, node: u8, facts: &WriteFacts) -> bool {
        let Some(acknowledged) = facts.acknowledged.filter(|_| !self.power_losses.is_empty()) else {
            return false;
        };
        let Some(most) = self.unsynced_at_most else { return !self.power_losses.is_empty() };
        let of_node = |event: &&MachineEvent| event.node == node;
        let usual = acknowledged + most;
        let mut synced_by = usual;
        // If a process exits before it has synced, the sync happens only after its restart.
        let unsynced_end =
            |end: &&MachineEvent| end.node == node && end.at + most >= facts.begun && end.at <= usual;
        if let Some(end) = self.ends.iter().rfind(unsynced_end) {
            match self.starts.iter().filter(of_node).find(|start| start.at >= end.at) {
                Some(start) => synced_by = synced_by.max(start.at + most),
                None => return self.power_losses.iter().any(|loss| loss.node == node),
            }
        }
        self.power_losses
            .iter()
            .filter(of_node)
            .any(|loss| loss.at <= synced_by && loss.at + Duration::from_secs(5) >= facts.begun)
    }

    /// Whether the write may have lost a copy that reads miss until anti-entropy restores it: an unsynced copy, or a
    /// fallback's copy on a lost disk. A holder's lost disk does not count, since the holder rebuilds from the other
    /// replicas.
    pub fn is_hurt(&self, facts: &WriteFacts) -> bool {
        let number = |name: &String| name.trim_start_matches('n').parse().unwrap_or(0);
        facts.nodes.iter().any(|name| {
            let wiped_stand_in = self.was_wiped(number(name), facts) && facts.stand_ins.contains(name);
            wiped_stand_in || self.may_be_unsynced_at(number(name), facts)
        })
    }

    /// The partitions that must contain a write, on any node: those whose holders confirmed it and cannot have lost it.
    /// A node that was asked for several partitions is left out, since it may have confirmed for only one of them.
    pub fn places_due<'a>(&'a self, facts: &'a WriteFacts) -> impl Iterator<Item = u16> + 'a {
        let number = |name: &str| name.trim_start_matches('n').parse().unwrap_or(0);
        let once = |name: &String| facts.confirmed.iter().filter(|(_, other)| other == name).count() == 1;
        let due = facts
            .confirmed
            .iter()
            .filter(move |(_, name)| once(name) && !self.may_be_unsynced_at(number(name), facts));
        due.map(|(partition, _)| *partition)
    }

    /// Whether any disk was lost since a write was begun: a copy may have moved there.
    pub fn wiped_since(&self, facts: &WriteFacts) -> bool {
        self.wipes.iter().any(|wipe| wipe.at >= facts.begun)
    }

    /// The number of partitions that must contain a write, on any node: its quorum minus the copies that may be lost.
    pub fn copies_due(&self, facts: &WriteFacts) -> usize {
        let number = |name: &String| name.trim_start_matches('n').parse().unwrap_or(0);
        let lost = facts.nodes.iter().filter(|name| self.may_be_lost_at(number(name), facts)).count();
        usize::from(facts.w).min(facts.nodes.len()).saturating_sub(lost)
    }

    /// Whether every confirmed copy of a write may have been lost, with a disk or in a power loss before the sync.
    pub fn copies_lost(&self, facts: &WriteFacts) -> bool {
        let number = |name: &String| name.trim_start_matches('n').parse().unwrap_or(0);
        let lost = |name: &&String| self.may_be_lost_at(number(name), facts);
        let left = facts.nodes.iter().filter(|name| !lost(name)).count();
        // A copy may have moved to a disk that was then lost. If membership changes, that can also be the disk of
        // another confirming node.
        let elsewhere = self.wipes.iter().filter(|wipe| {
            let confirmed = facts.nodes.iter().any(|name| number(name) == wipe.node);
            wipe.at >= facts.begun && (self.members_change || !confirmed)
        });
        !facts.nodes.is_empty() && left <= elsewhere.count()
    }

    /// The number of requests that were served with a definite result.
    pub fn completed(&self) -> usize {
        let done = |record: &&Record| {
            matches!(
                record.outcome,
                Some(
                    Outcome::Acknowledged { .. }
                        | Outcome::Read { .. }
                        | Outcome::Listed(_)
                        | Outcome::Forgotten
                        | Outcome::Deleted
                )
            )
        };
        self.records.iter().filter(done).count()
    }
}
