//! Resolves the host names of other nodes. While that fails, a member is dialled where it was last found; the handshake
//! checks who answers there. The system does not tell a name server that is down from a name that is unknown.
//!
//! A cached answer can be as wrong as none: a pod that is replaced keeps its name, and gets another address. So a
//! member is also dialled where it has last connected from.

use super::error::DialError;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Beyond this number, all names are forgotten.
const NAMES_MAX: usize = 4096;

/// What is known of the members' names.
#[derive(Default)]
pub(super) struct Names(Mutex<BTreeMap<String, Known>>);

#[derive(Default)]
struct Known {
    /// The last answer of the name server.
    found: Vec<SocketAddr>,
    /// Where the member has connected from since that answer last changed.
    caller: Option<SocketAddr>,
}

impl Known {
    /// The caller comes last, because it may only be a gateway.
    fn addresses(&self) -> Vec<SocketAddr> {
        self.found.iter().copied().chain(self.caller.filter(|caller| !self.found.contains(caller))).collect()
    }
}

/// The addresses to dial.
pub(super) struct Resolved {
    pub(super) addresses: Vec<SocketAddr>,
    /// Why they are only the last known ones.
    pub(super) failure: Option<DialError>,
}

impl Names {
    /// Waits for the answer to a lookup. `is_member` says that the caller will check the identity of the node.
    pub(super) async fn resolve(
        &self,
        address: &str,
        is_member: bool,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
        within: Duration,
    ) -> Result<Resolved, DialError> {
        let silence =
            || io::Error::other(format!("the name server has not answered within {} ms", within.as_millis()));
        self.decide(
            address,
            is_member,
            tokio::time::timeout(within, lookup).await.unwrap_or_else(|_| Err(silence())),
        )
    }

    fn decide(
        &self,
        address: &str,
        is_member: bool,
        found: io::Result<Vec<SocketAddr>>,
    ) -> Result<Resolved, DialError> {
        match found {
            Ok(found) if is_member => {
                let mut all = self.with_room();
                let known = all.entry(address.to_owned()).or_default();
                // A new answer is later than the call.
                let has_changed = !known.found.is_empty() && !found.iter().any(|it| known.found.contains(it));
                *known = Known { found, caller: known.caller.filter(|_| !has_changed) };
                Ok(Resolved { addresses: known.addresses(), failure: None })
            }
            Ok(addresses) => Ok(Resolved { addresses, failure: None }),
            // It is no host with a port.
            Err(source) if source.kind() == io::ErrorKind::InvalidInput => {
                Err(DialError::Unreachable { address: address.to_owned(), source })
            }
            Err(error) => {
                let failure = DialError::Unresolved { address: address.to_owned(), why: error.to_string() };
                match locked(&self.0).get(address).filter(|_| is_member) {
                    Some(known) => Ok(Resolved { addresses: known.addresses(), failure: Some(failure) }),
                    None => Err(failure),
                }
            }
        }
    }

    /// The member with this address has connected from `host`. After a restart, nothing else may be known of it.
    pub(super) fn note_caller(&self, address: &str, host: IpAddr) {
        if let Some(port) = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
            self.with_room().entry(address.to_owned()).or_default().caller =
                Some(SocketAddr::new(host, port));
        }
    }

    fn with_room(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        let mut last_found = locked(&self.0);
        if last_found.len() >= NAMES_MAX {
            last_found.clear();
        }
        last_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_is_dialled_at_its_last_address() {
        let at = |host| vec![SocketAddr::from(([10, 0, 0, host], 8099))];
        let names = Names::default();
        let resolved =
            |is_member, found| names.decide("n2.test:8099", is_member, found).map(|it| it.addresses).ok();
        let failure = || Err(io::Error::other("try again"));
        assert_eq!(resolved(true, failure()), None);

        names.note_caller("n2.test:8099", [10, 0, 0, 1].into());
        assert_eq!(resolved(true, failure()), Some(at(1)));

        assert_eq!(resolved(true, Ok(at(1))), Some(at(1)));
        assert_eq!(resolved(true, Ok(at(2))), Some(at(2)));
        assert_eq!((resolved(true, failure()), resolved(false, failure())), (Some(at(2)), None));

        // It has moved, and the name server does not know that yet.
        names.note_caller("n2.test:8099", [10, 0, 0, 3].into());
        assert_eq!(resolved(true, Ok(at(2))), Some([at(2), at(3)].concat()));
        assert_eq!((resolved(false, Ok(at(2))), resolved(true, Ok(at(3)))), (Some(at(2)), Some(at(3))));
    }
}
