//! A node with kv alone, for the tests of this crate.

use ringwork_server::command::client::NodeClient;
use ringwork_server::server::{Served, serve};
use ringwork_server::settings::{Engine, Settings};
use serde_json::json;

/// Settings for a node in memory.
pub(crate) fn settings() -> Settings {
    let mut settings = Settings::default();
    settings.store.engine = Engine::Memory;
    settings.http.address.set_port(0);
    settings.http.workers = 1;
    settings.cluster.address.set_port(0);
    settings.cluster.ring_size = 8;
    settings.declared.insert("kv.object_bytes_max".to_owned(), json!("8KiB"));
    settings
}

/// Starts a node and returns it with a client.
pub(crate) async fn served() -> (Served, NodeClient) {
    let served = serve(&settings(), crate::register()).await.unwrap();
    let client = NodeClient::new(&format!("http://{}", served.address())).unwrap();
    (served, client)
}
