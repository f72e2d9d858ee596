//! Finds the layout of a type by watching what its `Deserialize` asks for. Each pass takes other variants of its enums.
//!
//! The type gets made-up values. If it refuses one, as a date refuses the text "1", the rest of that pass is not seen.

use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Visitor};
use std::collections::BTreeMap;

const PASSES_MAX: usize = 256;
/// The layout is stored with each item, so only the first places of a huge type are kept.
const PLACES_MAX: usize = 128;
const LEVELS_MAX: usize = 12;

#[derive(Default)]
pub(super) struct Tracer {
    places: BTreeMap<String, String>,
    place: String,
    /// The types of the visitors around this place. If one is there twice, the type is recursive.
    around: Vec<&'static str>,
    /// How often each enum was passed.
    visits: BTreeMap<String, usize>,
}

pub(super) fn places_of(deserialize: fn(&mut Tracer)) -> BTreeMap<String, String> {
    let mut tracer = Tracer::default();
    for _ in 0..PASSES_MAX {
        let passed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| deserialize(&mut tracer)));
        if passed.is_err() || tracer.visits.is_empty() {
            break;
        }
    }
    tracer.places
}

impl Tracer {
    fn is_recursing(&self) -> bool {
        self.around.iter().enumerate().any(|(at, visitor)| self.around[..at].contains(visitor))
    }

    fn note(&mut self, kind: &str, names: &[&str]) {
        if self.places.len() < PLACES_MAX && !self.is_recursing() {
            let names = names.iter().map(|name| format!(" {}", name.replace([' ', ';'], "_")));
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
        if self.around.len() >= LEVELS_MAX {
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
        let visits = self.visits.entry(self.place.clone()).or_default();
        *visits += 1;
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
        deserialize_str: "String" => visit_borrowed_str("1"),
        deserialize_string: "String" => visit_borrowed_str("1"),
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
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note("enum", variants);
        let variant = self.next_variant(variants.len());
        self.enter::<V, _>(0, |mut parts| {
            parts.at(variant, |tracer| visitor.visit_enum(Variant(tracer, variant)))
        })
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

struct Variant<'a>(&'a mut Tracer, usize);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.1 as u32))?, self))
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
