//! What the state of a key has in place of a collection.

use crate::call::api::state::HANDLE_PREFIX as PREFIX;
use memchr::memmem::Finder;
use std::fmt;
use std::ops::Range;
use std::sync::LazyLock;

const TEXT_BYTES_MAX: usize = 160;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    Map,
    Log,
}

impl Shape {
    pub(crate) fn name(self) -> &'static str {
        if self == Self::Map { "map" } else { "log" }
    }
}

/// It is written as a text, so it is the same in each format, and can be found without the type of the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Handle {
    pub(crate) shape: Shape,
    /// See [`crate::call::wire::fields::KeyType`]; 0 for a log.
    pub(crate) key_type: u64,
    /// A random number that its rows begin with; 0 while it has none.
    pub(crate) id: u64,
    /// The number of a log's first element.
    pub(crate) first: u64,
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// Rises with each call that changes an element. So within one history, equal states have equal elements.
    pub(crate) revision: u64,
    /// All elements have at least this version of the entity. One that has a higher version says so itself.
    pub(crate) version: u32,
    /// The program that has raised the version had no conversion of elements. It may have been forgotten.
    pub(crate) takes_late_conversion: bool,
    /// What converts its older elements. It stays with the collection if a method moves that to another field.
    pub(crate) conversion: Option<Assigned>,
}

/// Names a function with `#[convert(elements = …)]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Assigned {
    /// A hash of the field's name.
    pub(crate) field: u32,
    pub(crate) from: u32,
}

impl Assigned {
    pub(crate) fn of(field: &str, from: u32) -> Self {
        Self { field: xxhash_rust::xxh3::xxh3_64(field.as_bytes()) as u32, from }
    }
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            shape,
            key_type,
            id,
            first,
            count,
            bytes,
            revision,
            version,
            takes_late_conversion,
            conversion,
        } = self;
        write!(f, "{PREFIX}{} {key_type} {id} {first} {count} {bytes} {revision}", shape.name())?;

        // Earlier releases ignore these numbers.
        match conversion {
            Some(Assigned { field, from }) => write!(f, " {version} {field} {from}>"),
            None if *takes_late_conversion => write!(f, " {version} 0>"),
            None if *version > 1 => write!(f, " {version}>"),
            None => f.write_str(">"),
        }
    }
}

impl Handle {
    /// The levels of lists around an element in an export. A map is a list of pairs, unless its keys are texts.
    pub(crate) fn exported_levels(self) -> u8 {
        if self.shape == Shape::Map { 2 } else { 1 }
    }

    pub(crate) const fn empty(shape: Shape) -> Self {
        Self {
            shape,
            key_type: 0,
            id: 0,
            first: 0,
            count: 0,
            bytes: 0,
            revision: 0,
            version: 1,
            takes_late_conversion: false,
            conversion: None,
        }
    }

    /// The handle once all elements have this version.
    pub(crate) fn converted_to(self, version: u32) -> Self {
        Self { version, takes_late_conversion: false, conversion: None, ..self }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix(PREFIX)?.strip_suffix('>')?.split(' ');
        let name = words.next()?;
        let shape = [Shape::Map, Shape::Log].into_iter().find(|shape| shape.name() == name)?;

        let mut next = || words.next()?.parse::<u64>().ok();
        let [key_type, id, first, count, bytes, revision] =
            [next()?, next()?, next()?, next()?, next()?, next()?];
        let [version, field, from] = [(); 3].map(|()| next().map(|number| number as u32));
        let conversion = field.zip(from).map(|(field, from)| Assigned { field, from });

        Some(Self {
            shape,
            key_type,
            id,
            first,
            count,
            bytes,
            revision,
            version: version.unwrap_or(1),
            takes_late_conversion: field.is_some() && from.is_none(),
            conversion,
        })
    }

    /// The handles in an encoded state, with their places. A user's text can look like one, so only ids count that the
    /// key's list of collections has.
    pub(crate) fn find_in(state: &[u8]) -> impl Iterator<Item = (Range<usize>, Self)> {
        static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(PREFIX));
        FINDER.find_iter(state).filter_map(|start| {
            let end =
                start + 1 + state[start..].iter().take(TEXT_BYTES_MAX).position(|byte| *byte == b'>')?;
            Some((start..end, Self::parse(str::from_utf8(&state[start..end]).ok()?)?))
        })
    }
}
