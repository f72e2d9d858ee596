//! Finds the layout of a type by watching what its `Deserialize` asks for. Each pass takes other variants of its enums.
//!
//! The type gets made-up values. If it refuses all that are tried for a field, the fields behind that are not seen.

use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Visitor};
use std::collections::BTreeMap;

/// There are more passes than the least while an enum has variants that none has taken.
const PASSES: std::ops::Range<usize> = 256..65_536;
/// Only a recursive type has no end.
const RECURSIVE_LEVELS_MAX: usize = 12;
/// For texts, and for the types that are written as texts.
const TEXTS: [&str; 8] = [
    "1",
    "2001-01-01T01:01:01Z",
    "2001-01-01T01:01:01",
    "2001-01-01",
    "01:01:01",
    "https://example.org",
    "ann@example.org",
    "1.1.1",
];

#[derive(Default)]
pub(super) struct Tracer {
    places: BTreeMap<String, String>,
    place: String,
    /// The types of the visitors around this place. If one is there twice, the type is recursive.
    around: Vec<&'static str>,
    /// How often each enum was passed.
    visits: BTreeMap<String, usize>,
    /// How many variants were never taken, outside recursions.
    untaken_variants: usize,
    /// How many texts were refused at each place, and the place of the last value if that was a text.
    refused_texts: BTreeMap<String, usize>,
    last_text: Option<String>,
    /// How many names of each struct or enum are aliases.
    aliases: BTreeMap<String, usize>,
}

pub(super) fn places_of(deserialize: fn(&mut Tracer) -> bool) -> BTreeMap<String, String> {
    let mut tracer = Tracer::default();
    for pass in 1..=PASSES.end {
        let passed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| deserialize(&mut tracer)));
        match (passed, tracer.last_text.take()) {
            (Ok(false), Some(place)) => *tracer.refused_texts.entry(place).or_default() += 1,
            (Ok(_), _) if !tracer.visits.is_empty() => {}
            _ => break,
        }
        if pass >= PASSES.start && tracer.untaken_variants == 0 {
            break;
        }
    }

    for (place, count) in tracer.aliases.into_iter().filter(|(_, count)| *count > 0) {
        tracer.places.entry(place).and_modify(|kind| *kind += &format!(" +{count}"));
    }
    tracer.places
}

impl Tracer {
    fn is_recursing(&self) -> bool {
        self.around.iter().enumerate().any(|(at, visitor)| self.around[..at].contains(visitor))
    }

    fn note(&mut self, kind: &str, names: &[&str]) {
        self.last_text = None;
        if !self.is_recursing() {
            let names = names.iter().map(|name| format!(" {}", name.replace(char::is_whitespace, "_")));
            self.places
                .entry(self.place.clone())
                .or_insert_with(|| kind.to_owned() + &String::from_iter(names));
        }
    }

    /// Lets the visitor `V` read `count` parts of what is at this place.
    fn enter<V, T>(
        &mut self,
        count: usize,
        visit: impl FnOnce(Parts<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.around.len() >= RECURSIVE_LEVELS_MAX && self.is_recursing() {
            return Err(Error::custom("the type is too deep"));
        }

        self.around.push(std::any::type_name::<V>());
        let visited = visit(Parts { tracer: self, numbers: 0..count });
        self.around.pop();
        visited
    }

    /// Options and lists have one element, until the type begins to repeat itself.
    fn element_count(&self) -> usize {
        usize::from(!self.is_recursing())
    }

    fn next_variant(&mut self, count: usize) -> usize {
        let is_counted = !self.is_recursing();
        let visits = self.visits.entry(self.place.clone()).or_default();
        *visits += 1;
        if is_counted && *visits <= count {
            self.untaken_variants =
                (self.untaken_variants + if *visits == 1 { count } else { 0 }).saturating_sub(1);
        }
        (*visits - 1) % count.max(1)
    }
}

macro_rules! leaves {
    ($($method:ident: $kind:literal => $visit:ident($($value:expr)?)),+ $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.note($kind, &[]);
            visitor.$visit($($value)?)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Tracer {
    type Error = Error;

    serde::forward_to_deserialize_any!(identifier ignored_any);

    // From 16 bits on, the encoding of a number does not depend on its width.
    leaves! {
        deserialize_u8: "u8" => visit_u8(1),
        deserialize_u16: "unsigned" => visit_u16(1),
        deserialize_u32: "unsigned" => visit_u32(1),
        deserialize_u64: "unsigned" => visit_u64(1),
        deserialize_u128: "unsigned" => visit_u128(1),
        deserialize_i8: "i8" => visit_i8(1),
        deserialize_i16: "signed" => visit_i16(1),
        deserialize_i32: "signed" => visit_i32(1),
        deserialize_i64: "signed" => visit_i64(1),
        deserialize_i128: "signed" => visit_i128(1),
        deserialize_f32: "f32" => visit_f32(1.0),
        deserialize_f64: "f64" => visit_f64(1.0),
        deserialize_bool: "bool" => visit_bool(true),
        deserialize_char: "char" => visit_char('1'),
        deserialize_bytes: "bytes" => visit_borrowed_bytes(&[1; 16]),
        deserialize_byte_buf: "bytes" => visit_borrowed_bytes(&[1; 16]),
        deserialize_unit: "()" => visit_unit(),
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    /// Such a value is written as JSON, which describes itself.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note("String", &[]);
        self.last_text = Some(self.place.clone());
        visitor.visit_borrowed_str(TEXTS[self.refused_texts.get(&self.place).unwrap_or(&0) % TEXTS.len()])
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note("Option", &[]);
        if self.is_recursing() {
            return visitor.visit_none();
        }
        self.enter::<V, _>(1, |mut parts| parts.at(0, |tracer| visitor.visit_some(tracer)))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note("list", &[]);
        self.enter::<V, _>(self.element_count(), |parts| visitor.visit_seq(parts))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note("map", &[]);
        self.enter::<V, _>(self.element_count(), |parts| visitor.visit_map(parts))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.note("struct", &[]);
        self.enter::<V, _>(count, |parts| visitor.visit_seq(parts))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note("struct", fields);
        self.enter::<V, _>(fields.len(), |mut parts| {
            let value = visitor.visit_seq(&mut parts)?;
            parts.tracer.aliases.insert(parts.tracer.place.clone(), parts.numbers.len());
            Ok(value)
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note("enum", variants);
        let variant = self.next_variant(variants.len());
        let mut exists = true;
        let visited = self.enter::<V, _>(0, |mut parts| {
            parts.at(variant, |tracer| visitor.visit_enum(Variant(tracer, variant, &mut exists)))
        });

        // The variants are tried in their order, so the first one that is refused gives their number.
        if !exists {
            self.aliases.entry(self.place.clone()).or_insert(variants.len() - variant);
        }
        visited
    }
}

struct Parts<'a> {
    tracer: &'a mut Tracer,
    numbers: std::ops::Range<usize>,
}

impl Parts<'_> {
    fn at<T>(&mut self, number: usize, read: impl FnOnce(&mut Tracer) -> T) -> T {
        let outer_length = self.tracer.place.len();
        self.tracer.place += &format!("{number}.");
        let part = read(self.tracer);
        self.tracer.place.truncate(outer_length);
        part
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(number) = self.numbers.next() else { return Ok(None) };
        self.at(number, |tracer| seed.deserialize(tracer)).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.at(1, |tracer| seed.deserialize(tracer))
    }
}

/// With its number, and whether the enum has that.
struct Variant<'a>(&'a mut Tracer, usize, &'a mut bool);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = seed.deserialize(U32Deserializer::<Error>::new(self.1 as u32));
        *self.2 = variant.is_ok();
        Ok((variant?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.0.note("()", &[]);
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_struct("", fields, visitor)
    }
}
