//! Resolves the host names of other nodes. While the name server is silent, a member is dialled where it was last
//! found; the handshake checks who answers there. A name server that says "unknown" is believed.

use super::error::DialError;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

/// Beyond this number, all names are forgotten.
const NAMES_MAX: usize = 4096;

/// What the members' names were last resolved to.
static LAST_FOUND: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

/// The socket addresses of a host and a port. `is_member` says that the caller will check the identity of the node.
pub(super) async fn resolve(
    address: &str,
    is_member: bool,
    within: Duration,
) -> Result<Vec<SocketAddr>, DialError> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let found = tokio::time::timeout(within, tokio::net::lookup_host(address)).await.ok();
    decide(address, is_member, found.map(|found| found.map(Vec::from_iter)), within)
}

/// `found` is `None` if the name server has not answered in time.
fn decide(
    address: &str,
    is_member: bool,
    found: Option<io::Result<Vec<SocketAddr>>>,
    within: Duration,
) -> Result<Vec<SocketAddr>, DialError> {
    let unresolved = |why: String| DialError::Unresolved { address: address.to_owned(), why };
    let mut last_found = locked(&LAST_FOUND);

    match found {
        Some(Ok(found)) => {
            if last_found.len() >= NAMES_MAX {
                last_found.clear();
            }
            last_found.extend(is_member.then(|| (address.to_owned(), found.clone())));
            Ok(found)
        }
        // It is no host with a port.
        Some(Err(source)) if source.kind() == io::ErrorKind::InvalidInput => {
            Err(DialError::Unreachable { address: address.to_owned(), source })
        }
        Some(Err(error)) => {
            last_found.remove(address);
            Err(unresolved(error.to_string()))
        }
        None => last_found.get(address).filter(|_| is_member).cloned().ok_or_else(|| {
            unresolved(format!("the name server has not answered within {} ms", within.as_millis()))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silent_name_server_is_passed_over_and_only_for_members() {
        let at = vec![SocketAddr::from(([10, 0, 0, 2], 8099))];
        let resolved = |is_member, found| decide("n2.test:8099", is_member, found, Duration::from_secs(3));
        assert!(resolved(true, None).unwrap_err().to_string().contains("name server has not answered"));

        assert_eq!(resolved(true, Some(Ok(at.clone()))).unwrap(), at);
        assert_eq!(resolved(true, None).unwrap(), at);
        assert!(resolved(false, None).is_err());

        assert!(resolved(true, Some(Err(io::Error::other("unknown")))).is_err());
        assert!(resolved(true, None).is_err());
    }
}
