//! The security of a starting node: its certificates, the tokens of its secret, and the settings that operators change
//! while it runs.

use super::{LOG_TARGET, ServeError};
use crate::command::access::read_login;
use crate::settings::Settings;
use crate::settings::production::SecretSettings;
use ringwork_cluster::context::run_time_settings::RunTimeSetting;
use ringwork_core::cluster::metadata::Family;
use ringwork_http::security::account::{ANY, Account, stored_token};
use ringwork_http::security::proxies::Proxies;
use ringwork_http::security::{SECURITY_REQUIRED, Security, TRUSTED_PROXIES};
use ringwork_net::certificates::Certificates;
use ringwork_net::secret::{BACKUP_TOKEN_FILE, MONITOR_TOKEN_FILE, SelfIssuing};
use ringwork_platform::time::Clock;
use ringwork_runtime::node::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::watch;

/// A shorter token could be guessed.
const TOKEN_CHARACTERS: RangeInclusive<usize> = 24..=256;

pub(super) fn secret(settings: &Settings) -> Option<SecretSettings> {
    Some(settings.section::<SecretSettings>()).filter(|secret| !secret.secret.as_os_str().is_empty())
}

fn self_issuing(settings: &Settings, secret: &SecretSettings) -> SelfIssuing {
    let advertised =
        settings.cluster.advertise.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
    let listening = [settings.http.address.ip(), settings.cluster.address.ip()];

    let mut hosts = secret.host_names.clone();
    hosts.extend(advertised.map(str::to_owned));
    hosts.extend(listening.iter().filter(|address| !address.is_unspecified()).map(ToString::to_string));

    let lifetime = secret.certificate_lifetime.duration();
    SelfIssuing { name: settings.node.name.clone(), hosts, lifetime, clock: Clock::system() }
}

/// An account for each token that the secret has. Both may read the status and the metrics.
pub(super) fn accounts_of_secret(settings: &Settings) -> Result<BTreeMap<String, Account>, String> {
    let mut accounts = BTreeMap::new();
    let Some(secret) = secret(settings) else { return Ok(accounts) };

    let mut tokens = BTreeSet::new();
    for (name, permission) in [(MONITOR_TOKEN_FILE, "admin.read"), (BACKUP_TOKEN_FILE, "admin.backup")] {
        let file = secret.secret.join(name);
        let text = match read_login(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            read => read.map_err(|error| format!("{} cannot be read: {error}", file.display()))?,
        };

        let token = text.trim_start_matches('\u{feff}').trim();
        if !TOKEN_CHARACTERS.contains(&token.len())
            || !token.bytes().all(|it| it.is_ascii_graphic() && it != b':')
        {
            let (least, most) = TOKEN_CHARACTERS.into_inner();
            return Err(format!(
                "{} must have a token of {least} to {most} ASCII characters, without spaces and colons",
                file.display()
            ));
        }

        if tokens.replace(token.to_owned()).is_some() {
            return Err(format!("{} must differ from {MONITOR_TOKEN_FILE}", file.display()));
        }

        let mut account = Account::default();
        account.tokens.insert(name.to_owned(), stored_token(token, None));
        account.grant(&["admin.read", permission].map(str::to_owned).into(), ANY);
        accounts.insert(format!("{name} (secret)"), account);
    }
    Ok(accounts)
}

/// Opens the certificate directory. It may be empty unless security is required.
pub(super) fn certificates(settings: &Settings) -> Result<Arc<Certificates>, ServeError> {
    let directory = settings.security.directory(&settings.node.data_dir);
    let certificates = match secret(settings) {
        Some(secret) => Certificates::open_secret(&secret.secret, self_issuing(settings, &secret))?,
        None => Certificates::open_for(&directory, Some(&settings.node.name))?,
    };
    if settings.security.required && certificates.current().is_none() {
        return Err(ServeError::Open(directory));
    }
    certificates.require(settings.security.required);
    Ok(certificates)
}

/// `security.required`, which operators can set while nodes run.
pub(super) fn security_setting(settings: &Settings, security: &Arc<Security>) -> RunTimeSetting {
    let configured = settings.security.required;
    let read = move |text: &str| match text.parse::<bool>() {
        Ok(false) if configured => Err("the configuration of this node requires it".to_owned()),
        Ok(required) => Ok(required),
        Err(_) => Err("it takes true or false".to_owned()),
    };
    let security = security.clone();
    RunTimeSetting {
        key: SECURITY_REQUIRED.to_owned(),
        family: Family::Settings,
        takes: "true or false".to_owned(),
        configured: configured.to_string(),
        check: Box::new(move |text| read(text).map(|_| ())),
        apply: Box::new(move |text| read(text).map(|required| security.require(required))),
    }
}

/// `security.trusted_proxies`, which is set only while nodes run.
pub(super) fn proxies_setting(security: &Arc<Security>) -> RunTimeSetting {
    let security = security.clone();
    RunTimeSetting {
        key: TRUSTED_PROXIES.to_owned(),
        family: Family::Settings,
        takes: "addresses and networks, such as 127.0.0.1,10.0.0.0/24; or none".to_owned(),
        configured: "none".to_owned(),
        check: Box::new(|text| Proxies::parse(text).map(drop)),
        apply: Box::new(move |text| Proxies::parse(text).map(|proxies| security.trust(proxies))),
    }
}

/// Keeps the accounts in sync with the cluster metadata until the node stops.
pub(super) fn follow_accounts(node: &Node, security: &Arc<Security>, mut closes: watch::Receiver<bool>) {
    let (mut changes, security) = (node.core().metadata.subscribe(), security.clone());
    let core = node.core().clone();
    security.follow(&core.metadata);
    actix_rt::spawn(async move {
        loop {
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                _ = closes.wait_for(|closes| *closes) => return,
            }
            security.follow(&core.metadata);
        }
    });
}

pub(super) fn warn_if_open(settings: &Settings, security: &Security) {
    let addresses = [settings.http.address, settings.cluster.address];
    let has_certificates = security.certificates().is_some_and(|own| own.current().is_some());
    let is_reached = addresses.iter().any(|address| !address.ip().is_loopback());
    if !security.is_required() && (is_reached || has_certificates) {
        tracing::warn!(
            target: LOG_TARGET,
            "this node is open: everybody who reaches its ports can read and change all data; docs/security.md says \
             how to secure it"
        );
    }
}
