//! The settings for visitors. The comments appear in `config/reference.toml`.

// `section!` makes the type public, and programs do not need it.
#![allow(unreachable_pub)]

use super::{Kind, Settings, SettingsOfModule, Span};
use crate::{declare, section};
use actix_web::http::Uri;
use std::net::IpAddr;

declare!(SettingsOfModule::of::<VisitorSettings>());

section! {
    /// The application's end users (visitors), who log in with a JWT. Use the same values on all nodes.
    VisitorSettings at "visitors" {
        /// The identity provider, exactly as in the claim `iss`. Without it, no JWT is accepted.
        issuer: String = String::new(), Kind::TEXT;
        /// The audience that the claim `aud` must contain. For ID tokens, that is the client id of the application.
        audience: String = String::new(), Kind::TEXT;
        /// Further audiences that are accepted, such as the client id of a mobile app.
        other_audiences: Vec<String> = Vec::new(), Kind::TEXTS;
        /// The claim that is compared with the audiences. Some providers name the application in `azp` or
        /// `client_id` instead.
        audience_claim: String = "aud".to_owned(), Kind::TEXT;
        /// A file or an HTTPS URL with the provider's keys, as a JSON Web Key Set (JWKS). By default it is
        /// found by OpenID Connect (OIDC) discovery at the issuer.
        keys: String = String::new(), Kind::TEXT;
        /// How often the JWKS is refreshed, and so how long a revoked key is still accepted. After a key
        /// rotation, new keys are accepted at once.
        keys_interval: Span = Span::from_secs(60),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(86_400) };
        /// The claim that names a visitor. It must never change, never pass to another person, and be the same in all
        /// of your apps. For some providers that is not `sub`: see docs/identity-providers.md.
        id_claim: String = "sub".to_owned(), Kind::TEXT;
        /// Further identity providers, each in a table `[[visitors.other_providers]]` with a `name`, an `issuer` and
        /// an `audience`. It may also have `other_audiences`, `audience_claim`, `keys` and `id_claim`. The ids of
        /// its visitors begin with its name and a colon, so never change that name.
        other_providers: Vec<String> = Vec::new(), Kind::TABLES;
        /// The clock skew that is allowed between the identity provider and the node.
        clock_tolerance: Span = Span::from_secs(10),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(300) };
        /// Whether the token `dev:NAME` logs in as any visitor. `dev` sets it. It never works in a secured cluster.
        development_login: bool = false, Kind::Flag;
        /// The public URLs of the nodes, if no proxy is in front of them. Pages from these origins may open
        /// WebSockets at all nodes.
        urls: Vec<String> = Vec::new(), Kind::Origins { max: 64 };
        /// The rate limit for requests and WebSocket messages of one visitor at one node. A burst may be ten
        /// times as large. For anonymous visitors, this and the next two limits apply per IP address.
        requests_per_second: u32 = 50, Kind::Count { min: 1, max: 10_000_000 };
        /// The rate limit for keys that one visitor creates through one node. A burst may use the whole hour's quota.
        new_keys_per_hour: u32 = 600, Kind::Count { min: 0, max: 1_000_000_000 };
        /// Maximum WebSockets and streams of one visitor at one node. All visitors together may use three
        /// quarters of `http.connections_max`.
        sockets_max: usize = 16, Kind::Count { min: 1, max: 1_048_576 };
    }
}

/// Whoever could change keys on their way could log in as anybody.
pub(crate) fn check_url(url: &str) -> Result<(), String> {
    let parsed = url.parse::<Uri>().unwrap_or_default();
    let host = parsed.host().unwrap_or_default().trim_matches(['[', ']']);
    match parsed.scheme_str() {
        Some("https") => Ok(()),
        Some("http") if host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback()) => {
            Ok(())
        }
        _ => Err(format!("keys are fetched with https://, or from this machine, and not from {url:?}")),
    }
}

/// The settings of one identity provider.
#[derive(Clone, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProviderSettings {
    /// Empty for that of `visitors.issuer`.
    pub(crate) name: String,
    pub(crate) issuer: String,
    pub(crate) audience: String,
    pub(crate) other_audiences: Vec<String>,
    pub(crate) audience_claim: String,
    pub(crate) keys: String,
    pub(crate) id_claim: String,
}

impl Default for ProviderSettings {
    fn default() -> Self {
        VisitorSettings::default().first_provider()
    }
}

impl ProviderSettings {
    pub(crate) fn has_key_file(&self) -> bool {
        !self.keys.is_empty() && !self.keys.contains("://")
    }

    /// How errors name its table.
    pub(crate) fn table(&self) -> String {
        if self.name.is_empty() {
            "visitors".to_owned()
        } else {
            format!("visitors.other_providers[{}]", self.name)
        }
    }

    fn check(&self) -> Result<(), String> {
        let table = self.table();
        if self.issuer.is_empty() || self.audience.is_empty() {
            return Err(format!("tokens need both {table}.issuer and {table}.audience"));
        }
        if self.other_audiences.iter().chain([&self.id_claim, &self.audience_claim]).any(String::is_empty) {
            return Err(format!(
                "{table}.id_claim, audience_claim and other_audiences cannot have an empty text"
            ));
        }
        if self.audience_claim == "iss" {
            return Err(format!(
                "{table}.audience_claim cannot be iss, which all applications of a provider share; try aud or azp"
            ));
        }
        if self.has_key_file() {
            return Ok(());
        }

        let url = if self.keys.is_empty() { &self.issuer } else { &self.keys };
        check_url(url).map_err(|why| format!("{table}.keys: {why}"))
    }
}

impl VisitorSettings {
    fn first_provider(&self) -> ProviderSettings {
        let Self { issuer, audience, other_audiences, audience_claim, keys, id_claim, .. } = self.clone();
        ProviderSettings {
            name: String::new(),
            issuer,
            audience,
            other_audiences,
            audience_claim,
            keys,
            id_claim,
        }
    }

    /// All identity providers, beginning with that of `visitors.issuer`.
    pub(crate) fn providers(&self) -> Result<Vec<ProviderSettings>, String> {
        let has_texts = [&self.issuer, &self.audience, &self.keys].iter().any(|text| !text.is_empty());
        let mut providers = Vec::new();
        if has_texts || !self.other_audiences.is_empty() {
            providers.push(self.first_provider());
        }

        for table in &self.other_providers {
            let wrong = |why: &dyn std::fmt::Display| format!("visitors.other_providers: {why}");
            // An error in a value names no position. That would be one in JSON, which the operator has not written.
            let other: ProviderSettings = serde_json::from_str(table)
                .and_then(serde_json::from_value)
                .map_err(|error| wrong(&error))?;

            let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if !(1..=32).contains(&other.name.len()) || !other.name.bytes().all(is_plain) {
                return Err(wrong(&"each needs a name of up to 32 small letters, digits and hyphens"));
            }
            if providers.iter().any(|earlier| earlier.name == other.name || earlier.issuer == other.issuer) {
                return Err(wrong(&format!(
                    "{} repeats a name or an issuer; see other_audiences",
                    other.name
                )));
            }
            providers.push(other);
        }

        providers.iter().try_for_each(ProviderSettings::check)?;
        Ok(providers)
    }

    /// The error says which settings do not fit together.
    pub(crate) fn check(settings: &Settings) -> Result<(), String> {
        let own: Self = settings.section();
        if own.development_login && settings.security.required {
            return Err("visitors.development_login cannot be on with security.required".to_owned());
        }
        own.providers().map(drop)
    }
}
