//! Riak's data types: counters, sets, grow-only sets, maps and HyperLogLogs. A data type is an ordinary object whose
//! value is its whole state. An update joins the siblings, changes the result and replaces them with it. A read joins
//! them, too. So replication, repair and backup need not know about data types. A large set or map is kept in `parts`:
//! an update that only adds or removes members leaves the older parts alone, and any other writes the whole state anew.
//!
//! Reading order: `update` (what clients ask for), `entries` (the state of sets and maps), `sketch` (that of a
//! HyperLogLog), `json`. Counters are those of [`crate::counter`].

mod entries;
pub(crate) mod history;
mod json;
pub(crate) mod recovery;
mod sketch;
mod update;

pub(crate) use entries::lookup::cut_part;
#[doc(hidden)]
pub use update::Lookup;
pub use update::{Change, Field, FieldType, Update};

use crate::Blob;
use crate::command::{Put, PutRefusal, PutReply};
use crate::content::Content;
use crate::counter::keyed::KeyedAdditions;
use crate::counter::{COUNTER_CONTENT_TYPE, Counter};
use crate::kv::{Kv, KvError, ReplyFlags};
use crate::limits::OBJECT_BYTES_MAX;
use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::operation::{Operation, OperationKey, Remembered};
use crate::parts::{self, StoredPart};
use crate::props::Datatype;
use entries::{Entries, Writer};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::ids::Dot;
use ringwork_core::knobs;
use ringwork_core::module::vnode::Turn;
use ringwork_core::mutant::{Mutant, planted};
use sketch::Sketch;
use update::Steps;

/// Entries become a part when they have this size. Each addition to a large set writes those that are in no part yet.
const PART_BYTES_MIN: usize = 4096;
/// The parts of a value are merged when there are this many. Each addition writes their ids.
const PARTS_MAX: usize = 32;
/// Writes can overtake each other. So those that follow a new part also send it, until they have added this much.
const RESENT_UNTIL_BYTES: usize = 512;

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
            Self::Counter => Counter::of(object).ok().map(|of| of.map(|sums| Value::Counter(sums.value()))),
            Self::HyperLogLog => {
                Sketch::of(object).map(|of| of.map(|sketch| Value::Estimate(sketch.estimate())))
            }
            Self::Set | Self::GrowOnlySet => Entries::of(object, self).and_then(|of| of.to_set()).map(Some),
            Self::Map => Entries::of(object, self).and_then(|of| of.to_map()).map(Some),
        };

        // A late copy of an update that the delete has covered leaves an empty value beside the tombstone.
        let is_left_over = |value: &Value| {
            object.has_removals() && [Value::Set(Vec::new()), Value::Map(Vec::new())].contains(value)
        };
        Ok(value.ok_or(OtherValue(self))?.filter(|value| !is_left_over(value)))
    }
}

/// The siblings of a counter or HyperLogLog as one value, if anything is left of them. The outer `None` means that the
/// object is something else.
pub fn joined_content(object: &Object) -> Option<Option<Content>> {
    let counter = Counter::of(object).ok().map(|of| of.map(|counter| counter.to_content()));
    let content_type = Datatype::HyperLogLog.content_type().to_owned();
    counter.or_else(|| {
        Some(Sketch::of(object)?.map(|sketch| Content { content_type, ..Content::of(sketch.to_bytes()) }))
    })
}

/// Makes the tombstone of a set, map or counter say what it has removed. If a replica that has not seen the delete does
/// an update, only that stays.
pub(crate) fn note_deletion(tombstone: &mut Content, object: &Object, seen: &CausalContext) {
    if let Some(datatype) = object.siblings().find_map(|sibling| Datatype::with_entries(sibling.content)) {
        tombstone.content_type = datatype.content_type().to_owned();
        tombstone.value = Entries::default().to_bytes(&seen.meet(&object.context())).into();
        return;
    }

    let covered =
        || object.siblings().filter(|sibling| seen.contains(sibling.dot)).map(|sibling| sibling.content);
    if let Ok(counter) = Counter::joined(covered())
        && counter != Counter::default()
    {
        let cleared = counter.cleared().to_content();
        (tombstone.content_type, tombstone.value) = (cleared.content_type, cleared.value);
        KeyedAdditions::of(covered()).store_in(tombstone);
    }
}

/// The value that an update can add to without its parts: the only one, of a set or map that has some and has room.
fn extensible<'a>(
    object: &'a Object,
    change: &Change,
    lookup: Option<Lookup>,
    bytes_max: usize,
) -> Option<&'a Content> {
    let only = object.siblings().next().filter(|_| object.len() == 1)?.content;
    let bytes = only.parts_bytes() + only.value.len() + change.added_bytes(lookup)?;
    let first_bytes = only.part_lengths().next()?;

    // Removals and repeated additions take room until the parts are merged, and each read pays for that.
    let has_room = bytes <= bytes_max.min(2 * first_bytes)
        && only.parts().count() < knobs::bound("parts of a set", PARTS_MAX);
    let is_suited = has_room || lookup == Some(Lookup::Test);
    (is_suited && Datatype::with_entries(only) == Some(change.datatype)).then_some(only)
}

/// A value whose parts stay as they are.
struct Extended {
    content: Content,
    /// What the parts have of the members that the update removes.
    found: Vec<Vec<u8>>,
}

impl Kv {
    /// Updates a set, a map or a HyperLogLog. The refusal for another kind of value is [`PutRefusal::NoCounter`]. With
    /// [`Put::read`], the other replicas get the whole object.
    pub(crate) fn update(
        &mut self,
        put: Put,
        change: &Change,
        operation: Operation,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        let Put { name, content, seen, read, return_object, .. } = put;
        let mut before = self.load_abridged(&name)?;
        let has_parts = |item: &KvItem| item.object.siblings().any(|of| of.content.parts_bytes() > 0);
        if Change::is_only_for_small(&content) && before.as_ref().is_some_and(has_parts) {
            return Ok(PutReply::Behind);
        }

        let max = self.config.object_bytes_max.min(OBJECT_BYTES_MAX);
        let extended = before.as_ref().filter(|_| read.is_none() && !operation.again);
        let lookup = Lookup::in_content(&content);
        let wants_history = Change::wants_history(&content);
        let extended = extended.and_then(|item| extensible(&item.object, change, lookup, max));
        let extended = extended.map(|content| self.look_up(&name, content, change)).transpose()?;
        if extended.is_none() {
            before = before.map(|item| parts::whole(&self.store, item)).transpose()?;
        }

        let mut object = before.as_ref().map(|item| item.object.clone()).unwrap_or_default();
        read.iter().for_each(|read| object.join(read));
        let (existed, context) = (!object.is_dead(), object.context());
        let write = operation.key.map_or(operation.name, OperationKey::bits);
        let is_done =
            object.siblings().flat_map(|of| of.content.remembered()).any(|done| done.name() == write);
        if is_done && !planted(Mutant::UpdateTwice) {
            if operation.again {
                object.keep_write(&operation);
            }
            return self.store_update(
                before,
                KvItem { name, object },
                ReplyFlags { return_object, existed },
                turn,
            );
        }
        self.check_first(&operation)?;
        if change.has_removals() && read.is_none() && !context.descends(&seen) {
            return Ok(PutReply::Behind);
        }

        let entries = match entries_before(&object, extended.as_ref(), change, &seen, lookup) {
            Ok(entries) => entries,
            Err(refusal) => return Ok(PutReply::Refused(refusal)),
        };
        let writer = Writer { dot: turn.dot_unseen_by(&context), write, at: operation.at };
        let Some(mut content) = updated(&object, entries, extended.as_ref(), change, &seen, writer) else {
            return Ok(PutReply::Refused(PutRefusal::NoCounter));
        };
        if wants_history {
            history::pass_on(&mut content, &object, change.datatype);
        }

        // A set that joins have made too large can still shrink.
        let bytes = content.parts_bytes() + content.value.len();
        if bytes > max && bytes > object.bytes() {
            return Ok(PutReply::Refused(PutRefusal::TooLarge { bytes, siblings: 1, max }));
        }

        // The time of the request, so that a late copy of it is not taken for later than a delete.
        content.modified = operation.at.max(object.latest().successor());
        let own = operation.key.map_or_else(|| Remembered::request(&operation), Remembered::counted);
        content.remember(object.remembered(&context, content.modified).into_iter().chain([own]));
        if !object.put(content, &context, writer.dot, Conflicts::Siblings) {
            return Err(KvError::NoNewDot(name));
        }
        self.store_update(before, KvItem { name, object }, ReplyFlags { return_object, existed }, turn)
    }

    fn look_up(&self, name: &ObjectName, content: &Content, change: &Change) -> Result<Extended, KvError> {
        let found = match change.removals() {
            [] => Vec::new(),
            paths => entries::lookup::find(&StoredPart::all_of(&self.store, name, content)?, paths)?,
        };
        Ok(Extended { content: content.clone(), found })
    }

    /// The object in the reply is whole, and not yet [`Object::shown`].
    fn store_update(
        &mut self,
        before: Option<KvItem>,
        mut after: KvItem,
        flags: ReplyFlags,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        // The first part has all that was there before, and is too large to be sent again.
        let has_new_part =
            |content: &Content| content.value.len() < RESENT_UNTIL_BYTES && content.parts().count() > 1;
        if after.object.siblings().all(|sibling| has_new_part(sibling.content)) {
            parts::read_newest(&self.store, &mut after, 1)?;
        }
        let object = flags.return_object.then(|| parts::whole(&self.store, after.clone())).transpose()?;

        let flags = ReplyFlags { return_object: false, ..flags };
        let mut reply = self.store(before, after, Conflicts::Siblings, flags, turn)?;
        if let PutReply::Stored(stored) = &mut reply {
            stored.object = object.map(|item| item.object);
        }
        Ok(reply)
    }
}

/// The entries that an update works on: all, or those outside the parts of `extended`. The latter already note what it
/// removes from the parts.
fn entries_before<'a>(
    object: &'a Object,
    extended: Option<&'a Extended>,
    change: &Change,
    seen: &CausalContext,
    lookup: Option<Lookup>,
) -> Result<Entries<'a>, PutRefusal> {
    let Steps::Entries(steps) = &change.steps else { return Ok(Entries::default()) };
    let check = |known: &Entries<'_>| match lookup {
        None | Some(Lookup::Remove) => Ok(()),
        _ if !known.has_all(steps, |_| true) => Err(Lookup::ABSENT),
        Some(Lookup::RemovePresent) if known.has_all(steps, |dot| seen.contains(dot)) => Ok(()),
        Some(Lookup::RemovePresent) => Err(Lookup::UNSEEN),
        Some(Lookup::Test) => Err(Lookup::PRESENT),
    };

    let Some(Extended { content, found }) = extended else {
        let all = Entries::of(object, change.datatype).ok_or(PutRefusal::NoCounter)?;
        return check(&all).map(|()| all.without_repeats());
    };

    let mut outside = Entries::outside_parts(content).ok_or(PutRefusal::NoCounter)?;
    if change.has_removals() {
        let known = outside.clone().with_found(found).ok_or(PutRefusal::NoCounter)?;
        check(&known)?;
        outside.note_removals(known, steps, seen);
    }
    Ok(outside)
}

/// The value after an update; `None` if the object has another kind of value. The parts of `extended` stay.
fn updated(
    object: &Object,
    entries: Entries<'_>,
    extended: Option<&Extended>,
    change: &Change,
    seen: &CausalContext,
    writer: Writer,
) -> Option<Content> {
    let mut context = object.context();
    context.merge(&[writer.dot].into_iter().collect());
    let state = match &change.steps {
        Steps::Hashes { precision, hashes } => {
            Sketch::with(Sketch::of(object)?, *precision, hashes).after_deletes_of(object).to_bytes()
        }
        Steps::Entries(steps) => entries.after(steps, seen, writer).to_bytes(&context),
    };

    let content_type = change.datatype.content_type().to_owned();
    let links = extended.map(|extended| extended.content.links.clone()).unwrap_or_default();
    let mut content = Content { content_type, links, ..Content::of(state) };
    if change.datatype.has_entries() {
        seal_if_large(&mut content, writer.dot, &context);
    }
    Some(content)
}

/// Moves the entries of a set or map into a new part, if there are enough.
fn seal_if_large(content: &mut Content, dot: Dot, context: &CausalContext) {
    if content.value.len() >= PART_BYTES_MIN {
        content.seal_part(dot);
        content.value = Entries::default().to_bytes(context).into();
    }
}

#[cfg(test)]
mod tests;
