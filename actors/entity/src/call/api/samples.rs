//! Compares a type with that of another program, without knowing the other one.
//!
//! The running program makes up values of its type. The new program must read each of them, and write it back so that
//! the running one finds the same in it. So an added field or variant passes, and a removed or changed one does not.

use crate::call::api::collection::scope::{Access, Pass};
use crate::call::api::entity::Value as Stored;
use crate::call::api::state::tree::{name_of, packed, parse};
use crate::call::api::{inspect, state};
use crate::call::wire::encoding::{NAMED_PREFIX, named};
use crate::error::{EntityError, panic_text};
use crate::store::rows::Address;
use crate::store::view::View;
use ringwork_core::internal::value;
use ringwork_core::internal::value::sampler::{self, Sampler};
use ringwork_core::module::call_id::CallId;
use ringwork_server::command::effects::EffectType;
use rmpv::Value;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// All samples of one type together.
const SAMPLED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The fields of one type that are also tried with an empty value.
const EMPTIED_FIELDS_MAX: usize = 256;

/// A value, as a program writes it.
#[derive(Default, PartialEq)]
pub(crate) struct Sample {
    /// With the elements of its collections in their places.
    pub(crate) encoded: Vec<u8>,
    /// With their handles instead, which tell the order of a map's keys. `None` if that is the same.
    pub(crate) stored: Option<Vec<u8>>,
}

type Written = Result<Sample, String>;

/// A type that programs send to each other, or store.
#[derive(Clone, Copy)]
pub(crate) enum Sampled {
    /// A state, arguments or a reply.
    OfEntity {
        make: fn(&mut Sampler, &Rc<Access>) -> Written,
        /// Without an access it only reads, and returns an empty sample.
        rewrite: fn(&[u8], Option<&Rc<Access>>) -> Written,
    },
    Effect(EffectType),
}

/// How a program writes a sample back, if not as it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// The field is gone.
    Removed,
    /// It is gone, and its struct has a new field.
    Renamed,
    /// It has another type or value.
    Altered,
    /// It has become a `Map` or a `Log`, or has ceased to be one.
    Moved,
    /// It is new, within an element of a plain list.
    AddedInList,
}

fn write(encode: &dyn Fn() -> Result<Vec<u8>, EntityError>, access: &Rc<Access>) -> Written {
    let encode_for = |pass| {
        let _pass = access.enter(pass);
        encode().map_err(|error| error.to_string())
    };
    let encoded = encode_for(Pass::Export)?;
    Ok(Sample { stored: Some(encode_for(Pass::Write)?).filter(|stored| *stored != encoded), encoded })
}

/// Runs an author's serde code as for a key that has no elements, and that nothing stores.
fn on_empty_key(view: &Rc<View>, code: impl FnOnce(&Rc<Access>) -> Written) -> Written {
    let address = Address::new("sample", b"sample").map_err(|error| error.to_string())?;
    let access = Access::new(view.clone(), address, CallId::default());
    let _pass = access.enter(Pass::Read);

    let written = catch_unwind(AssertUnwindSafe(|| code(&access)));
    written.unwrap_or_else(|panic| {
        Err(access.take_failure().map_or_else(|| panic_text(&*panic).to_owned(), |error| error.to_string()))
    })
}

/// Copies of a value, each with another of its fields emptied.
fn with_an_empty_field(tree: &Value) -> Box<dyn Iterator<Item = Value> + '_> {
    match tree {
        Value::Map(fields) => Box::new(fields.iter().enumerate().flat_map(move |(place, (_, value))| {
            let empty = match value {
                Value::Array(_) => Some(Value::Array(Vec::new())),
                Value::Map(_) => Some(Value::Map(Vec::new())),
                Value::String(_) => Some("".into()),
                Value::Integer(_) => Some(0.into()),
                Value::Boolean(_) => Some(false.into()),
                _ => None,
            };
            empty.into_iter().chain(with_an_empty_field(value)).map(move |value| {
                let mut fields = fields.clone();
                fields[place].1 = value;
                Value::Map(fields)
            })
        })),
        Value::Array(elements) => Box::new(
            elements
                .last()
                .into_iter()
                .flat_map(with_an_empty_field)
                .map(|last| Value::Array([&elements[..elements.len() - 1], &[last]].concat())),
        ),
        _ => Box::new(std::iter::empty()),
    }
}

impl Sampled {
    pub(crate) const fn of<T: Stored>() -> Self {
        Self::OfEntity {
            make: |sampler, access| {
                let value = T::deserialize(sampler).map_err(|error| error.to_string())?;
                write(&|| named(&value), access)
            },
            rewrite: |encoded, access| {
                let value = value::read::<T>(encoded)?;
                access.map_or_else(|| Ok(Sample::default()), |access| write(&|| named(&value), access))
            },
        }
    }

    /// Returns the samples, and whether they show all parts of the type.
    pub(crate) fn samples(&self, empty: &Rc<View>) -> (Vec<Sample>, bool) {
        let make = |sampler: &mut Sampler| {
            on_empty_key(empty, |access| match self {
                Self::OfEntity { make, .. } => make(sampler, access),
                Self::Effect(effect) => {
                    (effect.make)(sampler).map(|encoded| Sample { encoded, stored: None })
                }
            })
        };
        let (mut samples, is_complete) = sampler::collect(|sampler| make(sampler).ok());

        // A program can leave an empty field out, or refuse it.
        let first = samples.first().and_then(|sample| parse(&sample.encoded));
        for tree in first.iter().flat_map(with_an_empty_field).take(EMPTIED_FIELDS_MAX) {
            let emptied = Sample { encoded: [NAMED_PREFIX, &packed(&tree)].concat(), stored: None };
            samples.extend(self.rewrite(&emptied, empty).ok());
        }

        // A program must never differ from itself.
        let count = samples.len();
        let mut bytes = 0;
        samples.retain(|sample| {
            bytes += sample.bytes();
            bytes <= SAMPLED_BYTES_MAX
                && self.rewrite(sample, empty).is_ok_and(|again| sample.changes_to(&again).is_empty())
        });
        let has_all = samples.len() == count;
        (samples, is_complete && has_all)
    }

    pub(crate) fn rewrite(&self, sample: &Sample, empty: &Rc<View>) -> Written {
        let rewrite = |encoded: &[u8], has_elements: bool| {
            on_empty_key(empty, |access| match self {
                Self::OfEntity { rewrite, .. } => rewrite(encoded, has_elements.then_some(access)),
                Self::Effect(effect) => {
                    (effect.rewrite)(encoded).map(|encoded| Sample { encoded, stored: None })
                }
            })
        };

        // The handles name rows that do not exist, so that form cannot be written again.
        sample.stored.as_deref().map(|stored| rewrite(stored, false)).transpose()?;
        rewrite(&sample.encoded, true)
    }
}

impl Sample {
    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len() + self.stored.as_ref().map_or(0, Vec::len)
    }

    /// The paths of the fields that are a `Map` or a `Log`, with the levels of lists around their elements.
    fn collections(&self) -> BTreeMap<String, u8> {
        let handles = self.stored.iter().flat_map(|stored| inspect::collections(&state::shown(stored), ""));
        handles.map(|(path, handle)| (path, handle.exported_levels())).collect()
    }

    /// Each has the path of its field.
    pub(crate) fn changes_to(&self, rewritten: &Self) -> Vec<(Change, String)> {
        let mut comparison = Comparison { collections: self.collections(), changes: Vec::new() };
        if let Some((before, after)) = parse(&self.encoded).zip(parse(&rewritten.encoded)) {
            comparison.compare(&before, &after, "", false, 0);
        }

        // A collection that is only added or removed has not moved.
        let Comparison { collections, mut changes } = comparison;
        let has_field = |sample: &Self, path: &str| {
            state::shown(&sample.encoded).pointer(&format!("/{}", path.replace('.', "/"))).is_some()
        };
        let others = rewritten.collections();
        for path in collections.keys().chain(others.keys()) {
            let is_in_both = collections.contains_key(path) && others.contains_key(path);
            if !is_in_both && has_field(self, path) && has_field(rewritten, path) {
                changes.push((Change::Moved, path.clone()));
            }
        }
        changes
    }
}

struct Comparison {
    collections: BTreeMap<String, u8>,
    changes: Vec<(Change, String)>,
}

fn field<'a>(fields: &'a [(Value, Value)], name: &Value) -> Option<&'a Value> {
    fields.iter().find(|(other, _)| other == name).map(|(_, value)| value)
}

impl Comparison {
    /// `level` counts the lists since the last field.
    fn compare(&mut self, before: &Value, after: &Value, path: &str, is_in_list: bool, level: u8) {
        match (before, after) {
            (Value::Map(before), Value::Map(after)) => {
                let below =
                    |name| if path.is_empty() { name_of(name) } else { format!("{path}.{}", name_of(name)) };
                let added = after.iter().find(|(name, _)| field(before, name).is_none());

                for (name, value) in before {
                    match field(after, name) {
                        Some(rewritten) => self.compare(value, rewritten, &below(name), is_in_list, 0),
                        None if added.is_some() => self.changes.push((Change::Renamed, below(name))),
                        None => self.changes.push((Change::Removed, below(name))),
                    }
                }
                self.changes
                    .extend(added.filter(|_| is_in_list).map(|(name, _)| (Change::AddedInList, below(name))));
            }
            (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
                // The elements of a collection have keys or numbers, so they cannot be confused.
                let is_in_list =
                    is_in_list || self.collections.get(path).is_none_or(|levels| level >= *levels);
                before.iter().zip(after).for_each(|(before, after)| {
                    self.compare(before, after, path, is_in_list, level.saturating_add(1))
                });
            }
            // Bytes, and numbers of 128 bits, have two forms.
            (Value::Binary(_), Value::Array(_) | Value::Integer(_))
            | (Value::Array(_) | Value::Integer(_), Value::Binary(_)) => {}
            _ if before == after => {}
            _ => self.changes.push((Change::Altered, path.to_owned())),
        }
    }
}
