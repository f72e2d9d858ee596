//! Sets up a node's visitors, and keeps the keys of their identity provider current.

use crate::command::outgoing::install_crypto_provider;
use crate::command::proxy::{self, Proxy};
use crate::command::source;
use crate::settings::visitors::{ProviderSettings, VisitorSettings, check_url};
use crate::settings::{Engine, Settings};
use actix_web::dev::fn_service;
use actix_web::web;
use encoding_rs_io::DecodeReaderBytes;
use ringwork_http::front::AppState;
use ringwork_http::front::input::without_bom;
use ringwork_http::visitors::keys::KeySet;
use ringwork_http::visitors::quota::Limits;
use ringwork_http::visitors::routes::OpenRoutes;
use ringwork_http::visitors::{Issuer, Options, Provider, Visitors};
use ringwork_net::certificates;
use ringwork_platform::time::Clock;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// In the data directory. With it, a node can start while the provider is down.
const COPY_FILE_STEM: &str = "visitor-keys";
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
const FETCH_WITHIN: Duration = Duration::from_secs(10);
/// Tokens with made-up keys cause no more requests to the provider than this allows.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// `None` if neither the program nor the settings have visitors.
pub(super) fn of(
    settings: &Settings,
    routes: OpenRoutes,
    connections_max: usize,
) -> Result<Option<Visitors>, String> {
    let own: VisitorSettings = settings.section();
    let providers = own.providers()?;
    if routes.is_empty() && providers.is_empty() {
        return Ok(None);
    }
    for provider in providers.iter().filter(|provider| provider.has_key_file()) {
        read_file(&provider.keys).map_err(|why| format!("{}.keys: {why}", provider.table()))?;
    }

    let providers = providers.into_iter().map(|provider| Provider {
        id_prefix: if provider.name.is_empty() { String::new() } else { format!("{}:", provider.name) },
        issuer: provider.issuer,
        audiences: [vec![provider.audience], provider.other_audiences].concat(),
        audience_claim: provider.audience_claim,
        id_claim: provider.id_claim,
        clock_tolerance: own.clock_tolerance.duration(),
    });
    let VisitorSettings { urls, requests_per_second, new_keys_per_hour, sockets_max, .. } = own;

    // The other connections are for requests and operators.
    let all_sockets_max = connections_max * 3 / 4;
    let options = Options {
        has_development_login: own.development_login,
        urls,
        limits: Limits { requests_per_second, new_keys_per_hour, sockets_max, all_sockets_max },
    };
    Ok(Some(Visitors::new(options, providers.collect(), routes, Clock::system())))
}

fn read_text(file: &Path) -> Result<String, String> {
    let bytes = source::read(file, DOCUMENT_BYTES_MAX as u64).map_err(|error| error.to_string())?;
    std::io::read_to_string(DecodeReaderBytes::new(&bytes[..]))
        .map_err(|error| format!("{}: {error}", file.display()))
}

fn read_file(file: &str) -> Result<KeySet, String> {
    KeySet::parse(&read_text(Path::new(file))?).map_err(|why| format!("{file}: {why}"))
}

struct Source {
    settings: ProviderSettings,
    interval: Duration,
    client: Option<awc::Client>,
    /// `None` on a node without a disk.
    copy: Option<PathBuf>,
    copied: Value,
}

impl Source {
    /// A copy counts only for the settings with which it was fetched.
    fn name(&self) -> Value {
        json!([self.settings.issuer, self.settings.keys])
    }

    fn read_copy(&self) -> Option<KeySet> {
        let text = read_text(self.copy.as_ref()?).ok()?;
        serde_json::from_str::<Value>(&text).ok().filter(|copy| copy["source"] == self.name())?;
        KeySet::parse(&text).ok()
    }

    /// Nothing waits for the disk: the keys count also if it hangs.
    fn write_copy(&mut self, keys: &Value) {
        let Some(path) = self.copy.clone().filter(|_| self.copied != *keys) else { return };
        let text = json!({ "source": self.name(), "keys": keys }).to_string();
        self.copied = keys.clone();

        spawn_blocking(move || {
            let next = path.with_extension("next");
            let written =
                File::create(&next).and_then(|mut file| file.write_all(text.as_bytes()).and(file.sync_all()));
            if let Err(error) = written.and_then(|()| fs::rename(&next, &path)) {
                // The old copy may have a key that was withdrawn.
                let _ = fs::remove_file(&path);
                tracing::warn!(%error, path = %path.display(), "cannot keep a copy of the visitors' keys");
            }
        });
    }

    fn client(&mut self) -> Result<&awc::Client, String> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let encryption =
                    certificates::for_client_that_trusts(rustls_native_certs::load_native_certs().certs);
                install_crypto_provider();
                let proxy = Proxy::from_environment();
                let connector = awc::Connector::new()
                    .connector(fn_service(move |to| proxy::connect(proxy.clone(), to)))
                    .rustls_0_23(encryption.map_err(|error| error.to_string())?);
                let agent = ("user-agent", concat!("ringwork/", env!("CARGO_PKG_VERSION")));
                awc::Client::builder()
                    .connector(connector)
                    .disable_redirects()
                    .add_default_header(agent)
                    .finish()
            }
        };
        Ok(self.client.insert(client))
    }

    async fn get(&mut self, url: &str) -> Result<Value, String> {
        check_url(url)?;
        let failed = |why: &dyn std::fmt::Display| format!("{url}: {why}");
        let mut answer =
            self.client()?.get(url).force_close().send().await.map_err(|error| failed(&error))?;
        if !answer.status().is_success() {
            return Err(failed(&answer.status()));
        }

        let body = answer.body().limit(DOCUMENT_BYTES_MAX).await.map_err(|error| failed(&error))?;
        serde_json::from_slice(without_bom(&body)).map_err(|error| format!("{url} has no JSON: {error}"))
    }

    async fn discover(&mut self) -> Result<String, String> {
        let url = format!("{}/.well-known/openid-configuration", self.settings.issuer.trim_end_matches('/'));
        let found = self.get(&url).await?;
        if found["issuer"] != self.settings.issuer {
            return Err(format!(
                "{url} names the issuer {:.200}, unlike {}.issuer",
                found["issuer"].to_string(),
                self.settings.table()
            ));
        }
        found["jwks_uri"].as_str().map(str::to_owned).ok_or_else(|| format!("{url} has no jwks_uri"))
    }

    async fn fetch(&mut self) -> Result<KeySet, String> {
        let place = self.settings.keys.clone();
        if self.settings.has_key_file() {
            return spawn_blocking(move || read_file(&place)).await.map_err(|error| error.to_string())?;
        }

        let url = if place.is_empty() { self.discover().await? } else { place };
        let set = self.get(&url).await?;
        let keys = KeySet::parse(&set.to_string()).map_err(|why| format!("{url}: {why}"))?;
        self.write_copy(&set["keys"]);
        Ok(keys)
    }

    async fn keep_current(mut self, state: &AppState, issuer: &Issuer) {
        if let Some(keys) = self.read_copy() {
            issuer.renew_keys(async { Ok(keys) }).await;
        }

        loop {
            let (_, failure_before) = issuer.key_status();
            let late = |_| Err(format!("no answer within {FETCH_WITHIN:?}"));
            if issuer
                .renew_keys(async { timeout(FETCH_WITHIN, self.fetch()).await.unwrap_or_else(late) })
                .await
            {
                state.security.recheck();
            }

            let (known, failure) = issuer.key_status();
            if let Some(why) = failure.as_ref().filter(|_| failure != failure_before) {
                tracing::warn!(why, known, "cannot renew the visitors' keys; the known ones still count");
            }

            let interval = self.interval.min(failure.map_or(Duration::MAX, |_| RETRY_AFTER));
            sleep(PAUSE_MIN).await;
            let _ = timeout(interval.saturating_sub(PAUSE_MIN), issuer.keys_wanted.notified()).await;
        }
    }
}

/// Renews the keys until the node stops.
pub(super) fn follow_keys(settings: &Settings, state: web::Data<AppState>) {
    let Some(visitors) = state.security.visitors() else { return };
    let own: VisitorSettings = settings.section();

    // The start has checked the settings.
    for (provider, issuer) in own.providers().unwrap_or_default().into_iter().zip(visitors.issuers.clone()) {
        let separator = if provider.name.is_empty() { "" } else { "-" };
        let file = format!("{COPY_FILE_STEM}{separator}{}.json", provider.name);
        let copy = (settings.store.engine == Engine::Disk).then(|| settings.node.data_dir.join(file));
        let source = Source {
            settings: provider,
            interval: own.keys_interval.duration(),
            client: None,
            copy,
            copied: Value::Null,
        };

        let state = state.clone();
        actix_rt::spawn(async move {
            let mut closing = state.closing.clone();
            tokio::select! {
                () = source.keep_current(&state, &issuer) => {}
                _ = closing.wait_for(|is_closing| *is_closing) => {}
            }
        });
    }
}
