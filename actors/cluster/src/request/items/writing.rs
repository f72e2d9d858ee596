//! The requests of one write to items: the read before it, and the write itself. Core decides what they contain
//! (`prepared`).

use super::{At, CallError, Id, done};
use crate::request::write::OnDecline;
use crate::request::{
    Degraded, KeyRequest, Objections, ReadFailure, WriteResult, are_writes_ordered, done_or_aborted,
    freshness,
};
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::freshness::READ_ROUNDS_MAX;
use ringwork_core::module::item::record::Record;
use ringwork_core::module::item_module::prepared::{self, Applied, Knowledge, Prepared};
use ringwork_core::module::item_module::{Command, ItemModule, ItemsCommand, ItemsReply, OfItems};
use ringwork_core::routing::quorum::{Refusal, Verdict};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{WireError, codec};
use ringwork_platform::time::Moment;
use serde::de::DeserializeOwned;

/// The most reads before a write. More than one are needed if replicas differ and items name other items.
const READS_MAX: usize = 4;

/// One write. All its requests share one deadline.
pub(super) struct ItemWrite<'a, M: ItemModule> {
    at: &'a At<'a, M>,
    deadline: Moment,
    /// For the read before the write.
    degraded: Degraded,
}

fn wrong(error: WireError) -> CallError {
    CallError::Wrong(error.to_string())
}

fn decode_reply<R: DeserializeOwned>(reply: &[u8]) -> Result<R, CallError> {
    prepared::decode(reply).map_err(|error| CallError::UnreadableReply(error.to_string()))
}

fn reply_of<R>(written: WriteResult<R>, objections: &mut Objections<R>) -> Result<R, CallError> {
    done_or_aborted(written.verdict, objections.failure.take())?;
    written.reply.ok_or(CallError::Unknown)
}

impl<'a, M: ItemModule> ItemWrite<'a, M> {
    pub(super) fn new(at: &'a At<'a, M>) -> Self {
        Self {
            at,
            deadline: at.service.core().node.clock.moment().saturating_add(at.within),
            degraded: Degraded::Allowed,
        }
    }

    fn request(&self) -> KeyRequest<'a, OfItems<M>> {
        let At { service, key, options, .. } = self.at;
        let left = self.deadline.saturating_sub(service.core().node.clock.moment());
        service.key(key.as_ref()).quorum(*options).within(left)
    }

    async fn run_at_one(&self, command: ItemsCommand<M::Item>) -> Result<ItemsReply<M::Item>, CallError> {
        let mut objections = Objections::default();
        reply_of(self.request().run_checked(command, &mut objections).await?, &mut objections)
    }

    /// A stamp that is later than everything that was read.
    pub(super) fn stamp(&self, prepared: &Prepared<M::Item>) -> Stamp {
        let earliest = prepared.earliest();
        let stamp = self.at.service.core().node.stamp_above(earliest);
        Stamp { time: stamp.time.max(earliest), ..stamp }
    }

    /// Reads the records that the write uses. Returns whether all of them are known now.
    pub(super) async fn prepare(&self, prepared: &mut Prepared<M::Item>) -> Result<bool, CallError> {
        let key = self.at.key.as_ref();
        let mut was_refused = false;
        for _ in 0..READS_MAX {
            let stamp = self.stamp(prepared);
            let read = if was_refused { prepared.trial(key, stamp) } else { prepared.read(key, stamp) };
            let read = read.map_err(wrong)?;
            let request = self.request().running_method(matches!(read, ItemsCommand::Run { .. }));
            match request.before_write()?.read_unless(self.degraded, read).await? {
                Ok(reply) => match prepared.learn(reply) {
                    Knowledge::Growing => {}
                    knowledge => return Ok(knowledge == Knowledge::Complete && !was_refused),
                },
                // The row may be unreadable, which does not matter to a command that removes or replaces it.
                Err(ReadFailure::Refused(Refusal::Unavailable(_))) if !was_refused => was_refused = true,
                Err(ReadFailure::Refused(refusal)) => return Err(CallError::Refused(refusal)),
                Err(ReadFailure::Deadline) => return Err(CallError::Refused(Refusal::Expired)),
            }
        }
        Ok(false)
    }

    /// Runs a command, and returns its reply.
    pub(super) async fn run<C: Command<M>>(mut self, command: C) -> Result<C::Reply, CallError> {
        // What such a command writes depends on what it reads.
        if !C::REPEATABLE && self.at.degraded == Degraded::Refused {
            self.degraded = Degraded::AllowedWhileDown;
        }

        let node = &self.at.service.core().node;
        let asked_at = node.stamp_above(HybridTime::default());
        let is_ordered = are_writes_ordered(node, self.deadline).await;
        let prepared =
            Prepared::command::<M, C>(&command, CallId::of(asked_at), self.at.now_ms(), is_ordered);

        let reply = match self.apply(prepared.map_err(wrong)?, C::REPEATABLE).await? {
            Some(reply) => reply,
            None => {
                let command = ItemsCommand::run::<M, C>(self.at.key.as_ref(), &command, asked_at);
                self.unprepared(command.map_err(|error| CallError::Wrong(error.to_string()))?).await?
            }
        };
        decode_reply(&reply)
    }

    /// Saves an item, and returns what is stored then.
    pub(super) async fn save(&self, item: M::Item) -> Result<M::Item, CallError> {
        let reply = match self.apply(Prepared::save(item.clone(), self.at.now_ms()), true).await? {
            Some(reply) => reply,
            None => self.unprepared(ItemsCommand::Save(Box::new(item))).await?,
        };
        decode_reply(&reply)
    }

    /// With one copy on a single node, the replica that runs the write has all that a read could find.
    fn has_one_copy(&self) -> bool {
        let rules = self.at.options.resolve(&self.at.service.quorum_defaults());
        let is_alone = || self.at.service.core().node.ring.load().state().members().nth(1).is_none();
        rules.is_ok_and(|rules| rules.n == 1) && is_alone()
    }

    /// Returns the encoded reply; `None` if the replica runs a release that does not know the write.
    async fn apply(
        &self,
        mut prepared: Prepared<M::Item>,
        is_repeatable: bool,
    ) -> Result<Option<Blob>, CallError> {
        let node = &self.at.service.core().node;
        let mut round = 0;
        prepared.begin_reads(freshness(node, round));
        let mut may_run_twice = !self.has_one_copy() && self.prepare(&mut prepared).await? && is_repeatable;

        loop {
            let write =
                prepared.write(self.at.key.as_ref(), self.stamp(&prepared), may_run_twice).map_err(wrong)?;
            let ItemsReply::Ran(applied) = self.run_at_one(write).await? else {
                return Ok(None);
            };
            match codec::decode(&applied) {
                Ok(Applied::Done(reply)) => return Ok(Some(reply)),
                // No other replica can run the first attempt any more, or the request would have ended as unknown.
                Ok(Applied::Outdated) if may_run_twice => may_run_twice = false,
                Ok(Applied::Stale) if round + 1 < READ_ROUNDS_MAX => {
                    round += 1;
                    prepared.begin_reads(freshness(node, round));
                    may_run_twice = self.prepare(&mut prepared).await? && is_repeatable;
                }
                Ok(Applied::Conflict) => return Err(CallError::Conflict),
                Ok(Applied::Wrong(why)) => return Err(CallError::Wrong(why)),
                _ => return Err(CallError::Unknown),
            }
        }
    }

    /// Writes as earlier releases do, because the replica runs one of them.
    async fn unprepared(&self, command: ItemsCommand<M::Item>) -> Result<Blob, CallError> {
        let name = if let ItemsCommand::Run { name, .. } = &command { name.clone() } else { String::new() };
        match self.run_at_one(command).await? {
            ItemsReply::Ran(reply) => Ok(reply),
            ItemsReply::Saved(item) => codec::encode(&item).map(Blob::from).map_err(wrong),
            _ => {
                let why =
                    format!("the replica runs a release of {} without the command {name:?}", M::SERVICE);
                Err(CallError::Refused(Refusal::Unavailable(why)))
            }
        }
    }

    /// Sends a removal to all replicas. One that has a later removal or replacement counts as an acknowledgement.
    pub(super) async fn remove(&self, id: Id<M>, removed_at: HybridTime) -> Result<(), CallError> {
        let request = KeyRequest { on_decline: OnDecline::CountAsAck, ..self.request() };
        done(request.merge(Record::removal((self.at.key.clone(), id), removed_at)).await?.verdict)
    }

    /// Asks the replicas for their votes for a claim. Returns false if one of them has voted for another caller.
    pub(super) async fn vote(&self, vote: Record<M::Item>) -> Result<bool, CallError> {
        let stamp = self.at.service.core().node.stamp_above(HybridTime::default());
        let command = Prepared::vote(vote.clone(), stamp).map_err(wrong)?;
        let mut objections = Objections::default();
        if let ItemsReply::Ran(applied) =
            reply_of(self.request().run_checked(command, &mut objections).await?, &mut objections)?
        {
            return Ok(
                matches!(codec::decode(&applied), Ok(Applied::Done(_))) && objections.declined.is_none()
            );
        }

        // The replica runs an earlier release.
        match self.request().merge(vote).await?.verdict {
            Verdict::Declined => Ok(false),
            verdict => done(verdict).map(|()| true),
        }
    }
}
