//! The settings for the search for damage. The comments appear in `config/reference.toml`.

// `section!` makes the type public, and programs do not need it.
#![allow(unreachable_pub)]

use super::{Kind, SettingsOfModule, Size, Span};
use crate::{declare, section};
use ringwork_core::internal::integrity::{SCRUB_BYTES_PER_SECOND, SCRUB_INTERVAL};

declare!(SettingsOfModule::of::<ScrubSettings>());

section! {
    /// The search for damage.
    ScrubSettings at "store" {
        /// How often the node verifies all its tables and search indexes, and the replicas of entities compare their
        /// data. The tables are also verified after each start.
        scrub_interval: Span = Span::from_secs(SCRUB_INTERVAL.as_secs()),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(365 * 86_400) };
        /// The rate limit of the scrub that verifies the tables. If a pass takes longer than
        /// `store.scrub_interval`, the next one follows at once.
        scrub_bytes_per_second: Size = Size::from_bytes(SCRUB_BYTES_PER_SECOND),
            Kind::Size { min: Size::from_bytes(64 * 1024), max: Size::from_bytes(1 << 34) };
    }
}
