//! Compares a type with that of another program, without knowing the other one.
//!
//! The running program makes up values of its type. The new program must read each of them, and write it back so that
//! the running one finds the same in it. So an added field or variant passes, and a removed or changed one does not.

use crate::call::api::collection::scope::{Access, Pass};
use crate::call::api::entity::Value as Stored;
use crate::call::api::state::sampler::{self, Sampler};
use crate::call::api::state::tree::{name_of, parse};
use crate::call::api::{inspect, state};
use crate::call::wire::encoding::named;
use crate::error::{EntityError, panic_text};
use crate::store::rows::Address;
use crate::store::view::View;
use ringwork_core::internal::value;
use ringwork_core::module::call_id::CallId;
use rmpv::Value;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// All samples of one type together.
pub(crate) const SAMPLED_BYTES_MAX: usize = 256 * 1024;

/// A value, as a program writes it.
pub(crate) struct Sample {
    /// With the elements of its collections in their places.
    pub(crate) encoded: Vec<u8>,
    /// The paths of the fields that are a `Map` or a `Log`.
    pub(crate) collections: Vec<String>,
}

type Written = Result<Sample, String>;

/// The type of a state, of arguments or of a reply.
#[derive(Clone, Copy)]
pub(crate) struct Sampled {
    make: fn(&mut Sampler, &Rc<Access>) -> Written,
    rewrite: fn(&[u8], &Rc<Access>) -> Written,
}

/// How a program writes a sample back, if not with the same content. Each has the path of a field.
#[derive(PartialEq, Debug)]
pub(crate) enum Change {
    /// It is gone, and its struct has a new field.
    Renamed(String),
    /// It has another type or value.
    Altered(String),
    /// It has become a `Map` or a `Log`, or has ceased to be one.
    Moved(String),
}

fn write(encode: &dyn Fn() -> Result<Vec<u8>, EntityError>, access: &Rc<Access>) -> Written {
    let encode_for = |pass| {
        let _pass = access.enter(pass);
        encode().map_err(|error| error.to_string())
    };
    let encoded = encode_for(Pass::Export)?;
    let handles = inspect::collections(&state::shown(&encode_for(Pass::Write)?), "");
    Ok(Sample { encoded, collections: handles.into_iter().map(|(path, _)| path).collect() })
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

impl Sampled {
    pub(crate) const fn of<T: Stored>() -> Self {
        Self {
            make: |sampler, access| {
                let value = T::deserialize(sampler).map_err(|error| error.to_string())?;
                write(&|| named(&value), access)
            },
            rewrite: |encoded, access| {
                let value = value::read::<T>(encoded)?;
                write(&|| named(&value), access)
            },
        }
    }

    /// Only those that this program itself writes back unchanged, so that it never differs from itself.
    pub(crate) fn samples(&self, empty: &Rc<View>) -> Vec<Sample> {
        let mut samples = sampler::collect(|sampler| on_empty_key(empty, |it| (self.make)(sampler, it)).ok());
        let mut bytes = 0;
        samples.retain(|sample| {
            bytes += sample.encoded.len();
            bytes <= SAMPLED_BYTES_MAX
                && self.rewrite(&sample.encoded, empty).is_ok_and(|again| sample.change_to(&again).is_none())
        });
        samples
    }

    pub(crate) fn rewrite(&self, encoded: &[u8], empty: &Rc<View>) -> Written {
        on_empty_key(empty, |access| (self.rewrite)(encoded, access))
    }
}

impl Sample {
    /// A field that is only added, or only removed, is no change. Whether the other program needs it, it must say.
    pub(crate) fn change_to(&self, rewritten: &Self) -> Option<Change> {
        let trees = parse(&self.encoded).zip(parse(&rewritten.encoded));
        let change = trees.and_then(|(before, after)| compare(&before, &after, ""));

        let lacking = |of: &Self, other: &Self| {
            of.collections.iter().find(|it| !other.collections.contains(it)).cloned()
        };
        change.or_else(|| lacking(rewritten, self).or_else(|| lacking(self, rewritten)).map(Change::Moved))
    }
}

fn field<'a>(fields: &'a [(Value, Value)], name: &Value) -> Option<&'a Value> {
    fields.iter().find(|(other, _)| other == name).map(|(_, value)| value)
}

fn compare(before: &Value, after: &Value, path: &str) -> Option<Change> {
    match (before, after) {
        (Value::Map(before), Value::Map(after)) => {
            let has_new_field = after.iter().any(|(name, _)| field(before, name).is_none());
            before.iter().find_map(|(name, value)| {
                let path = if path.is_empty() { name_of(name) } else { format!("{path}.{}", name_of(name)) };
                match field(after, name) {
                    Some(rewritten) => compare(value, rewritten, &path),
                    None => has_new_field.then_some(Change::Renamed(path)),
                }
            })
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            before.iter().zip(after).find_map(|(before, after)| compare(before, after, path))
        }
        // Bytes, and numbers of 128 bits, have two forms.
        (Value::Binary(_), Value::Array(_) | Value::Integer(_))
        | (Value::Array(_) | Value::Integer(_), Value::Binary(_)) => None,
        _ => (before != after).then(|| Change::Altered(path.to_owned())),
    }
}
