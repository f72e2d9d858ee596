//! The messages to first replicas for which no caller waits. Each takes several round trips, so this module keeps those
//! of a key in order, and bounds their number.

use futures_util::FutureExt;
use futures_util::future::Shared;
use ringwork_core::knobs;
use ringwork_core::ring::KeyHash;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The messages that may wait on a node, and their size.
const TELLS_MAX: usize = 32_768;
const TELLS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// One slow key must leave room for the others.
const TELLS_PER_KEY_MAX: usize = 4096;

/// Becomes ready when a message has been delivered or lost.
pub(crate) type Ended = Shared<oneshot::Receiver<()>>;

/// Orders and bounds the one-way messages that this node still has to deliver.
#[derive(Default)]
pub(crate) struct TellQueues(Arc<Mutex<Backlog>>);

#[derive(Default)]
struct Backlog {
    /// The number of messages of each key, and the end of the last one.
    keys: BTreeMap<KeyHash, (usize, Ended)>,
    count: usize,
    bytes: usize,
}

/// The place of one message. Dropping it lets the next one begin.
pub(crate) struct Ticket {
    tells: TellQueues,
    key: KeyHash,
    bytes: usize,
    _end: oneshot::Sender<()>,
}

impl TellQueues {
    fn waiting(&self) -> MutexGuard<'_, Backlog> {
        locked(&self.0)
    }

    /// Adds a message, and returns the end of the one before it. `None` if too many wait.
    pub(crate) fn add(&self, key: KeyHash, bytes: usize) -> Option<(Ticket, Option<Ended>)> {
        let mut waiting = self.waiting();
        let is_key_full = waiting.keys.get(&key).is_some_and(|(count, _)| *count >= TELLS_PER_KEY_MAX);
        if is_key_full
            || waiting.count >= knobs::bound("waiting tells", TELLS_MAX)
            || waiting.bytes >= TELLS_BYTES_MAX
        {
            return None;
        }
        waiting.count += 1;
        waiting.bytes += bytes;

        let (_end, ended) = oneshot::channel();
        let (count, before) = waiting.keys.remove(&key).unzip();
        waiting.keys.insert(key, (count.unwrap_or(0) + 1, ended.shared()));
        Some((Ticket { tells: Self(self.0.clone()), key, bytes, _end }, before))
    }

    /// The end of the last message that waits for a key.
    pub(crate) fn last(&self, key: impl FnOnce() -> KeyHash) -> Option<Ended> {
        let waiting = Some(self.waiting()).filter(|waiting| waiting.count > 0)?;
        waiting.keys.get(&key()).map(|(_, ended)| ended.clone())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut waiting = self.tells.waiting();
        debug_assert!(waiting.count > 0 && waiting.bytes >= self.bytes, "a ticket was not counted");
        waiting.count -= 1;
        waiting.bytes -= self.bytes;
        match waiting.keys.get_mut(&self.key) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => _ = waiting.keys.remove(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_or_too_large_are_refused() {
        let (tells, key) = (TellQueues::default(), |number: usize| KeyHash::of("log", &number.to_be_bytes()));
        for (keys, bytes, most) in
            [(100, 1, TELLS_MAX), (1, 1, TELLS_PER_KEY_MAX), (1, TELLS_BYTES_MAX / 2, 2)]
        {
            let tickets: Vec<_> =
                (0..=most).filter_map(|number| tells.add(key(number % keys), bytes)).collect();
            assert_eq!(tickets.len(), most);
        }
        assert!(tells.last(|| key(0)).is_none());
    }
}
