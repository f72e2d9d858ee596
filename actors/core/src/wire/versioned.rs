//! Values whose format has several versions. This module decides in which version a value is written, and how an
//! earlier one is read.
//!
//! A value is written in the oldest version that holds it without a loss. So the nodes need not agree on a version: an
//! old program reads all that it could have written itself, and equal values have equal bytes on every node.

use super::{Wire, WireError, codec};
use std::any::type_name;

type Decode<T> = fn(u16, &[u8]) -> Result<T, WireError>;
/// Appends the value in an earlier version and returns that, or appends nothing.
type Encode<T> = fn(&T, &mut Vec<u8>) -> Option<u16>;

/// The previous version of a format, for [`Wire::EARLIER`]. That type can name an earlier one in turn.
///
/// ```
/// # use ringwork_core::wire::{Earlier, Wire};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct OldLevel(u32);
/// impl Wire for OldLevel {}
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Level(i64);
/// impl Wire for Level {
///     const VERSION: u16 = 2;
///     const EARLIER: Option<Earlier<Self>> = Some(Earlier::read::<OldLevel>());
/// }
///
/// impl From<OldLevel> for Level {
///     fn from(old: OldLevel) -> Self {
///         Self(old.0.into())
///     }
/// }
/// ```
pub struct Earlier<T> {
    oldest_read: u16,
    oldest_written: u16,
    decode: Decode<T>,
    encode: Encode<T>,
}

impl<T: Wire> Earlier<T> {
    /// Reads values of `Old`. A program that has only `Old` cannot read what this one writes.
    pub const fn read<Old: Wire>() -> Self
    where
        T: TryFrom<Old>,
    {
        assert!(Old::VERSION < T::VERSION, "the type in EARLIER needs a lower VERSION");
        Self {
            oldest_read: oldest_read::<Old>(),
            oldest_written: T::VERSION,
            decode: upgrade::<Old, T>,
            encode: |_, _| None,
        }
    }

    /// Also writes a value as `Old` whenever converting it there and back gives the same value. That allows a rolling
    /// deploy, and a rollback.
    pub const fn read_and_write<Old: Wire + for<'a> TryFrom<&'a T>>() -> Self
    where
        T: TryFrom<Old>,
    {
        Self { oldest_written: oldest_written::<Old>(), encode: downgrade::<Old, T>, ..Self::read::<Old>() }
    }

    /// For a type that is made of one `Inner`, and has its versions.
    pub(crate) const fn around<Inner: Wire>(decode: Decode<T>, encode: Encode<T>) -> Option<Self> {
        if Inner::EARLIER.is_none() {
            return None;
        }
        Some(Self {
            oldest_read: oldest_read::<Inner>(),
            oldest_written: oldest_written::<Inner>(),
            decode,
            encode,
        })
    }
}

fn upgrade<Old: Wire, T: TryFrom<Old>>(version: u16, body: &[u8]) -> Result<T, WireError> {
    T::try_from(decode_body::<Old>(version, body)?).map_err(|_| {
        WireError::Body(format!(
            "a value of {} cannot be converted to {}",
            type_name::<Old>(),
            type_name::<T>()
        ))
    })
}

fn downgrade<Old: Wire + for<'a> TryFrom<&'a T>, T: Wire + TryFrom<Old>>(
    value: &T,
    out: &mut Vec<u8>,
) -> Option<u16> {
    let old = Old::try_from(value).ok()?;
    let mut body = Vec::new();
    let version = encode_body(&old, &mut body).ok()?;

    let is_lossless = codec::encode(&T::try_from(old).ok()?).ok()? == codec::encode(value).ok()?;
    is_lossless.then(|| out.append(&mut body)).map(|()| version)
}

pub(super) fn decode_option<T: Wire>(version: u16, body: &[u8]) -> Result<Option<T>, WireError> {
    match body {
        [0] => Ok(None),
        [1, value @ ..] => decode_body(version, value).map(Some),
        _ => Err(WireError::Body("it is no Option".to_owned())),
    }
}

pub(super) fn encode_option<T: Wire>(value: &Option<T>, out: &mut Vec<u8>) -> Option<u16> {
    out.push(value.is_some().into());
    let version = value.as_ref().map_or(Some(oldest_written::<T>()), |value| encode_earlier(value, out));
    out.truncate(out.len() - usize::from(version.is_none()));
    version
}

/// The oldest version that `T` reads.
pub const fn oldest_read<T: Wire>() -> u16 {
    match T::EARLIER {
        Some(earlier) => earlier.oldest_read,
        None => T::VERSION,
    }
}

/// The oldest version in which `T` is written.
pub const fn oldest_written<T: Wire>() -> u16 {
    match T::EARLIER {
        Some(earlier) => earlier.oldest_written,
        None => T::VERSION,
    }
}

/// Whether `T` reads this version.
pub fn is_known<T: Wire>(version: u16) -> bool {
    (oldest_read::<T>()..=T::VERSION).contains(&version)
}

pub(crate) fn encode_earlier<T: Wire>(value: &T, out: &mut Vec<u8>) -> Option<u16> {
    T::EARLIER.and_then(|earlier| (earlier.encode)(value, out))
}

/// Appends a value, and returns the version that it has got.
#[inline]
pub fn encode_body<T: Wire>(value: &T, out: &mut Vec<u8>) -> Result<u16, WireError> {
    match encode_earlier(value, out) {
        Some(version) => Ok(version),
        None => codec::encode_into(value, out).map(|()| T::VERSION),
    }
}

/// Reads a value that has this version.
#[inline]
pub fn decode_body<T: Wire>(version: u16, body: &[u8]) -> Result<T, WireError> {
    match T::EARLIER {
        _ if version == T::VERSION => codec::decode(body),
        Some(earlier) if is_known::<T>(version) => (earlier.decode)(version, body),
        _ => Err(WireError::Version(version)),
    }
}

/// Appends two bytes with the version, and then the value.
#[inline]
pub fn encode_into<T: Wire>(value: &T, out: &mut Vec<u8>) -> Result<(), WireError> {
    let start = out.len();
    out.extend_from_slice(&T::VERSION.to_be_bytes());
    let version = encode_body(value, out)?;
    if version != T::VERSION {
        out[start..start + size_of::<u16>()].copy_from_slice(&version.to_be_bytes());
    }
    Ok(())
}

/// The version of the output of [`encode_into`]; 0 if it is too short to have one.
pub fn version_of(bytes: &[u8]) -> u16 {
    bytes.first_chunk().map_or(0, |version| u16::from_be_bytes(*version))
}

/// Reads the output of [`encode_into`]. The error names the type, and both versions if they differ.
pub fn decode<T: Wire>(bytes: &[u8]) -> Result<T, String> {
    let version = version_of(bytes);
    decode_body(version, bytes.get(size_of::<u16>()..).unwrap_or_default())
        .map_err(|error| explain::<T>(&error))
}

/// Says why a value of `T` cannot be read.
#[cold]
pub fn explain<T: Wire>(error: &WireError) -> String {
    let name = type_name::<T>();
    match *error {
        WireError::Version(found) if found > T::VERSION => {
            format!("{name} has version {found} there, and only {} in this program", T::VERSION)
        }
        WireError::Version(found) => {
            format!(
                "{name} has version {found} there, and {} in this program, whose EARLIER lacks it",
                T::VERSION
            )
        }
        _ => format!("{name}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Unsigned(u64);
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Signed(i64);
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct WithUnit(i64, String);

    impl Wire for Unsigned {}
    impl Wire for Signed {
        const VERSION: u16 = 2;
        const EARLIER: Option<Earlier<Self>> = Some(Earlier::read_and_write::<Unsigned>());
    }
    impl Wire for WithUnit {
        const VERSION: u16 = 3;
        const EARLIER: Option<Earlier<Self>> = Some(Earlier::read_and_write::<Signed>());
    }

    impl TryFrom<Unsigned> for Signed {
        type Error = std::num::TryFromIntError;

        fn try_from(old: Unsigned) -> Result<Self, Self::Error> {
            old.0.try_into().map(Self)
        }
    }

    // Both conversions to an older type can lose something.
    impl From<&Signed> for Unsigned {
        fn from(new: &Signed) -> Self {
            Self(new.0.unsigned_abs())
        }
    }

    impl From<&WithUnit> for Signed {
        fn from(new: &WithUnit) -> Self {
            Self(new.0)
        }
    }

    impl From<Signed> for WithUnit {
        fn from(old: Signed) -> Self {
            Self(old.0, String::new())
        }
    }

    fn encoded<T: Wire>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_into(value, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_value_gets_the_oldest_version_that_holds_it() {
        for (number, unit, version) in [(5001, "", 1), (-1, "", 2), (5001, "kWh", 3)] {
            let value = Some(WithUnit(number, unit.to_owned()));
            assert_eq!(version_of(&encoded(&value)), version);
            assert_eq!(decode(&encoded(&value)), Ok(value));
        }
        assert_eq!(encoded(&Some(WithUnit(5001, String::new()))), encoded(&Some(Unsigned(5001))));
        assert_eq!(encoded(&None::<WithUnit>), encoded(&None::<Unsigned>));
    }

    #[test]
    fn what_does_not_fit_is_an_error_that_names_the_types() {
        let later = decode::<Unsigned>(&encoded(&Signed(-1))).unwrap_err();
        assert!(later.contains("Unsigned has version 2 there, and only 1"), "{later}");

        let large = decode::<Signed>(&encoded(&Unsigned(u64::MAX))).unwrap_err();
        assert!(large.contains("Unsigned cannot be converted to") && large.ends_with("Signed"), "{large}");
    }
}
