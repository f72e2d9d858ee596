//! Updates of data types as clients ask for them, and as flat steps for a vnode. This module checks that an update fits
//! its data type and the limits.
//!
//! Everything in a set or map has a *path*: the names of the fields around it, each followed by its type. A member of a
//! set is a last name with the type 0. An enabled flag is a set with one empty member.

use super::{Value, sketch};
use crate::Blob;
use crate::command::PutRefusal;
use crate::condition::ConditionFailure;
use crate::content::Content;
use crate::kv::KvError;
use crate::limits::{KvInputError, MAP_DEPTH_MAX, UPDATE_BYTES_MAX, UPDATE_STEPS_MAX, quoted};
use crate::props::Datatype;
use ringwork_core::module::item::order::put_bytes;
use ringwork_core::wire::codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// [`crate::KvCommand`] is released and cannot gain variants. So a change travels as a write with a content type that
/// clients cannot use.
const CHANGE_CONTENT_TYPE: &str = "\0update";
/// The metadata entry of such a write if it is only for a small object.
const ONLY_FOR_SMALL: &str = "\0small";
/// The metadata entry with its [`Lookup`].
const LOOKUP: &str = "\0lookup";
/// The metadata entry that asks to keep the times of [`super::history`].
const WITH_HISTORY: &str = "\0h";
/// For more removals than this, reading the whole value costs less than looking them up.
const LOOKUPS_MAX: usize = 1000;
/// The type of a member in a path.
pub(super) const MEMBER: u8 = 0;

/// The type of a field of a map. The numbers are those in paths and in Riak's protocol buffers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum FieldType {
    /// A counter.
    Counter = 1,
    /// A set.
    Set = 2,
    /// Bytes, of which the last assignment counts.
    Register = 3,
    /// True or false. Of concurrent changes, enabling wins.
    Flag = 4,
    /// A map.
    Map = 5,
}

impl FieldType {
    /// All types.
    pub const ALL: [Self; 5] = [Self::Counter, Self::Set, Self::Register, Self::Flag, Self::Map];

    /// The type with this number.
    pub fn numbered(number: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|known| *known as i32 == number)
    }

    /// Its name in Riak.
    pub fn word(self) -> &'static str {
        ["counter", "set", "register", "flag", "map"][self as usize - 1]
    }
}

/// A field of a map. Fields of different types can have the same name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct Field {
    /// Its name.
    pub name: Blob,
    /// Its type.
    pub kind: FieldType,
}

impl Field {
    /// The field with this name and type.
    pub fn new(name: impl Into<Blob>, kind: FieldType) -> Self {
        Self { name: name.into(), kind }
    }
}

/// An update of a data type, or of a field of a map. Its removals come before its additions.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Update {
    /// Adds to a counter; a negative amount subtracts.
    Increment(i64),
    /// Changes the members of a set. A grow-only set and a HyperLogLog take no removals.
    Members {
        /// The members to add.
        add: Vec<Blob>,
        /// The members to remove.
        remove: Vec<Blob>,
    },
    /// Changes the fields of a map.
    Fields {
        /// The fields to change. Missing ones are created.
        update: Vec<(Field, Update)>,
        /// The fields to remove.
        remove: Vec<Field>,
    },
    /// Sets a register.
    Assign(Blob),
    /// Enables or disables a flag.
    Flag(bool),
}

impl Update {
    /// The type of the fields that it fits.
    pub fn kind(&self) -> FieldType {
        match self {
            Self::Increment(_) => FieldType::Counter,
            Self::Members { .. } => FieldType::Set,
            Self::Fields { .. } => FieldType::Map,
            Self::Assign(_) => FieldType::Register,
            Self::Flag(_) => FieldType::Flag,
        }
    }

    /// The first member or field that it removes and that `value` does not have.
    pub fn missing_in(&self, value: Option<&Value>) -> Option<Blob> {
        match self {
            Self::Members { remove, add } => {
                let members = if let Some(Value::Set(members)) = value { members.as_slice() } else { &[] };
                let added: std::collections::BTreeSet<&Blob> = add.iter().collect();
                let is_missing =
                    |member: &&Blob| members.binary_search(member).is_err() && !added.contains(member);
                remove.iter().find(is_missing).cloned()
            }
            Self::Fields { update, remove } => {
                let fields = if let Some(Value::Map(fields)) = value { fields.as_slice() } else { &[] };
                let get =
                    |field: &Field| Some(&fields[fields.binary_search_by(|(of, _)| of.cmp(field)).ok()?].1);
                let missing =
                    remove.iter().find(|field| get(field).is_none()).map(|field| field.name.clone());
                missing.or_else(|| update.iter().find_map(|(field, update)| update.missing_in(get(field))))
            }
            _ => None,
        }
    }
}

/// What a step writes at its path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Addition {
    /// A member, or a field that may be empty.
    Exists,
    Assign(Blob),
    Increment(i64),
}

/// The steps that change a set or map.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct EntrySteps {
    /// Each also removes the paths that begin with it.
    pub(super) removals: Vec<Blob>,
    pub(super) additions: BTreeMap<Blob, Addition>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Steps {
    Entries(EntrySteps),
    Hashes { precision: u8, hashes: Vec<u64> },
}

/// A checked update of a set, a map or a HyperLogLog.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    pub(super) datatype: Datatype,
    pub(super) steps: Steps,
}

/// What a vnode does with the members that a change removes. It looks them up, without reading all of a large value.
/// All nodes need the feature `member-lookups`.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Lookup {
    /// It removes them.
    Remove,
    /// The same, but it refuses with [`Self::ABSENT`] or [`Self::UNSEEN`] if that holds for one of them.
    RemovePresent,
    /// It changes nothing, and refuses with [`Self::PRESENT`] or [`Self::ABSENT`].
    Test,
}

impl Lookup {
    /// A member is not there.
    pub const ABSENT: PutRefusal = PutRefusal::Condition(ConditionFailure::Match);
    /// A member is there, but only by additions that the context does not cover.
    pub const UNSEEN: PutRefusal = PutRefusal::Condition(ConditionFailure::Modified);
    /// All members are there.
    pub const PRESENT: PutRefusal = PutRefusal::Condition(ConditionFailure::NoneMatch);

    fn word(self) -> &'static str {
        ["remove", "present", "test"][self as usize]
    }

    /// Asks for it in the content of a change.
    pub fn ask_in(self, content: &mut Content) {
        content.metadata.insert(LOOKUP.to_owned(), self.word().to_owned());
        if self == Self::Test {
            // An earlier release would remove the member. With one byte more, it cannot read the change.
            content.value = [&*content.value, &[0]].concat().into();
        }
    }

    pub(super) fn in_content(content: &Content) -> Option<Self> {
        let word = content.metadata.get(LOOKUP)?;
        [Self::Remove, Self::RemovePresent, Self::Test].into_iter().find(|known| known.word() == word)
    }
}

fn wrong(why: impl Into<String>) -> KvInputError {
    KvInputError::Update(why.into())
}

fn too_large() -> KvInputError {
    wrong(format!(
        "an update changes at most {UPDATE_STEPS_MAX} members and fields with {UPDATE_BYTES_MAX} bytes; split it"
    ))
}

impl Change {
    /// Checks an update. `hll_precision` is the property of the bucket.
    pub fn new(datatype: Datatype, update: &Update, hll_precision: u64) -> Result<Self, KvInputError> {
        let steps = match (datatype, update) {
            (Datatype::GrowOnlySet | Datatype::HyperLogLog, Update::Members { remove, .. })
                if !remove.is_empty() =>
            {
                return Err(wrong(format!("nothing can be removed from a {}", datatype.word())));
            }
            (Datatype::HyperLogLog, Update::Members { add, .. }) if add.len() > UPDATE_STEPS_MAX => {
                return Err(too_large());
            }
            (Datatype::HyperLogLog, Update::Members { add, .. }) => {
                let hashes = add.iter().map(|member| sketch::hash(member)).collect();
                Steps::Hashes { precision: hll_precision.min(u8::MAX.into()) as u8, hashes }
            }
            (Datatype::Set | Datatype::GrowOnlySet, Update::Members { .. })
            | (Datatype::Map, Update::Fields { .. }) => {
                let mut flat = Flattening::default();
                flat.add(&[], update, 0)?;
                Steps::Entries(flat.steps)
            }
            _ => return Err(Self::mismatch(update.kind().word(), datatype)),
        };
        Ok(Self { datatype, steps })
    }

    /// The error for an update of another type. Riak's clients look for this text, with its two spaces.
    pub fn mismatch(word: &str, datatype: Datatype) -> KvInputError {
        wrong(format!("Operation type is `{word}` but  bucket type is `{}`.", datatype.word()))
    }

    /// Whether it removes anything.
    pub fn has_removals(&self) -> bool {
        matches!(&self.steps, Steps::Entries(steps) if !steps.removals.is_empty())
    }

    /// A change for [`Lookup::Test`] in a set or a grow-only set.
    #[doc(hidden)]
    pub fn test(datatype: Datatype, member: &[u8]) -> Result<Self, KvInputError> {
        let removal = Update::Members { add: Vec::new(), remove: vec![member.into()] };
        Ok(Self { datatype, ..Self::new(Datatype::Set, &removal, 0)? })
    }

    /// The number of members that it removes, if it is suited for a [`Lookup`].
    #[doc(hidden)]
    pub fn lookups(&self) -> Option<usize> {
        let removals = self.removals();
        let are_members = removals.iter().all(|path| path.last() == Some(&MEMBER));
        Some(removals.len()).filter(|count| are_members && (1..=LOOKUPS_MAX).contains(count))
    }

    pub(super) fn removals(&self) -> &[Blob] {
        if let Steps::Entries(steps) = &self.steps { &steps.removals } else { &[] }
    }

    /// About how much it adds to the state at most, if it can leave the parts alone.
    pub(super) fn added_bytes(&self, lookup: Option<Lookup>) -> Option<usize> {
        const ENTRY_BYTES_MAX: usize = 64;
        let Steps::Entries(EntrySteps { removals, additions }) = &self.steps else { return None };
        let leaves_parts = additions.values().all(|addition| *addition == Addition::Exists)
            && (removals.is_empty() || lookup.and(self.lookups()).is_some());
        leaves_parts.then(|| additions.keys().chain(removals).map(|path| path.len() + ENTRY_BYTES_MAX).sum())
    }

    /// Whether it sets a register.
    pub fn has_assignments(&self) -> bool {
        let assigns = |addition| matches!(addition, &Addition::Assign(_));
        matches!(&self.steps, Steps::Entries(steps) if steps.additions.values().any(assigns))
    }

    /// The content of the write that carries it to a vnode.
    pub fn to_content(&self) -> Result<Content, KvInputError> {
        let bytes = codec::encode(self).map_err(|_| too_large())?;
        Ok(Content { content_type: CHANGE_CONTENT_TYPE.to_owned(), ..Content::of(bytes) })
    }

    /// Marks the content of a change that can leave the parts alone. If the object has parts, the reply is then
    /// [`crate::PutReply::Behind`]. Such changes are cheap only as long as one replica does them all.
    #[doc(hidden)]
    pub fn mark_only_for_small(&self, content: &mut Content) -> bool {
        self.added_bytes(Lookup::in_content(content))
            .map(|_| content.metadata.insert(ONLY_FOR_SMALL.to_owned(), String::new()))
            .is_some()
    }

    pub(super) fn is_only_for_small(content: &Content) -> bool {
        content.metadata.contains_key(ONLY_FOR_SMALL)
    }

    /// Asks to keep the times that undelete and rollback need. Earlier releases would show them to readers.
    #[doc(hidden)]
    pub fn ask_for_history(content: &mut Content) {
        content.metadata.insert(WITH_HISTORY.to_owned(), String::new());
    }

    pub(super) fn wants_history(content: &Content) -> bool {
        content.metadata.contains_key(WITH_HISTORY)
    }

    pub(crate) fn in_content(content: &Content) -> Option<Result<Self, KvError>> {
        let decode = || {
            let extra_bytes = usize::from(Lookup::in_content(content) == Some(Lookup::Test));
            codec::decode(&content.value[..content.value.len().saturating_sub(extra_bytes)])
                .map_err(|error| KvError::Unreadable(error.to_string()))
        };
        (content.content_type == CHANGE_CONTENT_TYPE).then(decode)
    }
}

#[derive(Default)]
struct Flattening {
    steps: EntrySteps,
    count: usize,
    bytes: usize,
}

impl Flattening {
    fn path(&mut self, parent: &[u8], name: &[u8], kind: u8) -> Result<Blob, KvInputError> {
        (self.count, self.bytes) = (self.count + 1, self.bytes + parent.len() + name.len());
        if self.count > UPDATE_STEPS_MAX || self.bytes > UPDATE_BYTES_MAX {
            return Err(too_large());
        }

        let mut path = parent.to_vec();
        put_bytes(name, &mut path);
        path.push(kind);
        Ok(path.into())
    }

    fn add_members(&mut self, path: &[u8], add: &[Blob], remove: &[Blob]) -> Result<(), KvInputError> {
        for member in remove {
            let path = self.path(path, member, MEMBER)?;
            self.steps.removals.push(path);
        }
        for member in add {
            let path = self.path(path, member, MEMBER)?;
            self.steps.additions.insert(path, Addition::Exists);
        }
        Ok(())
    }

    /// Adds the steps of an update of the field at `path`, which has `depth` maps around it.
    fn add(&mut self, path: &[u8], update: &Update, depth: usize) -> Result<(), KvInputError> {
        if depth > MAP_DEPTH_MAX {
            return Err(wrong(format!("maps can be nested {MAP_DEPTH_MAX} deep")));
        }

        let additions_before = self.steps.additions.len();
        match update {
            Update::Members { add, remove } => self.add_members(path, add, remove)?,
            Update::Flag(true) => self.add_members(path, &[Blob::default()], &[])?,
            Update::Flag(false) => self.add_members(path, &[], &[Blob::default()])?,
            Update::Assign(value) => {
                self.bytes += value.len();
                self.steps.additions.insert(path.into(), Addition::Assign(value.clone()));
            }
            Update::Increment(amount) => {
                if let Addition::Increment(sum) =
                    self.steps.additions.entry(path.into()).or_insert(Addition::Increment(0))
                {
                    *sum = sum.checked_add(*amount).ok_or_else(|| wrong("the increments exceed 64 bits"))?;
                }
            }
            Update::Fields { update, remove } => {
                for field in remove {
                    let path = self.path(path, &field.name, field.kind as u8)?;
                    self.steps.removals.push(path);
                }
                for (field, update) in update {
                    if field.kind != update.kind() {
                        let (name, kind) = (quoted(&*field.name), field.kind.word());
                        return Err(wrong(format!(
                            "the {kind} {name} takes no update of a {}",
                            update.kind().word()
                        )));
                    }
                    let path = self.path(path, &field.name, field.kind as u8)?;
                    self.add(&path, update, depth + 1)?;
                }
            }
        }

        // A field exists as long as anything in it does. An update that adds nothing must still leave the field.
        if depth > 0 && self.steps.additions.len() == additions_before {
            self.steps.additions.entry(path.into()).or_insert(Addition::Exists);
        }
        if self.bytes > UPDATE_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }
}
