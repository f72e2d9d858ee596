//! Asks all nodes for their replicas, to show the groups, and to restart those that have lost their majority for good.

use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{ReplicaStatus, SKIPPED_TERMS};
use crate::call::wire::requests::{Condemn, DescribeRows, ReadStatus, Recreate, Retire};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::raft::message::{Config, ReplicaId};
use crate::store::disk::GroupId;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use ringwork_core::cluster::membership::Status;
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::internal::features::DISK_HEALTH;
use ringwork_core::internal::scale;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const QUESTIONS_AT_A_TIME: usize = 16_384;

/// One group of entities.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EntityGroup {
    pub(crate) group: GroupId,
    /// `ok`, `moving`, `healing`, `at risk`, `no leader`, `no majority`, or `lost`: the majority cannot come back.
    pub(crate) state: String,
    pub(crate) leader: Option<String>,
    pub(crate) term: u64,
    pub(crate) voters: Vec<String>,
    /// The voters that do not answer, or have lost their replicas.
    pub(crate) missing: Vec<String>,
    /// The entries that the slowest replica lacks.
    pub(crate) lag: u64,
}

/// A group that is restarted.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RecoveredGroup {
    pub(crate) group: GroupId,
    /// The node with the most recent replica; null if none is left, and the group begins empty.
    pub(crate) from: Option<String>,
}

struct Survey {
    group: GroupId,
    intended: Vec<NodeId>,
    replicas: BTreeMap<NodeId, ReplicaStatus>,
    silent: Vec<NodeId>,
    /// The rows of each replica, with whether they are damaged. Only a recovery asks for them.
    rows: BTreeMap<NodeId, (Generation, bool)>,
}

impl Survey {
    async fn ask(&mut self, caller: &Caller, nodes: &[NodeId]) {
        let ask = async |node: &NodeId| {
            let request = ReadStatus { group: self.group, doubts: false };
            (*node, caller.ask_node(*node, request, ANSWER_WITHIN).await)
        };
        let unasked =
            nodes.iter().filter(|node| !self.replicas.contains_key(node) && !self.silent.contains(node));
        let answers = join_all(unasked.map(ask)).await;

        for (node, answer) in answers {
            match answer {
                Ok(replica) => self.replicas.extend(replica.map(|replica| (node, replica))),
                Err(_) => self.silent.push(node),
            }
        }
    }

    /// The nodes on which the replicas know of others.
    fn named_nodes(&self) -> Vec<NodeId> {
        let members = self.replicas.values().flat_map(|replica| replica.config.all());
        BTreeSet::from_iter(members.map(|(_, node)| node)).into_iter().collect()
    }

    async fn ask_for_rows(&mut self, caller: &Caller) -> Result<(), EntityError> {
        for node in self.replicas.keys() {
            let request = DescribeRows { group: self.group };
            let rows = caller.ask_node(*node, request, ANSWER_WITHIN).await;
            let rows =
                rows.map_err(|_| EntityError::Refused(format!("no answer from {}", caller.names(&[*node]))))?;
            self.rows.extend(rows.map(|rows| (*node, rows)));
        }
        Ok(())
    }

    /// Old rows come before damaged ones, in which any key can be missing.
    fn best(&self) -> Option<(&NodeId, &ReplicaStatus)> {
        let is_damaged = |node| self.rows.get(node).is_some_and(|(_, is_damaged)| *is_damaged);
        let with_rows = self.replicas.iter().filter(|(_, replica)| replica.last.index > 0);
        with_rows.max_by_key(|(node, replica)| (!replica.needs_copy, !is_damaged(*node), replica.last))
    }

    fn term(&self) -> u64 {
        self.replicas.values().map(|replica| replica.term).max().unwrap_or(0)
    }

    fn leader(&self) -> Option<NodeId> {
        let leaders = self.replicas.iter().filter(|(node, replica)| replica.leader == Some(**node));
        leaders.max_by_key(|(_, replica)| replica.term).map(|(node, _)| *node)
    }

    fn has(&self, id: ReplicaId, node: NodeId) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.id == id)
    }

    fn is_lost(&self) -> bool {
        let may_exist = |id, node| self.has(id, node) || self.silent.contains(&node);
        let voters = self.replicas.values().filter(|replica| replica.config.is_voter(replica.id));
        let latest = voters.max_by_key(|replica| replica.last);
        let may_come_back =
            latest.map_or(!self.silent.is_empty(), |replica| replica.config.has_majority(may_exist));
        let mut replicas = self.replicas.values();
        let has_no_rows = self.silent.is_empty() && replicas.all(|replica| replica.needs_copy);
        has_no_rows || self.leader().is_none() && !may_come_back
    }

    /// See [`EntityGroup::state`].
    fn state(&self, config: &Config) -> &'static str {
        let voters = || config.all().filter(|(id, _)| config.is_voter(*id));
        let nodes = BTreeSet::from_iter(voters().map(|(_, node)| node));
        let is_any_missing = voters().any(|(id, node)| !self.has(id, node));
        let needs_copy = |node| self.replicas.get(&node).is_some_and(|replica| replica.needs_copy);

        match config.spare_voters(|id, node| self.has(id, node)) {
            _ if self.is_lost() => "lost",
            None => "no majority",
            // With damaged rows it serves no call, and only waits to pass its leadership on.
            _ if self.leader().is_none_or(needs_copy) => "no leader",
            Some(0) if is_any_missing => "at risk",
            _ if voters().any(|(_, node)| needs_copy(node)) => "healing",
            _ if config.all().count() != nodes.len() || nodes != self.intended.iter().copied().collect() => {
                "moving"
            }
            _ => "ok",
        }
    }

    fn shown(&self, caller: &Caller) -> EntityGroup {
        let (config, last) =
            self.best().map_or((Config::default(), 0), |(_, best)| (best.config.clone(), best.last.index));
        let voters = || config.all().filter(|(id, _)| config.is_voter(*id));
        let nodes = BTreeSet::from_iter(voters().map(|(_, node)| node));
        let missing =
            BTreeSet::from_iter(voters().filter(|(id, node)| !self.has(*id, *node)).map(|(_, node)| node));

        let name = |node| caller.names(&[node]);
        let names =
            |nodes: BTreeSet<NodeId>| Vec::from_iter(BTreeSet::from_iter(nodes.into_iter().map(name)));
        EntityGroup {
            group: self.group,
            state: self.state(&config).to_owned(),
            leader: self.leader().map(name),
            term: self.term(),
            voters: names(nodes),
            missing: names(missing),
            lag: self
                .replicas
                .values()
                .map(|replica| last.saturating_sub(replica.last.index))
                .max()
                .unwrap_or(0),
        }
    }

    /// All replicas take new ids, so that the former voters can never be a majority again. The best one goes on alone.
    async fn recover(&self, caller: &Caller) -> Result<(), EntityError> {
        let term = self.term() + SKIPPED_TERMS;
        let group = self.group;
        let best = self.best();
        let last = best.map_or_else(|| self.intended[0], |(node, _)| *node);
        let unknown = |_| EntityError::Unknown;

        // Unless the chosen rows are whole, the others may have the last copy of something.
        if best.is_some_and(|(_, best)| best.needs_copy) {
            let kept = self.rows.iter().filter(|(node, (_, is_damaged))| **node != last && !is_damaged);
            for (node, &(generation, _)) in kept {
                caller.ask_node(*node, Condemn { group, generation }, WITHIN).await.map_err(unknown)?;
            }
        }
        for (node, replica) in self.replicas.iter().filter(|(node, _)| **node != last) {
            caller
                .ask_node(*node, Retire { group, id: replica.id, term: None }, WITHIN)
                .await
                .map_err(unknown)?;
        }

        let done = match best {
            Some((_, best)) => {
                caller.ask_node(last, Retire { group, id: best.id, term: Some(term) }, WITHIN).await
            }
            None => caller.ask_node(last, Recreate { group, term }, WITHIN).await,
        };
        done.map_err(unknown)
    }
}

async fn survey(local: &NodeState) -> Vec<Survey> {
    let (caller, state) = (&local.caller, local.node.ring.load().state().clone());
    let copies = local.copies();
    let members = state.members().filter(|(_, member)| member.status() != Status::Joining);
    let (members, layout) = (Vec::from_iter(members.map(|(node, _)| node)), caller.likely_layout());
    let locations = caller.locations(&state);

    // Asking each member about each group would take a million requests with 350 nodes.
    let begin = async |group| {
        let intended = layout.intended(&state, &locations, group, copies);
        let (replicas, silent, rows) = Default::default();
        let mut survey = Survey { group, intended: intended.clone(), replicas, silent, rows };
        if scale::is_large(members.len()) {
            survey.ask(caller, &intended).await;
            survey.ask(caller, &survey.named_nodes()).await;
        }
        survey
    };
    let mut surveys = join_all(layout.groups().map(begin)).await;

    let open = stream::iter(surveys.iter_mut().filter(|survey| survey.leader().is_none()));
    open.for_each_concurrent(QUESTIONS_AT_A_TIME / members.len().max(1), |it| it.ask(caller, &members)).await;
    surveys
}

pub(crate) async fn groups(local: &NodeState) -> Vec<EntityGroup> {
    survey(local).await.iter().map(|survey| survey.shown(&local.caller)).collect()
}

pub(crate) async fn recover(local: &NodeState, is_dry: bool) -> Result<Vec<RecoveredGroup>, EntityError> {
    let caller = &local.caller;
    let mut surveys = survey(local).await;
    if let Some(survey) = surveys.iter().find(|survey| !survey.silent.is_empty()) {
        return Err(EntityError::Refused(format!(
            "no answer from {}, which may have the most recent replicas. Start such a node, or remove it for good with \
             'cluster force-remove'",
            caller.names(&survey.silent)
        )));
    }

    surveys.retain(Survey::is_lost);
    for survey in surveys.iter_mut().filter(|_| local.node.metadata.is_active(DISK_HEALTH)) {
        survey.ask_for_rows(caller).await?;
    }

    let recoveries = surveys.iter().filter(|_| !is_dry).map(|survey| survey.recover(caller));
    join_all(recoveries).await.into_iter().collect::<Result<(), _>>()?;
    let from = |survey: &Survey| survey.best().map(|(node, _)| caller.names(&[*node]));
    Ok(surveys.iter().map(|survey| RecoveredGroup { group: survey.group, from: from(survey) }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of three voters leads. Each one says whether it needs a copy, or does not answer.
    fn state(needs_copy: [Option<bool>; 3]) -> &'static str {
        let nodes = [1, 2, 3].map(|number| NodeId([number; 16]));
        let config = Config { voters: (1..).zip(nodes).collect(), ..Config::default() };
        let (replicas, silent, rows) = Default::default();
        let mut survey = Survey { group: 0, intended: nodes.into(), replicas, silent, rows };

        for ((id, node), needs_copy) in (1..).zip(nodes).zip(needs_copy) {
            let Some(needs_copy) = needs_copy else {
                survey.silent.push(node);
                continue;
            };
            let (last, missing) = Default::default();
            let (leader, config) = (Some(nodes[0]), config.clone());
            survey
                .replicas
                .insert(node, ReplicaStatus { id, term: 1, leader, last, config, needs_copy, missing });
        }
        survey.state(&config)
    }

    #[test]
    fn a_damaged_leader_counts_as_none() {
        assert_eq!(state([Some(false), Some(false), Some(false)]), "ok");
        assert_eq!(state([Some(false), Some(false), Some(true)]), "healing");
        assert_eq!(state([Some(false), Some(false), None]), "at risk");
        assert_eq!(state([Some(true), Some(false), None]), "no leader");
    }
}
