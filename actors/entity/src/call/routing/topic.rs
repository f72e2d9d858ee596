//! The subscriptions of one node. Those to the same events, or to the same call of a method, have one topic.

use crate::call::wire::protocol::{Call, Content, Guest, Observed, Purpose, Visit};
use crate::call::wire::requests::Observe;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::wire::codec;
use ringwork_http::visitors::quota::Quota;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Poll, Waker};
use tokio::sync::Notify;

/// A subscriber that lets more pages wait reads by itself.
const PAGES_MAX: usize = 16;

/// The topics whose keys are in one group.
#[derive(Default)]
pub(crate) struct GroupTopics {
    pub(crate) table: Mutex<Table>,
    pub(crate) topic_added: Notify,
    pub(crate) present: Mutex<Present>,
    pub(crate) presence_changed: Notify,
}

/// The short hash of a key, and the rest of what makes a topic.
pub(crate) type TopicName = (u32, Bytes);

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) topics: BTreeMap<TopicName, Arc<Topic>>,
    /// Both only grow.
    pub(crate) topics_added: u64,
    pub(crate) subscribers_added: u64,
    pub(crate) has_feed: bool,
}

/// The visitors who subscribe to keys that want to know it, by their rows.
#[derive(Default)]
pub(crate) struct Present {
    pub(crate) subscriptions: BTreeMap<Bytes, usize>,
    pub(crate) unreported: BTreeSet<Bytes>,
    pub(crate) has_reporter: bool,
}

pub(crate) struct Topic {
    pub(crate) name: TopicName,
    pub(crate) call: Call,
    /// Whether all subscribers get the same content.
    pub(crate) is_shared: bool,
    pub(crate) state: Mutex<TopicState>,
}

#[derive(Default)]
pub(crate) struct TopicState {
    pub(crate) subscribers: BTreeMap<u64, Arc<Subscriber>>,
    /// How often the key has changed.
    pub(crate) changes: u64,
    /// The earliest time of a change that some guards have not seen.
    pub(crate) unchecked_since: Option<Moment>,
    pub(crate) is_reading: bool,
    pub(crate) is_checking: bool,
}

impl Topic {
    /// A read of the topic. `after` is only given for events.
    pub(crate) fn task(&self, after: Option<u64>, guests: Vec<Guest>, purpose: Purpose) -> Observe {
        let mut call = self.call.clone();
        if let Some(Ok(after)) = after.map(|after| codec::encode(&after)) {
            call.arguments = after.into();
        }
        Observe { call, visit: Box::new(Visit { guests, purpose }) }
    }

    pub(crate) fn subscribers(&self) -> Vec<Arc<Subscriber>> {
        locked(&self.state).subscribers.values().cloned().collect()
    }
}

/// The result of a read, with the text into which the first socket has turned it.
pub(crate) struct Shared {
    pub(crate) observed: Observed,
    pub(crate) text: OnceLock<Vec<u8>>,
    /// The read has all writes that were answered before this time.
    pub(crate) begun: Moment,
}

impl Shared {
    pub(crate) fn of(observed: Observed, begun: Moment) -> Arc<Self> {
        Arc::new(Self { observed, text: OnceLock::new(), begun })
    }
}

/// What a topic knows of a subscription.
#[derive(Default)]
pub(crate) struct Subscriber {
    pub(crate) inbox: Mutex<Inbox>,
    pub(crate) wake: Notify,
    pub(crate) quota: Option<Arc<Quota>>,
}

#[derive(Default)]
pub(crate) struct Inbox {
    /// `None` for users and the program itself.
    pub(crate) guest: Option<Guest>,
    /// If not, it has to read by itself, with its own guard. That also finds out about any error.
    pub(crate) takes_shared: bool,
    pub(crate) reads: VecDeque<Arc<Shared>>,
    /// The last event that it has or was given, once it has caught up.
    pub(crate) last_id: Option<u64>,
    /// When the newest read for it has begun, and when the newest one that it has passed on.
    pub(crate) read_begun: Moment,
    delivered: Moment,
    /// Of [`Subscriber::until_delivered`].
    waiter: Option<Waker>,
}

impl Inbox {
    pub(crate) fn note_delivered(&mut self, read_begun: Moment) {
        self.delivered = read_begun;
        self.waiter.take().into_iter().for_each(Waker::wake);
    }
}

impl Subscriber {
    /// Makes sure of a read that begins after this time.
    pub(crate) fn read_after(&self, time: Moment) {
        if locked(&self.inbox).read_begun <= time {
            self.read_alone();
        }
    }

    /// Completes when it has passed on such a read, or has ended. One task at a time may wait.
    pub(crate) async fn until_delivered(&self, after: Moment) {
        poll_fn(|context| {
            let mut inbox = locked(&self.inbox);
            if inbox.delivered > after {
                return Poll::Ready(());
            }
            inbox.waiter = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    pub(crate) fn read_alone(&self) {
        let mut inbox = locked(&self.inbox);
        inbox.takes_shared = false;
        inbox.reads = VecDeque::new();
        inbox.last_id = None;
        self.wake.notify_one();
    }

    /// A new token may have other claims.
    pub(crate) fn renew(&self, guest: Guest) {
        locked(&self.inbox).guest = Some(guest);
        self.read_alone();
    }

    pub(crate) fn give(&self, read: &Arc<Shared>) {
        let mut inbox = locked(&self.inbox);
        if !inbox.takes_shared || inbox.reads.len() >= knobs::bound("pages for a subscriber", PAGES_MAX) {
            drop(inbox);
            return self.read_alone();
        }

        match &read.observed.content {
            Content::Events { page, .. } if inbox.last_id >= Some(page.last_id()) => return,
            Content::Events { page, .. } => inbox.last_id = inbox.last_id.and(Some(page.last_id())),
            _ => inbox.reads.clear(),
        }
        inbox.reads.push_back(read.clone());
        self.wake.notify_one();
    }
}
