//! Gets the events of a key once and in order, or the replies of a method as they change.

use crate::call::routing::caller::Caller;
use crate::call::routing::topic::{Shared, Subscriber, Topic};
use crate::call::subscriptions::feed;
use crate::call::subscriptions::presence::Presence;
use crate::call::wire::protocol::{Call, Content, Guest, Observed, Purpose, Tick};
use crate::error::EntityError;
use crate::store::disk::GroupId;
use futures_util::future::OptionFuture;
use ringwork_core::wire::codec;
use ringwork_http::visitors::quota::Quota;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::sync::Arc;

/// What a subscription has got so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// Of events; `None` before the first read, if they begin then.
    pub(crate) last_id: Option<u64>,
    /// Of the last reply: when it was read, and its hash.
    reply: Option<(Tick, u128)>,
    pub(crate) has_begun: bool,
    read_begun: Moment,
}

pub(crate) struct Subscription {
    caller: Arc<Caller>,
    group: GroupId,
    topic: Arc<Topic>,
    number: u64,
    pub(crate) subscriber: Arc<Subscriber>,
    pub(crate) progress: Progress,
    presence: Option<Presence>,
    /// Its own read has failed or was dropped, or has left events.
    must_read: bool,
}

impl Subscription {
    /// `is_shared` says that the reply does not depend on the caller.
    pub(crate) fn new(
        caller: Arc<Caller>,
        mut call: Call,
        is_shared: bool,
        quota: Option<Arc<Quota>>,
    ) -> Result<Self, EntityError> {
        let (group, subscriber) = (
            caller.known_layout()?.group_of(&call.address),
            Arc::new(Subscriber { quota, ..Subscriber::default() }),
        );
        locked(&subscriber.inbox).guest = call.visit.take().and_then(|mut visit| visit.guests.pop());
        let name = (call.address.short_hash(), bytes::Bytes::from(codec::encode(&call)?));

        let own = caller.topics(group);
        let (topic, number) = {
            let table = &mut *locked(&own.table);
            let topic = table.topics.entry(name.clone()).or_insert_with(|| {
                table.topics_added += 1;
                own.topic_added.notify_one();
                Arc::new(Topic { name, call, is_shared, state: Default::default() })
            });
            table.subscribers_added += 1;
            locked(&topic.state).subscribers.insert(table.subscribers_added, subscriber.clone());
            (topic.clone(), table.subscribers_added)
        };

        let (progress, presence, must_read) = Default::default();
        Ok(Self { caller, group, topic, number, subscriber, progress, presence, must_read })
    }

    /// The first read, and then each one with anything new. A page can begin with events that were returned before.
    /// After an error, or if the future is dropped, it can be called again without a loss.
    pub(crate) async fn next(&mut self) -> Result<Arc<Shared>, EntityError> {
        loop {
            let given = {
                let mut inbox = locked(&self.subscriber.inbox);
                inbox.note_delivered(self.progress.read_begun);
                self.must_read |= !inbox.takes_shared;
                inbox.reads.pop_front()
            };
            let read = match given {
                _ if self.must_read => Box::pin(self.read()).await?,
                Some(read) => read,
                None => {
                    self.subscriber.wake.notified().await;
                    continue;
                }
            };

            self.progress.read_begun = self.progress.read_begun.max(read.begun);
            if self.advance(&read.observed) | !std::mem::replace(&mut self.progress.has_begun, true) {
                return Ok(read);
            }
        }
    }

    /// Says that the last read is passed on, which [`Self::next`] would say only later.
    pub(crate) fn note_delivered(&self) {
        locked(&self.subscriber.inbox).note_delivered(self.progress.read_begun);
    }

    /// For a client that cannot take more now. Nothing is kept or read for it until it asks again.
    pub(crate) fn go_back(&mut self, progress: Progress) {
        self.progress = progress;
        self.subscriber.read_alone();
    }

    /// Returns whether the read has anything new.
    fn advance(&mut self, observed: &Observed) -> bool {
        let Progress { last_id, reply, .. } = &mut self.progress;
        match &observed.content {
            Content::Events { page, .. } if last_id.is_some_and(|id| id < page.after) => {
                self.must_read = true
            }
            Content::Events { page, .. } if *last_id < Some(page.last_id()) => {
                *last_id = Some(page.last_id());
                return true;
            }
            Content::Reply(bytes) if reply.is_none_or(|(at, _)| at < observed.at) => {
                let hash = xxhash_rust::xxh3::xxh3_128(bytes);
                return reply.replace((observed.at, hash)).is_none_or(|(_, before)| before != hash);
            }
            _ => {}
        }
        false
    }

    async fn read(&mut self) -> Result<Arc<Shared>, EntityError> {
        let quota = self.subscriber.quota.as_deref();
        let reading = OptionFuture::from(quota.map(Quota::read)).await;

        let begun = self.caller.node.clock.moment();

        // A change from now on is not lost: it brings a shared read, or ends `takes_shared` again.
        let guest = {
            let mut inbox = locked(&self.subscriber.inbox);
            (inbox.takes_shared, inbox.last_id) = (true, None);
            inbox.read_begun = begun;
            inbox.reads.clear();
            inbox.guest.clone()
        };
        let task = self.topic.task(self.progress.last_id, Vec::from_iter(guest.clone()), Purpose::OwnRead);
        let observed: Observed =
            self.caller.ask(self.group, task).await.inspect_err(|error| match error {
                EntityError::Behind { newest } => self.progress.last_id = Some(*newest),
                EntityError::Denied => self.presence = None,
                _ => {}
            })?;
        reading.into_iter().for_each(|reading| reading.end(observed.content.bytes()));
        feed::start(&self.caller, self.group)?;

        if let (None, true, Some(Guest(Some(visitor)))) = (&self.presence, observed.has_presence, guest) {
            self.presence = Some(Presence::begin(
                &self.caller,
                self.group,
                self.topic.call.address.present(visitor.id()),
            ));
        }

        self.must_read = false;
        if let Content::Events { page, newest } = &observed.content {
            self.must_read = page.last_id() < *newest || observed.allowed == [false];
            locked(&self.subscriber.inbox).last_id = Some(*newest);
        }
        Ok(Shared::of(observed, begun))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        locked(&self.subscriber.inbox).note_delivered(Moment::MAX);

        let mut table = locked(&self.caller.topics(self.group).table);
        let mut state = locked(&self.topic.state);
        state.subscribers.remove(&self.number);
        if state.subscribers.is_empty() {
            table.topics.remove(&self.topic.name);
        }
    }
}
