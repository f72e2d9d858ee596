//! TLS on connections between nodes: both handshakes, and moving an encrypted connection to another thread. This module
//! decides which holders of valid certificates are accepted as nodes of the cluster.

use super::certificates::{Certificates, NODE_HOST, OwnCertificate, Role};
use super::revocation::Shown;
use ringwork_core::internal::advice::PROGRAM;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The first byte of every TLS connection.
pub(super) const FIRST_BYTE: u8 = 0x16;
/// How long a refused party is listened to, so that it can read the reason.
const DRAIN_WITHIN: Duration = Duration::from_millis(500);
/// The error text for a party that closes the connection during the TLS handshake.
const BROKEN_OFF: &str = "it broke off the encrypted greeting: perhaps this node's certificate is not of its \
    cluster, or has expired";
const DRAINED_BYTES_MAX: u64 = 64 * 1024;

/// TCP below TLS. It is taken out while the connection moves to another thread.
struct DetachableTcp(Option<TcpStream>);

impl DetachableTcp {
    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.0.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for DetachableTcp {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream()?.poll_read(cx, into)
    }
}

impl AsyncWrite for DetachableTcp {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().stream()?.poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream()?.poll_shutdown(cx)
    }
}

/// An encrypted connection to another node.
pub(super) struct Secured {
    stream: TlsStream<DetachableTcp>,
    /// The other node, as its certificate says.
    pub(super) peer: Shown,
    /// The version of this node's certificate that was shown.
    pub(super) version: u64,
    /// The source of revocations, and their version at the last check.
    watched: Option<(Arc<Certificates>, u64)>,
}

fn refused(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// The other side, if it is a node of the same cluster.
fn peer_of(stream: &TlsStream<DetachableTcp>, own: &OwnCertificate) -> io::Result<Shown> {
    let (_, session) = stream.get_ref();
    let shown = session.peer_certificates().and_then(<[_]>::first);
    let shown = Shown::of(shown.map_or(&[][..], |shown| shown)).map_err(refused)?;
    let peer = &shown.details.holder;
    let ours = &own.details.holder.cluster;
    if peer.role != Role::Node || peer.cluster != *ours {
        return Err(refused(format!(
            "its certificate is for {peer}, and this port takes nodes of the cluster {ours:?} only"
        )));
    }
    Ok(shown)
}

/// A failed check of certificates, in a text that is the same each time. Other errors are returned as they are.
pub(super) fn explained(error: io::Error) -> io::Error {
    let Some(inner) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return error;
    };
    refused(match inner {
        rustls::Error::NoCertificatesPresented => "it shows no certificate".to_owned(),
        rustls::Error::AlertReceived(alert) => {
            format!("it does not accept this node's certificate ({alert:?})")
        }
        rustls::Error::InvalidCertificate(wrong) => match wrong {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired".to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet: compare the clocks of both machines".to_owned()
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is not signed by an authority that this node trusts".to_owned()
            }
            other => format!("its certificate is not valid: {other}"),
        },
        other => other.to_string(),
    })
}

/// Whether this error shows that the other side does not use TLS on this port.
pub(super) fn speaks_no_tls(error: &io::Error) -> bool {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(inner) => matches!(inner, rustls::Error::InvalidMessage(_)),
        None => matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        ),
    }
}

impl Secured {
    /// The handshake on a connection that this node has opened.
    pub(super) async fn connect(stream: TcpStream, own: &OwnCertificate) -> io::Result<Self> {
        let host = ServerName::try_from(NODE_HOST).map_err(io::Error::other)?;
        let connector = TlsConnector::from(own.to_nodes.clone());
        let stream = TlsStream::from(connector.connect(host, DetachableTcp(Some(stream))).await?);
        let peer = peer_of(&stream, own)?;
        Ok(Self { stream, peer, version: own.version, watched: None })
    }

    /// The handshake on an accepted connection.
    pub(super) async fn accept(stream: TcpStream, own: &OwnCertificate) -> io::Result<Self> {
        let acceptor = TlsAcceptor::from(own.from_nodes.clone());
        let accepted = acceptor.accept(DetachableTcp(Some(stream))).into_fallible().await;
        let stream = match accepted {
            Ok(stream) => TlsStream::from(stream),
            Err((error, tcp)) => {
                // If it were closed with unread bytes, the other side could not read why.
                let mut rest = tcp.take(DRAINED_BYTES_MAX);
                let drain = async { tokio::io::copy(&mut rest, &mut tokio::io::sink()).await };
                let _ = tokio::time::timeout(DRAIN_WITHIN, drain).await;
                let has_broken_off = error.kind() == io::ErrorKind::UnexpectedEof;
                return Err(if has_broken_off { refused(BROKEN_OFF.to_owned()) } else { explained(error) });
            }
        };
        let peer = peer_of(&stream, own)?;
        Ok(Self { stream, peer, version: own.version, watched: None })
    }

    /// Fails if the other side's certificate is revoked. From now on, so does each read.
    pub(super) fn watch_revocations(&mut self, certificates: &Arc<Certificates>) -> io::Result<()> {
        let version = certificates.revocations_version();
        if certificates.is_revoked(&self.peer) {
            let name = &self.peer.details.holder.name;
            return Err(refused(format!(
                "the certificate of node {name} is revoked; create a new one with '{PROGRAM} cert create'"
            )));
        }
        self.watched = Some((certificates.clone(), version));
        Ok(())
    }

    /// Detaches the connection from this thread.
    pub(super) fn detach(&mut self) -> io::Result<std::net::TcpStream> {
        let (tcp, _) = self.stream.get_mut();
        tcp.0.take().ok_or(io::ErrorKind::NotConnected)?.into_std()
    }

    /// Attaches it to the calling thread.
    pub(super) fn attach(&mut self, stream: std::net::TcpStream) -> io::Result<()> {
        let (tcp, _) = self.stream.get_mut();
        tcp.0 = Some(TcpStream::from_std(stream)?);
        Ok(())
    }
}

impl AsyncRead for Secured {
    /// Reads as much as has arrived. TLS returns it in records of 16 KiB.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = into.filled().len();
        if let Some((certificates, version)) = &this.watched
            && certificates.revocations_version() != *version
        {
            this.watch_revocations(&certificates.clone())?;
        }

        loop {
            let filled = into.filled().len();
            match Pin::new(&mut this.stream).poll_read(cx, into) {
                Poll::Ready(Ok(())) if into.filled().len() > filled && into.remaining() > 0 => {}
                Poll::Pending if filled > before => return Poll::Ready(Ok(())),
                // The next read returns the error or the end again.
                Poll::Ready(_) if filled > before => return Poll::Ready(Ok(())),
                other => return other,
            }
        }
    }
}

impl AsyncWrite for Secured {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
