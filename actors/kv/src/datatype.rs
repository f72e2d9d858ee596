//! Riak's data types: counters, sets, grow-only sets, maps and HyperLogLogs. A data type is an ordinary object whose
//! value is its whole state. An update joins the siblings, changes the result and replaces them with it. A read joins
//! them, too. So replication, repair and backup need not know about data types.
//!
//! Reading order: `update` (what clients ask for), `entries` (the state of sets and maps), `sketch` (that of a
//! HyperLogLog), `json`. Counters are those of [`crate::counter`].

mod entries;
mod json;
mod sketch;
mod update;

pub use update::{Change, Field, FieldType, Update};

use crate::Blob;
use crate::command::{Put, PutRefusal, PutReply};
use crate::content::Content;
use crate::counter::{COUNTER_CONTENT_TYPE, Counter};
use crate::kv::{Kv, KvError};
use crate::limits::OBJECT_BYTES_MAX;
use crate::object::{Conflicts, KvItem, Object};
use crate::operation::{Operation, OperationKey, Remembered};
use crate::props::Datatype;
use entries::{Entries, Writer};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::vnode::Turn;
use ringwork_core::mutant::{Mutant, planted};
use sketch::Sketch;
use update::Steps;

/// The value of a data type, or of a field of a map.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Value {
    /// The sum of a counter.
    Counter(i128),
    /// The members of a set, in ascending order.
    Set(Vec<Blob>),
    /// The fields of a map, in ascending order.
    Map(Vec<(Field, Value)>),
    /// The last value of a register.
    Register(Blob),
    /// Whether a flag is enabled.
    Flag(bool),
    /// The number of distinct members that a HyperLogLog estimates.
    Estimate(u64),
}

/// The error for an object with a value that is not of its bucket's data type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the object has a value that is no {}; delete it first", .0.word())]
pub struct OtherValue(Datatype);

impl OtherValue {
    /// The error in a bucket with this data type.
    pub fn of(datatype: Datatype) -> Self {
        Self(datatype)
    }
}

impl Datatype {
    /// The content type of its values, as in Riak.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Counter => COUNTER_CONTENT_TYPE,
            Self::Set => "application/riak_set",
            Self::GrowOnlySet => "application/riak_gset",
            Self::Map => "application/riak_map",
            Self::HyperLogLog => "application/riak_hll",
        }
    }

    /// Whether a client needs the context of a read, to remove something.
    pub fn has_context(self) -> bool {
        matches!(self, Self::Set | Self::Map)
    }

    /// Whether its state refers to the history of its object, and so is valid in no other.
    pub fn has_entries(self) -> bool {
        matches!(self, Self::Set | Self::GrowOnlySet | Self::Map)
    }

    /// The data type of a value or tombstone of a set or map.
    pub(crate) fn with_entries(content: &Content) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|datatype| datatype.has_entries() && content.content_type == datatype.content_type())
    }

    /// Whether this is a state of the data type that is valid in any object.
    pub fn is_portable(self, content: &Content) -> bool {
        match self {
            Self::Counter => Counter::read(content).is_some(),
            Self::HyperLogLog => Sketch::of_content(content).is_some(),
            Self::Set | Self::GrowOnlySet | Self::Map => false,
        }
    }

    /// The value of an object as replicas have it, before [`Object::shown`]; `None` if it is dead.
    pub fn value_of(self, object: &Object) -> Result<Option<Value>, OtherValue> {
        if object.is_dead() {
            return Ok(None);
        }
        let value = match self {
            Self::Counter => {
                Counter::of(object).ok().flatten().map(|counter| Value::Counter(counter.value()))
            }
            Self::HyperLogLog => {
                Sketch::of(object).flatten().map(|sketch| Value::Estimate(sketch.estimate()))
            }
            Self::Set | Self::GrowOnlySet => Entries::of(object, self).and_then(|entries| entries.to_set()),
            Self::Map => Entries::of(object, self).and_then(|entries| entries.to_map()),
        };
        value.map(Some).ok_or(OtherValue(self))
    }
}

/// Makes the tombstone of a set or map say what it has removed. If an update is concurrent with the delete, only its
/// own additions stay.
pub(crate) fn note_deletion(tombstone: &mut Content, object: &Object, seen: &CausalContext) {
    if let Some(datatype) = object.siblings().find_map(|sibling| Datatype::with_entries(sibling.content)) {
        tombstone.content_type = datatype.content_type().to_owned();
        tombstone.value = Entries::default().to_bytes(&seen.meet(&object.context())).into();
    }
}

impl Kv {
    /// Updates a set, a map or a HyperLogLog. The refusal for another kind of value is [`PutRefusal::NoCounter`].
    pub(crate) fn update(
        &mut self,
        put: Put,
        change: &Change,
        operation: Operation,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        let Put { name, seen, read, return_object, .. } = put;
        let before = self.load(&name)?;
        let mut object = before.as_ref().map(|item| item.object.clone()).unwrap_or_default();
        read.iter().for_each(|read| object.join(read));
        let (shows, mut context) =
            ((Conflicts::Siblings, return_object, !object.is_dead()), object.context());

        let write = operation.key.map_or(operation.name, OperationKey::bits);
        let mut remembered = object.siblings().flat_map(|sibling| sibling.content.remembered());
        let is_done = remembered.any(|done| done.name() == write) && !planted(Mutant::UpdateTwice);
        drop(remembered);
        if is_done {
            if operation.again {
                object.keep_write(&operation);
            }
            return self.store(before, KvItem { name, object }, shows, turn);
        }
        if change.has_removals() && read.is_none() && !context.descends(&seen) {
            return Ok(PutReply::Behind);
        }

        let dot = turn.dot_unseen_by(&context);
        context.merge(&[dot].into_iter().collect());
        let state = match &change.steps {
            Steps::Hashes { precision, hashes } => {
                Sketch::of(&object).map(|sketch| Sketch::with(sketch, *precision, hashes).to_bytes())
            }
            Steps::Entries(steps) => Entries::of(&object, change.datatype).map(|entries| {
                entries.after(steps, &seen, Writer { dot, write, at: operation.at }).to_bytes(&context)
            }),
        };
        let Some(state) = state else { return Ok(PutReply::Refused(PutRefusal::NoCounter)) };

        // A set that joins have made too large can still shrink.
        let (bytes, max) = (state.len(), self.config.object_bytes_max.min(OBJECT_BYTES_MAX));
        if bytes > max && bytes > object.bytes() {
            return Ok(PutReply::Refused(PutRefusal::TooLarge { bytes, siblings: 1, max }));
        }

        let after = HybridTime(object.latest().0.saturating_add(1));
        let modified = turn.stamp_above(object.latest()).time.max(after).max(operation.at);
        let content_type = change.datatype.content_type().to_owned();
        let mut content = Content { content_type, modified, ..Content::of(state) };
        let own = operation.key.map_or_else(|| Remembered::request(&operation), Remembered::counted);
        content.remember(object.remembered(&context, modified).into_iter().chain([own]));
        if !object.put(content, &context, dot, Conflicts::Siblings) {
            return Err(KvError::NoNewDot(name));
        }
        self.store(before, KvItem { name, object }, shows, turn)
    }
}

#[cfg(test)]
mod tests;
