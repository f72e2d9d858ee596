//! How replicas come to a node and leave it.
//!
//! A copy needs no snapshot. Its pages are read while calls go on, and the log is then applied from where the first
//! page was read. Entries have whole rows, so the result is the same.

use super::round::Round;
use super::{Change, Event, Group, GroupWorker};
use crate::call::wire::protocol::{CopyPage, Fault, ReplyTo};
use crate::call::wire::requests::{CopyRows, Question, ReadMembers};
use crate::error::EntityError;
use crate::group::leader::Background;
use crate::group::node_state::NodeState;
use crate::mutant::{Mutant, planted};
use crate::raft::Replica;
use crate::raft::message::{Config, Members, Position, Record, ReplicaId};
use crate::store::disk::{GroupId, Table, entry_key, record_key, rows_id};
use crate::store::rows;
use ringwork_cluster::context::entity_hooks;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::Generation;
use ringwork_core::knobs;
use ringwork_core::module::store::KeyspaceId;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use std::sync::Arc;
use std::time::Duration;

const COPY_PAGE_KIB: usize = 512;
const QUESTION_PAUSE: Duration = Duration::from_millis(500);
/// After a copy has failed.
const COPY_PAUSE: Duration = Duration::from_secs(2);

/// If this fails, the next start drops the keyspace.
pub(super) fn drop_rows(node: &NodeCore, keyspace: KeyspaceId) {
    let store = node.store.clone();
    let _ = node.spawner.on_pool(move || drop(store.drop_keyspace(&keyspace)));
}

async fn new_rows(local: &NodeState, group: GroupId) -> Result<(Generation, Table), EntityError> {
    let generation = Generation(local.random() as u32);
    let store = local.node.store.clone();
    let open = local.node.spawner.on_pool_in_turn(move || Table::open(&*store, &rows_id(group, generation)));
    Ok((generation, open.await.map_err(|_| EntityError::overloaded())??))
}

async fn copy_rows(
    local: &Arc<NodeState>,
    group: GroupId,
    table: &Table,
) -> Result<(Position, Config), EntityError> {
    let mut from = Blob::from(vec![0]);
    let mut first = None;
    loop {
        if let Some(refusal) = entity_hooks::without_space(&local.node) {
            return Err(EntityError::Refused(refusal.to_string()));
        }
        let CopyPage { applied, page } = local.caller.ask(group, CopyRows { from }).await?;
        let (position, _) = applied;
        let applied = first.get_or_insert(applied);
        if position < applied.0 {
            return Err(EntityError::Refused(
                "the group has a new leader, which has applied less".to_owned(),
            ));
        }

        let writes = page.rows.into_iter().map(|(row, value)| table.write(row.0, Some(value.0)));
        local.node.storage.submit(writes.collect(), false, drop);
        local.node.storage.barrier(page.next.is_none()).await?;
        match page.next {
            Some(next) => from = next,
            None => return Ok(applied.clone()),
        }
    }
}

impl Group {
    fn ask(&mut self, now: Moment, question: impl Future<Output = ()> + 'static) {
        if now >= self.question_at && self.question.as_ref().is_none_or(Background::is_finished) {
            self.question_at = now + QUESTION_PAUSE;
            self.question = Some(Background::spawn(question));
        }
    }
}

impl GroupWorker {
    pub(super) fn serve_copy(&self, group: GroupId, from: Blob, reply: ReplyTo) {
        let source = self.groups.get(&group).and_then(|group| {
            let replica =
                group.replica.as_ref().filter(|replica| replica.leader() == Some(self.local.node.id))?;
            Some((replica.applied()?, group.rows.as_ref().filter(|rows| !rows.is_damaged())?.snapshot()))
        });
        let Some((applied, table)) = source else { return reply.send(Err(Fault::NotLeader)) };

        let end = if planted(Mutant::CopyWithoutReceipts) { rows::CALL_RECEIPT } else { u8::MAX };
        let range = rows::between(from.0, vec![end].into());
        let bytes = knobs::bound("KiB of a copied page", COPY_PAGE_KIB) * 1024;
        let read = move || CopyRows::answer(&CopyPage { applied, page: table.page(&range, bytes)? });
        let _ = self.local.node.spawner.on_pool(move || reply.send(read()));
    }

    pub(super) fn copy(&mut self, group: GroupId) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        let Some(id) = hosted.replica.as_ref().map(Replica::id).filter(|_| !hosted.is_copying) else {
            return;
        };
        hosted.is_copying = true;

        let local = self.local.clone();
        let copies = self.copies.clone();
        let copy = async move {
            let _turn = copies.acquire().await;
            let (generation, rows) = new_rows(&local, group).await?;
            let copied = copy_rows(&local, group, &rows).await;
            let (base, config) =
                copied.inspect_err(|_| drop_rows(&local.node, rows_id(group, generation)))?;
            Ok::<_, EntityError>(CopiedRows { id, base, config, generation, rows })
        };
        let postbox = self.postbox.clone();
        actix_rt::spawn(async move {
            let copied = copy.await;
            if let Err(error) = &copied {
                tracing::warn!(group, %error, "cannot copy a group of entities; trying again");
                tokio::time::sleep(COPY_PAUSE).await;
            }
            postbox.post_control(Event::Change(Change::Install(group, copied.ok())));
        });
    }

    pub(super) fn install(
        &mut self,
        group: GroupId,
        copied: Option<CopiedRows>,
        logs: &Table,
        round: &mut Round,
    ) {
        self.due.insert(group);
        let hosted = self.hosted(group);
        hosted.is_copying = false;
        let Some(CopiedRows { id, base, config, generation, rows }) = copied else { return };

        let mut unused = Some(generation);
        let is_damaged = hosted.is_damaged();
        if let Some(replica) = hosted.replica.as_mut().filter(|replica| replica.id() == id) {
            let before = replica.record().generation;
            let read = |index| logs.entry_rows(group, index);
            if is_damaged && replica.replace_rows(base, generation, &read)
                || replica.install(base, config, generation)
            {
                hosted.rows = Some(rows);
                // Its leader has heard that it cannot lead.
                hosted.is_doubted |= is_damaged;
                unused = before;
            }
        }
        round.dropped.extend(unused.map(|generation| (group, generation)));
    }

    /// Only a replica knows whether its group needs a substitute.
    pub(super) fn place_substitutes(&mut self, state: &ClusterState) {
        for (&id, group) in &mut self.groups {
            let Some(replica) = &group.replica else { continue };
            let before = group.intended.clone();
            self.preferences.substitute(&mut group.intended, state, id, replica.config());
            self.due.extend((group.intended != before).then_some(id));
        }
    }

    /// Takes an invitation as the word that the group needs a substitute, if this node would be the one.
    pub(super) fn offer_as_substitute(&mut self, id: GroupId) {
        if usize::from(id) >= self.local.caller.likely_layout().count {
            return;
        }

        let view = self.local.node.ring.load_full();
        let mut intended = self.preferences.intended(&self.local, view.state(), id);
        let me = self.local.node.id;
        if !intended.contains(&me) {
            self.preferences.substitute(&mut intended, view.state(), id, &Config::default());
            if intended.contains(&me) {
                self.hosted(id).intended = intended;
            }
        }
    }

    /// No leader tells a replica that it was removed, and none tells a node that a group has no replicas left.
    pub(super) fn ask_for_members(&mut self) {
        for (&id, group) in &mut self.groups {
            let is_intended = group.intended.contains(&self.local.node.id);
            let is_informed =
                |replica: &Replica| replica.leader().is_some() || replica.config().is_voter(replica.id());
            if group.replica.as_ref().map_or(!is_intended, |replica| is_intended && is_informed(replica)) {
                group.is_silent = false;
                continue;
            }

            let caller = self.local.caller.clone();
            let postbox = self.postbox.clone();
            group.ask(self.round_input.now, async move {
                let members = caller.ask(id, ReadMembers {}).await.ok();
                postbox.post_control(Event::Change(Change::Members(id, members)));
            });
        }
    }

    pub(super) fn compare_members(
        &mut self,
        id: GroupId,
        members: Option<(Position, Config)>,
        logs: &Table,
        round: &mut Round,
    ) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.is_silent = members.is_none();
        let Some((applied, config)) = members else {
            if planted(Mutant::CreateMissingGroup) {
                self.prepare_to_recreate(id, 1, ReplyTo::default());
            }
            return;
        };

        // A longer log could have made it a member again.
        let is_intended = group.intended.contains(&self.local.node.id);
        let is_removed = |replica: &mut Replica| {
            replica.last() <= applied && config.all().all(|(id, _)| id != replica.id())
        };
        let Some(replica) = group.replica.take_if(|replica| !is_intended && is_removed(replica)) else {
            return;
        };

        (group.rows, group.leader) = (None, None);
        round.dropped.extend(replica.record().generation.map(|generation| (id, generation)));
        let keys = replica.stored_indexes().map(|index| entry_key(id, index)).chain([record_key(id)]);
        round.writes.extend(keys.map(|key| logs.write(key, None)));
        round.needs_sync = true;
    }

    pub(super) fn retire(
        &mut self,
        group: GroupId,
        id: ReplicaId,
        term: Option<u64>,
        reply: ReplyTo,
        round: &mut Round,
    ) {
        let Some(hosted) = self.groups.get_mut(&group) else { return reply.send(Err(Fault::NotLeader)) };
        let needs_copy = hosted.needs_copy();
        let damaged_rows = hosted.rows.clone().filter(|rows| rows.is_damaged() && term.is_some());
        let may_retire =
            |replica: &&mut Replica| replica.id() == id && (replica.leader().is_none() || needs_copy);
        let Some(replica) = hosted.replica.as_mut().filter(may_retire) else {
            return reply.send(Err(Fault::NotLeader));
        };
        if let Some((rows, generation)) = damaged_rows.zip(replica.record().generation) {
            // Without this it could serve as the leader that it is, before the group has been restarted.
            replica.distrust_rows();
            self.due.insert(group);
            return self.salvage_before(group, rows, generation, Change::Retire { group, id, term, reply });
        }

        replica.retire(self.local.random(), self.round_input.disk);
        if let Some(term) = term {
            tracing::warn!(group, "an operator has restarted a group of entities from this node's replica");
            replica.take_over(self.local.node.id, term);
        } else {
            // A recent copy can have rows of entries that are lost now.
            replica.distrust_rows();
        }
        self.due.insert(group);
        round.replies.push(reply);
    }

    pub(super) fn prepare_to_recreate(&self, group: GroupId, term: u64, reply: ReplyTo) {
        let local = self.local.clone();
        let postbox = self.postbox.clone();
        actix_rt::spawn(async move {
            match new_rows(&local, group).await {
                Ok(rows) => {
                    postbox.post_control(Event::Change(Change::Recreate { group, term, rows, reply }))
                }
                Err(error) => reply.send(Err(error.into())),
            }
        });
    }

    pub(super) fn recreate(
        &mut self,
        id: GroupId,
        term: u64,
        rows: (Generation, Table),
        reply: ReplyTo,
        round: &mut Round,
    ) {
        let (generation, rows) = rows;
        if self.hosted(id).rows.is_some() {
            round.dropped.push((id, generation));
            return reply.send(Err(Fault::NotLeader));
        }

        tracing::warn!(group = id, "an operator has restarted a group of entities without its data");
        let record = Record::first(self.local.random(), self.round_input.disk, Members::new(), generation);
        let mut replica = Replica::open(record, [], self.local.random());
        replica.take_over(self.local.node.id, term);
        let group = self.hosted(id);
        (group.replica, group.rows) = (Some(replica), Some(rows));
        self.due.insert(id);
        round.replies.push(reply);
    }
}

/// Rows for the replica with this id. They have at least the entry at `base`.
pub(crate) struct CopiedRows {
    id: ReplicaId,
    base: Position,
    config: Config,
    generation: Generation,
    rows: Table,
}
