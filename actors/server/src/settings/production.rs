//! The settings for a cluster that runs without an operator's commands. The comments appear in `config/reference.toml`.

// `section!` makes the types public, and programs do not need them.
#![allow(unreachable_pub)]

use super::{Engine, Kind, RetentionAge, Settings, SettingsOfModule, Span};
use crate::{declare, section};
use std::path::PathBuf;

const DAY_SECONDS: u64 = 86_400;

declare!(SettingsOfModule::of::<AutomationSettings>());
declare!(SettingsOfModule::of::<DrainSettings>());
declare!(SettingsOfModule::of::<RestoreSettings>());
declare!(SettingsOfModule::of::<SecretSettings>());

section! {
    /// Changes of the membership without an operator.
    AutomationSettings at "cluster" {
        /// Whether the cluster forms, admits new nodes, and rebuilds nodes with empty volumes by itself; see
        /// docs/automation.md. Set it on all nodes, and give them the same `cluster.seeds`. `ringwork set
        /// cluster.automatic false` pauses it.
        automatic: bool = false, Kind::Flag;
        /// With `cluster.automatic`, a new cluster forms when so many nodes are there, and serves no requests
        /// before that. The number has no effect afterwards.
        expected_nodes: usize = 3, Kind::Count { min: 1, max: 1000 };
        /// With `cluster.automatic`, a member that has been down for so long is removed, and its copies are
        /// made again on the others. Writes that only it had are lost. Choose a time well above that of a
        /// restart or a repair. `forever` leaves the removal to an operator.
        remove_after: RetentionAge = RetentionAge::Forever,
            Kind::Age { min: Span::from_secs(10), max: Span::from_secs(365 * DAY_SECONDS) };
    }
}

section! {
    /// A planned stop behind a load balancer.
    DrainSettings at "http" {
        /// How long a node goes on serving after SIGTERM. Meanwhile `/health/ready` fails, and each answer
        /// closes its connection. Set it above the time in which your load balancer notices that.
        drain_delay: Span = Span::from_secs(0), Kind::Span { min: Span::from_secs(0), max: Span::from_secs(600) };
    }
}

section! {
    /// A cluster that replaces a lost one.
    RestoreSettings at "cluster" {
        /// Whether a new cluster refuses its clients until `ringwork restore` is complete, and then continues
        /// the archive that it came from; see docs/disaster-recovery.md. Set it on all nodes. It has no effect
        /// on a cluster that has been restored or backed up.
        await_restore: bool = false, Kind::Flag;
    }
}

section! {
    /// Certificates and tokens from one secret.
    SecretSettings at "security" {
        /// A directory with the cluster's secret, as `ringwork deploy` creates it. The node then signs and
        /// renews its own certificate, and accepts the tokens in that directory. Use it instead of
        /// `security.certificates`. Empty for none.
        secret: PathBuf = PathBuf::new(), Kind::OptionalPath;
        /// With `security.secret`, further names and IP addresses by which clients reach this node, such as
        /// those of a load balancer. The certificate always has the hosts of `cluster.advertise` and
        /// `http.address`, and localhost.
        host_names: Vec<String> = Vec::new(), Kind::TEXTS;
        /// With `security.secret`, how long the node's certificate is valid. It is renewed after a third of
        /// that time. Below 45d, the warnings of certificates that expire soon never end.
        certificate_lifetime: Span = Span::from_secs(90 * DAY_SECONDS),
            Kind::Span { min: Span::from_secs(30), max: Span::from_secs(3650 * DAY_SECONDS) };
    }
}

/// Refuses a combination of these settings in which one of them would have no effect.
pub fn check(settings: &Settings) -> Result<(), String> {
    let automation = settings.section::<AutomationSettings>();
    let secret = settings.section::<SecretSettings>();
    let has_secret = !secret.secret.as_os_str().is_empty();

    let why = match automation.automatic {
        true if settings.cluster.seeds.is_empty() => {
            "cluster.automatic needs cluster.seeds: give all nodes the same list"
        }
        true if settings.store.engine == Engine::Memory => {
            "cluster.automatic needs store.engine = \"disk\", where a node keeps its identity"
        }
        false if automation != AutomationSettings::default() => {
            "cluster.expected_nodes and cluster.remove_after need cluster.automatic = true"
        }
        _ if has_secret && !settings.security.certificates.as_os_str().is_empty() => {
            "security.secret and security.certificates exclude each other: remove one of them"
        }
        _ if !has_secret && secret != SecretSettings::default() => {
            "security.host_names and security.certificate_lifetime need security.secret"
        }
        _ => return Ok(()),
    };
    Err(why.to_owned())
}
