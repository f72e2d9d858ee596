//! What the rest of the node asks of the groups.

use super::Consensus;
use super::opening::{Failure, creation_writes, disk_writes};
use crate::call::api::method::{HIDDEN, Kind};
use crate::call::routing::known_locations::usable_locations;
use crate::call::wire::protocol::{Answer, Identity, Lags, ReplyTo, Request, encode_with_cut, split_cut};
use crate::error::EntityError;
use crate::group::leader;
use crate::group::leader::Background;
use crate::group::node_state::Summary;
use crate::group::notices::Concern;
use crate::group::operate::{backup, outbox};
use crate::group::worker::{Change, Event};
use crate::store::disk::logs_id;
use crate::store::locations::Locations;
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::LocalBoxFuture;
use ringwork_cluster::backup::Page;
use ringwork_cluster::context::entity_hooks::{
    self, Health, HookFuture, Jobs, Lifecycle, Messages, Replicas, SnapshotBackup,
};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::scale;
use ringwork_core::internal::scale::FEATURE_LARGE_CLUSTERS;
use ringwork_core::module::outbox::{Delivery, Job};
use ringwork_core::module::store::KeyspaceId;
use ringwork_core::wire::codec;
use ringwork_net::{Responder, families};
use ringwork_platform::locks::locked;
use ringwork_platform::metrics::Metrics;
use ringwork_server::command::table::counted;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a stopping node looks whether it has passed its leaderships on, and how many times.
const STOP_POLL: Duration = Duration::from_millis(20);
const STOP_POLLS_MAX: usize = 100;
/// A leader renews what it has found, so older findings are of groups that have moved.
const STRANGERS_COUNT_FOR: Duration = Duration::from_secs(10);
const STUCK_BUILD_COUNTS_FOR: Duration = Duration::from_secs(3);
const UNUSABLE_COUNTS_FOR: Duration = Duration::from_secs(600);
const LAG_SECONDS_MAX: u64 = 60;

fn hook_future<T>(work: impl Future<Output = Result<T, EntityError>> + 'static) -> HookFuture<T> {
    Box::pin(work.map_err(|error| error.to_string()))
}

fn lack_of_features(outdated: String) -> String {
    format!(
        "without a newer release of ringwork on {outdated}, entities refuse all queries, visitors, new collections and \
         repeating timers, and their messages have no order"
    )
}

impl Lifecycle for Consensus {
    fn start(self: Arc<Self>) {
        actix_rt::spawn(async move {
            let result = match self.start_workers().await {
                Some(()) => {
                    let _comparing = Background::spawn(self.clone().compare_replicas());
                    self.keep_in_touch().await
                }
                None => Err("a shared value could not be made".into()),
            };
            if let Some(error) = result.err().filter(|_| !self.local.node.is_stopping()) {
                entity_hooks::fail(&self.local.node, format!("the groups of entities cannot start: {error}"));
            }
        });
    }

    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            for _ in 0..STOP_POLLS_MAX {
                self.tell_workers(|| Event::Tick);
                tokio::time::sleep(STOP_POLL).await;
                if self.local.total(|summary| summary.passable) == 0 {
                    break;
                }
            }
        })
    }
}

impl Messages for Consensus {
    fn serve(self: Arc<Self>, from: NodeId, body: Bytes, respond: Option<Responder>) {
        let served = match respond {
            None => codec::decode(&body).map(|frame| self.receive(from, frame)),
            Some(respond) if self.has_many_groups() && !respond.has_feature(FEATURE_LARGE_CLUSTERS) => {
                let why = "this cluster has more than 256 groups of entities, which needs a newer release of ringwork";
                let answer: Answer = Err(EntityError::Refused(why.to_owned()).into());
                return drop(respond.reply(families::VERSION, |out| codec::encode_into(&answer, out)));
            }
            Some(respond) => {
                let ((cut, request), own_cut) = (split_cut(&body), self.local.caller.cut.clone());
                Request::decode(request).map(|request| {
                    own_cut.raise(cut);
                    let reply = move |answer| {
                        drop(
                            respond
                                .reply(families::VERSION, |out| encode_with_cut(own_cut.get(), &answer, out)),
                        )
                    };
                    self.answer(from, request, ReplyTo::new(reply));
                })
            }
        };
        if served.is_err() {
            self.local.node.telemetry.requests_unreadable.increment();
        }
    }

    fn connected(&self, node: NodeId) {
        self.wake.notify_one();
        self.tell_workers(|| Event::Change(Change::Reconnected(node)));
    }
}

impl Replicas for Consensus {
    fn exist(&self) -> bool {
        self.local.creation.get().is_some()
    }

    fn has_replicas(&self) -> bool {
        // The creation may name this node although it has not arrived here yet.
        if !self.exist() {
            return !self.are_placed(self.local.node.ring.load().state());
        }
        locked(&self.local.summaries).iter().any(|summary| summary.target.is_none() || summary.replicas > 0)
    }

    fn may_have_keys_of_lacked_entities(&self) -> bool {
        self.exist() && locked(&self.local.summaries).iter().any(|summary| !summary.has_no_lacked_keys)
    }

    fn are_placed(&self, state: &ClusterState) -> bool {
        if !self.exist() {
            return !self.expects_creation(state)
                || self.obstacle(state).is_some() && !self.local.may_have_forgotten();
        }
        let copies = self.local.copies();
        let is_placed = |summary: &Summary| {
            summary.copies == copies
                && summary.target == Some(state.target().key())
                && summary.misplaced + summary.damaged == 0
        };
        locked(&self.local.summaries).iter().all(is_placed)
    }

    fn working_groups(&self) -> (usize, usize) {
        let groups = if self.exist() { self.local.caller.likely_layout().count } else { 0 };
        (self.local.total(|it| it.working), groups)
    }

    fn voters(&self, state: &ClusterState) -> Vec<Vec<NodeId>> {
        if !self.exist() {
            return Vec::new();
        }
        let (layout, locations) =
            (self.local.caller.likely_layout(), usable_locations(&self.local.node, state));
        layout.groups().map(|group| layout.intended(state, &locations, group, self.local.copies())).collect()
    }

    fn warning_of_loss(&self, state: &ClusterState, lost: &[NodeId]) -> Option<String> {
        let copies = self.exist().then(|| self.local.copies())?;
        let (layout, locations) =
            (self.local.caller.likely_layout(), usable_locations(&self.local.node, state));
        let loses_majority = |group: &_| {
            let voters = layout.intended(state, &locations, *group, copies);
            2 * voters.iter().filter(|node| lost.contains(node)).count() >= voters.len()
        };
        let groups = Vec::from_iter(layout.groups().filter(loses_majority));
        let of_groups = (!groups.is_empty()).then(|| {
            format!("the groups {groups:?} of entities lose their majority for good; 'entities recover' restarts them")
        });

        let staying = state.members().map(|(node, _)| node).filter(|node| !lost.contains(node));
        let staying = Vec::from_iter(staying);
        let of_count = self.too_few_groups(staying.len()).into_iter().chain(self.too_many_groups());
        let of_features = self.local.caller.outdated(staying).map(lack_of_features);
        of_groups
            .into_iter()
            .chain(of_features)
            .chain(of_count)
            .reduce(|first, second| format!("{first}. Also, {second}"))
    }
}

impl Jobs for Consensus {
    fn has_entity(&self, service: &str) -> bool {
        self.local.entities.contains_key(service)
    }

    fn deliver(self: Arc<Self>, delivery: Delivery) -> HookFuture<()> {
        Box::pin(async move {
            leader::deliver(&self.local.caller, delivery.action, Identity::Foreign(delivery.id)).await
        })
    }

    fn failing(
        self: Arc<Self>,
        wanted: Box<dyn Fn(&Job) -> bool>,
        most: usize,
    ) -> HookFuture<Vec<(String, Job)>> {
        hook_future(async move {
            if self.is_unused() {
                Ok(Vec::new())
            } else {
                outbox::failing(&self.local.caller, &wanted, most).await
            }
        })
    }

    fn replace_job(self: Arc<Self>, service: String, job: Job) -> HookFuture<()> {
        hook_future(async move { outbox::replace(&self.local.caller, &service, job).await })
    }
}

impl SnapshotBackup for Consensus {
    fn module(&self) -> &'static str {
        ringwork_store::groups::SERVICE
    }

    fn read(self: Arc<Self>, snapshot: String, group: u16, from: Bytes, bytes: usize) -> HookFuture<Page> {
        hook_future(async move { backup::read(&self.local.caller, &snapshot, group, from, bytes).await })
    }

    fn restore(self: Arc<Self>, id: String, items: Vec<Bytes>) -> HookFuture<()> {
        hook_future(async move { backup::write(&self.local, &id, items).await })
    }
}

impl Health for Consensus {
    fn set_aside(self: Arc<Self>, keyspace: KeyspaceId) -> HookFuture<bool> {
        Box::pin(async move {
            match keyspace {
                KeyspaceId::Vnode { partition, generation, .. } if keyspace != logs_id() => {
                    self.tell_workers(|| Event::Damaged(partition.0, generation));
                    Ok(false)
                }
                _ => self.store_logs_again().await.map_err(|error| error.to_string()),
            }
        })
    }

    fn findings(&self) -> Vec<(bool, String)> {
        let total = |figure| self.local.total(figure);
        let counts = [
            (true, total(|it| it.without_majority), "no majority"),
            (true, total(|it| it.without_leader - it.without_majority), "no leader"),
            (
                true,
                locked(&self.local.differing).len(),
                "replicas that differ, and no majority of equal ones",
            ),
            (
                true,
                total(|it| it.restoring),
                "an unfinished restore, so calls are refused; if it was interrupted, run the restore again",
            ),
            (false, total(|it| it.damaged), "damaged rows here, which are fetched again"),
            (false, total(|it| it.at_risk), "no voter to spare"),
            (false, total(|it| it.misplaced), "yet to move"),
        ];

        let found = counts.into_iter().filter(|(_, count, _)| *count > 0);
        let found = found.map(|(is_problem, count, what)| {
            (is_problem, format!("{} {what}", counted(count, "group has", "groups have")))
        });
        let state = self.local.node.ring.load().state().clone();
        let is_claimant = state.claimant() == Some(self.local.node.id);
        let obstacles =
            self.obstacle(&state).into_iter().chain(self.unconfirmed_copy()).chain(self.forgotten_groups());
        let has_indexes = self.local.entities.values().any(|kind| !kind.indexes.is_empty());
        let outdated = self.local.caller.upgrade().err().filter(|_| self.exist());
        let of_keys = locked(&self.local.notices).findings(self.local.node.clock.moment());
        found
            .chain(of_keys)
            .chain(is_claimant.then(|| self.exposed_groups(&state)).flatten().map(|text| (false, text)))
            .chain(outdated.map(|outdated| (has_indexes, lack_of_features(outdated))))
            .chain(obstacles.chain(self.stuck_build()).chain(self.too_many_groups()).map(|why| (true, why)))
            .chain(
                self.strangers()
                    .into_iter()
                    .chain(self.unusable_state())
                    .chain(self.stuck_runs())
                    .chain(is_claimant.then(|| self.unfinished_deploy()).flatten())
                    .chain(self.lagging())
                    .chain(self.too_few_groups(state.members().count()).filter(|_| is_claimant))
                    .map(|why| (false, why)),
            )
            .collect()
    }

    fn backlog(&self) -> Option<String> {
        if !self.exist() {
            let state = self.local.node.ring.load().state().clone();
            let is_due = self.expects_creation(&state) && self.obstacle(&state).is_none();
            return is_due.then(|| "it waits for the groups of entities".to_owned());
        }

        let copies = self.local.copies();
        if locked(&self.local.summaries)
            .iter()
            .any(|summary| summary.target.is_none() || summary.copies != copies)
        {
            return Some("its groups of entities are starting".to_owned());
        }
        let count = self.local.total(|it| it.catching_up);
        (count > 0).then(|| {
            format!("{} catching up", counted(count, "group of entities is", "groups of entities are"))
        })
    }

    fn lack_of_spare_voters(&self) -> Option<String> {
        let count = self.local.total(|it| it.without_spare);
        let of_groups = || {
            format!(
                "{} no voter to spare",
                counted(count, "group of entities has", "groups of entities have")
            )
        };
        (count > 0).then(of_groups).or_else(|| self.forgotten_groups())
    }

    fn add_metrics(&self, metrics: &mut Metrics) {
        let total = |figure| self.local.total(figure);
        for (name, help, value) in [
            ("replicas", "Groups of which this node has a replica.", total(|it| it.replicas)),
            ("groups_led", "Raft groups that this node leads.", total(|it| it.led)),
            (
                "groups_moving",
                "Groups here whose voters are not the intended ones.",
                total(|it| it.misplaced),
            ),
            (
                "groups_without_leader",
                "Groups here that have had no leader for 3 s.",
                total(|it| it.without_leader),
            ),
            (
                "groups_without_majority",
                "Leaderless groups that cannot reach a majority.",
                total(|it| it.without_majority),
            ),
            (
                "groups_at_risk",
                "Groups led here that lack a voter, and cannot lose another.",
                total(|it| it.at_risk),
            ),
            (
                "runs_stuck",
                "Workflow runs led here that wait for an operator or a deploy.",
                total(|it| it.stuck_runs),
            ),
            ("groups_damaged", "Groups whose rows here are damaged.", total(|it| it.damaged)),
            (
                "groups_differing",
                "Groups whose replicas differ without a majority of equal ones.",
                locked(&self.local.differing).len(),
            ),
        ] {
            metrics.gauge(&format!("entity_{name}"), help).set(value);
        }

        for (name, help, concern) in [
            (
                "near_limit",
                "Keys that have used three quarters of a limit in the last hour.",
                Concern::NearLimit,
            ),
            (
                "beyond_limit",
                "Keys that have refused a call for a limit in the last hour.",
                Concern::BeyondLimit,
            ),
            ("unindexed", "Keys whose index terms cannot be computed.", Concern::Unindexed),
            ("unmigrated", "Keys whose migration has failed in the last hour.", Concern::Unmigrated),
        ] {
            let count = locked(&self.local.notices).count(concern, self.local.node.clock.moment());
            metrics.gauge(&format!("entity_keys_{name}"), help).set(count);
        }

        let Lags { archive_seconds, standby_seconds, .. } = self.lags();
        for (name, help, seconds) in [
            (
                "archive",
                "Lag of the archive for the groups that this node leads; 0 without one.",
                archive_seconds,
            ),
            (
                "standby",
                "Replication lag of a standby's entities. One node reports it, the others 0.",
                standby_seconds,
            ),
        ] {
            metrics.gauge(&format!("entity_{name}_lag_seconds"), help).set(seconds.unwrap_or(0));
        }

        let counters = &self.local.counters;
        for (name, help, value) in [
            ("calls", "Methods that this node has run.", &counters.calls),
            (
                "failures",
                "Calls that panicked, took too long, or could not read their state.",
                &counters.failures,
            ),
            ("runs_ended", "Workflow runs that have finished on this node.", &counters.runs_ended),
            (
                "run_failures",
                "Backoffs of workflow runs, after a failed attempt or a bug.",
                &counters.run_failures,
            ),
            (
                "migration_steps",
                "Steps that have converted a state, or up to 64 elements.",
                &counters.migration_steps,
            ),
            ("leaderships", "Elections that this node has won.", &counters.leaderships),
            ("raft_messages", "Raft messages that this node has sent.", &counters.messages),
            (
                "replicas_replaced",
                "Replicas that differed from the others in a comparison.",
                &counters.replaced,
            ),
        ] {
            metrics.counter(&format!("entity_{name}"), help).set(value.load(Relaxed));
        }
    }
}

impl Consensus {
    /// Writes all that the keyspace of the logs must have again. Returns false if the workers do not run yet.
    async fn store_logs_again(&self) -> Result<bool, Failure> {
        let Some((creation, logs)) = self.local.creation.get().filter(|_| !self.workers().is_empty()) else {
            return Ok(false);
        };
        for worker in self.workers() {
            let (sender, stored) = oneshot::channel();
            let reply = ReplyTo::new(|answer| drop(sender.send(answer)));
            worker.post_control(Event::Change(Change::StoreLogsAgain(reply)));
            stored.await?.map_err(|fault| format!("{fault:?}"))?;
        }

        let node = &self.local.node;
        let mut writes = creation_writes(&*node.store, logs, creation)?;
        writes.extend(disk_writes(&*node.store, Some(logs), self.local.disk())?);
        self.local.submit(logs, writes, || {}, Some(Box::new(|| {})))?;
        node.storage.barrier(true).await?;
        Ok(true)
    }

    fn forgotten_groups(&self) -> Option<String> {
        let text = "the record of the groups is lost, and no member has sent it yet";
        (!self.exist() && self.local.may_have_forgotten()).then(|| text.to_owned())
    }

    fn has_many_groups(&self) -> bool {
        self.local.creation.get().is_some_and(|(creation, _)| creation.has_many_groups())
    }

    /// Names the members whose release cannot take part.
    fn too_many_groups(&self) -> Option<String> {
        let caller = &self.local.caller;
        let mut old = self.has_many_groups().then(|| caller.members())?;
        old.retain(|node| caller.reaches(*node) && !caller.knows_large_clusters(*node));
        (!old.is_empty()).then(|| {
            format!(
                "upgrade {}: an earlier release serves no entities with more than 256 groups",
                caller.names(&old)
            )
        })
    }

    /// With a group for each partition, the warning about the ring says it all.
    fn too_few_groups(&self, nodes: usize) -> Option<String> {
        let layout = Some(self.local.caller.likely_layout())
            .filter(|it| self.exist() && it.count < it.size.count())?;
        let shortage = scale::shortage(layout.count, "groups of entities", nodes)?;
        Some(format!("{shortage}; docs/large-clusters.md says how to get more"))
    }

    /// A warning of groups that have their majority in one location.
    fn exposed_groups(&self, state: &Arc<ClusterState>) -> Option<String> {
        let (copies, layout) =
            (self.exist().then(|| self.local.copies())?, self.local.caller.likely_layout());
        let (real, used) = (Locations::of(state), self.local.caller.locations(state));
        let count =
            real.most_stopped(layout.groups().map(|group| layout.intended(state, &used, group, copies)));

        let advice = if real == *used { "use three or more of similar size" } else { "upgrade all nodes" };
        let groups = counted(count, "group", "groups");
        (count > 0).then(|| format!("the loss of one location can stop {groups}; {advice}"))
    }

    fn stuck_build(&self) -> Option<String> {
        let (why, seen_at) = locked(&self.local.stuck_build).clone()?;
        (self.local.node.clock.moment() < seen_at + STUCK_BUILD_COUNTS_FOR).then_some(why)
    }

    fn lags(&self) -> Lags {
        locked(&self.local.summaries).iter().fold(Lags::default(), |all, summary| all.worst(summary.lags))
    }

    fn lagging(&self) -> impl Iterator<Item = String> {
        let Lags { archive_seconds, standby_seconds, closed } = self.lags();
        let late = |what, seconds: Option<u64>, advice| {
            seconds
                .filter(|it| *it > LAG_SECONDS_MAX)
                .map(|it| format!("the {what} is {it} s behind; {advice}"))
        };
        [
            late(
                "archive",
                archive_seconds,
                match standby_seconds {
                    Some(_) => "it waits until the restore has ended, or the standby is promoted",
                    None => "run 'backup DIR --follow', or give it up with 'backup DIR --stop'",
                },
            ),
            late(
                "standby",
                standby_seconds,
                "do 'backup --follow' and 'restore --follow' run? If a restore was interrupted, run it again",
            ),
            closed.then(|| {
                "they are closed, and refuse calls. If no standby has taken over, use 'entities open'"
                    .to_owned()
            }),
        ]
        .into_iter()
        .flatten()
    }

    /// The version of the program may have stayed the same.
    fn unfinished_deploy(&self) -> Option<String> {
        let others = crate::group::operate::migrations::with_other_versions(&self.local.caller)?;
        Some(format!("they have other versions on {others} than here; finish the deploy"))
    }

    fn stuck_runs(&self) -> Option<String> {
        let count = self.local.total(|it| it.stuck_runs);
        (count > 0)
            .then(|| format!("{} stuck; see 'entities runs --stuck'", counted(count, "run is", "runs are")))
    }

    fn unusable_state(&self) -> Option<String> {
        let (_, why, seen_at) = locked(&self.local.unusable).clone()?;
        let ago = self.local.node.clock.moment().saturating_sub(seen_at);
        (ago < UNUSABLE_COUNTS_FOR).then(|| format!("a call has failed {} s ago: {why}", ago.as_secs()))
    }

    /// Names the entities that have stored keys, and are not in this program.
    fn strangers(&self) -> Option<String> {
        let now = self.local.node.clock.moment();
        let mut strangers = locked(&self.local.strangers);
        strangers.retain(|_, (_, seen_at)| now < *seen_at + STRANGERS_COUNT_FOR);

        let names =
            Vec::from_iter(BTreeSet::from_iter(strangers.values().flat_map(|(names, _)| names.clone())));

        // In commands the present name of an entity means the keys that are in use, so the advice must not have it.
        if let Some(kind) =
            self.local.entities.values().find(|kind| names.iter().any(|name| name == kind.present_name))
        {
            let Kind { name, present_name, .. } = kind;
            return Some(format!(
                "keys of {present_name} were written before it got `formerly = \"{name}\"`, and are hidden now. See \
                 'entities keys {HIDDEN}{present_name}'; 'entities show' and 'entities delete' take that name, too"
            ));
        }

        // Other members run these, so it is this program that is wrong. `doctor` reports that by itself.
        let of_cluster = &self.local.node.record().current().program.entities;
        let names = Vec::from_iter(names.into_iter().filter(|name| !of_cluster.contains(name)));
        let first = names.first()?;
        Some(format!(
            "keys of {} are stored, and the program has no such entity. If this is the wrong program, start the \
             right one. If the entity was renamed, add `formerly = \"{first}\"` to it, which hides what was written \
             since. If it was removed on purpose, see 'entities keys {first}' and 'entities delete'",
            names.join(" and ")
        ))
    }

    /// Whether this is a single node without groups. An operator's question should not create them.
    pub(crate) fn is_unused(&self) -> bool {
        // A node that waits for its seeds knows no other member either, but its cluster may have keys.
        let is_alone = || {
            self.local.caller.members().len() == 1
                && !self.local.node.is_outside()
                && !self.local.node.is_forming()
        };
        !self.exist() && is_alone() && !self.local.may_have_forgotten()
    }
}
