//! Exchanges metadata with the other members at once, without waiting for gossip. A change does that before and after
//! it is made, so that of two changes in a row the second one sees the first, whichever nodes receive them.

use super::change_here;
use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ringwork_core::cluster::metadata::{MetadataDigest, MetadataPart, MetadataSection, SharedMetadata};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::gossip::spread::Shared;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::scale;
use ringwork_core::wire::{Wire, codec};
use ringwork_net::Channel;
use ringwork_net::awaited::LOOK_INTERVAL;
use ringwork_platform::spawner::spawn;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes answer. No module can have it, and earlier releases do not answer.
const SERVICE: &str = "-metadata";
/// How long a majority may take. After that the node goes on alone, as in a split network.
const MAJORITY_WITHIN: Duration = Duration::from_secs(3);
/// How long the other members may take. Gossip reaches those that are slower.
const ALL_WITHIN: Duration = Duration::from_millis(500);
/// The most messages to one member. One message has room for a part of large metadata only.
const ROUNDS_MAX: usize = 4;

/// The members of a large cluster that a starting node asks. One is enough to confirm its metadata.
const CONFIRMING_MAX: usize = 3;

/// For which members an exchange waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    Majority,
    All,
}

/// Question and answer: what the sender has, and what it knows that the receiver lacks.
#[derive(Serialize, Deserialize)]
struct Offer {
    digest: MetadataDigest,
    part: Option<MetadataPart>,
}

impl Wire for Offer {}

impl Offer {
    fn of(ours: &SharedMetadata, sections: &[MetadataSection]) -> Self {
        Self { digest: ours.digest(), part: (!sections.is_empty()).then(|| ours.extract(sections)) }
    }

    /// Stores the part. Returns this node's metadata, and the sections in which the sender's differs from it.
    async fn accept(self, node: &NodeCore) -> Option<(SharedMetadata, Vec<MetadataSection>)> {
        if let Some(part) = self.part {
            let state = node.ring.load().state().clone();
            let joined = change_here(node, move |metadata, _| {
                let joined = metadata.join_part(&part, |node| state.member(node).is_some());
                joined
                    .map(drop)
                    .map_err(|error| AdministrationRefusal::new("other-cluster", error.to_string()))
            });
            joined.await.ok()?;
        }

        let ours = SharedMetadata::of(node.metadata.current());
        let sections = ours.sections_differing(&self.digest);
        Some((ours, sections))
    }
}

/// Answers the other members from now on.
pub(crate) fn serve(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(SERVICE, move |question, answer| {
        let (Some(node), Ok(offer)) = (weak.upgrade(), codec::decode::<Offer>(&question)) else { return };
        spawn(async move {
            if let Some((ours, sections)) = offer.accept(&node).await
                && let Ok(bytes) = codec::encode(&Offer::of(&ours, &sections))
            {
                answer(bytes);
            }
        });
    });
}

/// Exchanges metadata with all members that are connected. Returns whether they are a majority.
pub(crate) fn with_members(node: &NodeCore, awaited: Awaited) -> BoxFuture<'_, bool> {
    // Boxed, or each crate that changes metadata would compile the exchange again.
    Box::pin(async move {
        let state = node.ring.load().state().clone();
        let counts = |id: NodeId| state.status(id).is_some_and(|status| status.is_waited_for());
        let majority = state.members().filter(|(id, _)| counts(*id)).count() / 2 + 1;
        let others = state.members().map(|(id, _)| id).filter(|id| *id != node.id);
        let mut pending: FuturesUnordered<_> =
            others.map(|id| async move { with_member(node, id).await.is_some() && counts(id) }).collect();

        let began = node.clock.moment();
        let mut done = usize::from(counts(node.id));
        while done < majority || awaited == Awaited::All {
            let ends = began + if done < majority { MAJORITY_WITHIN } else { ALL_WITHIN };
            match tokio::time::timeout(ends.saturating_sub(node.clock.moment()), pending.next()).await {
                Ok(Some(is_done)) => done += usize::from(is_done),
                Ok(None) | Err(_) => break,
            }
        }
        done >= majority
    })
}

/// Exchanges metadata with enough members to confirm it. Gossip asks the others.
pub(crate) async fn for_confirmation(node: &NodeCore) {
    let view = node.ring.load_full();
    if !scale::is_large(view.state().members().count()) {
        with_members(node, Awaited::All).await;
        return;
    }

    let admitted = view.state().members().filter(|(_, member)| member.status().is_waited_for());
    let admitted = Vec::from_iter(admitted.map(|(id, _)| id));
    let up = scale::successors(&admitted, node.id).filter(|id| view.availability(*id) == Availability::Up);
    let pending = FuturesUnordered::from_iter(up.take(CONFIRMING_MAX).map(|id| with_member(node, id)));
    let _ = tokio::time::timeout(MAJORITY_WITHIN, pending.count()).await;
}

/// `None` if the member has not answered.
async fn with_member(node: &NodeCore, member: NodeId) -> Option<()> {
    let mut offer = Offer::of(&SharedMetadata::of(node.metadata.current()), &[]);
    for _ in 0..ROUNDS_MAX {
        let (ours, sections) = ask(node, member, &offer).await?.accept(node).await?;
        if !sections.iter().any(|section| matches!(section, MetadataSection::Namespace(_))) {
            break;
        }
        offer = Offer::of(&ours, &sections);
    }
    Some(())
}

/// Asks a member, and waits for a new connection if it is up but has none.
async fn ask(node: &NodeCore, member: NodeId, offer: &Offer) -> Option<Offer> {
    let network = node.network()?;
    let ends = node.clock.moment() + MAJORITY_WITHIN;
    loop {
        let answer = node.ask_node(member, SERVICE, offer, MAJORITY_WITHIN).await;
        let is_connecting = !network.is_connected(member, Channel::Request)
            && node.ring.load().availability(member) != Availability::Down;
        if answer.is_ok() || !is_connecting || node.clock.moment() > ends {
            return answer.ok();
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}
