//! Calling a module of items: the key is given once, every answer has its own type, and there is one error.
//! `limits.at("ann").run(Take(5)).await?`

mod writing;

use super::coverage::failure_of_call;
use super::replicas::GroupOptions;
use super::{Degraded, Following, FollowingAll, KeyRequest, ReadFailure, Service, done, of_majority};
use futures_util::StreamExt;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX};
use ringwork_core::module::item::field::Lease;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::item::record::{ENDED_KEPT, Record};
use ringwork_core::module::item::{ItemFields, stored_key};
use ringwork_core::module::item_module::prepared::Prepared;
use ringwork_core::module::item_module::ranked::{self, TOP_MAX};
use ringwork_core::module::item_module::{
    Command, ItemModule, ItemsCommand, ItemsReply, LiveItems, OfItems, Ranking, Runs,
};
use ringwork_core::module::question::ItemRow;
use ringwork_core::module::vnode::Item;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::{ImpossibleQuorum, QuorumOptions, Refusal, Verdict};
use std::time::Duration;
use writing::ItemWrite;

/// Among how many free items a caller chooses. The number grows while other callers are faster.
const CLAIM_CHOICES_MIN: u32 = 8;
const CLAIM_CHOICES_MAX: u32 = 128;
/// The items that it tries before it lists the free ones again, and how often it does that.
const CLAIMS_IN_A_ROUND: usize = 3;
const CLAIM_ROUNDS_MAX: usize = 32;
/// How long a vote for a claim binds a replica. Votes for a caller that has lost or failed are free again then.
const VOTE_LASTS: Duration = Duration::from_secs(1);

type Key<M> = <<M as ItemModule>::Item as ItemFields>::Key;
type Id<M> = <<M as ItemModule>::Item as ItemFields>::Id;

/// Why a call of a module of items has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// Nothing was done. Ask again later.
    #[error("refused, and nothing was done: {0}")]
    Refused(Refusal),
    /// It may have been done, or may still be. Ask again only if a second time does no harm.
    #[error("it was not confirmed in time, or a replica has failed: it may have been done")]
    Unknown,
    /// A replica has another value where this item would write its own for the first time (a field of the type `Once`).
    #[error("another writer was first: read the item, and decide again")]
    Conflict,
    /// The call is wrong, and would never work.
    #[error("{0}")]
    Wrong(String),
    /// The actor has panicked or stopped during the call, or a replica runs another version of the program, as the text
    /// says. Treat it like [`Self::Unknown`].
    #[error("{0}; the call may have been done")]
    Aborted(String),
    /// The write was done. Its reply comes from another version of the program, and does not fit the type here.
    #[error("the call was done, but its reply cannot be read: {0}")]
    UnreadableReply(String),
    /// The program sends a message that its module does not list. Nothing was done.
    #[error("{0}")]
    Unlisted(String),
}

impl From<ImpossibleQuorum> for CallError {
    fn from(error: ImpossibleQuorum) -> Self {
        Self::Wrong(error.to_string())
    }
}

impl From<ReadFailure> for CallError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Refused(refusal) => Self::Refused(refusal),
            ReadFailure::Deadline => Self::Unknown,
        }
    }
}

/// The items with one key of a module.
pub struct At<'a, M: ItemModule> {
    service: &'a Service<OfItems<M>>,
    key: Key<M>,
    options: QuorumOptions,
    within: Duration,
    degraded: Degraded,
}

impl<M: ItemModule> Service<OfItems<M>> {
    /// The items with this key.
    pub fn at(&self, key: impl Into<Key<M>>) -> At<'_, M> {
        At {
            service: self,
            key: key.into(),
            options: QuorumOptions::default(),
            within: Duration::from_secs(10),
            degraded: Degraded::Refused,
        }
    }
}

impl<M: ItemModule> Service<OfItems<M>> {
    /// Items of the whole cluster in the order of their keys, a page of up to `most`: those after the item `after`. An
    /// empty page is the end. The page is complete, or an error; only what was written a moment ago may be missing.
    pub async fn list(&self, after: Option<&M::Item>, most: usize) -> Result<Vec<M::Item>, CallError> {
        let question = LiveItems { now_ms: self.core().node.clock.wall_ms() };
        let page = self.coverage(question).after(after.map(Item::key)).rows_max(most);
        let rows = match page.list() {
            Ok(rows) => rows.rows().await,
            Err(refusal) => return Err(CallError::Refused(refusal)),
        };
        Ok(rows.map_err(failure_of_call)?.into_iter().map(ItemRow::into_item).collect())
    }

    /// The `most` items of the whole cluster with the highest scores, the best one first. Replicas read all their
    /// items, and send only their best. Only what was written a moment ago may be missing.
    pub async fn top<R: Ranking<M>>(&self, ranking: R, most: usize) -> Result<Vec<M::Item>, CallError> {
        if most > TOP_MAX {
            return Err(CallError::Wrong(format!("the best {most} items: up to {TOP_MAX} are allowed")));
        }
        const { assert!(Runs::<M>::lists(R::NAME), "this ranking is not in COMMANDS of its module") };

        let ask = |group| {
            ranked::ask::<M, R>(&ranking, group, most).map_err(|error| CallError::Wrong(error.to_string()))
        };
        let mut replies = std::pin::pin!(self.read_groups(GroupOptions::default(), ask, |_| true));
        let mut best = Vec::new();
        while let Some(reply) = replies.next().await {
            let ItemsReply::Records(records) = reply? else {
                let why = format!("it runs a release of {} without the ranking {:?}", M::SERVICE, R::NAME);
                return Err(CallError::Refused(Refusal::Unavailable(why)));
            };
            let items = records.into_iter().filter_map(|record| record.at(0));
            best.extend(items.filter_map(|item| Some((ranking.score(&item)?, item))));
            ranked::keep_best(&mut best, most);
        }
        Ok(best.into_iter().map(|(_, item)| item).collect())
    }
}

/// What a claim has won: see [`At::claim`].
#[derive(Clone, PartialEq, Debug)]
pub struct Claimed<I> {
    /// The item, as it was read before.
    pub item: I,
    /// Proves the claim: it is in the item until somebody else claims it.
    pub holder: Stamp,
    /// When the claim ends, in milliseconds since 1970 by the cluster's clock.
    pub until_ms: u64,
}

impl<M: ItemModule> At<'_, M> {
    /// Sets the quorums for these calls.
    pub fn quorum(mut self, options: QuorumOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets the time limit for each call. The default is ten seconds.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = time;
        self
    }

    /// Has these calls answered by a majority of the replicas that own the key, or refused. A read then sees every
    /// write that was made so, whatever fails in between.
    pub fn by_majority(mut self) -> Self {
        self.options = of_majority(self.options);
        self
    }

    /// Accepts reads that may lack acknowledged writes, when too few replicas have all data. By default they are
    /// refused.
    pub fn allow_degraded(self) -> Self {
        Self { degraded: Degraded::Allowed, ..self }
    }

    /// The cluster's clock, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.service.core().node.clock.wall_ms()
    }

    /// The routing key has an allowed length.
    pub(super) fn check_key(&self) -> Result<(), CallError> {
        let bytes = self.key.as_ref().len();
        let why = format!("a key of {bytes} bytes: 1 to {ROUTING_KEY_BYTES_MAX} are allowed");
        if (1..=ROUTING_KEY_BYTES_MAX).contains(&bytes) { Ok(()) } else { Err(CallError::Wrong(why)) }
    }

    /// The stored key of an item, once it was checked.
    fn stored(&self, id: &Id<M>) -> Result<Vec<u8>, CallError> {
        let key = self.key.as_ref();
        let stored = stored_key::<M::Item>(self.key.as_ref(), id);
        let allowed = (1..=ROUTING_KEY_BYTES_MAX).contains(&key.len()) && stored.len() <= STORE_KEY_BYTES_MAX;
        let why = format!(
            "a key of {} bytes, {} with the id: 1 to {ROUTING_KEY_BYTES_MAX} and up to {STORE_KEY_BYTES_MAX} are \
             allowed",
            key.len(),
            stored.len()
        );
        if allowed { Ok(stored) } else { Err(CallError::Wrong(why)) }
    }

    /// Runs a command at one replica, and waits until the others have what it saved.
    pub async fn run<C: Command<M>>(&self, command: C) -> Result<C::Reply, CallError> {
        self.check_key()?;
        const { assert!(Runs::<M>::lists(C::NAME), "this command is not in COMMANDS of its module") };
        ItemWrite::new(self).run(command).await
    }

    /// Joins an item with the stored one. Returns what is stored then, or [`CallError::Conflict`].
    pub async fn save(&self, item: M::Item) -> Result<M::Item, CallError> {
        if item.routing_key() != self.key.as_ref() {
            return Err(CallError::Wrong("the item has another key than the call".to_owned()));
        }
        self.stored(&item.name().1)?;
        ItemWrite::new(self).save(item).await
    }

    pub(super) async fn read(
        &self,
        command: ItemsCommand<M::Item>,
    ) -> Result<Vec<Record<M::Item>>, CallError> {
        let request = self.service.key(self.key.as_ref()).quorum(self.options).within(self.within);
        match request.read_unless(self.degraded, command).await?? {
            ItemsReply::Records(records) => Ok(records),
            _ => Err(CallError::Unknown),
        }
    }

    /// The item with this id, `()` where items have none.
    pub async fn get(&self, id: Id<M>) -> Result<Option<M::Item>, CallError> {
        let mut records = self.read(ItemsCommand::Get(self.stored(&id)?.into())).await?;
        Ok(records.pop().and_then(|record| record.at(self.now_ms())))
    }

    /// Items with this key in the order of their ids, a page of up to `most`: those after the one with the id `after`.
    /// An empty page is the end.
    pub async fn list(&self, after: Option<Id<M>>, most: usize) -> Result<Vec<M::Item>, CallError> {
        self.listed(after, u32::try_from(most).unwrap_or(u32::MAX), false).await
    }

    /// The last `most` items with this key, in the order of their ids.
    pub async fn last(&self, most: usize) -> Result<Vec<M::Item>, CallError> {
        self.check_key()?;
        let mut found = Vec::new();
        let mut before = None;
        while found.len() < most {
            let missing = u32::try_from(most - found.len()).unwrap_or(u32::MAX);
            // A page that has begun with removed items may be followed by many more of them.
            let page = if before.is_some() { u32::MAX } else { missing };
            let records = self.read(ItemsCommand::last(self.key.as_ref(), before, page)).await?;
            let Some(first) = records.first() else { break };
            before = Some(first.key().into());

            let now_ms = self.now_ms();
            found.extend(
                records.into_iter().rev().filter_map(|record| record.at(now_ms)).take(missing as usize),
            );
        }
        found.reverse();
        Ok(found)
    }

    async fn listed(
        &self,
        after: Option<Id<M>>,
        most: u32,
        only_free: bool,
    ) -> Result<Vec<M::Item>, CallError> {
        self.check_key()?;
        let mut after = after.map(|id| self.stored(&id)).transpose()?;
        loop {
            let key = self.key.as_ref().into();
            let from = after.map(Into::into);
            let records = self.read(ItemsCommand::List { key, after: from, most, only_free }).await?;
            let Some(last) = records.last().map(Item::key) else { return Ok(Vec::new()) };
            let now_ms = self.now_ms();
            let live: Vec<_> = records.into_iter().filter_map(|record| record.at(now_ms)).collect();
            if !live.is_empty() {
                return Ok(live);
            }
            after = Some(last);
        }
    }

    /// Follows an item: [`Following::next`] first returns it as it is, and then after each change. This works on every
    /// node. `None`: this node has too many such subscriptions.
    pub fn follow(&self, id: Id<M>) -> Option<Following<M>> {
        Following::new(self.service.clone(), self.key.clone(), id)
    }

    /// The same for all items with this key: see [`FollowingAll::next`].
    pub fn follow_all(&self) -> Option<FollowingAll<M>> {
        FollowingAll::new(self.service.clone(), self.key.clone())
    }

    /// Removes an item. What replicas write at the same time is removed, too.
    pub async fn remove(&self, id: Id<M>) -> Result<(), CallError> {
        self.stored(&id)?;
        let writing = ItemWrite::new(self);
        let mut prepared = Prepared::removal(self.key.clone(), id.clone(), self.now_ms());
        writing.prepare(&mut prepared).await?;
        writing.remove(id, writing.stamp(&prepared).time).await
    }

    /// Removes an item if it meets a condition, and returns whether it did. An item that a command
    /// [replaces](ringwork_core::module::item_module::SavedItems::replace) meanwhile stays.
    pub async fn remove_if(
        &self,
        id: Id<M>,
        condition: impl FnOnce(&M::Item) -> bool,
    ) -> Result<bool, CallError> {
        let writing = ItemWrite::new(self);
        let mut records = self.read(ItemsCommand::Get(self.stored(&id)?.into())).await?;
        let Some(record) = records.pop() else { return Ok(false) };
        let after_version = HybridTime(record.removed_at().0.saturating_add(1));
        if !record.at(self.now_ms()).is_some_and(|item| condition(&item)) {
            return Ok(false);
        }

        // The removal is dated back, before all writes that are under way. Its time also decides how long it is kept,
        // so it cannot be as old as the item.
        let back_ms = if planted(Mutant::RemoveNewerVersion) { 0 } else { ENDED_KEPT.as_millis() as u64 };
        let removed_at = after_version.max(HybridTime::at_ms(self.now_ms().saturating_sub(back_ms)));
        writing.remove(id, removed_at).await.map(|()| true)
    }

    /// Claims an item for this caller alone, for example a job that only one worker may do. `lease` names the field
    /// that says who has it. `None`: there is no such item, or somebody else has it.
    ///
    /// A claim is confirmed by a majority of the replicas that own the key, and each of them confirms only the first
    /// one. So there is never a second one before this one's time is over. The price: without a majority nothing can be
    /// claimed. After [`CallError::Unknown`] the item may be claimed until `time` is over, by nobody.
    pub async fn claim(
        &self,
        id: Id<M>,
        lease: fn(&mut M::Item) -> &mut Lease,
        time: Duration,
    ) -> Result<Option<Claimed<M::Item>>, CallError> {
        let Some((mut item, removed_at)) = self.read_surely(&id).await? else { return Ok(None) };
        let holder = self.service.core().node.stamp_above(HybridTime::default());
        let now_ms = self.now_ms();
        let vote = lease(&mut item).claimed(now_ms, holder, end_of(now_ms, time.min(VOTE_LASTS)));
        let Some(vote) = vote else { return Ok(None) };

        // The first replica picks one caller, so the others leave no votes. Only a majority makes that certain.
        let mut voting = M::Item::with_key(self.key.clone(), id.clone());
        *lease(&mut voting) = vote.clone();
        let by_majority = At { key: self.key.clone(), ..*self }.by_majority();
        if !ItemWrite::new(&by_majority).vote(Record::new(voting, removed_at)).await? {
            return Ok(None);
        }

        let current = self.read_surely(&id).await?.filter(|(_, last)| *last == removed_at);
        let Some((mut item, _)) = current else { return Ok(None) };
        let until_ms = end_of(self.now_ms(), time);
        let Some(claim) = lease(&mut item).won(&vote, until_ms) else { return Ok(None) };
        let claimed = Claimed { item, holder, until_ms };
        self.confirm(claimed, lease, claim, removed_at).await
    }

    /// Keeps a claim for longer, from now on. `None`: it is over, and somebody else may have the item.
    pub async fn extend(
        &self,
        claimed: &Claimed<M::Item>,
        lease: fn(&mut M::Item) -> &mut Lease,
        time: Duration,
    ) -> Result<Option<Claimed<M::Item>>, CallError> {
        let holder = claimed.holder;
        let Some((item, removed_at)) = self.read_surely(&claimed.item.name().1).await? else {
            return Ok(None);
        };
        let now_ms = self.now_ms();
        let until_ms = end_of(now_ms, time);
        let Some(claim) = lease(&mut item.clone()).extended(now_ms, holder, until_ms) else {
            return Ok(None);
        };
        self.confirm(Claimed { item, holder, until_ms }, lease, claim, removed_at).await
    }

    /// Claims one of the items with this key that nobody has, one of the first in the order of their ids. `None`: there
    /// is none. If other callers are faster until the time limit, the call is refused.
    ///
    /// Replicas look at all items with the key until they have found some that are free, so those that are done should
    /// expire soon.
    pub async fn claim_next(
        &self,
        lease: fn(&mut M::Item) -> &mut Lease,
        time: Duration,
    ) -> Result<Option<Claimed<M::Item>>, CallError> {
        let node = &self.service.core().node;
        let deadline = node.clock.moment().saturating_add(self.within);
        let mut choices = CLAIM_CHOICES_MIN;
        let mut lost = Vec::new();
        let mut after = None;

        for _ in (0..CLAIM_ROUNDS_MAX).take_while(|_| node.clock.moment() < deadline) {
            let free = self.listed(after.clone(), choices, true).await?;
            let Some(last) = free.last() else { return Ok(None) };
            let mut ids: Vec<_> =
                free.iter().map(|item| item.name().1).filter(|id| !lost.contains(&id.ordered())).collect();
            if ids.len() <= CLAIMS_IN_A_ROUND {
                after = Some(last.name().1);
            }

            for _ in 0..CLAIMS_IN_A_ROUND.min(ids.len()) {
                // Callers that choose different items seldom meet.
                let time_now = node.stamp_above(HybridTime::default()).time.0;
                let scattered = crc32fast::hash(&[&time_now.to_be_bytes()[..], &node.id.0].concat());
                let choice = if lost.is_empty() { time_now as usize } else { scattered as usize };
                let id = ids.remove(choice % ids.len());

                lost.push(id.ordered());
                if let Some(claimed) = self.claim(id, lease, time).await? {
                    return Ok(Some(claimed));
                }
            }
            choices = CLAIM_CHOICES_MAX.min(choices * 4);
        }
        Err(CallError::Refused(Refusal::Overloaded))
    }

    fn of_majority(&self) -> KeyRequest<'_, OfItems<M>> {
        self.service.key(self.key.as_ref()).quorum(of_majority(self.options)).within(self.within)
    }

    /// Reads an item with all acknowledged writes. Also returns when an item with its id was last removed.
    async fn read_surely(&self, id: &Id<M>) -> Result<Option<(M::Item, HybridTime)>, CallError> {
        let answered = self.of_majority().read(ItemsCommand::Get(self.stored(id)?.into())).await??;
        if answered.degraded {
            let why = "too few replicas have all data now to say who has the item".to_owned();
            return Err(CallError::Refused(Refusal::Unavailable(why)));
        }
        let ItemsReply::Records(mut records) = answered.reply else { return Err(CallError::Unknown) };
        let Some(record) = records.pop() else { return Ok(None) };
        let removed_at = record.removed_at();
        Ok(record.at(self.now_ms()).map(|item| (item, removed_at)))
    }

    /// Writes a claim where nobody has written another one with its number.
    async fn confirm(
        &self,
        mut claimed: Claimed<M::Item>,
        lease: fn(&mut M::Item) -> &mut Lease,
        claim: Lease,
        removed_at: HybridTime,
    ) -> Result<Option<Claimed<M::Item>>, CallError> {
        let (key, id) = claimed.item.name();
        let mut claiming = M::Item::with_key(key, id);
        *lease(&mut claiming) = claim.clone();
        *lease(&mut claimed.item) = claim;
        match self.of_majority().merge(Record::new(claiming, removed_at)).await?.verdict {
            Verdict::Declined => Ok(None),
            verdict => done(verdict).map(|()| Some(claimed)),
        }
    }
}

/// When a claim ends that is made now. The largest number is kept for leases that are closed.
fn end_of(now_ms: u64, time: Duration) -> u64 {
    let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    now_ms.saturating_add(time_ms).min(u64::MAX - 1)
}
