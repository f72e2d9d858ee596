//! Writes a value as MessagePack.
//!
//! [`Style::Named`] gives the bytes of `rmp_serde::to_vec_named`, which earlier releases have written. That library is
//! not used, because it writes different values alike without saying so: `None` and `Some(None)`, or -1 and
//! `u128::MAX`.

use super::notes::{self, Wide};
use super::tokens::{EXTENSION_STRUCT, NAMED_PREFIX, SOME_EXTENSION, Token, take_token};
use rmp::encode;
use serde::Serialize;
use serde::ser::{self, Serializer};

/// How a value is written. Each style can carry some types that the others cannot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Fields and variants have their names, and `Some` is not written.
    Named,
    /// The same, without the fields that are `None`. It suits a type that tells a missing field from a null.
    WithoutNone,
    /// As `Named`, but `Some(None)` and `Some(())` are marked. Different values have different bytes.
    Exact,
    /// As `Exact`, with positions in place of names. It suits a type that reads other names than it writes.
    Positional,
}

/// Why a value cannot be encoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// It has more levels than are allowed.
    #[error("a value is nested too deeply: up to {0} levels are allowed")]
    TooDeep(usize),
    /// Its `Serialize` has failed.
    #[error("a value cannot be encoded: {0}")]
    Unwritable(String),
    /// Its `Deserialize` fails, or gives another value.
    #[error("{0}")]
    Changed(String),
}

impl ser::Error for EncodeError {
    fn custom<T: std::fmt::Display>(why: T) -> Self {
        Self::Unwritable(why.to_string())
    }
}

type Done = Result<(), EncodeError>;

/// An encoded value.
pub(super) struct Written {
    pub(super) bytes: Vec<u8>,
    /// Whether it has a `Some(None)` or a `Some(())`. If not, `Named` and `Exact` give the same bytes.
    pub(super) has_empty_some: bool,
}

pub(super) fn write<T: Serialize + ?Sized>(
    value: &T,
    style: Style,
    levels_max: usize,
) -> Result<Written, EncodeError> {
    let mut writer = Writer::new(style, levels_max);
    value.serialize(&mut writer)?;
    Ok(writer.finish())
}

/// Writes bytes as one block. serde would write a list of numbers, which is up to twice as large.
pub(super) fn write_block(block: &[u8]) -> Result<Vec<u8>, EncodeError> {
    let mut writer = Writer::new(Style::Named, 0);
    writer.serialize_bytes(block)?;
    Ok(writer.finish().bytes)
}

struct Writer {
    bytes: Vec<u8>,
    style: Style,
    levels: usize,
    levels_max: usize,
    /// So many `Some` surround the value that begins at `somes_at`.
    somes: u8,
    somes_at: usize,
    /// Where the last `None` was written that no `Some` surrounds.
    none_at: usize,
    has_empty_some: bool,
    wide: Vec<Wide>,
}

/// The output is a vector, which takes all bytes.
fn written<T, E>(result: Result<T, E>) -> Done {
    debug_assert!(result.is_ok(), "a vector has refused bytes");
    Ok(())
}

fn length_of(count: usize) -> Result<u32, EncodeError> {
    count.try_into().map_err(|_| EncodeError::Unwritable(format!("{count} elements are too many")))
}

fn write_header(bytes: &mut Vec<u8>, is_map: bool, count: usize) -> Done {
    let count = length_of(count)?;
    written(if is_map { encode::write_map_len(bytes, count) } else { encode::write_array_len(bytes, count) })
}

impl Writer {
    fn new(style: Style, levels_max: usize) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(NAMED_PREFIX);
        Self {
            bytes,
            style,
            levels: 0,
            levels_max,
            somes: 0,
            somes_at: 0,
            none_at: 0,
            has_empty_some: false,
            wide: Vec::new(),
        }
    }

    fn finish(mut self) -> Written {
        notes::add_wide(&mut self.bytes, &self.wide);
        Written { bytes: self.bytes, has_empty_some: self.has_empty_some }
    }

    /// A stack overflow would end the node, and then the next one that gets the same call.
    fn descend(&mut self) -> Done {
        self.levels += 1;
        if self.levels > self.levels_max { Err(EncodeError::TooDeep(self.levels_max)) } else { Ok(()) }
    }

    fn is_in_some(&self) -> bool {
        self.somes_at == self.bytes.len()
    }

    fn begin_some(&mut self) -> Done {
        let outer = if self.is_in_some() { self.somes } else { 0 };
        self.somes = outer.checked_add(1).ok_or(EncodeError::TooDeep(self.levels_max))?;
        self.somes_at = self.bytes.len();
        Ok(())
    }

    fn write_extension(&mut self, kind: i8, content: &[u8]) -> Done {
        written(encode::write_ext_meta(&mut self.bytes, length_of(content.len())?, kind))?;
        self.bytes.extend_from_slice(content);
        Ok(())
    }

    /// Replaces the pair of a number and bytes at `start` by the extension that it stands for.
    fn turn_into_extension(&mut self, start: usize) -> Done {
        let pair = self.bytes.split_off(start);
        let mut rest = &pair[..];
        let (kind, content) = match [(); 3].map(|()| take_token(&mut rest)) {
            [_, Some(Token::Signed(kind)), Some(Token::Bytes(content))] => (kind as i8, content),
            [_, Some(Token::Unsigned(kind)), Some(Token::Bytes(content))] => (kind as i8, content),
            _ => return Err(EncodeError::Unwritable("an extension is a number and bytes".to_owned())),
        };

        self.wide.pop_if(|_| content.len() == Wide::BYTES);
        self.write_extension(kind, content)
    }

    fn write_wide(&mut self, kind: Wide, block: &[u8]) -> Done {
        self.wide.push(kind);
        written(encode::write_bin(&mut self.bytes, block))
    }

    /// A variant with content is a map with one entry.
    fn begin_variant(&mut self, index: u32, name: &'static str) -> Done {
        self.descend()?;
        write_header(&mut self.bytes, true, 1)?;
        self.serialize_unit_variant("", index, name)
    }

    fn begin(
        &mut self,
        outer_levels: usize,
        is_map: bool,
        announced: usize,
    ) -> Result<Compound<'_>, EncodeError> {
        self.descend()?;
        let start = self.bytes.len();
        write_header(&mut self.bytes, is_map, announced)?;

        let header = start..self.bytes.len();
        Ok(Compound { writer: self, outer_levels, is_map, header, announced, count: 0 })
    }
}

macro_rules! numbers {
    ($($method:ident($number:ty) => $write:ident),+) => {$(
        fn $method(self, number: $number) -> Done {
            written(encode::$write(&mut self.bytes, number.into()))
        }
    )+};
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    numbers!(serialize_u8(u8) => write_uint, serialize_u16(u16) => write_uint);
    numbers!(serialize_u32(u32) => write_uint, serialize_u64(u64) => write_uint);
    numbers!(serialize_i8(i8) => write_sint, serialize_i16(i16) => write_sint);
    numbers!(serialize_i32(i32) => write_sint, serialize_i64(i64) => write_sint);
    numbers!(serialize_f32(f32) => write_f32, serialize_f64(f64) => write_f64, serialize_bool(bool) => write_bool);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_u128(self, number: u128) -> Done {
        self.write_wide(Wide::Unsigned, &number.to_be_bytes())
    }

    fn serialize_i128(self, number: i128) -> Done {
        self.write_wide(Wide::Signed, &number.to_be_bytes())
    }

    fn serialize_char(self, letter: char) -> Done {
        self.serialize_str(letter.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, text: &str) -> Done {
        length_of(text.len())?;
        written(encode::write_str(&mut self.bytes, text))
    }

    fn serialize_bytes(self, block: &[u8]) -> Done {
        if length_of(block.len())? as usize == Wide::BYTES {
            return self.write_wide(Wide::Bytes, block);
        }
        written(encode::write_bin(&mut self.bytes, block))
    }

    fn serialize_none(self) -> Done {
        if !self.is_in_some() {
            self.none_at = self.bytes.len();
        }
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.begin_some()?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Done {
        self.has_empty_some |= self.is_in_some();
        if self.is_in_some() && matches!(self.style, Style::Exact | Style::Positional) {
            return self.write_extension(SOME_EXTENSION, &[self.somes]);
        }
        written(encode::write_nil(&mut self.bytes))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Done {
        write_header(&mut self.bytes, false, 0)
    }

    fn serialize_unit_variant(self, _: &'static str, index: u32, name: &'static str) -> Done {
        if self.style == Style::Positional { self.serialize_u32(index) } else { self.serialize_str(name) }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Done {
        let start = self.bytes.len();
        value.serialize(&mut *self)?;
        if name == EXTENSION_STRUCT { self.turn_into_extension(start) } else { Ok(()) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        value: &T,
    ) -> Done {
        self.begin_variant(index, name)?;
        value.serialize(&mut *self)?;
        self.levels -= 1;
        Ok(())
    }

    fn serialize_seq(self, count: Option<usize>) -> Result<Compound<'a>, EncodeError> {
        self.serialize_tuple(count.unwrap_or(0))
    }

    fn serialize_tuple(self, count: usize) -> Result<Compound<'a>, EncodeError> {
        self.begin(self.levels, false, count)
    }

    fn serialize_tuple_struct(self, _: &'static str, count: usize) -> Result<Compound<'a>, EncodeError> {
        self.serialize_tuple(count)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        count: usize,
    ) -> Result<Compound<'a>, EncodeError> {
        self.begin_variant(index, name)?;
        self.begin(self.levels - 1, false, count)
    }

    fn serialize_map(self, count: Option<usize>) -> Result<Compound<'a>, EncodeError> {
        self.begin(self.levels, true, count.unwrap_or(0))
    }

    fn serialize_struct(self, _: &'static str, count: usize) -> Result<Compound<'a>, EncodeError> {
        self.begin(self.levels, self.style != Style::Positional, count)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        count: usize,
    ) -> Result<Compound<'a>, EncodeError> {
        self.begin_variant(index, name)?;
        self.begin(self.levels - 1, self.style != Style::Positional, count)
    }
}

/// A list or a map that is being written.
struct Compound<'a> {
    writer: &'a mut Writer,
    outer_levels: usize,
    is_map: bool,
    /// The header has the number `announced`. It is replaced if `count` turns out to be another one.
    header: std::ops::Range<usize>,
    announced: usize,
    count: usize,
}

impl Compound<'_> {
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.count += 1;
        value.serialize(&mut *self.writer)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Done {
        let name_place = self.write_name(name)?;
        self.element(value)?;
        self.drop_none(name_place);
        Ok(())
    }

    fn write_name(&mut self, name: &str) -> Result<std::ops::Range<usize>, EncodeError> {
        let start = self.writer.bytes.len();
        if self.is_map {
            self.writer.serialize_str(name)?;
        }
        Ok(start..self.writer.bytes.len())
    }

    /// Takes the last field back if it is `None`, and the style leaves those out.
    fn drop_none(&mut self, name_place: std::ops::Range<usize>) {
        if self.writer.style == Style::WithoutNone && self.writer.none_at == name_place.end {
            self.writer.bytes.truncate(name_place.start);
            self.writer.none_at = 0;
            self.count -= 1;
        }
    }

    fn finish(self) -> Done {
        self.writer.levels = self.outer_levels;
        if self.count == self.announced {
            return Ok(());
        }

        let mut header = Vec::new();
        write_header(&mut header, self.is_map, self.count)?;
        self.writer.bytes.splice(self.header, header);

        // The bytes behind the header may have moved.
        self.writer.somes_at = 0;
        self.writer.none_at = 0;
        Ok(())
    }
}

macro_rules! compounds {
    ($($kind:ident::$method:ident($($name:ident)?) => $write:ident),+) => {$(
        impl ser::$kind for Compound<'_> {
            type Ok = ();
            type Error = EncodeError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Done {
                self.$write($($name,)? value)
            }

            fn end(self) -> Done {
                self.finish()
            }
        }
    )+};
}

compounds!(SerializeSeq::serialize_element() => element, SerializeTuple::serialize_element() => element);
compounds!(SerializeTupleStruct::serialize_field() => element, SerializeTupleVariant::serialize_field() => element);
compounds!(SerializeStruct::serialize_field(name) => field, SerializeStructVariant::serialize_field(name) => field);

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = EncodeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done {
        key.serialize(&mut *self.writer)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.element(value)
    }

    fn end(self) -> Done {
        self.finish()
    }
}
