//! Encoding of requests to vnodes on other nodes: a head with the addressee and the role, then the module's part. This
//! module decides the layout, and what happens to bytes that cannot be decoded. The network transports them.

mod listing;

use crate::partition::messages::{Asked, ReplyTo, Request, Sink, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::module::vnode::{Merged, Vnode};
use ringwork_core::repair::exchange::Question;
use ringwork_core::repair::root_comparison::TreeOf;
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::handshake::FEATURE_SINGLE_UPDATES;
use ringwork_core::wire::{Wire, WireError, codec};
use ringwork_net::Responder;
use ringwork_net::families::VERSION;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

pub use listing::{PageHead, decode_page_head, refuse_page};

/// The task of a request by reference, before it is copied into a [`Task`] or encoded.
pub(crate) enum Ask<'a, V: Vnode> {
    /// See [`Task::Read`].
    Read(&'a V::Command),
    /// See [`Task::Run`].
    Run(&'a V::Command),
    /// See [`Task::Merge`].
    Merge(&'a V::Item),
}

impl<V: Vnode> Ask<'_, V> {
    pub(crate) fn to_task(&self) -> Task<V> {
        match self {
            Self::Read(command) => Task::Read((*command).clone()),
            Self::Run(command) => Task::Run((*command).clone()),
            Self::Merge(item) => Task::Merge((*item).clone()),
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum TaskKind {
    Read,
    Run,
    Merge,
}

#[derive(Serialize)]
struct HeadRef<'a> {
    service: &'a str,
    payload_version: u16,
    partition: Partition,
    role: Role,
    ownership: Ownership,
    complete_only: bool,
    sync: bool,
    kind: TaskKind,
}

/// The head of a request: addressee and role.
#[derive(Deserialize)]
pub struct RequestHead {
    /// The name of the service that gets the request.
    pub service: String,
    payload_version: u16,
    partition: Partition,
    role: Role,
    ownership: Ownership,
    complete_only: bool,
    sync: bool,
    kind: TaskKind,
}

/// Appends the encoded request to `out`.
pub(crate) fn encode_request<V: Vnode>(
    partition: Partition,
    asked: Asked,
    ask: &Ask<'_, V>,
    sync: bool,
    out: &mut Vec<u8>,
) -> Result<(), WireError> {
    let (kind, payload_version) = match ask {
        Ask::Read(_) => (TaskKind::Read, V::Command::VERSION),
        Ask::Run(_) => (TaskKind::Run, V::Command::VERSION),
        Ask::Merge(_) => (TaskKind::Merge, V::Item::VERSION),
    };
    let Asked { role, possession: ownership, complete_only } = asked;
    let head = HeadRef {
        service: V::SERVICE,
        payload_version,
        partition,
        role,
        ownership,
        complete_only,
        sync,
        kind,
    };
    codec::encode_into(&head, out)?;
    match ask {
        Ask::Read(command) | Ask::Run(command) => codec::encode_into(*command, out),
        Ask::Merge(item) => codec::encode_into(*item, out),
    }
}

/// Decodes the head of a request. The rest is for the service named in it.
pub fn decode_head(bytes: &[u8]) -> Result<(RequestHead, &[u8]), WireError> {
    let (head, length) = codec::decode_front(bytes)?;
    Ok((head, bytes.get(length..).unwrap_or_default()))
}

/// The encoded form of a [`VnodeAnswer`].
#[derive(Serialize, Deserialize)]
enum WireReply<R, I> {
    Reply { reply: R, complete: bool },
    Ran { reply: R, touched: Vec<I>, durable: bool },
    Merged { merged: Merged, durable: bool },
    Moved(Ownership),
    Refused(Refusal),
    Failed(String),
}

/// Decodes a reply. If that fails, the request may have been done.
pub(crate) fn decode_answer<V: Vnode>(bytes: &[u8]) -> VnodeAnswer<V> {
    match codec::decode::<WireReply<V::Reply, V::Item>>(bytes) {
        Ok(WireReply::Reply { reply, complete }) => VnodeAnswer::Reply { reply, complete },
        Ok(WireReply::Ran { reply, touched, durable }) => VnodeAnswer::Ran { reply, touched, durable },
        Ok(WireReply::Merged { merged, durable }) => VnodeAnswer::Merged { merged, durable },
        Ok(WireReply::Moved(ownership)) => VnodeAnswer::Moved(ownership),
        Ok(WireReply::Refused(refusal)) => VnodeAnswer::Refused(refusal),
        Ok(WireReply::Failed(why)) => VnodeAnswer::Failed(why),
        Err(error) => VnodeAnswer::Failed(format!("its answer cannot be read: {error}")),
    }
}

/// Sends the reply over the connection that the request came from.
struct RemoteSink(Mutex<Option<Responder>>);

impl<V: Vnode> Sink<V> for RemoteSink {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let Some(respond) = locked(&self.0).take() else { return };
        let response = match answer {
            VnodeAnswer::Reply { reply, complete } => WireReply::Reply { reply, complete },
            VnodeAnswer::Ran { reply, touched, durable } => WireReply::Ran { reply, touched, durable },
            VnodeAnswer::Merged { merged, durable } => {
                WireReply::<V::Reply, V::Item>::Merged { merged, durable }
            }
            VnodeAnswer::Moved(ownership) => WireReply::Moved(ownership),
            VnodeAnswer::Refused(refusal) => WireReply::Refused(refusal),
            VnodeAnswer::Failed(why) => WireReply::Failed(why),
            VnodeAnswer::Page(_) => WireReply::Failed("the vnode answered something else".to_owned()),
        };
        // If the connection is full or closed, no reply is sent. The wait at the other end ends with the deadline, and
        // the outcome there is unknown.
        let _ = respond.reply(VERSION, |out| codec::encode_into(&response, out));
    }
}

/// A question of an exchange, with the hash tree that it is about.
#[derive(Serialize, Deserialize)]
pub struct TreesAsked {
    /// The name of the service that has the tree.
    pub service: String,
    /// How the sender computes fingerprints; see `anti_entropy::layout`.
    pub(crate) layout: u32,
    pub(crate) partition: Partition,
    pub(crate) group: Partition,
    pub(crate) question: Question,
}

/// A root comparison: asks for the roots of many hash trees.
#[derive(Serialize, Deserialize)]
pub struct RootsAsked {
    /// The name of the service that has the trees.
    pub service: String,
    /// How the sender computes fingerprints; see `anti_entropy::layout`.
    pub(crate) layout: u32,
    pub(crate) trees: Vec<TreeOf>,
}

/// Replies that nothing was done.
pub fn refuse(respond: Responder, why: impl Into<String>) {
    let response: WireReply<(), ()> = WireReply::Refused(Refusal::Unavailable(why.into()));
    let _ = respond.reply(VERSION, |out| codec::encode_into(&response, out));
}

impl<V: Vnode> ServiceCore<V> {
    /// Serves a request from another node. A payload that the module cannot decode is refused.
    pub(crate) fn serve(
        self: &Arc<Self>,
        head: RequestHead,
        payload: &[u8],
        deadline: Moment,
        respond: Responder,
    ) {
        let task = match read_task::<V>(&head, payload) {
            Ok(task) => task,
            Err(error) => {
                self.node.telemetry.requests_unreadable.increment();
                return refuse(respond, format!("the request cannot be read: {error}"));
            }
        };
        let RequestHead { partition, role, ownership, complete_only, sync, .. } = head;
        let is_amended = !respond.has_feature(FEATURE_SINGLE_UPDATES) && self.amend_answer.get().is_some();
        let sink = RemoteSink(Mutex::new(Some(respond)));
        let reply = match &task {
            Task::Run(command) if is_amended => self.amended(command.clone(), sink),
            _ => ReplyTo::new(Arc::new(sink), 0),
        };
        let asked = Asked { role, possession: ownership, complete_only };
        self.post(partition, Request { asked, task, reply, deadline, sync });
    }

    /// A handle whose answer passes through [`Self::amend_answer`].
    fn amended(self: &Arc<Self>, command: V::Command, sink: RemoteSink) -> ReplyTo<V> {
        let (reply, answer) = ReplyTo::channel();
        let service = self.clone();
        spawn(async move {
            if let (Ok(Ok(answer)), Some(amend)) = (answer.await, service.amend_answer.get()) {
                sink.answer(0, amend(service.clone(), command, answer).await);
            }
        });
        reply
    }
}

fn read_task<V: Vnode>(head: &RequestHead, payload: &[u8]) -> Result<Task<V>, WireError> {
    let known = match head.kind {
        TaskKind::Read | TaskKind::Run => V::Command::VERSION,
        TaskKind::Merge => V::Item::VERSION,
    };
    if head.payload_version != known {
        return Err(WireError::Version(head.payload_version));
    }
    Ok(match head.kind {
        TaskKind::Read => Task::Read(codec::decode(payload)?),
        TaskKind::Run => Task::Run(codec::decode(payload)?),
        TaskKind::Merge => Task::Merge(codec::decode(payload)?),
    })
}
