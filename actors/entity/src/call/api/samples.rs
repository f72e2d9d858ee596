//! Compares a type with that of another program, without knowing the other one.
//!
//! The running program makes up values of its type. The new program must read each of them, and write it back so that
//! the running one finds the same in it. So an added field or variant passes, and a removed or changed one does not.

pub(crate) mod comparison;
mod fields;
pub(crate) mod outline;

use crate::call::api::collection::scope::{Access, Pass};
use crate::call::api::entity::Value as Stored;
use crate::call::api::method::Kind;
use crate::call::api::state;
use crate::call::api::state::tree::{Format, parse};
use crate::error::panic_text;
use crate::store::indexes::Terms;
use crate::store::rows::Address;
use crate::store::view::View;
use ringwork_core::internal::value;
use ringwork_core::internal::value::sampler::{self, Sampler};
use ringwork_core::module::call_id::CallId;
use ringwork_server::command::effects::EffectType;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// All samples of one type together.
const SAMPLED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A value, as a program writes it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sample {
    /// With the elements of its collections in their places.
    pub(crate) encoded: Vec<u8>,
    /// With their handles instead, which tell the order of a map's keys. `None` if that is the same.
    pub(crate) stored: Option<Vec<u8>>,
    /// The same value as a client may send it, without a field that has its default.
    pub(crate) shortened: Option<Vec<u8>>,
}

/// The samples of one type.
pub(crate) struct Samples {
    pub(crate) values: Vec<Sample>,
    /// Whether they show all parts of the type.
    pub(crate) is_complete: bool,
}

type Written = Result<Sample, String>;

/// A type that programs send to each other, or store.
#[derive(Clone, Copy)]
pub(crate) enum Sampled {
    /// A state, arguments or a reply.
    OfEntity {
        make: fn(&mut Sampler, &Rc<Access>) -> Option<Sample>,
        /// Without an access it only reads, and returns an empty sample.
        rewrite: fn(&[u8], Option<&Rc<Access>>) -> Written,
    },
    Effect(EffectType),
}

fn write(encode: &dyn Fn() -> Result<Vec<u8>, String>, access: &Rc<Access>) -> Written {
    let encode_for = |pass| {
        let _pass = access.enter(pass);
        encode()
    };
    let encoded = encode_for(Pass::Export)?;
    Ok(Sample {
        stored: Some(encode_for(Pass::Write)?).filter(|stored| *stored != encoded),
        ..Sample::of(encoded)
    })
}

/// Runs an author's code as for a key that has no elements, and that nothing stores.
fn on_empty_key<T>(
    view: &Rc<View>,
    code: impl FnOnce(&Rc<Access>) -> Result<T, String>,
) -> Result<T, String> {
    let address = Address::new("sample", b"sample").map_err(|error| error.to_string())?;
    let access = Access::new(view.clone(), address, CallId::default());
    let _pass = access.enter(Pass::Read);

    let written = catch_unwind(AssertUnwindSafe(|| code(&access)));
    written.unwrap_or_else(|panic| {
        Err(access.take_failure().map_or_else(|| panic_text(&*panic).to_owned(), |error| error.to_string()))
    })
}

impl Sample {
    fn of(encoded: Vec<u8>) -> Self {
        Self { encoded, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len()
            + [&self.stored, &self.shortened].into_iter().flatten().map(Vec::len).sum::<usize>()
    }

    /// The index terms of a key that has this state. It has none if an index fails for it.
    pub(crate) fn terms(&self, kind: &Kind, empty: &Rc<View>) -> Terms {
        let stored = state::with_version(kind.version, self.encoded.clone());
        let examine =
            |access: &_| (kind.examine)(&stored, access, &mut |_| {}).map_err(|error| error.to_string());
        on_empty_key(empty, examine).map(|(_, terms)| terms).unwrap_or_default()
    }
}

impl Sampled {
    pub(crate) const fn of<T: Stored>() -> Self {
        Self::OfEntity {
            make: |sampler, access| {
                let value = sampler.make::<T>()?;
                write(&|| sampler::encode(&value), access).ok()
            },
            rewrite: |encoded, access| {
                let value = value::read::<T>(encoded)?;
                access.map_or_else(
                    || Ok(Sample::default()),
                    |access| write(&|| sampler::encode(&value), access),
                )
            },
        }
    }

    /// With `shortens`, there are also samples that show the default of each field.
    pub(crate) fn samples(&self, empty: &Rc<View>, shortens: bool) -> Samples {
        let mut make = |sampler: &mut Sampler| {
            let made = on_empty_key(empty, |access| match self {
                Self::OfEntity { make, .. } => Ok(make(sampler, access)),
                Self::Effect(effect) => Ok((effect.make)(sampler).map(Sample::of)),
            });
            made.ok().flatten()
        };
        let structs_in =
            |sample: &Sample| parse(&sample.encoded).map(|it| fields::structs(&it)).unwrap_or_default();
        let (made, is_complete) = sampler::collect(&mut make, structs_in);

        let mut samples = Samples { values: Vec::new(), is_complete };
        let mut seen_values = BTreeSet::new();
        let mut seen_fields = BTreeSet::new();
        let mut bytes = 0;
        for sample in made.into_iter().filter(|sample| seen_values.insert(sample.encoded.clone())) {
            // A program must never differ from itself.
            if !self.keeps(&sample, empty) {
                samples.is_complete = false;
                continue;
            }

            let variations = self.variations(&sample.encoded, &mut seen_fields, shortens, empty);
            for sample in std::iter::once(sample).chain(variations) {
                bytes += sample.bytes();
                if bytes > SAMPLED_BYTES_MAX {
                    return Samples { is_complete: false, ..samples };
                }
                samples.values.push(sample);
            }
        }
        samples
    }

    fn keeps(&self, sample: &Sample, empty: &Rc<View>) -> bool {
        self.rewrite(sample, empty)
            .is_ok_and(|again| sample.changes_to(&again, &Default::default()).is_empty())
    }

    /// Varies the whole value, and each of its fields that is not among those `seen`.
    fn variations(
        &self,
        encoded: &[u8],
        seen: &mut BTreeSet<String>,
        shortens: bool,
        empty: &Rc<View>,
    ) -> impl Iterator<Item = Sample> + use<'_> {
        let parsed = Format::of(encoded).zip(parse(encoded));
        let mut places = parsed.as_ref().map(|(_, tree)| fields::places(tree)).unwrap_or_default();
        places.retain(|place| seen.insert(place.identity.clone()));
        let whole = seen.insert(String::new()).then_some(None);

        let empty = empty.clone();
        whole.into_iter().chain(places.into_iter().map(Some)).flat_map(move |place| {
            let Some((format, tree)) = &parsed else { return Vec::new() };
            let read = |bytes: &Vec<u8>| self.rewrite(&Sample::of(bytes.clone()), &empty).ok();

            let varied = place.as_ref().map_or_else(|| fields::variations(tree), |place| place.varied(tree));
            let varied = varied.into_iter().filter_map(|tree| read(&format.write(tree)));
            let shortened = place.filter(|_| shortens).map(|place| format.write(place.removed(tree)));
            let shortened =
                shortened.and_then(|bytes| read(&bytes).map(|it| Sample { shortened: Some(bytes), ..it }));
            // This drops the defaults that are random, too.
            varied.chain(shortened).filter(|sample| self.keeps(sample, &empty)).collect()
        })
    }

    pub(crate) fn rewrite(&self, sample: &Sample, empty: &Rc<View>) -> Written {
        let rewrite = |encoded: &[u8], has_elements: bool| {
            on_empty_key(empty, |access| match self {
                Self::OfEntity { rewrite, .. } => rewrite(encoded, has_elements.then_some(access)),
                Self::Effect(effect) => (effect.rewrite)(encoded).map(Sample::of),
            })
        };

        // The handles name rows that do not exist, so that form cannot be written again.
        sample.stored.as_deref().map(|stored| rewrite(stored, false)).transpose()?;
        rewrite(sample.shortened.as_ref().unwrap_or(&sample.encoded), true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Padded<const BYTES: usize> {
        #[serde(skip_deserializing, default = "padding::<BYTES>")]
        padding: String,
        count: Option<u64>,
    }

    fn padding<const BYTES: usize>() -> String {
        "x".repeat(BYTES)
    }

    #[test]
    fn samples_beyond_their_bound_are_not_complete() {
        let empty = Rc::new(View::in_memory().unwrap());
        assert!(Sampled::of::<Padded<100>>().samples(&empty, true).is_complete);

        let large = Sampled::of::<Padded<{ SAMPLED_BYTES_MAX * 3 / 4 }>>().samples(&empty, true);
        assert_eq!((large.values.len(), large.is_complete), (1, false));
    }
}
