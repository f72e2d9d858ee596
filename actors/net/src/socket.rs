//! The only file that uses TCP: connecting, listening, moving a connection to another thread. This module decides
//! whether a connection is encrypted, and nothing about the data. Simulations provide another [`Transport`].

use super::certificates::{Certificates, Holder};
use super::error::DialError;
use super::names::{Names, Resolved};
use super::tls::{self, Secured};
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringwork_core::internal::advice::PROGRAM;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

/// How long one address of a name is tried alone.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// The transport for connections between nodes. Cheap to clone.
#[derive(Clone)]
pub struct Transport(Kind, Arc<Names>);

#[derive(Clone)]
enum Kind {
    Tcp,
    Secured {
        certificates: Arc<Certificates>,
        /// Opens no connection without encryption, even while they are accepted.
        only: bool,
    },
    Given(Arc<dyn GivenTransport>),
}

impl Transport {
    /// TCP of the operating system.
    pub fn tcp() -> Self {
        Self(Kind::Tcp, Arc::default())
    }

    /// TCP with TLS, as far as this node and the others have certificates. Without them, connections are not encrypted
    /// until [`Certificates::require`] refuses such connections.
    pub fn secured(certificates: Arc<Certificates>) -> Self {
        Self(Kind::Secured { certificates, only: false }, Arc::default())
    }

    /// The certificates, if there can be any.
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        match &self.0 {
            Kind::Secured { certificates, .. } => Some(certificates),
            _ => None,
        }
    }

    /// The same, but it opens encrypted connections only.
    pub(super) fn only_secured(&self) -> Self {
        match &self.0 {
            Kind::Secured { certificates, .. } => {
                Self(Kind::Secured { certificates: certificates.clone(), only: true }, self.1.clone())
            }
            _ => self.clone(),
        }
    }

    fn only_encrypts(&self) -> bool {
        matches!(self.0, Kind::Secured { only: true, .. }) || self.requires_certificates()
    }

    /// The socket addresses of a host and a port. `is_member` says that the caller will check the identity of the node.
    pub(super) async fn look_up(
        &self,
        address: &str,
        is_member: bool,
        within: Duration,
    ) -> Result<Resolved, DialError> {
        let Self(kind, names) = self;
        match (kind, address.parse()) {
            (Kind::Given(transport), _) => match transport.look_up(address) {
                Some(lookup) => names.resolve(address, is_member, lookup, within).await,
                None => Ok(Resolved { addresses: Vec::new(), failure: None }),
            },
            (_, Ok(numeric)) => Ok(Resolved { addresses: vec![numeric], failure: None }),
            (_, Err(_)) => {
                let lookup = async { tokio::net::lookup_host(address).await.map(Vec::from_iter) };
                names.resolve(address, is_member, lookup, within).await
            }
        }
    }

    /// See [`Names::note_caller`].
    pub(super) fn note_caller(&self, address: &str, host: IpAddr) {
        self.1.note_caller(address, host);
    }

    /// Whether connections without encryption are refused.
    pub(super) fn requires_certificates(&self) -> bool {
        self.certificates().is_some_and(|certificates| certificates.is_required())
    }

    /// Another transport that delivers bytes in order, such as a simulated network.
    pub fn given(transport: Arc<dyn GivenTransport>) -> Self {
        Self(Kind::Given(transport), Arc::default())
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Kind::Tcp => "tcp",
            Kind::Secured { .. } => "tcp with certificates",
            Kind::Given(_) => "given",
        })
    }
}

/// A connection of another transport than TCP.
pub trait GivenStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> GivenStream for S {}

/// The future result of connecting.
pub type Dialling = Pin<Box<dyn Future<Output = io::Result<Box<dyn GivenStream>>> + Send>>;

/// An accepted connection, with the address of the other side.
pub type Accepted = (Box<dyn GivenStream>, SocketAddr);

/// Another transport than TCP, as seen by one node.
pub trait GivenTransport: Send + Sync {
    /// Connects to `address`, host and port.
    fn connect(&self, address: &str) -> Dialling;
    /// Binds to an address. Returns the address that it is bound to.
    fn bind(&self, address: SocketAddr) -> io::Result<(Box<dyn GivenListener>, SocketAddr)>;

    /// Asks the transport's name server, if it has one.
    #[doc(hidden)]
    fn look_up(&self, address: &str) -> Option<Lookup> {
        let _ = address;
        None
    }
}

/// The future answer of a name server.
#[doc(hidden)]
pub type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Accepts connections of another transport than TCP.
pub trait GivenListener: Send {
    /// The next connection.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted>>;
}

/// A connection, bound to the thread that created it.
pub(super) enum Socket {
    Tcp(TcpStream),
    Secured(Box<Secured>),
    Given(Box<dyn GivenStream>),
}

/// A connection on its way between two threads.
pub(super) enum Portable {
    Tcp(std::net::TcpStream),
    Secured(Box<Secured>, std::net::TcpStream),
    Given(Box<dyn GivenStream>),
}

/// A bound address that no thread serves yet.
pub(super) enum Bound {
    Tcp(std::net::TcpListener),
    Given(Box<dyn GivenListener>),
}

/// A listening socket, bound to the thread that serves it.
pub(super) enum Acceptor {
    Tcp(TcpListener),
    Given(Box<dyn GivenListener>),
}

/// An address that is silent does not keep the next one from being tried (Happy Eyeballs, RFC 8305).
async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut untried = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");

    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        match tokio::time::timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

async fn connect_tcp(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = connect_to_any(addresses).await?;
    // Frames are combined before they are written, so waiting for more data would only add delay.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to `address`, a host and a port. Over TCP, all that it is `resolved` to is tried. The connection is
/// encrypted if both sides have certificates.
pub(super) async fn connect(
    transport: &Transport,
    address: &str,
    resolved: &[SocketAddr],
) -> io::Result<Socket> {
    check_own_certificate(transport)?;
    match secure_outbound(transport, connect_plain(transport, address, resolved).await?).await? {
        Some(socket) => Ok(socket),
        None => connect_plain(transport, address, resolved).await,
    }
}

/// The same without encryption.
pub(super) async fn connect_plain(
    transport: &Transport,
    address: &str,
    resolved: &[SocketAddr],
) -> io::Result<Socket> {
    match &transport.0 {
        Kind::Tcp | Kind::Secured { .. } => connect_tcp(resolved).await.map(Socket::Tcp),
        Kind::Given(transport) => transport.connect(address).await.map(Socket::Given),
    }
}

fn check_own_certificate(transport: &Transport) -> io::Result<()> {
    match transport.certificates() {
        Some(certificates) if transport.only_encrypts() && certificates.current().is_none() => {
            Err(no_certificate(certificates))
        }
        _ => Ok(()),
    }
}

/// Encrypts a new connection if this node has a certificate. Returns `None` if the other node has none yet, and the
/// caller may connect again without encryption.
pub(super) async fn secure_outbound(transport: &Transport, plain: Socket) -> io::Result<Option<Socket>> {
    check_own_certificate(transport)?;
    let own = transport.certificates().and_then(|certificates| Some((certificates, certificates.current()?)));
    let (stream, certificates, own) = match (plain, own) {
        (Socket::Tcp(stream), Some((certificates, own))) => (stream, certificates, own),
        (plain, _) => return Ok(Some(plain)),
    };

    match Secured::connect(stream, &own).await {
        Ok(mut secured) => {
            secured.watch_revocations(certificates).map(|()| Some(Socket::Secured(Box::new(secured))))
        }
        Err(error) if !transport.only_encrypts() && tls::speaks_no_tls(&error) => Ok(None),
        Err(error) => Err(tls::explained(error)),
    }
}

fn no_certificate(certificates: &Certificates) -> io::Error {
    let directory = certificates.directory().display();
    let why = format!("this node has no certificate in {directory}; create one with '{PROGRAM} cert'");
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// The addresses that a host and port resolve to, sorted.
pub(super) async fn resolve(transport: &Transport, address: &str) -> io::Result<Vec<String>> {
    match &transport.0 {
        Kind::Tcp | Kind::Secured { .. } => {
            let mut found: Vec<SocketAddr> = tokio::net::lookup_host(address).await?.collect();
            found.sort();
            found.dedup();
            Ok(found.iter().map(ToString::to_string).collect())
        }
        Kind::Given(_) => Ok(vec![address.to_owned()]),
    }
}

/// Binds to an address. Returns the address that it is bound to; port 0 chooses a free port.
pub(super) fn bind(transport: &Transport, address: SocketAddr) -> io::Result<(Bound, SocketAddr)> {
    match &transport.0 {
        Kind::Tcp | Kind::Secured { .. } => {
            let listener = std::net::TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            let local = listener.local_addr()?;
            Ok((Bound::Tcp(listener), local))
        }
        Kind::Given(transport) => {
            transport.bind(address).map(|(listener, local)| (Bound::Given(listener), local))
        }
    }
}

impl Bound {
    /// Begins to listen on the calling thread.
    pub(super) fn adopt(self) -> io::Result<Acceptor> {
        match self {
            Self::Tcp(listener) => TcpListener::from_std(listener).map(Acceptor::Tcp),
            Self::Given(listener) => Ok(Acceptor::Given(listener)),
        }
    }
}

impl Acceptor {
    /// The next connection, with the address of the other side.
    pub(super) async fn accept(&mut self) -> io::Result<(Socket, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok((Socket::Tcp(stream), from))
            }
            Self::Given(listener) => {
                let (stream, from) = std::future::poll_fn(|cx| listener.poll_accept(cx)).await?;
                Ok((Socket::Given(stream), from))
            }
        }
    }
}

impl Socket {
    /// Ends the encryption, and keeps the connection. Nothing may be on its way in either direction.
    pub(super) fn into_plain(self) -> io::Result<Self> {
        match self {
            Self::Secured(mut secured) => TcpStream::from_std(secured.detach()?).map(Self::Tcp),
            plain => Ok(plain),
        }
    }

    /// Detaches the connection from this thread.
    pub(super) fn into_portable(self) -> io::Result<Portable> {
        match self {
            Self::Tcp(stream) => stream.into_std().map(Portable::Tcp),
            Self::Secured(mut secured) => {
                let stream = secured.detach()?;
                Ok(Portable::Secured(secured, stream))
            }
            Self::Given(stream) => Ok(Portable::Given(stream)),
        }
    }
}

impl Portable {
    /// Attaches the connection to the calling thread.
    pub(super) fn adopt(self) -> io::Result<Socket> {
        match self {
            Self::Tcp(stream) => TcpStream::from_std(stream).map(Socket::Tcp),
            Self::Secured(mut secured, stream) => {
                secured.attach(stream)?;
                Ok(Socket::Secured(secured))
            }
            Self::Given(stream) => Ok(Socket::Given(stream)),
        }
    }
}

/// Encrypts an accepted connection if the other side begins with TLS.
pub(super) async fn secure_inbound(transport: &Transport, socket: Socket) -> io::Result<Socket> {
    let (Some(certificates), Socket::Tcp(stream)) = (transport.certificates(), &socket) else {
        return Ok(socket);
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    let stream = match socket {
        Socket::Tcp(stream) if first == [tls::FIRST_BYTE] => stream,
        other => return Ok(other),
    };
    let own = certificates.current().ok_or_else(|| no_certificate(certificates))?;
    Secured::accept(stream, &own).await.map(|secured| Socket::Secured(Box::new(secured)))
}

impl Socket {
    /// The other side, if it has shown a certificate.
    pub(super) fn peer(&self) -> Option<&Holder> {
        match self {
            Self::Secured(secured) => Some(&secured.peer.details.holder),
            Self::Tcp(_) | Self::Given(_) => None,
        }
    }

    /// See [`Secured::watch_revocations`].
    pub(super) fn watch_revocations(&mut self, transport: &Transport) -> io::Result<()> {
        match (self, transport.certificates()) {
            (Self::Secured(secured), Some(certificates)) => secured.watch_revocations(certificates),
            _ => Ok(()),
        }
    }

    /// The version of this node's certificate that the connection uses; 0 for none.
    pub(super) fn certificate_version(&self) -> u64 {
        match self {
            Self::Secured(secured) => secured.version,
            Self::Tcp(_) | Self::Given(_) => 0,
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Secured(secured) => Pin::new(&mut **secured).poll_read(cx, into),
            Self::Given(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Secured(secured) => Pin::new(&mut **secured).poll_write(cx, bytes),
            Self::Given(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Secured(secured) => Pin::new(&mut **secured).poll_flush(cx),
            Self::Given(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Secured(secured) => Pin::new(&mut **secured).poll_shutdown(cx),
            Self::Given(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next_one() {
        // A listener whose backlog is full drops further attempts.
        let silent = tokio::net::TcpSocket::new_v4().unwrap();
        silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let silent = silent.listen(0).unwrap();
        let _waiting = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();

        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &open].map(|listener| listener.local_addr().unwrap());
        let connected = tokio::time::timeout(Duration::from_secs(30), connect_tcp(&addresses)).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), addresses[1]);
    }
}
