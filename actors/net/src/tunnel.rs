//! Connections between two members that cannot reach each other: a third one, the relay, passes their bytes on. The two
//! greet each other through the tunnel as they would directly, with their own encryption. So everything that works over
//! a connection works over a tunnel, and the relay can read none of it. `peer` decides when a tunnel is used.
//!
//! The dialling node greets the relay as for a transfer, and names the other member. The relay connects to that one,
//! and answers with one byte. From then on it only copies.

use super::error::DialError;
use super::greet;
use super::network::Inner;
use super::socket::{self, Portable, Socket, Transport};
use bytes::BytesMut;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::features::{HELLO_IS_TUNNELLED, HELLO_WANTS_TUNNEL};
use ringwork_core::wire::handshake::{Hello, Purpose, Welcome};
use ringwork_platform::post::Permit;
use ringwork_platform::spawner::spawn;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The tunnels that a node carries at a time.
pub(super) const TUNNELS_MAX: usize = 256;
/// The relays that are tried before the direct route is tried again.
pub(super) const RELAYS_TRIED_MAX: usize = 3;
/// Both ends of a connection send a ping at least once a minute.
const SILENCE_MAX: Duration = Duration::from_secs(180);
const COPIED_BYTES_MAX: usize = 32 * 1024;

/// The relay's answers.
const OPENED: u8 = 1;
const NOT_OPENED: u8 = 0;

/// Another member that can carry a tunnel.
#[derive(Clone)]
pub(super) struct Relay {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) address: String,
}

/// As [`greet::dial`], through a relay if there is one.
pub(super) async fn dial(
    inner: &Inner,
    transport: &Transport,
    relay: Option<&Relay>,
    address: &str,
    hello: &Hello,
) -> Result<(Socket, BytesMut, Welcome), DialError> {
    let within = inner.context.limits.handshake_within;
    let Some((relay, to)) = relay.zip(hello.whom) else {
        return greet::dial(transport, address, hello, within).await;
    };

    let address = &format!("{address} (through {})", relay.name);
    let connect = async {
        let opened = open(inner, relay, to).await?;
        match timeout(within, socket::secure_outbound(transport, opened)).await?? {
            Some(socket) => Ok(socket),
            None => open(inner, relay, to).await,
        }
    };
    let socket = connect.await.map_err(|source| greet::unreachable(address, source))?;

    let hello = Hello { features: hello.features | HELLO_IS_TUNNELLED, ..hello.clone() };
    greet::greet_within(socket, address, &hello, within).await
}

/// The relay's refusals become plain errors, because the caller would take them for those of `to`.
async fn open(inner: &Inner, relay: &Relay, to: NodeId) -> io::Result<Socket> {
    let mut hello = inner.hello(Purpose::Transfer, Some(relay.node));
    hello.features |= HELLO_WANTS_TUNNEL;
    let within = inner.context.limits.handshake_within;
    let dialled = greet::dial(&inner.options.transport, &relay.address, &hello, within).await;
    let (mut socket, ..) = dialled.map_err(|error| io::Error::other(error.to_string()))?;

    let asked = async {
        greet::write_all(&mut socket, &to.0).await?;
        socket.read_u8().await
    };
    // The relay may wait for a name server first, and then for the connection.
    match timeout(2 * within, asked).await? {
        Ok(OPENED) => socket.into_plain(),
        _ => Err(io::Error::other(format!("{} cannot reach it either", relay.name))),
    }
}

/// The relay's side, after it has welcomed a member. The permits are released when the tunnel ends.
pub(super) async fn serve(inner: &Inner, mut near: Socket, permits: (Permit, Permit)) -> io::Result<()> {
    let within = inner.context.limits.handshake_within;
    let mut to = NodeId(Default::default());
    timeout(within, near.read_exact(&mut to.0)).await??;

    let far = connect_to_member(inner, to).await;
    let answer = [if far.is_some() { OPENED } else { NOT_OPENED }];
    timeout(within, greet::write_all(&mut near, &answer)).await??;
    let Some(far) = far else { return Ok(()) };

    // Whole transfers may pass, and must not delay the heartbeats on the control thread.
    let (near, far) = (near.into_plain()?.into_portable()?, far.into_portable()?);
    inner.spawner.on_shard(inner.next_shard(), move || {
        spawn(async move {
            // Both ends notice an error by themselves, and connect again.
            let _ = copy_both_ways(near, far).await;
            drop(permits);
        });
    });
    Ok(())
}

async fn copy_both_ways(near: Portable, far: Portable) -> io::Result<((), ())> {
    let (near_read, near_write) = tokio::io::split(near.adopt()?);
    let (far_read, far_write) = tokio::io::split(far.adopt()?);
    tokio::try_join!(biased; copy(near_read, far_write), copy(far_read, near_write))
}

/// A tunnel only leads to a member that the relay reaches directly, so there are no chains of them.
async fn connect_to_member(inner: &Inner, to: NodeId) -> Option<Socket> {
    let address = inner.direct_address_of(to)?;
    let transport = &inner.options.transport;
    let within = inner.context.limits.handshake_within;
    let resolved = transport.look_up(&address, true, within).await.ok()?;
    timeout(within, socket::connect_plain(transport, &address, &resolved.addresses)).await.ok()?.ok()
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; COPIED_BYTES_MAX];
    loop {
        let count = timeout(SILENCE_MAX, from.read(&mut buffer)).await??;
        if count == 0 {
            return to.shutdown().await;
        }
        timeout(SILENCE_MAX, to.write_all(&buffer[..count])).await??;
    }
}
