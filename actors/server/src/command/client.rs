//! The HTTP client of all commands. It validates node URLs, limits waiting time and response size, and turns an error
//! response into one line that says what to do next.

use super::access::{self, CERTIFICATES_VARIABLE, LOGIN_VARIABLE};
use super::progress::Progress;
use crate::command::outgoing::install_crypto_provider;
use awc::error::{ConnectError, PayloadError, SendRequestError};
use awc::http::{Method, StatusCode, Uri};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::reason::Reason;
use ringwork_http::front::length::ASK_FOR_LENGTH;
use ringwork_net::certificates;
use rustls::ClientConfig;
use serde_json::Value;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Deserializes a response. This can fail if the node runs another release.
pub fn understood<T: serde::de::DeserializeOwned>(answer: &Value, url: &str) -> Result<T, CliError> {
    T::deserialize(answer).map_err(|error| {
        CliError::Failed(format!(
            "{url} sent a response that this release does not understand ({}); is it a node of the same \
             release? --json shows the raw response",
            explanation(&error.to_string())
        ))
    })
}

#[cfg(test)]
mod tests;
mod text;

pub use text::explanation;
pub use text::{json_line, percent_encode, printable, query_string};

/// The node URL used unless `--node` or `RINGWORK_NODE` is set.
pub const DEFAULT_NODE_URL: &str = "http://127.0.0.1:8098";
/// The environment variable that names the node to ask.
pub const NODE_VARIABLE: &str = "RINGWORK_NODE";

/// Timeout for connecting. Ample for a healthy network, yet short enough for interactive use.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a response. It exceeds the node's own deadlines, so that the user sees the node's error message.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response. A full page of 1 000 long messages fits, and an endless response cannot exhaust memory.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why a command failed. The message is one line, is safe to print, and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The node responded with an error.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The stable code of the problem, if the node gave one.
        code: Option<String>,
        /// The message for the user.
        message: String,
    },
    /// There was no valid response.
    #[error("{0}")]
    Failed(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The output was closed, as with `| head`. The command ends silently with success.
    #[error("the output was closed")]
    OutputClosed,
}

impl CliError {
    /// Converts an error from writing the command's output.
    pub fn writing(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Failed(format!("cannot write the output: {error}; is the disk full?")),
        }
    }

    /// The exit code: 1 for a refused or failed request, 2 for a usage error.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Refused { .. } | Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::OutputClosed => 0,
        }
    }
}

/// Prints the error, if any, to `errors` and returns the exit code.
pub fn conclude(outcome: Result<(), CliError>, errors: &mut dyn io::Write) -> u8 {
    let Err(error) = outcome else { return 0 };
    if error.exit_code() != 0 {
        // If standard error is closed too, the exit code still reports the failure.
        let _ = writeln!(errors, "error: {error}");
    }
    error.exit_code()
}

/// As [`conclude`], with the error as one line of JSON.
pub fn conclude_in_json(outcome: Result<(), CliError>, errors: &mut dyn io::Write) -> u8 {
    let Some(error) = outcome.err().filter(|error| error.exit_code() != 0) else { return 0 };
    let (status, code) = match &error {
        CliError::Refused { status, code, .. } => (Some(*status), code.as_deref().unwrap_or("refused")),
        CliError::Usage(_) => (None, "usage"),
        _ => (None, "failed"),
    };
    let line =
        serde_json::json!({ "error": { "code": code, "status": status, "message": error.to_string() } });
    let _ = writeln!(errors, "{}", json_line(&line));
    error.exit_code()
}

/// Writes one line of a command's output.
pub fn write_line(output: &mut dyn io::Write, line: &str) -> Result<(), CliError> {
    writeln!(output, "{line}").map_err(CliError::writing)
}

/// The flags of every command that asks a node.
#[derive(Debug, Clone, clap::Args)]
pub struct NodeArguments {
    /// The node to ask.
    #[arg(long, value_name = "URL", env = NODE_VARIABLE, default_value = DEFAULT_NODE_URL)]
    pub node: String,
    /// Print JSON with stable field names, for scripts.
    #[arg(long)]
    pub json: bool,
}

impl NodeArguments {
    /// A client of the chosen node.
    pub fn client(&self) -> Result<NodeClient, CliError> {
        NodeClient::new(&self.node)
    }
}

/// The host and port of a node's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUrl {
    /// Host name or address, an IPv6 address without its brackets.
    pub host: String,
    /// The port. Defaults to 80, or 443 for `https`.
    pub port: u16,
}

impl NodeUrl {
    /// Parses `http://host[:port]` or `https://host[:port]`. Anything else is rejected, so that no part of a URL is
    /// silently ignored.
    pub fn parse(url: &str) -> Result<Self, CliError> {
        Self::with_scheme(url).map(|(address, _)| address)
    }

    /// Like `parse`, but also returns whether the scheme is `https`.
    pub fn with_scheme(url: &str) -> Result<(Self, bool), CliError> {
        let shown = explanation(url);
        let wrong = |what: &str| CliError::Usage(format!("`{shown}` is not a node URL: {what}"));
        let uri: Uri = url.parse().map_err(|_| wrong("write it like http://127.0.0.1:8098"))?;

        let is_https = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            Some(_) => return Err(wrong("it has to begin with http:// or https://")),
            None => return Err(wrong(&format!("it has to begin with http://, as in http://{shown}"))),
        };

        let authority = uri.authority().map(|authority| authority.as_str()).unwrap_or_default();
        if authority.contains('@') {
            return Err(wrong("a user name in a URL is visible to others; put the login in RINGWORK_LOGIN"));
        }
        if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
            return Err(wrong("only host and port are allowed, as in http://127.0.0.1:8098"));
        }

        let host = uri.host().unwrap_or_default();
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // `Uri` treats an invalid port as absent, so compare lengths to see whether a port was given.
        let has_port = uri.host().is_some_and(|host| host.len() < authority.len());
        let port = match uri.port_u16() {
            Some(port @ 1..) => port,
            None if !has_port => {
                if is_https {
                    443
                } else {
                    80
                }
            }
            _ => return Err(wrong("its port is not between 1 and 65535")),
        };

        if host.is_empty() {
            return Err(wrong("it names no host"));
        }
        Ok((Self { host: host.to_owned(), port }, is_https))
    }

    /// Whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Host and port, formatted for a `Host` header or a URL.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// A node's response, with any status.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The body, at most 64 MiB.
    pub body: Bytes,
    headers: awc::http::header::HeaderMap,
    /// The request changes nothing, which decides the advice after a refusal.
    pub reading: bool,
}

impl Answer {
    /// The value of a header, if it is present and valid text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    fn is_of_kind(&self, kind: &str) -> bool {
        self.header("content-type").is_some_and(|found| found.starts_with(kind))
    }

    /// Whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// The body of a streaming answer, as it arrives.
pub struct NodeStream {
    headers: awc::http::header::HeaderMap,
    body: LocalBoxStream<'static, Result<Bytes, PayloadError>>,
}

impl NodeStream {
    /// Whether the answer has this header.
    #[doc(hidden)]
    pub fn has_header(&self, name: &str) -> bool {
        self.headers.contains_key(name)
    }

    /// Returns the next bytes, or `None` at the end of the stream. Fails if nothing arrives within `idle_timeout`.
    pub async fn next(&mut self, idle_timeout: Duration) -> Result<Option<Bytes>, CliError> {
        match tokio::time::timeout(idle_timeout, self.body.next()).await {
            Ok(Some(Ok(bytes))) => Ok(Some(bytes)),
            Ok(Some(Err(error))) => {
                Err(CliError::Failed(format!("the stream broke: {}", explanation(&error.to_string()))))
            }
            Ok(None) => Ok(None),
            Err(_) => {
                Err(CliError::Failed(format!("the stream was silent for {} s", idle_timeout.as_secs())))
            }
        }
    }
}

/// Whether the peer responded with something other than TLS.
pub(crate) fn is_not_tls(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(error, Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)))
}

/// An HTTP client for one node. Like `awc`, it requires an actix runtime.
#[derive(Clone)]
pub struct NodeClient {
    base: String,
    http: awc::Client,
    /// Where to connect for HTTPS to an IPv6 address; see `access::expecting`.
    ipv6: Option<std::net::SocketAddr>,
    answer_timeout: Duration,
    answer_bytes_max: usize,
}

impl NodeClient {
    /// Creates a client for the node at `url`. It connects on the first request.
    pub fn new(url: &str) -> Result<Self, CliError> {
        Self::over(url, |is_https| if is_https { access::encryption().map(Some) } else { Ok(None) })
    }

    fn over(
        url: &str,
        encryption: impl FnOnce(bool) -> Result<Option<Arc<ClientConfig>>, CliError>,
    ) -> Result<Self, CliError> {
        let (address, is_https) = NodeUrl::with_scheme(url)?;

        install_crypto_provider();
        let mut connector = awc::Connector::new().timeout(CONNECT_TIMEOUT);
        let mut ipv6 = None;
        if let Some(mut encryption) = encryption(is_https)? {
            if let Ok(host) = address.host.parse() {
                encryption = access::expecting(host, encryption)?;
                ipv6 = Some((host, address.port).into());
            }
            connector = connector.rustls_0_23(encryption);
        }

        let mut http = awc::Client::builder()
            .connector(connector)
            // Timeouts are applied per request below, because awc's would also end long-lived streams.
            .disable_timeout()
            .disable_redirects()
            .add_default_header(("user-agent", concat!("ringwork/", env!("CARGO_PKG_VERSION"))))
            .add_default_header(("accept", "application/json"));

        if let Some(login) = access::authorization()? {
            if !is_https && !address.is_loopback() {
                return Err(CliError::Usage(format!(
                    "the login in {LOGIN_VARIABLE} would be sent unencrypted to {}: use https://, or unset \
                     it",
                    address.authority()
                )));
            }
            http = http.add_default_header(("authorization", login));
        }

        let scheme = if is_https { "https" } else { "http" };
        let base = format!("{scheme}://{}", address.authority());
        Ok(Self {
            base,
            http: http.finish(),
            ipv6,
            answer_timeout: ANSWER_TIMEOUT,
            answer_bytes_max: ANSWER_BYTES_MAX,
        })
    }

    /// Creates a client that authenticates with the certificates in `directory`.
    pub fn with_certificates(url: &str, directory: &Path) -> Result<Self, CliError> {
        let config =
            certificates::for_client(directory, []).map_err(|error| CliError::Failed(error.to_string()))?;
        Self::over(url, |_| Ok(Some(config)))
    }

    /// Sets the response timeout.
    #[must_use]
    pub fn with_answer_timeout(mut self, answer_timeout: Duration) -> Self {
        self.answer_timeout = answer_timeout;
        self
    }

    /// Allows responses with the largest items.
    #[must_use]
    pub fn for_large_items(self) -> Self {
        Self { answer_bytes_max: ringwork_core::limits::MESSAGE_BYTES_MAX, ..self }
    }

    /// The node's URL, without a slash at the end.
    pub fn url(&self) -> &str {
        &self.base
    }

    /// `GET path`, parsed.
    pub async fn get(&self, path: &str) -> Result<Value, CliError> {
        self.ask(Method::GET, path, &[], None).await
    }

    /// `POST path` with a JSON body, or none.
    pub async fn post(&self, path: &str, body: Option<&Value>) -> Result<Value, CliError> {
        self.ask(Method::POST, path, &[], body).await
    }

    /// Sends a request and parses the response as JSON. An error status gives an error; an empty body gives `null`.
    pub async fn ask(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Value, CliError> {
        let answer = self.request(method, path, headers, body).await?;
        if !answer.is_success() {
            return Err(self.refusal(&answer));
        }
        if answer.body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&answer.body).map_err(|error| {
            let base = &self.base;
            CliError::Failed(format!(
                "{base}{path} returned invalid JSON ({error}); is this a ringwork node?"
            ))
        })
    }

    /// Sends a request with an optional JSON body and returns the response, whatever its status.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Answer, CliError> {
        let Some(body) = body else { return self.request_with(method, path, headers, None).await };
        let bytes = serde_json::to_vec(body)
            .map_err(|error| CliError::Failed(format!("cannot write the request as JSON: {error}")))?;
        let headers: Vec<_> = headers.iter().copied().chain([("content-type", "application/json")]).collect();
        self.request_with(method, path, &headers, Some(bytes.into())).await
    }

    /// Like `request`, but with a raw body.
    pub async fn request_with(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Bytes>,
    ) -> Result<Answer, CliError> {
        self.boxed_exchange(method, path, headers, body).await
    }

    /// Boxed, or each crate with commands would compile the HTTP client again.
    fn boxed_exchange<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: &'a [(&str, &str)],
        body: Option<Bytes>,
    ) -> LocalBoxFuture<'a, Result<Answer, CliError>> {
        Box::pin(self.exchange(method, path, headers, body))
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Bytes>,
    ) -> Result<Answer, CliError> {
        let reading = method == Method::GET || method == Method::HEAD;
        let exchange = async {
            let mut response = self.send(method.clone(), path, headers, body).await?;
            self.read_answer(&mut response, &method).await
        };
        let exchange = Progress::during(|| format!("waiting for {}", self.base), exchange);
        tokio::time::timeout(self.answer_timeout, exchange).await.unwrap_or_else(|_| {
            let seconds = self.answer_timeout.as_secs_f32();
            let what = if reading { "is the node overloaded?" } else { "the request may still take effect" };
            Err(CliError::Failed(format!("no answer from {} within {seconds} s; {what}", self.base)))
        })
    }

    /// Sends a `GET` and returns the body as a stream, or `None` for 204 No Content.
    pub async fn open_stream(
        &self,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<Option<NodeStream>, CliError> {
        let opening = async {
            let mut response = self.send(Method::GET, path, headers, None).await?;
            if response.status() == StatusCode::NO_CONTENT {
                return Ok(None);
            }
            if !response.status().is_success() {
                return Err(self.refusal(&self.read_answer(&mut response, &Method::GET).await?));
            }
            Ok(Some(NodeStream { headers: response.headers().clone(), body: response.boxed_local() }))
        };
        tokio::time::timeout(self.answer_timeout, opening).await.unwrap_or_else(|_| {
            let seconds = self.answer_timeout.as_secs_f32();
            Err(CliError::Failed(format!("{} did not begin the stream within {seconds} s", self.base)))
        })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Bytes>,
    ) -> Result<
        awc::ClientResponse<impl futures_util::Stream<Item = Result<Bytes, PayloadError>> + Unpin + use<>>,
        CliError,
    > {
        let reading = method == Method::GET || method == Method::HEAD;
        let mut request = match self.ipv6 {
            // This host is neither resolved nor sent.
            Some(address) => self
                .http
                .request(method, format!("https://ipv6.invalid{path}"))
                .address(address)
                .insert_header(("host", address.to_string())),
            None => self.http.request(method, format!("{}{path}", self.base)),
        };
        for header in headers.iter().chain([&ASK_FOR_LENGTH]) {
            request = request.insert_header(*header);
        }
        let sent = match body {
            Some(body) => request.send_body(body),
            None => request.send(),
        };
        sent.await.map_err(|error| self.no_answer(&error, reading))
    }

    async fn read_answer<S>(
        &self,
        response: &mut awc::ClientResponse<S>,
        method: &Method,
    ) -> Result<Answer, CliError>
    where
        S: futures_util::Stream<Item = Result<Bytes, PayloadError>> + Unpin,
    {
        let headers = response.headers().clone();
        let status = response.status().as_u16();
        let reading = method == Method::GET || method == Method::HEAD;
        let has_body = method != Method::HEAD && !matches!(status, 204 | 304);

        let mut body = BytesMut::new();
        while let Some(chunk) = response.next().await {
            let chunk = chunk.map_err(|error| self.lost(&error.to_string(), reading))?;
            if body.len() + chunk.len() > self.answer_bytes_max {
                let mib = self.answer_bytes_max >> 20;
                return Err(CliError::Failed(format!(
                    "{} answered with more than {mib} MiB; ask for less",
                    self.base
                )));
            }
            body.extend_from_slice(&chunk);
        }

        if has_body {
            super::whole_body::check(&headers, &body).map_err(|why| self.lost(&why, reading))?;
        }
        Ok(Answer { status, body: body.freeze(), headers, reading })
    }

    fn no_answer(&self, error: &SendRequestError, reading: bool) -> CliError {
        let SendRequestError::Connect(error) = error else {
            let reason = match error {
                SendRequestError::Send(error) => error.kind().to_string(),
                other => other.to_string(),
            };
            return self.lost(&reason, reading);
        };

        let base = &self.base;
        CliError::Failed(match error {
            ConnectError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused => format!(
                "cannot reach {base}: connection refused; is the node running? start one with \
                 `{PROGRAM} start`, or name another with --node"
            ),
            ConnectError::Timeout => format!(
                "cannot reach {base}: no connection within {} s; check the address and the network",
                CONNECT_TIMEOUT.as_secs()
            ),
            ConnectError::Resolver(_) | ConnectError::NoRecords | ConnectError::Unresolved => {
                format!("cannot reach {base}: unknown host name; check --node or {NODE_VARIABLE}")
            }
            ConnectError::Disconnected => return self.lost("it was closed", reading),
            ConnectError::Io(error) if is_not_tls(error) => format!(
                "{base} does not speak https://: use http://, or check that the node has certificates"
            ),
            ConnectError::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) => {
                format!(
                    "no secure connection to {base}: {}; {CERTIFICATES_VARIABLE} has to name a directory with the \
                 authority.pem of the cluster",
                    explanation(&error.to_string())
                )
            }
            other => format!(
                "cannot reach {base}: {}; check --node or {NODE_VARIABLE}",
                explanation(&other.to_string())
            ),
        })
    }

    fn lost(&self, reason: &str, reading: bool) -> CliError {
        let advice = if reading { "try again" } else { "the request may still have taken effect" };
        let reason = explanation(reason);
        CliError::Failed(format!(
            "the connection to {} was lost before the answer ({reason}); {advice}",
            self.base
        ))
    }

    /// Converts an error response to a message for the user. All parts of the response are untrusted.
    pub fn refusal(&self, answer: &Answer) -> CliError {
        let status = answer.status;
        let problem = if answer.is_of_kind("application/problem+json") {
            serde_json::from_slice(&answer.body).unwrap_or_default()
        } else {
            Value::Null
        };
        let text = |name: &str| problem.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
        let code = text("code").map(explanation);

        let is_text =
            answer.is_of_kind("text/plain") || status == 400 && answer.is_of_kind("application/json");
        let said = match text("detail").or_else(|| text("title")) {
            Some(said) => explanation(said),
            // On Riak's routes the reason is the body.
            None if is_text && !answer.body.trim_ascii().is_empty() => {
                explanation(String::from_utf8_lossy(answer.body.trim_ascii()).as_ref())
            }
            None => {
                let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
                let suggestion = match status {
                    413 => "; raise the limit of the proxy before the node, in nginx client_max_body_size",
                    ..500 => "; is this a ringwork node?",
                    _ => "",
                };
                format!("{}, and gave no reason{suggestion}", reason.unwrap_or("unknown status"))
            }
        };

        let coded = code.as_ref().map(|code| format!(" {code}")).unwrap_or_default();
        let after = answer.header("retry-after").and_then(|after| after.parse::<u16>().ok());
        let again = after.map_or("try again later".to_owned(), |seconds| format!("try again in {seconds} s"));

        let advice = match status {
            // Riak's routes use 503 for both rejected writes and unknown outcomes; this header distinguishes them.
            503 if answer.header("x-ringwork-outcome") == Some("unknown") => String::new(),
            429 | 503 if answer.reading || Reason::NothingWritten.is_quoted_in(&said) => format!("; {again}"),
            429 | 503 => format!("{}, {again}", Reason::NothingWritten),
            504 if code.as_deref() == Some("deadline") => {
                format!("; it may still take effect, `{PROGRAM} cluster status` shows whether it did")
            }
            504 if !answer.reading => {
                "; it may still take effect, repeating it with the same key is safe".to_owned()
            }
            401 => format!(
                "; set {LOGIN_VARIABLE} to a token or NAME:PASSWORD, or use https:// and set \
                 {CERTIFICATES_VARIABLE} to the directory with your certificate"
            ),
            _ => String::new(),
        };

        CliError::Refused {
            status,
            code,
            message: format!("{} refused ({status}{coded}): {said}{advice}", self.base),
        }
    }
}
