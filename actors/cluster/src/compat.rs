//! Old traits, and old names of methods and messages. Only the crate that defines a type can add them.

pub mod groups;

use crate::cluster::ring_manager::RingMessage;
use ringwork_core::cluster::membership::{Ownership, StatePart};
use ringwork_core::ids::NodeId;
use ringwork_net::Responder;

impl<V: ringwork_core::module::vnode::Vnode> crate::partition::vnode_master::Routes<V> {
    /// An empty table.
    #[deprecated(note = "use `default`: a table has room for any number of partitions")]
    pub fn new(_partitions: usize) -> Self {
        Self::default()
    }
}

/// Messages of the first release that have other names now. They can be built, but not matched.
#[allow(non_snake_case, missing_docs)]
impl RingMessage {
    #[deprecated(since = "0.1.1", note = "use HintedAsked")]
    pub fn StraysAsked(node: NodeId, generation: u64, respond: Responder) -> Self {
        Self::HintedAsked(node, generation, respond)
    }

    #[deprecated(since = "0.1.1", note = "use HintedReply")]
    pub fn StraysTold(node: NodeId, round: u64, part: Option<StatePart>) -> Self {
        Self::HintedReply(node, round, part)
    }

    #[deprecated(since = "0.1.1", note = "use AskState")]
    pub fn Heard(ownership: Ownership) -> Self {
        Self::AskState(ownership.holder)
    }
}
