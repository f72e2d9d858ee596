//! The bytes of one socket. Nothing is read from a client while much waits for it.

use super::broadcast::{self, SharedStream};
use super::message::{Incoming, Reader};
use actix_http::ws::{CloseCode, OpCode, Parser};
use bytes::{Buf, BytesMut};
use ringwork_http::front::{Problem, RawStream};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::Spawner;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::Notify;

const READ_BYTES: usize = 8 * 1024;
/// Beyond this, subscriptions pause.
const PAUSE_AT_BYTES: usize = 64 * 1024;
/// Beyond this, nothing is read, and large replies are dropped.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// Whether the same message may succeed later, or at another node.
pub(super) fn is_temporary(problem: &Problem) -> bool {
    matches!(problem.status().as_u16(), 429 | 503 | 504)
        && !["too-many-keys", "quarantined"].contains(&problem.code())
}

/// What waits for the client.
#[derive(Default)]
pub(super) struct Output {
    unsent: RefCell<BytesMut>,
    drained: Notify,
    /// Many other sockets get the last message, too.
    pub(super) is_broadcast: Cell<bool>,
}

impl Output {
    pub(super) fn is_busy(&self) -> bool {
        self.unsent.borrow().len() >= PAUSE_AT_BYTES
    }

    pub(super) async fn until_drained(&self) {
        if self.is_busy() {
            self.drained.notified().await;
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.unsent.borrow().len() >= UNSENT_BYTES_MAX
    }

    pub(super) fn frame(&self, code: OpCode, content: &[u8]) {
        Parser::write_message(&mut self.unsent.borrow_mut(), content, code, true, false);
    }

    /// A message with an id, and with further fields that are JSON already.
    pub(super) fn send(&self, id: u64, fields: &[&[u8]]) {
        let mut text = Vec::with_capacity(32 + fields.iter().map(|part| part.len()).sum::<usize>());
        let _ = write!(text, r#"{{"id":{id},"#);
        fields.iter().for_each(|part| text.extend_from_slice(part));
        text.push(b'}');
        self.frame(OpCode::Text, &text);
    }

    pub(super) fn reply(&self, id: u64, json: &[u8]) {
        self.send(id, &[br#""reply":"#, json]);
    }

    /// Without an id, it is why the socket closes.
    pub(super) fn problem(&self, id: Option<u64>, problem: &Problem) {
        let message =
            serde_json::json!({ "id": id, "problem": problem.to_json(), "retry": is_temporary(problem) });
        self.frame(OpCode::Text, message.to_string().as_bytes());
    }
}

pub(super) struct Transport {
    shared: Arc<Mutex<SharedStream>>,
    spawner: Spawner,
    pub(super) reader: Reader,
    pub(super) output: Rc<Output>,
    /// Set when a frame arrives, or the client takes bytes that had to wait.
    pub(super) is_alive: bool,
    is_blocked: bool,
}

impl Transport {
    pub(super) fn accept(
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
                    self.output.drained.notify_waiters();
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
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<Incoming, Problem>> {
        if let Poll::Ready(Err(_)) = self.poll_send(context) {
            return Poll::Ready(Ok(Incoming::Close));
        }

        while may_read && !self.output.is_full() {
            if let Some(incoming) = self.reader.next()? {
                self.is_alive = true;
                return Poll::Ready(Ok(incoming));
            }

            let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
            let mut read = ReadBuf::uninit(&mut space);
            if ready!(Pin::new(&mut locked(&self.shared).stream).poll_read(context, &mut read)).is_err()
                || read.filled().is_empty()
            {
                return Poll::Ready(Ok(Incoming::Close));
            }
            self.reader.received.extend_from_slice(read.filled());
        }
        Poll::Pending
    }

    pub(super) async fn close(mut self, why: Option<Problem>) {
        let reason = why.map_or(CloseCode::Normal.into(), |problem| {
            self.output.problem(None, &problem);
            (if is_temporary(&problem) { CloseCode::Again } else { CloseCode::Policy }, problem.code()).into()
        });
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
