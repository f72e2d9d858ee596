//! Calling an actor module: `chat.at("ann").send(SendMessage(text)).await?`. This module sends the requests of each
//! kind of message. Core decides which reply counts, and which entries differ.

use super::{ActorModule, Call, Hosted, OfActor, encoding, handles, require_listed};
use crate::partition::responsiveness::Responsiveness;
use crate::request::{
    CallError, Degraded, KeyRequest, Objections, Runner, Service, done_or_aborted, freshness, of_majority,
};
use actix::{Handler, Message};
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::Partition;
use ringwork_core::knobs;
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    self, Answer, CallHead, EntriesCommand, EntriesReply, Handled, Mode, Page, Stored,
};
use ringwork_core::module::freshness::READ_ROUNDS_MAX;
use ringwork_core::module::item::type_name;
use ringwork_core::module::outbox::Delivery;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::coordination::moving;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::{QuorumOptions, Refusal, Verdict};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::time::Duration;

/// How often replicas are compared for one call.
const COMPARISONS_MAX: u32 = READ_ROUNDS_MAX - 1;
/// How long each read for a change without a call may take. Calls for its key wait meanwhile.
const CHECK_READ_WITHIN: Duration = Duration::from_secs(1);

/// The actors of one key.
pub struct ActorAt<'a, A: ActorModule> {
    service: &'a Service<OfActor<A>>,
    key: String,
    options: QuorumOptions,
    within: Duration,
    degraded: Degraded,
}

/// The replica that is to handle a message, as it was just before.
struct FirstReplica {
    entry: PreflistEntry,
    digest: u64,
    is_complete: bool,
}

pub(super) fn wrong(error: impl ToString) -> CallError {
    CallError::Wrong(error.to_string())
}

impl<A: ActorModule> Service<OfActor<A>> {
    /// The actors of this key.
    pub fn at(&self, key: impl Into<String>) -> ActorAt<'_, A> {
        ActorAt {
            service: self,
            key: key.into(),
            options: QuorumOptions::default(),
            within: Duration::from_secs(10),
            degraded: Degraded::Refused,
        }
    }

    pub(super) fn head<M: Message + Serialize + DeserializeOwned + 'static>(
        &self,
        key: &[u8],
        message: &M,
    ) -> Result<CallHead, CallError> {
        const { require_listed::<A, M>() };
        let unlisted = || {
            let why = format!("{} is not in MESSAGES of {}", type_name::<M>(), A::SERVICE);
            tracing::error!("{why}");
            CallError::Unlisted(why)
        };
        let handles = handles::<A>(TypeId::of::<M>()).ok_or_else(unlisted)?;
        let message = (handles.name.to_owned(), entries::encode(message).map_err(wrong)?.into());
        Ok(CallHead::new(key, message, handles.mode, self.id_above(HybridTime::default()), self.now_ms()))
    }

    /// The node's clock does not follow a time that is far ahead, but the id has to.
    fn id_above(&self, time: HybridTime) -> CallId {
        let stamp = self.core().node.stamp_above(time);
        CallId::of(Stamp { time: stamp.time.max(time.successor()), ..stamp })
    }

    fn now_ms(&self) -> u64 {
        self.core().node.clock.wall_ms()
    }

    /// Lists the entries of a key at a majority and at this node's replica, unless a majority has this digest.
    pub(super) async fn list_unless_same(
        &self,
        key: &[u8],
        own: Partition,
        digest: u64,
    ) -> Result<Vec<Page>, CallError> {
        let node = &self.core().node;
        let at = self.at(String::from_utf8_lossy(key)).by_majority();
        let deadline = at.deadline();
        let soon = || deadline.min(node.clock.moment().saturating_add(CHECK_READ_WITHIN));

        // Actors that are busy or have stopped give no digest, but their vnodes still give lists.
        let head = CallHead::new(key, Default::default(), Mode::Digest, CallId::default(), self.now_ms());
        let quorum = at.read_for(&head, command(head.clone()), soon()).await.and_then(answer_of);
        if quorum.is_ok_and(|quorum| quorum.handled != Handled::Differs && quorum.digest == digest) {
            return Ok(Vec::new());
        }

        let replicas = at.request(deadline).replicas()?;
        let entry = replicas.into_iter().find(|entry| (entry.node, entry.partition) == (node.id, own));
        let own = entry.map(|entry| FirstReplica { entry, digest, is_complete: true });

        let mut pages = Vec::new();
        let mut after = None;
        loop {
            let page = at.list(&head, after, own.as_ref(), soon()).await.map_err(nothing_done)?;
            after = page.end.clone();
            pages.push(page);
            if after.is_none() {
                return Ok(pages);
            }
        }
    }

    /// Has the first replica handle a timer or message, whatever its kind.
    pub(super) async fn deliver(&self, delivery: Delivery) -> Result<(), CallError> {
        let Delivery { id, action, timer, .. } = delivery;
        let at = self.at(std::str::from_utf8(&action.key).map_err(wrong)?);
        let at = if timer.is_some() { at.by_majority() } else { at };

        let mut head = CallHead::new(&action.key, (action.name, action.body), Mode::First, id, self.now_ms());
        head.timer = timer;
        at.call(head, at.deadline()).await.map(drop)
    }
}

impl<A: ActorModule> ActorAt<'_, A> {
    /// Sets the quorums for these calls.
    pub fn quorum(self, options: QuorumOptions) -> Self {
        Self { options, ..self }
    }

    /// Sets the time limit for each call. The default is ten seconds.
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// Has these calls answered by a majority of the replicas that own the key, or refused.
    pub fn by_majority(self) -> Self {
        Self { options: of_majority(self.options), ..self }
    }

    /// Accepts reads that may lack acknowledged writes, when too few replicas have all data. By default they are
    /// refused.
    pub fn allow_degraded(self) -> Self {
        Self { degraded: Degraded::Allowed, ..self }
    }

    /// Sends a message, and returns the reply. `MESSAGES` says which replicas handle it.
    pub async fn send<M>(&self, message: M) -> Result<M::Result, CallError>
    where
        A: Handler<Call<M>>,
        M: Message<Result: DeserializeOwned> + Serialize + DeserializeOwned + 'static,
    {
        let deadline = self.deadline();
        // The wait is limited, because a handler may call its own key.
        if let Some(earlier) = self.service.core().node.modules.tells.last(|| self.hash()) {
            let _ = tokio::time::timeout(self.within / 2, earlier).await;
        }

        let head = self.service.head(self.key.as_bytes(), &message)?;
        let mode = head.mode;
        decode(&self.call(head, deadline).await?, mode)
    }

    /// Sends a message without waiting. It is lost if its replicas fail or are overloaded.
    pub fn tell<M>(&self, message: M) -> Result<(), CallError>
    where
        A: Handler<Call<M>>,
        M: Message + Serialize + DeserializeOwned + 'static,
    {
        self.check()?;
        let head = self.service.head(self.key.as_bytes(), &message)?;
        let request = self.request(self.deadline());
        match head.mode {
            Mode::Read => Err(wrong(format!("{:?} is a read, so it needs a caller who waits", head.name))),
            Mode::First if planted(Mutant::TellStaleReplica) => request.tell(&command(head), 1),
            Mode::All if self.service.core().node.modules.tells.last(|| self.hash()).is_none() => {
                request.tell(&command(head), usize::MAX)
            }
            _ => request.writable().and_then(|_| self.call_later(head)),
        }
    }

    /// Removes the entries of the key that this program cannot read, and counts them. Returns `None`, and removes
    /// nothing, if a majority serves the key all the same: then only this node has the wrong program.
    pub(super) async fn remove_unreadable(self) -> Result<Option<usize>, CallError> {
        self.check()?;
        let at = self.by_majority();
        let head = CallHead::new(at.key.as_bytes(), Default::default(), Mode::Digest, CallId::default(), 0);

        let mut count = 0;
        let mut after = None;
        loop {
            let page = at.list(&head, after, None, at.deadline()).await?;
            let now = at.service.id_above(HybridTime::default());
            let entries = page.entries.into_iter().chain(page.differing);
            let unreadable = entries.filter(|entry| encoding::check::<A>(entry).is_err());
            let removals = Vec::from_iter(unreadable.map(|entry| Stored::of_entry(entry.removed_by(now))));

            if count == 0 && !removals.is_empty() {
                match at.read_for(&head, command(head.clone()), at.deadline()).await {
                    Ok(_) => return Ok(None),
                    // Actors that cannot read an entry refuse in this way.
                    Err(CallError::Refused(Refusal::Unavailable(_))) => {}
                    Err(error) => return Err(error),
                }
            }

            count += removals.len();
            at.request(at.deadline()).merge_all(removals).await?;
            let Some(end) = page.end else { return Ok(Some(count)) };
            after = Some(end);
        }
    }

    /// Makes a call in a task of its own, after the earlier ones for its key.
    fn call_later(&self, head: CallHead) -> Result<(), CallError> {
        let Self { options, within, degraded, .. } = *self;
        let node = &self.service.core().node;
        let service = self.service.clone();
        let key = self.key.clone();
        let added = node.modules.tells.add(self.hash(), head.body.len());
        let (ticket, earlier) = added.ok_or(CallError::Refused(Refusal::Overloaded))?;

        let call = async move || {
            if let Some(earlier) = earlier {
                let _ = earlier.await;
            }
            let at = ActorAt { service: &service, key, options, within, degraded };
            let told = match head.mode {
                Mode::All => at.request(at.deadline()).tell(&command(head), usize::MAX),
                _ => at.call(head, at.deadline()).await.map(drop),
            };
            if let Err(error) = told {
                tracing::warn!(service = A::SERVICE, key = at.key, %error, "a message from `tell` may be lost");
            }
            drop(ticket);
        };
        let shard = node.ring.load().size().partition_of(&self.hash()).0.into();
        let has_begun = node.spawner.on_shard(shard, move || drop(spawn(call())));
        has_begun.then_some(()).ok_or(CallError::Refused(Refusal::Stopping))
    }

    fn hash(&self) -> KeyHash {
        KeyHash::of(A::SERVICE, self.key.as_bytes())
    }

    fn deadline(&self) -> Moment {
        self.service.core().node.clock.moment().saturating_add(self.within)
    }

    fn check(&self) -> Result<(), CallError> {
        if !(1..=ROUTING_KEY_BYTES_MAX).contains(&self.key.len()) {
            return Err(wrong(format!(
                "a key of {} bytes: 1 to {ROUTING_KEY_BYTES_MAX} are allowed",
                self.key.len()
            )));
        }
        if !A::DURABLE && self.options.dw.is_some_and(|dw| dw.of(1) > 0) {
            return Err(wrong(format!("{} is not DURABLE, so dw must be 0", A::SERVICE)));
        }
        Ok(())
    }

    fn request(&self, deadline: Moment) -> KeyRequest<'_, OfActor<A>> {
        let left = deadline.saturating_sub(self.service.core().node.clock.moment());
        self.service.key(self.key.as_bytes()).quorum(self.options).within(left)
    }

    async fn call(&self, head: CallHead, deadline: Moment) -> Result<Blob, CallError> {
        self.check()?;
        match head.mode {
            Mode::All => self.at_all(head, deadline).await,
            Mode::First => self.at_first(head, deadline).await,
            _ => self.read(head, deadline).await,
        }
    }

    async fn read(&self, mut head: CallHead, deadline: Moment) -> Result<Blob, CallError> {
        for comparisons in 0..=knobs::bound("comparisons", COMPARISONS_MAX as usize) {
            if comparisons > 0 {
                self.compare(&mut head, None, deadline).await.map_err(nothing_done)?;
            }
            let reply = self.read_for(&head, command(head.clone()), deadline).await?;
            if let Some(reply) = reply_of(answer_of(reply)?)? {
                return Ok(reply);
            }
        }
        Err(CallError::Refused(still_differing()))
    }

    async fn at_all(&self, head: CallHead, deadline: Moment) -> Result<Blob, CallError> {
        // An entry that only some of the replicas have written has no quorum yet, so it is written again.
        let (replies, mut items) =
            self.request(deadline).running_method(true).run_everywhere(command(head)).await?;
        let mut answers = replies.into_iter().map(answer_of).collect::<Result<Vec<_>, _>>()?;
        answers.iter_mut().for_each(|answer| items.append(&mut answer.overtaken));

        let has_written = !items.is_empty();
        if has_written {
            self.request(deadline).merge_all(items).await.map_err(|_| CallError::Unknown)?;
        }

        // Such replies were computed from nothing.
        if !answers.iter().any(|answer| answer.is_complete)
            && Box::pin(self.request(deadline).have_primaries_lost_data()).await
        {
            return Err(CallError::Unknown);
        }

        let best = answers
            .into_iter()
            .min_by_key(|answer| (!matches!(answer.handled, Handled::Done(_)), !answer.is_complete));
        match reply_of(best.ok_or(CallError::Unknown)?) {
            Err(_) if has_written => Err(CallError::Unknown),
            reply => reply?.ok_or(CallError::Unknown),
        }
    }

    async fn at_first(&self, mut head: CallHead, deadline: Moment) -> Result<Blob, CallError> {
        // The replicas that have refused the message, and the last reason.
        let mut refusing = Vec::new();
        let mut refusal = still_differing();
        let mut round = 0;
        let mut may_skip_probe = head.timer.is_none();
        while round <= COMPARISONS_MAX && refusing.len() < self.request(deadline).writable()?.len() {
            head.fresh = freshness(&self.service.core().node, round);
            let has_moved = refusal == moving();
            let unprobed = if std::mem::take(&mut may_skip_probe) {
                self.prepare_without_probe(&mut head, deadline).await
            } else {
                None
            };
            let first = match unprobed {
                Some(first) => first,
                // This future is large, and a busy node seldom needs it.
                None => Box::pin(self.prepare(&mut head, &refusing, has_moved, deadline))
                    .await
                    .map_err(nothing_done)?,
            };

            // A replica that has become incomplete may have restarted, and lost what it had.
            let runner = if first.is_complete { Runner::OnlyComplete } else { Runner::Only };
            let request = self.request(deadline).by(runner(first.entry));
            let mut objections = Objections::default();
            let written = request.run_checked(command(head.clone()), &mut objections).await?;
            let was_probed = head.take_expected_digest().is_none();

            // An overloaded replica goes on writing, so no other one may take its place.
            if let Verdict::Refused(why) = &written.verdict
                && *why != Refusal::Overloaded
            {
                if *why == moving() || *why == Refusal::Incomplete {
                    // It is still the first replica, but it has to be read again.
                    round += u32::from(was_probed);
                } else {
                    refusing.push(first.entry.partition);
                }
                refusal = why.clone();
                continue;
            }

            done_or_aborted(written.verdict, objections.failure)?;
            if let Some(reply) = reply_of(answer_of(written.reply.ok_or(CallError::Unknown)?)?)? {
                let FirstReplica { entry, .. } = first;
                self.with_responsiveness(|seen, now| seen.note_reply(entry.node, entry.partition, now));
                return Ok(reply);
            }
            round += u32::from(was_probed);
        }
        Err(CallError::Refused(refusal))
    }

    fn with_responsiveness<T>(&self, look: impl FnOnce(&mut Responsiveness, Moment) -> T) -> Option<T> {
        let core = self.service.core();
        let now = core.node.clock.moment();
        Some(look(&mut locked(&core.actors.as_ref()?.responsiveness), now))
    }

    /// Reads the digest of one other replica, and has the first replica compare it with its own when the message
    /// arrives. Together they are a read quorum. `None` if the usual preparation is needed.
    async fn prepare_without_probe(&self, head: &mut CallHead, deadline: Moment) -> Option<FirstReplica> {
        let (entry, other) = self.request(deadline).pair_before_write()?;
        let is_responsive =
            |seen: &mut Responsiveness, now| seen.try_without_probe(entry.node, entry.partition, now);
        if !self.with_responsiveness(is_responsive)? {
            return None;
        }

        let read = command(CallHead::new(&head.key, Default::default(), Mode::Digest, head.id, head.now_ms));
        let latencies = &self.service.core().node.peers.latencies;
        let patience = latencies.patience_with([other.node].into_iter());
        let left = deadline.saturating_sub(self.service.core().node.clock.moment());
        let answer = answer_of(self.service.read_replica(&other, &read, patience.min(left)).await?).ok()?;
        if !answer.is_complete || answer.handled == Handled::Differs {
            return None;
        }

        head.order_after(answer.latest, self.service.id_above(answer.latest));
        head.expect_digest(answer.digest);
        Some(FirstReplica { entry, digest: answer.digest, is_complete: true })
    }

    /// Returns the first available replica, after it has been sent all earlier writes that it lacks.
    async fn prepare(
        &self,
        head: &mut CallHead,
        except: &[Partition],
        has_moved: bool,
        deadline: Moment,
    ) -> Result<FirstReplica, CallError> {
        let asked = self.request(deadline).replicas()?;
        let digest =
            command(CallHead::new(&head.key, Default::default(), Mode::Digest, head.id, head.now_ms));
        let quorum = answer_of(self.read_for(head, digest.clone(), deadline).await?)?;
        // The clock of this node may be behind that of the last write.
        head.order_after(quorum.latest, self.service.id_above(quorum.latest));

        // The first replica has usually answered that read. If it was late, it may also have missed writes.
        let request = self.request(deadline);
        let is_candidate =
            |entry: &PreflistEntry| entry.role == Role::Primary && !except.contains(&entry.partition);
        let has_answered = |entry: &PreflistEntry| {
            let is_same_holder = !has_moved && asked.contains(entry);
            let is_its_answer = entry.partition == quorum.partition || planted(Mutant::CallUnreadReplica);
            quorum.is_complete && is_same_holder && is_its_answer
        };
        let first = match request.replicas()?.into_iter().find(is_candidate).filter(has_answered) {
            Some(entry) => FirstReplica { entry, digest: quorum.digest, is_complete: true },
            None => {
                let (entry, reply) = request.first(&digest, except).await.map_err(CallError::Refused)?;
                let Answer { digest, is_complete, .. } = answer_of(reply)?;
                FirstReplica { entry, digest, is_complete }
            }
        };

        if quorum.handled == Handled::Differs || first.digest != quorum.digest {
            self.compare(head, Some(&first), deadline).await?;
        }
        Ok(first)
    }

    /// A read of a quorum for this call.
    async fn read_for(
        &self,
        call: &CallHead,
        read: EntriesCommand<Hosted<A>>,
        deadline: Moment,
    ) -> Result<EntriesReply<Hosted<A>>, CallError> {
        let request = self.request(deadline);
        if call.mode != Mode::First {
            return Ok(request.running_method(true).read_unless(self.degraded, read).await??);
        }

        // A timer often decides something for good, so it must see all that was written before.
        let is_plain = call.timer.is_none() && self.degraded == Degraded::Refused;
        let degraded = if is_plain { Degraded::AllowedWhileDown } else { self.degraded };
        Ok(request.before_write()?.read_unless(degraded, read).await??)
    }

    /// A page of the entries of the key, joined from a quorum and the replica `first`.
    async fn list(
        &self,
        head: &CallHead,
        after: Option<Blob>,
        first: Option<&FirstReplica>,
        deadline: Moment,
    ) -> Result<Page, CallError> {
        let list = EntriesCommand::List { key: head.key.clone(), after };
        let mut page = page_of(self.read_for(head, list.clone(), deadline).await?)?;

        // The page for an incomplete replica may have come from a node with its hints, or from its old holder.
        let is_listed =
            |first: &FirstReplica| first.is_complete && page.partitions.contains(&first.entry.partition);
        if let Some(FirstReplica { entry: first, .. }) = first.filter(|first| !is_listed(first)) {
            // If that replica does not answer, all entries count as differing.
            let left = deadline.saturating_sub(self.service.core().node.clock.moment());
            let own = self.service.sync_command(first, &list, left).await;
            let pages =
                [EntriesReply::Page(page), own.unwrap_or(EntriesReply::Page(Page::of(first.partition)))];
            page = page_of(OfActor::<A>::resolve(&list, &pages).ok_or(CallError::Unknown)?.reply)?;
        }
        Ok(page)
    }

    /// Lists the entries of the key at a quorum and at the replica `first`, sends all replicas those that differ, and
    /// notes them in the call.
    async fn compare(
        &self,
        head: &mut CallHead,
        first: Option<&FirstReplica>,
        deadline: Moment,
    ) -> Result<(), CallError> {
        let mut after = None;
        head.needs.clear();
        loop {
            let is_first = after.is_none();
            let page = self.list(head, after, first, deadline).await?;

            head.compared.retain(|partition| page.partitions.contains(partition));
            if is_first {
                head.compared = page.partitions;
            }

            head.needs
                .extend(page.differing.iter().map(|entry| (entry.stored_key().into(), entry.written())));
            // Replicas that still lack one of them say so when they are asked again.
            let _ = self
                .request(deadline)
                .merge_all(page.differing.into_iter().map(Stored::of_entry).collect())
                .await;

            let Some(end) = page.end else { return Ok(()) };
            after = Some(end);
        }
    }
}

pub(super) fn command<M>(head: CallHead) -> EntriesCommand<M> {
    EntriesCommand::Call(Box::new(head))
}

pub(super) fn answer_of<M>(reply: EntriesReply<M>) -> Result<Answer<M>, CallError> {
    if let EntriesReply::Answer(answer) = reply { Ok(answer) } else { Err(CallError::Unknown) }
}

fn page_of<M>(reply: EntriesReply<M>) -> Result<Page, CallError> {
    if let EntriesReply::Page(page) = reply { Ok(page) } else { Err(CallError::Unknown) }
}

fn still_differing() -> Refusal {
    Refusal::Unavailable("the replicas of the key still differ".to_owned())
}

/// `None` if the replicas differ.
pub(super) fn reply_of<M>(answer: Answer<M>) -> Result<Option<Blob>, CallError> {
    match answer.handled {
        Handled::Done(reply) => Ok(Some(reply)),
        Handled::Differs => Ok(None),
        Handled::Wrong(why) => Err(CallError::Wrong(why)),
        _ => Err(CallError::Unknown),
    }
}

/// The message was handled, so a reply that cannot be read does not make the call wrong.
pub(super) fn decode<R: DeserializeOwned>(reply: &[u8], mode: Mode) -> Result<R, CallError> {
    entries::decode(reply).map_err(|error| {
        tracing::error!(%error, "the reply of an actor cannot be read as {}", type_name::<R>());
        match mode {
            Mode::Read => {
                CallError::Refused(Refusal::Unavailable(format!("its reply cannot be read: {error}")))
            }
            _ => CallError::UnreadableReply(error.to_string()),
        }
    })
}

/// The error of a request that comes before the message is sent.
fn nothing_done(error: CallError) -> CallError {
    if error == CallError::Unknown { CallError::Refused(Refusal::Expired) } else { error }
}
