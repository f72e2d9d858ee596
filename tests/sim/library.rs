//! Writes and searches documents while nodes crash, join and leave. The oracle tracks the possible contents of each
//! document. Each node keeps its index on disk and reuses it after a crash.

use ringwork::services::search::{Searcher, follow};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::At;
use ringwork_core::module::item_module::OfItems;
use ringwork_runtime::cluster::administration::AdministrationRefusal;
use ringwork_runtime::context::metadata::change;
use ringwork_runtime::node::{Node, NodeCore};
use ringwork_search::directory::create_index;
use ringwork_search::document::Fields;
use ringwork_search::items::{Documents, Outcome, Put};
use ringwork_search::request::{Found, Search, SearchFailure};
use ringwork_search::schema::DEFAULT_NAME;
use ringwork_sim::workload::{Client, Workload, simulate};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const INDEX: &str = "books";
/// Identifies the index in requests between nodes; part of the keys below.
const INCARNATION: HybridTime = HybridTime(1);
/// The time within which all documents must be searchable in the final check.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

/// The possible contents of a document: its number, or `None` if it is deleted.
type Contents = BTreeSet<Option<u64>>;

pub(crate) struct Library {
    known: RefCell<BTreeMap<&'static str, Contents>>,
    directory: TempDir,
}

impl Default for Library {
    fn default() -> Self {
        Self { known: RefCell::default(), directory: tempfile::tempdir().unwrap() }
    }
}

/// Runs the workload with these seeds.
pub(crate) fn documents_are_found_once(seeds: std::ops::Range<u64>) {
    simulate(seeds, Library::default);
}

fn search(core: &NodeCore, query: &str) -> Search {
    Search {
        index: INDEX.to_owned(),
        query: query.to_owned(),
        results_max: 100,
        now_ms: core.clock.wall_ms(),
        within_ms: 5_000,
        ..Search::default()
    }
}

async fn find(core: Arc<NodeCore>, query: &'static str) -> Result<Found, SearchFailure> {
    let search = search(&core, query);
    Searcher::new(core).find(search).await
}

/// The documents that were found, by their ids. `None` if one was found twice.
fn read(found: &Found) -> Option<BTreeMap<String, u64>> {
    let mut read = BTreeMap::new();
    for hit in &found.results {
        let fields: Fields = serde_json::from_str(&hit.text).unwrap();
        let id = fields["id"].as_str().unwrap().to_owned();
        read.insert(id, fields["n_i"].as_u64().unwrap());
    }
    (read.len() == found.results.len() && found.total == read.len() as u64).then_some(read)
}

impl Library {
    async fn create_index(&self, client: &Client<OfItems<Documents>>) {
        let created = client.ask(|calls| async move {
            let made = change(&calls.core().node, |metadata, at| {
                let at = At { now: INCARNATION, ..at };
                let refused = |error: ringwork_search::directory::DirectoryError| {
                    AdministrationRefusal::new("bad-index", error.to_string())
                };
                create_index(metadata, INDEX, DEFAULT_NAME, at).map(drop).map_err(refused)
            });
            made.await.map(drop)
        });
        created.await;
    }

    /// Replaces or deletes a document.
    async fn write(&self, client: &Client<OfItems<Documents>>, key: &'static str, content: Option<u64>) {
        self.known.borrow_mut().entry(key).or_insert_with(|| [None].into()).insert(content);
        let id = key.rsplit('/').next().unwrap_or_default();
        let reply = client.ask(move |calls| async move {
            let at = calls.at(key.to_owned());
            match content {
                Some(number) => {
                    let text = format!(r#"{{"id":"{id}","n_i":{number}}}"#);
                    at.run(Put { text, only_new: false }).await.map(|outcome| outcome == Outcome::Stored)
                }
                None => at.remove(()).await.map(|()| true),
            }
        });
        if let Some(Ok(true)) = reply.await {
            self.known.borrow_mut().insert(key, [content].into());
        }
    }
}

impl Workload for Library {
    type Module = OfItems<Documents>;
    const KEYS: &'static [&'static str] =
        &["books/1/a", "books/1/b", "books/1/c", "books/1/d", "books/1/e", "books/1/f"];
    const CLIENTS: u64 = 3;

    fn started(&self, node: &Node) {
        let core = node.core();
        follow(node, Some(&self.directory.path().join(&*core.name_of(core.id))));
    }

    async fn client(self: Rc<Self>, client: Client<Self::Module>) {
        let own: Vec<&'static str> = Self::KEYS
            .iter()
            .copied()
            .skip(client.number() as usize)
            .step_by(Self::CLIENTS as usize)
            .collect();
        let mut serial = 0;
        self.create_index(&client).await;
        while client.goes_on() {
            client.pause().await;
            let key = own[client.below(own.len() as u64) as usize];
            serial += 1;
            match client.below(4) {
                0 => {
                    let found = client.ask(|calls| find(calls.core().node.clone(), "*:*")).await;
                    if let Some(Ok(found)) = found {
                        client.require(read(&found).is_some(), format!("found twice: {found:?}"));
                    }
                }
                1 => self.write(&client, key, None).await,
                _ => self.write(&client, key, Some(serial)).await,
            }
        }
    }

    async fn check(self: Rc<Self>, client: Client<Self::Module>) {
        self.create_index(&client).await;
        let until = client.now() + FOUND_WITHIN;
        // Repeat often enough that every node is likely to be asked.
        let (mut right, mut last) = (0, String::new());
        while right < 12 {
            let found = client.ask(|calls| async move {
                let core = calls.core().node.clone();
                Searcher::new(core.clone()).refresh(Duration::from_secs(5)).await;
                find(core, "n_i:*").await
            });
            let found = found.await;
            let all = found.as_ref().and_then(|found| read(found.as_ref().ok()?));
            let fits = |all: &BTreeMap<String, u64>| {
                self.known.borrow().iter().all(|(key, contents)| {
                    contents.contains(&all.get(key.rsplit('/').next().unwrap_or_default()).copied())
                })
            };
            if all.as_ref().is_some_and(fits) {
                right += 1;
                continue;
            }
            last = format!("{all:?} of {found:?}");
            if client.now() > until {
                break;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let known = self.known.borrow().clone();
        client.require(right == 12, format!("stored is {known:?}, found was {last}"));
    }
}
