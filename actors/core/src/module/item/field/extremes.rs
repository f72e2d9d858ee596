//! Fields that keep the largest or the smallest value.

use super::{Field, Rule, decode_ordered};
use crate::clock::hybrid::HybridTime;
use crate::module::item::layout::Layout;
use crate::module::item::order::Ordered;
use crate::wire::WireError;
use std::fmt::Debug;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A type whose default is its least value.
pub trait FromLeast: Ordered + Ord + Default + Clone + Debug + Send + Sync + 'static {}

macro_rules! from_least {
    ($($value:ty),+) => {$( impl FromLeast for $value {} )+};
}

from_least!(u8, u16, u32, u64, u128, usize, bool, String, Vec<u8>, HybridTime, Duration);

impl<T: Ordered + Ord + Clone + Debug + Send + Sync + 'static> FromLeast for Option<T> {}
impl<A: FromLeast, B: FromLeast> FromLeast for (A, B) {}

/// A type with a least value, which a [`Max`] has before it is raised.
#[diagnostic::on_unimplemented(
    message = "`Max` cannot hold `{Self}`",
    note = "it holds numbers, `bool`, `String`, `Vec<u8>`, `SystemTime`, `Duration`, `HybridTime` and pairs of them"
)]
pub trait Least: Ordered + PartialOrd + Clone + Debug + Send + Sync + 'static {
    /// The least value.
    fn least() -> Self;
}

impl<T: FromLeast> Least for T {
    fn least() -> Self {
        Self::default()
    }
}

/// Types whose default is not their least value, and the pairs that they are in.
macro_rules! least {
    ($($value:ty = $least:expr),+) => {$(
        impl Least for $value {
            fn least() -> Self {
                $least
            }
        }

        impl<B: Least> Least for ($value, B) {
            fn least() -> Self {
                ($least, B::least())
            }
        }

        impl<A: FromLeast> Least for (A, $value) {
            fn least() -> Self {
                (A::default(), $least)
            }
        }
    )+};
}

least!(i8 = i8::MIN, i16 = i16::MIN, i32 = i32::MIN, i64 = i64::MIN, i128 = i128::MIN, isize = isize::MIN);
least!(f32 = f32::NEG_INFINITY, f64 = f64::NEG_INFINITY, SystemTime = UNIX_EPOCH);

/// False for NaN, which is neither larger nor smaller than anything.
fn has_order<T: PartialOrd>(value: &T) -> bool {
    value.partial_cmp(value).is_some()
}

fn unordered(value: &dyn Debug) -> WireError {
    WireError::Body(format!("{value:?} is outside the order of a Max or Min field"))
}

/// The largest value that any replica has. `Max<bool>` is true once somebody has set it.
///
/// ```
/// # use ringwork_core::prelude::*;
/// let mut best = Max(3_u64);
/// best.join(Max(7)); // what another replica has
/// best.raise(5);
/// assert_eq!(best, Max(7));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Max<T>(pub T);

impl<T: Least> Default for Max<T> {
    fn default() -> Self {
        Self(T::least())
    }
}

impl<T: Least> Max<T> {
    /// Sets the value, unless it is larger already.
    pub fn raise(&mut self, to: T) {
        if to > self.0 {
            self.0 = to;
        }
    }
}

impl<T: Least> Field for Max<T> {
    const RULE: Rule = Rule::LARGEST;

    fn layout() -> Layout {
        Layout::ordered::<T>()
    }

    fn join(&mut self, other: Self) {
        self.raise(other.0);
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        if has_order(&self.0) && self.0 >= T::least() {
            Ok(self.0.ordered())
        } else {
            Err(unordered(&self.0))
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode_ordered(bytes).map(Self)
    }
}

/// The smallest value that any replica has; `None` before there is one.
///
/// ```
/// # use ringwork_core::prelude::*;
/// let mut lowest = Min::default();
/// lowest.join(Min(Some(7_u64)));
/// lowest.lower(9);
/// assert_eq!(lowest.0, Some(7));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Min<T>(pub Option<T>);

impl<T> Default for Min<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialOrd> Min<T> {
    /// Sets the value, unless it is smaller already.
    pub fn lower(&mut self, to: T) {
        if has_order(&to) && self.0.as_ref().is_none_or(|value| to < *value) {
            self.0 = Some(to);
        }
    }
}

impl<T: Ordered + PartialOrd + Clone + Debug + Send + Sync + 'static> Field for Min<T> {
    const RULE: Rule = Rule::SMALLEST;

    fn layout() -> Layout {
        Layout::ordered::<T>()
    }

    fn join(&mut self, other: Self) {
        if let Some(value) = other.0 {
            self.lower(value);
        }
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        match &self.0 {
            Some(value) if has_order(value) => Ok(value.ordered()),
            Some(value) => Err(unordered(value)),
            None => Ok(Vec::new()),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.is_empty() { Ok(Self(None)) } else { decode_ordered(bytes).map(|value| Self(Some(value))) }
    }
}
