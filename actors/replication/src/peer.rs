//! Requests of one link to its target. This module chooses the URL, limits time and bandwidth, and checks who has
//! replied, and that its clock is right.

use super::batch_limit::BatchLimit;
use super::protocol::{self, Head, Operation, Reply, ReplyWithReceipts, RequestError};
use super::{LinkKind, PostFailure, Replication, TypedPost};
use bytes::Bytes;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::cluster::metadata::features::OF_ITEMS;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::replication::directory::Link;
use ringwork_core::wire::from_stored;
use ringwork_platform::time::Moment;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The time limit of a request, beside the time for its body at the lowest expected rate.
const REPLY_WITHIN: Duration = Duration::from_secs(15);
const BYTES_PER_SECOND_MIN: u64 = 16 * 1024;
/// A batch is sent when it has this size.
const BATCH_BYTES: usize = 1024 * 1024;
/// With smaller batches, the heads of requests would take much of a limited bandwidth.
const BATCH_BYTES_MIN: usize = 4 * 1024;

/// A URL without its query, which may have a secret.
pub fn shown_url(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

/// What a failed request says about its body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Obstacle {
    /// It is too large.
    TooLarge,
    /// The receiver needs too long for it.
    TooSlow,
    /// The receiver refuses something in it.
    Refused,
    /// The receiver has failed or hung up, perhaps because of the body.
    Broken,
    /// Nothing: any other request would have failed, too.
    Other,
}

/// Why a request has failed, as the source sees it.
pub(super) struct RequestFailure {
    pub(super) why: String,
    /// See [`RequestError::rows`].
    pub(super) rows: Vec<usize>,
    pub(super) obstacle: Obstacle,
}

impl From<RequestError> for RequestFailure {
    fn from(error: RequestError) -> Self {
        Self { why: error.why, rows: error.rows, obstacle: Obstacle::Other }
    }
}

impl From<String> for RequestFailure {
    fn from(why: String) -> Self {
        RequestError::from(why).into()
    }
}

impl From<RequestFailure> for String {
    fn from(failure: RequestFailure) -> Self {
        failure.why
    }
}

pub(super) struct Peer {
    pub(super) replication: Arc<Replication>,
    pub(super) link: Link,
    /// Selects the URL. It rises with each failure.
    turn: Cell<usize>,
    connection: RefCell<Option<Rc<TypedPost>>>,
    /// When the bandwidth allows the next request.
    free_at: Cell<Moment>,
    /// At least how far the target's clock is ahead.
    pub(super) clock_offset_ms: Cell<i64>,
    /// Whether the target is known to have the feature `link-checks`.
    pub(super) has_checks: Cell<bool>,
    pub(super) limit: Cell<BatchLimit>,
}

impl Peer {
    pub(super) fn new(replication: &Arc<Replication>, link: Link) -> Self {
        // The nodes begin with different URLs.
        let node = &replication.node;
        let place = node.ring.load().state().members().position(|(member, _)| member == node.id);
        Self {
            replication: replication.clone(),
            link,
            turn: Cell::new(place.unwrap_or(0)),
            connection: RefCell::default(),
            free_at: Cell::default(),
            clock_offset_ms: Cell::new(0),
            has_checks: Cell::new(false),
            limit: Cell::default(),
        }
    }

    /// This node's share of the bandwidth, which is its share of the ring.
    fn bytes_per_second(&self) -> Option<f64> {
        let limit = self.link.bytes_per_second?.max(1);
        let view = self.replication.node.ring.load();
        Some(
            limit as f64 * view.state().held_by(view.me()).count().max(1) as f64 / view.size().count() as f64,
        )
    }

    pub(super) fn batch_bytes(&self) -> usize {
        self.bytes_per_second()
            .map_or(BATCH_BYTES, |rate| (rate as usize / 4).clamp(BATCH_BYTES_MIN, BATCH_BYTES))
    }

    /// The size of a request that cannot be divided afterwards.
    pub(super) fn page_bytes(&self) -> usize {
        self.batch_bytes().min(self.limit.get().bytes()).max(BATCH_BYTES_MIN)
    }

    /// The time limit of a request.
    pub(super) fn within(&self, bytes: usize) -> Duration {
        REPLY_WITHIN * self.limit.get().timeout_factor()
            + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN)
    }

    /// Waits until so many bytes may be sent.
    pub(super) async fn pace(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second() else { return };
        let now = self.replication.node.clock.moment();
        let due = self.free_at.get().max(now);
        self.free_at.set(due + Duration::from_secs_f64(bytes as f64 / rate));
        tokio::time::sleep(due - now).await;
    }

    async fn post(&self, url: &str, kind: LinkKind, body: Bytes) -> Result<Bytes, RequestFailure> {
        let known = self.connection.borrow().clone();
        let connect = || self.replication.host.connect_typed(&self.link.endpoint, url, kind).map(Rc::new);
        let post = known.map_or_else(connect, Ok)?;
        self.connection.replace(Some(post.clone()));

        let within = self.within(body.len());
        let (why, obstacle) = match tokio::time::timeout(within, post(body)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(PostFailure { why, obstacle })) => {
                let obstacle = obstacle.unwrap_or_else(|| self.replication.host.obstacle_in(&why));
                (why, obstacle)
            }
            Err(_) => (format!("no answer within {} s", within.as_secs()), Obstacle::TooSlow),
        };
        Err(RequestFailure { why, rows: Vec::new(), obstacle })
    }

    /// Makes a request to the present URL. If it fails, the next one gets another URL.
    async fn at_url<T>(
        &self,
        request: impl AsyncFnOnce(&str) -> Result<T, RequestFailure>,
    ) -> Result<T, RequestFailure> {
        let turn = self.turn.get();
        let urls = &self.link.endpoint.urls;
        let url = &urls[turn.checked_rem(urls.len()).ok_or_else(|| "the link has no URL".to_owned())?];

        let outcome = request(url).await;
        if outcome.is_err() && self.turn.get() == turn {
            self.turn.set(turn + 1);
            self.connection.take();
        }
        outcome.map_err(|error| RequestFailure { why: format!("{}: {}", shown_url(url), error.why), ..error })
    }

    pub(super) async fn post_lines(&self, lines: Bytes) -> Result<(), RequestFailure> {
        self.at_url(async |url| self.post(url, LinkKind::Stream, lines).await).await.map(drop)
    }

    /// Asks the other cluster, and returns a reply that is no refusal.
    pub(super) async fn exchange(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        rows: &[u8],
    ) -> Result<Reply, RequestFailure> {
        self.exchange_for_receipts(facts, operation, rows, &mut Vec::new()).await
    }

    /// The same, and returns the receipts of the replicas. A request that has failed in part has some, too.
    pub(super) async fn exchange_for_receipts(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        rows: &[u8],
        receipts: &mut Vec<Receipt>,
    ) -> Result<Reply, RequestFailure> {
        // Every release understands these requests, and its reply shows what else it does.
        let is_greeting = rows.is_empty() && matches!(operation, Operation::Identify | Operation::Merge);
        let replication = &self.replication;
        let node = &replication.node;
        let source = replication.cluster();
        let head = Head {
            operation,
            source,
            now_ms: node.clock.wall_ms(),
            ring_size: node.ring.load().size(),
            target: self.link.target,
            module: facts.name.to_owned(),
            item_version: facts.item_version,
            deletions_kept_ms: facts.deletions_kept_ms,
            features: OF_ITEMS
                .into_iter()
                .filter(|name| node.metadata.own().contains(*name))
                .chain((self.has_checks.get() && !is_greeting).then_some(LINK_CHECKS))
                .map(Into::into)
                .collect(),
            owner: replication.job_owner(facts.name),
        };
        let body = protocol::encode(&head, rows)?;

        let request = self.at_url(async |url| {
            let sent_ms = node.clock.wall_ms();
            let answer = self.post(url, LinkKind::Cluster, body).await?;
            let reply = from_stored(&answer)
                .or_else(|_| from_stored(&answer).map(|reply| ReplyWithReceipts(reply, Vec::new())));
            let ReplyWithReceipts(reply, given) =
                reply.map_err(|_| "the answer is not that of a ringwork node".to_owned())?;
            *receipts = given;
            let clock = self.check_clock(sent_ms, reply.now_ms);

            // Also after a refusal: a cluster that was away must learn that its jobs were taken.
            if self.link.target == Some(reply.cluster)
                && matches!(operation, Operation::Admit | Operation::Merge | Operation::Check)
            {
                replication.adopt(facts.name, reply.owner).await?;
                node.modules.links.of(facts.name, |links| links.jobs_wait_until = Some(Moment::ZERO));
            }
            clock?;

            let result = reply.result.clone()?;
            if is_greeting {
                self.has_checks.set(!result.is_empty());
            }
            Ok(reply)
        });
        Box::pin(request).await
    }

    /// The same with only the result.
    pub(super) async fn ask(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        rows: &[u8],
    ) -> Result<Bytes, String> {
        Ok(self.exchange(facts, operation, rows).await?.result?.0)
    }

    /// The same with one try for each URL.
    pub(super) async fn ask_any(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        rows: &[u8],
    ) -> Result<Bytes, String> {
        for _ in 1..self.link.endpoint.urls.len() {
            if let Ok(answer) = self.ask(facts, operation, rows).await {
                return Ok(answer);
            }
        }
        self.ask(facts, operation, rows).await
    }

    fn check_clock(&self, sent_ms: u64, theirs_ms: u64) -> Result<(), String> {
        let received_ms = self.replication.node.clock.wall_ms().max(sent_ms);
        let offset_ms = theirs_ms.wrapping_sub(theirs_ms.clamp(sent_ms, received_ms)).cast_signed();
        self.clock_offset_ms.set(offset_ms);
        if offset_ms.unsigned_abs() < CLOCK_AHEAD_MS_MAX {
            return Ok(());
        }

        let way = if offset_ms > 0 { "ahead of" } else { "behind" };
        Err(format!(
            "its clock is {} s {way} this cluster's, and less than {} s are allowed; run a time service at both sites",
            offset_ms.unsigned_abs() / 1000,
            CLOCK_AHEAD_MS_MAX / 1000
        ))
    }
}
