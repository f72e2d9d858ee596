//! Encoding of requests for a page of a listing from a vnode on another node. This module decides the layout, and
//! refuses requests for more than a page.

use super::{
    WITH_FORMATS, formats_differ, read_value, unreadable, with_version, with_versions, without_versions,
};
use crate::partition::messages::{Asked, PageAsk, ReplyTo, Request, Sink, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::internal::Formats;
use ringwork_core::internal::features::FEATURE_FORMATS;
use ringwork_core::internal::versioned;
use ringwork_core::module::page::{Page, PageBounds};
use ringwork_core::module::question::Question;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, codec};
use ringwork_net::families::{self, VERSION};
use ringwork_net::{Channel, Responder};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

type RowOf<V> = <<V as Vnode>::Question as Question<V>>::Row;

/// Follows the question if the page will be compared with those of other replicas.
const COMPARED: &[u8] = &[1];
/// Follows it if only the sum of the rows is needed.
const SUMMED: &[u8] = &[2];

const fn formats_of<V: Vnode>() -> Formats {
    Formats::of::<V::Question, RowOf<V>, V::Item>()
}

/// The head of the request. The encoded question follows. A question with formats follows as a block, with these.
#[derive(Serialize, Deserialize)]
pub struct PageHead {
    /// The name of the service that is listed.
    pub service: String,
    question_version: u16,
    row_version: u16,
    partition: Partition,
    ownership: Ownership,
    bounds: PageBounds,
}

/// The encoded form of the reply.
#[derive(Serialize, Deserialize)]
enum PageReply<R> {
    Page(Page<R>),
    Moved(Ownership),
    Refused(Refusal),
    Failed(String),
    /// For a node with other formats. Each row begins with its version.
    Versioned(Page<Blob>),
}

/// Decodes the head of a request for a page. The rest is for the service named in it.
pub fn decode_page_head(bytes: &[u8]) -> Result<(PageHead, &[u8]), WireError> {
    let (head, length) = codec::decode_front(bytes)?;
    Ok((head, bytes.get(length..).unwrap_or_default()))
}

/// Replies that there is no page.
pub fn refuse_page(respond: Responder, why: impl Into<String>) {
    let response: PageReply<()> = PageReply::Refused(Refusal::Unavailable(why.into()));
    let _ = respond.reply(VERSION, |out| codec::encode_into(&response, out));
}

fn decode_page<V: Vnode>(bytes: &[u8]) -> VnodeAnswer<V> {
    match codec::decode::<PageReply<RowOf<V>>>(bytes) {
        Ok(PageReply::Page(page)) => VnodeAnswer::Page(page),
        Ok(PageReply::Moved(ownership)) => VnodeAnswer::Moved(ownership),
        Ok(PageReply::Refused(refusal)) => VnodeAnswer::Refused(refusal),
        Ok(PageReply::Failed(why)) => VnodeAnswer::Failed(why),
        Ok(PageReply::Versioned(Page { rows, through })) => {
            without_versions(&rows).map_or_else(unreadable, |rows| VnodeAnswer::Page(Page { rows, through }))
        }
        Err(error) => unreadable(error.to_string()),
    }
}

/// Sends the page over the connection that the request came from.
struct PageSink {
    respond: Mutex<Option<Responder>>,
    /// The sender has other formats.
    is_versioned: bool,
}

impl<V: Vnode> Sink<V> for PageSink {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let Some(respond) = locked(&self.respond).take() else { return };
        let response: PageReply<RowOf<V>> = match answer {
            VnodeAnswer::Page(Page { rows, through }) if self.is_versioned => match with_versions(&rows) {
                Ok(rows) => PageReply::Versioned(Page { rows, through }),
                Err(error) => PageReply::Failed(error.to_string()),
            },
            VnodeAnswer::Page(page) => PageReply::Page(page),
            VnodeAnswer::Moved(ownership) => PageReply::Moved(ownership),
            VnodeAnswer::Refused(refusal) => PageReply::Refused(refusal),
            VnodeAnswer::Failed(why) => PageReply::Failed(why),
            _ => PageReply::Failed("the vnode answered something else".to_owned()),
        };
        // If the connection is full or closed, no reply is sent. The other node waits no longer than a page may take,
        // and then asks another replica.
        let _ = respond.reply(VERSION, |out| codec::encode_into(&response, out));
    }
}

impl<V: Vnode> ServiceCore<V> {
    /// Asks a vnode, on this node or on another one, for a page. The vnode refuses if its replica is not complete. A
    /// reply is always given.
    pub(crate) fn ask_page(
        self: &Arc<Self>,
        entry: &PreflistEntry,
        ask: PageAsk<V>,
        reply: ReplyTo<V>,
        deadline: Moment,
    ) {
        if entry.node == self.node.id {
            return self.post_page(entry.partition, entry.possession, ask, reply, deadline);
        }

        let connected = |network: &&ringwork_net::Network| network.is_connected(entry.node, Channel::Request);
        let started = self.node.network();
        let Some(network) = started.as_ref().filter(connected) else {
            let why = format!("there is no connection to node {}", self.node.name_of(entry.node));
            return reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
        };

        let takes_formats = network.has_feature(entry.node, Channel::Request, FEATURE_FORMATS);
        if !takes_formats && let Err(why) = formats_of::<V>().check_unnamed() {
            return reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
        }

        let names_formats = takes_formats && !formats_of::<V>().is_first();
        let head = PageHead {
            service: V::SERVICE.to_owned(),
            question_version: if names_formats { WITH_FORMATS } else { V::Question::VERSION },
            row_version: RowOf::<V>::VERSION,
            partition: entry.partition,
            ownership: entry.possession,
            bounds: ask.bounds,
        };
        let question = ask.question;
        let suffix = match () {
            () if reply.is_compared => COMPARED,
            // An earlier release sends the rows, and they are summed here.
            () if reply.is_summed && takes_formats => SUMMED,
            () => &[],
        };

        // If the request cannot be sent, it is dropped with its reply handle, which then gives this reason.
        let reply = reply.or_if_dropped(Refusal::Overloaded);
        let _ = network.request(
            entry.node,
            Channel::Request,
            families::COVERAGE,
            VERSION,
            deadline.saturating_sub(self.node.clock.moment()),
            |out| {
                codec::encode_into(&head, out)?;
                if names_formats {
                    codec::encode_into(&(formats_of::<V>(), with_version(&question)?), out)?;
                } else {
                    codec::encode_into(&question, out)?;
                }
                out.extend(suffix);
                Ok(())
            },
            move |answer| match answer {
                Ok(incoming) => reply.answer(decode_page(&incoming.body)),
                Err(error) => reply.answer(VnodeAnswer::Failed(error.to_string())),
            },
        );
    }

    fn post_page(
        self: &Arc<Self>,
        partition: Partition,
        ownership: Ownership,
        ask: PageAsk<V>,
        reply: ReplyTo<V>,
        deadline: Moment,
    ) {
        let complete_only = !planted(Mutant::ListIncomplete);
        let asked = Asked { role: Role::Primary, possession: ownership, complete_only };
        self.post(partition, Request { asked, task: Task::Page(ask), reply, deadline, sync: false });
    }

    /// Serves a page to another node.
    pub fn serve_page(
        self: &Arc<Self>,
        head: PageHead,
        payload: &[u8],
        deadline: Moment,
        respond: Responder,
    ) {
        let takes_formats = respond.has_feature(FEATURE_FORMATS);
        let (question, is_versioned, suffix) = match read_question::<V>(&head, payload, takes_formats) {
            Ok(read) => read,
            Err(why) => {
                self.node.telemetry.requests_unreadable.increment();
                return refuse_page(respond, format!("the request for a page cannot be read: {why}"));
            }
        };
        let mut reply =
            ReplyTo::new(Arc::new(PageSink { respond: Mutex::new(Some(respond)), is_versioned }), 0);
        reply.is_compared = suffix == COMPARED;
        reply.is_summed = suffix == SUMMED;
        let ask = PageAsk { question, bounds: head.bounds };
        self.post_page(head.partition, head.ownership, ask, reply, deadline);
    }
}

/// The question, whether its sender has other formats, and what follows it.
fn read_question<'a, V: Vnode>(
    head: &PageHead,
    payload: &'a [u8],
    takes_formats: bool,
) -> Result<(V::Question, bool, &'a [u8]), String> {
    head.bounds.check().map_err(|error| error.to_string())?;
    let differs = |theirs| formats_differ::<V::Question, RowOf<V>, V::Item>(theirs, false);

    let (question, is_versioned, length) = if head.question_version == WITH_FORMATS {
        let ((theirs, question), length): ((_, Blob), _) =
            codec::decode_front(payload).map_err(|error| error.to_string())?;
        (versioned::decode(&question)?, differs(Some(theirs))?, length)
    } else if takes_formats && !formats_of::<V>().is_first() {
        // The question may have an earlier version, so its length is not known. Only a suffix can follow it.
        let is_versioned = differs(Some(Formats::FIRST))?;
        let read = |length| read_value(head.question_version, &payload[..length]).map(|it| (it, length));
        let (question, length) = read(payload.len()).or_else(|_| read(payload.len().saturating_sub(1)))?;
        (question, is_versioned, length)
    } else {
        let known = [(head.question_version, V::Question::VERSION), (head.row_version, RowOf::<V>::VERSION)];
        if let Some((other, _)) = known.into_iter().find(|(theirs, ours)| theirs != ours) {
            return Err(WireError::Version(other).to_string());
        }
        let (question, length) = codec::decode_front(payload).map_err(|error| error.to_string())?;
        (question, differs(None)?, length)
    };

    match &payload[length..] {
        suffix @ ([] | COMPARED | SUMMED) => Ok((question, is_versioned, suffix)),
        _ => Err(WireError::Length { expected: length, found: payload.len() }.to_string()),
    }
}
