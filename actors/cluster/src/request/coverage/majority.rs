//! Reads a page from a majority of its replicas, because none of them is known to have all writes: see
//! [`crate::partition::catching_up`]. Core chooses the vnodes and compares their pages. This module replaces those that
//! are late or fail, and tries again while a write is on its way.

use super::{PageResult, RowOf, ask_page, understand};
use crate::partition::messages::ReplyTo;
use crate::partition::service_core::ServiceCore;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::reason::Reason;
use ringwork_core::listing::agreement::{agreed, witnesses};
use ringwork_core::listing::plan::Part;
use ringwork_core::listing::state::{LATE_AFTER, PageFailure, PageRequest};
use ringwork_core::module::page::Page;
use ringwork_core::module::vnode::Vnode;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ATTEMPTS_MAX: u32 = 5;
/// The pause after replicas have differed. It doubles with each attempt.
const PAUSE: Duration = Duration::from_millis(4);

/// A request that its vnode could not answer alone.
pub(super) struct MajorityPage<V: Vnode> {
    pub(super) core: Arc<ServiceCore<V>>,
    pub(super) question: V::Question,
    pub(super) request: PageRequest,
    /// The partitions whose keys are wanted.
    pub(super) keys: Vec<Partition>,
    /// The number of replicas that each key has at least.
    pub(super) replicas: usize,
}

/// Why an attempt lacks pages.
enum Obstacle {
    Late(BTreeSet<NodeId>),
    Failed(Vec<Partition>),
    Overloaded,
}

impl<V: Vnode> MajorityPage<V> {
    pub(super) async fn read(&self) -> PageResult<V> {
        let mut late = self.core.listings.avoided(self.core.node.clock.moment());
        let mut failed = BTreeSet::new();
        let mut late_after = LATE_AFTER;
        for attempt in 0..ATTEMPTS_MAX {
            let parts = self.choose(&late, &failed).or_else(|| self.choose(&BTreeSet::new(), &failed));
            let Some(parts) = parts else { break };

            match self.ask_all(&parts, &failed, late_after).await {
                Ok(pages) => match agreed(pages, self.majority(), &self.request.bounds) {
                    Some(page) => return Ok(page),
                    None => tokio::time::sleep(Backoff::doubling(PAUSE, ATTEMPTS_MAX).after(attempt)).await,
                },
                Err(Obstacle::Overloaded) => return Err(PageFailure::Overloaded),
                Err(Obstacle::Failed(partitions)) => failed.extend(partitions),
                Err(Obstacle::Late(nodes)) => {
                    self.core.listings.note_late(&nodes, self.core.node.clock.moment());
                    late = nodes;
                    late_after *= 2;
                }
            }
        }
        Err(PageFailure::Unavailable(Reason::CatchingUp.to_string()))
    }

    fn majority(&self) -> usize {
        self.core.node.copies() / 2 + 1
    }

    /// The vnodes to ask, without these nodes and partitions.
    fn choose(&self, late: &BTreeSet<NodeId>, failed: &BTreeSet<Partition>) -> Option<Vec<Part>> {
        let holders = self.core.node.ring.load().listing_holders(V::SERVICE);
        let size = holders.size();
        let eligible = |partition| {
            holders
                .complete_node(partition)
                .filter(|node| !late.contains(node) && !failed.contains(&partition))
        };
        witnesses(size, self.replicas.min(size.count()), self.majority(), &self.keys, &eligible)
    }

    /// The pages of all parts. Late ones are waited for, unless other nodes can replace them.
    async fn ask_all(
        &self,
        parts: &[Part],
        failed: &BTreeSet<Partition>,
        late_after: Duration,
    ) -> Result<Vec<Page<RowOf<V>>>, Obstacle> {
        let mut answers = FuturesUnordered::new();
        for part in parts {
            answers.push(async move { (*part, self.ask(part).await) });
        }

        let mut open = parts.to_vec();
        let mut pages = Vec::new();
        let mut refused = Vec::new();
        while !open.is_empty() && self.core.node.clock.moment() < self.request.until {
            let Ok(Some((part, answer))) = tokio::time::timeout(late_after, answers.next()).await else {
                let late = open.iter().map(|part| part.node).collect();
                if self.choose(&late, failed).is_some() {
                    return Err(Obstacle::Late(late));
                }
                continue;
            };

            open.retain(|other| *other != part);
            match answer {
                Ok(page) if page.check(&self.request.bounds).is_ok() => pages.push(page),
                Err(PageFailure::Overloaded) => return Err(Obstacle::Overloaded),
                _ => refused.push(part.partition),
            }
        }
        if pages.len() == parts.len() { Ok(pages) } else { Err(Obstacle::Failed(refused)) }
    }

    async fn ask(&self, part: &Part) -> PageResult<V> {
        let mut request = PageRequest { partition: part.partition, node: part.node, ..self.request.clone() };
        request.bounds.filter = Some(part.keys);
        let (mut reply, answer) = ReplyTo::channel();
        reply.is_compared = true;
        ask_page(&self.core, &self.question, &request, reply);

        match answer.await {
            Ok(Ok(answer)) => understand(&self.core, part.partition, answer),
            _ => Err(PageFailure::Unavailable("it did not answer".to_owned())),
        }
    }
}
