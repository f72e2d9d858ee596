//! Finds the name of a command, for metrics: that of its enum variant or of its struct. Nothing is encoded.

use serde::Serialize;
use serde::ser::{Impossible, Serializer};
use std::fmt;

/// The name of a value that is neither an enum nor a struct.
const UNNAMED: &str = "command";

/// The name of the variant or struct that `value` is.
pub fn name_of<T: Serialize>(value: &T) -> &'static str {
    value.serialize(Namer).map_or_else(|Name(name)| name, |()| UNNAMED)
}

/// The result comes as an error, because that ends the serialization at once.
#[derive(Debug)]
struct Name(&'static str);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Name {}

impl serde::ser::Error for Name {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(UNNAMED)
    }
}

struct Namer;

type Nothing = Impossible<(), Name>;
type Text = &'static str;

macro_rules! named {
    ($($method:ident $(<$value:ident>)? ($($argument:tt: $kind:ty),*) -> $result:ty = $name:expr;)+) => {$(
        fn $method $(<$value: Serialize + ?Sized>)? (self, $($argument: $kind),*) -> Result<$result, Name> {
            Err(Name($name))
        }
    )+};
}

macro_rules! unnamed {
    ($($method:ident: $kind:ty),+) => {
        named! { $($method(_: $kind) -> () = UNNAMED;)+ }
    };
}

impl Serializer for Namer {
    type Ok = ();
    type Error = Name;
    type SerializeSeq = Nothing;
    type SerializeTuple = Nothing;
    type SerializeTupleStruct = Nothing;
    type SerializeTupleVariant = Nothing;
    type SerializeMap = Nothing;
    type SerializeStruct = Nothing;
    type SerializeStructVariant = Nothing;

    unnamed! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_f32: f32,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_f64: f64
    }

    named! {
        serialize_none() -> () = UNNAMED;
        serialize_some<T>(_: &T) -> () = UNNAMED;
        serialize_unit() -> () = UNNAMED;
        serialize_seq(_: Option<usize>) -> Nothing = UNNAMED;
        serialize_map(_: Option<usize>) -> Nothing = UNNAMED;
        serialize_tuple(_: usize) -> Nothing = UNNAMED;
        serialize_unit_struct(name: Text) -> () = name;
        serialize_newtype_struct<T>(name: Text, _: &T) -> () = name;
        serialize_tuple_struct(name: Text, _: usize) -> Nothing = name;
        serialize_struct(name: Text, _: usize) -> Nothing = name;
        serialize_unit_variant(_: Text, _: u32, name: Text) -> () = name;
        serialize_newtype_variant<T>(_: Text, _: u32, name: Text, _: &T) -> () = name;
        serialize_tuple_variant(_: Text, _: u32, name: Text, _: usize) -> Nothing = name;
        serialize_struct_variant(_: Text, _: u32, name: Text, _: usize) -> Nothing = name;
    }
}
