//! Decodes a request from its code and its bytes. Decoding can take a hundred times as much memory as the bytes, so the
//! fields are counted first.

use super::Failure;
use super::messages::*;
use bytes::Bytes;
use prost::Message;
use ringwork_kv::limits::{
    DESCRIPTION_BYTES_MAX, ENTRIES_MAX, MAP_DEPTH_MAX, UPDATE_BYTES_MAX, UPDATE_STEPS_MAX,
};

const PUT: u8 = 11;
const JOB: u8 = 23;
const SEARCH: u8 = 27;
const PUT_SCHEMA: u8 = 60;
const UPDATE: u8 = 82;
/// The size of requests without values.
const SMALL_BYTES_MAX: usize = 64 * 1024;

/// A request.
#[derive(Debug)]
pub(super) enum Request {
    Ping,
    GetClientId,
    SetClientId(ClientId),
    GetServerInfo,
    Get(Get),
    Put(Box<Put>),
    Delete(Delete),
    ListBuckets(ListBuckets),
    ListKeys(ListKeys),
    GetBucket(Bucket),
    SetBucket(Box<SetBucket>),
    ResetBucket(Bucket),
    GetType(Box<BucketType>),
    SetType(Box<BucketType>),
    Job(Job),
    Query(Box<Query>),
    GetPreflist(GetPreflist),
    AddToCounter(AddToCounter),
    GetCounter(GetCounter),
    Fetch(Fetch),
    Update(Box<Update>),
    Search(Box<Search>),
    GetIndex(Named),
    PutIndex(PutIndex),
    DeleteIndex(Named),
    GetSchema(Named),
    PutSchema(OneSchema),
    Login(Login),
    StartTls,
}

/// The size of a request with this code.
pub(super) fn bytes_max(code: u8, object_bytes_max: usize) -> usize {
    match code {
        PUT => object_bytes_max + 2 * DESCRIPTION_BYTES_MAX,
        JOB | SEARCH | PUT_SCHEMA | UPDATE => UPDATE_BYTES_MAX,
        _ => SMALL_BYTES_MAX,
    }
}

/// Whether a request with this code is for one key.
pub(super) fn has_key(code: u8) -> bool {
    matches!(code, 9 | PUT | 13 | 50 | 52 | 80 | UPDATE)
}

/// The messages that have lists in them. Lists in all others are bounded by [`SMALL_BYTES_MAX`].
#[derive(Clone, Copy)]
enum Shape {
    Flat,
    Put,
    Update,
    Operation,
    Fields,
    FieldUpdate,
}

impl Shape {
    /// The shape of a field that is a message.
    fn of_field(self, tag: u64) -> Option<Self> {
        match (self, tag) {
            (Self::Put, 4) | (Self::Operation, 2 | 4 | 5) | (Self::FieldUpdate, 3) => Some(Self::Flat),
            (Self::Update, 5) => Some(Self::Operation),
            (Self::Operation, 3) | (Self::FieldUpdate, 6) => Some(Self::Fields),
            (Self::Fields, 2) => Some(Self::FieldUpdate),
            _ => None,
        }
    }

    /// Takes one from `room` for each field. Returns `None` if there are too many, or if the bytes are no message.
    fn count(self, mut bytes: &[u8], room: &mut usize, depth: usize) -> Option<()> {
        let number = |bytes: &mut &[u8]| prost::encoding::decode_varint(bytes).ok();
        while !bytes.is_empty() {
            *room = room.checked_sub(1)?;
            let key = number(&mut bytes)?;
            let length = match key & 7 {
                0 => number(&mut bytes).map(|_| 0)?,
                1 => 8,
                2 => usize::try_from(number(&mut bytes)?).ok()?,
                5 => 4,
                _ => return None,
            };

            let value;
            (value, bytes) = bytes.split_at_checked(length)?;
            if let Some(inner) = self.of_field(key >> 3) {
                inner.count(value, room, depth.checked_sub(1)?)?;
            }
        }
        Some(())
    }
}

fn read<M: Message + Default>(bytes: Bytes) -> Result<M, Failure> {
    M::decode(bytes).map_err(|error| Failure::invalid(error.to_string()))
}

impl Request {
    pub(super) fn decode(code: u8, bytes: Bytes) -> Result<Self, Failure> {
        let (shape, fields_max) = match code {
            PUT => (Shape::Put, 4 * ENTRIES_MAX),
            UPDATE => (Shape::Update, 4 * UPDATE_STEPS_MAX),
            _ => (Shape::Flat, ENTRIES_MAX),
        };
        let is_readable = shape.count(&bytes, &mut { fields_max }, 2 * MAP_DEPTH_MAX + 4).is_some();
        let bytes = || {
            let why = || {
                format!("the message is damaged, or has more than {fields_max} fields, or is nested too deep")
            };
            is_readable.then_some(bytes).ok_or_else(|| Failure::invalid(why()))
        };

        Ok(match code {
            1 => Self::Ping,
            3 => Self::GetClientId,
            5 => Self::SetClientId(read(bytes()?)?),
            7 => Self::GetServerInfo,
            9 => Self::Get(read(bytes()?)?),
            PUT => Self::Put(read(bytes()?)?),
            13 => Self::Delete(read(bytes()?)?),
            15 => Self::ListBuckets(read(bytes()?)?),
            17 => Self::ListKeys(read(bytes()?)?),
            19 => Self::GetBucket(read(bytes()?)?),
            21 => Self::SetBucket(read(bytes()?)?),
            JOB => Self::Job(read(bytes()?)?),
            25 => Self::Query(read(bytes()?)?),
            SEARCH => Self::Search(read(bytes()?)?),
            29 => Self::ResetBucket(read(bytes()?)?),
            31 => Self::GetType(read(bytes()?)?),
            32 => Self::SetType(read(bytes()?)?),
            33 => Self::GetPreflist(read(bytes()?)?),
            50 => Self::AddToCounter(read(bytes()?)?),
            52 => Self::GetCounter(read(bytes()?)?),
            54 => Self::GetIndex(read(bytes()?)?),
            56 => Self::PutIndex(read(bytes()?)?),
            57 => Self::DeleteIndex(read(bytes()?)?),
            58 => Self::GetSchema(read(bytes()?)?),
            PUT_SCHEMA => Self::PutSchema(read(bytes()?)?),
            80 => Self::Fetch(read(bytes()?)?),
            UPDATE => Self::Update(read(bytes()?)?),
            253 => Self::Login(read(bytes()?)?),
            255 => Self::StartTls,
            _ => return Err(Failure::invalid(format!("Unknown message code: {code}"))),
        })
    }

    /// Whether it is for one key.
    pub(super) fn is_keyed(&self) -> bool {
        matches!(self, Self::Put(_) | Self::Update(_)) || self.key().is_some()
    }

    /// The key, without its bucket; `None` also if the node is to generate one.
    pub(super) fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Get(Get { key, .. })
            | Self::Delete(Delete { key, .. })
            | Self::AddToCounter(AddToCounter { key, .. })
            | Self::GetCounter(GetCounter { key, .. })
            | Self::Fetch(Fetch { key, .. }) => Some(key),
            Self::Put(put) => put.key.as_ref().filter(|key| !key.is_empty()),
            Self::Update(update) => update.key.as_ref().filter(|key| !key.is_empty()),
            _ => None,
        }
    }

    /// A copy of a request that only reads one key.
    pub(super) fn copy_of_read(&self) -> Option<Self> {
        match self {
            Self::Get(get) => Some(Self::Get(get.clone())),
            Self::GetCounter(get) => Some(Self::GetCounter(get.clone())),
            Self::Fetch(fetch) => Some(Self::Fetch(fetch.clone())),
            _ => None,
        }
    }

    /// The HTTP method that would do the same, for the metrics.
    pub(super) fn verb(&self) -> &'static str {
        match self {
            Self::Put(_) | Self::SetBucket(_) | Self::SetType(_) | Self::PutIndex(_) | Self::PutSchema(_) => {
                "PUT"
            }
            Self::Delete(_) | Self::ResetBucket(_) | Self::DeleteIndex(_) => "DELETE",
            Self::Job(_) | Self::AddToCounter(_) | Self::Update(_) => "POST",
            _ => "GET",
        }
    }

    /// The module that serves it, for the metrics.
    pub(super) fn module(&self) -> &'static str {
        match self {
            Self::Search(_) | Self::GetSchema(_) | Self::PutSchema(_) => "search",
            Self::GetIndex(_) | Self::PutIndex(_) | Self::DeleteIndex(_) => "search",
            _ => "kv",
        }
    }
}
