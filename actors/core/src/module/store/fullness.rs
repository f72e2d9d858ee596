//! How full a disk is, in steps. Each kind of writer pauses at one of them.

/// Which writers a disk still has room for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[non_exhaustive]
pub enum Fullness {
    /// All.
    #[default]
    Roomy,
    /// Data that can wait is not added, so that the last room is left to clients.
    Tight,
    /// Only the reserve is left: no data is added, but deletes are taken.
    Full,
    /// There is no room to record a delete.
    Exhausted,
}

impl Fullness {
    /// What has to stay free before data that can wait is added.
    pub fn roomy_from_bytes(reserve_bytes: u64, disk_bytes: u64) -> u64 {
        reserve_bytes + (reserve_bytes / 8).min(disk_bytes / 256)
    }

    /// The fullness of a disk that can still record deletes.
    pub fn of(free_bytes: u64, reserve_bytes: u64, disk_bytes: u64) -> Self {
        match free_bytes {
            _ if free_bytes < reserve_bytes => Self::Full,
            _ if free_bytes < Self::roomy_from_bytes(reserve_bytes, disk_bytes) => Self::Tight,
            _ => Self::Roomy,
        }
    }
}
