//! Both sides of the handshake. This module decides how long a connecting party may take, and what a client that is not
//! a node is told. Core and the handler decide which nodes are accepted.

use super::error::DialError;
use super::names::Resolved;
use super::socket::{self, Socket, Transport};
use super::tls;
use bytes::BytesMut;
use ringwork_core::internal::features::{FEATURE_TUNNELS, HELLO_TRIES_LARGE, WELCOME_HAS_MAJORITY};
use ringwork_core::limits::HANDSHAKE_BYTES_MAX;
use ringwork_core::wire::WireError;
use ringwork_core::wire::frame::{Frame, FrameDecoder, FrameKind};
use ringwork_core::wire::handshake::{
    Greeting, HandshakeRefusal, Hello, MAGIC, RefusalReason, Refused, Welcome, greeting,
};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Maximum number of bytes that are still read from a refused party before the connection is closed, so that it can
/// read the answer.
const DRAINED_BYTES_MAX: usize = 64 * 1024;
/// Time limit for that.
const DRAIN_WITHIN: Duration = Duration::from_millis(500);
/// More than a jumbo frame holds.
const LARGE_BYTES: usize = 10 * 1024;

const HTTP_ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\
    content-length: 81\r\n\r\n\
    this port is for other ringwork nodes; HTTP is served at the node's http.address\n";

/// Writes all bytes, and does not leave any in a buffer.
pub(super) async fn write_all(socket: &mut Socket, bytes: &[u8]) -> io::Result<()> {
    socket.write_all(bytes).await?;
    socket.flush().await
}

/// Reads until a frame is complete.
pub(super) async fn read_frame(
    socket: &mut Socket,
    buffer: &mut BytesMut,
    decoder: FrameDecoder,
) -> io::Result<Frame> {
    loop {
        match decoder.decode(buffer) {
            Ok(Some(frame)) => return Ok(frame),
            Ok(None) => {}
            Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string())),
        }
        if socket.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Connects and sends the greeting. `whom` in it names the expected node, if there is one. Returns the socket with the
/// bytes that followed the welcome.
pub(super) async fn dial(
    transport: &Transport,
    address: &str,
    hello: &Hello,
    within: Duration,
) -> Result<(Socket, BytesMut, Welcome), DialError> {
    let Resolved { addresses, failure } = transport.look_up(address, hello.whom.is_some(), within).await?;
    let dialled = async {
        let socket = timeout(within, socket::connect(transport, address, &addresses)).await;
        let socket = socket.map_err(|_| late(address, "accept the connection", within))?;
        greet_within(socket.map_err(|source| unreachable(address, source))?, address, hello, within).await
    };

    // Anybody may have an old address by now, so what fails there says nothing about the member.
    dialled.await.map_err(|error| match &error {
        DialError::Refused { refused, .. } if refused.reason == RefusalReason::Direction => error,
        _ => failure.unwrap_or(error),
    })
}

pub(super) fn late(address: &str, what: &'static str, within: Duration) -> DialError {
    DialError::Deadline { address: address.to_owned(), what, within_ms: within.as_millis() as u64 }
}

pub(super) fn unreachable(address: &str, source: io::Error) -> DialError {
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            DialError::Insecure { address: address.to_owned(), why: source.to_string() }
        }
        _ => DialError::Unreachable { address: address.to_owned(), source },
    }
}

/// Sends the greeting on a new connection.
pub(super) async fn greet_within(
    mut socket: Socket,
    address: &str,
    hello: &Hello,
    within: Duration,
) -> Result<(Socket, BytesMut, Welcome), DialError> {
    let greeted = timeout(within, greet(&mut socket, address, hello)).await;
    let (buffer, welcome) = greeted.map_err(|_| late(address, "answer the greeting", within))??;

    if hello.features & HELLO_TRIES_LARGE != 0 && welcome.features & FEATURE_TUNNELS != 0 {
        let has_majority = welcome.features & WELCOME_HAS_MAJORITY != 0;
        if !matches!(timeout(within, try_large(&mut socket)).await, Ok(Ok(()))) {
            return Err(DialError::LargeMessagesLost { address: address.to_owned(), has_majority });
        }
    }
    Ok((socket, buffer, welcome))
}

/// The last byte tells the other side that its message has arrived. Without it, that side would replace a connection
/// that works by one that does not.
async fn try_large(socket: &mut Socket) -> io::Result<()> {
    let mut large = vec![0; LARGE_BYTES];
    write_all(socket, &large).await?;
    socket.read_exact(&mut large).await?;
    write_all(socket, &[0]).await
}

/// The accepting side of [`try_large`].
pub(super) async fn answer_large(socket: &mut Socket) -> io::Result<()> {
    let mut large = vec![0; LARGE_BYTES];
    socket.read_exact(&mut large).await?;
    write_all(socket, &large).await?;
    socket.read_u8().await.map(drop)
}

async fn greet(socket: &mut Socket, address: &str, hello: &Hello) -> Result<(BytesMut, Welcome), DialError> {
    let not_understood = |why: String| DialError::NotUnderstood { address: address.to_owned(), why };
    let mut out = MAGIC.to_vec();
    hello
        .append_to(&mut out)
        .map_err(|error| not_understood(format!("this node's own greeting: {error}")))?;

    let is_secured = socket.peer().is_some();
    let broken = |error: io::Error| match error.kind() {
        // Only now is it known that the other side did not accept this node's certificate.
        io::ErrorKind::InvalidData if is_secured => {
            DialError::Insecure { address: address.to_owned(), why: tls::explained(error).to_string() }
        }
        io::ErrorKind::InvalidData => not_understood(error.to_string()),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
            not_understood("it hung up in the middle of the greeting".to_owned())
        }
        _ => DialError::Unreachable { address: address.to_owned(), source: error },
    };
    write_all(socket, &out).await.map_err(broken)?;

    let mut buffer = BytesMut::with_capacity(1024);
    loop {
        match greeting(&buffer) {
            Greeting::Node => break,
            Greeting::Incomplete => {}
            Greeting::Http | Greeting::Other => {
                return Err(DialError::NotRingwork { address: address.to_owned() });
            }
        }
        if socket.read_buf(&mut buffer).await.map_err(broken)? == 0 {
            return Err(not_understood("it hung up without an answer".to_owned()));
        }
    }
    let _ = buffer.split_to(MAGIC.len());

    let decoder = FrameDecoder::new(HANDSHAKE_BYTES_MAX);
    let frame = read_frame(socket, &mut buffer, decoder).await.map_err(broken)?;
    match frame.header.kind {
        FrameKind::Welcome => {
            let welcome = Welcome::read(frame.header.version, &frame.body);
            let welcome = welcome.map_err(|error| not_understood(error.to_string()))?;
            match hello.whom {
                Some(whom) if whom != welcome.node => Err(DialError::OtherNode {
                    address: address.to_owned(),
                    found: format!("{} ({})", welcome.name, welcome.node),
                }),
                _ => Ok((buffer, welcome)),
            }
        }
        FrameKind::Refused => {
            Err(DialError::Refused { address: address.to_owned(), refused: Refused::read(&frame.body) })
        }
        kind => Err(not_understood(format!("it answered the greeting with a {kind:?} frame"))),
    }
}

/// A party that was not accepted, with the reason.
pub(super) enum Stranger {
    /// An HTTP client.
    Http,
    /// Another program, or a node that closed the connection.
    Unknown(String),
    /// A node whose greeting is not valid. It is told so.
    Unclear(HandshakeRefusal),
}

/// Reads the greeting on an accepted connection.
pub(super) async fn read_hello(socket: &mut Socket) -> Result<(BytesMut, Hello), Stranger> {
    let broken = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => Stranger::Unclear(HandshakeRefusal::Malformed(error.to_string())),
        _ => Stranger::Unknown(format!("it broke off in its greeting: {error}")),
    };

    let mut buffer = BytesMut::with_capacity(1024);
    loop {
        match greeting(&buffer) {
            Greeting::Node => break,
            Greeting::Incomplete => {}
            Greeting::Http => return Err(Stranger::Http),
            Greeting::Other => return Err(Stranger::Unknown("its first bytes are not a node's".to_owned())),
        }
        if socket.read_buf(&mut buffer).await.map_err(broken)? == 0 {
            return Err(Stranger::Unknown("it hung up before it had greeted".to_owned()));
        }
    }
    let _ = buffer.split_to(MAGIC.len());

    let frame =
        read_frame(socket, &mut buffer, FrameDecoder::new(HANDSHAKE_BYTES_MAX)).await.map_err(broken)?;
    if frame.header.kind != FrameKind::Hello {
        let why = format!("it began with a {:?} frame", frame.header.kind);
        return Err(Stranger::Unclear(HandshakeRefusal::Malformed(why)));
    }
    match Hello::read(frame.header.version, &frame.body) {
        Ok(hello) => Ok((buffer, hello)),
        Err(error) => Err(Stranger::Unclear(HandshakeRefusal::Malformed(error.to_string()))),
    }
}

/// Accepts a greeting.
pub(super) async fn welcome(socket: &mut Socket, welcome: &Welcome) -> io::Result<()> {
    answer(socket, |out| welcome.append_to(out)).await
}

/// Tells a node why it is refused.
pub(super) async fn tell_refused(socket: &mut Socket, refused: &Refused) -> io::Result<()> {
    answer(socket, |out| refused.append_to(out)).await
}

/// Tells a node why it is refused, and closes the connection.
pub(super) async fn refuse(mut socket: Socket, refused: &Refused) {
    if tell_refused(&mut socket, refused).await.is_ok() {
        hang_up(socket).await;
    }
}

/// Tells an HTTP client the right port, and closes the connection.
pub(super) async fn refuse_http(mut socket: Socket) {
    if write_all(&mut socket, HTTP_ANSWER).await.is_ok() {
        hang_up(socket).await;
    }
}

async fn answer(
    socket: &mut Socket,
    append: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
) -> io::Result<()> {
    let mut out = MAGIC.to_vec();
    append(&mut out).map_err(|error| io::Error::other(error.to_string()))?;
    write_all(socket, &out).await
}

/// Closes the connection so that the last bytes can still be read. Closing a socket with unread bytes sends a reset,
/// and the other system then discards what it has received.
async fn hang_up(mut socket: Socket) {
    let drain = async {
        socket.shutdown().await?;
        let mut rest = [0; 1024];
        let mut left = DRAINED_BYTES_MAX;
        loop {
            let read = socket.read(&mut rest).await?;
            if read == 0 || read > left {
                return io::Result::Ok(());
            }
            left -= read;
        }
    };
    let _ = timeout(DRAIN_WITHIN, drain).await;
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_answer_to_http_has_the_length_it_claims() {
        let text = std::str::from_utf8(super::HTTP_ANSWER).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}", body.len())), "{}", body.len());
    }
}
