//! An adapter between a client's socket and the HTTP library. It passes on one request at a time, each after the
//! previous response is written. `requests` finds request boundaries, `head` parses and validates heads, and
//! `pipeline` lets requests overlap. `direct` serves the usual requests without the library.
//!
//! This works around three problems of the library. It reads ahead, and then formats a response for the version, method
//! and keep-alive mode of the last request read. It silently closes the connection after a request that offers a
//! protocol upgrade, which some clients and proxies always do. And it answers malformed requests with a bare status. So
//! the adapter also removes upgrade offers, and replaces a malformed request with a placeholder that [`super::admit`]
//! refuses with an explanation.

mod client_stream;
mod direct;
pub(super) mod handover;
mod head;
mod http2;
pub(super) mod pipeline;
mod requests;

use super::admission::Sending;
use super::listener::CLOSE_WITHIN;
use super::overlap::Overlap;
use super::problem::Problem;
use actix_http::Protocol;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::web::Bytes;
use actix_web::{HttpMessage, HttpRequest};
use bytes::{Buf, BytesMut};
pub(crate) use client_stream::{Client, ClientStream};
pub(super) use direct::Next;
pub(super) use head::http2_refused;
use pipeline::{Group, OUTPUT_BYTES_MAX, Pipelines};
use requests::Requests;
use ringwork_net::certificates::Certificates;
use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Sleep;

/// The maximum bytes of pipelined requests to buffer while one is in flight.
const HELD_BYTES_MAX: usize = head::HEAD_BYTES_MAX;

/// A client's connection as the HTTP library sees it.
pub(crate) struct Connection<Io> {
    io: Io,
    requests: Requests,
    /// Bytes received but held back.
    buffered: BytesMut,
    /// Bytes to pass to the library next.
    ready: BytesMut,
    /// The client has closed its side of the connection.
    ended: bool,
    exchange: Rc<Exchange>,
    /// Set if the client speaks HTTP/2. Then all bytes are passed on as they come.
    frames: Option<http2::Frames>,
    /// With HTTP/2: whether the last poll has read something.
    has_read: bool,
    pipelines: Option<Rc<Pipelines>>,
    /// Set once the node has closed its side: the end of the wait for the client to do the same.
    closing: Option<Pin<Box<Sleep>>>,
    /// Wakes an idle connection when the node stops.
    dismissal: Option<Pin<Box<OwnedNotified>>>,
}

/// State shared between the connection and its current request.
#[derive(Default)]
pub(crate) struct Exchange {
    answered: Cell<bool>,
    /// The library may have bytes of an answer that it has not written. A group's answers would overtake them.
    has_unwritten: Cell<bool>,
    /// The number of requests in flight.
    open: Cell<usize>,
    /// The task to wake when the response is written.
    reader: Cell<Option<Waker>>,
    unreadable: Cell<Option<Problem>>,
    /// Set while the response is written but not yet flushed.
    unflushed: Cell<Option<Sending>>,
    client: Rc<Client>,
    /// The requests that run together with the one that the library has got last.
    group: Cell<Option<Box<Group>>>,
    overlap: Cell<Overlap>,
    /// Their answers, which precede what the library writes.
    output: RefCell<BytesMut>,
    /// The task to wake when the output is written.
    writer: Cell<Option<Waker>>,
    /// One of these answers has broken off, so no later one can be written.
    is_broken: Cell<bool>,
    /// The client has closed its side of the connection.
    is_ended: Cell<bool>,
    /// The task to wake then.
    follower: Cell<Option<Waker>>,
    /// Who goes on with the connection in another protocol.
    successor: Cell<Option<handover::Successor>>,
}

impl Exchange {
    pub(super) fn of(request: &HttpRequest) -> Option<Rc<Self>> {
        request.conn_data::<Rc<Self>>().cloned().or_else(|| request.extensions().get().cloned())
    }

    /// Whether the connection has read a request to its end before passing it on. It does so with all that it parses
    /// itself, and only those have their exchange as an extension.
    pub(super) fn has_whole_body(request: &HttpRequest) -> bool {
        request.extensions().contains::<Rc<Self>>()
    }

    /// Completes when the client has closed its side of the connection.
    pub(super) async fn until_ended(&self) {
        std::future::poll_fn(|context| {
            self.follower.set(Some(context.waker().clone()));
            if self.is_ended.get() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// What is known of the client.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Takes the requests that run together with the current one.
    pub(super) fn group(&self) -> Option<Box<Group>> {
        self.group.take()
    }

    /// Takes the parse error, if the current request is the placeholder for a malformed one.
    pub(super) fn unreadable(&self) -> Option<Problem> {
        self.unreadable.take()
    }

    /// Marks a request as in flight until the returned guard is dropped.
    pub(super) fn begin(self: Rc<Self>, sending: Option<Sending>) -> Underway {
        self.open.set(self.open.get() + 1);
        Underway { exchange: self, sending }
    }
}

/// A request whose answer is not written yet.
pub(super) struct Underway {
    exchange: Rc<Exchange>,
    sending: Option<Sending>,
}

impl Drop for Underway {
    fn drop(&mut self) {
        self.exchange.unflushed.set(self.sending.take());
        self.exchange.open.set(self.exchange.open.get() - 1);
        if self.exchange.open.get() > 0 {
            return;
        }

        self.exchange.answered.set(true);
        self.exchange.has_unwritten.set(true);
        if let Some(reader) = self.exchange.reader.take() {
            reader.wake();
        }
    }
}

impl Connection<ClientStream> {
    /// Wraps an accepted socket. It is encrypted if the client starts TLS and the node has certificates.
    pub(super) async fn accepted(
        stream: TcpStream,
        certificates: Option<Arc<Certificates>>,
        is_at_operators_address: bool,
        pipelines: Option<Rc<Pipelines>>,
    ) -> Self {
        let client = Client::of(&stream, is_at_operators_address);
        let frames = http2::is_spoken(&stream).await.then(http2::Frames::new);
        let stream = ClientStream::new(stream, certificates, client.clone());
        let exchange = Rc::new(Exchange { client, ..Exchange::default() });
        Self { exchange, frames, pipelines, ..Self::new(stream) }
    }
}

impl<Io> Connection<Io> {
    fn new(io: Io) -> Self {
        Self {
            io,
            requests: Requests::default(),
            buffered: BytesMut::new(),
            ready: BytesMut::new(),
            ended: false,
            exchange: Rc::default(),
            frames: None,
            has_read: false,
            pipelines: None,
            closing: None,
            dismissal: None,
        }
    }

    /// Wraps a stream that has HTTP/1 without encryption.
    pub(super) fn plain(io: Io, pipelines: Rc<Pipelines>) -> Self {
        Self { pipelines: Some(pipelines), ..Self::new(io) }
    }

    pub(super) fn protocol(&self) -> Protocol {
        if self.frames.is_some() { Protocol::Http2 } else { Protocol::Http1 }
    }

    /// The connection data that requests can access.
    pub(super) fn exchange(&self) -> Rc<Exchange> {
        self.exchange.clone()
    }

    /// A read of no bytes is the end.
    fn note_read(&mut self, bytes: &[u8]) {
        self.ended = bytes.is_empty();
        if self.ended {
            self.exchange.is_ended.set(true);
            self.exchange.follower.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Moves the buffered bytes that may be passed on to `ready`.
    fn release(&mut self) {
        if self.exchange.answered.take() {
            self.requests.answered();
        }
        if self.buffered.is_empty() {
            return;
        }

        let may_group = self.requests.is_before_request() && !self.exchange.has_unwritten.get();
        let pipelines = self.pipelines.as_ref().filter(|_| may_group);
        if let Some((group, bytes)) = pipelines.and_then(|all| all.group(&self.exchange, &self.buffered)) {
            self.buffered.advance(bytes);
            self.exchange.group.set(Some(Box::new(group)));
        }

        let sorted = self.requests.sort(&self.buffered, self.ended);
        let mut buffered = self.buffered.split_to(sorted.taken);
        buffered.truncate(sorted.unchanged);
        self.ready = buffered;
        self.ready.extend_from_slice(&sorted.instead);
        if sorted.unreadable.is_some() {
            self.exchange.unreadable.set(sorted.unreadable);
        }
        if self.buffered.is_empty() {
            self.buffered = BytesMut::new();
        }
    }

    /// Whether a connection that waits for its next request should end, because that would be refused.
    fn is_dismissed(&mut self, context: &mut Context<'_>) -> bool {
        let Some(pipelines) = &self.pipelines else { return false };
        let draining = &pipelines.state.core.modules.draining;

        // One task serves the connection, so the first poll is enough to wake it. Further ones would take a lock.
        let is_due = self.dismissal.is_none() || draining.closes_connections();
        is_due
            && self
                .dismissal
                .get_or_insert_with(|| Box::pin(draining.dismissal()))
                .as_mut()
                .poll(context)
                .is_ready()
    }

    /// If bytes are held back, arranges to wake this task when the response is written.
    fn wait(&self, context: &Context<'_>) {
        if !self.buffered.is_empty() {
            self.exchange.reader.set(Some(context.waker().clone()));
        }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Connection<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(frames) = &mut this.frames {
            if this.exchange.open.get() > http2::REQUESTS_MAX {
                return Poll::Ready(Err(io::Error::other("the connection has too many open requests")));
            }

            // Let the requests that were read begin, so that they are counted.
            this.has_read = !this.has_read;
            if !this.has_read {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            let before = into.filled().len();
            let read = Pin::new(&mut this.io).poll_read(context, into);
            this.has_read = read.is_ready();
            return read.map(|read| read.and_then(|()| frames.follow(&into.filled()[before..])));
        }

        loop {
            if this.ready.is_empty() {
                this.release();
            }
            if !this.ready.is_empty() {
                let bytes = this.ready.split_to(this.ready.len().min(into.remaining()));
                into.put_slice(&bytes);
                if this.ready.is_empty() {
                    // Free the buffer, because most connections are idle.
                    this.ready = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            }

            if this.ended && this.buffered.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if this.ended || this.buffered.len() >= HELD_BYTES_MAX {
                this.wait(context);
                return Poll::Pending;
            }

            let before = into.filled().len();
            match Pin::new(&mut this.io).poll_read(context, into) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    let is_idle = this.buffered.is_empty() && this.requests.is_before_request();
                    if is_idle && this.exchange.open.get() == 0 && this.is_dismissed(context) {
                        this.note_read(&[]);
                        return Poll::Ready(Ok(()));
                    }
                    this.wait(context);
                    return Poll::Pending;
                }
            }

            let new = &into.filled()[before..];
            this.note_read(new);
            // Fast path: a single complete request or a part of a body needs no copy.
            let passed = if this.buffered.is_empty() { this.requests.pass_single(new) } else { 0 };
            this.buffered.extend_from_slice(&new[passed..]);
            into.set_filled(before + passed);
            if passed > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<Io: AsyncWrite + Unpin> Connection<Io> {
    /// Writes the answers of a group.
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.exchange.output.borrow_mut();
        while !output.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written < output.len() => output.advance(written),
                _ => {
                    *output = BytesMut::new();
                    self.exchange.writer.take().into_iter().for_each(Waker::wake);
                }
            }
        }
        Poll::Ready(if self.exchange.is_broken.get() {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(())
        })
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Connection<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // The last answer of a group goes out with the others.
        let waiting = self.exchange.output.borrow().len();
        if waiting > 0 && waiting + bytes.len() <= OUTPUT_BYTES_MAX && !self.exchange.is_broken.get() {
            self.exchange.output.borrow_mut().extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }

        ready!(self.poll_output(context))?;
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The library flushes when it has written all that it has.
        self.exchange.has_unwritten.set(false);
        ready!(self.poll_output(context))?;

        let flushed = Pin::new(&mut self.io).poll_flush(context);
        if flushed.is_ready() {
            self.exchange.unflushed.take();
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.closing.is_none() {
            ready!(this.poll_output(context))?;
            ready!(Pin::new(&mut this.io).poll_shutdown(context))?;
        }
        if this.buffered.is_empty() || this.ended {
            return Poll::Ready(Ok(()));
        }

        // Closing with requests unread would reset the connection, and the client would lose earlier answers.
        let closing = this.closing.get_or_insert_with(|| Box::pin(tokio::time::sleep(CLOSE_WITHIN)));
        let mut discarded = [0; 4096];
        while closing.as_mut().poll(context).is_pending() {
            let mut into = ReadBuf::new(&mut discarded);
            if ready!(Pin::new(&mut this.io).poll_read(context, &mut into)).is_err()
                || into.filled().is_empty()
            {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Reads requests that come in pieces of this size, each answered at once. For fuzzing.
pub fn read_requests_in_pieces(bytes: &[u8], piece: usize) {
    let (mut requests, mut waiting) = (Requests::default(), Vec::new());
    for piece in bytes.chunks(piece.max(1)) {
        waiting.extend_from_slice(piece);
        loop {
            let sorted = requests.sort(&waiting, false);
            if sorted.taken == 0 {
                break;
            }
            waiting.drain(..sorted.taken);
            requests.answered();
        }
    }
    let _ = requests.sort(&waiting, true);
}

/// A response body, and a value that is dropped with it.
struct Held<T> {
    body: BoxBody,
    _held: T,
}

/// A response body that fails when `end` completes.
struct Cut {
    body: BoxBody,
    end: Pin<Box<dyn Future<Output = ()>>>,
}

/// Aborts `body` with an error when `end` completes, so that the client cannot mistake it for a complete response.
pub(super) fn cut_off_after(body: BoxBody, end: impl Future<Output = ()> + 'static) -> BoxBody {
    BoxBody::new(Cut { body, end: Box::pin(end) })
}

impl MessageBody for Cut {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        if self.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err("the login is no longer authorized for this request".into())));
        }
        Pin::new(&mut self.body).poll_next(cx)
    }
}

/// Keeps `held` alive until `body` is written.
pub(super) fn hold_until_written(body: BoxBody, held: impl Unpin + 'static) -> BoxBody {
    BoxBody::new(Held { body, _held: held })
}

impl<T: Unpin> MessageBody for Held<T> {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

/// The body of a HEAD response: it reports the size of the GET response but has no content.
pub(super) struct OnlySize(pub(super) BodySize);

impl MessageBody for OnlySize {
    type Error = std::convert::Infallible;

    fn size(&self) -> BodySize {
        self.0
    }

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Poll::Ready(None)
    }
}

#[cfg(test)]
mod tests;
