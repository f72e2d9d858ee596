//! Detects two processes with the same identity: one runs with a copy of the other's data directory, or both run with
//! copies of a machine image. The process that finds the other one at the address that the cluster knows for this node
//! has to end. A node that was only moved to another address finds no process there.

use crate::context::node_core::{Ending, NodeCore};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_net::{Answering, Network};
use std::time::Duration;

/// Time limit for the answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The message of the process that ends.
pub fn twin_text(address: &str) -> String {
    format!(
        "another process runs with the identity of this node at {address}: one of the two data directories is a copy \
         of the other. Start this node with an empty data directory, which gives it an identity of its own, or stop \
         the other one first; leave data directories out of machine images"
    )
}

/// Whether another process with this node's identity answers at that address.
pub async fn is_twin(network: &Network, address: &str) -> bool {
    !planted(Mutant::IgnoreClone)
        && matches!(network.who_answers(address, ANSWER_WITHIN).await, Ok(Answering::Twin))
}

/// Ends the node if there is such a process. Returns whether there is one.
pub(crate) async fn end_if_twin(node: &NodeCore, address: &str) -> bool {
    let Some(network) = node.network() else { return false };
    let found = is_twin(&network, address).await;
    if found {
        node.end(Ending::Failed(twin_text(address)));
    }
    found
}
