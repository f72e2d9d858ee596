//! Splits MessagePack into numbers, texts, and the headers of lists and maps.

use rmp::Marker;

/// Precedes MessagePack. No length and no number of the compact encoding begins with its first byte.
pub const NAMED_PREFIX: &[u8] = b"\xff\0pack\0";
/// The extension for `Some(None)` and `Some(())`. Its one byte is the number of `Some`.
pub(super) const SOME_EXTENSION: i8 = b'S' as i8;
/// By a convention of the MessagePack libraries, a newtype with this name is an extension.
pub(super) const EXTENSION_STRUCT: &str = "_ExtStruct";

#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    /// A null within so many `Some`.
    Null(u8),
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    /// Numbers beyond 64 bits. Only the [notes](super::notes) tell them from bytes.
    WideUnsigned(u128),
    WideSigned(i128),
    Single(f32),
    Double(f64),
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    List(usize),
    Map(usize),
    Extension(i8, &'a [u8]),
}

fn take_array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*bytes)
}

/// Takes an unsigned number of `width` bytes.
fn take_number(input: &mut &[u8], width: usize) -> Option<u64> {
    Some(input.split_off(..width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn take_length(input: &mut &[u8], width: usize) -> Option<usize> {
    take_number(input, width)?.try_into().ok()
}

fn take_block<'a>(input: &mut &'a [u8], length_width: usize) -> Option<&'a [u8]> {
    let length = take_length(input, length_width)?;
    input.split_off(..length)
}

fn take_extension<'a>(length: usize, input: &mut &'a [u8]) -> Option<Token<'a>> {
    Some(match (i8::from_be_bytes(take_array(input)?), input.split_off(..length)?) {
        (SOME_EXTENSION, [somes]) => Token::Null(*somes),
        (kind, content) => Token::Extension(kind, content),
    })
}

/// Returns `None` if the input ends early, or is not MessagePack.
pub(super) fn take_token<'a>(input: &mut &'a [u8]) -> Option<Token<'a>> {
    Some(match Marker::from_u8(*input.split_off_first()?) {
        Marker::Null => Token::Null(0),
        Marker::True => Token::Bool(true),
        Marker::False => Token::Bool(false),
        Marker::FixPos(number) => Token::Unsigned(number.into()),
        Marker::U8 => Token::Unsigned(take_number(input, 1)?),
        Marker::U16 => Token::Unsigned(take_number(input, 2)?),
        Marker::U32 => Token::Unsigned(take_number(input, 4)?),
        Marker::U64 => Token::Unsigned(take_number(input, 8)?),
        Marker::FixNeg(number) => Token::Signed(number.into()),
        Marker::I8 => Token::Signed(i8::from_be_bytes(take_array(input)?).into()),
        Marker::I16 => Token::Signed(i16::from_be_bytes(take_array(input)?).into()),
        Marker::I32 => Token::Signed(i32::from_be_bytes(take_array(input)?).into()),
        Marker::I64 => Token::Signed(i64::from_be_bytes(take_array(input)?)),
        Marker::F32 => Token::Single(f32::from_be_bytes(take_array(input)?)),
        Marker::F64 => Token::Double(f64::from_be_bytes(take_array(input)?)),
        Marker::FixStr(length) => Token::Text(input.split_off(..usize::from(length))?),
        Marker::Str8 => Token::Text(take_block(input, 1)?),
        Marker::Str16 => Token::Text(take_block(input, 2)?),
        Marker::Str32 => Token::Text(take_block(input, 4)?),
        Marker::Bin8 => Token::Bytes(take_block(input, 1)?),
        Marker::Bin16 => Token::Bytes(take_block(input, 2)?),
        Marker::Bin32 => Token::Bytes(take_block(input, 4)?),
        Marker::FixArray(count) => Token::List(count.into()),
        Marker::Array16 => Token::List(take_length(input, 2)?),
        Marker::Array32 => Token::List(take_length(input, 4)?),
        Marker::FixMap(count) => Token::Map(count.into()),
        Marker::Map16 => Token::Map(take_length(input, 2)?),
        Marker::Map32 => Token::Map(take_length(input, 4)?),
        Marker::FixExt1 => take_extension(1, input)?,
        Marker::FixExt2 => take_extension(2, input)?,
        Marker::FixExt4 => take_extension(4, input)?,
        Marker::FixExt8 => take_extension(8, input)?,
        Marker::FixExt16 => take_extension(16, input)?,
        Marker::Ext8 => take_extension(take_length(input, 1)?, input)?,
        Marker::Ext16 => take_extension(take_length(input, 2)?, input)?,
        Marker::Ext32 => take_extension(take_length(input, 4)?, input)?,
        Marker::Reserved => return None,
    })
}

/// Passes one whole value, without recursion.
pub(super) fn skip_value<'a>(mut next: impl FnMut() -> Option<Token<'a>>) -> Option<()> {
    let mut values_left = 1_usize;
    while values_left > 0 {
        let inner = match next()? {
            Token::List(count) => count,
            Token::Map(count) => count.checked_mul(2)?,
            _ => 0,
        };
        values_left = (values_left - 1).checked_add(inner)?;
    }
    Some(())
}
