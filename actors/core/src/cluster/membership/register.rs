//! A last-writer-wins register: of all values that were ever written, the greatest (counter, value, writer) is kept.
//! This module decides which of two concurrent writes wins. It does not know what values mean, except that a value may
//! be *final*, and then no higher counter replaces it.
//!
//! Version vectors with a table for conflicts would not work, because such a rule is not associative. If the table says
//! x > y, y > z and z > x, the result for three concurrent writes depends on the order in which they are merged (see
//! the tests of [`crate::cluster::membership`]). A total order has no such problem.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

/// A value that a register can hold.
pub trait RegisterValue: Clone + Ord {
    /// Whether this value is kept against every later write.
    fn is_final(&self) -> bool {
        false
    }
}

impl RegisterValue for String {}
impl RegisterValue for bool {}
impl<T: Clone + Ord> RegisterValue for Option<T> {}

/// A last-writer-wins register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Register<T> {
    counter: u64,
    value: T,
    writer: NodeId,
}

impl<T: RegisterValue> Register<T> {
    /// A register with its first value.
    pub fn new(value: T, writer: NodeId) -> Self {
        Self { counter: 1, value, writer }
    }

    /// The current value.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Whether it still has its first value.
    #[doc(hidden)]
    pub fn is_original(&self) -> bool {
        self.counter == 1
    }

    /// Writes a value. A final value is not replaced. Returns whether the register now has `value`.
    pub fn set(&mut self, value: T, writer: NodeId) -> bool {
        if self.value == value {
            return true;
        }
        if self.value.is_final() {
            return false;
        }
        *self = Self { counter: self.counter.saturating_add(1), value, writer };
        true
    }

    /// Merges two registers. Returns whether this one changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let grows = other.key() > self.key();
        if grows {
            *self = other.clone();
        }
        grows
    }

    fn key(&self) -> (bool, u64, &T, NodeId) {
        (self.value.is_final(), self.counter, &self.value, self.writer)
    }
}
