//! What operators see of links: the status of the whole cluster, and the metrics of one node.

use super::notes;
use super::peer::{Peer, shown_url};
use super::progress::{FeedReport, Report};
use super::{LinkKind, Replication};
use futures_util::future::{join, join_all};
use prometheus::proto::MetricType::{COUNTER, GAUGE};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::replication::directory::{Directory, Link, LinkedModule};
use ringwork_platform::metrics::Metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a status waits for the definitions of a target.
const DEFINITIONS_WITHIN: Duration = Duration::from_secs(3);
const USUAL_LAG_MS_MAX: u64 = 10_000;

/// Replication in one cluster.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReplicationStatus {
    /// The id of this cluster.
    pub cluster: String,
    /// The time of this status, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// By name.
    pub links: BTreeMap<String, LinkStatus>,
    /// The clusters from which this one accepts items, each with the modules.
    pub sources: BTreeMap<String, Vec<String>>,
    /// What this cluster has of each of them, by module.
    #[serde(default)]
    pub received: BTreeMap<String, BTreeMap<String, SourceStatus>>,
    /// Who runs timers, messages and effects, by module. Those of other modules run here.
    pub jobs: BTreeMap<String, JobsStatus>,
    /// The members of this cluster that are down. Their keys are sent late, and are missing in the counts.
    pub members_down: Vec<String>,
    /// Whether there are entities. They are never linked.
    pub has_entities: bool,
    /// What keeps all links from working.
    pub problem: Option<String>,
}

/// What a target has of one module of a source. After a restart of all nodes, the times can be a minute too long.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SourceStatus {
    /// `incomplete`, `silent`, `lagging` or `running`; `unknown` if the source runs a release that does not report.
    pub state: String,
    /// The time since its last request. Null if none is known.
    pub silent_ms: Option<u64>,
    /// This cluster may lack the changes of this last span of time. Null while it is incomplete.
    pub lag_ms: Option<u64>,
    /// The number of the source's partitions. It is 0 before its first report.
    pub partitions: usize,
    /// The partitions that the source has copied completely.
    pub partitions_complete: usize,
    /// For how long this cluster has had writes that no link takes to the source.
    pub own_writes_for_ms: Option<u64>,
    /// Whether it has taken the jobs without such a link.
    pub is_taken_over: bool,
    /// How definitions and settings differ.
    pub warnings: Vec<String>,
}

/// Who runs the jobs of a module.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobsStatus {
    /// The id of the cluster that has the jobs.
    pub cluster: String,
    /// The cluster that has asked for them. No job begins until it has them.
    pub moving_to: Option<String>,
    /// Whether the jobs run in this cluster.
    pub run_here: bool,
}

/// A link or a stream.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LinkStatus {
    /// Whether it sends to another cluster or is a change stream.
    pub kind: LinkKind,
    /// The id of the other cluster.
    pub target: Option<String>,
    /// The addresses of the target. If one fails, the next one is tried.
    pub urls: Vec<String>,
    /// The limit of its bandwidth. Null if there is none.
    pub bytes_per_second: Option<u64>,
    /// The progress of each module, by name.
    pub modules: BTreeMap<String, LinkedModuleStatus>,
    /// At least how far the target's clock is ahead.
    pub clock_offset_ms: i64,
    /// How the target's definitions differ. Null if it has not answered.
    pub definitions: Option<Vec<String>>,
    /// Why else the two sides may have different data.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// One module of a link. Each node counts from its start.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LinkedModuleStatus {
    /// `expired`, `paused`, `failing`, `copying`, `lagging` or `running`.
    pub state: String,
    /// The target may lack the changes of this last span of time.
    pub lag_ms: u64,
    /// The time left if the link makes no progress. Null if it never expires.
    pub expires_in_ms: Option<u64>,
    /// Partitions that go through all their items, because their changes are not known.
    pub partitions_copying: usize,
    /// Changed keys that the target has not confirmed.
    pub keys_waiting: usize,
    /// Items that the target has confirmed.
    pub items_sent: u64,
    /// The bytes sent to the target, for items and for comparisons.
    pub bytes_sent: u64,
    /// The latest failure, preferably of a node that still fails. Null if there was none.
    pub last_error: Option<LinkError>,
}

/// Why a sender has failed.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LinkError {
    /// When it failed, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The name of the node that was sending.
    pub node: String,
    /// What went wrong, in at most 1000 characters.
    pub message: String,
}

/// How far a link is from what an operator waits for.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Awaited {
    /// Ask again with this until no partition is left.
    pub id: u64,
    /// Summed over the modules.
    pub partitions_left: usize,
    /// The items that a comparison has found in another state at the target, and has sent.
    pub differences: u64,
    /// When no partition is left: how the target's definitions differ. It cannot serve items without theirs.
    pub definitions: Option<Vec<String>>,
    /// Then also: why else the two sides may have different data.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl Replication {
    /// Whether the cluster has ever had to do with a link.
    pub fn is_used(&self) -> bool {
        Directory::exists(&self.node.metadata.current())
    }

    /// The status as the members report it.
    pub async fn status(&self) -> ReplicationStatus {
        let (reports, received) = join(self.collect(), crate::sources::status_of_sources(self)).await;
        let directory = self.node.link_directory();

        let mut sources = BTreeMap::<_, Vec<_>>::new();
        for (source, module) in &directory.sources {
            sources.entry(source.to_string()).or_default().push(module.clone());
        }
        let jobs = directory.duties.iter().map(|(module, owner)| {
            let status = JobsStatus {
                cluster: owner.holder().to_string(),
                moving_to: owner.successor().map(|successor| successor.to_string()),
                run_here: owner.is_with(self.cluster()),
            };
            (module.clone(), status)
        });

        let (view, up) = (self.node.ring.load(), self.members_up());
        let down = view.state().members().filter(|(member, _)| !up.contains(member));

        ReplicationStatus {
            cluster: self.cluster().to_string(),
            now_ms: self.node.clock.wall_ms(),
            links: directory
                .links
                .iter()
                .map(|(name, link)| (name.clone(), link_status(self, name, link, &reports)))
                .collect(),
            sources,
            received,
            jobs: jobs.collect(),
            members_down: down.map(|(member, _)| view.name(member).to_string()).collect(),
            has_entities: self.node.entity_hooks().is_some(),
            problem: self.directory().err(),
        }
    }

    /// The same, and asks the targets for their definitions.
    pub async fn status_with_definitions(self: &Arc<Self>) -> ReplicationStatus {
        let mut status = self.status().await;
        let asked = status.links.iter_mut().map(async |(name, link)| {
            link.definitions = self.differing_definitions(name).await.or(link.definitions.take());
        });
        join_all(asked).await;
        status
    }

    /// A line for each definition that differs at the target of a link. `None` if that does not answer soon.
    pub async fn differing_definitions(self: &Arc<Self>, name: &str) -> Option<Vec<String>> {
        tokio::time::timeout(DEFINITIONS_WITHIN, differing(self, name)).await.ok().flatten()
    }

    /// Why the two sides of a link may have different data although all is sent.
    pub(super) fn warnings(&self, name: &str, link: &Link) -> Vec<String> {
        let metadata = self.node.metadata.current();
        let mut all = Vec::new();
        if notes::went_back_to_ms(&metadata, name).is_some() {
            let (what, remedy) = match link.target {
                Some(_) => (
                    "the target has writes that it lacks",
                    "Add a link from there to here, which brings them",
                ),
                None => (
                    "the receiver may have items that it lacks",
                    "Remove the stream, empty the receiver's copy, and add it again",
                ),
            };
            all.push(format!(
                "this cluster has started on older data, and {what}. {remedy}; or leave it so with '{PROGRAM} \
                 replication resume {name} --accept-old-data'"
            ));
        }

        let mut written = self.pairs_of(link);
        written.retain(|target| notes::writes_at_target(&metadata, *target).is_some());
        if !written.is_empty() {
            let modules = Vec::from_iter(written.iter().map(|target| target.1)).join(", ");
            all.push(format!(
                "the target is in use for {modules}, and this cluster lacks its writes. Add a link from there to here"
            ));
        }

        all.extend(
            link.modules.values().flat_map(|linked| self.progress.of(linked.feed, |its| its.limits.clone())),
        );
        all
    }

    /// Adds the metrics of this node's senders.
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        let directory = self.node.link_directory();
        let report = self.report(&BTreeMap::new());
        let now_ms = self.node.clock.wall_ms();

        let mut rows = Vec::new();
        for (name, link) in &directory.links {
            for (module, linked) in &link.modules {
                let Some(own) = report.get(&linked.feed) else { continue };
                let through_ms = own.groups_through_ms.values().min().copied().unwrap_or(now_ms);
                let values = [
                    now_ms.saturating_sub(through_ms) as f64 / 1000.0,
                    expires_in_ms(self, module, *linked).map_or(f64::INFINITY, |ms| ms as f64 / 1000.0),
                    own.marked_keys as f64,
                    own.activity.items as f64,
                    own.activity.bytes as f64,
                    own.activity.differences as f64,
                    own.activity.errors as f64,
                ];
                rows.push(([("link", name.as_str()), ("service", module.as_str())], values));
            }
        }

        let columns = [
            (
                "lag_seconds",
                GAUGE,
                "The lag of the slowest partition that this node should send over a `link`.",
            ),
            ("expires_in_seconds", GAUGE, "Time until a link expires, unless it makes progress."),
            ("keys_waiting", GAUGE, "Changed keys that the target has not confirmed."),
            ("items_sent_total", COUNTER, "Items that the target has confirmed."),
            ("sent_bytes_total", COUNTER, "Bytes of items and fingerprints that the target has confirmed."),
            ("differences_total", COUNTER, "Items that comparisons with the target have found to differ."),
            ("errors_total", COUNTER, "Rounds of a link that have failed."),
        ];
        for (column, (name, kind, help)) in columns.into_iter().enumerate() {
            let mut series = metrics.add(format!("ringwork_replication_{name}"), help, kind);
            rows.iter().for_each(|(labels, values)| series.with(labels, values[column]));
        }

        let help =
            "The time since this cluster last had everything of a `source`; infinite while it is incomplete.";
        let mut series = metrics.add("ringwork_replication_source_lag_seconds".to_owned(), help, GAUGE);
        for (source, status) in crate::sources::own_status_of_sources(self) {
            let Some(lag_s) = status
                .lag_ms
                .map(|ms| ms as f64 / 1000.0)
                .or((status.state == "incomplete").then_some(f64::INFINITY))
            else {
                continue;
            };
            series.with(&[("source", &source.0.to_string()), ("service", source.1)], lag_s);
        }
    }
}

fn expires_in_ms(replication: &Replication, module: &str, linked: LinkedModule) -> Option<u64> {
    let kept_ms = replication.service(module).ok()?.facts().deletions_kept_ms;
    Some(
        replication
            .node
            .link_directory()
            .expires_ms(linked, kept_ms)?
            .saturating_sub(replication.node.clock.wall_ms()),
    )
}

fn module_status(
    replication: &Replication,
    link: &Link,
    module: &str,
    reports: &[&FeedReport],
) -> LinkedModuleStatus {
    let linked = link.modules[module];
    let through_ms = replication.progress.of(linked.feed, |its| its.through_ms).max(linked.since_ms);
    let lag_ms = replication.node.clock.wall_ms().saturating_sub(through_ms);
    let expires_in_ms = expires_in_ms(replication, module, linked);
    let partitions_copying = reports.iter().map(|report| report.groups_copying).sum();
    let activities = || reports.iter().map(|report| &report.activity);

    let state = match () {
        () if expires_in_ms == Some(0) => "expired",
        () if link.is_paused => "paused",
        () if activities().any(|activity| activity.is_failing) => "failing",
        () if partitions_copying > 0 || through_ms == linked.since_ms => "copying",
        () if lag_ms > USUAL_LAG_MS_MAX => "lagging",
        () => "running",
    };
    let worst =
        activities().max_by_key(|its| (its.is_failing, its.last_error.as_ref().map(|error| error.at_ms)));
    LinkedModuleStatus {
        state: state.to_owned(),
        lag_ms,
        expires_in_ms,
        partitions_copying,
        keys_waiting: reports.iter().map(|report| report.marked_keys).sum(),
        items_sent: activities().map(|activity| activity.items).sum(),
        bytes_sent: activities().map(|activity| activity.bytes).sum(),
        last_error: worst.and_then(|activity| activity.last_error.clone()),
    }
}

fn link_status(replication: &Replication, name: &str, link: &Link, reports: &[Report]) -> LinkStatus {
    let of =
        |linked: &LinkedModule| Vec::from_iter(reports.iter().filter_map(|report| report.get(&linked.feed)));
    let modules = link
        .modules
        .iter()
        .map(|(name, linked)| (name.clone(), module_status(replication, link, name, &of(linked))));
    let offsets_ms = link.modules.values().flat_map(of).map(|report| report.activity.clock_offset_ms);

    let definitions = link
        .modules
        .values()
        .map(|linked| replication.progress.of(linked.feed, |its| its.definitions.clone()));

    LinkStatus {
        kind: LinkKind::of(link),
        target: link.target.map(|target| target.to_string()),
        urls: link.endpoint.urls.iter().map(|url| shown_url(url).to_owned()).collect(),
        bytes_per_second: link.bytes_per_second,
        modules: modules.collect(),
        clock_offset_ms: offsets_ms.max_by_key(|ms| ms.unsigned_abs()).unwrap_or(0),
        definitions: definitions.flatten().reduce(|one, other| [one, other].concat()),
        warnings: replication.warnings(name, link),
    }
}

async fn differing(replication: &Arc<Replication>, name: &str) -> Option<Vec<String>> {
    let peer = Peer::new(replication, replication.link(name).ok().filter(|link| link.target.is_some())?);
    let mut lines = Vec::new();
    for module in peer.link.modules.keys() {
        lines.extend(peer.compare_definitions(replication.service(module).ok()?.facts()).await.ok()?.lines());
    }
    Some(lines)
}
