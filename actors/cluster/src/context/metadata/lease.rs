//! Lets one node at a time change the metadata. Otherwise two nodes could read an entry, both write it, and one
//! acknowledged change would be lost. A change takes a lease from a majority of the first three members. It asks them
//! in order, so two changes never wait for each other. If no majority answers, the change goes on without a lease.

use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use futures_util::future::join_all;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

/// The name under which nodes answer. No module can have it, and earlier releases do not answer.
const SERVICE: &str = "-metadata-lease";
/// The number of members that grant leases.
const GRANTORS: usize = 3;
/// How long others wait for a holder that has died.
const LASTS: Duration = Duration::from_secs(6);
/// How long the holder relies on its lease.
const USABLE: Duration = Duration::from_secs(5);
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(8);
const ASK_AGAIN: Duration = Duration::from_millis(10);
/// How long a node that was refused stays the next one, unless it asks again.
const RESERVED_FOR: Duration = Duration::from_millis(200);
/// The most changes of one node that have a lease at a time.
const LEASES_MAX: usize = 1024;

/// Identifies a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ticket {
    node: NodeId,
    number: u64,
}

#[derive(Serialize, Deserialize)]
enum Question {
    Take(Ticket),
    Release(Ticket),
}

/// Whether the change has the lease, or has had it until it was released.
#[derive(Serialize, Deserialize)]
struct IsHeld(bool);

impl Wire for Question {}
impl Wire for IsHeld {}

/// What one member has granted. All leases belong to one node, whose metadata manager orders its changes.
#[derive(Default)]
struct Grants {
    /// The end of each lease. One that has ended stays until another node gets a lease.
    leases: BTreeMap<Ticket, Moment>,
    /// The node that is next, so that a busy one cannot keep the others waiting.
    next: Option<(NodeId, Moment)>,
}

impl Grants {
    fn take(&mut self, ticket: Ticket, now: Moment) -> bool {
        if let Some(ends) = self.leases.get_mut(&ticket) {
            *ends = now + LASTS;
            return true;
        }

        self.next.take_if(|(node, until)| *node == ticket.node || now >= *until);
        if self.next.is_some() {
            return false;
        }
        if self.leases.iter().any(|(other, ends)| other.node != ticket.node && now < *ends) {
            self.next = Some((ticket.node, now + RESERVED_FOR));
            return false;
        }

        let is_full = self.leases.len() >= LEASES_MAX;
        self.leases.retain(|other, ends| other.node == ticket.node && (now < *ends || !is_full));
        self.leases.len() < LEASES_MAX && self.leases.insert(ticket, now + LASTS).is_none()
    }

    fn release(&mut self, ticket: Ticket) -> bool {
        self.leases.remove(&ticket).is_some()
    }
}

/// Answers the members from now on.
pub(crate) fn serve(node: &NodeCore) {
    let grants = Mutex::new(Grants::default());
    let clock = node.clock.clone();
    node.calls.answer(SERVICE, move |question, answer| {
        let mut grants = locked(&grants);
        let is_held = match codec::decode(&question) {
            Ok(Question::Take(ticket)) => grants.take(ticket, clock.moment()),
            Ok(Question::Release(ticket)) => grants.release(ticket),
            Err(_) => return,
        };
        drop(grants);
        if let Ok(bytes) = codec::encode(&IsHeld(is_held)) {
            answer(bytes);
        }
    });
}

/// The lease of one change. If it is dropped, it ends after [`LASTS`].
pub(super) struct Lease {
    ticket: Ticket,
    /// The members that were asked, including those that have not answered: they may still grant the lease.
    asked: BTreeSet<NodeId>,
    granted: Vec<NodeId>,
    /// `None` if no majority has answered.
    pub(super) usable_until: Option<Moment>,
}

impl Lease {
    /// Waits until no other node changes the metadata.
    pub(super) async fn take(node: &NodeCore) -> Result<Self, AdministrationRefusal> {
        let state = node.ring.load().state().clone();
        let counts = |id: &NodeId| state.status(*id).is_some_and(|status| status.is_waited_for());
        let members: BTreeSet<NodeId> = state.members().map(|(id, _)| id).filter(counts).collect();
        let grantors: Vec<NodeId> = members.into_iter().take(GRANTORS).collect();

        let ticket = Ticket { node: node.id, number: node.next_request().0 };
        let mut lease = Self { ticket, asked: BTreeSet::new(), granted: Vec::new(), usable_until: None };
        let ends = node.clock.moment() + WAIT_MAX;
        while !lease.try_take(node, &grantors).await {
            if node.clock.moment() >= ends {
                lease.release(node).await;
                let why = "other nodes have been changing the metadata for a while; try again";
                return Err(AdministrationRefusal::new("overloaded", why));
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
        Ok(lease)
    }

    /// Takes or renews the lease at each member in turn. Returns false if one has granted it to another node.
    async fn try_take(&mut self, node: &NodeCore, grantors: &[NodeId]) -> bool {
        let began = node.clock.moment();
        self.granted.clear();
        for grantor in grantors.iter().filter(|id| node.ring.load().availability(**id) != Availability::Down)
        {
            self.asked.insert(*grantor);
            match ask(node, *grantor, Question::Take(self.ticket)).await {
                Some(true) => self.granted.push(*grantor),
                Some(false) => return false,
                None => {}
            }
            if self.granted.len() > grantors.len() / 2 {
                self.usable_until = Some(began + USABLE);
                break;
            }
        }
        true
    }

    /// Returns false if another node has got the lease meanwhile, because this one was too slow.
    pub(super) async fn release(self, node: &NodeCore) -> bool {
        let is_late = self.usable_until.is_some_and(|until| node.clock.moment() > until);
        let release = async |grantor: &NodeId| {
            let was_held = ask(node, *grantor, Question::Release(self.ticket)).await;
            was_held != Some(false) || !self.granted.contains(grantor)
        };
        let were_held = join_all(self.asked.iter().map(release)).await;
        !is_late || were_held.into_iter().all(|was_held| was_held)
    }
}

async fn ask(node: &NodeCore, grantor: NodeId, question: Question) -> Option<bool> {
    node.ask_node(grantor, SERVICE, &question, ANSWER_WITHIN).await.ok().map(|IsHeld(is_held)| is_held)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(node: u8, number: u64) -> Ticket {
        Ticket { node: NodeId([node; 16]), number }
    }

    #[test]
    fn nodes_take_turns() {
        let mut grants = Grants::default();
        let now = Moment::ZERO;
        assert!(grants.take(ticket(1, 1), now) && grants.take(ticket(1, 2), now));
        assert!(!grants.take(ticket(2, 1), now));
        assert!(!grants.take(ticket(1, 3), now), "the other node is next");
        assert!(grants.take(ticket(1, 1), now), "a renewal");

        assert!(grants.release(ticket(1, 1)) && grants.release(ticket(1, 2)));
        assert!(!grants.take(ticket(3, 1), now) && grants.take(ticket(2, 1), now));
    }

    #[test]
    fn a_late_holder_learns_of_its_successor() {
        let mut grants = Grants::default();
        assert!(grants.take(ticket(1, 1), Moment::ZERO) && grants.take(ticket(1, 2), Moment::ZERO));
        assert!(grants.take(ticket(1, 3), LASTS) && grants.release(ticket(1, 1)));
        assert!(grants.take(ticket(2, 1), 2 * LASTS) && !grants.release(ticket(1, 2)));
    }
}
