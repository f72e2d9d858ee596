//! Runs a root comparison: asks both nodes for the roots of many pairs. This module decides the time limit. Core
//! decides which pairs are compared, and what follows.

use super::ANSWER_WITHIN;
use crate::partition::anti_entropy::{self, Replicas};
use crate::partition::remote::RootsAsked;
use ringwork_core::ids::NodeId;
use ringwork_core::repair::root_comparison::{RootMatch, RootReply, TreeOf, compare, rooted};
use ringwork_core::repair::schedule::{Pair, RootComparison};
use ringwork_core::wire::codec;
use ringwork_net::Channel;
use ringwork_net::families;
use std::sync::Arc;

/// Compares the roots of the pairs. The partner is asked first, because this node need not compute roots for pairs in
/// which the partner takes no part. The result is `None` if either side does not answer in time, or answers about other
/// trees, or if the partner is of an earlier release without root comparisons.
pub(super) async fn run(
    service: Arc<dyn Replicas>,
    root_comparison: RootComparison,
) -> (RootComparison, Option<Vec<RootMatch>>) {
    let both = async {
        let of = |pair: &Pair| TreeOf { vnode: pair.theirs, group: pair.group };
        let theirs =
            ask(&service, root_comparison.partner, root_comparison.pairs.iter().map(of).collect()).await?;
        let pairs = rooted(&theirs).filter_map(|at| root_comparison.pairs.get(at));
        let mine = pairs.map(|pair| TreeOf { vnode: pair.mine, group: pair.group }).collect();
        let mine = anti_entropy::roots(service.clone(), mine).await;
        let sights = compare(&theirs, &mine).filter(|sights| sights.len() == root_comparison.pairs.len());
        sights.ok_or_else(|| "the answer is about other trees".to_owned())
    };
    let sights = tokio::time::timeout(ANSWER_WITHIN, both).await;
    let sights = sights.unwrap_or_else(|_| Err(format!("no answer within {} s", ANSWER_WITHIN.as_secs())));
    let sights = sights.inspect_err(|why| {
        let partner = service.node().name_of(root_comparison.partner);
        let service = service.name();
        tracing::debug!(service, %partner, why, "root comparison failed; comparing each pair by itself");
    });
    (root_comparison, sights.ok())
}

async fn ask(service: &Arc<dyn Replicas>, at: NodeId, trees: Vec<TreeOf>) -> Result<Vec<RootReply>, String> {
    if at == service.node().id {
        return Ok(anti_entropy::roots(service.clone(), trees).await);
    }
    let network = service.node().network().ok_or("this node has no network any more")?;
    let asked = RootsAsked { service: service.name().to_owned(), layout: service.layout(), trees };
    let encode = |out: &mut Vec<u8>| codec::encode_into(&asked, out);
    let called =
        network.call(at, Channel::Request, families::ROOTS, families::VERSION, ANSWER_WITHIN, encode);
    let incoming = called.await.map_err(|error| error.to_string())?;
    codec::decode::<Result<Vec<RootReply>, String>>(&incoming.body)
        .map_err(|error| format!("the answer cannot be read: {error}"))?
}
