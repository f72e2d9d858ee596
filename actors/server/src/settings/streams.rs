//! The settings for live streams. The comments appear in `config/reference.toml`.

// `section!` makes the type public, and programs do not need it.
#![allow(unreachable_pub)]

use super::{Kind, SettingsOfModule};
use crate::{declare, section};

declare!(SettingsOfModule::of::<StreamSettings>());

section! {
    /// Live streams.
    StreamSettings at "http" {
        /// Maximum open streams and other subscribers for each module; all entities count as one. Further clients
        /// are told to retry in two seconds. Keep the sum well below `http.connections_max`.
        streams_max: usize = 1024, Kind::Count { min: 1, max: 1_048_576 };
    }
}
