//! Which other members have a full disk. A replica that refuses a write counts as incomplete afterwards, so a write
//! that cannot get its quorum is not sent at all: it would cost the reads of the whole partition their quorum, too.
//! A node tells the others only while its disk is full, and once when that ends.

use crate::context::node_core::NodeCore;
use ringwork_core::ids::NodeId;
use ringwork_core::routing::preflist::Preflist;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::codec;
use ringwork_net::{Channel, Network, families};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TOLD_EVERY: Duration = Duration::from_secs(1);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct FullDisks {
    /// Writes look at this alone as long as no disk is full.
    any: AtomicBool,
    /// When each member has last said that its disk is full.
    heard_at: Mutex<BTreeMap<NodeId, Moment>>,
    /// When this node has last said so; `None` while it has room.
    told_at: Mutex<Option<Moment>>,
}

impl FullDisks {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<NodeId, Moment>)) {
        let mut heard_at = locked(&self.heard_at);
        change(&mut heard_at);
        self.any.store(!heard_at.is_empty(), Ordering::Relaxed);
    }
}

/// To be called several times a second.
pub(crate) fn tell(node: &NodeCore, network: &Network) {
    let (disks, now) = (&node.modules.full_disks, node.clock.moment());
    if disks.any() {
        disks.change(|heard_at| heard_at.retain(|_, at| now < *at + FORGOTTEN_AFTER));
    }

    let is_full = node.without_space(true, || true).is_some();
    let mut told_at = locked(&disks.told_at);
    if !told_at.map_or(is_full, |at| !is_full || now >= at + TOLD_EVERY) {
        return;
    }

    *told_at = is_full.then_some(now);
    for (member, _) in node.ring.load().state().members() {
        let encode = |out: &mut Vec<u8>| codec::encode_into(&is_full, out);
        // A notice that is lost is sent again, or expires.
        let _ = network.send(member, Channel::Control, families::FULL_DISK, families::VERSION, encode);
    }
}

/// Takes the notice of another member.
pub fn hear(node: &NodeCore, from: NodeId, body: &[u8]) {
    node.modules.full_disks.change(|heard_at| match codec::decode(body) {
        Ok(true) => _ = heard_at.insert(from, node.clock.moment()),
        _ => _ = heard_at.remove(&from),
    });
}

/// The refusal of a write for which fewer than `w` of these replicas have room.
pub(crate) fn refusal(node: &NodeCore, preflist: &Preflist, w: usize) -> Option<Refusal> {
    let heard_at = locked(&node.modules.full_disks.heard_at);
    let full = Vec::from_iter(preflist.iter().filter(|entry| heard_at.contains_key(&entry.node)));
    let name = node.name_of(full.first()?.node);

    let why = || format!("too few replicas have room: the disk of node {name} is nearly full");
    (preflist.len() - full.len() < w).then(|| Refusal::Unavailable(why()))
}
