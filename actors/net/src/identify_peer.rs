//! Finds out which node answers at an address. The address alone does not show that: a node may have several addresses,
//! a name may stand for several nodes, and a copy of a data directory answers with the identity of the original. To
//! recognise itself, a process sends a greeting with a random name, and checks whether its own listener has received
//! that name.

use super::error::DialError;
use super::greet;
use super::network::{Inner, Network};
use super::socket;
use ringwork_core::wire::handshake::{Hello, Purpose, RefusalReason, Welcome};
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

/// The node that answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answering {
    /// This process.
    Itself,
    /// Another process with this node's identity. One of the two uses a copy of the other's data directory.
    Twin,
    /// Another node.
    Other(Box<Welcome>),
}

/// The names that this process has sent to find itself, and whether its listener has received them.
#[derive(Default)]
pub(super) struct OwnGreetings(Mutex<BTreeMap<String, bool>>);

impl OwnGreetings {
    /// Whether a greeting with this name is from this process. If so, this is recorded.
    pub(super) fn meet(&self, name: &str) -> bool {
        locked(&self.0).get_mut(name).map(|met| *met = true).is_some()
    }
}

/// Registers a name, and removes it when dropped.
struct ProbeGuard<'a>(&'a OwnGreetings, String);

impl<'a> ProbeGuard<'a> {
    fn begin(greetings: &'a OwnGreetings, name: String) -> Self {
        locked(&greetings.0).insert(name.clone(), false);
        Self(greetings, name)
    }

    fn was_met(&self) -> bool {
        locked(&self.0.0).get(&self.1).copied().unwrap_or_default()
    }
}

impl Drop for ProbeGuard<'_> {
    fn drop(&mut self) {
        locked(&self.0.0).remove(&self.1);
    }
}

impl Network {
    /// Sends a greeting to `address` and closes the connection.
    pub async fn who_answers(&self, address: &str, within: Duration) -> Result<Answering, DialError> {
        let inner: &Inner = self.inner();
        let unreachable = |source| DialError::Unreachable { address: address.to_owned(), source };
        let random = inner.randomness.bytes::<16>().map_err(unreachable)?;
        let name = format!("looking-for-itself-{:032x}", u128::from_be_bytes(random));
        let probe = ProbeGuard::begin(&inner.own_greetings, name.clone());
        let hello = Hello { name, ..inner.hello(Purpose::Guest, None) };
        match greet::dial(&inner.options.transport, address, &hello, within).await {
            Ok((_, _, welcome)) => Ok(Answering::Other(Box::new(welcome))),
            Err(DialError::Refused { refused, .. }) if refused.reason == RefusalReason::Ourselves => {
                Ok(if probe.was_met() { Answering::Itself } else { Answering::Twin })
            }
            Err(error) => Err(error),
        }
    }

    /// The addresses that a host name and port resolve to, in an order that is the same on all nodes. An IP address
    /// with a port is returned as it is.
    pub async fn resolve(&self, address: &str, within: Duration) -> io::Result<Vec<String>> {
        let resolved = timeout(within, socket::resolve(&self.inner().options.transport, address)).await;
        resolved.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "the name is not resolved")))
    }
}
