//! The bytes of one WebSocket, for both protocols of entities. Nothing is read from a client while much waits for it.

mod broadcast;
mod reader;
mod window;

pub use reader::{ENVELOPE_BYTES, FRAGMENTS_MAX, Incoming, Reader, wrong};

use crate::front::{Problem, RawStream, take_connection};
use actix_http::ws::{self, CloseReason, OpCode, Parser};
use actix_web::HttpRequest;
use actix_web::http::header::SEC_WEBSOCKET_KEY;
use broadcast::SharedStream;
use bytes::{Buf, BytesMut};
use futures_util::future::LocalBoxFuture;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::Spawner;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::Notify;
use window::Window;

const READ_BYTES: usize = 8 * 1024;
/// Beyond this, subscriptions pause.
const PAUSE_AT_BYTES: usize = 64 * 1024;
/// Beyond this, nothing is read, and large replies are dropped.
pub const UNSENT_BYTES_MAX: usize = 1024 * 1024;
/// A page sees only whole messages. With one for each so many bytes, it can tell a slow network from a dead one.
pub const PART_BYTES: usize = 16 * 1024;
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// Whether the same message may succeed later, or at another node.
pub fn is_temporary(problem: &Problem) -> bool {
    matches!(problem.status().as_u16(), 429 | 503 | 504)
        && !["too-many-keys", "quarantined"].contains(&problem.code())
}

/// What waits for the client.
#[derive(Default)]
pub struct Output {
    unsent: RefCell<BytesMut>,
    drained: Notify,
    /// Many other sockets get the last message, too.
    pub is_broadcast: Cell<bool>,
    /// The client has sent `hello`. So it joins a message from parts, and answers pings at once.
    pub is_greeted: Cell<bool>,
    window: Window,
}

impl Output {
    pub fn is_busy(&self) -> bool {
        self.unsent.borrow().len() >= PAUSE_AT_BYTES || self.window.is_closed()
    }

    fn resume_subscriptions(&self) {
        if !self.is_busy() {
            self.drained.notify_waiters();
        }
    }

    /// Takes the position in a pong. Returns false if no ping up to it was unanswered.
    pub fn acknowledge(&self, position: u64) -> bool {
        let is_new = self.window.acknowledge(position);
        self.resume_subscriptions();
        is_new
    }

    pub async fn until_drained(&self) {
        if self.is_busy() {
            self.drained.notified().await;
        }
    }

    pub fn is_full(&self) -> bool {
        self.unsent.borrow().len() >= UNSENT_BYTES_MAX
    }

    pub fn frame(&self, code: OpCode, content: &[u8]) {
        Parser::write_message(&mut self.unsent.borrow_mut(), content, code, true, false);
    }

    /// A message with an id, and with further fields that are JSON already.
    pub fn send(&self, id: u64, fields: &[&[u8]]) {
        let mut text = Vec::with_capacity(32 + fields.iter().map(|part| part.len()).sum::<usize>());
        let _ = write!(text, r#"{{"id":{id},"#);
        fields.iter().for_each(|part| text.extend_from_slice(part));
        text.push(b'}');
        self.text(&text);
    }

    fn text(&self, text: &[u8]) {
        if !self.is_greeted.get() {
            return self.frame(OpCode::Text, text);
        }

        self.text_in_parts(text);
        if let Some(position) = self.window.add(text.len()) {
            self.frame(OpCode::Ping, &position.to_be_bytes());
        }
    }

    /// Each part but the last one begins with `+`, and the last one with `=`.
    fn text_in_parts(&self, text: &[u8]) {
        let Some(Ok(mut rest)) = (text.len() > PART_BYTES).then(|| str::from_utf8(text)) else {
            return self.frame(OpCode::Text, text);
        };

        while !rest.is_empty() {
            let (part, later) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            let mark = if later.is_empty() { "=" } else { "+" };
            self.frame(OpCode::Text, [mark, part].concat().as_bytes());
            rest = later;
        }
    }

    pub fn heartbeat(&self) {
        self.frame(OpCode::Text, b"{}");
    }

    pub fn reply(&self, id: u64, json: &[u8]) {
        self.send(id, &[br#""reply":"#, json]);
    }

    /// Without an id, it is why the socket closes.
    pub fn problem(&self, id: Option<u64>, problem: &Problem) {
        let message =
            serde_json::json!({ "id": id, "problem": problem.to_json(), "retry": is_temporary(problem) });
        self.text(message.to_string().as_bytes());
    }
}

pub struct Transport {
    shared: Arc<Mutex<SharedStream>>,
    spawner: Spawner,
    pub reader: Reader,
    pub output: Rc<Output>,
    /// Set when bytes arrive, or the client takes bytes that had to wait.
    is_alive: bool,
    is_blocked: bool,
    /// What has arrived since the last heartbeat that confirms it; `None` in a protocol without heartbeats.
    pub unconfirmed_bytes: Option<usize>,
}

/// Checks the request for a WebSocket.
pub fn verify_handshake(request: &HttpRequest) -> Result<(), Problem> {
    ws::verify_handshake(request.head()).map_err(|error| {
        Problem::bad_request(
            "bad-header",
            format!("{error}; a proxy must pass on Upgrade, see docs/browsers.md"),
        )
    })
}

/// Turns the connection of a verified request into a WebSocket. It returns only if that is not possible.
pub async fn upgrade(
    request: &HttpRequest,
    body_bytes_max: usize,
    spawner: Spawner,
    serve: impl FnOnce(Transport) -> LocalBoxFuture<'static, ()> + 'static,
) -> Problem {
    let key = request.headers().get(SEC_WEBSOCKET_KEY).map(|key| key.as_bytes());
    let accept = ws::hash_key(key.unwrap_or_default());
    take_connection(request, move |stream| serve(Transport::accept(stream, &accept, body_bytes_max, spawner)))
        .await
}

impl Transport {
    fn accept(
        stream: Box<dyn RawStream + Send>,
        key: &[u8],
        body_bytes_max: usize,
        spawner: Spawner,
    ) -> Self {
        let head = b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n";
        let output = Rc::<Output>::default();
        output.unsent.borrow_mut().extend([head, &b"sec-websocket-accept: "[..], key, b"\r\n\r\n"].concat());
        Self {
            shared: SharedStream::new(stream),
            spawner,
            reader: Reader::new(body_bytes_max),
            output,
            is_alive: true,
            is_blocked: false,
            unconfirmed_bytes: None,
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (mut unsent, mut shared) = (self.output.unsent.borrow_mut(), locked(&self.shared));
        let is_broadcast = self.output.is_broadcast.take();
        if !shared.queued.is_empty() {
            shared.queued.extend_from_slice(&unsent);
            *unsent = std::mem::take(&mut shared.queued);
        } else if is_broadcast && !self.is_blocked && (1..PAUSE_AT_BYTES).contains(&unsent.len()) {
            shared.queued = std::mem::take(&mut unsent);
            drop(shared);
            broadcast::enqueue(&self.shared, context.waker(), &self.spawner);
            return Poll::Pending;
        }

        while !unsent.is_empty() {
            let was_blocked = std::mem::replace(&mut self.is_blocked, true);
            match ready!(Pin::new(&mut shared.stream).poll_write(context, &unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written < unsent.len() => unsent.advance(written),
                _ => {
                    *unsent = BytesMut::new();
                    if !self.output.window.is_closed() {
                        self.output.drained.notify_waiters();
                    }
                }
            }
            (shared.needs_flush, self.is_blocked) = (true, false);
            self.is_alive |= was_blocked;
        }

        if shared.needs_flush {
            ready!(Pin::new(&mut shared.stream).poll_flush(context))?;
            shared.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the output while it waits for the client's next frame.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<Incoming, Problem>> {
        // A client that has gone takes nothing more, but what it has sent before is still read.
        if let Poll::Ready(Err(_)) = self.poll_send(context) {
            self.output.unsent.take();
            self.output.resume_subscriptions();
        }

        while may_read && !self.output.is_full() {
            if let Some(incoming) = self.reader.next_message()? {
                self.is_alive = true;
                return Poll::Ready(Ok(incoming));
            }
            if !ready!(self.poll_read(context)) {
                return Poll::Ready(Ok(Incoming::Close));
            }
        }
        Poll::Pending
    }

    /// Returns false at the end of the connection.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        let result = ready!(Pin::new(&mut locked(&self.shared).stream).poll_read(context, &mut read));
        if result.is_err() || read.filled().is_empty() {
            return Poll::Ready(false);
        }
        self.reader.received.extend_from_slice(read.filled());
        self.is_alive = true;

        // The ping of a client waits behind its own upload, so it has to hear that this goes on.
        if let Some(unconfirmed_bytes) = &mut self.unconfirmed_bytes {
            *unconfirmed_bytes += read.filled().len();
            if *unconfirmed_bytes >= PART_BYTES {
                *unconfirmed_bytes = 0;
                self.output.heartbeat();
                context.waker().wake_by_ref();
            }
        }
        Poll::Ready(true)
    }

    /// Whether the client has shown any sign of life since the last call, also one that had to stay unread.
    pub fn take_liveness(&mut self) -> bool {
        if !self.is_alive && self.reader.received.len() < self.reader.bytes_max() {
            let _ = self.poll_read(&mut Context::from_waker(Waker::noop()));
        }
        std::mem::take(&mut self.is_alive)
    }

    pub async fn close(mut self, reason: CloseReason) {
        Parser::write_close(&mut self.output.unsent.borrow_mut(), Some(reason), false);

        // Closing with bytes unread would reset the connection, and the client would lose the reason.
        self.output.is_broadcast.set(false);
        let closing = async {
            poll_fn(|context| self.poll_send(context)).await?;
            let mut stream =
                std::mem::replace(&mut locked(&self.shared).stream, Box::new(tokio::io::empty()));
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(CLOSE_WITHIN, closing).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use ringwork_platform::spawner::{Placement, spawn};
    use tokio::io::AsyncReadExt;

    #[actix_rt::test]
    async fn broadcasts_arrive_whole_and_in_order() {
        let spawner = Spawner::start(Placement::Adopted(1), 2, 16).unwrap();
        let text = |number: u8| [number; 20];

        // Some connections take only a part of a message. The last message is a broadcast.
        let check = async |buffer_bytes: usize| {
            let (server, mut client) = tokio::io::duplex(buffer_bytes);
            let mut transport = Transport::accept(Box::new(server), b"", 100, spawner.clone());
            let mut expected = transport.output.unsent.borrow().to_vec();
            expected.extend((0..50).flat_map(|number| [&[0x81, 20][..], &text(number)].concat()));
            spawn(async move {
                for number in 0..50 {
                    transport.output.frame(OpCode::Text, &text(number));
                    transport.output.is_broadcast.set(number % 3 > 0);
                    let _ = poll_fn(|context| Poll::Ready(transport.poll_send(context))).await;
                    tokio::task::yield_now().await;
                }
                let _ = poll_fn(|context| transport.poll_next(context, true)).await;
            });

            let mut received = vec![0; expected.len()];
            client.read_exact(&mut received).await.unwrap();
            assert_eq!(received, expected);
        };
        tokio::time::timeout(Duration::from_secs(60), join_all((1..200).map(check))).await.unwrap();
    }
}
