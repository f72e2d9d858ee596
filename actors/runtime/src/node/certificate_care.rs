//! Maintains the certificates of a running node: reads them again when the files change, replaces connections that do
//! not use them yet, and warns before they expire. This module only decides when.

use ringwork_cluster::context::node_core::NodeCore;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_net::Network;
use ringwork_net::certificates::{AUTHORITY_FILE, Certificates, HTTPS_CERTIFICATE_FILE};
use ringwork_platform::spawner::spawn;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the files and connections are checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_secs(86_400);
/// From this long before the end of a certificate, there is a warning each day.
const WARN_BEFORE: Duration = DAY.saturating_mul(30);

/// Starts the checks, if the node can have certificates. They end with the node.
pub(super) fn start(core: &Arc<NodeCore>, network: Network) {
    let Some(certificates) = network.certificates().cloned() else { return };
    let weak = Arc::downgrade(core);
    let ticker = core.ticker.clone();
    core.spawner.on_control(move || {
        spawn(async move {
            let mut monitor = CertificateMonitor { certificates, network, trouble: None, warned: None };
            loop {
                tokio::time::sleep(ticker.until_next(CHECK_EVERY)).await;
                if !monitor.check(&weak) {
                    return;
                }
            }
        });
    });
}

struct CertificateMonitor {
    certificates: Arc<Certificates>,
    network: Network,
    /// The last error, and whether it was logged. Files that are just being copied are wrong for a moment.
    trouble: Option<(String, bool)>,
    /// Wall time of the last warning.
    warned: Option<Duration>,
}

impl CertificateMonitor {
    /// Returns false when the node has ended.
    fn check(&mut self, node: &Weak<NodeCore>) -> bool {
        let Some(node) = node.upgrade().filter(|node| !node.is_stopping()) else { return false };
        self.certificates.set_confirmed_ms(node.horizon().confirmed_ms);
        match self.certificates.read_again() {
            Ok(changed) => {
                self.trouble = None;
                if changed {
                    tracing::info!(directory = %self.certificates.directory().display(), "new certificates are in use");
                }
            }
            Err(error) => {
                let text = error.to_string();
                let is_old = self.trouble.as_ref().is_some_and(|(known, _)| *known == text);
                let was_logged = is_old && self.trouble.as_ref().is_some_and(|(_, logged)| *logged);
                if is_old && !was_logged {
                    tracing::warn!(
                        error = text,
                        "certificates cannot be used; those from before stay in use"
                    );
                }
                self.trouble = Some((text, is_old));
            }
        }

        self.warn_of_expiry(Duration::from_millis(node.clock.wall_ms()));
        self.network.renew_connections();
        true
    }

    fn warn_of_expiry(&mut self, now: Duration) {
        let Some(own) = self.certificates.current() else { return };
        let (expires, file) = own.first_expiry;
        let left = expires.saturating_sub(now);
        if left > WARN_BEFORE || self.warned.is_some_and(|warned| now < warned + DAY) {
            return;
        }

        self.warned = Some(now);
        let days = left.as_secs() / DAY.as_secs();
        let directory = self.certificates.directory().display();
        let (whose, remedy) = match file {
            HTTPS_CERTIFICATE_FILE => ("that clients are shown", "replace it".to_owned()),
            AUTHORITY_FILE => ("of the authority", "docs/security.md says how to renew it".to_owned()),
            _ => ("of this node", format!("renew it with '{PROGRAM} cert create'")),
        };
        tracing::warn!(days, %directory, file, "the certificate {whose} expires soon; {remedy}");
    }
}
