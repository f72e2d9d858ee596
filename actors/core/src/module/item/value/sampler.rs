//! Makes up values of a type of which only its `Deserialize` is known.
//!
//! The sampler answers whatever the type asks for. Where there are several answers, it records a choice. If the type
//! refuses a value, the nearest choice moves on; after a success, enums and options do, until each variant was seen.
//!
//! `layout::tracing` also feeds a type with values. It stays apart, because what it finds is stored.

mod guess;
mod refusal;

pub use guess::WrittenStruct;

use super::{JSON_PREFIX, encode_unchecked, read};
use guess::Search;
use refusal::Refusal as Error;
use serde::Serialize;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};
use std::collections::BTreeMap;

const ATTEMPTS_MAX: usize = 2048;
/// The parts of one value.
const STEPS_MAX: usize = 4096;
const DEPTH_MAX: usize = 48;
/// More than a sample can have.
const ENCODED_LEVELS_MAX: usize = 128;

/// For the usual types that parse a text.
const TEXTS: [&str; 15] = [
    "a",
    "1",
    "67e55044-10b1-426f-9247-bb680e5fe0c8",
    "2026-01-02T03:04:05Z",
    "2026-01-02T03:04:05",
    "2026-01-02",
    "03:04:05",
    "192.0.2.1",
    "192.0.2.1:80",
    "https://example.com/",
    "ann@example.com",
    "Mon",
    "January",
    "UTC",
    "1s",
];
/// The samples of integers of 8 to 128 bits. A large number would show the width too, but a type may allocate by it.
pub const INTEGERS: std::ops::RangeInclusive<u64> = 2..=6;
/// Two equal elements tell a list from a set.
const LENGTHS: [usize; 3] = [2, 1, 0];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Type(&'static str),
    Field(usize),
    Variant(usize),
    Element,
    Key,
}

struct Choice {
    current: usize,
    count: usize,
    /// The first answer that leaves a part of the type out, if a refusal has led to it.
    first_partial: usize,
}

/// The deserializer that makes up one value.
#[derive(Default)]
pub struct Sampler {
    /// After an error, it leads to the part that has failed.
    path: Vec<Step>,
    step_count: usize,
    has_met_recursion: bool,
    has_met_untagged_enum: bool,
    refusal: Error,
    choices: BTreeMap<Vec<Step>, Choice>,
    searches: BTreeMap<Vec<Step>, Search>,
    /// The enums and options of this attempt that have further variants.
    unfinished: Vec<Vec<Step>>,
    /// The places of this attempt whose values were guessed, and those that have integers.
    guessed: Vec<Vec<Step>>,
    integers: Vec<Vec<Step>>,
}

/// Returns the samples, and whether they show all parts of the type. `attempt` calls [`Sampler::make`] once.
pub fn collect<T>(
    attempt: &mut dyn FnMut(&mut Sampler) -> Option<T>,
    structs_in: fn(&T) -> Vec<WrittenStruct>,
) -> (Vec<T>, bool) {
    let mut sampler = Sampler::default();
    let mut samples = Vec::new();
    let mut is_complete = true;

    for _ in 0..ATTEMPTS_MAX {
        sampler = Sampler { choices: sampler.choices, searches: sampler.searches, ..Sampler::default() };
        let has_more = match attempt(&mut sampler) {
            Some(sample) => {
                sampler.accept_guesses(&|| structs_in(&sample));
                samples.push(sample);
                sampler.take_next_variants()
            }
            None => {
                let leaves_out = sampler.backtrack();
                // A type within itself has nothing new to show.
                is_complete &= leaves_out.is_some_and(|leaves_out| !leaves_out || sampler.has_met_recursion);
                leaves_out.is_some()
            }
        };

        is_complete &= !sampler.has_met_untagged_enum;
        if !has_more {
            return (samples, is_complete);
        }
    }
    (samples, false)
}

/// With the names of the fields: as MessagePack if the type can read that back, and otherwise as JSON.
pub fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Vec<u8>, String> {
    let packed = encode_unchecked(value, ENCODED_LEVELS_MAX).map_err(|error| error.to_string())?;
    if read::<T>(&packed).is_ok() {
        return Ok(packed);
    }

    let mut json = JSON_PREFIX.to_vec();
    serde_json::to_writer(&mut json, value).map(|()| json).map_err(|error| error.to_string())
}

impl Sampler {
    /// Returns `None` if the type refuses this attempt's value.
    pub fn make<T: DeserializeOwned>(&mut self) -> Option<T> {
        T::deserialize(&mut *self).map_err(|refusal| self.refusal = refusal).ok()
    }

    /// The value for this place, if the type does not say what it wants there.
    fn guess(&mut self) -> Option<&guess::Part> {
        let search = self.searches.get(&self.path)?;
        if !self.guessed.contains(&self.path) {
            self.guessed.push(self.path.clone());
        }
        Some(search.value())
    }

    fn accept_guesses(&mut self, structs: &dyn Fn() -> Vec<WrittenStruct>) {
        let written = if self.guessed.is_empty() { Vec::new() } else { structs() };
        for path in std::mem::take(&mut self.guessed) {
            if self.searches.get_mut(&path).is_some_and(|search| search.accept(&written)) {
                self.unfinished.push(path);
            }
        }
    }

    fn choose(&mut self, count: usize, first_partial: usize) -> usize {
        let choice =
            self.choices.entry(self.path.clone()).or_insert(Choice { current: 0, count, first_partial });
        choice.current.min(count.saturating_sub(1))
    }

    fn choose_integer(&mut self, bits: u32, is_signed: bool) -> i64 {
        let own = (INTEGERS.start() + u64::from((bits / 8).ilog2())).cast_signed();
        let numbers = &[-own, own, 1][usize::from(!is_signed)..];
        self.integers.push(self.path.clone());
        numbers[self.choose(numbers.len(), numbers.len())]
    }

    fn choose_variant(&mut self, count: usize) -> usize {
        let variant = self.choose(count, 1);
        if variant + 1 < count && !self.unfinished.contains(&self.path) {
            self.unfinished.push(self.path.clone());
        }
        variant
    }

    /// An enum keeps its variant until those inside it have shown all of theirs.
    fn take_next_variants(&mut self) -> bool {
        for path in &self.unfinished {
            let has_inner = self.unfinished.iter().any(|other| other != path && other.starts_with(path));
            match (self.searches.get_mut(path), self.choices.get_mut(path)) {
                _ if has_inner => {}
                (Some(search), _) => search.take_next(),
                (None, choice) => choice.into_iter().for_each(|choice| choice.current += 1),
            }
        }
        !self.unfinished.is_empty()
    }

    /// Returns whether the next answer leaves a part out; `None` if there is no further answer.
    fn backtrack(&mut self) -> Option<bool> {
        if let (Error::WantsName, [outer @ .., _]) = (self.refusal, &self.path[..]) {
            return self.searches.insert(outer.to_vec(), Search::new()).is_none().then_some(false);
        }
        if let Some(leaves_out) = self.searches.get_mut(&self.path).and_then(|it| it.refuse(self.refusal)) {
            return Some(leaves_out);
        }

        // A type can refuse what its parts make together, as a duration refuses negative nanoseconds.
        let mut has_moved = false;
        let is_whole = matches!(self.refusal, Error::Other)
            && !self.has_met_recursion
            && !self.choices.contains_key(&self.path);
        for path in self.integers.iter().filter(|_| is_whole) {
            let open = self
                .choices
                .get_mut(path)
                .filter(|it| path.starts_with(&self.path) && it.current + 1 < it.count);
            has_moved |= open.map(|choice| choice.current += 1).is_some();
        }
        if has_moved {
            return Some(false);
        }

        (0..=self.path.len()).rev().find_map(|length| {
            let choice = self.choices.get_mut(&self.path[..length]).filter(|it| it.current + 1 < it.count)?;
            choice.current += 1;
            Some(choice.current >= choice.first_partial)
        })
    }

    /// Returns the depth to go back to after a success.
    fn enter(&mut self, step: Step) -> Result<usize, Error> {
        self.has_met_recursion =
            matches!(step, Step::Type(_)) && self.path.iter().filter(|it| **it == step).count() > 1;
        self.step_count += 1;
        if self.has_met_recursion || self.step_count > STEPS_MAX || self.path.len() >= DEPTH_MAX {
            return Err(Error::Other);
        }

        self.path.push(step);
        Ok(self.path.len() - 1)
    }

    fn within<T>(
        &mut self,
        step: Step,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let depth = self.enter(step)?;
        read(self).inspect(|_| self.path.truncate(depth))
    }

    fn parts(&mut self, count: usize, step: fn(usize) -> Step) -> Parts<'_> {
        Parts { sampler: self, positions: 0..count, step }
    }
}

/// The elements of a list, the entries of a map, or the fields of a struct.
struct Parts<'a> {
    sampler: &'a mut Sampler,
    positions: std::ops::Range<usize>,
    step: fn(usize) -> Step,
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let step = self.positions.next().map(self.step);
        step.map(|step| self.sampler.within(step, |sampler| seed.deserialize(sampler))).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.sampler.within(Step::Element, |sampler| seed.deserialize(sampler))
    }
}

struct Variant<'a>(&'a mut Sampler, &'static str);

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = &'a mut Sampler;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), Error> {
        Ok((seed.deserialize(BorrowedStrDeserializer::new(self.1))?, self.0))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Sampler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

macro_rules! constants {
    ($($request:ident: $visit:ident($($value:expr)?),)*) => {
        $(fn $request<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($($value)?)
        })*
    };
}

macro_rules! integers {
    ($($request:ident: $kind:ty,)*) => {
        $(fn $request<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.choose_integer(<$kind>::BITS, <$kind>::MIN != 0) {
                negative @ ..0 => visitor.visit_i64(negative),
                number => visitor.visit_u64(number.unsigned_abs()),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    constants! {
        deserialize_bool: visit_bool(true),
        deserialize_f32: visit_f32(0.1),
        deserialize_f64: visit_f64(0.1),
        deserialize_char: visit_char('a'),
        deserialize_bytes: visit_bytes(&[1; 16]),
        deserialize_byte_buf: visit_bytes(&[1; 16]),
        deserialize_unit: visit_unit(),
        deserialize_ignored_any: visit_unit(),
    }
    integers! {
        deserialize_u8: u8, deserialize_u16: u16, deserialize_u32: u32, deserialize_u64: u64, deserialize_u128: u128,
        deserialize_i8: i8, deserialize_i16: i16, deserialize_i32: i32, deserialize_i64: i64, deserialize_i128: i128,
    }

    /// A `Map` and a `Log` ask in this way, and take a list of their elements.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(value) = self.guess() {
            return value.deserialize_any(visitor);
        }

        // Such an enum says nothing about its variants, not even in a refusal. Only its visitor gives it away.
        self.has_met_untagged_enum |= std::any::type_name::<V>().contains("::ContentVisitor");
        match self.choose(2 + LENGTHS.len(), 1 + LENGTHS.len()) {
            0 => visitor.visit_str(TEXTS[0]),
            1 => visitor.visit_u64(1),
            later => visitor.visit_seq(self.parts(LENGTHS[later - 2], |_| Step::Element)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(TEXTS[self.choose(TEXTS.len(), TEXTS.len())])
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        // With `#[serde(tag, content)]`, the tag is the first field of a struct, all of which has to be guessed.
        if let [.., Step::Type(_), Step::Field(0)] = self.path[..] {
            self.path.pop();
        }
        Err(Error::WantsName)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.choose_variant(2) {
            0 => self.within(Step::Element, |sampler| visitor.visit_some(sampler)),
            _ => visitor.visit_none(),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = LENGTHS[self.choose(LENGTHS.len(), LENGTHS.len() - 1)];
        visitor.visit_seq(self.parts(count, |_| Step::Element))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(value) = self.guess() {
            return value.deserialize_any(visitor);
        }

        let count = 1 - self.choose(2, 1);
        visitor.visit_map(self.parts(count, |_| Step::Key))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.parts(count, Step::Field))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.within(Step::Type(name), |sampler| sampler.deserialize_tuple(count, visitor))
    }

    /// The names include aliases, so a struct takes its fields by position, and stops after its last one.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Some(value) = self.guess() {
            return value.deserialize_any(visitor);
        }
        self.deserialize_tuple_struct(name, fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.within(Step::Type(name), |sampler| {
            let position = sampler.choose_variant(variants.len());
            let variant = variants.get(position).ok_or(Error::Other)?;
            sampler.within(Step::Variant(position), |sampler| visitor.visit_enum(Variant(sampler, variant)))
        })
    }
}

#[cfg(test)]
mod tests;
