//! Runs a node with chat, kv and search inside another program.

pub use ringwork_node::server::{ServeError, Served, trial_options};
#[doc(hidden)]
#[allow(deprecated)]
pub use ringwork_node::server::{look_around, wait_for_members};

use crate::services;
use crate::settings::Settings;
use ringwork_core::module::store::Store;
use ringwork_node::front::AppState;
use ringwork_node::modules::Modules;
use ringwork_node::server;
use ringwork_runtime::context::run_time_settings::RunTimeSetting;
use ringwork_runtime::node::{Node, NodeOptions, StartError};
use ringwork_runtime::platform::spawner::Placement;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Starts the node that `settings` describe and serves HTTP. Must run in an actix system.
pub async fn serve(settings: &Settings) -> Result<Served, ServeError> {
    server::serve(&settings.into(), services::all()).await
}

/// Like [`serve`], with custom run-time settings and modules. With `rebuild`, the node replaces a lost store with an
/// empty one and fetches its data from other replicas.
pub async fn serve_program(
    settings: &Settings,
    rebuild: bool,
    run_time: Vec<RunTimeSetting>,
    modules: Modules,
) -> Result<Served, ServeError> {
    server::serve_program(&settings.into(), rebuild, run_time, services::all().extend(modules)).await
}

/// Like [`serve`], with a store supplied by the caller.
#[doc(hidden)]
pub async fn serve_given(settings: &Settings, store: Arc<dyn Store>) -> Result<Served, ServeError> {
    server::serve_given(&settings.into(), store, services::all()).await
}

/// Builds the handler state, marked as not ready. `closes` becomes true when streams must end.
#[doc(hidden)]
pub fn app_state(
    settings: &Settings,
    node: &Node,
    address: SocketAddr,
    closes: watch::Receiver<bool>,
) -> Result<AppState, StartError> {
    server::app_state(&settings.into(), services::all(), node, address, closes)
}

/// Options of a node inside another program: its data on disk and its cluster as `settings` say, without HTTP.
///
/// [`NodeOptions`] cannot carry `handoff.priority` and `store.scrub_*`, so such a node uses their defaults.
pub fn options(settings: &Settings, placement: Placement) -> Result<NodeOptions, ServeError> {
    server::options(&settings.into(), placement)
}
