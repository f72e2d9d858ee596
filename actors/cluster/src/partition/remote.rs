//! Encoding of requests to vnodes on other nodes: a head with the addressee and the role, then the module's part. This
//! module decides the layout, and what happens to bytes that cannot be decoded. The network transports them.
//!
//! Once a type of the module has a later version, each request names the [`Formats`] of its sender. A replica with the
//! same ones replies as usual. Any other one refuses, or gives each value in its reply a version.

mod listing;

use crate::partition::messages::{Asked, ReplyTo, Request, Sink, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::internal::Formats;
use ringwork_core::internal::features::FEATURE_FORMATS;
use ringwork_core::internal::reason::Reason;
use ringwork_core::internal::versioned;
use ringwork_core::module::vnode::{Merged, Vnode};
use ringwork_core::repair::exchange::Question;
use ringwork_core::repair::root_comparison::TreeOf;
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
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

/// In place of the version of a request: its formats follow, and then the version.
const WITH_FORMATS: u16 = 0;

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

pub(crate) const fn formats_of<V: Vnode>() -> Formats {
    Formats::of::<V::Command, V::Reply, V::Item>()
}

/// Appends the encoded request to `out`. `takes_formats` says that the receiver has [`FEATURE_FORMATS`].
pub(crate) fn encode_request<V: Vnode>(
    partition: Partition,
    asked: Asked,
    ask: &Ask<'_, V>,
    (sync, takes_formats): (bool, bool),
    out: &mut Vec<u8>,
) -> Result<(), WireError> {
    let (kind, version) = match ask {
        Ask::Read(_) => (TaskKind::Read, V::Command::VERSION),
        Ask::Run(_) => (TaskKind::Run, V::Command::VERSION),
        Ask::Merge(_) => (TaskKind::Merge, V::Item::VERSION),
    };
    let names_formats = const { !formats_of::<V>().is_first() } && takes_formats;
    let Asked { role, possession: ownership, complete_only } = asked;
    let head = HeadRef {
        service: V::SERVICE,
        payload_version: if names_formats { WITH_FORMATS } else { version },
        partition,
        role,
        ownership,
        complete_only,
        sync,
        kind,
    };
    codec::encode_into(&head, out)?;

    if names_formats {
        codec::encode_into(&formats_of::<V>(), out)?;
    }
    match ask {
        Ask::Read(command) | Ask::Run(command) if names_formats => versioned::encode_into(*command, out),
        Ask::Merge(item) if names_formats => versioned::encode_into(*item, out),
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
    Reply {
        reply: R,
        complete: bool,
    },
    Ran {
        reply: R,
        touched: Vec<I>,
        durable: bool,
    },
    Merged {
        merged: Merged,
        durable: bool,
    },
    Moved(Ownership),
    Refused(Refusal),
    Failed(String),
    /// For a node with other formats. Each value begins with its version.
    VersionedReply {
        reply: Blob,
        complete: bool,
    },
    VersionedRan {
        reply: Blob,
        touched: Vec<Blob>,
        durable: bool,
    },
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
        Ok(WireReply::VersionedReply { reply, complete }) => {
            versioned::decode(&reply).map_or_else(unreadable, |reply| VnodeAnswer::Reply { reply, complete })
        }
        Ok(WireReply::VersionedRan { reply, touched, durable }) => {
            let ran = |reply| Ok(VnodeAnswer::Ran { reply, touched: without_versions(&touched)?, durable });
            versioned::decode(&reply).and_then(ran).unwrap_or_else(unreadable)
        }
        Err(error) => unreadable(error.to_string()),
    }
}

#[cold]
fn unreadable<V: Vnode>(why: String) -> VnodeAnswer<V> {
    tracing::warn!(service = V::SERVICE, why, "the answer of a replica cannot be read");
    VnodeAnswer::Failed(format!("{reason}{why}", reason = Reason::AnswerUnreadable))
}

fn with_version<T: Wire>(value: &T) -> Result<Blob, WireError> {
    let mut bytes = Vec::new();
    versioned::encode_into(value, &mut bytes).map(|()| bytes.into())
}

fn with_versions<T: Wire>(values: &[T]) -> Result<Vec<Blob>, WireError> {
    values.iter().map(with_version).collect()
}

fn without_versions<T: Wire>(values: &[Blob]) -> Result<Vec<T>, String> {
    values.iter().map(|value| versioned::decode(value)).collect()
}

/// Sends the reply over the connection that the request came from.
struct RemoteSink {
    respond: Mutex<Option<Responder>>,
    /// The sender has other formats.
    is_versioned: bool,
}

impl<V: Vnode> Sink<V> for RemoteSink {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let Some(respond) = locked(&self.respond).take() else { return };
        let response = || {
            Ok(match answer {
                VnodeAnswer::Reply { reply, complete } if self.is_versioned => {
                    WireReply::VersionedReply { reply: with_version(&reply)?, complete }
                }
                VnodeAnswer::Ran { reply, touched, durable } if self.is_versioned => {
                    WireReply::VersionedRan {
                        reply: with_version(&reply)?,
                        touched: with_versions(&touched)?,
                        durable,
                    }
                }
                VnodeAnswer::Reply { reply, complete } => WireReply::Reply { reply, complete },
                VnodeAnswer::Ran { reply, touched, durable } => WireReply::Ran { reply, touched, durable },
                VnodeAnswer::Merged { merged, durable } => WireReply::Merged { merged, durable },
                VnodeAnswer::Moved(ownership) => WireReply::Moved(ownership),
                VnodeAnswer::Refused(refusal) => WireReply::Refused(refusal),
                VnodeAnswer::Failed(why) => WireReply::Failed(why),
                VnodeAnswer::Page(_) => WireReply::Failed("the vnode answered something else".to_owned()),
            })
        };
        let response: Result<WireReply<V::Reply, V::Item>, WireError> = response();

        // If the connection is full or closed, no reply is sent. The wait at the other end ends with the deadline, and
        // the outcome there is unknown.
        let _ = respond.reply(VERSION, |out| codec::encode_into(&response?, out));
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
    /// A connection to a relay does not tell whether the node at the other end knows formats. While it may not, a
    /// module does without them, unless its types have earlier versions.
    #[inline]
    pub(crate) fn expects_formats_behind_relay(&self) -> bool {
        let formats = const { formats_of::<V>() };
        formats.is_first() || self.node.are_all_past_0_3() || formats.check_unnamed().is_err()
    }

    /// Serves a request from another node. A payload that the module cannot decode is refused.
    pub(crate) fn serve(
        self: &Arc<Self>,
        head: RequestHead,
        payload: &[u8],
        deadline: Moment,
        respond: Responder,
    ) {
        let takes_formats = respond.has_feature(FEATURE_FORMATS) && self.expects_formats_behind_relay();
        let (task, is_versioned) = match read_task::<V>(&head, payload, takes_formats) {
            Ok(read) => read,
            Err(error) => {
                self.node.telemetry.requests_unreadable.increment();
                return refuse(respond, format!("the request cannot be read: {error}"));
            }
        };
        let RequestHead { partition, role, ownership, complete_only, sync, .. } = head;
        let is_amended = !respond.has_feature(FEATURE_SINGLE_UPDATES) && self.amend_answer.get().is_some();
        let sink = RemoteSink { respond: Mutex::new(Some(respond)), is_versioned };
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

/// The task, and whether its sender has other formats.
fn read_task<V: Vnode>(
    head: &RequestHead,
    payload: &[u8],
    takes_formats: bool,
) -> Result<(Task<V>, bool), String> {
    let (theirs, version, body) = split_formats(head.payload_version, payload, takes_formats)?;
    let differs =
        formats_differ::<V::Command, V::Reply, V::Item>(theirs, matches!(head.kind, TaskKind::Run))?;

    let task = match head.kind {
        TaskKind::Read => Task::Read(read_value(version, body)?),
        TaskKind::Run => Task::Run(read_value(version, body)?),
        TaskKind::Merge => Task::Merge(read_value(version, body)?),
    };
    Ok((task, differs))
}

fn read_value<T: Wire>(version: u16, body: &[u8]) -> Result<T, String> {
    versioned::decode_body(version, body).map_err(|error| versioned::explain::<T>(&error))
}

/// The formats of a sender, unless it is of an earlier release. Then the version and the bytes of what it asks.
#[inline]
fn split_formats(
    version: u16,
    payload: &[u8],
    takes_formats: bool,
) -> Result<(Option<Formats>, u16, &[u8]), String> {
    if version != WITH_FORMATS {
        return Ok(((takes_formats && version == 1).then_some(Formats::FIRST), version, payload));
    }

    let (formats, length) = codec::decode_front(payload).map_err(|error| error.to_string())?;
    let (version, body) = payload[length..].split_first_chunk().ok_or("it ends after its formats")?;
    Ok((Some(formats), u16::from_be_bytes(*version), body))
}

/// Whether the reply needs versions. The error says why the sender would not understand it.
#[inline]
fn formats_differ<Q: Wire, R: Wire, I: Wire>(
    theirs: Option<Formats>,
    sends_items: bool,
) -> Result<bool, String> {
    let ours = const { Formats::of::<Q, R, I>() };
    match theirs {
        Some(theirs) if theirs == ours => Ok(false),
        Some(theirs) => theirs.check_peer::<Q, R, I>(sends_items).map(|()| true),
        None => ours.check_unnamed().map(|()| false),
    }
}
