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
        /// A file or an HTTPS URL with the provider's keys, as a JSON Web Key Set (JWKS). By default it is
        /// found by OpenID Connect (OIDC) discovery at the issuer.
        keys: String = String::new(), Kind::TEXT;
        /// How often the JWKS is refreshed, and so how long a revoked key is still accepted. After a key
        /// rotation, new keys are accepted at once.
        keys_interval: Span = Span::from_secs(60),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(86_400) };
        /// The claim that names a visitor. Choose one that is unique, and that visitors cannot change.
        id_claim: String = "sub".to_owned(), Kind::TEXT;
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

impl VisitorSettings {
    pub(crate) fn has_key_file(&self) -> bool {
        !self.keys.is_empty() && !self.keys.contains("://")
    }

    /// The error says which settings do not fit together.
    pub(crate) fn check(settings: &Settings) -> Result<(), String> {
        let own: Self = settings.section();
        if own.development_login && settings.security.required {
            return Err("visitors.development_login cannot be on with security.required".to_owned());
        }
        if [&own.issuer, &own.audience, &own.keys].iter().all(|text| text.is_empty()) {
            return Ok(());
        }
        if [&own.issuer, &own.audience, &own.id_claim].iter().any(|text| text.is_empty()) {
            return Err(
                "tokens need all of visitors.issuer, visitors.audience and visitors.id_claim".to_owned()
            );
        }

        let url = if own.keys.is_empty() { &own.issuer } else { &own.keys };
        if own.has_key_file() {
            Ok(())
        } else {
            check_url(url).map_err(|why| format!("visitors.keys: {why}"))
        }
    }
}
