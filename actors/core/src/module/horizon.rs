//! The two times by which a vnode may destroy data. Neither is later than the wall clock.

/// Both are milliseconds since 1970, and 0 while they are unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Horizon {
    /// A majority of the members has reached this time. Values expire by it.
    pub confirmed_ms: u64,
    /// All deletions before this time have reached every copy of the data. Tombstones expire by it.
    pub stable_ms: u64,
}

impl Horizon {
    /// For a vnode that has no other replicas and trusts its clock, as in a unit test.
    pub fn at(now_ms: u64) -> Self {
        Self { confirmed_ms: now_ms, stable_ms: now_ms }
    }
}
