//! The built-in modules. Each registers its own routes, commands, settings, permissions and metrics, as any module
//! does.

mod kv_search;
#[cfg(test)]
mod tests;

pub use crate::compat::services::*;
pub use ringwork_node::modules as registration;

use ringwork_node::front::SwitchedOff;
use ringwork_node::modules::{Module, Modules};
use ringwork_node::settings::Settings;

/// The crate `ringwork-chat-service`.
pub mod chat {
    pub use crate::compat::modules::chat as module;
    pub use ringwork_chat_service::*;
}

/// The crate `ringwork-kv-service`.
pub mod kv {
    pub use crate::compat::modules::kv as module;
    pub use ringwork_kv_service::*;
}

/// The crate `ringwork-search-service`.
pub mod search {
    pub use crate::compat::modules::search as module;
    pub use ringwork_search_service::*;
}

/// chat, search and kv.
pub(crate) fn all() -> Modules {
    // search comes before kv, which reports the search routes as unavailable.
    chat::register().extend(search::register()).extend(kv::register()).built_in(switched_off)
}

/// Lets the paths of modules that are switched off say so, unless another module takes them.
fn switched_off(settings: &Settings) -> Module {
    let modules: [(&str, bool, &[&str]); 3] = [
        (
            "search",
            settings.section::<search::settings::SearchSettings>().enabled,
            &["/search", "/solr", "/chat/search"],
        ),
        ("chat", settings.section::<chat::settings::ChatSettings>().enabled, &["/chat"]),
        (
            "kv",
            settings.section::<kv::settings::KvSettings>().enabled,
            &["/buckets", "/types", "/riak", "/mapred", "/kv/batch"],
        ),
    ];
    let off = modules.into_iter().filter(|(_, is_enabled, _)| !is_enabled);
    let off: SwitchedOff =
        off.flat_map(|(module, _, paths)| paths.iter().map(move |path| (*path, module))).collect();
    Module::without_vnodes().routes(move |app| _ = app.app_data(off.clone()))
}
