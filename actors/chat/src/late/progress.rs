//! What a cursor remembers about late messages. In the text of a cursor it precedes the hashes of the shown ids, and
//! looks like more of them. So a node of an earlier release accepts the cursor, and hands this part on.

use super::Arrival;
use crate::cursor::hash;
use crate::id::MessageId;
use ringwork_core::limits::N_VAL_MAX;
use std::num::NonZeroU64;

/// The first five bytes of the first word. The flags and the two counts follow.
const MAGIC: [u8; 5] = *b"\xf1late";
const IS_WEAK: u8 = 1;
const HAS_REWIND: u8 = 2;
const HAS_SEEN_FUTURE: u8 = 4;
const HAS_CLUSTER: u8 = 8;
const REWIND_WORDS: usize = 3;
pub(super) const SHOWN_MAX: usize = 64;
/// The most words that a cursor has besides its hashes.
pub(crate) const WORDS_MAX: usize = 2 + REWIND_WORDS + N_VAL_MAX + SHOWN_MAX;

/// One bit for each replica, in the order of the preference list.
pub(crate) type Replicas = u16;
const _: () = assert!(N_VAL_MAX <= Replicas::BITS as usize);

/// The default is that of a reader who has met no late message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Progress {
    /// The last late row that was taken from each replica. Those that are not listed are at the beginning.
    arrivals: Vec<Arrival>,
    /// Late messages that were shown while too few replicas had them: 48 bits of the hash of the id, and those
    /// replicas.
    shown: Vec<u64>,
    /// Some ids were passed with less than a majority of the replicas, so all of them have to be asked.
    pub(crate) is_weak: bool,
    /// One of the messages that the cursor remembers had an id from the future when it was shown.
    pub(crate) has_seen_future: bool,
    /// The ids after this one were passed without a promise, and have to be read again.
    pub(crate) rewind: Option<MessageId>,
    /// The cluster whose replicas have made the promises, if it has a link to another one.
    pub(crate) cluster: Option<NonZeroU64>,
}

fn short_hash(id: &MessageId) -> u64 {
    hash(id) & !u64::from(Replicas::MAX)
}

impl Progress {
    pub(crate) fn arrival(&self, replica: usize) -> Arrival {
        self.arrivals.get(replica).copied().unwrap_or_default()
    }

    pub(crate) fn set_arrival(&mut self, replica: usize, arrival: Arrival) {
        if self.arrivals.len() <= replica {
            self.arrivals.resize(replica + 1, Arrival::default());
        }
        self.arrivals[replica] = arrival;
        while self.arrivals.pop_if(|last| *last == Arrival::default()).is_some() {}
    }

    /// Whether asking all replicas for their rows since this time has the same result.
    pub(crate) fn follows_from(&self, time_ms: u64) -> bool {
        let is_earlier = |arrival: &Arrival| *arrival <= Arrival::at_ms(time_ms);
        self.arrivals.iter().all(is_earlier)
            && self.shown.is_empty()
            && !self.is_weak
            && self.rewind.is_none()
            && self.cluster.is_none()
    }

    /// Forgets a message that was shown, and returns the replicas that were known to have it.
    pub(crate) fn take_shown(&mut self, id: MessageId) -> Option<Replicas> {
        let place = self.shown.iter().position(|word| word & !u64::from(Replicas::MAX) == short_hash(&id))?;
        Some(self.shown.remove(place) as Replicas)
    }

    /// Remembers a message that was shown. Beyond the limit the oldest is forgotten, and may be shown again.
    pub(crate) fn note_shown(&mut self, id: MessageId, replicas: Replicas) {
        if self.shown.len() >= SHOWN_MAX {
            self.shown.remove(0);
        }
        self.shown.push(short_hash(&id) | u64::from(replicas));
    }

    /// Its encoding, which is empty for the default.
    pub(crate) fn words(&self) -> Vec<u64> {
        if *self == Self::default() {
            return Vec::new();
        }

        let flag = |is_set, bit| if is_set { bit } else { 0 };
        let flags = flag(self.is_weak, IS_WEAK)
            | flag(self.rewind.is_some(), HAS_REWIND)
            | flag(self.has_seen_future, HAS_SEEN_FUTURE)
            | flag(self.cluster.is_some(), HAS_CLUSTER);
        let mut bytes = [&MAGIC[..], &[flags, self.arrivals.len() as u8, self.shown.len() as u8]].concat();
        bytes.extend(self.rewind.iter().flat_map(|id| id.0.into_iter().chain([0; 4])));
        bytes.extend(self.cluster.iter().flat_map(|cluster| cluster.get().to_be_bytes()));

        let head = bytes.as_chunks::<8>().0.iter().map(|word| u64::from_be_bytes(*word));
        head.chain(self.arrivals.iter().map(|arrival| arrival.0)).chain(self.shown.iter().copied()).collect()
    }

    /// Reads it from the beginning of a cursor's words, and returns the rest. `None` if they are only hashes.
    pub(crate) fn split_off(words: &[u64]) -> Option<(Self, &[u64])> {
        let (head, rest) = words.split_first()?;
        let [magic @ .., flags, arrivals, shown] = head.to_be_bytes();
        if magic != MAGIC || usize::from(arrivals) > N_VAL_MAX || usize::from(shown) > SHOWN_MAX {
            return None;
        }

        let (rewind, rest) = rest.split_at_checked(if flags & HAS_REWIND == 0 { 0 } else { REWIND_WORDS })?;
        let (cluster, rest) = rest.split_at_checked((flags & HAS_CLUSTER != 0).into())?;
        let (arrivals, rest) = rest.split_at_checked(arrivals.into())?;
        let (shown, rest) = rest.split_at_checked(shown.into())?;
        let rewind = Vec::from_iter(rewind.iter().flat_map(|word| word.to_be_bytes()));

        let progress = Self {
            arrivals: arrivals.iter().copied().map(Arrival).collect(),
            shown: shown.to_vec(),
            is_weak: flags & IS_WEAK != 0,
            has_seen_future: flags & HAS_SEEN_FUTURE != 0,
            rewind: rewind.first_chunk().copied().map(MessageId),
            cluster: cluster.first().copied().and_then(NonZeroU64::new),
        };
        Some((progress, rest))
    }
}
