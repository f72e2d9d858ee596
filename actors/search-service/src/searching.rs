//! Cluster-wide search. Queries the fewest nodes that together have all documents, and merges their results. If a node
//! does not answer or is not ready, other nodes are queried for its partitions. While too few nodes have read a
//! bucket that was attached to an index, or have built it for a new schema, the index is searched as it was before.

mod definitions;

use super::directory::{Catalog, Index, Listed};
use super::frequencies::{KeptFrequencies, Query};
use super::indexing::{AskEarlier, EARLIER_SERVICE, EarlierIncarnations, schemas_at};
use definitions::{Definition, Offers};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use ringwork_cluster::context::losses;
use ringwork_cluster::request::is_supported;
use ringwork_core::cluster::metadata::features::SEARCH_DETAILS;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::features::SEARCH_SCHEMAS;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::wire::Wire;
use ringwork_kv::Kv;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use ringwork_search::directory::DirectoryError;
use ringwork_search::placement::{Plan, plan};
use ringwork_search::request::{
    Answer, DETAILED_SERVICE, Detailed, Details, Found, Highlight, IndexStatus, Question, SERVICE, Search,
    SearchFailure, Statistics,
};
use ringwork_search::schema::Schema;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// It bounds the answers that wait to be merged.
const NODES_AT_A_TIME: usize = 32;
/// The number of searches that this process has received.
pub(super) static SEARCHES: Counter = Counter::new();
/// How long to wait for a node that has just received an index or a partition.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// How long searches wait for a bucket that has just been attached, before they go on without it.
const ATTACHED_WITHIN: Duration = Duration::from_secs(3);
/// The timeout for asking a node whether it is reading such a bucket.
const EARLIER_WITHIN: Duration = Duration::from_millis(500);
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// Timeout for another node's reply, after which other nodes are queried if possible.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// A partition that remains to be searched, with the position of its service in the list of sources.
type Part = (usize, Partition);

/// What nodes could not search a moment ago, with the position of its service.
type PassedOver = BTreeSet<(usize, NodeId, Partition)>;

/// A part of a search for one node.
struct NodeSearch {
    source: usize,
    node: NodeId,
    partitions: Vec<Partition>,
}

/// Searches in the whole cluster, from a node that runs the module.
#[derive(Clone)]
pub struct Searcher {
    core: Arc<NodeCore>,
    kept: Arc<KeptFrequencies>,
    catalog: Arc<Catalog>,
    /// Whether searches fail rather than go on without buckets that are being attached.
    needs_all_buckets: bool,
}

impl Searcher {
    /// Creates a searcher that coordinates searches on this node.
    pub fn new(core: Arc<NodeCore>) -> Self {
        Self { core, kept: Arc::default(), catalog: Arc::default(), needs_all_buckets: false }
    }

    /// For the pages of a cursor: a bucket that appeared between two of them would be read only in part.
    pub(super) fn needing_all_buckets(&self) -> Self {
        Self { needs_all_buckets: true, ..self.clone() }
    }

    fn core(&self) -> &NodeCore {
        &self.core
    }

    /// An index with its schema.
    pub(super) fn index(&self, name: &str) -> Result<(Arc<Index>, Arc<Schema>), DirectoryError> {
        let listed = self.listed(name)?;
        Ok((listed.index.clone(), listed.schema()?))
    }

    fn listed(&self, name: &str) -> Result<Arc<Listed>, DirectoryError> {
        self.catalog.get(self.core.metadata.current(), self.core.copies(), name)
    }

    /// Finds documents on all nodes. `source`, `incarnation` and `partitions` of the search are filled in.
    pub async fn find(&self, search: Search) -> Result<Found, SearchFailure> {
        self.find_with(search, Details::default()).await
    }

    /// The same with details.
    pub(super) async fn find_with(
        &self,
        mut search: Search,
        mut details: Details,
    ) -> Result<Found, SearchFailure> {
        SEARCHES.increment();
        let core = self.core();
        if !search.source.is_empty() && !self.is_run(&search.source) {
            return Err(SearchFailure::Unavailable(format!(
                "{} is switched off on all nodes",
                search.source
            )));
        }

        let begun = core.clock.moment();
        let ends = begun + Duration::from_millis(search.within_ms);
        if details != Details::default() && !is_supported(core, SEARCH_DETAILS, ends).await {
            search.highlight = for_earlier_releases(std::mem::take(&mut details))?;
        }

        let mut definition = Definition::default();
        let mut offers = Offers::default();
        let (mut each, mut wanted) = self.parts(&search, Some(definition));
        let (mut found, mut passed_over) = (Found::default(), BTreeSet::new());
        let sort = search.order();
        let needs_scores =
            search.with_scores || search.results_max > 0 && sort.iter().any(|by| by.field.is_none());
        let (mut is_first, mut has_waited) = (true, false);
        loop {
            let (mut asked, mut uncovered) = self.plan(&each, &wanted, &passed_over);
            if asked.len() > 1 || !uncovered.is_empty() || !is_first {
                // A node's top results and most frequent facet values can differ from those of the whole cluster.
                each.iter_mut().for_each(|search| search.facets.values_max = 0);
                if search.without_text < search.results_max {
                    each.iter_mut().for_each(|search| search.without_text = 0);
                }
                if is_first && needs_scores {
                    let statistics = self.count(&each, &wanted, &mut passed_over, ends).await;
                    (asked, uncovered) = self.plan(&each, &wanted, &passed_over);
                    each.iter_mut().for_each(|search| search.statistics.clone_from(&statistics));
                }
            }
            let left_ms = ends.saturating_sub(core.clock.moment()).as_millis() as u64;
            each.iter_mut().for_each(|search| search.within_ms = left_ms);
            let answers = asked.iter().map(|part| {
                let answer = self.ask_for(part.node, part.of(&each), &details, ends);
                self.unless_silent(answer, part, &each, &passed_over)
            });
            let mut answers = stream::iter(Vec::from_iter(answers)).buffered(NODES_AT_A_TIME);

            wanted = uncovered;
            let mut failed = Vec::new();
            for part in &asked {
                let answer = answers.next().await.flatten();
                let left = match answer {
                    Some(Ok(Answer::Found(mut one))) => {
                        let left = std::mem::take(&mut one.unready);
                        is_first &= left.len() == part.partitions.len();
                        found.join(*one, &sort, search.results_max);
                        left
                    }
                    Some(Ok(Answer::Failed(
                        failure @ (SearchFailure::Wrong(_) | SearchFailure::TooSlow),
                    ))) => {
                        return Err(failure);
                    }
                    _ => part.partitions.clone(),
                };
                for partition in left {
                    failed.push((part.source, part.node, partition));
                    wanted.push((part.source, partition));
                }
            }
            drop(answers);
            passed_over.extend(failed);

            if wanted.is_empty() {
                return Ok(found);
            }
            let loss_of = |(source, partition): &Part| {
                losses::refusal(core, &each.get(*source)?.source, &|range| range == *partition)
            };
            if let Some(refusal) = wanted.iter().find_map(loss_of) {
                return Err(SearchFailure::Unavailable(refusal.to_string()));
            }

            let now = core.clock.moment();
            if now >= ends {
                return Err(if has_waited { not_ready() } else { SearchFailure::TooSlow });
            }
            let Some(uncovered) = self.plan(&each, &wanted, &passed_over).1.pop() else { continue };
            if now >= begun + READY_WITHIN {
                return Err(not_ready());
            }

            let is_due = now >= begun + ATTACHED_WITHIN.min(Duration::from_millis(search.within_ms / 2));
            let failed =
                passed_over.iter().filter(|(source, _, partition)| (*source, *partition) == uncovered);
            let failed = Vec::from_iter(failed.map(|(_, node, _)| *node));
            offers.schemas.extend(self.other_schemas(&search, definition, &failed).await);
            if each[uncovered.0].source == Kv::SERVICE {
                offers.buckets.extend(self.earlier_incarnations(&search, &failed, is_due).await);
            }

            passed_over.clear();
            definition = match offers.after(definition) {
                Some(offered) => offered,
                None => {
                    tokio::time::sleep(ASK_AGAIN).await;
                    offers = Offers::default();
                    has_waited = true;
                    Definition::default()
                }
            };

            // The definition may also have changed since the search began. Results for another one are discarded.
            let (next, all) = self.parts(&search, Some(definition));
            let incarnations = |each: &[Search]| Vec::from_iter(each.iter().map(|search| search.incarnation));
            if !next.is_empty() && incarnations(&next) != incarnations(&each) {
                (each, wanted, found, is_first) = (next, all, Found::default(), true);
            }
        }
    }

    /// The schemas that these nodes have in place of the one that was asked for.
    async fn other_schemas(&self, search: &Search, asked: Definition, nodes: &[NodeId]) -> Vec<u64> {
        let Some(listed) = self.listed(&search.index).ok().filter(|_| !is_lacked(&self.core, SEARCH_SCHEMAS))
        else {
            return Vec::new();
        };

        let mut answers = schemas_at(&self.core, nodes.iter().copied(), &search.index).await;
        answers.retain(|schemas| !schemas.contains(&asked.schema.unwrap_or(listed.fingerprint)));
        answers.into_iter().flatten().filter(|schema| *schema != listed.fingerprint).collect()
    }

    /// The incarnations with fewer buckets that these nodes offer, because they are still reading the others. Unless
    /// the search `is_due`, they are left out while the buckets are new.
    async fn earlier_incarnations(&self, search: &Search, nodes: &[NodeId], is_due: bool) -> Vec<u64> {
        let Some(listed) = self.listed(&search.index).ok().filter(|_| !self.needs_all_buckets) else {
            return Vec::new();
        };
        let Some((name, incarnation)) = listed.sources.iter().find(|(name, _)| *name == Kv::SERVICE) else {
            return Vec::new();
        };

        let asked = AskEarlier {
            source: (*name).to_owned(),
            index: search.index.clone(),
            created: listed.index.entry.incarnation,
            incarnation: *incarnation,
        };
        let answers = nodes.iter().map(|node| {
            self.core.ask_node::<_, EarlierIncarnations>(*node, EARLIER_SERVICE, &asked, EARLIER_WITHIN)
        });

        // A node that does not answer may have finished the buckets.
        let Ok(answers) = try_join_all(answers).await else { return Vec::new() };
        let is_late =
            |answer: &EarlierIncarnations| Duration::from_millis(answer.reading_for_ms) >= ATTACHED_WITHIN;
        if is_due || answers.iter().any(is_late) {
            EarlierIncarnations::acceptable(&answers)
        } else {
            Vec::new()
        }
    }

    /// Whether any member runs a module, even one that is down. The data of other modules is not searched.
    fn is_run(&self, source: &str) -> bool {
        let view = self.core.ring.load();
        source == SERVICE || view.state().reports().values().any(|report| report.services.contains(source))
    }

    /// The search for each source of its index, or for the one that it names, and all parts to search. Without a
    /// `definition`, each node uses the best version that it has of the present buckets.
    fn parts(&self, search: &Search, definition: Option<Definition>) -> (Vec<Search>, Vec<Part>) {
        let core = self.core();
        let Ok(listed) = self.listed(&search.index) else { return Default::default() };
        let named = definition.filter(|_| !is_lacked(core, SEARCH_SCHEMAS));
        let schema = named.map_or(0, |named| named.schema.unwrap_or(listed.fingerprint));

        let of_source = |(source, present): &(&str, u64)| {
            let earlier = definition.and_then(|it| it.buckets).filter(|_| *source == Kv::SERVICE);
            let incarnation = earlier.unwrap_or(*present) ^ schema;
            Search { source: (*source).to_owned(), incarnation, ..search.clone() }
        };
        let each: Vec<Search> = (listed.sources.iter())
            .filter(|(source, _)| search.source.is_empty() || search.source == *source)
            .filter(|(source, _)| self.is_run(source))
            .map(of_source)
            .collect();
        let partitions: Vec<Partition> = core.ring.load().size().partitions().collect();
        let wanted = (0..each.len())
            .flat_map(|source| partitions.iter().map(move |partition| (source, *partition)))
            .collect();
        (each, wanted)
    }

    /// How often the words of a query occur in the cluster.
    pub(super) async fn frequencies(&self, search: Search) -> Statistics {
        let ends = self.core().clock.moment() + Duration::from_millis(search.within_ms);
        let (each, wanted) = self.parts(&search, None);
        self.count(&each, &wanted, &mut PassedOver::new(), ends).await.unwrap_or_default()
    }

    /// Assigns the parts to nodes. Also returns the parts that no node can search.
    fn plan(
        &self,
        each: &[Search],
        wanted: &[Part],
        passed_over: &PassedOver,
    ) -> (Vec<NodeSearch>, Vec<Part>) {
        let core = self.core();
        let (mut asked, mut uncovered) = (Vec::new(), Vec::new());
        for (source, search) in each.iter().enumerate() {
            let holders = core.ring.load().listing_holders(&search.source);
            let of = |(other, partition): &Part| (*other == source).then_some(*partition);
            let mut wanted: Vec<Partition> = wanted.iter().filter_map(of).collect();
            let is_lost = |partition: &mut Partition| {
                losses::refusal(core, &search.source, &|range| range == *partition).is_some()
            };
            uncovered.extend(wanted.extract_if(.., is_lost).map(|partition| (source, partition)));

            let of = |(other, node, partition): &(usize, NodeId, Partition)| {
                (*other == source).then_some((*node, *partition))
            };
            let passed_over = passed_over.iter().filter_map(of).collect();
            let Plan { parts, uncovered: left } =
                plan(&holders, core.copies(), core.id, &wanted, &passed_over);
            asked.extend(parts.into_iter().map(|(node, partitions)| NodeSearch { source, node, partitions }));
            uncovered.extend(left.into_iter().map(|partition| (source, partition)));
        }
        (asked, uncovered)
    }

    /// Collects the cluster-wide term frequencies of a search, so that all nodes give a document the same score.
    /// Adds the parts of nodes that are silent, or lack the index, to `passed_over`.
    async fn count(
        &self,
        each: &[Search],
        wanted: &[Part],
        passed_over: &mut PassedOver,
        ends: Moment,
    ) -> Option<Statistics> {
        let query = Query::of(each);
        let begun = self.core.clock.moment();
        if let Some(kept) = query.as_ref().and_then(|query| self.kept.get(query, begun)) {
            return Some(kept);
        }

        // Each further round passes over more, until no node can be replaced.
        let (answers, uncovered) = loop {
            let (asked, uncovered) = self.plan(each, wanted, passed_over);
            let answers = asked.iter().map(|part| {
                let answer = self.ask(part.node, Question::Count(part.of(each)), ends);
                self.unless_silent(answer, part, each, passed_over)
            });
            let answers = join_all(answers).await;

            let known_before = passed_over.len();
            for (part, answer) in asked.iter().zip(&answers) {
                if matches!(answer, None | Some(Ok(Answer::Failed(SearchFailure::Unavailable(_))))) {
                    passed_over.extend(part.passed_over());
                }
            }
            if passed_over.len() == known_before {
                break (answers, uncovered);
            }
        };

        let (mut all, mut have_all_answered) = (Statistics::default(), uncovered.is_empty());
        for answer in answers.into_iter().flatten() {
            match answer {
                Ok(Answer::Counted(counted)) => all.add(*counted),
                _ => have_all_answered = false,
            }
        }
        if all.documents == 0 {
            return None;
        }
        if let Some(query) = query.filter(|_| have_all_answered) {
            self.kept.keep(query, begun, all.clone());
        }
        Some(all)
    }

    /// Waits for the answer to a part; `None` if its node falls silent and others can search the part.
    async fn unless_silent<T>(
        &self,
        answer: impl Future<Output = T>,
        part: &NodeSearch,
        each: &[Search],
        passed_over: &PassedOver,
    ) -> Option<T> {
        let can_be_replaced = async {
            self.core.until_silent(part.node).await;
            let wanted: Vec<Part> =
                part.partitions.iter().map(|partition| (part.source, *partition)).collect();
            let without = passed_over.iter().copied().chain(part.passed_over()).collect();
            self.plan(each, &wanted, &without).1.is_empty()
        };
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            true = can_be_replaced => None,
        }
    }

    async fn ask(&self, node: NodeId, question: Question, ends: Moment) -> Result<Answer, String> {
        ask(self.core(), node, SERVICE, &question, ends).await
    }

    async fn ask_for(
        &self,
        node: NodeId,
        search: Box<Search>,
        details: &Details,
        ends: Moment,
    ) -> Result<Answer, String> {
        if *details == Details::default() {
            return self.ask(node, Question::Find(search), ends).await;
        }
        ask(self.core(), node, DETAILED_SERVICE, &Detailed::new(search, details), ends).await
    }

    /// Makes all data stored so far searchable on all nodes. Returns the number of nodes that did not confirm.
    pub async fn refresh(&self, within: Duration) -> usize {
        refresh(self.core(), within).await
    }

    /// The number of nodes that have partitions and are down. [`Self::refresh`] does not ask them.
    pub(super) fn nodes_down(&self) -> usize {
        nodes_down(self.core())
    }

    /// The indexing progress of each node.
    pub(super) async fn status(&self, within: Duration) -> Vec<(NodeId, Result<Vec<IndexStatus>, String>)> {
        let ends = self.core().clock.moment() + within;
        let nodes: Vec<NodeId> = nodes(self.core()).into_iter().collect();
        let answers = nodes.iter().map(|node| self.ask(*node, Question::Status, ends));
        let status = |answer| match answer {
            Ok(Answer::Status(status)) => Ok(status),
            Ok(_) => Err("it answered something else".to_owned()),
            Err(why) => Err(why),
        };
        nodes.iter().copied().zip(join_all(answers).await.into_iter().map(status)).collect()
    }

    /// Waits until an index can be searched everywhere. Returns whether it can.
    pub(super) async fn wait_ready(&self, name: &str, within: Duration) -> bool {
        let ends = self.core().clock.moment() + within;
        loop {
            let is_ready = |status: &IndexStatus| {
                status.index == name && status.partitions > 0 && status.partitions_ready == status.partitions
            };
            let all = self.status(within).await;
            if all.iter().all(|(_, status)| status.as_ref().is_ok_and(|all| all.iter().any(is_ready))) {
                return true;
            }
            if self.core().clock.moment() >= ends {
                return false;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }
}

impl NodeSearch {
    fn passed_over(&self) -> impl Iterator<Item = (usize, NodeId, Partition)> {
        self.partitions.iter().map(|partition| (self.source, self.node, *partition))
    }

    fn of(&self, each: &[Search]) -> Box<Search> {
        let search = each.get(self.source).cloned().unwrap_or_default();
        Box::new(Search { partitions: self.partitions.clone(), ..search })
    }
}

fn not_ready() -> SearchFailure {
    let why = format!(
        "no node can search all documents now: a node has just started or joined, or the index is being built; \
         '{PROGRAM} search status' shows how far it is, and '{PROGRAM} doctor' whether it waits for room on a disk"
    );
    SearchFailure::Unavailable(why)
}

/// What nodes of earlier releases can do of the details: mark words in one way. They send all fields, no unused
/// values of facets, and nothing for debugging.
fn for_earlier_releases(mut details: Details) -> Result<Option<Highlight>, SearchFailure> {
    let highlight = details.highlights.pop();
    (details.fields, details.facet_values, details.explains, details.shows_queries) = Default::default();
    details.has_stable_scores = false;
    let why = "spelling and these options of highlighting need all nodes to be upgraded";
    if details == Details::default() {
        Ok(highlight)
    } else {
        Err(SearchFailure::Unavailable(why.to_owned()))
    }
}

async fn ask(
    core: &NodeCore,
    node: NodeId,
    service: &str,
    question: &impl Wire,
    ends: Moment,
) -> Result<Answer, String> {
    let left = ends.saturating_sub(core.clock.moment());
    let within = if node == core.id { left } else { left.min(ANSWER_WITHIN) };
    core.ask_node(node, service, question, within).await.map_err(|error| error.to_string())
}

/// The nodes that run the module and can be reached.
pub(super) fn nodes(core: &NodeCore) -> BTreeSet<NodeId> {
    let view = core.ring.load();
    let holders = view.listing_holders(SERVICE);
    view.size().partitions().filter_map(|partition| holders.node(partition)).collect()
}

/// See [`Searcher::nodes_down`].
pub(super) fn nodes_down(core: &NodeCore) -> usize {
    let view = core.ring.load();
    let holders = view.size().partitions().filter_map(|partition| Some(view.ownership(partition)?.holder));
    holders.collect::<BTreeSet<_>>().difference(&nodes(core)).count()
}

/// Whether a member runs a release without a feature. One that has only just joined has not said what it has.
pub(super) fn is_lacked(core: &NodeCore, feature: &str) -> bool {
    !core.metadata.is_active(feature) && {
        let members = Vec::from_iter(core.ring.load().state().members().map(|(member, _)| member));
        core.metadata.current().is_known_to_lack(feature, &members)
    }
}

/// See [`Searcher::refresh`].
pub(super) async fn refresh(core: &NodeCore, within: Duration) -> usize {
    let ends = core.clock.moment() + within;
    let answers = nodes(core).into_iter().map(|node| ask(core, node, SERVICE, &Question::Refresh, ends));
    let is_missing = |answer: &Result<Answer, String>| !matches!(answer, Ok(Answer::Refreshed));
    join_all(answers).await.iter().filter(|answer| is_missing(answer)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_cluster::context::metadata::change;
    use ringwork_platform::spawner::Placement;
    use ringwork_runtime::node::Node;
    use ringwork_search::directory::create_index;
    use ringwork_search::schema::DEFAULT_NAME;

    #[actix_rt::test]
    async fn waiting_for_an_index_is_no_slow_search() {
        // This node never builds the index.
        let options = ringwork_server::server::trial_options(Placement::Here);
        let node =
            Node::builder(options).service::<ringwork_chat::Chat>(Default::default()).start().await.unwrap();
        let created = change(node.core(), |metadata, at| {
            create_index(metadata, "books", DEFAULT_NAME, at).unwrap();
            Ok(())
        });
        created.await.unwrap();

        let within_ms = READY_WITHIN.as_millis() as u64 / 4;
        let search = Search { index: "books".into(), within_ms, ..Search::default() };
        assert_eq!(Searcher::new(node.core().clone()).find(search).await, Err(not_ready()));
        node.stop(Duration::from_secs(60)).await.unwrap();
    }
}
