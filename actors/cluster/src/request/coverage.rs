//! A listing over all vnodes of a service, as a stream of rows. This module requests the pages that core's listing
//! state asks for, and passes the replies to it. Core decides which pages these are, and whether the list is complete.
//!
//! Pages are only requested while the stream is polled. Dropping the stream ends the listing.

mod majority;

use super::complete::{wait_after_pause, wait_for_majority};
use super::{CallError, Service};
use crate::context::losses;
use crate::partition::listings::Slot;
use crate::partition::messages::{PageAsk, ReplyTo, Sink, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use futures_core::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use majority::MajorityPage;
use ringwork_core::cluster::metadata::features::COMPARED_PAGES;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::reason::Reason;
use ringwork_core::limits::LISTING_PAGE_BYTES_MAX;
use ringwork_core::listing::state::{
    CoverageFailure, ListingOptions, ListingState, PageFailure, PageRequest, Step,
};
use ringwork_core::module::page::Page;
use ringwork_core::module::question::{Question, Row};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;

/// The default time limit, enough for some millions of rows.
const WITHIN: Duration = Duration::from_secs(600);

type RowOf<V> = <<V as Vnode>::Question as Question<V>>::Row;
type PageResult<V> = Result<Page<RowOf<V>>, PageFailure>;
/// Yields the number of a request, and its page.
type LaterPage<V> = BoxFuture<'static, (u64, PageResult<V>)>;

/// A listing of a service, before it begins.
pub struct Covering<'a, V: Vnode> {
    service: &'a Service<V>,
    question: V::Question,
    after: Option<Vec<u8>>,
    rows_max: Option<usize>,
    replicas: Option<usize>,
    within: Duration,
}

impl<'a, V: Vnode> Covering<'a, V> {
    pub(super) fn new(service: &'a Service<V>, question: V::Question) -> Self {
        Self { service, question, after: None, rows_max: None, replicas: None, within: WITHIN }
    }

    /// Only lists rows after this key.
    pub fn after(mut self, key: Option<Vec<u8>>) -> Self {
        self.after = key;
        self
    }

    /// Lists keys that may have only `n` replicas, fewer than the service's default, because they were written that
    /// way. This needs more vnodes.
    pub fn replicas(mut self, n: usize) -> Self {
        self.replicas = Some(n);
        self
    }

    /// Ends the listing after this many rows.
    pub fn rows_max(mut self, rows: usize) -> Self {
        self.rows_max = Some(rows);
        self
    }

    /// Sets the time limit. The default is ten minutes.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = time;
        self
    }

    /// Adds up all rows with [`Row::SUM`]; `None` if there is no row. Each vnode sends only its sums, and each key
    /// counts once, also if a node fails meanwhile.
    pub async fn sum(self) -> Result<Option<RowOf<V>>, CallError> {
        const { assert!(RowOf::<V>::SUM.is_some(), "a row that is summed needs `const SUM`") };
        if self.rows_max.is_some() {
            return Err(CallError::Wrong("a sum has all rows, so it takes no `rows_max`".to_owned()));
        }

        let node = &self.service.core().node;
        let deadline = node.clock.moment().saturating_add(self.within);
        wait_after_pause(node, deadline).await.map_err(CallError::Refused)?;
        wait_for_majority(node, deadline).await.map_err(CallError::Refused)?;

        let left = deadline.saturating_sub(node.clock.moment());
        let mut listing = self.within(left).list().map_err(CallError::Refused)?;
        listing.sums = Some(Vec::new());
        while let Some(batch) = listing.next().await {
            let rows = batch.map_err(failure_of_call)?;
            debug_assert!(rows.is_empty(), "the rows of each page go to the sum");
        }
        Ok(listing.sums.take().and_then(|mut sums| sums.pop()))
    }

    /// Starts the listing: rows in ascending order of their keys, each once. The list is complete if the stream ends
    /// without an error. Each key is read from one replica, so a write that this replica has missed may not appear.
    /// If many listings run, it waits for its turn within its time limit.
    pub fn list(self) -> Result<Listing<V>, Refusal> {
        let core = self.service.core();
        let node = &core.node;
        let lost =
            || losses::refusal_with_copies(node, V::SERVICE, self.replicas.unwrap_or(usize::MAX), &|_| true);
        if let Some(refusal) = self.service.not_serving().or_else(lost) {
            return Err(refusal);
        }

        let Some((slot, begun)) = core.listings.begin() else { return Err(Refusal::Overloaded) };
        node.telemetry.listings.increment();

        let now = node.clock.moment();
        let options = ListingOptions {
            n: self.replicas.unwrap_or(usize::MAX).clamp(1, node.copies()),
            // A raise to that number may begin during the listing.
            held: node.quorum.n_val.max(node.copies_written()),
            // Differs for each listing and each node, to spread the load over the replicas.
            rotation: u64::from_be_bytes(node.id.tag()).wrapping_add(begun),
            after: self.after,
            rows_max: self.rows_max,
            deadline: now + self.within,
        };

        Ok(Listing {
            replicas: options.n,
            deadline: options.deadline,
            state: ListingState::begin(node.ring.load().size(), options, now),
            service: self.service.clone(),
            question: self.question,
            asked: BTreeMap::new(),
            inbox: Arc::new(Inbox(Mutex::default())),
            timer: None,
            ended: false,
            slot,
            majority_pages: Mutex::default(),
            reported_late: BTreeSet::new(),
            sums: None,
        })
    }
}

pub(super) fn failure_of_call(failure: CoverageFailure) -> CallError {
    match failure {
        CoverageFailure::Deadline => CallError::Unknown,
        uncovered => CallError::Refused(Refusal::Unavailable(uncovered.to_string())),
    }
}

struct Answers<V: Vnode> {
    answers: VecDeque<(u64, VnodeAnswer<V>)>,
    waker: Option<Waker>,
}

impl<V: Vnode> Default for Answers<V> {
    fn default() -> Self {
        Self { answers: VecDeque::new(), waker: None }
    }
}

/// Replies that wait until the stream is polled. There are never more than pages requested at a time.
struct Inbox<V: Vnode>(Mutex<Answers<V>>);

impl<V: Vnode> Inbox<V> {
    fn lock(&self) -> MutexGuard<'_, Answers<V>> {
        locked(&self.0)
    }
}

impl<V: Vnode> Sink<V> for Inbox<V> {
    fn answer(&self, ask: usize, answer: VnodeAnswer<V>) {
        let waker = {
            let mut inbox = self.lock();
            inbox.answers.push_back((ask as u64, answer));
            inbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A running listing: a stream of batches of rows. After an error, the stream ends.
pub struct Listing<V: Vnode> {
    service: Service<V>,
    question: V::Question,
    state: ListingState<RowOf<V>>,
    /// The number of replicas that each key has at least.
    replicas: usize,
    deadline: Moment,
    /// The requests under way.
    asked: BTreeMap<u64, PageRequest>,
    /// The mutex only keeps the listing `Sync`.
    majority_pages: Mutex<FuturesUnordered<LaterPage<V>>>,
    reported_late: BTreeSet<NodeId>,
    inbox: Arc<Inbox<V>>,
    timer: Option<(Moment, Pin<Box<Sleep>>)>,
    ended: bool,
    slot: Slot,
    /// Set if the rows are summed. It has the sum so far, once there is one.
    sums: Option<Vec<RowOf<V>>>,
}

/// No field is pinned.
impl<V: Vnode> Unpin for Listing<V> {}

impl<V: Vnode> Listing<V> {
    /// Collects all rows in memory. For short lists, and those with a limit by [`Covering::rows_max`].
    pub async fn rows(mut self) -> Result<Vec<RowOf<V>>, CoverageFailure> {
        let mut rows = Vec::new();
        while let Some(batch) = std::future::poll_fn(|cx| Pin::new(&mut self).poll_next(cx)).await {
            rows.extend(batch?);
        }
        Ok(rows)
    }

    fn ask(&mut self, request: PageRequest) {
        let mut reply = ReplyTo::new(self.inbox.clone(), request.ask as usize);
        reply.is_summed = self.sums.is_some();
        ask_page(self.service.core(), &self.question, &request, reply);
        self.asked.insert(request.ask, request);
    }

    fn take_answers(&mut self, cx: &mut Context<'_>, now: Moment) {
        let core = self.service.core();
        let majority_pages = self.majority_pages.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut pass_on = |state: &mut ListingState<_>, ask, page: PageResult<V>| match (page, &mut self.sums)
        {
            (Err(PageFailure::Unavailable(why)), _) if Reason::CatchingUp.is_quoted_in(why.as_str()) => {
                state.postponed(now, ask, why)
            }
            (Ok(page), Some(sums)) => {
                sums.extend(state.take_page(now, ask, page));
                *sums = Page { rows: std::mem::take(sums), through: None }.summed().rows;
            }
            (page, _) => state.answered(now, ask, page),
        };

        let answers = std::mem::take(&mut self.inbox.lock().answers);
        for (ask, answer) in answers {
            let Some(request) = self.asked.remove(&ask) else { continue };
            let page = understand(core, request.partition, answer);
            if matches!(&page, Err(PageFailure::Unavailable(why)) if Reason::CatchingUp.is_quoted_in(why.as_str()))
                && core.node.metadata.is_active(COMPARED_PAGES)
                && let Some(keys) = self.state.widen(ask)
            {
                let question = self.question.clone();
                let page =
                    MajorityPage { core: core.clone(), question, request, keys, replicas: self.replicas };
                majority_pages.push(Box::pin(async move { (ask, page.read().await) }));
            } else {
                pass_on(&mut self.state, ask, page);
            }
        }

        while let Poll::Ready(Some((ask, page))) = majority_pages.poll_next_unpin(cx) {
            pass_on(&mut self.state, ask, page);
        }
    }

    /// Whether the listing may run. If not, the task is woken when it may.
    fn has_slot(&mut self, cx: &mut Context<'_>, now: Moment) -> bool {
        if self.service.core().listings.is_overdue(&mut self.slot, now) {
            self.prolong(now);
        }
        if self.slot.is_waiting() && self.slot.poll(cx, now).is_ready() {
            self.state.avoid(self.service.core().listings.avoided(now));
        }
        !self.slot.is_waiting()
    }

    fn prolong(&mut self, now: Moment) {
        self.service.core().listings.prolong(&mut self.slot);

        // A listing that waits must take no memory.
        if self.slot.is_waiting() {
            self.state.drop_pages(now);
            self.sums.iter_mut().for_each(Vec::clear);
            self.asked.clear();
            self.majority_pages = Mutex::default();
            self.inbox = Arc::new(Inbox(Mutex::default()));
            if self.state.has_all_pages() {
                self.slot.release();
            }
        }
    }

    /// The reader may take any time until it polls again, so the listing must not keep a slot for short ones.
    fn leave_short_slot(&mut self, now: Moment) {
        if self.slot.short_until().is_none() {
            return;
        }
        if self.state.has_all_pages() && self.state.waiting_bytes() <= LISTING_PAGE_BYTES_MAX as usize {
            self.slot.release();
        } else {
            self.prolong(now);
        }
    }

    fn report_late_nodes(&mut self, now: Moment) {
        if *self.state.late_nodes() != self.reported_late {
            self.reported_late.clone_from(self.state.late_nodes());
            self.service.core().listings.note_late(&self.reported_late, now);
        }
    }

    /// Whether the time `until` has come. If not, the task is woken at that time.
    fn is_due(&mut self, cx: &mut Context<'_>, now: Moment, until: Moment) -> bool {
        if self.timer.as_ref().is_none_or(|(set, _)| *set != until) {
            let pause = until.saturating_sub(now).max(Duration::from_millis(1));
            self.timer = Some((until, Box::pin(tokio::time::sleep(pause))));
        }
        let due = self.timer.as_mut().is_some_and(|(_, timer)| timer.as_mut().poll(cx).is_ready());
        if due {
            self.timer = None;
        }
        due
    }

    fn end(&mut self) {
        self.slot.release();
        let counts = self.state.counts();
        let telemetry = &self.service.core().node.telemetry;
        if !std::mem::replace(&mut self.ended, true) {
            telemetry.listing_parts.add(counts.parts);
            telemetry.listing_parts_replaced.add(counts.replaced);
            telemetry.listing_rows.add(counts.rows);
        }
    }
}

fn ask_page<V: Vnode>(
    core: &Arc<ServiceCore<V>>,
    question: &V::Question,
    request: &PageRequest,
    reply: ReplyTo<V>,
) {
    let &PageRequest { partition, node, until, .. } = request;
    let Some(ownership) = core.node.ring.load().ownership(partition) else { return };
    let entry = PreflistEntry { partition, node, role: Role::Primary, possession: ownership };
    core.ask_page(
        &entry,
        PageAsk { question: question.clone(), bounds: request.bounds.clone() },
        reply,
        until,
    );
}

fn understand<V: Vnode>(
    core: &ServiceCore<V>,
    partition: Partition,
    answer: VnodeAnswer<V>,
) -> PageResult<V> {
    match answer {
        VnodeAnswer::Page(page) => Ok(page),
        VnodeAnswer::Moved(ownership) => {
            core.node.learn(partition, ownership);
            Err(PageFailure::Unavailable("the partition has moved".to_owned()))
        }
        VnodeAnswer::Refused(Refusal::Overloaded) => Err(PageFailure::Overloaded),
        VnodeAnswer::Refused(refusal) => Err(PageFailure::Unavailable(refusal.to_string())),
        VnodeAnswer::Failed(why) => Err(PageFailure::Unavailable(why)),
        _ => Err(PageFailure::Unavailable("it answered something else".to_owned())),
    }
}

impl<V: Vnode> Stream for Listing<V> {
    type Item = Result<Vec<RowOf<V>>, CoverageFailure>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let core = this.service.core().clone();
        if this.ended {
            return Poll::Ready(None);
        }

        loop {
            let now = core.node.clock.moment();
            // After the deadline, the next step ends the listing.
            if now < this.deadline && !this.has_slot(cx, now) {
                if this.is_due(cx, now, this.deadline) {
                    continue;
                }
                return Poll::Pending;
            }

            this.take_answers(cx, now);
            match this.state.step(now, &|| core.node.ring.load().listing_holders(V::SERVICE)) {
                Step::Ask(request) => this.ask(request),
                Step::Rows(rows) => {
                    this.leave_short_slot(now);
                    return Poll::Ready(Some(Ok(rows)));
                }
                Step::Done => {
                    this.end();
                    return Poll::Ready(None);
                }
                Step::Failed(failure) => {
                    this.end();
                    core.node.telemetry.listings_failed.increment();
                    return Poll::Ready(Some(Err(failure)));
                }

                Step::Wait(until) => {
                    this.report_late_nodes(now);
                    let until = this.slot.short_until().map_or(until, |leaves| leaves.min(until));
                    {
                        let mut inbox = this.inbox.lock();
                        if !inbox.answers.is_empty() {
                            continue;
                        }
                        inbox.waker = Some(cx.waker().clone());
                    }

                    if !this.is_due(cx, now, until) {
                        return Poll::Pending;
                    }
                }
            }
        }
    }
}

impl<V: Vnode> Drop for Listing<V> {
    fn drop(&mut self) {
        self.end();
    }
}
