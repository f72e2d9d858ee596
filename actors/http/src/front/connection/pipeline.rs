//! Lets pipelined requests overlap. The HTTP library runs one request of a connection at a time. So of a group of
//! requests that have arrived together, it only gets the last one. The others are run beside that one, and their
//! answers are written before its answer.
//!
//! A group has only requests whose path names a key, see `Module::pipelined` in `ringwork-server`. Requests for one
//! key run in their order. Any other request runs alone, after all earlier ones are answered.

use super::Exchange;
use super::head::{self, Simple};
use crate::front::AppState;
use crate::front::length::sized_bytes;
use crate::front::overlap::{Backlog, ends_group};
use crate::front::plain::PlainRoutes;
use actix_http::h1::{Codec, Message};
use actix_http::{
    ConnectionType, HttpMessage, Method, Request, RequestHead, Response, ResponseHead, ServiceConfig,
    StatusCode, Version,
};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::CONTENT_LENGTH;
use actix_web::web;
use bytes::BytesMut;
use futures_util::FutureExt;
use ringwork_cluster::request::in_key_order;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use tokio::task::JoinHandle;
use tokio_util::codec::{Decoder, Encoder};

/// No further answer is encoded while this many bytes wait for the client.
pub(super) const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// What the library reserves for the head of an answer.
const USUAL_HEAD_BYTES: usize = 400;

/// The number of the module's function that has found a key, and the key.
pub(super) type Key = (usize, Vec<u8>);

/// What the connections of one thread share.
pub(crate) struct Pipelines {
    pub(crate) state: web::Data<AppState>,
    pub(crate) config: ServiceConfig,
    pub(crate) plain: Vec<Arc<dyn PlainRoutes>>,
}

/// Requests that run together with the next one that the library gets.
pub(crate) struct Group {
    earlier: Vec<(Key, Request)>,
    last_key: Key,
    codec: Codec,
}

impl Pipelines {
    /// Reads the request with which the bytes begin, if it may overlap.
    pub(super) fn read(&self, bytes: &[u8]) -> Simple<Key> {
        head::read_simple(bytes, |path| self.key_of(path))
    }

    /// The key in a path, if requests for it may overlap with others.
    pub(super) fn key_of(&self, path: &str) -> Option<Key> {
        let mut functions = self.state.modules.keys_of_paths.iter().enumerate();
        functions.find_map(|(number, key_of)| Some((number, key_of(path)?)))
    }

    /// An encoder of answers that keep the connection open. The library takes that from the last request that it read.
    pub(super) fn codec(&self) -> Codec {
        let mut codec = Codec::new(self.config.clone());
        let _ = codec.decode(&mut BytesMut::from("GET / HTTP/1.1\r\nhost: n\r\n\r\n"));
        codec
    }

    /// Adds the requests that follow the first one of the bytes, as far as they may run with it. Returns the last one,
    /// where it lies in the bytes, and the others if there are any.
    pub(super) fn group_from(
        &self,
        (key, request, length): (Key, Request, usize),
        exchange: &Exchange,
        bytes: &[u8],
    ) -> (Request, Range<usize>, Option<Group>) {
        let (mut earlier, mut last, mut place) = (Vec::new(), (key, request), 0..length);
        while place.end < bytes.len()
            && earlier.len() + 1 < exchange.overlap.get().requests_max(&self.state.door)
            && let Simple::Whole(key, request, length) = self.read(&bytes[place.end..])
        {
            let group = earlier.iter().chain([&last]).map(|(key, request)| (key, is_bare_read(request)));
            if ends_group(group, (&key, is_bare_read(&request))) {
                break;
            }

            earlier.push(std::mem::replace(&mut last, (key, request)));
            place = place.end..place.end + length;
        }

        let (last_key, last) = last;
        (last, place, (!earlier.is_empty()).then(|| Group { earlier, last_key, codec: self.codec() }))
    }

    /// Finds a group at the start of the bytes. Also returns the length of its requests without the last one.
    pub(super) fn group(&self, exchange: &Exchange, bytes: &[u8]) -> Option<(Group, usize)> {
        let Simple::Whole(key, request, length) = self.read(bytes) else { return None };
        let (_, place, group) = self.group_from((key, request, length), exchange, bytes);
        Some((group?, place.start))
    }
}

/// Whether a request is a read that has nothing but its head.
fn is_bare_read(request: &Request) -> bool {
    request.method() == Method::GET && request.headers().get(CONTENT_LENGTH).is_none_or(|bytes| bytes == "0")
}

/// Runs a group with its last request, and returns the answer to that. `call` must do nothing until it is polled.
pub(crate) fn run<F>(
    exchange: Rc<Exchange>,
    Group { earlier: mut requests, last_key, mut codec }: Group,
    last: Request,
    call: impl Fn(Request) -> F + 'static,
) -> Pin<Box<dyn Future<Output = Response<BoxBody>>>>
where
    F: Future<Output = Result<Response<BoxBody>, Response<BoxBody>>> + 'static,
{
    let underway = exchange.clone().begin(None);
    for (_, request) in &mut requests {
        request.head_mut().peer_addr = last.peer_addr();
        request.extensions_mut().insert(exchange.clone());
    }
    requests.push((last_key, last));

    // In place of an answer that the backlog has not kept, a call returns the head of its request.
    let backlog = Backlog::default();
    let calls = requests.into_iter().map(|(key, request)| {
        let head = is_bare_read(&request).then(|| Box::new(request.head().clone()));
        let backlog = backlog.clone();
        let keep = move |result: Result<_, _>| {
            let response: Response<BoxBody> = result.unwrap_or_else(|error| error);
            let is_kept = backlog.keeps(sized_bytes(response.body()), head.is_some());
            head.filter(|_| !is_kept).map_or(Ok(response), Err)
        };
        (key, call(request).map(keep))
    });

    // Each is a task of its own, so that it goes on while the client does not read.
    let mut running: Vec<_> = in_key_order(Vec::from_iter(calls)).map(actix_rt::spawn).collect();

    Box::pin(async move {
        let (_underway, last) = (underway, running.pop());
        let answer = async |task: JoinHandle<Result<_, Box<RequestHead>>>| match task.await {
            Ok(Ok(response)) => response,
            Ok(Err(head)) => {
                let mut request = Request::new();
                *request.head_mut() = *head;
                request.extensions_mut().insert(exchange.clone());
                call(request).await.unwrap_or_else(|error| error)
            }
            Err(_) => Response::internal_server_error(),
        };

        // The later requests have begun, so the connection can close only after their answers.
        let (mut must_close, mut answer_bytes) = (false, 0);
        for task in running {
            let mut response = answer(task).await;
            // The library reuses heads, and leaves the version of an earlier answer in them.
            response.head_mut().version = Version::HTTP_11;
            if !response.keep_alive() {
                // Only a new head is without the flag. A client would take this answer for the last one.
                let closing = std::mem::replace(response.head_mut(), ResponseHead::new(StatusCode::OK));
                (response.head_mut().status, response.head_mut().headers) = (closing.status, closing.headers);
                must_close = true;
            }
            match exchange.write_answer(&mut codec, response).await {
                Ok(bytes) => answer_bytes += bytes,
                Err(_) => {
                    exchange.is_broken.set(true);
                    break;
                }
            }
        }

        let Some(last) = last else { return Response::internal_server_error() };
        let mut response = answer(last).await;
        if must_close {
            response.head_mut().set_connection_type(ConnectionType::Close);
        }
        answer_bytes += sized_bytes(response.body());
        exchange.overlap.set(exchange.overlap.get().after(answer_bytes));
        response
    })
}

impl Exchange {
    /// Adds an answer to the output, as fast as the client reads it. Returns the size of its body.
    pub(super) async fn write_answer(
        &self,
        codec: &mut Codec,
        response: Response<BoxBody>,
    ) -> io::Result<usize> {
        let (head, mut body) = response.into_parts();
        if let BodySize::Sized(bytes) = body.size() {
            self.output.borrow_mut().reserve(USUAL_HEAD_BYTES + OUTPUT_BYTES_MAX.min(bytes as usize));
        }
        codec.encode(Message::Item((head, body.size())), &mut self.output.borrow_mut())?;

        let mut body_bytes = 0;
        loop {
            let next = poll_fn(|context| {
                if self.output.borrow().len() >= OUTPUT_BYTES_MAX {
                    self.writer.set(Some(context.waker().clone()));
                    return Poll::Pending;
                }
                Pin::new(&mut body).poll_next(context)
            });
            match next.await.transpose().map_err(|error| io::Error::other(error.to_string()))? {
                Some(piece) if piece.is_empty() => {}
                Some(piece) => {
                    body_bytes += piece.len();
                    codec.encode(Message::Chunk(Some(piece)), &mut self.output.borrow_mut())?;
                }
                None => {
                    return codec
                        .encode(Message::Chunk(None), &mut self.output.borrow_mut())
                        .map(|()| body_bytes);
                }
            }
        }
    }
}
