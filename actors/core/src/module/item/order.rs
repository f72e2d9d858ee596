//! Values as bytes that sort as the values do: for the keys of items, and for fields of which the largest or the
//! smallest value is kept. A value has exactly one encoding, and no encoding is the beginning of another one of the
//! same type.

mod libraries;
pub(crate) mod shape;
#[cfg(test)]
mod tests;

use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, Dot, NodeId, ReplicaId};
use shape::Shape;
use std::cmp::Reverse;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use ringwork_derive::Ordered;

/// A value with an encoding that sorts as the value does: a key of a map, or a term of an index. Derive it for your
/// own structs and enums.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no encoding that sorts as its values do: if it is your own type, add `#[derive(Ordered)]`",
    note = "numbers, `bool`, `char`, `String`, `Vec<u8>`, `Uuid`, times, and their options, tuples and arrays have one",
    note = "dates, `DateTime<Utc>` and `Decimal` need the feature `chrono`, `time` or `decimal` of ringwork"
)]
pub trait Ordered: Sized {
    /// How the encoding is put together.
    #[doc(hidden)]
    const SHAPE: Shape = Shape::Plain(std::any::type_name::<Self>, shape::skip::<Self>);

    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);
    /// Takes a value from the front of `from`; `None` if there is none.
    fn take(from: &mut &[u8]) -> Option<Self>;

    /// The encoding.
    fn ordered(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(size_of::<Self>());
        self.put(&mut out);
        out
    }
}

fn take_bytes<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, rest) = from.split_first_chunk::<N>()?;
    *from = rest;
    Some(*bytes)
}

/// An unsigned number: how many bytes follow, and the bytes without leading zeros.
macro_rules! unsigned {
    ($($number:ty),+) => {$(
        impl Ordered for $number {
            fn put(&self, out: &mut Vec<u8>) {
                let bytes = self.to_be_bytes();
                let zeros = (self.leading_zeros() / 8) as usize;
                out.push((bytes.len() - zeros) as u8);
                out.extend_from_slice(bytes.get(zeros..).unwrap_or_default());
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                let [length] = take_bytes(from)?;
                let (bytes, rest) = from.split_at_checked(usize::from(length))?;
                let mut number = [0; size_of::<Self>()];
                let zeros = number.len().checked_sub(bytes.len())?;
                number.get_mut(zeros..)?.copy_from_slice(bytes);
                *from = rest;
                (bytes.first() != Some(&0)).then(|| Self::from_be_bytes(number))
            }
        }
    )+};
}

unsigned!(u8, u16, u32, u64, u128);

/// A signed number: its bits, with the sign turned round, so that negative numbers come first.
macro_rules! signed {
    ($($number:ty, $bits:ty);+) => {$(
        impl Ordered for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&(*self as $bits ^ 1 << (<$bits>::BITS - 1)).to_be_bytes());
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                let bits = <$bits>::from_be_bytes(take_bytes(from)?);
                Some((bits ^ 1 << (<$bits>::BITS - 1)) as Self)
            }
        }
    )+};
}

signed!(i8, u8; i16, u16; i32, u32; i64, u64; i128, u128);

/// A float: its bits, all inverted if it is negative, and otherwise only the sign. NaN cannot be read.
macro_rules! float {
    ($($number:ty, $bits:ty);+) => {$(
        impl Ordered for $number {
            fn put(&self, out: &mut Vec<u8>) {
                // Adding zero turns -0.0 into 0.0, to which it is equal.
                let bits = (self + 0.0).to_bits();
                let sign = 1 << (<$bits>::BITS - 1);
                out.extend_from_slice(&(if bits & sign == 0 { bits ^ sign } else { !bits }).to_be_bytes());
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                let bits = <$bits>::from_be_bytes(take_bytes(from)?);
                let sign = 1 << (<$bits>::BITS - 1);
                Some(Self::from_bits(if bits & sign == 0 { !bits } else { bits ^ sign })).filter(|read| !read.is_nan())
            }
        }
    )+};
}

float!(f32, u32; f64, u64);

/// Sizes have the same encoding on every machine.
macro_rules! size {
    ($($size:ty, $number:ty);+) => {$(
        impl Ordered for $size {
            fn put(&self, out: &mut Vec<u8>) {
                (*self as $number).put(out);
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                <$number>::take(from)?.try_into().ok()
            }
        }
    )+};
}

size!(usize, u64; isize, i64);

/// A number that is not zero is stored as the plain one, so a program can change between the two.
macro_rules! non_zero {
    ($($number:ty),+) => {$(
        impl Ordered for std::num::NonZero<$number> {
            const SHAPE: Shape = <$number>::SHAPE;

            fn put(&self, out: &mut Vec<u8>) {
                self.get().put(out);
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                Self::new(<$number>::take(from)?)
            }
        }
    )+};
}

non_zero!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);

fn of_nanoseconds(nanoseconds: u128) -> Option<Duration> {
    (nanoseconds <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanoseconds))
}

impl Ordered for Duration {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_nanos().put(out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        of_nanoseconds(u128::take(from)?)
    }
}

/// Nanoseconds since 1970, negative before.
impl Ordered for SystemTime {
    fn put(&self, out: &mut Vec<u8>) {
        match self.duration_since(UNIX_EPOCH) {
            Ok(since) => (since.as_nanos() as i128).put(out),
            Err(before) => (-(before.duration().as_nanos() as i128)).put(out),
        }
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let nanoseconds = i128::take(from)?;
        let distance = of_nanoseconds(nanoseconds.unsigned_abs())?;
        if nanoseconds < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
    }
}

impl Ordered for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        match take_bytes(from)? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }
}

/// Bytes end with two zeros; a zero within them is followed by 255. So what is shorter sorts first.
pub fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(*byte);
        if *byte == 0 {
            out.push(255);
        }
    }
    out.extend_from_slice(&[0, 0]);
}

impl Ordered for Vec<u8> {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(self, out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let mut bytes = Self::new();
        loop {
            match take_bytes(from)? {
                [0] => match take_bytes(from)? {
                    [0] => return Some(bytes),
                    [255] => bytes.push(0),
                    _ => return None,
                },
                [byte] => bytes.push(byte),
            }
        }
    }
}

impl Ordered for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(self.as_bytes(), out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Vec::take(from)?).ok()
    }
}

impl<T: Ordered> Ordered for Option<T> {
    const SHAPE: Shape = Shape::Option(&T::SHAPE);

    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_some().into());
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        if bool::take(from)? { T::take(from).map(Some) } else { Some(None) }
    }
}

macro_rules! tuple {
    ($(($($name:ident),*)),+) => {$(
        impl<$($name: Ordered),*> Ordered for ($($name,)*) {
            const SHAPE: Shape = Shape::Tuple(&[$($name::SHAPE),*]);

            #[allow(non_snake_case, unused_variables, clippy::unused_unit)]
            fn put(&self, out: &mut Vec<u8>) {
                let ($($name,)*) = self;
                $($name.put(out);)*
            }

            #[allow(unused_variables)]
            fn take(from: &mut &[u8]) -> Option<Self> {
                Some(($($name::take(from)?,)*))
            }
        }
    )+};
}

tuple!((), (A), (A, B), (A, B, C), (A, B, C, D));

impl<T: Ordered, const N: usize> Ordered for [T; N] {
    const SHAPE: Shape = Shape::Tuple(&[T::SHAPE; N]);

    fn put(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|element| element.put(out));
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        (0..N).map(|_| T::take(from)).collect::<Option<Vec<_>>>()?.try_into().ok()
    }
}

/// All bits are inverted. That reverses the order, because no encoding is the beginning of another one.
impl<T: Ordered> Ordered for Reverse<T> {
    const SHAPE: Shape = Shape::Reverse(&T::SHAPE);

    fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.0.put(out);
        out.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        take_inverted(from, T::take).map(Self)
    }
}

fn take_inverted<T>(from: &mut &[u8], take: impl FnOnce(&mut &[u8]) -> Option<T>) -> Option<T> {
    let inverted = Vec::from_iter(from.iter().map(|byte| !byte));
    let mut rest = inverted.as_slice();
    let value = take(&mut rest)?;

    *from = from.get(from.len().checked_sub(rest.len())?..)?;
    Some(value)
}

impl Ordered for HybridTime {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        take_bytes(from).map(|bytes| Self(u64::from_be_bytes(bytes)))
    }
}

impl Ordered for ReplicaId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        take_bytes(from).map(|bytes| Self(u64::from_be_bytes(bytes)))
    }
}

impl Ordered for NodeId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        take_bytes(from).map(Self)
    }
}

impl Ordered for Stamp {
    fn put(&self, out: &mut Vec<u8>) {
        (self.time, self.node, self.boot.0).put(out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let (time, node, boot) = Ordered::take(from)?;
        Some(Self { time, node, boot: Boot(boot) })
    }
}

impl Ordered for Dot {
    fn put(&self, out: &mut Vec<u8>) {
        (self.actor, self.counter).put(out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let (actor, counter) = Ordered::take(from)?;
        Some(Self { actor, counter })
    }
}
