//! The settings for memory and disk space, and how the memory is shared out. The comments appear in
//! `config/reference.toml`.

use super::{Kind, Settings, SettingsOfModule, Size};
use crate::{declare, section};
use ringwork_platform::process;

const MIB: u64 = 1024 * 1024;
const BYTES_MAX: Size = Size::from_bytes(1 << 44);
/// A node needs this much without caches and queues of any use.
pub(crate) const MEMORY_BYTES_MIN: u64 = 128 * MIB;

declare!(SettingsOfModule::of::<MemorySettings>().with_rule(super::Rule {
    key: "node.memory_bytes_max",
    relation: "0, or at least 128MiB and more than",
    other: "store.cache_bytes",
    holds: |settings| {
        let bytes = settings.section::<MemorySettings>().memory_bytes_max.bytes();
        bytes == 0 || bytes >= MEMORY_BYTES_MIN && bytes > settings.store.cache_bytes.bytes()
    },
}));
declare!(SettingsOfModule::of::<DiskSettings>());

section! {
    /// Memory.
    MemorySettings at "node" {
        /// The memory that the node may use. It sizes the cache, the write buffers and the queues, except those
        /// set to a non-default value. With 0 it is the limit of the container or the systemd unit;
        /// without such a limit, all sizes keep their defaults. Modules that keep their data in memory need
        /// more.
        memory_bytes_max: Size = Size::from_bytes(0), Kind::Size { min: Size::from_bytes(0), max: BYTES_MAX };
    }
}

section! {
    /// Disk space.
    DiskSettings at "store" {
        /// With less free space on its disk, the node takes only reads and deletes. On a small disk, the default
        /// is an eighth of it. The node keeps more if it needs that to flush its buffers or to rewrite a partition.
        free_bytes_min: Size = Size::from_bytes(512 * MIB), Kind::Size { min: Size::from_bytes(0), max: BYTES_MAX };
    }
}

/// How much has to stay free on a disk of this size.
pub(crate) fn free_bytes_min(settings: &Settings, disk_bytes: u64) -> u64 {
    let given = settings.section::<DiskSettings>().free_bytes_min;
    if given == DiskSettings::default().free_bytes_min {
        given.bytes().min(disk_bytes / 8)
    } else {
        given.bytes()
    }
}

/// How a node shares out its memory. More than half is left for indexes, connections and the allocator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemoryShares {
    pub(crate) total_bytes: Option<u64>,
    pub(crate) cache_bytes: u64,
    pub(crate) queue_bytes: u64,
    /// The next two are upper limits: they never raise what a node takes without a total.
    pub(crate) unflushed_bytes: u64,
    pub(crate) answer_bytes: u64,
}

impl MemoryShares {
    pub(crate) fn of(settings: &Settings) -> Self {
        let given =
            Some(settings.section::<MemorySettings>().memory_bytes_max.bytes()).filter(|bytes| *bytes > 0);
        Self::of_total(settings, given.or_else(process::memory_limit_bytes))
    }

    fn of_total(settings: &Settings, total_bytes: Option<u64>) -> Self {
        let (store, usual) = (&settings.store, Settings::default().store);
        let share = |parts: u64| total_bytes.map(|bytes| bytes.max(MEMORY_BYTES_MIN) / parts);
        let (cache_bytes, queue_bytes) = (store.cache_bytes.bytes(), store.queue_bytes_max.bytes());
        Self {
            total_bytes,
            cache_bytes: share(8).filter(|_| store.cache_bytes == usual.cache_bytes).unwrap_or(cache_bytes),
            queue_bytes: share(16)
                .filter(|bytes| store.queue_bytes_max == usual.queue_bytes_max && *bytes < queue_bytes)
                .unwrap_or(queue_bytes),
            unflushed_bytes: share(12).unwrap_or(u64::MAX),
            answer_bytes: share(4).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_sizes_what_is_not_set() {
        let mut settings = Settings::default();
        let shares = |settings: &Settings, total_mib: Option<u64>| {
            let shares = MemoryShares::of_total(settings, total_mib.map(|mib| mib * MIB));
            [shares.cache_bytes / MIB, shares.queue_bytes / MIB]
        };
        assert_eq!(
            [None, Some(256), Some(8192)].map(|total| shares(&settings, total)),
            [[64, 64], [32, 16], [1024, 64]]
        );

        settings.store.cache_bytes = Size::from_bytes(100 * MIB);
        assert_eq!(shares(&settings, Some(256)), [100, 16]);
    }
}
