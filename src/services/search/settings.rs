//! The settings of search. The comments appear in `config/reference.toml`.

use ringwork_node::settings::{Kind, SettingsOfModule};
use ringwork_node::{declare, section};

declare!(SettingsOfModule::of::<SearchSettings>());

section! {
    /// Full-text search.
    SearchSettings at "search" {
        /// Whether the node runs the search module. The same on all nodes of a cluster. Without an index it
        /// uses almost no resources.
        enabled: bool = true, Kind::Flag;
    }
}
