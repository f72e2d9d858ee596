//! Resolves the host names of other nodes. While that fails, a member is dialled where it was last found; the handshake
//! checks who answers there. The system does not tell a name server that is down from a name that is unknown.

use super::error::DialError;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Beyond this number, all names are forgotten.
const NAMES_MAX: usize = 4096;

/// What the members' names were last resolved to.
#[derive(Default)]
pub(super) struct Names(Mutex<BTreeMap<String, Vec<SocketAddr>>>);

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
            Ok(addresses) => {
                if is_member {
                    self.with_room().insert(address.to_owned(), addresses.clone());
                }
                Ok(Resolved { addresses, failure: None })
            }
            // It is no host with a port.
            Err(source) if source.kind() == io::ErrorKind::InvalidInput => {
                Err(DialError::Unreachable { address: address.to_owned(), source })
            }
            Err(error) => {
                let failure = DialError::Unresolved { address: address.to_owned(), why: error.to_string() };
                match locked(&self.0).get(address).filter(|_| is_member) {
                    Some(addresses) => Ok(Resolved { addresses: addresses.clone(), failure: Some(failure) }),
                    None => Err(failure),
                }
            }
        }
    }

    /// The member with this address has connected from `host`. After a restart, nothing else may be known of it.
    pub(super) fn note_caller(&self, address: &str, host: IpAddr) {
        if let Some(port) = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
            self.with_room().entry(address.to_owned()).or_insert_with(|| vec![SocketAddr::new(host, port)]);
        }
    }

    fn with_room(&self) -> MutexGuard<'_, BTreeMap<String, Vec<SocketAddr>>> {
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

        assert_eq!(resolved(true, Ok(at(2))), Some(at(2)));
        assert_eq!((resolved(true, failure()), resolved(false, failure())), (Some(at(2)), None));
    }
}
