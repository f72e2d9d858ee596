//! What links need from a program: requests over HTTP, the lines of streams, and the rules that modules declare.

use crate::command::access::expecting_from;
use crate::command::client::{NodeUrl, explanation, is_not_tls};
use crate::command::outgoing::install_crypto_provider;
use crate::command::whole_body;
use crate::operate::backup::{OF_THE_CLUSTER, Portable};
use crate::settings::Settings;
use awc::error::{ConnectError, SendRequestError};
use awc::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::internal::reason::Reason;
use ringwork_core::replication::directory::Endpoint;
use ringwork_http::front::length::ASK_FOR_LENGTH;
use ringwork_net::certificates::for_client_that_trusts;
use ringwork_replication::{
    Limit, LinkHost, LinkKind, Obstacle, Post, PostFailure, Render, Replacement, Successor, TypedPost,
    shown_url,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// The route at which a node takes the requests of links.
pub(super) const RECEIVE: &str = "/admin/replication/receive";
const URLS_MAX: usize = 32;
const URL_BYTES_MAX: usize = 1024;
const TOKEN_BYTES_MAX: u64 = 4096;
/// Enough for a list of all definitions.
const ANSWER_BYTES_MAX: usize = 16 << 20;
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const WRONG_TOKEN: &str =
    "the token in --token-file is wrong, withdrawn or expired; put a new one into that file";

type Meaning = fn(&Metadata, &str, &[u8]) -> Option<Vec<u8>>;
type Replace = fn(&Metadata, &str, &[u8], &[u8]) -> Result<Replacement, String>;

/// What links have to know of a module's metadata, for [`declare!`](crate::declare). Without this, all its namespaces
/// have definitions.
pub struct Linkable {
    service: &'static str,
    local_namespace: &'static str,
    obstacle: fn(&Metadata) -> Option<String>,
    meaning: Meaning,
    replace: Replace,
    objection: fn(&[u8], usize) -> Option<String>,
    limits: fn(&Settings) -> Vec<Limit>,
    renderings: fn(&Metadata) -> BTreeMap<Vec<u8>, String>,
    successor: fn(&Metadata, &[u8]) -> Option<Successor>,
}

inventory::collect!(Linkable);

impl Linkable {
    /// Declares the module `service` with the defaults: all its entries are definitions, compared byte for byte.
    pub const fn new(service: &'static str) -> Self {
        Self {
            service,
            local_namespace: "",
            obstacle: |_| None,
            objection: |_, _| None,
            meaning: |_, _, value| Some(value.to_vec()),
            replace: |_, _, _, new| Ok(Replacement::new(new.to_vec())),
            limits: |_| Vec::new(),
            renderings: |_| BTreeMap::new(),
            successor: |_, _| None,
        }
    }

    /// See [`LinkHost::meaning`].
    #[doc(hidden)]
    pub const fn compared_by(self, meaning: Meaning) -> Self {
        Self { meaning, ..self }
    }

    /// See [`LinkHost::replacement`].
    #[doc(hidden)]
    pub const fn replaced_by(self, replace: Replace) -> Self {
        Self { replace, ..self }
    }

    /// `objection` says why a cluster with so many copies cannot use a definition.
    #[doc(hidden)]
    pub const fn checked_by(self, objection: fn(&[u8], usize) -> Option<String>) -> Self {
        Self { objection, ..self }
    }

    /// See [`LinkHost::limits`].
    #[doc(hidden)]
    pub const fn with_limits(self, limits: fn(&Settings) -> Vec<Limit>) -> Self {
        Self { limits, ..self }
    }

    /// See [`LinkHost::renderings`].
    #[doc(hidden)]
    pub const fn with_renderings(self, renderings: fn(&Metadata) -> BTreeMap<Vec<u8>, String>) -> Self {
        Self { renderings, ..self }
    }

    /// See [`LinkHost::successor`].
    #[doc(hidden)]
    pub const fn with_successors(self, successor: fn(&Metadata, &[u8]) -> Option<Successor>) -> Self {
        Self { successor, ..self }
    }

    /// A namespace that is never copied to another cluster.
    pub const fn without(self, local_namespace: &'static str) -> Self {
        Self { local_namespace, ..self }
    }

    /// `obstacle` says why the module must not be sent to another cluster.
    pub const fn unless(self, obstacle: fn(&Metadata) -> Option<String>) -> Self {
        Self { obstacle, ..self }
    }
}

fn rules_of(module: &str) -> &'static Linkable {
    const PLAIN: &Linkable = &Linkable::new("");
    inventory::iter::<Linkable>().find(|rules| rules.service == module).unwrap_or(PLAIN)
}

fn portable(module: &str) -> Option<&'static Portable> {
    inventory::iter::<Portable>().find(|portable| portable.service == module)
}

fn is_of(module: &str, namespace: &str) -> bool {
    namespace.split('-').next() == Some(module) && !OF_THE_CLUSTER.contains(&namespace)
}

/// Writes the items of a module as the lines of a stream; `None` if the module is not [`Portable`].
pub fn renderer(module: &str, metadata: &Metadata) -> Option<Render> {
    let portable = portable(module)?;
    let mut exporter = (portable.streamer)(metadata.only(|namespace| is_of(module, namespace)));

    Some(Box::new(move |key, item, version, body| {
        let copies = [Bytes::copy_from_slice(item)];
        let mut lines = exporter(&copies)?;
        if lines.is_empty() {
            lines.extend((portable.deletion)(&copies)?);
            lines.iter_mut().for_each(|line| line["deleted"] = true.into());
        }

        let id = URL_SAFE_NO_PAD.encode(key);
        for (part, mut line) in lines.into_iter().enumerate() {
            line["module"] = portable.service.into();
            line["change"] = json!({ "item": id, "version": version, "part": part });
            body.extend(format!("{line}\n").as_bytes());
        }
        Ok(())
    }))
}

/// A parsed URL of a link.
struct Address {
    server: NodeUrl,
    is_https: bool,
    path: String,
}

impl Address {
    fn parse(url: &str, kind: LinkKind) -> Result<Self, String> {
        let example =
            if kind == LinkKind::Stream { "https://example.org/changes" } else { "https://10.0.0.1:8098" };
        // The URL comes last, because a long message is cut off.
        let wrong = |why: &str| {
            format!("a URL {why}; write it like {example}, not {:?}", explanation(shown_url(url)))
        };
        if url.len() > URL_BYTES_MAX {
            return Err(wrong(&format!("is longer than {URL_BYTES_MAX} bytes")));
        }

        let uri: Uri = url.parse().map_err(|_| wrong("cannot be read"))?;
        let (scheme, authority) =
            uri.scheme_str().zip(uri.authority()).ok_or_else(|| wrong("has no scheme"))?;
        if authority.as_str().contains('@') {
            return Err("a login in a URL is visible to others; use --token-file".to_owned());
        }
        let (server, is_https) = NodeUrl::with_scheme(&format!("{scheme}://{authority}"))
            .map_err(|_| wrong("has a wrong scheme, host or port"))?;

        let path = uri.path().to_owned() + &uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        match kind {
            LinkKind::Stream => Ok(Self { server, is_https, path }),
            _ if path == "/" => Ok(Self { server, is_https, path: RECEIVE.to_owned() }),
            _ => Err(wrong("has a path, which only --stream allows")),
        }
    }
}

/// Checks what an operator has given.
pub(super) fn check(endpoint: &Endpoint, kind: LinkKind, allows_http: bool) -> Result<(), String> {
    if !(1..=URLS_MAX).contains(&endpoint.urls.len()) {
        return Err(format!("a link has 1 to {URLS_MAX} URLs"));
    }

    for url in &endpoint.urls {
        let address = Address::parse(url, kind)?;
        let url = shown_url(url);
        match () {
            () if address.is_https => {}
            () if endpoint.authority.is_some() => {
                return Err(format!("--authority needs https://, not {url}"));
            }
            () if address.server.is_loopback() => {}
            () if endpoint.token_file.is_some() => {
                return Err(format!("{url} would get the token unencrypted; use https://"));
            }
            () if !allows_http => {
                return Err(format!("{url} would get all data unencrypted; use https://, or --allow-http"));
            }
            () => {}
        }
    }
    endpoint.authority.as_deref().map(authorities).transpose()?;
    endpoint.token_file.as_deref().map(read_token).transpose().map(drop)
}

fn authorities(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    let all = all.filter(|all| !all.is_empty() && !pem.contains("PRIVATE KEY"));
    all.ok_or_else(|| {
        "--authority needs a file with only certificates in PEM, such as authority.pem".to_owned()
    })
}

/// Reads a small text file in UTF-8, or in UTF-16 with a byte order mark.
pub fn read_text(path: &Path, bytes_max: u64) -> std::io::Result<String> {
    let found = std::fs::metadata(path)?;
    if !found.is_file() || found.len() > bytes_max {
        return Err(std::io::Error::other(format!("it is not a file of up to {bytes_max} bytes")));
    }
    std::io::read_to_string(encoding_rs_io::DecodeReaderBytes::new(
        std::fs::File::open(path)?.take(bytes_max),
    ))
}

fn read_token(file: &str) -> Result<String, String> {
    // Otherwise an operator could have the node send any of its secrets to any URL.
    if !Path::new(file).is_absolute() || !file.ends_with(".token") {
        return Err("the token file needs an absolute path that ends with .token".to_owned());
    }

    let text = read_text(Path::new(file), TOKEN_BYTES_MAX);
    let text = text.map_err(|error| format!("the node cannot read the token file {file}: {error}"))?;

    // The file may have all that `user add --token` has printed.
    let printed = text.lines().find_map(|line| line.strip_prefix("token: "));
    let token = Some(printed.unwrap_or(&text).trim())
        .filter(|token| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()));
    token
        .map(str::to_owned)
        .ok_or_else(|| format!("the token file {file} must have one token, and nothing else"))
}

/// Links over HTTP.
pub(crate) struct Http {
    limits: BTreeMap<&'static str, Vec<Limit>>,
}

impl Http {
    pub(crate) fn new(settings: &Settings) -> Self {
        let limits = inventory::iter::<Linkable>().map(|rules| (rules.service, rules_of(rules.service)));
        Self { limits: limits.map(|(module, rules)| (module, (rules.limits)(settings))).collect() }
    }
}

impl LinkHost for Http {
    fn connect(&self, endpoint: &Endpoint, url: &str, kind: LinkKind) -> Result<Post, String> {
        let post = self.connect_typed(endpoint, url, kind)?;
        Ok(Box::new(move |body| {
            let answer = post(body);
            Box::pin(async { answer.await.map_err(|failure| failure.why) })
        }))
    }

    fn connect_typed(&self, endpoint: &Endpoint, url: &str, kind: LinkKind) -> Result<TypedPost, String> {
        let Address { server, is_https, path } = Address::parse(url, kind)?;
        let token = endpoint.token_file.as_deref().map(read_token).transpose()?;
        let ipv6 = server.host.parse::<Ipv6Addr>().ok().filter(|_| is_https);

        install_crypto_provider();
        let mut connector = awc::Connector::new().timeout(CONNECT_WITHIN);
        if is_https {
            let of_system = || Ok(rustls_native_certs::load_native_certs().certs);
            let trusted = endpoint.authority.as_deref().map_or_else(of_system, authorities)?;
            let mut encryption =
                for_client_that_trusts(trusted.clone()).map_err(|error| error.to_string())?;
            if let Some(address) = ipv6 {
                encryption =
                    expecting_from(address, encryption, trusted).map_err(|error| error.to_string())?;
            }
            connector = connector.rustls_0_23(encryption);
        }
        let client =
            awc::Client::builder().connector(connector).disable_timeout().disable_redirects().finish();

        let mut request = match ipv6 {
            // This host is neither resolved nor sent.
            Some(address) => client
                .post(format!("https://ipv6.invalid{path}"))
                .address(SocketAddr::from((address, server.port)))
                .insert_header(("host", server.authority())),
            None => client.post(format!(
                "{}://{}{path}",
                if is_https { "https" } else { "http" },
                server.authority()
            )),
        };
        let has_token = token.is_some();
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        if kind != LinkKind::Stream {
            request = request.insert_header(ASK_FOR_LENGTH);
        }
        let request = request
            .insert_header(("user-agent", concat!("ringwork/", env!("CARGO_PKG_VERSION"))))
            .content_type(if kind == LinkKind::Stream {
                "application/x-ndjson"
            } else {
                "application/octet-stream"
            })
            .freeze()
            .map_err(|error| error.to_string())?;

        Ok(Box::new(move |body| Box::pin(answer_to(request.send_body(body), kind, has_token))))
    }

    fn renderer(&self, module: &str, metadata: &Metadata) -> Option<Render> {
        renderer(module, metadata)
    }

    fn obstacle(&self, module: &str, metadata: &Metadata) -> Option<String> {
        inventory::iter::<Linkable>()
            .filter(|rules| rules.service == module)
            .find_map(|rules| (rules.obstacle)(metadata))
    }

    fn has_definitions(&self, module: &str, namespace: &str) -> bool {
        is_of(module, namespace)
            && inventory::iter::<Linkable>().all(|rules| rules.local_namespace != namespace)
    }

    fn meaning(&self, module: &str, metadata: &Metadata, name: &str, value: &[u8]) -> Option<Vec<u8>> {
        (rules_of(module).meaning)(metadata, name, value)
    }

    fn replacement(
        &self,
        module: &str,
        metadata: &Metadata,
        name: &str,
        old: &[u8],
        new: &[u8],
    ) -> Result<Replacement, String> {
        (rules_of(module).replace)(metadata, name, old, new)
    }

    fn objection(&self, module: &str, value: &[u8], copies: usize) -> Option<String> {
        (rules_of(module).objection)(value, copies)
    }

    fn limits(&self, module: &str) -> Vec<Limit> {
        self.limits.get(module).cloned().unwrap_or_default()
    }

    fn renderings(&self, module: &str, metadata: &Metadata) -> BTreeMap<Vec<u8>, String> {
        (rules_of(module).renderings)(metadata)
    }

    fn successor(&self, module: &str, metadata: &Metadata, routing_key: &[u8]) -> Option<Successor> {
        (rules_of(module).successor)(metadata, routing_key)
    }

    /// The fields that would name its deletion.
    fn item_name(&self, module: &str, item: &[u8]) -> Option<String> {
        let fields = (portable(module)?.deletion)(&[Bytes::copy_from_slice(item)]).ok()??;
        (fields != json!({})).then(|| fields.to_string())
    }
}

fn failure(why: impl Into<String>, obstacle: Obstacle) -> PostFailure {
    PostFailure { why: why.into(), obstacle: Some(obstacle) }
}

/// What the status of a refusal says about the body of its request.
fn obstacle_of(status: u16) -> Obstacle {
    match status {
        413 => Obstacle::TooLarge,
        408 | 504 => Obstacle::TooSlow,
        400 | 406 | 409 | 412 | 415 | 417 | 422 | 424 | 451 => Obstacle::Refused,
        500 => Obstacle::Broken,
        _ => Obstacle::Other,
    }
}

/// What a receiver says about its refusal. A page for browsers only repeats the status.
fn reason_in(body: &[u8]) -> Option<String> {
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = String::from_utf8_lossy(&body[..body.len().min(4096)]);
    let text = Vec::from_iter(problem["detail"].as_str().unwrap_or(&text).split_whitespace()).join(" ");
    (!text.is_empty() && !text.starts_with('<')).then(|| explanation(&text))
}

async fn answer_to(
    request: awc::SendClientRequest,
    kind: LinkKind,
    has_token: bool,
) -> Result<Bytes, PostFailure> {
    let mut response = request.await.map_err(|error| {
        // A proxy may hang up on a body that is too large, before its answer can be read.
        let was_connected = !matches!(error, SendRequestError::Connect(_));
        failure(no_answer(&error), if was_connected { Obstacle::Broken } else { Obstacle::Other })
    })?;
    let status = response.status();
    let body = response.body().limit(ANSWER_BYTES_MAX).await.map_err(|error| error.to_string());
    let body = body.and_then(|body| whole_body::check(response.headers(), &body).map(|()| body));
    if status.is_success() {
        // The status alone confirms the lines of a stream.
        let body = if kind == LinkKind::Stream { Ok(Bytes::new()) } else { body };
        return body.map_err(|error| failure(format!("the answer broke off: {error}"), Obstacle::Other));
    }

    let body = body.unwrap_or_default();
    let detail = reason_in(&body).map(|reason| format!(" ({reason})")).unwrap_or_default();
    if kind == LinkKind::Cluster && status == 403 && Reason::NeedsAdminChange.is_quoted_in(&detail) {
        return Err(failure("it runs a release without replication; upgrade it", Obstacle::Other));
    }

    let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
    let code = problem["code"].as_str().unwrap_or_default();
    let advice = match status.as_u16() {
        // A node always accepts a valid token, also after many failed logins.
        429 if has_token && code == "too-many-logins" => return Err(failure(WRONG_TOKEN, Obstacle::Other)),
        401 if has_token && kind == LinkKind::Cluster && code == "wrong-login" => {
            return Err(failure(WRONG_TOKEN, Obstacle::Other));
        }
        401 if has_token => "; check the token in --token-file",
        401 => "; it needs a token in --token-file",
        413 => "; raise the limit for bodies there, or at the proxy before it",
        404 | 405 | 501 if kind == LinkKind::Cluster && !Reason::OperatorsAddress.is_quoted_in(&detail) => {
            "; is it a ringwork node of a release with replication?"
        }
        _ => "",
    };
    Err(failure(format!("it answers {status}{detail}{advice}"), obstacle_of(status.as_u16())))
}

fn no_answer(error: &SendRequestError) -> String {
    let SendRequestError::Connect(error) = error else {
        return format!("no answer in HTTP ({error}); check the network, and that this is the HTTP port");
    };
    match error {
        ConnectError::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
            "connection refused".to_owned()
        }
        ConnectError::Io(error) if is_not_tls(error) => {
            "it does not speak https://; has it certificates?".to_owned()
        }
        ConnectError::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) => {
            format!(
                "{error}; its certificate must name this host, and be signed by the one in --authority. If that was \
                 renewed, add the link again with the new file"
            )
        }
        ConnectError::Timeout => format!("no connection within {} s", CONNECT_WITHIN.as_secs()),
        ConnectError::Resolver(_) | ConnectError::NoRecords | ConnectError::Unresolved => {
            "unknown host name".to_owned()
        }
        other => format!("no connection: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_endpoints_are_explained() {
        for (url, token_file, authority, words) in [
            ("a.invalid:8098", None, None, "no scheme"),
            ("ftp://a.invalid", None, None, "wrong scheme"),
            ("https://a.invalid/admin", None, None, "has a path"),
            ("https://ann:secret@a.invalid", None, None, "--token-file"),
            ("http://a.invalid", None, None, "--allow-http"),
            ("http://a.invalid", Some("/a.token"), None, "token unencrypted"),
            ("https://a.invalid", Some("/key.pem"), None, "ends with .token"),
            ("https://a.invalid", None, Some("hello"), "in PEM"),
        ] {
            let endpoint =
                Endpoint::new(vec![url.into()], token_file.map(Into::into), authority.map(Into::into));
            let error = check(&endpoint, LinkKind::Cluster, false).unwrap_err();
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_refusal_has_its_reason() {
        let reasons = [&br#"{"detail": "no"}"#[..], b"bad\r\n line", b"<html>413</html>", b""].map(reason_in);
        assert_eq!(reasons, [Some("no".into()), Some("bad line".into()), None, None]);

        let obstacles = [413, 422, 503].map(obstacle_of);
        assert_eq!(obstacles, [Obstacle::TooLarge, Obstacle::Refused, Obstacle::Other]);
    }

    #[test]
    fn tokens_are_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("west.token");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_token(file.to_str().unwrap())
        };
        for saved in [&b"ab"[..], b" ab\r\n", b"\xef\xbb\xbfab\n", b"\xff\xfea\0b\0\r\0\n\0"] {
            assert_eq!(read(saved).as_deref(), Ok("ab"));
        }
        assert_eq!(read(b"token: ab\nit is not shown again\n").as_deref(), Ok("ab"));
        assert!([&b""[..], b"a\nb", &[b'a'; 5000]].into_iter().all(|wrong| read(wrong).is_err()));
    }
}
