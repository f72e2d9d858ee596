//! What a replica may say and count while its writes wait for a sync. Rounds go on meanwhile.
//!
//! - Votes, acknowledgements and all other answers are held until everything that the replica has stored is synced.
//! - A leader sends entries at once, unless its term is not synced yet.
//! - The library takes a leader's own entries for durable. So it hears of acknowledgements only as far as they are.

use super::message::{Body, Message, Position, ReplicaId};
use super::{Replica, ReplicaInput};
use crate::mutant::{Mutant, planted};
use ringwork_core::ids::NodeId;
use std::collections::VecDeque;

/// A round whose sync has not ended.
pub(super) struct Unsynced {
    sync: u64,
    /// What is durable after that sync.
    pub(super) last: u64,
    pub(super) applied: u64,
    /// False if only other groups have needed the sync.
    is_needed: bool,
    has_saved_record: bool,
    held: Vec<(NodeId, Message)>,
}

impl Replica {
    /// The output of the round is being written. `sync` is the rising number of the sync that follows, if one does.
    /// Returns the answers that need not wait for any.
    pub(crate) fn submitted(&mut self, sync: Option<u64>) -> Vec<(NodeId, Message)> {
        let is_needed = std::mem::take(&mut self.awaits_sync);
        let has_saved_record = std::mem::take(&mut self.has_saved_record);
        if let Some(sync) = sync {
            let last = self.last().index;
            self.unsynced.push_back(Unsynced {
                sync,
                last,
                applied: self.applied,
                is_needed,
                has_saved_record,
                held: Vec::new(),
            });
        }
        debug_assert!(sync.is_some() || !is_needed, "a round has a sync if any replica needs one");

        let mut answers = std::mem::take(&mut self.answers);
        if let Some(round) = self.unsynced.iter_mut().rfind(|round| round.is_needed) {
            round.held.extend(answers.extract_if(.., |(_, message)| match message.body {
                Body::Acknowledge(_) => !planted(Mutant::AcknowledgeBeforeSync),
                Body::Vote { .. } => !planted(Mutant::VoteBeforeSync),
                _ => true,
            }));
        }
        answers
    }

    /// This sync has ended, and so have all earlier ones. Returns the answers that have waited for them.
    pub(crate) fn synced(&mut self, sync: u64) -> Vec<(NodeId, Message)> {
        let mut answers = Vec::new();
        let sync = if planted(Mutant::CountLaterEntriesAsSynced) { u64::MAX } else { sync };
        while let Some(mut round) = self.unsynced.pop_front_if(|round| round.sync <= sync) {
            self.synced = self.synced.max(round.last);
            self.applied_durably = self.applied_durably.max(round.applied);
            answers.append(&mut round.held);
        }
        debug_assert!(self.synced <= self.last().index && self.applied_durably <= self.applied);
        answers
    }

    /// A term that is not synced yet could be used again after a crash, with other entries.
    pub(super) fn is_record_synced(&self) -> bool {
        !self.has_saved_record && self.unsynced.iter().all(|round| !round.has_saved_record)
    }

    /// A follower that has acknowledged synced entries of which the library has not heard, and the last of them.
    fn uncounted(&self) -> Option<(ReplicaId, u64)> {
        // A leader that commits its own removal may stop before the others know of it. They could then need its vote,
        // which it would refuse them for its longer log. So it leaves that commit to its successor.
        let leading = self.leading.as_ref().filter(|_| !self.is_being_removed())?;
        let (id, follower) =
            leading.followers.iter().find(|(_, it)| it.counted < it.matched.min(self.synced))?;
        Some((*id, follower.matched.min(self.synced)))
    }

    /// Whether a round would commit or apply entries that have waited for a sync.
    pub(crate) fn has_synced_entries(&self) -> bool {
        self.uncounted().is_some() || self.raft.commit_index().get().min(self.synced) > self.applied
    }

    /// Commits what a majority has synced, this leader among them.
    pub(crate) fn count_synced(&mut self, input: ReplicaInput) {
        while let Some((id, index)) = self.uncounted() {
            if let Some(follower) = self.leading.as_mut().and_then(|leading| leading.followers.get_mut(&id)) {
                follower.counted = index;
            }
            if let Some(term) = self.raft.log().entries().get_term(index.into()) {
                self.pass_acknowledgement(id, self.term(), Position { term: term.get(), index }, input);
            }
        }
    }

    pub(super) fn pass_acknowledgement(
        &mut self,
        from: ReplicaId,
        term: u64,
        last: Position,
        input: ReplicaInput,
    ) {
        let reply = noraft::Message::AppendEntriesReply {
            from: from.into(),
            term: term.into(),
            last_position: last.into(),
        };
        self.step(&reply, input);
    }
}

/// The rows are replaced, so earlier rounds say nothing about them.
pub(super) fn forget_applied_rounds(unsynced: &mut VecDeque<Unsynced>) {
    unsynced.iter_mut().for_each(|round| round.applied = 0);
}
