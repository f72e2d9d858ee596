//! Greets the other members after a start, and creates the groups once.
//!
//! A greeting says what the other node has heard of this one, which shows a rollback, and brings the creation.
//!
//! The claimant creates the groups when *all* members have said that they know of none, and have the same members. A
//! node that is asked this gives up its own attempt. So of two attempts, one sees the other. A node opens its first
//! replicas only if its disk is still the one that the creation names, so lost data never becomes an empty group.
//! If a member may have lost an earlier creation, the groups get no voters: they are lost until an operator recovers
//! them.

use super::opening::{COPIED_KEY, Failure, creation_writes, disk_writes, open_forgotten};
use super::{Consensus, hand_over};
use crate::call::routing::known_locations::usable_locations;
use crate::call::wire::protocol::{Creation, Fault, Greeting, Progress};
use crate::call::wire::requests::{Greet, MayHaveForgotten};
use crate::error::EntityError;
use crate::group::worker::{Event, Stored};
use crate::mutant::{Mutant, planted};
use crate::raft::Replica;
use crate::raft::message::{Members, Record};
use crate::store::disk::{Table, logs_id, progress_key, record_key, rows_id};
use crate::store::placement::Layout;
use bytes::Bytes;
use futures_util::future::join_all;
use ringwork_cluster::context::{condition, entity_hooks};
use ringwork_core::cluster::membership::{Before, ClusterState, Status, TargetKey};
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::internal::scale;
use ringwork_core::module::store::KeyspaceId;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

const GREET_WITHIN: Duration = Duration::from_secs(3);
/// How long a starting node waits for a member before it votes without it.
const WITNESS_WITHIN: Duration = Duration::from_secs(3);
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
/// An obstacle that passes sooner is not reported.
const OBSTACLE_AFTER: Duration = Duration::from_secs(2);
/// The snapshot of a backup keeps replaced rows on the disk.
const SNAPSHOT_UNUSED_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Creating {
    /// There has been a call. A single node waits for that, because afterwards it cannot join a cluster.
    is_wanted: bool,
    is_asking: bool,
    is_storing: bool,
    obstacle: Option<(String, TargetKey, Moment)>,
}

/// The members that have been admitted.
fn admitted(state: &ClusterState) -> Vec<NodeId> {
    let is_waiting = |status| matches!(status, Status::Joining | Status::Down(Before::Joining));
    state.members().filter(|(_, member)| !is_waiting(member.status())).map(|(node, _)| node).collect()
}

impl Consensus {
    pub(super) fn greeting(&self, from: NodeId, disk: u64, is_creating: bool) -> Greeting {
        let node = &self.local.node;
        let mut creating = locked(&self.creating);
        creating.is_asking &= !is_creating || from == node.id;

        Greeting {
            creation: self.local.creation.get().map(|(creation, _)| creation.clone()),
            members: admitted(node.ring.load().state()),
            is_storing: creating.is_storing,
            may_change_cluster: entity_hooks::may_change_cluster(node),
            ..self.brief_greeting(disk)
        }
    }

    pub(super) fn brief_greeting(&self, disk: u64) -> Greeting {
        let detector = locked(&self.local.detector);
        let your_rounds = detector.heard.get(&disk).copied().unwrap_or_default();
        Greeting { disk: detector.own.disk, your_rounds, ..Greeting::default() }
    }

    /// Why the groups have not been created, if that lasts.
    pub(crate) fn obstacle(&self, state: &ClusterState) -> Option<String> {
        let (why, target, since) = locked(&self.creating).obstacle.clone()?;
        let lasts = target == state.target().key() && self.local.node.clock.moment() > since + OBSTACLE_AFTER;
        lasts.then(|| format!("the groups of entities are created when all members are up, and {why}"))
    }

    /// Whether the groups are about to be created, or to be fetched from another member.
    pub(super) fn expects_creation(&self, state: &ClusterState) -> bool {
        // Until its seed answers, a rebuilt node is the only member of its state. It must not take the groups for lost.
        let members = admitted(state);
        members.contains(&self.local.node.id)
            && !self.local.node.is_outside()
            && (members.len() > 1 || self.local.may_have_forgotten() || locked(&self.creating).is_wanted)
    }

    pub(super) fn want_creation(&self, from: NodeId) -> Fault {
        let node = &self.local.node;
        if node.is_outside() || node.is_forming() {
            // A member that asks knows already that this node is admitted. The news is on its way, so it should retry.
            if from != node.id {
                return Fault::NotLeader;
            }
            return EntityError::Refused(format!("node {} is in no cluster yet", node.name)).into();
        }
        if !std::mem::replace(&mut locked(&self.creating).is_wanted, true) {
            self.wake.notify_one();
        }
        self.obstacle(node.ring.load().state())
            .map_or(Fault::NotLeader, |why| EntityError::Refused(why).into())
    }

    pub(super) async fn keep_in_touch(self: &Arc<Self>) -> Result<(), Failure> {
        let node = &self.local.node;
        let at_start = locked(&self.local.detector).own;
        let started = node.clock.moment();

        while !node.is_stopping() {
            let asked_at = node.clock.moment();
            let has_greeted_all = self.greet(at_start).await?;
            if (has_greeted_all || asked_at > started + WITNESS_WITHIN)
                && self.confirm_copy(at_start).await?
                && !std::mem::replace(&mut locked(&self.local.detector).may_vote, true)
            {
                self.tell_workers(|| Event::Tick);
            }

            let may_vote = locked(&self.local.detector).may_vote;
            let state = node.ring.load().state().clone();
            if may_vote && self.local.creation.get().is_none() && self.expects_creation(&state) {
                self.create(&state, at_start).await?;
                entity_hooks::note_change(node);
            }
            locked(&self.local.snapshots)
                .retain(|_, snapshot| asked_at < snapshot.used_at + SNAPSHOT_UNUSED_MAX);

            let is_idle = may_vote && (self.local.creation.get().is_some() || state.members().count() == 1);
            let _ = tokio::time::timeout(if is_idle { IDLE_PAUSE } else { BUSY_PAUSE }, self.wake.notified())
                .await;
            if let Some(rest) = (asked_at + SHORTEST_PAUSE).checked_sub(node.clock.moment()) {
                tokio::time::sleep(rest).await;
            }
        }
        Ok(())
    }

    /// The members that have not said yet what they have heard of this node.
    fn missing_witnesses(&self) -> Vec<NodeId> {
        let mut members = admitted(self.local.node.ring.load().state());
        members.retain(|member| !locked(&self.local.detector).greeted.contains(member));
        members
    }

    /// Why the replicas of a copied data directory do not vote, if they do not.
    pub(super) fn unconfirmed_copy(&self) -> Option<String> {
        let is_unconfirmed = locked(&self.local.detector).is_unconfirmed_copy;
        let missing =
            Some(self.missing_witnesses()).filter(|missing| is_unconfirmed && !missing.is_empty())?;
        Some(format!(
            "the data directory is a copy, and its replicas do not vote until {} can tell whether it is old",
            self.local.caller.names(&missing)
        ))
    }

    /// Returns false while the data directory is a copy that may be old, and its replicas still have their ids.
    async fn confirm_copy(&self, at_start: Progress) -> Result<bool, Failure> {
        let node = &self.local.node;
        if !locked(&self.local.detector).is_unconfirmed_copy {
            return Ok(true);
        }
        if self.local.disk() == at_start.disk && !self.missing_witnesses().is_empty() {
            return Ok(false);
        }

        let own = Table::open(&*node.store, &KeyspaceId::Node)?;
        node.storage.submit(vec![own.write(Bytes::from_static(COPIED_KEY), None)], true, drop);
        node.storage.barrier(true).await?;
        locked(&self.local.detector).is_unconfirmed_copy = false;
        Ok(true)
    }

    /// Returns the answers, after it has checked them for a rollback.
    async fn ask(
        &self,
        members: &[NodeId],
        request: impl Fn(NodeId) -> Greet,
        at_start: Progress,
    ) -> Result<BTreeMap<NodeId, Greeting>, Failure> {
        let local = &self.local;
        let ask = async |member: &NodeId| {
            let greeting = local.caller.ask_node(*member, request(*member), GREET_WITHIN).await;
            Some((*member, greeting.ok()?))
        };
        let greetings: BTreeMap<_, Greeting> =
            join_all(members.iter().map(ask)).await.into_iter().flatten().collect();

        // A member that has not been greeted has heard nothing of this run.
        let knows_more = |(member, greeting): (&NodeId, &Greeting)| {
            !locked(&local.detector).greeted.contains(member) && greeting.your_rounds > at_start.rounds
        };
        // A fellow voter that has lost its own data cannot tell whether a copy is old.
        let may_have_forgotten = |(member, greeting): (&NodeId, &Greeting)| {
            let detector = locked(&local.detector);
            detector.is_unconfirmed_copy
                && self.fellows.get().is_some_and(|all| all.contains(member))
                && !detector.heard.contains_key(&greeting.disk)
        };
        let is_rolled_back = greetings.iter().any(|answer| knows_more(answer) || may_have_forgotten(answer))
            || entity_hooks::was_set_back(&local.node);
        let logs = local.creation.get().map(|(_, logs)| logs);
        if is_rolled_back && local.disk() == at_start.disk && !planted(Mutant::KeepReplicaId) {
            tracing::warn!(
                "the data directory is an old copy: its replicas of entities join their groups anew"
            );
            let disk = local.random();
            local.node.storage.submit(disk_writes(&*local.node.store, logs, disk)?, true, drop);
            local.node.storage.barrier(true).await?;
            locked(&local.detector).own.disk = disk;
        }

        for (greeting, logs) in greetings.values().zip(logs.into_iter().cycle()) {
            if let Entry::Vacant(unheard) = locked(&local.detector).heard.entry(greeting.disk) {
                local.node.storage.submit(
                    vec![logs.put(progress_key(greeting.disk), unheard.insert(0))?],
                    false,
                    drop,
                );
            }
        }
        locked(&local.detector).greeted.extend(greetings.keys());
        if !greetings.is_empty() {
            self.tell_workers(|| Event::Tick);
        }
        Ok(greetings)
    }

    /// Returns whether all members have answered since the start.
    async fn greet(&self, at_start: Progress) -> Result<bool, Failure> {
        let mut strangers = self.local.caller.members();
        strangers.retain(|member| !locked(&self.local.detector).greeted.contains(member));
        let request = |member| match self.local.caller.knows_large_clusters(member) {
            true => Greet { disk: at_start.disk, is_creating: false, is_brief: true },
            false => Greet { disk: at_start.disk, is_creating: false, is_brief: false },
        };
        Ok(self.ask(&strangers, request, at_start).await?.len() == strangers.len())
    }

    async fn create(self: &Arc<Self>, state: &ClusterState, at_start: Progress) -> Result<(), Failure> {
        let node = &self.local.node;
        let members = admitted(state);
        let is_claimant = state.claimant() == Some(node.id);
        locked(&self.creating).is_asking = is_claimant;

        // The other nodes only fetch the creation, or find out what it waits for.
        let mut asked = members.clone();
        if !is_claimant && scale::is_large(members.len()) {
            let any = members[self.local.random() as usize % members.len()];
            let is_well =
                |member| self.local.caller.reaches(member) && locked(&self.local.detector).trusts(member);
            asked.retain(|member| *member == any || !is_well(*member));
        }
        let request = |_| Greet { disk: at_start.disk, is_creating: is_claimant, is_brief: false };
        let mut greetings = self.ask(&asked, request, at_start).await?;

        let obstacle = asked.iter().find_map(|member| {
            let why = match greetings.get(member) {
                None => "does not answer, or its program has no entities",
                Some(greeting) if greeting.members != members => "knows other members",
                Some(greeting) if greeting.may_change_cluster => "still waits for one of its seeds",
                Some(greeting) => greeting.is_storing.then_some("is creating them")?,
            };
            Some(format!("node {} {why}", node.name_of(*member)))
        });
        let known = greetings.values_mut().find_map(|greeting| greeting.creation.take());

        let is_due = is_claimant && known.is_none() && obstacle.is_none();
        let is_lost = if is_due { self.may_any_have_forgotten(&members).await } else { None };

        let creation = {
            let mut creating = locked(&self.creating);
            let is_unchanged = node.ring.load().state().target().key() == state.target().key();
            let may_create = std::mem::take(&mut creating.is_asking) && obstacle.is_none() && is_unchanged;
            let creation = known.or_else(|| may_create.then(|| self.plan(state, &greetings, is_lost?))?);

            let is_under_way = creation.is_some() || greetings.values().any(|greeting| greeting.is_storing);
            let since = creating.obstacle.as_ref().map_or(node.clock.moment(), |(.., since)| *since);
            creating.obstacle =
                obstacle.filter(|_| !is_under_way).map(|why| (why, state.target().key(), since));
            creating.is_storing = creation.is_some();
            creation
        };
        let Some(creation) = creation else { return Ok(()) };

        let this = self.clone();
        let store =
            node.spawner.on_pool_in_turn(move || this.store(&creation).map(|stored| (creation, stored)));
        let (creation, (logs, replicas)) = store.await??;
        node.storage.barrier(true).await?;

        if creation.replaces_lost_one() && is_due {
            tracing::error!(
                "all members have lost the record of the groups of entities; see 'entities recover'"
            );
        }
        tracing::info!(groups = creation.voters.len(), here = replicas.len(), "the groups of entities exist");
        hand_over(self.workers(), replicas);
        self.local.set_creation(creation, logs);
        self.tell_workers(|| Event::Tick);
        Ok(())
    }

    /// `None` if a member has not answered.
    async fn may_any_have_forgotten(&self, members: &[NodeId]) -> Option<bool> {
        let asked =
            members.iter().filter(|member| !condition::is_of_earlier_release(&self.local.node, **member));
        let questions =
            asked.map(|member| self.local.caller.ask_node(*member, MayHaveForgotten {}, GREET_WITHIN));
        join_all(questions).await.into_iter().try_fold(false, |any, answer| Some(any | answer.ok()?))
    }

    fn plan(
        &self,
        state: &ClusterState,
        greetings: &BTreeMap<NodeId, Greeting>,
        is_lost: bool,
    ) -> Option<Creation> {
        let copies = self.local.copies();
        let are_all_new = greetings.keys().all(|node| self.local.caller.knows_large_clusters(*node));
        let layout = Layout::for_nodes(state.size(), if are_all_new { greetings.len() } else { 1 });

        if is_lost {
            return Some(Creation {
                id: self.local.random(),
                copies,
                voters: vec![Vec::new(); layout.count],
            });
        }

        let locations = usable_locations(&self.local.node, state);
        let voter = |node| Some((greetings.get(&node)?.disk, node));
        let voters =
            |group| layout.intended(state, &locations, group, copies).into_iter().map(voter).collect();
        let voters = layout.groups().map(voters).collect::<Option<_>>()?;
        Some(Creation { id: self.local.random(), copies, voters })
    }

    /// Submits the creation together with this node's first replicas. It waits for the disk.
    fn store(&self, creation: &Creation) -> Result<(Table, Vec<Stored>), Failure> {
        if self.local.may_have_forgotten() {
            return open_forgotten(&self.local, creation);
        }

        let node = &self.local.node;
        let disk = self.local.disk();
        let logs = Table::open(&*node.store, &logs_id())?;

        let mut writes = creation_writes(&*node.store, &logs, creation)?;
        writes.extend(disk_writes(&*node.store, Some(&logs), disk)?);
        let mut replicas = Vec::new();
        for (group, voters) in
            (0..).zip(&creation.voters).filter(|(_, voters)| voters.iter().any(|(id, _)| *id == disk))
        {
            let generation = Generation(self.local.random() as u32);
            let rows = Table::open(&*node.store, &rows_id(group, generation))?;
            let record = Record::first(disk, disk, Members::from_iter(voters.clone()), generation);
            writes.push(logs.put(record_key(group), &record)?);
            replicas.push((group, Replica::open(record, [], self.local.random()), Some(rows)));
        }
        node.storage.submit(writes, true, drop);
        Ok((logs, replicas))
    }
}
