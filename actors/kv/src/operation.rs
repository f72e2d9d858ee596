//! The identity of a write: the time of the request, and the name under which objects remember it. It is the same for
//! every vnode that is asked to do the write. With it, clients can repeat requests, and a delayed write does not
//! replace a newer one.
//!
//! An object remembers its last writes: those with a client's key for good, others for a minute. That cannot tell
//! whether two vnodes of a busy object have done the same write. So only one vnode is asked, unless the bucket keeps a
//! single value, and updates with a key also have a [receipt](crate::receipt). Earlier releases ask a second vnode if
//! the first one is late. Their data, and their requests during an upgrade, still need the names of requests.
//!
//! The names are stored in the value that the write has left, as metadata with names that clients cannot use. A new
//! value takes them over from the values that it replaces. So they need no format of their own, and releases that do
//! not know them keep them.

use crate::content::Content;
use crate::counter::{COUNTER_CONTENT_TYPE, keyed};
use crate::kv::KvError;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::{Dot, ReplicaId};
use ringwork_core::knobs;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;

/// The metadata entry with the write that created the value. Clients cannot use the name, because `check_text` refuses
/// NUL.
const OWN: &str = "\0w";
/// The metadata entry with the writes that the value remembers.
const REMEMBERED: &str = "\0r";
/// How many writes of each kind an object remembers. Clients and slow nodes may still repeat them.
const REMEMBERED_MAX: usize = 32;
/// How long an object remembers a write that a second vnode may repeat, in seconds.
const REMEMBERED_S: u32 = 60;
/// This number of the newest writes is remembered for longer, because the clock of a node may be wrong.
pub(crate) const REMEMBERED_ANYWAY: usize = 4;
/// A second vnode refuses a write that is older than this. It is much longer than it takes to notice that the first
/// vnode is late, and short enough that few other writes have been remembered since.
const REPEATED_WITHIN_MS: u64 = 5_000;
/// Large values get more time.
const BYTES_PER_MS: u64 = 4_000;
/// A name and a sum, in hexadecimal digits.
const ENTRY_BYTES: usize = 16 + 8;

/// A client's key for one write, such as in the header `Idempotency-Key`. Writes with the same key are done once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OperationKey(u64);

impl OperationKey {
    /// The key for a text from a client.
    pub fn of(text: &str) -> Self {
        let mut hasher = SipHasher13::new_with_keys(1, 0);
        hasher.write(text.as_bytes());
        Self(hasher.finish())
    }

    /// The entry in a counter for an addition with this key and without a receipt.
    pub(crate) fn entry(self) -> Dot {
        entry_of(self.0)
    }

    /// The key as bits, for deriving the name of a new object.
    pub fn bits(self) -> u64 {
        self.0
    }
}

/// The description of a write by the node that received the request. Except for `again`, it is the same for every vnode
/// that is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The time of the request.
    pub at: HybridTime,
    /// A number that identifies the request.
    pub name: u64,
    /// Whether another vnode was asked before, and may have done the write.
    pub again: bool,
    /// The client's key.
    pub key: Option<OperationKey>,
}

impl Operation {
    /// A write that was requested at `stamp`, without a client's key.
    pub fn of(stamp: Stamp) -> Self {
        let mut hasher = SipHasher13::new_with_keys(4, stamp.time.0);
        hasher.write(&stamp.node.0);
        hasher.write_u32(stamp.boot.0);
        Self { at: stamp.time, name: hasher.finish(), again: false, key: None }
    }

    /// Refuses a write that reaches a second vnode too late: the object may have forgotten that the first one did it.
    pub(crate) fn check_age(&self, now_ms: u64, bytes: usize) -> Result<(), KvError> {
        let within_ms = REPEATED_WITHIN_MS + bytes as u64 / BYTES_PER_MS;
        let is_late = now_ms > self.at.milliseconds().saturating_add(within_ms);
        if self.again && is_late { Err(KvError::TooLate) } else { Ok(()) }
    }

    /// The entry in a counter for an addition that may also have been counted elsewhere. No vnode has this replica id.
    pub(crate) fn entry(&self) -> Dot {
        entry_of(self.name)
    }
}

fn entry_of(name: u64) -> Dot {
    Dot { actor: ReplicaId(name), counter: 1 }
}

/// A write that an object remembers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Remembered {
    /// The name of the request, or the client's key.
    name: u64,
    /// For a client's key, an odd hash of what was written. For a request, its time in seconds as an even number, or
    /// [`KEPT`].
    sum: u32,
}

/// The write is remembered whatever its age.
const KEPT: u32 = 1;

/// Whether a client's key was used before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyUse {
    New,
    /// For this write.
    Same,
    /// For another write, which is a mistake of the client.
    Other,
}

fn seconds(time: HybridTime) -> u32 {
    (time.milliseconds() / 1000) as u32 & !1 // even
}

fn sum_of(content: &Content) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(2, 0);
    for part in [&content.value, content.content_type.as_bytes()] {
        hasher.write(part);
        hasher.write_u64(part.len() as u64);
    }
    hasher.write_u8(u8::from(content.deleted));
    hasher.finish()
}

impl Remembered {
    /// A write or an addition that a vnode has done under its own replica id.
    pub(crate) fn request(operation: &Operation) -> Self {
        Self { name: operation.name, sum: if operation.again { KEPT } else { seconds(operation.at) } }
    }

    fn key(key: OperationKey, content: &Content) -> Self {
        Self { name: key.0, sum: sum_of(content) as u32 | 1 }
    }

    /// The client's key of an addition.
    pub(crate) fn counted(key: OperationKey) -> Self {
        Self { name: key.0, sum: KEPT }
    }

    /// The name of the request, or the client's key.
    pub(crate) fn name(&self) -> u64 {
        self.name
    }

    /// Whether it is forgotten after a while.
    pub(crate) fn fades(&self) -> bool {
        self.sum & 1 == 0
    }

    /// Whether several vnodes were asked, so that one of them may have done the write without knowing of the others.
    pub(crate) fn is_repeated(&self) -> bool {
        self.sum == KEPT
    }

    /// The entry of the addition in a counter if it was counted a second time.
    pub(crate) fn entry(&self) -> Dot {
        entry_of(self.name)
    }

    /// Whether the object must still remember it.
    pub(crate) fn is_needed(&self, now: HybridTime) -> bool {
        !self.fades() || self.sum.saturating_add(REMEMBERED_S) >= seconds(now)
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, sum) = text.split_at_checked(16)?;
        Some(Self { name: u64::from_str_radix(name, 16).ok()?, sum: u32::from_str_radix(sum, 16).ok()? })
    }
}

fn parse_all(text: &str) -> impl Iterator<Item = Remembered> + '_ {
    let entries = text.as_bytes().chunks(ENTRY_BYTES);
    entries.filter_map(|entry| Remembered::parse(std::str::from_utf8(entry).ok()?))
}

fn text_of(entry: &Remembered) -> String {
    format!("{:016x}{:08x}", entry.name, entry.sum)
}

impl Content {
    /// The write that created the value, in a bucket that keeps siblings.
    pub(crate) fn own_write(&self) -> Option<Remembered> {
        self.metadata.get(OWN).and_then(|text| Remembered::parse(text))
    }

    /// Sets the write that created the value.
    pub(crate) fn set_own_write(&mut self, operation: &Operation) {
        self.metadata.insert(OWN.to_owned(), text_of(&Remembered::request(operation)));
    }

    /// The writes that the value remembers.
    pub(crate) fn remembered(&self) -> impl Iterator<Item = Remembered> + '_ {
        parse_all(self.metadata.get(REMEMBERED).map_or("", String::as_str))
    }

    /// Adds writes to those that the value remembers, the newest last. If there are too many, the oldest are forgotten.
    pub(crate) fn remember(&mut self, writes: impl IntoIterator<Item = Remembered>) {
        let mut all: Vec<Remembered> = Vec::new();
        for entry in writes {
            // Of two values of one write only one may know that several vnodes were asked.
            let is_kept = all.iter().any(|known| known.name == entry.name && known.is_repeated());
            all.retain(|known| known.name != entry.name);
            all.push(if is_kept && entry.fades() { Remembered { sum: KEPT, ..entry } } else { entry });
        }
        // Many writes in a short time must not displace those that are kept.
        let most = knobs::bound("remembered writes", REMEMBERED_MAX);
        for fades in [true, false] {
            let is_of = |entry: &Remembered| entry.fades() == fades;
            let mut oldest = all.iter().filter(|entry| is_of(entry)).count().saturating_sub(most);
            all.retain(|entry| {
                let goes = is_of(entry) && oldest > 0;
                oldest -= usize::from(goes);
                !goes
            });
        }
        if all.is_empty() {
            self.metadata.remove(REMEMBERED);
        } else {
            self.metadata.insert(REMEMBERED.to_owned(), all.iter().map(text_of).collect());
        }
    }

    /// Keeps a remembered write for good if `is_repeated` returns true for it. Returns whether that has changed
    /// anything.
    pub(crate) fn keep_writes(&mut self, is_repeated: impl Fn(&Remembered) -> bool) -> bool {
        let keeps = |entry: Remembered| {
            if entry.fades() && is_repeated(&entry) { Remembered { sum: KEPT, ..entry } } else { entry }
        };
        let mut changed = false;
        for name in [OWN, REMEMBERED] {
            let Some(text) = self.metadata.get_mut(name) else { continue };
            let kept: String = parse_all(text).map(|entry| text_of(&keeps(entry))).collect();
            changed |= kept != *text;
            *text = kept;
        }
        changed
    }

    /// Joins what two replicas remember for the same value. One of them may know that several vnodes were asked to do a
    /// write.
    pub(crate) fn join_writes(&mut self, other: &Self) {
        if !other.metadata.is_empty() && self.metadata != other.metadata {
            let writes = || other.own_write().into_iter().chain(other.remembered());
            self.keep_writes(|entry| writes().any(|write| write.name == entry.name && write.is_repeated()));
        }
    }

    /// The entry for the client's key with which the value was written.
    pub(crate) fn key_entry(&self, operation: &Operation) -> Option<Remembered> {
        operation.key.map(|key| Remembered::key(key, self))
    }

    /// Removes the entries that readers must not see.
    pub(crate) fn forget_writes(&mut self) {
        if !self.metadata.is_empty() {
            self.metadata.remove(OWN);
            self.metadata.remove(keyed::ADDITIONS);
            for name in crate::datatype::history::ENTRIES {
                self.metadata.remove(name);
            }
            self.metadata.remove(REMEMBERED);
        }
    }

    /// Whether a client's key was used for this value, or for one that it has replaced.
    pub(crate) fn use_of(&self, key: OperationKey, written: &Self) -> KeyUse {
        match self.remembered().find(|known| known.name == key.0) {
            None => KeyUse::New,
            // An addition to a counter leaves another value each time, so the hash cannot be compared.
            Some(_) if written.content_type == COUNTER_CONTENT_TYPE => KeyUse::Same,
            Some(known) if known == Remembered::key(key, written) => KeyUse::Same,
            Some(_) => KeyUse::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::{Boot, NodeId};

    #[test]
    fn a_value_remembers_the_newest_writes_and_passes_them_on() {
        let (mut before, mut after) = (Content::of("a"), Content::of("b"));
        let key = |number: usize| OperationKey::of(&number.to_string());
        for number in 0..40 {
            let stamp = Stamp { time: HybridTime(1), node: NodeId([1; 16]), boot: Boot(1) };
            let operation = Operation { key: Some(key(number)), ..Operation::of(stamp) };
            let all: Vec<Remembered> = before.remembered().chain(before.key_entry(&operation)).collect();
            before.remember(all);
        }
        after.remember(before.remembered().collect::<Vec<_>>());
        assert_eq!(after.remembered().count(), REMEMBERED_MAX);
        assert_eq!(after.use_of(key(39), &Content::of("a")), KeyUse::Same);
        assert_eq!(after.use_of(key(39), &Content::of("x")), KeyUse::Other);
        assert_eq!(after.use_of(key(0), &Content::of("a")), KeyUse::New, "the oldest are forgotten");
        after.forget_writes();
        assert_eq!(after, Content::of("b"));
    }

    #[test]
    fn a_write_that_several_vnodes_did_is_kept_whichever_value_tells_of_it_last() {
        let stamp = Stamp { time: HybridTime(1 << 40), node: NodeId([1; 16]), boot: Boot(1) };
        let by_the_first = Remembered::request(&Operation::of(stamp));
        let by_another = Remembered::request(&Operation { again: true, ..Operation::of(stamp) });
        for both in [[by_the_first, by_another], [by_another, by_the_first]] {
            let mut content = Content::of("a");
            content.remember(both);
            assert!(content.remembered().eq([by_another]));
        }
    }

    #[test]
    fn no_client_can_write_what_an_object_remembers() {
        let mut content = Content::of("a");
        for name in [OWN, REMEMBERED] {
            content.metadata = [(name.to_owned(), "0".repeat(ENTRY_BYTES))].into();
            assert!(content.check().is_err());
        }
    }
}
