//! The built-in modules. Each registers its own routes, commands, settings, permissions and metrics, as any module
//! does.

pub mod chat;
pub mod kv;
pub mod search;
#[cfg(test)]
mod tests;

pub use crate::compat::services::*;
pub use ringwork_node::modules as registration;

use ringwork_node::modules::Modules;

/// chat, search and kv.
pub(crate) fn all() -> Modules {
    // search comes before kv, which reports the search routes as unavailable.
    chat::register().join(search::register()).join(kv::register())
}
