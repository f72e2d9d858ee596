//! Reads MessagePack as a type that may differ from the one that wrote it. The result is the same value, or an error.
//!
//! serde by itself would round a number to fit a float, and take a number for the position of a variant or a field.

use super::notes::{Note, Wide};
use super::tokens::{NAMED_PREFIX, Token, skip_value, take_token};
use serde::de::value::SeqDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Expected, Unexpected, Visitor};
use smallvec::SmallVec;
use std::cell::RefCell;
use std::fmt;

/// How deeply any value may be nested. Entities allow less.
pub(super) const LEVELS_MAX: usize = 256;
/// An error quotes a stored text up to this length.
const QUOTED_BYTES_MAX: usize = 80;
const IGNORED_FIELDS_MAX: usize = 32;

thread_local! {
    /// It is set during [`with_ignored_fields`]. serde passes no context through an author's code.
    static IGNORED_FIELDS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Runs `decode`, and also returns the names of the stored fields that its types lack. Nulls do not count.
pub fn with_ignored_fields<T>(decode: impl FnOnce() -> T) -> (T, Vec<String>) {
    IGNORED_FIELDS.set(Some(Vec::new()));
    let result = decode();
    (result, IGNORED_FIELDS.take().unwrap_or_default())
}

/// What does not fit, and where. It is boxed, because each level of a value returns a result.
#[derive(Debug)]
pub(super) struct Mismatch(Box<Details>);

#[derive(Debug)]
struct Details {
    /// The names of the fields around it, the outermost one first.
    path: Vec<String>,
    why: String,
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)]
}

impl Mismatch {
    fn within(mut self, field: &[u8]) -> Self {
        if !field.is_empty() {
            self.0.path.insert(0, shortened(&String::from_utf8_lossy(field)).to_owned());
        }
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { path, why } = &*self.0;
        if path.is_empty() { f.write_str(why) } else { write!(f, "{}: {why}", path.join(".")) }
    }
}

impl std::error::Error for Mismatch {}

impl de::Error for Mismatch {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self(Box::new(Details { path: Vec::new(), why: why.to_string() }))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = if let Unexpected::Str(text) = found { Unexpected::Str(shortened(text)) } else { found };
        Self::custom(format_args!("invalid type: {found}, expected {expected}"))
    }
}

type Read<T> = Result<T, Mismatch>;

fn damaged() -> Mismatch {
    Mismatch::custom("its bytes are incomplete or damaged")
}

/// A number of 128 bits as the narrowest token that holds it, so that narrower types can read it.
fn narrowest(token: Token<'_>) -> Token<'_> {
    match token {
        Token::WideUnsigned(number) => number.try_into().map_or(token, Token::Unsigned),
        Token::WideSigned(number @ 0..) => narrowest(Token::WideUnsigned(number as u128)),
        Token::WideSigned(number) => number.try_into().map_or(token, Token::Signed),
        other => other,
    }
}

pub(super) struct Reader<'de> {
    /// The whole value with its notes, and the part that has not been read.
    encoded: &'de [u8],
    rest: &'de [u8],
    /// The tokens that come before `rest`, the next one last.
    ahead: SmallVec<[Token<'de>; 3]>,
    levels: usize,
    /// What is left of [`Note::Wide`], once that was needed.
    wide: Option<&'de [u8]>,
    /// The name of the field whose value comes next.
    field: &'de [u8],
    /// See [`Note::Positions`]. It is a sum, because the entries of a hash map come in any order.
    positions: u64,
    /// The error for a number in place of a variant, unless the notes explain that.
    numbered_variant: Option<Mismatch>,
    /// Whether numbers beyond 64 bits are read as texts, for a type that only shows them.
    pub(super) shows_wide_as_text: bool,
    /// Whether a number comes in the type that was asked for. Earlier releases did not do that.
    pub(super) narrows_numbers: bool,
}

impl<'de> Reader<'de> {
    pub(super) fn new(encoded: &'de [u8]) -> Self {
        debug_assert!(encoded.starts_with(NAMED_PREFIX), "the caller has looked at the prefix");
        Self {
            encoded,
            rest: &encoded[NAMED_PREFIX.len()..],
            ahead: SmallVec::new(),
            levels: 0,
            wide: None,
            field: &[],
            positions: 0,
            numbered_variant: None,
            shows_wide_as_text: false,
            narrows_numbers: true,
        }
    }

    /// The text of [`Note::Positions`] for what was read.
    pub(super) fn positions(&self) -> String {
        format!("{:x}", self.positions)
    }

    /// Checks that what was read by its position still has that position. A tuple may be read as a struct.
    pub(super) fn check_positions(self) -> Read<()> {
        if self.positions == 0 {
            return Ok(());
        }
        match Note::Positions.of(self.encoded) {
            Some(noted) if noted == self.positions() => Ok(()),
            Some(_) => {
                Err(Mismatch::custom("it is stored without names, and its fields or variants have changed"))
            }
            None => self.numbered_variant.map_or(Ok(()), Err),
        }
    }

    fn add_positions(&mut self, names: &[&str]) {
        let hash =
            names.iter().fold(1, |seed, name| xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), seed));
        self.positions = self.positions.wrapping_add(hash);
    }

    fn next(&mut self) -> Read<Token<'de>> {
        if let Some(token) = self.ahead.pop() {
            return Ok(token);
        }

        let token = take_token(&mut self.rest).ok_or_else(damaged)?;
        let Token::Bytes(block) = token else { return Ok(token) };
        let Ok(bits) = block.try_into().map(u128::from_be_bytes) else { return Ok(token) };

        let kinds =
            self.wide.get_or_insert_with(|| Note::Wide.of(self.encoded).unwrap_or_default().as_bytes());
        Ok(match kinds.split_off_first() {
            Some(kind) if *kind == Wide::Unsigned as u8 => narrowest(Token::WideUnsigned(bits)),
            Some(kind) if *kind == Wide::Signed as u8 => narrowest(Token::WideSigned(bits as i128)),
            _ => token,
        })
    }

    fn peek(&mut self) -> Read<Token<'de>> {
        let token = self.next()?;
        self.ahead.push(token);
        Ok(token)
    }

    fn descend(&mut self, count: usize) -> Read<Parts<'_, 'de>> {
        self.levels += 1;
        if self.levels > LEVELS_MAX {
            return Err(Mismatch::custom(format_args!("it has more than {LEVELS_MAX} levels")));
        }
        Ok(Parts { reader: self, count, left: count })
    }

    /// Takes one `Some` off the next value, or the whole value if that is `None`.
    fn begin_option(&mut self) -> Read<bool> {
        match self.next()? {
            Token::Null(0) => return Ok(false),
            Token::Null(somes) => self.ahead.push(Token::Null(somes - 1)),
            other => self.ahead.push(other),
        }
        Ok(true)
    }

    /// Checks that the next value is not rounded by a float with so many binary digits.
    fn require_exact(&mut self, digits: u32, float: &str) -> Read<()> {
        let fits = |number: u64| number.leading_zeros() + number.trailing_zeros() + digits >= u64::BITS;
        let fits_single = |number: f64| number.is_nan() || f64::from(number as f32) == number;
        let rounded = match self.peek()? {
            Token::Unsigned(number) if !fits(number) => Unexpected::Unsigned(number),
            Token::Signed(number) if !fits(number.unsigned_abs()) => Unexpected::Signed(number),
            Token::Double(number) if digits < f64::MANTISSA_DIGITS && !fits_single(number) => {
                Unexpected::Float(number)
            }
            _ => return Ok(()),
        };
        Err(Mismatch::custom(format_args!("invalid value: {rounded} would be rounded as {float}")))
    }

    /// Takes the next value as 128 bits, if it can be that. Releases up to 0.2.0 have stored
    /// 128 bits without a note, so for those only the reading type says whether they have a sign.
    fn take_wide(&mut self, is_signed: bool) -> Read<Option<u128>> {
        let bits = match self.peek()? {
            Token::Unsigned(number) => Some(number.into()),
            Token::Signed(number) if is_signed => Some(number as u128),
            Token::Bytes(block) => block.try_into().ok().map(u128::from_be_bytes),
            _ => None,
        };
        Ok(bits.inspect(|_| _ = self.ahead.pop()))
    }

    fn begin_struct(&mut self, fields: &[&str], expected: &dyn Expected) -> Read<()> {
        match self.peek()? {
            Token::List(_) => self.add_positions(fields),
            Token::Map(1..) if matches!(take_token(&mut { self.rest }), Some(Token::Unsigned(_))) => {
                return Err(Mismatch::invalid_type(Unexpected::Other("map with numbers as keys"), expected));
            }
            _ => {}
        }
        Ok(())
    }

    /// The variant has one part if it has content, and otherwise none.
    fn begin_enum(&mut self, variants: &[&str], expected: &dyn Expected) -> Read<Parts<'_, 'de>> {
        self.peek()?;
        let has_content = matches!(self.ahead.last(), Some(Token::Map(1)));
        if has_content {
            self.ahead.pop();
        }

        if let Token::Unsigned(number) = self.peek()? {
            self.add_positions(variants);
            self.numbered_variant
                .get_or_insert_with(|| Mismatch::invalid_type(Unexpected::Unsigned(number), expected));
        }
        self.descend(has_content.into())
    }

    fn ignore(&mut self) -> Read<()> {
        let has_value = !matches!(self.peek()?, Token::Null(0));
        IGNORED_FIELDS.with_borrow_mut(|ignored| {
            if let Some(ignored) = ignored.as_mut().filter(|it| has_value && it.len() < IGNORED_FIELDS_MAX) {
                let name = shortened(&String::from_utf8_lossy(self.field)).to_owned();
                ignored.extend((!ignored.contains(&name)).then_some(name));
            }
        });
        skip_value(|| self.next().ok()).ok_or_else(damaged)
    }

    /// The libraries present an extension as a pair of a number and bytes.
    fn unfold_extension(&mut self, kind: i8, content: &'de [u8]) -> &mut Self {
        self.ahead.extend([Token::Bytes(content), Token::Signed(kind.into()), Token::List(2)]);
        self
    }

    fn wide_as_text(&self, token: Token<'_>) -> Option<String> {
        match token {
            Token::WideUnsigned(number) if self.shows_wide_as_text => Some(number.to_string()),
            Token::WideSigned(number) if self.shows_wide_as_text => Some(number.to_string()),
            _ => None,
        }
    }
}

fn text_of(bytes: &[u8]) -> Read<&str> {
    str::from_utf8(bytes).map_err(|_| damaged())
}

macro_rules! narrow_numbers {
    ($($method:ident($number:ty) => $visit:ident),+) => {$(
        /// A visitor that is written by hand may take only the type that it asks for.
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
            let number = match self.peek()? {
                _ if !self.narrows_numbers => None,
                Token::Unsigned(number) => <$number>::try_from(i128::from(number)).ok(),
                Token::Signed(number) => <$number>::try_from(i128::from(number)).ok(),
                _ => None,
            };
            let Some(number) = number else { return self.deserialize_any(visitor) };
            self.ahead.pop();
            visitor.$visit(number)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Mismatch;

    serde::forward_to_deserialize_any!(bool u64 char bytes byte_buf unit map identifier);
    narrow_numbers!(deserialize_u8(u8) => visit_u8, deserialize_u16(u16) => visit_u16);
    narrow_numbers!(deserialize_u32(u32) => visit_u32, deserialize_i8(i8) => visit_i8);
    narrow_numbers!(deserialize_i16(i16) => visit_i16, deserialize_i32(i32) => visit_i32);
    narrow_numbers!(deserialize_i64(i64) => visit_i64);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        match self.next()? {
            Token::Null(0) => visitor.visit_unit(),
            Token::Null(somes) => {
                self.ahead.push(Token::Null(somes - 1));
                visitor.visit_some(self)
            }
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Single(number) => visitor.visit_f32(number),
            Token::Double(number) => visitor.visit_f64(number),
            Token::Text(text) => visitor.visit_borrowed_str(text_of(text)?),
            Token::Bytes(block) => visitor.visit_borrowed_bytes(block),
            Token::List(count) => {
                let mut parts = self.descend(count)?;
                let list = visitor.visit_seq(&mut parts)?;
                parts.end()?;
                Ok(list)
            }
            Token::Map(count) => {
                let mut parts = self.descend(count)?;
                let map = visitor.visit_map(&mut parts)?;
                parts.end()?;
                Ok(map)
            }
            Token::Extension(kind, content) => {
                visitor.visit_newtype_struct(self.unfold_extension(kind, content))
            }
            token if let Some(text) = self.wide_as_text(token) => visitor.visit_str(&text),
            Token::WideUnsigned(number) => visitor.visit_u128(number),
            Token::WideSigned(number) => visitor.visit_i128(number),
        }
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        match self.take_wide(false)? {
            Some(bits) => visitor.visit_u128(bits),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        match self.take_wide(true)? {
            Some(bits) => visitor.visit_i128(bits as i128),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        self.require_exact(f32::MANTISSA_DIGITS, "f32")?;
        self.deserialize_any(visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        self.require_exact(f64::MANTISSA_DIGITS, "f64")?;
        self.deserialize_any(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        match self.peek()? {
            // These may be a UUID or a number, and yet be valid UTF-8.
            Token::Bytes(block) if block.len() == Wide::BYTES => {
                Err(Mismatch::invalid_type(Unexpected::Bytes(block), &visitor))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        if self.begin_option()? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Read<V::Value> {
        if let Token::List(0) = self.peek()? {
            self.ahead.pop();
            return visitor.visit_unit();
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Read<V::Value> {
        if name == super::tokens::EXTENSION_STRUCT
            && let Token::Extension(kind, content) = self.peek()?
        {
            self.ahead.pop();
            self.unfold_extension(kind, content);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        let Token::Bytes(block) = self.peek()? else { return self.deserialize_any(visitor) };
        self.ahead.pop();
        SeqDeserializer::new(block.iter().copied()).deserialize_any(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Read<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Read<V::Value> {
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Read<V::Value> {
        self.begin_struct(fields, &visitor)?;
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Read<V::Value> {
        let mut parts = self.begin_enum(variants, &visitor)?;
        let variant = visitor.visit_enum(&mut parts)?;
        parts.end()?;
        Ok(variant)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        self.ignore()?;
        visitor.visit_unit()
    }
}

/// The elements of a list, the entries of a map, or the content of a variant.
struct Parts<'a, 'de> {
    reader: &'a mut Reader<'de>,
    count: usize,
    left: usize,
}

impl<'de> Parts<'_, 'de> {
    fn take(&mut self) -> bool {
        let has_more = self.left > 0;
        self.left -= usize::from(has_more);
        has_more
    }

    fn take_entry(&mut self) -> Read<bool> {
        if !self.take() {
            return Ok(false);
        }
        self.reader.field = if let Token::Text(name) = self.reader.peek()? { name } else { &[] };
        Ok(true)
    }

    fn take_content(&mut self) -> Read<&mut Reader<'de>> {
        if !self.take() {
            return Err(Mismatch::invalid_type(Unexpected::UnitVariant, &"a variant with content"));
        }
        Ok(self.reader)
    }

    fn end(self) -> Read<()> {
        self.reader.levels -= 1;
        match self.left {
            0 => Ok(()),
            left => Err(Mismatch::invalid_length(self.count, &&*format!("{} elements", self.count - left))),
        }
    }

    /// A damaged header must not make anybody allocate more than the input has.
    fn plausible_count(&self) -> usize {
        self.left.min(self.reader.rest.len())
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<Option<S::Value>> {
        if self.take() { Ok(Some(seed.deserialize(&mut *self.reader)?)) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.plausible_count())
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_, 'de> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<Option<S::Value>> {
        if self.take_entry()? { Ok(Some(seed.deserialize(&mut *self.reader)?)) } else { Ok(None) }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<S::Value> {
        let field = self.reader.field;
        seed.deserialize(&mut *self.reader).map_err(|mismatch| mismatch.within(field))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.plausible_count())
    }
}

impl<'de> de::EnumAccess<'de> for &mut Parts<'_, 'de> {
    type Error = Mismatch;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Read<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Parts<'_, 'de> {
    type Error = Mismatch;

    fn unit_variant(self) -> Read<()> {
        if self.take() { de::Deserialize::deserialize(&mut *self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Read<S::Value> {
        seed.deserialize(self.take_content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Read<V::Value> {
        self.take_content()?.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Read<V::Value> {
        self.take_content()?.deserialize_struct("", fields, visitor)
    }
}
