//! The rows of a leader that are not in the store yet, and the replies that wait for them.
//!
//! A call sees the rows of earlier calls before they are committed. That is safe because its own reply waits for them,
//! and because a leader's entries are committed in order or not at all. So one key handles many calls in a round.

use super::expiring::Expiring;
use super::host::Host;
use crate::call::wire::protocol::{Answer, Read, ReplyTo};
use crate::group::scan::SharedScan;
use crate::mutant::{Mutant, planted};
use crate::raft::{Replica, Ticket};
use crate::store::disk::{Table, parse};
use crate::store::rows::{Address, CLOSED, CUT, ELEMENT, JOB, RESTORE, RUNS, STANDBY, is_backed_up};
use crate::store::view::{Changes, View};
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, codec};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// An entry takes no further call beyond this size.
const ENTRY_BYTES: usize = 256 * 1024;
/// Beyond these, a group refuses calls.
const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;
const WAITING_MAX: usize = 4096;

/// So many entries are proposed before the first one is committed, if syncs are slow.
const PIPELINED_MAX: usize = 16;

/// The content of an entry.
pub(crate) type EntryRows = Vec<(Blob, Option<Blob>)>;

/// Work that needs committed rows.
pub(super) enum Deferred {
    Read(Read, ReplyTo),
    /// Begins the `async` method that has locked this key.
    Begin(Address),
    Scan(Arc<SharedScan>),
    Run(super::turns::Commit),
}

/// What becomes one entry.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) changes: Changes,
    pub(super) deferred: Vec<Deferred>,
    replies: Vec<(ReplyTo, Answer)>,
    bytes: usize,
    reply_bytes: usize,
    ticket: Option<Ticket>,
    is_committed: bool,
    /// Whether it changes a job or a run.
    has_jobs: bool,
    /// One stands for all steps and effects whose results it has.
    underway: Option<super::handover::Underway>,
}

/// The [cuts](crate::store::archive) of a group that an archive follows.
pub(super) struct Cuts {
    pub(super) host: Arc<dyn Host>,
    /// That of the last entry, and that of the last change that an archive needs.
    pub(super) present: u64,
    pub(super) changed: u64,
}

pub(super) struct Pending {
    pub(super) cuts: Option<Cuts>,
    pub(super) stored: Table,
    pub(super) elements: Rc<View>,
    pub(super) expiring: Expiring,
    batches: VecDeque<Batch>,
    /// Replies that depend on none of the batches, and wait only for the confirmation of the leadership.
    reads: VecDeque<Batch>,
    is_pipelined: bool,
}

impl Pending {
    pub(super) fn new(stored: Table) -> Self {
        let elements = Rc::new(View::new(stored.clone()));
        Self {
            cuts: None,
            stored,
            elements,
            expiring: Expiring::default(),
            batches: VecDeque::new(),
            reads: VecDeque::new(),
            is_pipelined: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.reads.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let sum = |of: fn(&Batch) -> usize| self.batches.iter().chain(&self.reads).map(of).sum::<usize>();
        sum(|batch| batch.bytes + batch.reply_bytes) >= WAITING_BYTES_MAX
            || sum(|batch| batch.replies.len() + batch.deferred.len()) >= WAITING_MAX
    }

    pub(super) fn unstored(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        self.batches.iter().rev().find_map(|batch| batch.changes.get(row))
    }

    pub(super) fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.unstored(row).map_or_else(|| self.stored.get(row), |value| Ok(value.clone()))
    }

    pub(super) fn read<T: Wire>(&self, row: &[u8]) -> Result<Option<T>, StoreError> {
        self.get(row)?.as_deref().map(parse).transpose()
    }

    /// The same, as if `changes` were written.
    pub(super) fn read_after<T: Wire>(&self, changes: &Changes, row: &[u8]) -> Result<Option<T>, StoreError> {
        changes.get(row).map_or_else(|| self.read(row), |value| value.as_deref().map(parse).transpose())
    }

    /// The rows of a key's timers and runs that are not stored yet.
    pub(super) fn unstored_jobs(&self, address: &Address) -> Changes {
        let mut rows = Changes::new();
        let mut batches = self.batches.iter().filter(|batch| batch.has_jobs).peekable();
        if batches.peek().is_none() {
            return rows;
        }

        let (timers, runs) = (address.timer(""), address.runs());
        for Batch { changes, .. } in batches {
            let of_timers = changes.range(timers.clone()..).take_while(|(row, _)| row.starts_with(&timers));
            let found = of_timers.chain(changes.get_key_value(&runs));
            rows.extend(found.map(|(row, value)| (row.clone(), value.clone())));
        }
        rows
    }

    /// Up to `most` stored rows of a range and all that wait, of which some may have been removed.
    pub(super) fn candidates(&self, range: &KeyRange, most: usize) -> Result<BTreeSet<Bytes>, StoreError> {
        let waiting = self.batches.iter().flat_map(|batch| batch.changes.range::<[u8], _>(range.bounds()));
        Ok(self.stored.keys(range, most)?.into_iter().chain(waiting.map(|(row, _)| row.clone())).collect())
    }

    fn open(&mut self, bytes_max: usize) -> &mut Batch {
        if self.batches.back().is_none_or(|last| last.ticket.is_some() || last.bytes >= bytes_max) {
            self.batches.push_back(Batch::default());
        }
        let last = self.batches.len() - 1;
        &mut self.batches[last]
    }

    pub(super) fn write(&mut self, changes: Changes) {
        if changes.is_empty() {
            return;
        }
        self.enter_cut(&changes);

        for (row, value) in &changes {
            if row.first() == Some(&ELEMENT) {
                self.elements.waiting.borrow_mut().insert(row.clone(), value.clone());
            } else if value.is_some() {
                self.expiring.add(row);
            }
        }

        let batch = self.open(knobs::bound("KiB of an entry", ENTRY_BYTES / 1024) * 1024);
        for (row, value) in changes {
            batch.has_jobs |= matches!(row.first(), Some(&(JOB | RUNS)));
            let row_bytes = row.len();
            let bytes = |value: &Option<Bytes>| row_bytes + value.as_ref().map_or(0, Bytes::len);
            batch.bytes += bytes(&value);
            batch.bytes -= batch.changes.insert(row, value).as_ref().map_or(0, bytes);
        }
    }

    /// Each second has a cut of its own, so an archive that catches up can still restore any of them.
    fn enter_cut(&mut self, changes: &Changes) {
        let Some(Cuts { host, present, changed }) = &mut self.cuts else { return };
        let cut = host.cut().raise(host.now_ms() / 1000 * 1000);
        debug_assert!(cut >= *present, "the node knows the cuts of the groups that it leads");

        if changes.keys().any(|row| is_backed_up(row)) {
            *changed = cut;
        }
        if std::mem::replace(present, cut) != cut {
            self.open(0).changes.insert(CUT.into(), Some(cut.to_be_bytes().to_vec().into()));
        }
    }

    /// Lets the next rows begin another entry.
    pub(super) fn cut(&mut self) {
        self.open(0);
    }

    /// Sends an answer when all rows so far are committed, and a majority has confirmed the leadership.
    pub(super) fn reply(&mut self, reply: ReplyTo, answer: Answer) {
        let batch = self.open(usize::MAX);
        batch.reply_bytes += answer.as_ref().map_or(0, |reply| reply.len());
        batch.replies.push((reply, answer));
    }

    /// Like [`Self::reply`], for a read of one key. It does not wait for the writes of other keys.
    pub(super) fn reply_to_read(&mut self, address: &Address, reply: ReplyTo, answer: Answer) {
        // Each change of a collection also writes the state of its key.
        let depends_on_writes = || {
            let rows = [&address.state()[..], &address.newest_event(), &[RESTORE], STANDBY, CLOSED];
            let has_changes = rows.iter().any(|row| self.unstored(row).is_some());
            (has_changes || !self.unstored_jobs(address).is_empty()) && !planted(Mutant::ReadPastOwnWrites)
        };
        if !self.is_pipelined || !self.batches.is_empty() && depends_on_writes() {
            return self.reply(reply, answer);
        }

        let mut batch = self.reads.pop_back_if(|last| last.ticket.is_none()).unwrap_or_default();
        batch.reply_bytes += answer.as_ref().map_or(0, |reply| reply.len());
        batch.replies.push((reply, answer));
        self.reads.push_back(batch);
    }

    /// Like [`Self::reply`], and waits until the rows are in the store.
    pub(super) fn defer(&mut self, deferred: Deferred) {
        self.open(usize::MAX).deferred.push(deferred);
    }

    /// Lets a step or an effect count as under way until the rows so far are stored.
    pub(super) fn end_when_stored(&mut self, underway: super::handover::Underway) {
        if let Some(batch) = self.batches.iter_mut().rev().find(|batch| !batch.changes.is_empty()) {
            batch.underway = Some(underway);
        }
    }

    /// Replies to what is committed, and proposes the next batch.
    pub(super) fn advance(&mut self, replica: &mut Replica, is_pipelined: bool) -> Result<(), WireError> {
        self.is_pipelined = is_pipelined;
        let mut is_confirmed = |batch: &mut Batch| {
            let ticket = *batch.ticket.get_or_insert_with(|| replica.confirm_at_once());
            replica.has_reached(ticket)
        };
        while let Some(batch) = self.reads.pop_front_if(&mut is_confirmed) {
            batch.replies.into_iter().for_each(|(reply, answer)| reply.send(answer));
        }

        let mut uncommitted = 0;
        let mut uncommitted_bytes = 0;
        for batch in &mut self.batches {
            let ticket = match batch.ticket {
                Some(ticket) => ticket,
                None if batch.changes.is_empty() => replica.confirm(),
                None => {
                    let rows =
                        batch.changes.iter().map(|(row, value)| (Blob(row.clone()), value.clone().map(Blob)));
                    let mut entry = Vec::with_capacity(batch.bytes + 8 * batch.changes.len());
                    codec::encode_into(&EntryRows::from_iter(rows), &mut entry)?;
                    replica.propose(entry.into())
                }
            };
            batch.ticket = Some(ticket);
            if uncommitted > 0 || !replica.has_reached(ticket) {
                uncommitted += 1;
                uncommitted_bytes += batch.bytes;
                if is_pipelined && uncommitted < PIPELINED_MAX && uncommitted_bytes < ENTRY_BYTES / 4 {
                    continue;
                }
                break;
            }

            batch.is_committed = true;
            batch.replies.drain(..).for_each(|(reply, answer)| reply.send(answer));
        }
        Ok(())
    }

    /// Whether [`Self::advance`] would propose something.
    pub(super) fn can_propose(&self) -> bool {
        self.batches.front().into_iter().chain(self.reads.front()).any(|batch| batch.ticket.is_none())
    }

    /// To be called when the round has been stored.
    pub(super) fn take_stored(&mut self) -> Option<Batch> {
        let batch = self.batches.pop_front_if(|batch| batch.is_committed)?;
        for row in
            batch.changes.keys().filter(|row| row.first() == Some(&ELEMENT) && self.unstored(row).is_none())
        {
            self.elements.waiting.borrow_mut().remove(row);
        }
        Some(batch)
    }

    pub(super) fn take_all(&mut self) -> Changes {
        self.batches.drain(..).flat_map(|batch| batch.changes).collect()
    }
}
