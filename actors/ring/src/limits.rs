//! The sizes that a ring can have.

/// The fewest partitions of a ring. With fewer, eight nodes could not each own one.
pub const RING_SIZE_MIN: u32 = 8;
/// The most partitions of a ring, because partition numbers have 16 bits.
pub const RING_SIZE_MAX: u32 = 65_536;
/// The default number of partitions of a new ring. Three, four, five and six nodes get equal shares, and with three
/// nodes each has a replica of everything. Suitable for up to about ten nodes.
pub const RING_SIZE_DEFAULT: u32 = 60;
