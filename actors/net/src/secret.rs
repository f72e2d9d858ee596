//! Certificates that are made from the cluster's *secret*: a directory with the certificate and the key of its
//! authority. Whoever has that signs a certificate for itself, and keeps it in memory only.

use super::authority::{AUTHORITY_DAYS, Authority, Issued};
use super::certificates::{AUTHORITY_FILE, CertificateError, Holder, read, wrong};
use ringwork_platform::time::Clock;
use std::path::Path;
use std::time::Duration;

/// The private key of the authority.
pub const AUTHORITY_KEY_FILE: &str = "authority-key.pem";
/// A token that may read the status and the metrics.
pub const MONITOR_TOKEN_FILE: &str = "monitor-token";
/// A token that may also make backups.
pub const BACKUP_TOKEN_FILE: &str = "backup-token";
/// The name in the certificates of operators.
pub const OPERATOR: &str = "operator";
/// A certificate is renewed after this part of its lifetime, which leaves time to notice a failure.
const RENEWALS_PER_LIFETIME: u32 = 3;

/// What a node needs to sign its own certificates.
pub struct SelfIssuing {
    /// The node's name.
    pub name: String,
    /// The names and addresses by which clients reach it.
    pub hosts: Vec<String>,
    /// How long each certificate is valid.
    pub lifetime: Duration,
    /// The machine's clock, by which TLS checks certificates.
    pub clock: Clock,
}

impl SelfIssuing {
    pub(super) fn issue(&self, directory: &Path) -> Result<Issued, CertificateError> {
        let issued = authority_in(directory)?.for_node_during(
            &self.name,
            &self.hosts,
            now(&self.clock),
            self.lifetime,
        );
        issued.map_err(|error| wrong(directory, error))
    }

    /// Whether a certificate with this end is to be replaced. It also is if the clock was set back beyond its start.
    pub(super) fn is_due(&self, expires: Duration) -> bool {
        let left = expires.saturating_sub(now(&self.clock));
        left <= self.lifetime - self.lifetime / RENEWALS_PER_LIFETIME
            || left > self.lifetime + super::authority::CLOCKS_DIFFER / 2
    }
}

fn now(clock: &Clock) -> Duration {
    Duration::from_millis(clock.wall_ms())
}

/// The key's file mode is not checked. Containers get it as a mounted file of another user, in a private directory.
fn authority_in(directory: &Path) -> Result<Authority, CertificateError> {
    let key = directory.join(AUTHORITY_KEY_FILE);
    if std::fs::File::open(&key).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
        let why = "this user may not read it. A container needs mode 644 for the files, and their directory keeps \
                   other users out; 'deploy' sets both";
        return Err(wrong(&key, why));
    }

    let text = |name| read(&directory.join(name)).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Authority::open(&text(AUTHORITY_FILE)?, &text(AUTHORITY_KEY_FILE)?)
        .map_err(|error| wrong(directory, error))
}

/// Whether a directory has a secret that this user may read. The authority of a company names no cluster, so it is
/// none. Nor is the directory of `cert create`, which users name to trust its authority, and then log in as themselves.
pub(super) fn is_in(directory: &Path) -> bool {
    let names_cluster =
        || read(&directory.join(AUTHORITY_FILE)).is_ok_and(|text| Holder::of_pem(&text).is_ok());
    let has_key = std::fs::File::open(directory.join(AUTHORITY_KEY_FILE)).is_ok();

    has_key && !directory.join(OPERATOR).exists() && names_cluster()
}

/// An operator's certificate for one process. It lasts as long as an authority, because the process may be a service.
pub(super) fn issue_for_operator(directory: &Path) -> Result<Issued, CertificateError> {
    let issued = authority_in(directory)?.for_operator(OPERATOR, now(&Clock::system()), AUTHORITY_DAYS);
    issued.map_err(|error| wrong(directory, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::Certificates;
    use ringwork_platform::time::TimeSource;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    const DAY_MS: u64 = 86_400_000;

    struct WallClock(AtomicU64);

    impl TimeSource for WallClock {
        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn moment(&self) -> Duration {
            Duration::ZERO
        }
    }

    fn write_secret(directory: &Path, cluster: &str) {
        let Issued { certificate, key } = Authority::create(cluster, now(&Clock::system())).unwrap();
        for (name, text) in [(AUTHORITY_FILE, certificate), (AUTHORITY_KEY_FILE, key)] {
            std::fs::write(directory.join("next"), text).unwrap();
            std::fs::rename(directory.join("next"), directory.join(name)).unwrap();
        }
    }

    #[test]
    fn the_directory_of_distributed_certificates_is_no_secret() {
        let directory = tempfile::tempdir().unwrap();
        write_secret(directory.path(), "east");
        assert!(is_in(directory.path()));

        std::fs::create_dir(directory.path().join(OPERATOR)).unwrap();
        assert!(!is_in(directory.path()));
    }

    #[test]
    fn a_node_renews_its_certificate_in_time_and_follows_a_new_secret() {
        let directory = tempfile::tempdir().unwrap();
        let wall = Arc::new(WallClock(Clock::system().wall_ms().into()));
        let open = || {
            let issuing = SelfIssuing {
                name: "n1".to_owned(),
                hosts: vec!["n1.example".to_owned()],
                lifetime: Duration::from_millis(90 * DAY_MS),
                clock: Clock::of(wall.clone()),
            };
            Certificates::open_secret(directory.path(), issuing)
        };
        assert!(open().unwrap_err().to_string().contains(AUTHORITY_FILE));

        write_secret(directory.path(), "east");
        let certificates = open().unwrap();
        let details = || certificates.current().unwrap().details.clone();
        let first = details();
        assert!(first.holder.name == "n1" && first.host_names.contains(&"n1.example".to_owned()));

        wall.0.fetch_add(29 * DAY_MS, Ordering::Relaxed);
        assert_eq!(certificates.read_again(), Ok(false));
        wall.0.fetch_add(2 * DAY_MS, Ordering::Relaxed);
        assert_eq!(certificates.read_again(), Ok(true));
        assert_eq!(details().expires, first.expires + Duration::from_millis(31 * DAY_MS));

        wall.0.fetch_sub(DAY_MS, Ordering::Relaxed);
        assert_eq!(certificates.read_again(), Ok(true), "the certificate would not be valid yet");

        write_secret(directory.path(), "west");
        assert_eq!((certificates.read_again(), &*details().holder.cluster), (Ok(true), "west"));
    }
}
