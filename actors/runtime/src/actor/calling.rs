//! Calling an actor module: `chat.at("ann").send(SendMessage(text)).await?`. This module sends the requests of each
//! kind of message. Core decides which reply counts, and which entries differ.

use super::{ActorModule, Call, Hosted, OfActor, handles};
use crate::platform::time::Moment;
use crate::request::{CallError, Keyed, Service, done, freshness, of_majority};
use actix::{Handler, Message};
use futures_util::StreamExt;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    self, Answer, CallHead, EntriesCommand, EntriesReply, Handled, Mode, Stored,
};
use ringwork_core::module::freshness::READ_ROUNDS_MAX;
use ringwork_core::module::item::type_name;
use ringwork_core::module::outbox::Delivery;
use ringwork_core::routing::quorum::{QuorumOptions, Refusal};
use ringwork_core::wire::blob::Blob;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::time::Duration;

/// How often replicas are compared for one call.
const COMPARISONS_MAX: u32 = READ_ROUNDS_MAX - 1;

/// The actors of one key.
pub struct ActorAt<'a, A: ActorModule> {
    service: &'a Service<OfActor<A>>,
    key: String,
    options: QuorumOptions,
    within: Duration,
}

fn wrong(error: impl ToString) -> CallError {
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
        }
    }

    /// Sends a read to all partitions, and combines the replies. Each key is covered by one of them: see
    /// [`Call::covers`]. Only what was written a moment ago may be missing.
    pub async fn ask_all<M, T>(
        &self,
        message: M,
        mut all: T,
        mut combine: impl FnMut(T, M::Result) -> T,
    ) -> Result<T, CallError>
    where
        A: Handler<Call<M>>,
        M: Message<Result: DeserializeOwned> + Serialize + DeserializeOwned + 'static,
    {
        let head = self.head(&[], &message)?;
        if head.mode != Mode::Read {
            return Err(wrong(format!("{:?} is no read, so it cannot go to all partitions", head.name)));
        }

        let mut replies = std::pin::pin!(self.read_groups(|group| {
            let mut head = head.clone();
            head.mode = Mode::Group(group);
            Ok(command(head))
        }));
        while let Some(reply) = replies.next().await {
            let reply = reply_of(answer_of(reply?)?)?.ok_or(CallError::Refused(Refusal::Incomplete))?;
            all = combine(all, decode(&reply)?);
        }
        Ok(all)
    }

    fn head<M: Serialize + DeserializeOwned + 'static>(
        &self,
        key: &[u8],
        message: &M,
    ) -> Result<CallHead, CallError> {
        let unlisted = || wrong(format!("{} is not in MESSAGES of {}", type_name::<M>(), A::SERVICE));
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

    /// Has the first replica handle a timer or message, whatever its kind.
    pub(super) async fn deliver(&self, delivery: Delivery) -> Result<(), CallError> {
        let Delivery { id, action, timer, .. } = delivery;
        let at = self.at(std::str::from_utf8(&action.key).map_err(wrong)?);
        let at = if timer.is_some() { at.by_majority() } else { at };

        let mut head = CallHead::new(&action.key, (action.name, action.body), Mode::First, id, self.now_ms());
        head.timer = timer;
        at.call(head).await.map(drop)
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

    /// Sends a message, and returns the reply. `MESSAGES` says which replicas handle it.
    pub async fn send<M>(&self, message: M) -> Result<M::Result, CallError>
    where
        A: Handler<Call<M>>,
        M: Message<Result: DeserializeOwned> + Serialize + DeserializeOwned + 'static,
    {
        decode(&self.call(self.service.head(self.key.as_bytes(), &message)?).await?)
    }

    /// Sends a message without waiting. It is lost if its replicas fail or are overloaded.
    pub fn tell<M>(&self, message: M) -> Result<(), CallError>
    where
        A: Handler<Call<M>>,
        M: Message + Serialize + DeserializeOwned + 'static,
    {
        self.check()?;
        let head = self.service.head(self.key.as_bytes(), &message)?;
        let replicas = match head.mode {
            Mode::All => usize::MAX,
            Mode::First => 1,
            _ => return Err(wrong(format!("{:?} is a read, so it needs a caller who waits", head.name))),
        };
        self.service.key(self.key.as_bytes()).quorum(self.options).tell(&command(head), replicas)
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

    fn request(&self, deadline: Moment) -> Keyed<'_, OfActor<A>> {
        let left = deadline.saturating_sub(self.service.core().node.clock.moment());
        self.service.key(self.key.as_bytes()).quorum(self.options).within(left)
    }

    async fn call(&self, mut head: CallHead) -> Result<Blob, CallError> {
        self.check()?;
        let deadline = self.service.core().node.clock.moment().saturating_add(self.within);
        if head.mode == Mode::All {
            return self.at_all(head, deadline).await;
        }

        for comparisons in 0..=COMPARISONS_MAX {
            if comparisons > 0 {
                self.compare(&mut head, deadline).await.map_err(nothing_done)?;
            }
            let reply = match head.mode {
                Mode::First => self.at_first(head.clone(), comparisons, deadline).await?,
                _ => reply_of(answer_of(self.request(deadline).read(command(head.clone())).await??.reply)?)?,
            };
            if let Some(reply) = reply {
                return Ok(reply);
            }
        }
        Err(CallError::Refused(Refusal::Unavailable("the replicas of the key still differ".to_owned())))
    }

    async fn at_all(&self, head: CallHead, deadline: Moment) -> Result<Blob, CallError> {
        // What not all of them have written is not on enough replicas yet.
        let (replies, mut items) = self.request(deadline).run_everywhere(command(head)).await?;
        let mut answers = replies.into_iter().map(answer_of).collect::<Result<Vec<_>, _>>()?;
        answers.iter_mut().for_each(|answer| items.append(&mut answer.overtaken));

        let has_written = !items.is_empty();
        if has_written {
            self.request(deadline).merge_all(items).await.map_err(|_| CallError::Unknown)?;
        }

        let best = answers
            .into_iter()
            .min_by_key(|answer| (!matches!(answer.handled, Handled::Done(_)), !answer.is_complete));
        match reply_of(best.ok_or(CallError::Unknown)?) {
            Err(_) if has_written => Err(CallError::Unknown),
            reply => reply?.ok_or(CallError::Unknown),
        }
    }

    /// `None` if the replicas have to be compared first.
    async fn at_first(
        &self,
        mut head: CallHead,
        round: u32,
        deadline: Moment,
    ) -> Result<Option<Blob>, CallError> {
        head.fresh = freshness(&self.service.core().node, round);

        // The replica may lack an acknowledged write, and its clock may be behind that of the write.
        let mut digest = CallHead::new(&head.key, Default::default(), Mode::Digest, head.id, head.now_ms);
        (digest.needs, digest.compared) = (head.needs.clone(), std::mem::take(&mut head.compared));
        let answered = self.read_before_write(command(digest), deadline).await.map_err(nothing_done)?;
        if answered.1 && head.timer.is_some() {
            return Err(CallError::Refused(Refusal::Incomplete));
        }
        let answer = answer_of(answered.0).map_err(nothing_done)?;
        if answer.handled == Handled::Differs {
            return Ok(None);
        }

        head.order_after(answer.latest, self.service.id_above(answer.latest));
        let written = self.request(deadline).run(command(head)).await?;
        done(written.verdict)?;
        reply_of(answer_of(written.reply.ok_or(CallError::Unknown)?)?)
    }

    /// Such a read must not need more replicas than the write. Also returns whether it is degraded.
    async fn read_before_write(
        &self,
        read: EntriesCommand<Hosted<A>>,
        deadline: Moment,
    ) -> Result<(EntriesReply<Hosted<A>>, bool), CallError> {
        let options = crate::request::before_write(self.options, &self.service.quorum_defaults())?;
        let answered = self.request(deadline).quorum(options).read(read).await??;
        Ok((answered.reply, answered.degraded))
    }

    /// Lists the entries of the key, sends all replicas those that differ, and notes them in the call.
    async fn compare(&self, head: &mut CallHead, deadline: Moment) -> Result<(), CallError> {
        let mut after = None;
        head.needs.clear();
        loop {
            let is_first = after.is_none();
            let list = EntriesCommand::List { key: head.key.clone(), after };
            let EntriesReply::Page(page) = self.request(deadline).read(list).await??.reply else {
                return Err(CallError::Unknown);
            };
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

fn command<M>(head: CallHead) -> EntriesCommand<M> {
    EntriesCommand::Call(Box::new(head))
}

fn answer_of<M>(reply: EntriesReply<M>) -> Result<Answer<M>, CallError> {
    if let EntriesReply::Answer(answer) = reply { Ok(answer) } else { Err(CallError::Unknown) }
}

/// `None` if the replicas differ.
fn reply_of<M>(answer: Answer<M>) -> Result<Option<Blob>, CallError> {
    match answer.handled {
        Handled::Done(reply) => Ok(Some(reply)),
        Handled::Differs => Ok(None),
        Handled::Wrong(why) => Err(CallError::Wrong(why)),
        _ => Err(CallError::Unknown),
    }
}

/// The message was handled, so a reply that cannot be read does not make the call wrong.
fn decode<R: DeserializeOwned>(reply: &[u8]) -> Result<R, CallError> {
    entries::decode(reply).map_err(|error| {
        tracing::error!(%error, "the reply of an actor cannot be read as {}", type_name::<R>());
        CallError::Unknown
    })
}

/// The error of a request that comes before the message is sent.
fn nothing_done(error: CallError) -> CallError {
    if error == CallError::Unknown { CallError::Refused(Refusal::Expired) } else { error }
}
