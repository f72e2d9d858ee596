//! Tells the new owner of a partition which modules in memory had all their data at the previous one. Without this
//! notice it has to compare the partition with every other replica, and refuses reads while one of them is down.

use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::{ClusterState, Ownership};
use ringwork_core::gossip::datagram::first_generation;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::wire::{Wire, codec};
use ringwork_net::{Channel, families};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct RefillNotice {
    /// The new owner's generation in the failure detector before the partitions were passed on.
    generation: u64,
    /// For each module, the partitions with their new ownership.
    refilled: Vec<(String, Vec<(Partition, Ownership)>)>,
}

impl Wire for RefillNotice {}

impl RefillNotice {
    /// `before` is a state in which this node still held the partitions.
    pub(super) fn new(
        node: &NodeCore,
        before: &ClusterState,
        generation: u64,
        passed: &[(Partition, Ownership)],
    ) -> Self {
        let of_service = |service: &str| {
            let is_done = |(partition, _): &(Partition, _)| node.refills.is_done(service, before, *partition);
            (service.to_owned(), passed.iter().copied().filter(is_done).collect())
        };
        Self { generation, refilled: node.refills.services().map(of_service).collect() }
    }

    /// To be called when the new ownership is stored. If the notice is lost, the new owner compares the partitions.
    pub(super) fn send(&self, node: &NodeCore, new_owner: NodeId) {
        let Some(network) = node.network().filter(|_| !self.refilled.is_empty()) else { return };
        let encode = |out: &mut Vec<u8>| codec::encode_into(self, out);
        let _ = network.send(new_owner, Channel::Control, families::REFILLED, families::VERSION, encode);
    }
}

/// Takes the notice of another member. It may arrive before the new ownership does.
pub fn hear(node: &NodeCore, body: &[u8]) {
    let Ok(RefillNotice { generation, refilled }) = codec::decode(body) else { return };
    // What was passed to an earlier run of this node has ended with it.
    if generation < first_generation(node.boot) {
        return;
    }

    for (service, mut passed) in refilled {
        passed.retain(|(_, ownership)| ownership.holder == node.id);
        node.refills.inherited(&service, &passed);
    }
    node.note_complete();
}
