//! The keys of a group's rows. The first byte is the kind. docs/internals/formats.md has the table.

use crate::error::EntityError;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::Job;
use ringwork_core::module::store::KeyRange;
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) const KEY_BYTES_MAX: usize = 1024;

/// The id of the last comparison of the replicas. First, so that it begins the entry that has it.
pub(crate) const COMPARISON: u8 = b'a';
/// The backup that is or was restored.
pub(crate) const RESTORE: u8 = b'b';
/// A time, and the row of the message or effect that was started then. It is due whatever the leader's clock says.
pub(crate) const AT_ONCE: u8 = b'c';
/// A time, and the row of the job that is due then.
pub(crate) const DUE: u8 = b'd';
const EVENT: u8 = b'e';
/// The row of a job whose last attempt has failed.
pub(crate) const FAILING: u8 = b'f';
/// A collection whose elements are to be removed.
pub(crate) const GARBAGE: u8 = b'g';
/// A kind of receipt. The value is the row of the last one that was removed.
pub(crate) const HORIZON: u8 = b'h';
pub(crate) const JOB: u8 = b'j';
pub(crate) const COLLECTIONS: u8 = b'k';
pub(crate) const QUEUE: u8 = b'l';
pub(crate) const MESSAGE_RECEIPT: u8 = b'm';
pub(crate) const NEWEST_EVENT: u8 = b'n';
pub(crate) const NAMED_RECEIPT: u8 = b'o';
/// A visitor of whose coming the key has been told.
pub(crate) const PRESENT: u8 = b'p';
pub(crate) const QUEUED: u8 = b'q';
pub(crate) const ELEMENT: u8 = b'r';
pub(crate) const STATE: u8 = b's';
/// The inverted size of a key with collections, and the row of its state.
pub(crate) const SIZE: u8 = b'u';
/// A key with runs that wait for an operator or another program. The value is their number.
pub(crate) const STUCK: u8 = b'v';
pub(crate) const RUNS: u8 = b'w';
/// A time, and the row that expires then.
pub(crate) const EXPIRY: u8 = b'x';
/// A backup stops before this kind.
pub(crate) const CALL_RECEIPT: u8 = b'z';
/// The rows of a whole group that no backup has. See [`super::archive`].
pub(crate) const ARCHIVE: &[u8] = b"{a";
pub(crate) const CUT: &[u8] = b"{c";
pub(crate) const STANDBY: &[u8] = b"{s";
pub(crate) const CLOSED: &[u8] = b"{x";
/// See [`super::indexes`].
pub(crate) const DERIVED: u8 = b'~';

/// The kinds in backups that need [`super::placement::COLLECTIONS_FEATURE`].
pub(crate) const LATER_KINDS: [u8; 9] =
    [GARBAGE, COLLECTIONS, QUEUE, PRESENT, QUEUED, ELEMENT, SIZE, STUCK, RUNS];

const TIME_BYTES: usize = 8;
const ID_BYTES: usize = 16;

/// The collections of a key that have rows.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Collections {
    /// In ascending order.
    pub(crate) ids: Vec<u64>,
    /// The size in its row of the kind [`SIZE`], if it has one.
    pub(crate) listed_bytes: Option<u64>,
}

impl Wire for Collections {}

/// The name of an entity, a zero byte, and a key. Each call asks for the parts many times, so they are found once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Address {
    text: Arc<str>,
    name_bytes: usize,
}

/// The encoding is released: it is that of a [`Blob`].
impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.bytes())
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Blob::deserialize(deserializer)?;
        Self::parse(&bytes).ok_or_else(|| serde::de::Error::custom("this is no address of an entity's key"))
    }
}

impl Address {
    pub(crate) fn new(entity: &str, key: &[u8]) -> Result<Self, EntityError> {
        let Some(key) = std::str::from_utf8(key).ok().filter(|key| !key.is_empty()) else {
            return Err(EntityError::Wrong("a key is a text that is not empty".to_owned()));
        };
        EntityError::limit("bytes in a key", key.len(), KEY_BYTES_MAX)?;

        // An operator can write any name, and it has to be split as it will be at the leader.
        let name_bytes = entity.bytes().position(|byte| byte == 0).unwrap_or(entity.len());
        Ok(Self { text: [entity, "\0", key].concat().into(), name_bytes })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let name_bytes = bytes.iter().position(|byte| *byte == 0)?;
        Some(Self { text: std::str::from_utf8(bytes).ok()?.into(), name_bytes })
    }

    fn bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Whose row this is; `None` for rows of the whole group.
    pub(crate) fn of_row(row: &[u8]) -> Option<Self> {
        let row = match row.split_first()? {
            (&(AT_ONCE | DUE | EXPIRY | SIZE), _) => timed(row)?.1,
            (&FAILING, rest) => rest,
            _ => row,
        };
        let address = match row.split_first()? {
            (&(STATE | NEWEST_EVENT | COLLECTIONS | STUCK | RUNS), rest) => rest,
            (&MESSAGE_RECEIPT, rest) => rest.get(ID_BYTES..)?,
            (&(EVENT | JOB | NAMED_RECEIPT | GARBAGE | QUEUE | PRESENT | QUEUED | ELEMENT), rest) => {
                let (length, rest) = rest.split_first_chunk()?;
                rest.get(..usize::from(u16::from_be_bytes(*length)))?
            }
            _ => return None,
        };
        Self::parse(address)
    }

    pub(crate) fn parts(&self) -> (&str, &str) {
        (self.entity(), self.key())
    }

    pub(crate) fn entity(&self) -> &str {
        &self.text[..self.name_bytes]
    }

    pub(crate) fn key(&self) -> &str {
        &self.text[self.name_bytes + 1..]
    }

    pub(crate) fn hash(&self) -> KeyHash {
        let (entity, key) = self.parts();
        KeyHash::of(entity, key.as_bytes())
    }

    /// Names the key in the feed of changes. Equal ones only cause a needless read.
    pub(crate) fn short_hash(&self) -> u32 {
        xxhash_rust::xxh3::xxh3_64(self.bytes()) as u32
    }

    fn row(&self, kind: u8, rest: [&[u8]; 2]) -> Bytes {
        join(&[&[kind], &(self.text.len() as u16).to_be_bytes(), self.bytes(), rest[0], rest[1]])
    }

    pub(crate) fn state(&self) -> Bytes {
        join(&[&[STATE], self.bytes()])
    }

    pub(crate) fn runs(&self) -> Bytes {
        join(&[&[RUNS], self.bytes()])
    }

    pub(crate) fn stuck(&self) -> Bytes {
        join(&[&[STUCK], self.bytes()])
    }

    pub(crate) fn newest_event(&self) -> Bytes {
        join(&[&[NEWEST_EVENT], self.bytes()])
    }

    pub(crate) fn event(&self, id: u64) -> Bytes {
        self.row(EVENT, [&id.to_be_bytes(), &[]])
    }

    /// The state of a deleted key, for the guard of its events through this id.
    pub(crate) fn deleted_state(&self, through: u64) -> Bytes {
        self.row(EVENT, [&through.to_be_bytes(), b"s"])
    }

    pub(crate) fn present(&self, visitor: &str) -> Bytes {
        self.row(PRESENT, [visitor.as_bytes(), &[]])
    }

    pub(crate) fn timer(&self, name: &str) -> Bytes {
        self.row(JOB, [b"t", name.as_bytes()])
    }

    pub(crate) fn is_timer(row: &[u8]) -> bool {
        let [JOB, high, low, rest @ ..] = row else { return false };
        rest.get(usize::from(u16::from_be_bytes([*high, *low]))) == Some(&b't')
    }

    pub(crate) fn job(&self, job: &Job) -> Bytes {
        job.name().timer().map_or_else(|| self.message(job.id()), |name| self.timer(&name))
    }

    pub(crate) fn message(&self, id: CallId) -> Bytes {
        self.row(JOB, [b"m", &id.ordered()])
    }

    /// The queue of its messages to this key of this entity.
    pub(crate) fn queue(&self, entity: &str, key: &[u8]) -> Bytes {
        self.row(QUEUE, [&entity.to_owned().ordered(), &key.to_vec().ordered()])
    }

    pub(crate) fn collections(&self) -> Bytes {
        join(&[&[COLLECTIONS], self.bytes()])
    }

    pub(crate) fn element(&self, collection: u64, key: &[u8]) -> Bytes {
        self.row(ELEMENT, [&collection.to_be_bytes(), key])
    }

    /// How its rows of a kind begin that has many for each key.
    pub(crate) fn rows_of(&self, kind: u8) -> Bytes {
        self.row(kind, [&[], &[]])
    }

    pub(crate) fn garbage(&self, collection: u64) -> Bytes {
        self.row(GARBAGE, [&collection.to_be_bytes(), &[]])
    }

    /// The largest key has the first of these rows.
    pub(crate) fn size(&self, bytes: u64) -> Bytes {
        at_time(SIZE, !bytes, &self.state())
    }

    pub(crate) fn once_receipt(&self, name: &str) -> Bytes {
        self.row(NAMED_RECEIPT, [b"k", name.as_bytes()])
    }

    pub(crate) fn foreign_receipt(&self, id: CallId) -> Bytes {
        self.row(NAMED_RECEIPT, [b"m", &id.ordered()])
    }

    pub(crate) fn is_foreign_receipt(&self, row: &[u8]) -> bool {
        row.starts_with(&self.row(NAMED_RECEIPT, [b"m", &[]]))
    }

    /// The first row of the record of a call's writes to other keys.
    pub(crate) fn inner_calls(&self, digest: &[u8]) -> Bytes {
        self.row(NAMED_RECEIPT, [b"i", digest])
    }

    pub(crate) fn is_of_inner_calls(&self, row: &[u8]) -> bool {
        row.starts_with(&self.inner_calls(&[]))
    }

    /// How the rows of the key's past calls begin. See [`super::history`].
    pub(crate) fn past_calls(&self) -> Bytes {
        self.row(NAMED_RECEIPT, [b"c", &[]])
    }

    /// How the rows of its ended runs begin.
    pub(crate) fn ended_runs(&self) -> Bytes {
        self.row(NAMED_RECEIPT, [b"r", &[]])
    }

    /// The trace to which a job or a run belongs.
    pub(crate) fn trace_of(&self, job: CallId) -> Bytes {
        self.row(NAMED_RECEIPT, [b"t", &job.ordered()])
    }

    pub(crate) fn message_receipt(&self, id: CallId) -> Bytes {
        join(&[&[MESSAGE_RECEIPT], &id.ordered(), self.bytes()])
    }
}

pub(crate) fn join(parts: &[&[u8]]) -> Bytes {
    parts.concat().into()
}

pub(crate) fn queued(queue: &[u8], number: u64) -> Bytes {
    join(&[&[QUEUED], &queue[1..], &number.to_be_bytes()])
}

pub(crate) fn call_receipt(id: CallId) -> Bytes {
    join(&[&[CALL_RECEIPT], &id.ordered()])
}

/// The id in the row of a call's or a message's receipt.
pub(crate) fn id_of(receipt: &[u8]) -> Option<CallId> {
    CallId::take(&mut receipt.get(1..)?)
}

/// How the states of an entity begin whose keys have this prefix.
pub(crate) fn states(entity: &str, prefix: &str) -> Bytes {
    of_keys(STATE, entity, prefix)
}

/// The same for any kind that has one row for a key.
pub(crate) fn of_keys(kind: u8, entity: &str, prefix: &str) -> Bytes {
    join(&[&[kind], entity.as_bytes(), &[0], prefix.as_bytes()])
}

/// The states of the entities whose names follow this one.
pub(crate) fn states_after(entity: &str) -> KeyRange {
    between(join(&[&[STATE], entity.as_bytes(), &[1]]), join(&[&[STATE + 1]]))
}

pub(crate) fn at_time(kind: u8, time_ms: u64, row: &[u8]) -> Bytes {
    join(&[&[kind], &time_ms.to_be_bytes(), row])
}

/// The reverse of [`at_time`].
pub(crate) fn timed(row: &[u8]) -> Option<(u64, &[u8])> {
    let (time, rest) = row.get(1..)?.split_first_chunk::<TIME_BYTES>()?;
    Some((u64::from_be_bytes(*time), rest))
}

/// The rows by which a job is found.
pub(crate) fn indexes_of(row: &[u8], job: &Job) -> impl Iterator<Item = Bytes> + use<> {
    // Only a run that waits has had an attempt without an error.
    let kind = if job.is_timer() || job.error().is_some() || job.attempts() > 0 { DUE } else { AT_ONCE };
    let due = job.due_ms().map(|due_ms| at_time(kind, due_ms, row));
    due.into_iter().chain(job.error().map(|_| join(&[&[FAILING], row])))
}

pub(crate) fn between(first: Bytes, end: Bytes) -> KeyRange {
    KeyRange { start: Bound::Included(first), end: Bound::Excluded(end) }
}

/// The rows of a backup, from `first` on.
pub(crate) fn backed_up(first: Bytes) -> KeyRange {
    between(first.max(Bytes::from_static(&[AT_ONCE])), Bytes::from_static(&[CALL_RECEIPT]))
}

pub(crate) fn is_backed_up(row: &[u8]) -> bool {
    row.first().is_some_and(|kind| (AT_ONCE..CALL_RECEIPT).contains(kind)) && row != [HORIZON, CALL_RECEIPT]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_name_their_key() {
        let address = Address::new("rooms", "a\0é".as_bytes()).unwrap();
        let id = CallId::default();
        let timer = address.timer("idle");
        let rows = [
            address.state(),
            address.event(7),
            address.collections(),
            address.element(1, b"k"),
            address.garbage(1),
            address.size(9),
            address.runs(),
            address.stuck(),
            address.present("ann"),
            address.queue("a", b"b"),
            queued(&address.queue("a", b"b"), 3),
            address.message_receipt(id),
            address.foreign_receipt(id),
            at_time(DUE, 5, &timer),
            at_time(EXPIRY, 5, &address.newest_event()),
            join(&[&[FAILING], &timer]),
        ];

        assert_eq!((address.entity(), address.key()), ("rooms", "a\0é"));
        assert!(rows.iter().all(|row| Address::of_row(row).as_ref() == Some(&address)));
        assert!(rows.iter().all(|row| backed_up(Bytes::new()).contains(row)));
        assert_eq!(Address::of_row(&call_receipt(id)), None);
    }

    #[test]
    fn an_address_is_encoded_as_its_bytes() {
        use ringwork_core::wire::codec::{decode, encode};

        let encoded = |bytes: &[u8]| encode(&Blob::from(bytes)).unwrap();
        let address = Address::new("rooms", "é\0a".as_bytes()).unwrap();
        assert_eq!(encode(&address).unwrap(), encoded("rooms\0é\0a".as_bytes()));
        assert_eq!(decode::<Address>(&encode(&address).unwrap()).unwrap().parts(), ("rooms", "é\0a"));

        for wrong in [&b"rooms"[..], b"rooms\0\xff"] {
            assert!(decode::<Address>(&encoded(wrong)).is_err());
        }
    }
}
