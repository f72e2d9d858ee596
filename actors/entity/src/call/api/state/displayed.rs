//! Reads the JSON of [`super::shown`] back. That has each value in its stored form, such as a `Uuid` as its bytes. JSON
//! has only texts as the keys of a map, so any other key is the text of its own JSON, as in `{"[1, 2]": true}`.
//! A map with the key `None` is a list of pairs.

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};
use serde_json::{Error, Map, Value};

/// Only the type that is read can tell whether a key is a text, so keys stay texts until it asks for something else.
pub(super) enum Displayed {
    Value(Value),
    Key(String),
}

impl Displayed {
    fn into_value(self) -> Value {
        match self {
            Self::Value(value) => value,
            Self::Key(text) => serde_json::from_str(&text).unwrap_or(Value::String(text)),
        }
    }
}

fn entries<'de>(
    fields: Map<String, Value>,
) -> MapDeserializer<'de, impl Iterator<Item = (Displayed, Displayed)>, Error> {
    MapDeserializer::new(
        fields.into_iter().map(|(key, value)| (Displayed::Key(key), Displayed::Value(value))),
    )
}

impl IntoDeserializer<'_, Error> for Displayed {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The methods for types that are no text.
macro_rules! parsed {
    ($($method:ident($($argument:ty),*))+) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            Self::Value(self.into_value()).deserialize_any(visitor)
        }
    )+};
}

/// Numbers beyond 64 bits are displayed as texts.
macro_rules! wide {
    ($($method:ident $visit:ident),+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self {
                Self::Key(text) | Self::Value(Value::String(text)) => {
                    visitor.$visit(text.parse().map_err(Error::custom)?)
                }
                Self::Value(other) => other.$method(visitor),
            }
        }
    )+};
}

impl<'de> Deserializer<'de> for Displayed {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Key(text) => visitor.visit_string(text),
            Self::Value(Value::Array(elements)) => {
                SeqDeserializer::new(elements.into_iter().map(Self::Value)).deserialize_any(visitor)
            }
            Self::Value(Value::Object(fields)) => entries(fields).deserialize_any(visitor),
            Self::Value(plain) => plain.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self, Self::Value(Value::Null)) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = match self {
            Self::Key(text) if variants.contains(&text.as_str()) => Value::String(text),
            other => other.into_value(),
        };
        match value {
            Value::Object(fields) if fields.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(entries(fields)))
            }
            other => other.deserialize_enum(name, variants, visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.into_value() {
            Value::Array(pairs) if !pairs.is_empty() => {
                let pairs: Vec<(Value, Value)> = serde_json::from_value(Value::Array(pairs))?;
                let pairs = pairs.into_iter().map(|(key, value)| (Self::Value(key), Self::Value(value)));
                MapDeserializer::new(pairs).deserialize_any(visitor)
            }
            other => Self::Value(other).deserialize_any(visitor),
        }
    }

    wide!(deserialize_i128 visit_i128, deserialize_u128 visit_u128);

    parsed! {
        deserialize_bool() deserialize_f32() deserialize_f64() deserialize_bytes() deserialize_byte_buf()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_seq() deserialize_tuple(usize) deserialize_tuple_struct(&str, usize)
        deserialize_unit() deserialize_unit_struct(&str) deserialize_struct(&str, &[&str])
    }

    serde::forward_to_deserialize_any!(char str string identifier ignored_any);
}

#[cfg(test)]
mod tests {
    use crate::call::api::state::{exported, given, shown};
    use crate::call::wire::encoding::encode_stored;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use uuid::Uuid;

    #[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
    enum Place {
        Standing,
        Seat { row: u8, holder: Option<String> },
    }

    #[derive(Default, PartialEq, Debug, Serialize, Deserialize)]
    struct Hall {
        owner: Uuid,
        /// Such a value tells 20.0 from 20.
        offer: serde_json::Value,
        visits: BTreeMap<Uuid, u128>,
        names: BTreeMap<String, BTreeMap<i32, IpAddr>>,
        places: BTreeMap<Place, BTreeMap<(bool, String), Place>>,
    }

    fn hall_without_places() -> Hall {
        let addresses = BTreeMap::from([(-1, IpAddr::from([10, 0, 0, 1]))]);
        Hall {
            owner: Uuid::from_u128(7),
            offer: serde_json::json!({ "price": 20.0, "seats": 20 }),
            visits: [(Uuid::max(), 2), (Uuid::nil(), 1)].into(),
            names: ["1", "[1]", "null"].map(|name| (name.to_owned(), addresses.clone())).into(),
            ..Hall::default()
        }
    }

    fn hall() -> Hall {
        let seat = || Place::Seat { row: 1, holder: None };
        let by_name = [((true, "e\u{301}\0".to_owned()), Place::Standing), ((false, String::new()), seat())];
        Hall {
            places: [(seat(), by_name.into()), (Place::Standing, [].into())].into(),
            visits: [(Uuid::max(), u128::MAX)].into(),
            ..hall_without_places()
        }
    }

    #[test]
    fn what_is_shown_or_exported_can_be_set() {
        for hall in [hall_without_places(), hall()] {
            let json = shown(&encode_stored(&hall).unwrap()).to_string();
            assert_eq!(given::<Hall>("state", json.as_bytes()).unwrap(), hall, "{json}");
            assert_eq!(given::<Hall>("state", &exported(&hall).unwrap()).unwrap(), hall);

            let misspelled = json.replacen('{', r#"{"visitors":1,"#, 1);
            assert!(
                given::<Hall>("state", misspelled.as_bytes()).unwrap_err().to_string().contains("visitors")
            );
        }
    }

    #[test]
    fn a_key_that_is_none_stays_apart_from_every_text() {
        type Votes = Vec<BTreeMap<Option<String>, u8>>;
        let votes: Votes = vec![[(None, 1), (Some("nil".into()), 2), (Some("null".into()), 3)].into()];

        let json = shown(&encode_stored(&votes).unwrap()).to_string();
        assert_eq!(given::<Votes>("state", json.as_bytes()).unwrap(), votes, "{json}");
        assert_eq!(given::<Votes>("state", &exported(&votes).unwrap()).unwrap(), votes);
    }

    #[test]
    fn what_would_be_imported_as_another_value_is_not_exported() {
        let error = exported(&BTreeMap::from([((1, 2), Some(f64::NAN))])).unwrap_err();
        assert!(error.to_string().contains("no JSON"), "{error}");
    }
}
