//! The settings of search. The comments appear in `config/reference.toml`.

use ringwork_server::settings::shared::SharedSettings;
use ringwork_server::settings::{Kind, SettingsOfModule};
use ringwork_server::{declare, section};

declare!(SettingsOfModule::of::<SearchSettings>());
// `SearchSettings` is released, and cannot get a new field.
declare!(SettingsOfModule::of::<UpdateSettings>());

section! {
    /// Full-text search.
    SearchSettings at "search" {
        /// Whether the node runs the search module. The same on all nodes of a cluster. Without an index it
        /// uses almost no resources.
        enabled: bool = true, Kind::Flag;
    }
}

section! {
    /// Full-text search.
    UpdateSettings at "search" {
        /// What an update with `overwrite=false` does if the id exists. With `true` it adds a second document with
        /// this id, as Solr does. Otherwise it is refused with 409.
        duplicate_ids: bool = false, Kind::Flag;
    }
}

ringwork_server::declare!(SharedSettings { changing_data: &[], changing_answers: &["search.duplicate_ids"] });
