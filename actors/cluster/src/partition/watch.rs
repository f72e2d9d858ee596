//! Subscriptions to changes of a key, for live streams. This module decides that a slow watcher loses items instead of
//! delaying the vnode: the watcher is notified, and reads the missed items from the store. It does not know what items
//! mean.

use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc;

/// Maximum number of items that wait for one watcher.
const FEED_ITEMS_MAX: usize = 32;

/// The watchers of one service on this node.
pub struct Watchers<V: Vnode> {
    count: AtomicUsize,
    max: usize,
    feeds: Mutex<BTreeMap<KeyHash, Vec<Feed<V>>>>,
}

struct Feed<V: Vnode> {
    number: u64,
    sender: mpsc::Sender<V::Item>,
    lagged: Arc<AtomicBool>,
}

/// The receiving end of a subscription. Dropping it ends the subscription.
pub struct Watch<V: Vnode> {
    watchers: Arc<Watchers<V>>,
    hash: KeyHash,
    number: u64,
    receiver: mpsc::Receiver<V::Item>,
    lagged: Arc<AtomicBool>,
}

/// What a watcher receives.
pub enum WatchEvent<V: Vnode> {
    /// An item was changed or added at one replica, and is committed.
    Item(V::Item),
    /// Some items were dropped: read from the store.
    Lagged,
}

#[doc(hidden)]
#[deprecated(note = "use WatchEvent")]
pub use WatchEvent as Heard;

impl<V: Vnode> Watchers<V> {
    /// No watchers yet, and at most `max` at a time.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { count: AtomicUsize::new(0), max, feeds: Mutex::default() })
    }

    fn feeds(&self) -> MutexGuard<'_, BTreeMap<KeyHash, Vec<Feed<V>>>> {
        locked(&self.feeds)
    }

    /// Subscribes to a key; `None` if there are as many watchers as allowed.
    pub fn watch(self: &Arc<Self>, hash: KeyHash) -> Option<Watch<V>> {
        let mut feeds = self.feeds();
        if self.count.load(Ordering::Relaxed) >= self.max {
            return None;
        }
        let (sender, receiver) = mpsc::channel(FEED_ITEMS_MAX);
        let lagged = Arc::new(AtomicBool::new(false));
        let list = feeds.entry(hash).or_default();
        let number = list.last().map_or(0, |feed| feed.number + 1);
        list.push(Feed { number, sender, lagged: lagged.clone() });
        self.count.fetch_add(1, Ordering::Relaxed);
        drop(feeds);
        Some(Watch { watchers: self.clone(), hash, number, receiver, lagged })
    }

    /// Whether there are any watchers. Every merge calls this, and it costs a single atomic load.
    pub fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Whether the key has watchers.
    pub fn listens_to(&self, hash: &KeyHash) -> bool {
        self.any() && self.feeds().contains_key(hash)
    }

    /// What to send to watchers once the item is committed; `None` if its key has no watchers.
    pub fn interested_in(&self, item: &V::Item) -> Option<(KeyHash, V::Item)> {
        if !self.any() {
            return None;
        }
        let hash = KeyHash::of(V::SERVICE, item.routing_key());
        self.listens_to(&hash).then(|| (hash, item.clone()))
    }

    /// Sends an item to the watchers of a key.
    pub fn tell(&self, hash: &KeyHash, item: &V::Item) {
        for feed in self.feeds().get(hash).into_iter().flatten() {
            if feed.sender.try_send(item.clone()).is_err() {
                feed.lagged.store(true, Ordering::Release);
            }
        }
    }
}

impl<V: Vnode> Watch<V> {
    /// The next message. Items that were received before others were dropped come first. Safe to cancel and call again.
    pub async fn next(&mut self) -> WatchEvent<V> {
        if let Ok(item) = self.receiver.try_recv() {
            return WatchEvent::Item(item);
        }
        if self.lagged.swap(false, Ordering::Acquire) {
            return WatchEvent::Lagged;
        }
        match self.receiver.recv().await {
            Some(item) => WatchEvent::Item(item),
            None => WatchEvent::Lagged,
        }
    }
}

impl<V: Vnode> Drop for Watch<V> {
    fn drop(&mut self) {
        let mut feeds = self.watchers.feeds();
        if let Some(list) = feeds.get_mut(&self.hash) {
            list.retain(|feed| feed.number != self.number);
            if list.is_empty() {
                feeds.remove(&self.hash);
            }
        }
        self.watchers.count.fetch_sub(1, Ordering::Relaxed);
    }
}
