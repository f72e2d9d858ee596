//! Full-text search in a node: searchable data (`sources`), the indexes that follow the node's vnodes (`indexing`),
//! cluster-wide searches (`searching`), writes (`writing`, `deleting`), Solr's HTTP interface (`solr`), indexes and
//! schemas (`directory`, `admin`, `schema_text`), and commands. The crate `ringwork-search` defines documents and
//! queries.

mod admin;
mod chat;
pub mod commands;
mod deleting;
mod directory;
mod file_text;
mod frequencies;
mod help;
mod indexing;
mod portable;
mod schema_text;
mod searching;
pub mod settings;
mod solr;
mod sources;
mod writing;

pub use searching::Searcher;
#[doc(hidden)]
pub use solr::flat::FlatPage;
#[doc(hidden)]
pub mod internal {
    //! What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.

    pub use crate::commands::files::read_file;
    pub use crate::solr::read_update;
}

use actix_web::http::Method;
use actix_web::web;
use futures_util::future::LocalBoxFuture;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::request::Service;
use ringwork_core::module::item_module::OfItems;
use ringwork_http::front::{AppState, Http2Routes, Problem};
use ringwork_runtime::node::Node;
use ringwork_search::items::Documents;
use ringwork_server::command::client::CliError;
use ringwork_server::declare;
use ringwork_server::modules::{Metric, Module, Modules, Needed, Permissions, Route};
use ringwork_server::operate::time_zones::TimeZonesVersion;
use ringwork_server::settings::{Engine, Settings};
use settings::{SearchSettings, UpdateSettings};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The handle for calls to the module's vnodes.
type Calls = Service<OfItems<Documents>>;

/// Work that other crates await. It is boxed, or each of them would compile it again.
type SearchFuture<'a, T> = LocalBoxFuture<'a, Result<T, Problem>>;

/// State shared by the handlers of this module. kv uses it for Riak's other ways to search.
#[doc(hidden)]
pub struct SearchNode {
    app: web::Data<AppState>,
    calls: Calls,
    cluster: Searcher,
    /// When the refresh that was planned last begins, in milliseconds since 1970.
    refresh_at_ms: AtomicU64,
    /// The setting `search.duplicate_ids`.
    duplicate_ids: bool,
    /// A turn to read an uploaded file.
    file_readers: Arc<Semaphore>,
}

/// So many uploaded files are read at a time. Each can take a core and some hundred megabytes.
const FILE_READERS: usize = 2;
/// A refresh is not planned further ahead.
const REFRESH_DELAY_MS_MAX: u64 = 5000;
/// The least time that is left for the refresh itself.
const REFRESH_TAKES_MS: u64 = 200;

impl SearchNode {
    /// `None` if the node does not run search.
    pub fn new(node: &Node, app: &web::Data<AppState>) -> Option<Self> {
        let (calls, cluster) = (node.service::<OfItems<Documents>>()?, Searcher::new(node.core().clone()));
        Some(Self {
            app: app.clone(),
            calls,
            cluster,
            refresh_at_ms: AtomicU64::new(0),
            duplicate_ids: false,
            file_readers: Arc::new(Semaphore::new(FILE_READERS)),
        })
    }

    fn core(&self) -> &Arc<NodeCore> {
        &self.app.core
    }

    /// Makes what is stored searchable within `ms`, if the nodes are quick enough. Updates share a refresh.
    fn refresh_within(&self, ms: u64, timeout: Duration) {
        let delay_ms = (ms / 2).min(ms.saturating_sub(REFRESH_TAKES_MS)).clamp(1, REFRESH_DELAY_MS_MAX);
        let now_ms = self.core().clock.wall_ms();
        let plan = |at_ms| (at_ms <= now_ms || at_ms > now_ms + delay_ms).then_some(now_ms + delay_ms);
        if self.refresh_at_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, plan).is_ok() {
            let cluster = self.cluster.clone();
            actix_rt::spawn(async move {
                actix_rt::time::sleep(Duration::from_millis(delay_ms)).await;
                cluster.refresh(timeout).await;
            });
        }
    }
}

/// Indexes the items of a node's vnodes until the node stops. Without a directory, the indexes are kept in memory. For
/// programs that start a node themselves.
pub fn follow(node: &Node, directory: Option<&Path>) {
    drop(indexing::start(node, directory));
}

// SolrJ uses HTTP/2.
declare!(Http2Routes::below("/solr/"));
declare!(Permissions::of("search").read(&["query"]).write(&["update"]).administer(&["admin"]));
declare!(TimeZonesVersion(ringwork_search::value::TIME_ZONES_VERSION));

/// The module, if the settings enable it, and its command.
pub fn register() -> Modules {
    Modules::default()
        .built_in(|settings| {
            if settings.section::<SearchSettings>().enabled {
                configured(settings)
            } else {
                Module::without_vnodes()
            }
        })
        .named_command("search", "Finds documents, adds and deletes them, manages indexes", async |line| {
            commands::run_line(line, &mut std::io::stdout()).await
        })
}

#[doc(hidden)]
pub async fn run_command(arguments: commands::SearchArguments) -> Result<(), CliError> {
    commands::run(arguments, &mut std::io::stdout()).await
}

#[doc(hidden)]
pub fn configured(settings: &Settings) -> Module {
    let on_disk = settings.store.engine != Engine::Memory;
    let directory = on_disk.then(|| settings.node.data_dir.join("search"));
    let duplicate_ids = settings.section::<UpdateSettings>().duplicate_ids;
    let sizes = Arc::new(std::sync::OnceLock::<indexing::Sizes>::new());
    let gauge = |name, help, of: fn(&ringwork_search::request::IndexStatus) -> u64| {
        let sizes = sizes.clone();
        Metric::gauge(name, help, move || sizes.get().map_or(0, |sizes| sizes().iter().map(of).sum()) as f64)
    };

    Module::lazy::<OfItems<Documents>>(())
        .metric(gauge("ringwork_search_indexes", "Indexes on this node.", |_| 1))
        .metric(gauge("ringwork_search_documents", "Indexed documents.", |index| index.documents))
        .metric(gauge("ringwork_search_index_bytes", "Index size on disk.", |index| index.bytes))
        .metric(gauge(
            "ringwork_search_partitions_indexing",
            "Partitions that are still being indexed.",
            |index| index.partitions.saturating_sub(index.partitions_ready) as u64,
        ))
        .routes_over(move |node, app| {
            let search = web::Data::new(SearchNode { duplicate_ids, ..SearchNode::new(node, app)? });
            let _ = sizes.set(indexing::start(node, directory.as_deref()));
            let sweeper = search.calls.clone();
            node.core().spawner.on_control(move || drop(actix_rt::spawn(deleting::sweep(sweeper))));
            Some(Arc::new(move |config: &mut web::ServiceConfig| {
                config.app_data(search.clone());
                admin::routes(config);
                chat::routes(config);
                solr::routes(config);
            }))
        })
        .permissions(permission)
        .metric(Metric::counter(
            "ringwork_searches_total",
            "Search requests that this node received from clients.",
            || searching::SEARCHES.value() as f64,
        ))
        .metric(Metric::counter(
            "ringwork_searches_slow_total",
            "Searches in this node's indexes that took over 20 ms of CPU and continued at lower priority.",
            || indexing::SLOW.value() as f64,
        ))
}

/// Riak's permissions, and one for writes to an index.
fn permission(route: &Route) -> Option<Needed> {
    let reads = route.method == Method::GET;
    let (permission, on) = match route.parts {
        // The user is in the query, so the handler checks the permission.
        ["chat", "search"] => return Some(Needed::login()),
        ["chat", "search", ..] => ("chat.read", None),
        ["search", "query", index, ..] => ("search.query", Some(index)),
        ["search", "index" | "schema", name, ..] if reads => ("search.query", Some(name)),
        ["search", "index" | "schema", name, ..] => ("search.admin", Some(name)),
        ["search", ..] => ("search.query", None),
        ["solr", index, "schema", ..] if reads => ("search.query", Some(index)),
        ["solr", index, "schema", ..] => ("search.admin", Some(index)),
        ["solr", index, "select" | "query" | "get" | "mlt" | "terms" | "spell" | "admin", ..] => {
            ("search.query", Some(index))
        }
        ["solr", index, ..] => ("search.update", Some(index)),
        _ => return None,
    };
    Some(Needed::new(permission, on.as_slice().iter().map(|on| **on).collect::<Vec<_>>().as_slice()))
}

/// Waits until all data stored so far is searchable on every node, for writes that guarantee this. On nodes that do not
/// confirm in time, the data becomes searchable later.
#[doc(hidden)]
pub async fn wait_searchable(core: &NodeCore, within: Duration) {
    searching::refresh(core, within).await;
}
