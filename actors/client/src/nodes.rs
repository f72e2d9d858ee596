//! The nodes of a cluster, and how a request is repeated at them until one answers.

use crate::error::RemoteError;
use crate::placement::{Hint, Placement};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Client, Response, Url};
use ringwork_core::internal::backoff::{Backoff, jittered};
use ringwork_core::ring::KeyHash;
use ringwork_net::certificates;
use serde::Deserialize;
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// It is long enough for the election of a new leader, and for the restart of a single node.
pub(crate) const DEFAULT_WITHIN: Duration = Duration::from_secs(30);
/// A node keeps an idempotency key for twice as long.
pub(crate) const WITHIN_MAX: Duration = Duration::from_secs(12 * 3600);

/// A node may hang, or the method may be slow. So after this time the next node is asked as well, and the earlier
/// attempt goes on. The time doubles with each such hedged attempt.
const HEDGE_AFTER: Duration = Duration::from_secs(3);
/// A call that is dropped sooner does not show that its node hangs.
const DROPPED_AS_FAILED_AFTER: Duration = Duration::from_millis(500);
/// Behind the one address of a load balancer, a further attempt can reach another node.
const CONCURRENT_ATTEMPTS_MIN: usize = 3;
/// The longest deadline that a node takes.
const NODE_WITHIN_MAX: Duration = Duration::from_secs(90);
/// A node's deadline is so much earlier than the client's, so that its refusal still arrives.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// The backoff after each round in which all nodes have failed.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A node closes an idle connection later than this, so no request is sent into one that is just being closed.
const IDLE_FOR: Duration = Duration::from_secs(30);

const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A cluster. Clones are cheap, and share their connections.
#[derive(Clone)]
pub struct Remote {
    pub(crate) client: Client,
    urls: Arc<[Url]>,
    /// The position of the node that is asked first if the key's leader is not known. It changes when that one fails.
    preferred: Arc<AtomicUsize>,
    placement: Arc<Mutex<Placement>>,
}

/// See [`Remote::builder`].
#[must_use = "call `build`"]
pub struct RemoteBuilder {
    urls: Vec<String>,
    token: Option<String>,
    certificates: Option<PathBuf>,
}

impl RemoteBuilder {
    /// Logs in with the token of a user. Spaces and line ends around it are ignored.
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: Some(token.into()), ..self }
    }

    /// Trusts the `authority.pem` in this directory, besides the system's root certificates. If the directory has a
    /// client certificate, as that of an operator does, the client logs in with it.
    pub fn certificates(self, directory: impl Into<PathBuf>) -> Self {
        Self { certificates: Some(directory.into()), ..self }
    }

    /// Checks the options and reads the certificates. The first call makes the first connection.
    pub fn build(self) -> Result<Remote, RemoteError> {
        let urls = self.urls.iter().map(|text| parse_url(text)).collect::<Result<Arc<[Url]>, _>>()?;
        if urls.is_empty() {
            return Err(RemoteError::Wrong("name at least one node, such as \"https://n1:8098\"".to_owned()));
        }

        let mut headers = HeaderMap::new();
        if let Some(token) = &self.token {
            let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
                .map_err(|_| RemoteError::Wrong("the token has a control character".to_owned()))?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }

        let roots = rustls_native_certs::load_native_certs().certs;
        let encryption = match &self.certificates {
            Some(directory) => certificates::for_client(directory, roots).map_err(wrong)?,
            None => certificates::for_client_that_trusts(roots).map_err(wrong)?,
        };
        let client = Client::builder()
            .tls_backend_preconfigured(Arc::unwrap_or_clone(encryption))
            .default_headers(headers)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_WITHIN)
            .pool_idle_timeout(IDLE_FOR);

        // Clients begin at different nodes, which spreads their load.
        let first = getrandom::u32().map_err(wrong)? as usize % urls.len();
        let placement = Arc::new(Mutex::new(Placement::new(urls.len())));
        Ok(Remote {
            client: client.build().map_err(wrong)?,
            urls,
            preferred: Arc::new(first.into()),
            placement,
        })
    }
}

pub(crate) fn wrong(error: impl ToString) -> RemoteError {
    RemoteError::Wrong(error.to_string())
}

fn parse_url(text: &str) -> Result<Url, RemoteError> {
    let is_plain = |url: &Url| {
        let has_more =
            url.query().or(url.fragment()).or(url.password()).is_some() || !url.username().is_empty();
        ["http", "https"].contains(&url.scheme()) && !has_more
    };

    // The text is not repeated, because it may have a password.
    let advice = "a node is named like \"https://n1:8098\", without a login or a query";
    Url::parse(text.trim()).ok().filter(is_plain).ok_or_else(|| wrong(advice))
}

/// The URL of a route of a key.
pub(crate) fn route(node: &Url, segments: [&str; 3]) -> Url {
    // A URL would drop the line ends and tabs in a key, so all but its letters and digits are encoded here.
    let encoded = |byte: u8| match byte {
        b'-' | b'_' => char::from(byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    let path = segments.map(|segment| segment.bytes().map(encoded).collect::<String>()).join("/");

    let mut url = node.clone();
    url.set_path(&format!("{}/{path}", node.path().trim_end_matches('/')));
    url
}

/// A URL cannot have these keys as a part of its path.
pub(crate) fn check_key(key: &str) -> Result<(), RemoteError> {
    if ["", ".", ".."].contains(&key) {
        Err(wrong(format!("the key {key:?} cannot be reached over HTTP")))
    } else {
        Ok(())
    }
}

/// The body of an error of a node.
#[derive(Deserialize)]
pub(crate) struct Problem {
    pub(crate) code: String,
    detail: String,
    /// What a method has returned as its `Err`.
    #[serde(default)]
    pub(crate) error: serde_json::Value,
    /// The id of the node's cluster, if the call was meant for another one.
    cluster: Option<String>,
}

/// Why one attempt has no reply.
pub(crate) enum Miss {
    /// The node has done nothing, and another attempt may succeed.
    Refused(String),
    /// The node has done nothing, because it is of another cluster.
    Foreign { why: String, cluster: HeaderValue },
    /// The request was not sent.
    Unreached(String),
    /// The node may have carried the request out.
    Unknown(String),
    /// The node has done nothing. During a deploy, another one may know the route or the argument.
    Lacking(RemoteError),
    /// The node has done nothing, and no other one would.
    Final(RemoteError),
}

impl From<reqwest::Error> for Miss {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let causes = std::iter::successors(Some(&error as &dyn Error), |cause| (*cause).source());
        let why = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
        match () {
            () if error.is_builder() => Self::Final(RemoteError::Wrong(why)),
            () if error.is_connect() => Self::Unreached(why),
            () => Self::Unknown(why),
        }
    }
}

impl Miss {
    pub(crate) fn of(status: u16, Problem { code, detail, cluster, .. }: Problem) -> Self {
        let is_of_a_version = ["no-such-route", "bad-body", "unknown-parameter"].contains(&code.as_str());
        match status {
            504 => Self::Unknown(detail),
            409 if let Some(Ok(cluster)) = cluster.map(HeaderValue::try_from) => {
                Self::Foreign { why: detail, cluster }
            }
            // A right token never gets this code.
            429 if code == "too-many-logins" => Self::Final(RemoteError::Rejected { status, code, detail }),
            408 | 429 | 503 => Self::Refused(detail),
            _ if is_of_a_version => Self::Lacking(RemoteError::Rejected { status, code, detail }),
            _ => Self::Final(RemoteError::Rejected { status, code, detail }),
        }
    }

    /// Whether the fault is the call's, so that it is no reason to turn to another cluster.
    fn shows_a_serving_node(&self) -> bool {
        match self {
            // A proxy's answer has no code.
            Self::Lacking(RemoteError::Rejected { code, .. }) => !code.is_empty(),
            Self::Lacking(_) | Self::Final(_) => true,
            Self::Refused(_) | Self::Foreign { .. } | Self::Unreached(_) | Self::Unknown(_) => false,
        }
    }
}

pub(crate) async fn body_of(mut response: Response) -> Result<Vec<u8>, Miss> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(Miss::Unknown(format!("the answer has more than {ANSWER_BYTES_MAX} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Tells a node's success from that of another server at its address.
pub(crate) fn require_type(response: &Response, media_type: &str) -> Result<(), Miss> {
    let found = response.headers().get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let unexpected =
        || Miss::Unknown(format!("something other than a node has answered without {media_type}"));
    found.starts_with(media_type.as_bytes()).then_some(()).ok_or_else(unexpected)
}

/// Reads an answer that is no success.
pub(crate) async fn problem_of(response: Response) -> Result<Problem, Miss> {
    let status = response.status();
    let is_of_a_node =
        response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "application/problem+json");
    let body = body_of(response).await?;

    serde_json::from_slice(&body).ok().filter(|_| is_of_a_node).ok_or_else(|| {
        let detail = format!("something other than a node has answered with {status}");
        match status.as_u16() {
            // A proxy cannot know what the node has done.
            408 | 429 | 500.. => Miss::Unknown(detail),
            status => Miss::Lacking(RemoteError::Rejected { status, code: String::new(), detail }),
        }
    })
}

/// How all attempts have ended without a reply.
pub(crate) struct Failure {
    pub(crate) error: RemoteError,
    /// Whether any of them may have been carried out. A later refusal does not undo that.
    pub(crate) may_have_run: bool,
}

#[allow(clippy::disallowed_methods)] // a client has no node whose clock it could ask
pub(crate) fn now() -> Instant {
    Instant::now()
}

impl Remote {
    /// Begins with the addresses of some nodes or load balancers, such as `https://n1:8098`.
    pub fn builder(urls: impl IntoIterator<Item = impl AsRef<str>>) -> RemoteBuilder {
        let urls = urls.into_iter().map(|url| url.as_ref().to_owned()).collect();
        RemoteBuilder { urls, token: None, certificates: None }
    }

    pub(crate) fn prefer_next_node(&self) {
        self.preferred.store((self.preferred.load(Relaxed) + 1) % self.urls.len(), Relaxed);
    }

    /// `None` if there is only one address, so that hints would be of no use.
    fn placement_header(&self, position: usize) -> Option<HeaderValue> {
        (self.urls.len() > 1).then(|| self.placement().header(position))
    }

    fn placement(&self) -> MutexGuard<'_, Placement> {
        self.placement.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The attempts have begun at the position `first`, and the one at `position` has got the reply.
    fn note_reply(&self, first: usize, position: usize, learned: Option<(KeyHash, Hint)>) {
        if position != first {
            self.preferred.store(position, Relaxed);
        }
        match learned {
            Some((key, hint)) => self.placement().learn(position, &key, &hint, now()),
            None => self.placement().note_reply_without_hint(position),
        }
    }

    fn note_miss(&self, position: usize, miss: &Miss) {
        let mut placement = self.placement();
        if let Miss::Foreign { cluster, .. } = miss {
            placement.note_foreign(position, cluster, now());
        }
        if !miss.shows_a_serving_node() {
            placement.note_failure(position);
        }
    }

    /// Makes attempts at one node after the other, beginning with the leader of the key if that is known. Each gets the
    /// node's URL, the header that asks it for a hint, and its deadline.
    pub(crate) async fn repeat<T, F: Future<Output = Result<(T, Option<Hint>), Miss>>>(
        &self,
        key: Option<KeyHash>,
        within: Duration,
        attempt: impl Fn(Url, Option<HeaderValue>, Duration) -> F,
    ) -> Result<T, Failure> {
        if within.is_zero() || within > WITHIN_MAX {
            let error =
                wrong(format!("a deadline of {within:?}: more than zero and up to 12 hours are allowed"));
            return Err(Failure { error, may_have_run: false });
        }

        let deadline = now() + within;
        let margin = ANSWER_WITHIN.min(within / 8);
        let nodes = self.urls.len();
        let leader = key.and_then(|key| self.placement().choose(&key, now()));
        let first = leader.unwrap_or_else(|| self.preferred.load(Relaxed));
        let mut unanswered = Unanswered { remote: self, position: Some(first), begun: now() };
        let mut hedge_after = HEDGE_AFTER.min(within / 4);
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);

        let mut running = FuturesUnordered::new();
        let mut misses = Misses::default();
        let mut begun = 0;
        let mut next_at = now();
        loop {
            // An attempt without enough time would turn a refusal into an unknown outcome.
            let may_begin =
                begun == 0 || !misses.is_final(nodes) && next_at.max(now()) + 2 * margin < deadline;
            let has_room = running.len() < nodes.max(CONCURRENT_ATTEMPTS_MIN);

            tokio::select! {
                biased;
                Some((position, result)) = running.next() => {
                    let has_answered = matches!(result, Ok(_) | Err(Miss::Final(_)));
                    unanswered.position.take_if(|first| has_answered && *first == position);

                    let miss = match result {
                        Ok((reply, hint)) => {
                            self.note_reply(first, position, key.zip(hint));
                            return Ok(reply);
                        }
                        Err(miss) => miss,
                    };
                    self.note_miss(position, &miss);
                    misses.add(&self.urls[position], miss);

                    next_at = now();
                    if begun % nodes == 0 {
                        next_at += jittered(backoff.next_pause(), getrandom::u64().unwrap_or(0));
                    }
                }
                () = sleep_until(next_at), if may_begin && has_room => {
                    let position = (first + begun) % nodes;
                    let left = NODE_WITHIN_MAX.min(deadline.saturating_duration_since(now() + margin));
                    let header = self.placement_header(position);
                    let answer = timeout(left + margin, attempt(self.urls[position].clone(), header, left));
                    let silent = move |_| Err(Miss::Unknown(format!("no answer within {:.1?}", left + margin)));

                    if !running.is_empty() {
                        hedge_after = NODE_WITHIN_MAX.min(2 * hedge_after);
                    }
                    running.push(answer.map(move |answer| (position, answer.unwrap_or_else(silent))));
                    begun += 1;
                    next_at = now() + hedge_after;
                }
                else => return Err(misses.into_failure()),
            }
        }
    }
}

/// Lets later calls avoid the address of a first attempt that has no answer when its call ends. The caller may also
/// have dropped the call, at a deadline of its own.
struct Unanswered<'a> {
    remote: &'a Remote,
    position: Option<usize>,
    begun: Instant,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(position) = self.position {
            self.remote.placement().avoid(position, now());
            if now() >= self.begun + DROPPED_AS_FAILED_AFTER {
                self.remote.placement().note_failure(position);
            }

            let next = (position + 1) % self.remote.urls.len();
            let _ = self.remote.preferred.compare_exchange(position, next, Relaxed, Relaxed);
        }
    }
}

/// What the failed attempts of one call have said.
#[derive(Default)]
struct Misses {
    may_have_run: bool,
    /// The error that ends the call, or else the last one that another node might not give.
    rejection: Option<RemoteError>,
    has_final: bool,
    lacking: usize,
    /// The last cause that a node has given, which says more than that another one cannot be reached.
    refusal: Option<String>,
    last_cause: String,
}

impl Misses {
    fn add(&mut self, node: &Url, miss: Miss) {
        self.may_have_run |= matches!(miss, Miss::Unknown(_));
        match miss {
            Miss::Refused(why) | Miss::Foreign { why, .. } => self.refusal = Some(format!("{node}: {why}")),
            Miss::Unreached(why) | Miss::Unknown(why) => self.last_cause = format!("{node}: {why}"),
            Miss::Lacking(error) if !self.has_final => {
                self.lacking += 1;
                self.rejection = Some(error);
            }
            Miss::Lacking(_) => {}
            Miss::Final(error) => {
                self.has_final = true;
                self.rejection = Some(error);
            }
        }
    }

    fn is_final(&self, nodes: usize) -> bool {
        self.has_final || self.lacking >= nodes
    }

    fn into_failure(self) -> Failure {
        let refusal = RemoteError::Refused(self.refusal.unwrap_or(self.last_cause));
        Failure { error: self.rejection.unwrap_or(refusal), may_have_run: self.may_have_run }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_has_failed_too_often_is_not_tried_again() {
        let miss = |code| {
            Miss::of(429, serde_json::from_value(serde_json::json!({ "code": code, "detail": "" })).unwrap())
        };
        assert!(matches!(miss("too-many-logins"), Miss::Final(RemoteError::Rejected { .. })));
        assert!(matches!(miss("too-many-requests"), Miss::Refused(_)));
    }
}
