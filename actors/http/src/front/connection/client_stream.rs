//! A client's socket with TLS detection. The connection is encrypted if the client starts a TLS handshake and the node
//! has a certificate. One port thus serves HTTP and HTTPS, and clients can migrate one at a time. This module does no
//! authorization.

use super::handover::RawStream;
use crate::security::last_token::LastToken;
use ringwork_net::certificates::Certificates;
use ringwork_net::revocation::Shown;
use std::cell::{Cell, OnceCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

/// The first byte of every TLS connection.
const TLS_FIRST_BYTE: u8 = 0x16;

/// What is known of a client from its connection.
#[derive(Default)]
pub(crate) struct Client {
    /// Whether the connection is encrypted.
    pub is_encrypted: Cell<bool>,
    /// The certificate that the client has shown.
    pub(crate) certificate: OnceCell<Shown>,
    /// The version of the node certificate presented to the client.
    pub(crate) version: Cell<u64>,
    /// Whether the client runs on this machine.
    pub(crate) is_local: bool,
    /// Whether it has connected to the address of the operators.
    pub(crate) is_at_operators_address: bool,
    pub(crate) last_token: LastToken,
}

impl Client {
    /// Whether others on the network cannot read what the client sends.
    pub(crate) fn is_private(&self) -> bool {
        self.is_encrypted.get() || self.is_local
    }

    /// The client of a socket that was just accepted.
    pub(crate) fn of(stream: &TcpStream, is_at_operators_address: bool) -> Rc<Self> {
        // Otherwise the second of two responses waits 40 ms for the client's delayed ACK of the first.
        let _ = stream.set_nodelay(true);
        // Traffic from one of the machine's own addresses does not cross the network.
        let is_local = match (stream.peer_addr(), stream.local_addr()) {
            (Ok(from), Ok(own)) => from.ip().to_canonical().is_loopback() || from.ip() == own.ip(),
            _ => false,
        };
        Rc::new(Self { is_at_operators_address, is_local, ..Self::default() })
    }
}

/// A socket that is either plain or encrypted, depending on the client's first byte.
pub(crate) struct ClientStream {
    state: State,
    certificates: Option<Arc<Certificates>>,
    client: Rc<Client>,
}

enum State {
    /// Nothing was received yet.
    Detecting(TcpStream),
    Handshaking(Box<Accept<TcpStream>>),
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
    /// The handshake has failed.
    Failed,
}

impl ClientStream {
    /// Wraps an accepted socket.
    pub(crate) fn new(
        stream: TcpStream,
        certificates: Option<Arc<Certificates>>,
        client: Rc<Client>,
    ) -> Self {
        let can_encrypt = certificates.as_ref().is_some_and(|certificates| certificates.current().is_some());
        let state = if can_encrypt { State::Detecting(stream) } else { State::Plain(stream) };
        Self { state, certificates, client }
    }

    /// Lets a plain connection be encrypted from its next byte on.
    pub(crate) fn detect_again(&mut self, certificates: Arc<Certificates>) {
        self.certificates = Some(certificates);
        self.state = match std::mem::replace(&mut self.state, State::Failed) {
            State::Plain(stream) => State::Detecting(stream),
            other => other,
        };
    }

    /// `None` before the first byte was read.
    pub(super) fn into_raw(self) -> Option<Box<dyn RawStream + Send>> {
        match self.state {
            State::Plain(stream) => Some(Box::new(stream)),
            State::Encrypted(stream) => Some(stream),
            _ => None,
        }
    }

    #[cfg(test)]
    pub(super) fn tcp(&self) -> &TcpStream {
        let State::Plain(stream) = &self.state else { panic!("it is not plain") };
        stream
    }

    /// Detects TLS and completes the handshake.
    fn poll_begin(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Detecting(stream) => {
                    let mut first = [0];
                    let read = ready!(stream.poll_peek(cx, &mut ReadBuf::new(&mut first)))?;
                    let own = self.certificates.as_ref().and_then(|certificates| certificates.current());
                    let State::Detecting(stream) = std::mem::replace(&mut self.state, State::Failed) else {
                        continue;
                    };

                    self.client.version.set(own.as_ref().map_or(0, |own| own.version));
                    self.state = match own {
                        Some(own) if read == 1 && first == [TLS_FIRST_BYTE] => State::Handshaking(Box::new(
                            TlsAcceptor::from(own.from_clients.clone()).accept(stream),
                        )),
                        _ => State::Plain(stream),
                    };
                }
                State::Handshaking(accept) => {
                    let accepted = ready!(Pin::new(&mut **accept).poll(cx));
                    self.state = State::Failed;
                    let stream = accepted?;

                    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                    if let Some(shown) = shown.and_then(|shown| Shown::of(shown).ok()) {
                        let _ = self.client.certificate.set(shown);
                    }
                    self.client.is_encrypted.set(true);
                    self.state = State::Encrypted(Box::new(stream));
                }
                State::Plain(_) | State::Encrypted(_) => return Poll::Ready(Ok(())),
                State::Failed => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            }
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                State::Plain(stream) => return Pin::new(stream).poll_read(cx, into),
                State::Encrypted(stream) => return Pin::new(&mut **stream).poll_read(cx, into),
                _ => ready!(this.poll_begin(cx))?,
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().state {
            State::Plain(stream) | State::Detecting(stream) => Pin::new(stream).poll_write(cx, bytes),
            State::Encrypted(stream) => Pin::new(&mut **stream).poll_write(cx, bytes),
            // Discard the response: a client that did not finish the handshake in time cannot read it.
            State::Handshaking(_) | State::Failed => Poll::Ready(Ok(bytes.len())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().state {
            State::Plain(stream) | State::Detecting(stream) => Pin::new(stream).poll_flush(cx),
            State::Encrypted(stream) => Pin::new(&mut **stream).poll_flush(cx),
            State::Handshaking(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().state {
            State::Plain(stream) | State::Detecting(stream) => Pin::new(stream).poll_shutdown(cx),
            State::Encrypted(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
            State::Handshaking(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}
