//! Tells a client where a key's leader is, so that its next calls save the hop between two nodes.

use crate::call::routing::caller::Caller;
use crate::store::rows::Address;
use actix_web::http::header::HeaderValue;
use ringwork_core::ids::ClusterId;
use ringwork_http::front::Problem;

/// A client asks with this header, whose value is `?1` or the id of the cluster that it expects. A successful answer
/// then has it too, with four words: the size of the ring, and the ids of the node that has answered, of the key's
/// leader, and of the cluster.
pub const PLACEMENT_HEADER: &str = "ringwork-placement";

/// `None` while the leader is not known.
pub(super) fn of_key(caller: &Caller, entity: &str, key: &str) -> Option<HeaderValue> {
    let layout = caller.known_layout().ok()?;
    let leader = caller.known_leader(layout.group_of(&Address::new(entity, key.as_bytes()).ok()?))?;

    let words = format!("{} {} {leader} {}", layout.size.count(), caller.node.id, cluster_of(caller));
    HeaderValue::try_from(words).ok()
}

fn cluster_of(caller: &Caller) -> ClusterId {
    caller.node.ring.load().state().cluster()
}

/// Refuses a client of another cluster. This node may have taken over an address that the client still lists.
pub(super) fn check_cluster(caller: &Caller, header: &HeaderValue) -> Result<(), Problem> {
    if header == "?1" || *header == cluster_of(caller).to_string() {
        return Ok(());
    }
    let detail = "this node is not of the cluster that the client expects here; check the client's addresses";
    Err(Problem::conflict("other-cluster", detail).with("cluster", cluster_of(caller).to_string()))
}
