//! Requests to vnode actors and their replies. This module ensures that every request is answered exactly once: a reply
//! handle that is dropped without an answer sends one itself. It knows no actors.

use crate::context::disk::LARGE_WRITE_BYTES;
use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::ClusterId;
use ringwork_core::ids::Partition;
use ringwork_core::module::page::{Page, PageBounds};
use ringwork_core::module::question::Question;
use ringwork_core::module::vnode::{Merged, Vnode};
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::spans::{Attribute, Span};
use ringwork_platform::time::Moment;
use ringwork_platform::trace::{self, Cause};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// The role in which a vnode is asked, and the ownership that the sender knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Asked {
    /// The role.
    pub role: Role,
    /// The ownership of the partition, as the sender knows it.
    pub possession: Ownership,
    /// Whether only a complete replica may serve the request.
    pub complete_only: bool,
}

impl From<&PreflistEntry> for Asked {
    fn from(entry: &PreflistEntry) -> Self {
        Self { role: entry.role, possession: entry.possession, complete_only: false }
    }
}

/// One request to one vnode.
pub struct Request<V: Vnode> {
    /// The role and ownership.
    pub asked: Asked,
    /// The task.
    pub task: Task<V>,
    /// The handle for the reply.
    pub reply: ReplyTo<V>,
    /// After this moment the request is refused.
    pub deadline: Moment,
    /// Whether the reply must wait for a sync to disk.
    pub sync: bool,
}

/// The task of a request.
pub enum Task<V: Vnode> {
    /// Run a command that does not change anything.
    Read(V::Command),
    /// Run a command that may change items. The reply contains the changed items.
    Run(V::Command),
    /// Merge an item.
    Merge(V::Item),
    /// Merge many items, each in a turn of its own, but written in one batch.
    MergeMany(Vec<V::Item>),
    /// Return a page of a listing.
    Page(PageAsk<V>),
}

impl<V: Vnode> Task<V> {
    /// Whether it changes nothing.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Page(_))
    }

    /// Its refusal, if the disk has no room for it.
    #[inline]
    pub(crate) fn without_space(&self, node: &NodeCore, partition: Partition) -> Option<Refusal> {
        use ringwork_core::module::vnode::Item as _;
        if V::IN_MEMORY || self.only_reads() {
            return None;
        }

        let adds_data = || match self {
            Self::Read(_) | Self::Page(_) => false,
            Self::Run(command) => !V::only_deletes(command),
            Self::Merge(item) => !item.is_deletion(),
            Self::MergeMany(items) => {
                !items.iter().all(V::Item::is_deletion) && !node.may_repair_on_full_disk(partition)
            }
        };
        let added_bytes = || match self {
            Self::Read(_) | Self::Page(_) => 0,
            Self::Run(command) => V::payload_bytes(command),
            Self::Merge(item) => item.bytes_about(),
            Self::MergeMany(items) if items.iter().all(V::Item::is_deletion) => 0,
            Self::MergeMany(items) => {
                // Restores and links send to many partitions at once, so the batches in the queue count too.
                node.storage.waiting().1.min(LARGE_WRITE_BYTES)
                    + items.iter().map(V::Item::bytes_about).sum::<usize>()
            }
        };
        node.without_space(true, adds_data).or_else(|| node.without_room_for(added_bytes))
    }
}

/// A request for a page of a listing.
pub struct PageAsk<V: Vnode> {
    /// What to list.
    pub question: V::Question,
    /// The bounds of the page.
    pub bounds: PageBounds,
}

/// The reply of a vnode.
pub enum VnodeAnswer<V: Vnode> {
    /// To `Read`.
    Reply {
        /// The module's reply.
        reply: V::Reply,
        /// Whether the replica is complete, so that what the reply does not contain does not exist.
        complete: bool,
    },
    /// To `Run`: the module's reply, the items that the other replicas need, and whether the write is synced.
    Ran {
        /// The module's reply.
        reply: V::Reply,
        /// The changed items, for the other replicas.
        touched: Vec<V::Item>,
        /// Whether the write is synced to disk.
        durable: bool,
    },
    /// To `Merge`.
    Merged {
        /// The effect of the merge.
        merged: Merged,
        /// Whether the write is synced to disk.
        durable: bool,
    },
    /// To `Page`.
    Page(Page<<V::Question as Question<V>>::Row>),
    /// Nothing was done: another node holds the partition. Ask that node.
    Moved(Ownership),
    /// Nothing was done, and nothing will be.
    Refused(Refusal),
    /// It may have been done.
    Failed(String),
}

/// Receives replies, on any thread.
pub trait Sink<V: Vnode>: Send + Sync {
    /// The reply of the replica at this position of the preference list. Called once for each position.
    fn answer(&self, replica: usize, answer: VnodeAnswer<V>);

    /// The replica's node cannot be reached, so no reply will come. Called instead of `answer`.
    fn lost(&self, replica: usize, lost: Lost) {
        self.answer(replica, lost.into());
    }

    /// The other cluster that has sent the items of the request, if any.
    #[doc(hidden)]
    fn origin(&self) -> Option<ClusterId> {
        None
    }
}

/// Why a node that cannot be reached gives no reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lost {
    /// The request was not sent.
    Unsent(String),
    /// The request was sent, and may have been done.
    Sent(String),
}

impl<V: Vnode> From<Lost> for VnodeAnswer<V> {
    fn from(lost: Lost) -> Self {
        match lost {
            Lost::Unsent(why) => Self::Refused(Refusal::Unavailable(why)),
            Lost::Sent(why) => Self::Failed(why),
        }
    }
}

/// The obligation to reply exactly once. If it is dropped without a reply, it sends one itself: "nothing was done"
/// while the request was waiting for its turn, "unknown" afterwards.
pub struct ReplyTo<V: Vnode> {
    to: Option<(Arc<dyn Sink<V>>, usize)>,
    begun: bool,
    /// The receiver compares the page with those of other replicas, so it may lack a write.
    pub(crate) is_compared: bool,
    /// The receiver needs only the sum of the page's rows.
    pub(crate) is_summed: bool,
    /// The vnode has given itself this command.
    pub(crate) is_background: bool,
    /// The refusal that is sent if this is dropped before the turn. `None` stands for "the vnode ended".
    if_dropped: Option<Refusal>,
    /// Why the request was sent. What its sink does with the reply has the same cause.
    cause: Cause,
    /// From the turn to the reply, if the request is traced.
    span: Option<Box<Span>>,
}

impl<V: Vnode> ReplyTo<V> {
    /// A handle that replies to `sink` for the replica at this position.
    pub fn new(sink: Arc<dyn Sink<V>>, replica: usize) -> Self {
        Self {
            to: Some((sink, replica)),
            begun: false,
            if_dropped: None,
            is_compared: false,
            is_summed: false,
            is_background: false,
            cause: trace::current(),
            span: None,
        }
    }

    /// A handle whose reply can be awaited.
    pub(crate) fn channel() -> (Self, oneshot::Receiver<Result<VnodeAnswer<V>, Lost>>) {
        let (sender, receiver) = oneshot::channel();
        (Self::new(Arc::new(OneShot(Mutex::new(Some(sender)))), 0), receiver)
    }

    /// A handle for a request whose reply is not needed.
    pub fn nobody() -> Self {
        Self {
            to: None,
            begun: false,
            if_dropped: None,
            is_compared: false,
            is_summed: false,
            is_background: false,
            cause: Cause::default(),
            span: None,
        }
    }

    pub(crate) fn background() -> Self {
        let mut reply = Self::nobody();
        reply.is_background = true;
        reply
    }

    /// The cause of all that is done for the request.
    pub(crate) fn cause(&self) -> Cause {
        self.cause.inside(self.span.as_deref())
    }

    /// Begins the span of a replica's part in a traced request. It ends with the reply.
    pub(crate) fn begin_span(&mut self, partition: ringwork_core::ids::Partition, task: &Task<V>) {
        self.span = Span::below(&self.cause);
        if let Some(span) = &mut self.span {
            span.name =
                format!("{} replica {}", V::SERVICE, if task.only_reads() { "read" } else { "write" });
            span.attributes.push(("ringwork.partition", Attribute::Integer(partition.0.into())));
        }
    }

    /// See [`Sink::origin`].
    pub(crate) fn origin(&self) -> Option<ClusterId> {
        self.to.as_ref()?.0.origin()
    }

    /// Sends the reply.
    pub fn answer(mut self, answer: VnodeAnswer<V>) {
        if let Some(mut span) = self.span.take() {
            span.has_failed = matches!(answer, VnodeAnswer::Refused(_) | VnodeAnswer::Failed(_));
            span.end();
        }
        if let Some((sink, replica)) = self.to.take() {
            self.cause.within(|| sink.answer(replica, answer));
        }
    }

    /// Says that no reply will come.
    pub fn lost(mut self, lost: Lost) {
        if let Some((sink, replica)) = self.to.take() {
            self.cause.within(|| sink.lost(replica, lost));
        }
    }

    /// Sets the refusal that is sent if this is dropped before the turn.
    pub fn or_if_dropped(mut self, refusal: Refusal) -> Self {
        self.if_dropped = Some(refusal);
        self
    }

    /// The turn of the request has begun. From now on it may have been done.
    pub fn begin(&mut self) {
        self.begun = true;
    }

    /// Whether the reply is not needed.
    pub fn is_nobody(&self) -> bool {
        self.to.is_none()
    }
}

impl<V: Vnode> Drop for ReplyTo<V> {
    fn drop(&mut self) {
        if let Some((sink, replica)) = self.to.take() {
            let answer = if self.begun {
                VnodeAnswer::Failed("the vnode ended before it answered".into())
            } else {
                let ended = || Refusal::Unavailable("the vnode ended before the request's turn".into());
                VnodeAnswer::Refused(self.if_dropped.take().unwrap_or_else(ended))
            };
            sink.answer(replica, answer);
        }
    }
}

type AnswerOrLoss<V> = Result<VnodeAnswer<V>, Lost>;

struct OneShot<V: Vnode>(Mutex<Option<oneshot::Sender<AnswerOrLoss<V>>>>);

impl<V: Vnode> OneShot<V> {
    fn send(&self, answer: AnswerOrLoss<V>) {
        if let Some(sender) = locked(&self.0).take() {
            let _ = sender.send(answer);
        }
    }
}

impl<V: Vnode> Sink<V> for OneShot<V> {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        self.send(Ok(answer));
    }

    fn lost(&self, _: usize, lost: Lost) {
        self.send(Err(lost));
    }
}
