//! The bytes of one socket. Nothing is read from a client while much waits for it.

use super::message::{Incoming, Reader};
use actix_http::ws::{CloseCode, OpCode, Parser};
use bytes::{Buf, BytesMut};
use ringwork_http::front::{Problem, RawStream};
use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::rc::Rc;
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
    stream: Box<dyn RawStream>,
    pub(super) reader: Reader,
    pub(super) output: Rc<Output>,
    needs_flush: bool,
    /// Set when a frame arrives, or the client takes bytes that had to wait.
    pub(super) is_alive: bool,
    is_blocked: bool,
}

impl Transport {
    pub(super) fn accept(stream: Box<dyn RawStream>, key: &[u8], body_bytes_max: usize) -> Self {
        let head = b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n";
        let output = Rc::<Output>::default();
        output.unsent.borrow_mut().extend([head, &b"sec-websocket-accept: "[..], key, b"\r\n\r\n"].concat());
        Self {
            stream,
            reader: Reader::new(body_bytes_max),
            output,
            needs_flush: false,
            is_alive: true,
            is_blocked: false,
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut unsent = self.output.unsent.borrow_mut();
        while !unsent.is_empty() {
            let was_blocked = std::mem::replace(&mut self.is_blocked, true);
            match ready!(Pin::new(&mut self.stream).poll_write(context, &unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written < unsent.len() => unsent.advance(written),
                _ => {
                    *unsent = BytesMut::new();
                    self.output.drained.notify_waiters();
                }
            }
            (self.needs_flush, self.is_blocked) = (true, false);
            self.is_alive |= was_blocked;
        }

        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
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
            if ready!(Pin::new(&mut self.stream).poll_read(context, &mut read)).is_err()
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
        let closing = async {
            poll_fn(|context| self.poll_send(context)).await?;
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(CLOSE_WITHIN, closing).await;
    }
}
