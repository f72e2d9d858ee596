//! The simulated network as one node uses it: dialling, listening, and the two ends of a connection.

use super::{Connection, Listening, PIPE_BYTES_MAX, SimulatedNetwork, node_at, now, wide_address_of};
use ringwork_net::{Accepted, Dialling, GivenListener, GivenStream, GivenTransport, Lookup};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

pub(super) struct NodeTransport {
    pub(super) network: SimulatedNetwork,
    pub(super) node: u16,
}

impl GivenTransport for NodeTransport {
    fn connect(&self, address: &str) -> Dialling {
        let (network, from) = (self.network.clone(), self.node);
        let address: Result<SocketAddr, _> = address.parse();
        Box::pin(async move {
            let address = address.map_err(io::Error::other)?;
            let to = node_at(address);
            std::future::poll_fn(|cx| network.poll_reachable(from, to, cx)).await;
            let there = now() + network.inner().travel(from, to);
            sleep_until(there).await;
            std::future::poll_fn(|cx| network.poll_reachable(from, to, cx)).await;
            let back = now() + network.inner().travel(to, from);
            let stream = network.establish(from, address);
            sleep_until(back).await;
            stream.map(|stream| Box::new(stream) as Box<dyn GivenStream>)
        })
    }

    fn look_up(&self, address: &str) -> Option<Lookup> {
        let is_silent = self.network.inner().without_names.contains(&self.node);
        let found = address.parse().map(|found| vec![found]).map_err(io::Error::other);
        Some(Box::pin(async move { if is_silent { std::future::pending().await } else { found } }))
    }

    fn bind(&self, address: SocketAddr) -> io::Result<(Box<dyn GivenListener>, SocketAddr)> {
        let mut inner = self.network.inner();
        if inner.listeners.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        inner.next += 1;
        let serial = inner.next;
        inner.listeners.insert(address, Listening { serial, ..Listening::default() });
        let listener = SimulatedListener { network: self.network.clone(), address, serial };
        Ok((Box::new(listener), address))
    }
}

impl SimulatedNetwork {
    fn poll_reachable(&self, from: u16, to: u16, cx: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.inner();
        let is_silent = inner.without_power.contains(&to) || inner.firewalled.contains(&to);
        if inner.is_cut(from, to) || inner.is_cut(to, from) || is_silent {
            inner.dialling.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn establish(&self, from: u16, address: SocketAddr) -> io::Result<SimulatedStream> {
        let mut inner = self.inner();
        if !inner.listeners.contains_key(&address) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        inner.next += 1;
        let number = inner.next;
        let connection = Connection {
            ends: [from, node_at(address)],
            pipes: Default::default(),
            reset: [None; 2],
            dropped: [false; 2],
        };
        inner.connections.insert(number, connection);
        let end = |side| SimulatedStream { network: self.clone(), number, side, alarm: None };
        let port = 40_000 + (number % 20_000) as u16;
        let here = SocketAddr::new(wide_address_of(from).ip(), port);
        if let Some(listening) = inner.listeners.get_mut(&address) {
            listening.waiting.push_back((Box::new(end(1)), here));
            listening.sleeper.take().into_iter().for_each(Waker::wake);
        }
        Ok(end(0))
    }
}

struct SimulatedListener {
    network: SimulatedNetwork,
    address: SocketAddr,
    serial: u64,
}

impl GivenListener for SimulatedListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        let mut inner = self.network.inner();
        let Some(listening) = inner.listeners.get_mut(&self.address) else { return Poll::Pending };
        match listening.waiting.pop_front() {
            Some(accepted) => Poll::Ready(Ok(accepted)),
            None => {
                listening.sleeper = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for SimulatedListener {
    fn drop(&mut self) {
        let removed = {
            let mut inner = self.network.inner();
            let ours = inner.listeners.get(&self.address).is_some_and(|l| l.serial == self.serial);
            if ours { inner.listeners.remove(&self.address) } else { None }
        };
        drop(removed); // its streams take the lock
    }
}

struct SimulatedStream {
    network: SimulatedNetwork,
    number: u64,
    /// 0 for the dialling end, 1 for the accepting end.
    side: usize,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl SimulatedStream {
    /// Wakes the task at that time.
    fn set_alarm(&mut self, at: Instant, cx: &mut Context<'_>) {
        match &mut self.alarm {
            Some(alarm) => alarm.as_mut().reset(at),
            None => self.alarm = Some(Box::pin(sleep_until(at))),
        }
        if let Some(alarm) = &mut self.alarm
            && alarm.as_mut().poll(cx).is_ready()
        {
            cx.waker().wake_by_ref();
        }
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let now = now();
        let alarm = {
            let mut inner = this.network.inner();
            let Some(connection) = inner.connections.get_mut(&this.number) else {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            };
            let reset = connection.reset[this.side];
            let pipe = &mut connection.pipes[1 - this.side];

            let mut read = false;
            while let Some((Some(due), bytes)) = pipe.packets.front_mut()
                && *due <= now
                && into.remaining() > 0
            {
                read = true;
                if bytes.is_empty() {
                    break; // end of stream; the marker stays queued for later reads
                }
                let count = bytes.len().min(into.remaining());
                into.put_slice(&bytes[..count]);
                pipe.bytes -= count;
                if count < bytes.len() {
                    bytes.drain(..count);
                } else {
                    pipe.packets.pop_front();
                }
            }

            if read {
                pipe.writer.take().into_iter().for_each(Waker::wake);
                return Poll::Ready(Ok(()));
            }
            if reset.is_some_and(|at| at <= now) {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }

            pipe.reader = Some(cx.waker().clone());
            let due = pipe.packets.front().and_then(|(due, _)| *due);
            due.into_iter().chain(reset).min()
        };

        if let Some(at) = alarm {
            this.set_alarm(at, cx);
        }
        Poll::Pending
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let now = now();
        let mut inner = self.network.inner();
        let Some(connection) = inner.connections.get_mut(&self.number) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if connection.reset[self.side].is_some_and(|at| at <= now) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let pipe = &mut connection.pipes[self.side];
        if pipe.bytes >= PIPE_BYTES_MAX {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let (from, to) = (connection.ends[self.side], connection.ends[1 - self.side]);
        if connection.dropped[1 - self.side] && !inner.is_cut(from, to) && !inner.without_power.contains(&to)
        {
            // The peer has closed the connection and answers with a reset.
            let back = now + inner.travel(from, to) + inner.travel(to, from);
            inner.reset(self.number, self.side, back);
        }
        inner.send(self.number, self.side, bytes.to_vec());
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.inner().send(self.number, self.side, Vec::new());
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        let mut inner = self.network.inner();
        inner.send(self.number, self.side, Vec::new());
        if let Some(connection) = inner.connections.get_mut(&self.number) {
            connection.dropped[self.side] = true;
            if connection.dropped == [true; 2] {
                inner.connections.remove(&self.number);
            }
        }
    }
}
