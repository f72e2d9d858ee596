//! Tells a client where a key's leader is, so that its next calls save the hop between two nodes.

use crate::call::routing::caller::Caller;
use crate::store::rows::Address;
use actix_web::http::header::HeaderValue;

/// A client asks with this header, whose value is ignored. A successful answer then has it too, with three words: the
/// size of the ring, the id of the node that has answered, and the id of the key's leader.
pub const PLACEMENT_HEADER: &str = "ringwork-placement";

/// `None` while the leader is not known.
pub(super) fn of_key(caller: &Caller, entity: &str, key: &str) -> Option<HeaderValue> {
    let layout = caller.known_layout().ok()?;
    let leader = caller.known_leader(layout.group_of(&Address::new(entity, key.as_bytes()).ok()?))?;

    HeaderValue::try_from(format!("{} {} {leader}", layout.size.count(), caller.node.id)).ok()
}
