//! All nodes answer a search with the same schema. Say an analyzer changes, and n1 has rebuilt its index while n2 has
//! not. A search names the new schema, which n2 refuses. If no other node can stand in for n2, the search asks it which
//! schemas it has, and begins again with the old one. So n1 keeps the old version until the others have the new one.
//!
//! A schema is named by its fingerprint, which is combined with the incarnation of the search by exclusive or.

use super::{Indexes, OpenIndex, Sources, Version, View, versions_of};
use crate::searching;
use futures_util::future::join_all;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_core::ids::NodeId;
use ringwork_core::wire::{Wire, codec};
use ringwork_index::NodeIndex;
use ringwork_search::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The service that is asked for an index, and answers with the schemas for which the node has all its documents.
const SCHEMAS_SERVICE: &str = "search-schemas";
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// How long old versions are kept for nodes that others can stand in for.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The number of replaced schemas for which a version of an index can answer.
const REPLACED_MAX: usize = 8;

#[derive(Serialize, Deserialize)]
struct AskSchemas(String);

#[derive(Serialize, Deserialize)]
struct Fingerprints(Vec<u64>);

impl Wire for AskSchemas {}
impl Wire for Fingerprints {}

/// The schemas that a version of an index has had before others took it over, the oldest first.
#[derive(Default)]
pub(super) struct ReplacedSchemas(Vec<(u64, Schema)>);

impl ReplacedSchemas {
    pub(super) fn push(&mut self, fingerprint: u64, schema: &Schema) {
        // A node that is rebuilding its index still has the oldest.
        if self.0.len() == REPLACED_MAX {
            self.0.remove(1);
        }
        self.0.push((fingerprint, schema.clone()));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The versions of an index that lack nothing which another one has.
fn whole_versions<'a>(
    all: &'a BTreeMap<Version, OpenIndex>,
    index: &'a str,
) -> impl Iterator<Item = (u64, &'a OpenIndex)> {
    let versions = move || all.range(versions_of(index));
    let whole = versions().filter(move |(_, open)| {
        !versions().any(|(_, other)| !std::ptr::eq(other, *open) && other.is_ahead_of(open))
    });
    whole.map(|((_, fingerprint), open)| (*fingerprint, open))
}

/// The version for a search that names its schema, its view, and the index to search.
pub(super) fn named_version<'a>(
    all: &'a BTreeMap<Version, OpenIndex>,
    index: &'a str,
    incarnation: u64,
) -> Option<(&'a OpenIndex, &'a View, Arc<NodeIndex>)> {
    whole_versions(all, index).find_map(|(fingerprint, open)| {
        if let Some(view) = open.view(incarnation ^ fingerprint) {
            return Some((open, view, open.index.clone()));
        }

        open.replaced.0.iter().find_map(|(fingerprint, schema)| {
            Some((open, open.view(incarnation ^ fingerprint)?, Arc::new(open.index.read_with(schema)?)))
        })
    })
}

impl Indexes {
    /// `None` if this source has no such index.
    fn schemas(&self, index: &str) -> Option<Vec<u64>> {
        let all = self.all();
        all.range(versions_of(index)).next()?;

        let of_version = |(fingerprint, open): (u64, &OpenIndex)| {
            let replaced = open.replaced.0.iter().rev().map(|(fingerprint, _)| *fingerprint);
            Vec::from_iter([fingerprint].into_iter().chain(replaced))
        };
        Some(whole_versions(&all, index).flat_map(of_version).collect())
    }
}

/// Answers the other nodes, and this one.
pub(super) fn start(core: &NodeCore, sources: Arc<Sources>) {
    core.calls.answer(SCHEMAS_SERVICE, move |question, answer| {
        let Ok(AskSchemas(index)) = codec::decode(&question) else { return };
        let of_sources = sources.indexes.values().filter_map(|indexes| indexes.schemas(&index));
        let common = of_sources.reduce(|mut common, other| {
            common.retain(|fingerprint| other.contains(fingerprint));
            common
        });
        codec::encode(&Fingerprints(common.unwrap_or_default())).ok().map(answer);
    });
}

/// For each of these nodes, the schemas with which it can search an index. It has none if it does not answer.
pub(crate) async fn schemas_at(
    core: &NodeCore,
    nodes: impl Iterator<Item = NodeId>,
    index: &str,
) -> Vec<Vec<u64>> {
    let asked = AskSchemas(index.to_owned());
    let answers =
        join_all(nodes.map(|node| core.ask_node(node, SCHEMAS_SERVICE, &asked, ANSWER_WITHIN))).await;
    answers.into_iter().map(|answer| answer.map_or(Vec::new(), |Fingerprints(schemas)| schemas)).collect()
}

/// Whether searches can do without the versions before this one, which this node has had for the time `waited`.
pub(super) async fn serves_everywhere(
    core: &NodeCore,
    (index, fingerprint): &Version,
    waited: Duration,
) -> bool {
    let answers = schemas_at(core, searching::nodes(core).into_iter(), index).await;
    let late = answers.iter().filter(|schemas| !schemas.contains(fingerprint)).count();
    late + searching::nodes_down(core) < core.copies() && (late == 0 || waited >= WAIT_MAX)
}
