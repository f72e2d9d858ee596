//! The questions about replication that the members of one cluster ask each other.

use super::Replication;
use super::archive;
use super::job_data::DataPage;
use super::progress::Goal;
use super::replicas::ReplicaRequest;
use super::successors::KeysByGroup;
use futures_util::future::join_all;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::items::read_partition;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::replication::directory::FeedId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::spawner::spawn;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes ask each other. No service can have it.
const NAME: &str = "\0replication";
/// Short, because the dashboard asks every second.
const REPORT_WITHIN: Duration = Duration::from_millis(800);
/// Short, because the next round of a sender waits for it.
const ITEMS_WITHIN: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    /// How far the node has got. It also learns how far the whole cluster has.
    Report {
        through_ms: BTreeMap<FeedId, u64>,
    },
    /// The groups that have reached a goal since the node first heard of this id.
    Reached {
        goal: Goal,
        id: u64,
        module: String,
        feed: FeedId,
    },
    /// Whether the node has any item of a module.
    HasItems {
        module: String,
    },
    /// Fails unless the node knows this job owner, and runs no job that belongs to another cluster.
    Obeys {
        module: String,
        owner: Option<JobOwner>,
    },
    Replicas(ReplicaRequest),
    /// The items of a page that this replica has and the sender lacks.
    MissingItems {
        module: String,
        partition: Partition,
        page: DataPage,
    },
    /// As [`Question::Replicas`], with a receipt. This and the following ones need the feature `link-checks`.
    ReplicasWithReceipt(ReplicaRequest),
    /// Whether the node knows its receipts, and a new one.
    Receipts {
        receipts: Vec<Receipt>,
        is_in_memory: bool,
    },
    /// What the node has heard of the sources, in JSON.
    Heard,
    /// Whether the node has started with old or damaged data.
    HasOldData,
    /// Whether the node has an item with this prefix that is no deletion.
    HasLiveItems {
        module: String,
        prefix: Blob,
    },
    /// Marks keys for a stream. It needs the feature `cluster-record`, which came with the same release.
    SendAgain {
        module: String,
        feed: FeedId,
        keys: KeysByGroup,
    },
    /// The marked items for an archive. A member of an earlier release gives no answer, like one that is down.
    Archive(archive::Request),
}

#[derive(Serialize, Deserialize)]
struct Answer(Result<Blob, String>);

impl Wire for Question {}
impl Wire for Answer {}

/// Answers the other members from now on.
pub(super) fn answer(replication: &Arc<Replication>) {
    let weak = Arc::downgrade(replication);
    replication.node.calls.answer(NAME, move |question, answer| {
        let (Some(replication), Ok(question)) = (weak.upgrade(), codec::decode(&question)) else { return };
        spawn(async move {
            let _ = codec::encode(&Answer(replication.carry_out(question).await)).map(answer);
        });
    });
}

impl Replication {
    async fn carry_out(&self, question: Question) -> Result<Blob, String> {
        let encoded = match question {
            Question::Report { through_ms } => codec::encode(&self.report(&through_ms)),
            Question::Reached { goal, id, module, feed } => {
                codec::encode(&self.reached(goal, id, &module, feed)?)
            }
            Question::HasItems { module } => codec::encode(&self.has_items(&module, None).await?),
            Question::HasLiveItems { module, prefix } => {
                codec::encode(&self.has_items(&module, Some(prefix)).await?)
            }
            Question::Obeys { module, owner } => {
                return self.check_obeys(&module, owner).map(|()| Blob::default());
            }
            Question::SendAgain { module, feed, keys } => {
                return crate::successors::send_again(self, &module, feed, keys)
                    .await
                    .map(|()| Blob::default());
            }
            Question::Replicas(request) => {
                codec::encode(&crate::replicas::serve_replicas(self, request, false).await?.0)
            }
            Question::ReplicasWithReceipt(request) => {
                codec::encode(&crate::replicas::serve_replicas(self, request, true).await?)
            }
            Question::Receipts { receipts, is_in_memory } => {
                codec::encode(&self.node.verify_receipts(&receipts, is_in_memory).await?)
            }
            Question::Archive(request) => archive::answer(self, request).await?.encoded(),
            Question::Heard => codec::encode(&self.heard.to_json()),
            Question::HasOldData => codec::encode(&self.node.modules.links.old_data().is_some()),
            Question::MissingItems { module, partition, page } => {
                codec::encode(&self.missing_items(&module, partition, page).await?)
            }
        };
        encoded.map(Blob::from).map_err(|error| error.to_string())
    }

    /// With a prefix, only items that have it and are no deletions count.
    async fn has_items(&self, module: &str, prefix: Option<Blob>) -> Result<bool, String> {
        let service = self.service(module)?.clone();
        let node = self.node.clone();
        let search = move || {
            let range = prefix.as_ref().map_or(KeyRange::all(), |prefix| KeyRange::prefix(prefix));
            let mut is_found = false;
            for partition in node.ring.load_full().state().held_by(node.id) {
                read_partition(&node, service.facts().name, partition, |items| {
                    service.fold(items, &range, &mut |item| {
                        is_found |= prefix.is_none() || !item.is_deletion();
                        Ok(if is_found { Flow::Break(()) } else { Flow::Continue(()) })
                    })
                })?;
            }
            Ok(is_found)
        };
        self.node.spawner.on_pool_in_turn(search).await.map_err(|full| full.to_string())?
    }

    fn check_obeys(&self, module: &str, owner: Option<JobOwner>) -> Result<(), String> {
        let module = self.service(module)?.facts().name;
        let name = &self.node.name;
        if self.job_owner(module) < owner {
            return Err(format!(
                "node {name} does not know yet which cluster runs the jobs of {module}; try again"
            ));
        }

        let must_rest = owner.is_some_and(|owner| !owner.is_with(self.cluster()));
        if must_rest && self.node.modules.links.of(module, |links| links.has_attempts()) {
            return Err(format!("node {name} still runs jobs of {module}; try again"));
        }
        Ok(())
    }

    async fn ask_encoded(&self, member: NodeId, question: &Question) -> Result<Blob, String> {
        let within = match question {
            Question::Report { .. } | Question::Heard | Question::Receipts { .. } => REPORT_WITHIN,
            Question::MissingItems { .. } => ITEMS_WITHIN,
            Question::Archive(request) => request.answered_within(),
            _ => ANSWER_WITHIN,
        };
        let answer = self.node.ask_node::<_, Answer>(member, NAME, question, within).await;
        answer.map_err(|error| error.to_string())?.0
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        member: NodeId,
        question: &Question,
    ) -> Result<T, String> {
        codec::decode(&self.ask_encoded(member, question).await?).map_err(|error| error.to_string())
    }

    /// The members that are not down, in the order of their ids.
    pub(super) fn members_up(&self) -> Vec<NodeId> {
        let view = self.node.ring.load();
        let members = view.state().members().map(|(member, _)| member);
        members.filter(|member| view.availability(*member) != Availability::Down).collect()
    }

    /// Whether more than half of the members are up. Then this node can learn all changes of the metadata.
    pub(super) fn sees_majority(&self) -> bool {
        let view = self.node.ring.load();
        let waited_for = view.state().members().filter(|(_, member)| member.status().is_waited_for());
        2 * self.members_up().len() > waited_for.count()
    }

    /// The answers of the members that give one.
    pub(super) async fn ask_up<T: DeserializeOwned>(&self, question: &Question) -> Vec<T> {
        let answers = join_all(self.members_up().into_iter().map(|member| self.ask(member, question))).await;
        answers.into_iter().flatten().collect()
    }

    /// The answers of all members, except those that an operator has marked as down.
    pub(super) async fn ask_all<T: DeserializeOwned>(&self, question: &Question) -> Result<Vec<T>, String> {
        let view = self.node.ring.load_full();
        let members = view.state().members().filter(|(_, member)| member.status().is_waited_for());
        let ask = async |member| match view.availability(member) {
            Availability::Down => Err(format!(
                "node {} is down; start it, or mark it with '{PROGRAM} cluster down'",
                view.name(member)
            )),
            _ => self.ask(member, question).await,
        };
        join_all(members.map(|(member, _)| ask(member))).await.into_iter().collect()
    }

    /// Fails if another cluster may run the jobs of a module, and a member of this one might, too.
    pub(super) async fn check_all_obey(&self, module: &str, owner: Option<JobOwner>) -> Result<(), String> {
        if owner.is_none_or(|owner| owner.is_with(self.cluster())) {
            return Ok(());
        }
        self.ask_all::<()>(&Question::Obeys { module: module.to_owned(), owner }).await.map(drop)
    }
}
