//! What kv needs of a search module for Riak's protocol buffers, the inputs of MapReduce, and buckets of Riak Search 1.
//! A program that has one declares a [`SearchProvider`].

use actix_web::web;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_http::front::access::Caller;
use ringwork_http::front::{AppState, Problem};
use ringwork_runtime::node::Node;
use std::sync::Arc;
use std::time::Duration;

/// The result of a request to the search module.
pub type SearchFuture<'a, T> = LocalBoxFuture<'a, Result<T, Problem>>;

/// The fields of a document. A field with several values appears once for each.
pub type FlatDocument = Vec<(String, String)>;

/// Some of the documents that a search has found.
#[derive(Default)]
#[non_exhaustive]
pub struct SearchPage {
    /// How many documents match.
    pub total: u64,
    /// The highest score among them.
    pub best_score: Option<f32>,
    /// Those on this page.
    pub documents: Vec<FlatDocument>,
    /// The `cursorMark` of the next page, if the search had one.
    pub next_mark: Option<String>,
}

/// The search module of a running node. The caller checks permissions.
pub trait Search: Send + Sync {
    /// Searches with Solr's parameters.
    fn select<'a>(
        &'a self,
        index: &'a str,
        parameters: Vec<(&'a str, String)>,
    ) -> SearchFuture<'a, SearchPage>;
    /// The name and the schema of one index, or of all.
    fn indexes(&self, name: Option<&str>) -> Vec<(String, String)>;
    /// Creates an index. Returns whether it has become ready on all nodes in time.
    fn create_index<'a>(
        &'a self,
        name: &'a str,
        schema: Option<String>,
        n_val: Option<usize>,
        timeout_ms: Option<u64>,
    ) -> SearchFuture<'a, bool>;
    /// Deletes an index that no bucket uses.
    fn delete_index<'a>(&'a self, name: &'a str) -> SearchFuture<'a, ()>;
    /// The XML of a schema.
    fn schema_text(&self, name: &str) -> Result<String, Problem>;
    /// Stores a schema. Returns notes on what it has that is not supported.
    fn put_schema<'a>(
        &'a self,
        caller: &'a Caller,
        name: String,
        xml: &'a [u8],
    ) -> SearchFuture<'a, Vec<String>>;
}

type Connect = fn(&Node, &web::Data<AppState>) -> Option<Arc<dyn Search>>;
type WaitSearchable = fn(&NodeCore, Duration) -> BoxFuture<'_, ()>;

/// How kv finds the program's search module, for [`declare!`](ringwork_server::declare).
pub struct SearchProvider {
    connect: Connect,
    wait_searchable: WaitSearchable,
}

inventory::collect!(SearchProvider);

impl SearchProvider {
    /// `connect` returns `None` if the node does not run search. `wait_searchable` waits, for at most the given time,
    /// until all that is stored can be found.
    pub const fn new(connect: Connect, wait_searchable: WaitSearchable) -> Self {
        Self { connect, wait_searchable }
    }

    fn declared() -> Option<&'static Self> {
        inventory::iter::<Self>().next()
    }
}

pub(crate) fn connect(node: &Node, app: &web::Data<AppState>) -> Option<Arc<dyn Search>> {
    (SearchProvider::declared()?.connect)(node, app)
}

pub(crate) async fn wait_searchable(node: &NodeCore, within: Duration) {
    if let Some(provider) = SearchProvider::declared() {
        (provider.wait_searchable)(node, within).await;
    }
}
