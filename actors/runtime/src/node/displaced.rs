//! A member that has lost its whole data directory starts as a new node, and may create an empty cluster in its old
//! place. The other members keep dialling that address, and tell the stranger whom they expect there. This module
//! decides when the stranger takes that for itself, and stops serving.

use bytes::Bytes;
use ringwork_cluster::context::node_core::{Ending, NodeCore};
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_store::start_error::StartError;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// It keeps the node from starting, so that it does not serve for a moment after each restart.
pub(super) const FILE: &str = "displaced";
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The member that a cluster expects at an address.
#[derive(Serialize, Deserialize)]
struct Expected {
    cluster: ClusterId,
    name: String,
    address: String,
    /// The address of the member that says so.
    sender: String,
}

impl Expected {
    /// A cluster that has moved to this address, or has admitted members of its own, is another one with equal names.
    fn means(&self, state: &ClusterState, me: NodeId) -> bool {
        let Some(member) = state.member(me) else { return false };
        let is_new_here = member.address.is_original() && state.target().key().epoch == 0;
        is_new_here
            && state.cluster() != self.cluster
            && *member.name.value() == self.name
            && *member.address.value() == self.address
    }
}

/// Tells the stranger at the address of a member.
pub(super) async fn tell(node: Arc<NodeCore>, member: NodeId) {
    let state = node.ring.load().state().clone();
    let member =
        state.member(member).filter(|member| member.is_member() && member.status() != Status::Joining);
    let (Some(member), Some(network), Some(sender)) = (member, node.network(), node.address.get()) else {
        return;
    };

    let address = member.address.value();
    let expected = Expected {
        cluster: state.cluster(),
        name: member.name.value().clone(),
        address: address.clone(),
        sender: sender.clone(),
    };
    if let Ok(body) = codec::encode(&expected).map(Bytes::from) {
        // The next attempt to connect sends it again.
        network.notify_stranger(address, families::EXPECTED, families::VERSION, ANSWER_WITHIN, body).await;
    }
}

/// Stops serving if this node is the one that was expected.
pub(super) fn hear(node: &NodeCore, file: Option<&Path>, body: &[u8]) {
    let state = node.ring.load().state().clone();
    let Some(expected) = codec::decode::<Expected>(body).ok().filter(|it| it.means(&state, node.id)) else {
        return;
    };
    if node.is_outside() && node.automation().is_some() {
        return node.founding.invite(expected.sender);
    }
    if node.is_outside() || planted(Mutant::IgnoreOldMembers) {
        return;
    }

    // A founder that still looks for its seeds joins their cluster by itself, and the nodes that wait for it follow.
    // Entities cannot come along.
    let has_entities = node.entity_hooks().is_some_and(|hooks| hooks.replicas.exist());
    if node.founding.seeks() && !has_entities || state.status(node.id) == Some(Status::Joining) {
        let cluster = expected.cluster;
        tracing::warn!(%cluster, "another cluster has this node as a member; it serves again when it has joined");
        node.outside.store(true, Ordering::Relaxed);
        return node.founding.invite(expected.sender);
    }

    node.stopping.store(true, Ordering::Relaxed);
    if let Some(file) = file
        && let Err(error) =
            fs::write(file, format!("{}\n", expected.cluster)).and_then(|()| File::open(file)?.sync_all())
    {
        tracing::warn!(%error, path = %file.display(), "cannot record that this node must not serve");
    }
    node.end(Ending::Failed(explanation(&node.name)));
}

/// Refuses the start of a node that has ended for this reason.
pub(super) fn check(directory: &Path, name: &str) -> Result<(), StartError> {
    if directory.join(FILE).exists() { Err(StartError::Mismatch(explanation(name))) } else { Ok(()) }
}

fn explanation(name: &str) -> String {
    format!(
        "this node has lost its data directory: another cluster has a member {name} at this address, and this node has \
         created an empty cluster in its place. Mount the right volume. If that is lost, start the node with an empty \
         data directory, a new --name and --join, and run '{PROGRAM} cluster force-replace {name} NEW-NAME'; see \
         docs/failures.md. If this node has nothing to do with that cluster, give it another name or cluster \
         address, and delete the file '{FILE}' in its data directory"
    )
}
