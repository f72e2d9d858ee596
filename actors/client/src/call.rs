//! Turns the call of a method into a request for its route, and the answer into the method's reply.

use crate::error::RemoteError;
use crate::events::RemoteFollower;
use crate::nodes::{self, DEFAULT_WITHIN, Failure, Miss, Remote, wrong};
use crate::placement::Hint;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use ringwork_core::ring::KeyHash;
use ringwork_entity::entities::traceparent;
use ringwork_entity::generated::internal::{
    DEFAULTS_HEADER, PLACEMENT_HEADER, has_non_finite_number, header_of_defaults, outer_traceparent,
    without_last_default,
};
use ringwork_entity::generated::{Entity, Message, Target};
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// The HTTP library takes no longer one.
const URL_BYTES_MAX: usize = 65_534;

/// The entities of one type in a cluster, as in `accounts.at("ann").withdraw(500).await`.
pub struct RemoteEntities<E> {
    remote: Remote,
    entity: PhantomData<fn() -> E>,
}

impl<E> Clone for RemoteEntities<E> {
    fn clone(&self) -> Self {
        Self { remote: self.remote.clone(), entity: PhantomData }
    }
}

impl Remote {
    /// The entities of one type.
    pub fn entities<E: Entity>(&self) -> RemoteEntities<E> {
        RemoteEntities { remote: self.clone(), entity: PhantomData }
    }
}

impl<E: Entity> RemoteEntities<E> {
    /// The entity with this key. It has a method for each of its calls, which returns a [`RemoteCall`].
    pub fn at(&self, key: impl AsRef<str>) -> E::Client<RemoteKey> {
        E::client(RemoteKey { remote: self.remote.clone(), key: key.as_ref().to_owned() })
    }

    /// The events of a key that follow the one with the id `after`; with `None`, those from now on. The entity needs
    /// the option `events`.
    pub async fn follow(&self, key: &str, after: Option<u64>) -> Result<RemoteFollower, RemoteError> {
        RemoteFollower::begin(self.remote.clone(), E::NAME, key, after).await
    }
}

/// A key to which calls are sent.
pub struct RemoteKey {
    remote: Remote,
    key: String,
}

fn json_of(message: &impl Message) -> Result<String, RemoteError> {
    if has_non_finite_number(message) {
        return Err(wrong("an argument is infinite or NaN, which JSON cannot carry"));
    }
    serde_json::to_string(message).map_err(|error| wrong(format!("the arguments are no JSON: {error}")))
}

/// A call without the type of its reply.
struct Prepared {
    to: RemoteKey,
    entity: &'static str,
    method: &'static str,
    /// A JSON object.
    arguments: String,
    /// Leaves out the last argument that has its default value.
    shortened: fn(&str) -> Option<String>,
    has_arguments: bool,
    writes: bool,
    returns_result: bool,
    find_defaults: fn(&str) -> String,
    /// It is set if the caller has chosen the idempotency key, which another version of its program may use, too.
    defaults: Option<String>,
    traceparent: Option<String>,
}

impl Target for RemoteKey {
    type Output<R> = RemoteCall<R>;

    fn take<M: Message>(self, message: M) -> RemoteCall<M::Reply> {
        let prepared = nodes::check_key(&self.key).and(json_of(&message)).map(|arguments| Prepared {
            to: self,
            entity: M::Entity::NAME,
            method: M::NAME,
            arguments,
            shortened: without_last_default::<M>,
            has_arguments: M::ARGUMENT_NAMES.is_none_or(|names| !names.is_empty()),
            writes: M::WRITES,
            returns_result: M::returns_result(),
            find_defaults: header_of_defaults::<M>,
            defaults: None,
            traceparent: None,
        });
        RemoteCall { prepared, idempotency_key: None, within: DEFAULT_WITHIN, replying: None }
    }
}

impl Prepared {
    fn request(&self, node: &Url, idempotency_key: &str, within: Duration) -> Result<RequestBuilder, Miss> {
        let mut url = nodes::route(node, [self.entity, &self.to.key, self.method]);
        url.query_pairs_mut().append_pair("timeout", &within.as_millis().max(1).to_string());

        let client = &self.to.remote.client;
        if self.writes {
            let mut request = self.traced(client.post(url)).header(CONTENT_TYPE, "application/json");
            if let Some(defaults) = &self.defaults {
                request = request.header(DEFAULTS_HEADER, defaults);
            }
            return Ok(request.header("idempotency-key", idempotency_key).body(self.arguments.clone()));
        }

        if self.has_arguments {
            url.query_pairs_mut().append_pair("$json", &self.arguments);
        }
        if url.as_str().len() > URL_BYTES_MAX {
            let why =
                format!("the arguments of a read are in its URL, which has up to {URL_BYTES_MAX} bytes");
            return Err(Miss::Final(wrong(why)));
        }
        Ok(self.traced(client.get(url)))
    }

    fn traced(&self, request: RequestBuilder) -> RequestBuilder {
        match self.traceparent.as_deref().and_then(|header| HeaderValue::from_str(header.trim()).ok()) {
            Some(header) => request.header("traceparent", header),
            None => request,
        }
    }

    /// If no node knows an argument, the client may be newer than all of them. One with its default can be left out.
    async fn repeat(&mut self, idempotency_key: &str, within: Duration) -> Result<Vec<u8>, Failure> {
        let deadline = nodes::now() + within.min(nodes::WITHIN_MAX);
        let mut left = within;
        loop {
            let answered = self.repeat_as_it_is(idempotency_key, left).await;
            let Err(Failure { error: RemoteError::Rejected { code, .. }, may_have_run: false }) = &answered
            else {
                return answered;
            };

            // A node may have another default for an argument that it knows, so they go one by one, the newest first.
            left = deadline.saturating_duration_since(nodes::now());
            match (self.shortened)(&self.arguments) {
                // The route of a read without arguments takes no parameter for them.
                Some(shorter)
                    if ["bad-body", "unknown-parameter"].contains(&code.as_str()) && !left.is_zero() =>
                {
                    self.has_arguments = shorter != "{}";
                    self.arguments = shorter;
                }
                _ => return answered,
            }
        }
    }

    async fn repeat_as_it_is(&self, idempotency_key: &str, within: Duration) -> Result<Vec<u8>, Failure> {
        let attempt =
            |node: Url, header, within| self.attempt(self.request(&node, idempotency_key, within), header);
        let key = KeyHash::of(self.entity, self.to.key.as_bytes());
        self.to.remote.repeat(Some(key), within, attempt).await
    }

    async fn attempt(
        &self,
        request: Result<RequestBuilder, Miss>,
        placement_header: Option<HeaderValue>,
    ) -> Result<(Vec<u8>, Option<Hint>), Miss> {
        let request = match placement_header {
            Some(header) => request?.header(PLACEMENT_HEADER, header),
            None => request?,
        };
        let response = request.send().await?;

        let hint = response.headers().get(PLACEMENT_HEADER).and_then(|header| Hint::parse(header.as_bytes()));
        Ok((self.reply_in(response).await?, hint))
    }

    /// Returns the JSON of the method's reply, with the `Ok` or `Err` that its route leaves out.
    async fn reply_in(&self, response: Response) -> Result<Vec<u8>, Miss> {
        let status = response.status();
        if status == StatusCode::OK {
            nodes::require_type(&response, "application/json")?;
            let json = nodes::body_of(response).await?;
            return Ok(if self.returns_result { [b"{\"Ok\":", &json[..], b"}"].concat() } else { json });
        }

        match nodes::problem_of(response).await? {
            problem if problem.code == "declined" && self.returns_result => {
                Ok(format!("{{\"Err\":{}}}", problem.error).into_bytes())
            }
            problem => Err(Miss::of(status.as_u16(), problem)),
        }
    }

    async fn send<R: DeserializeOwned>(
        mut self,
        given: Option<String>,
        within: Duration,
    ) -> Result<R, RemoteError> {
        self.defaults = given.is_some().then(|| (self.find_defaults)(&self.arguments));
        self.traceparent = self.traceparent.or_else(traceparent).or_else(outer_traceparent);

        let idempotency_key = given.map_or_else(new_idempotency_key, Ok)?;
        if idempotency_key.trim() != idempotency_key {
            return Err(wrong("HTTP would drop the spaces around this idempotency key"));
        }

        let answered = self.repeat(&idempotency_key, within).await;
        let reply = answered.and_then(|json| {
            serde_json::from_slice(&json).map_err(|error| Failure {
                error: wrong(format!("the reply cannot be read; has its type changed? {error}")),
                may_have_run: true,
            })
        });
        reply.map_err(|Failure { error, may_have_run }| match error {
            error if !(may_have_run && self.writes) => error,
            RemoteError::Refused(why) => RemoteError::Unknown { idempotency_key, why },
            error => RemoteError::Unknown { idempotency_key, why: error.to_string() },
        })
    }
}

/// Its prefix keeps a node from taking it for a UUID with a time.
fn new_idempotency_key() -> Result<String, RemoteError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(wrong)?;
    Ok(format!("client-{:032x}", u128::from_le_bytes(random)))
}

type Replying<R> = Pin<Box<dyn Future<Output = Result<R, RemoteError>> + Send>>;

/// A call that is sent when it is awaited. It is repeated at other nodes until its deadline, always with the same
/// idempotency key, so it takes effect at most once.
#[must_use = "a call is sent when it is awaited"]
pub struct RemoteCall<R> {
    prepared: Result<Prepared, RemoteError>,
    idempotency_key: Option<String>,
    within: Duration,
    /// It is set by the first poll.
    replying: Option<Replying<R>>,
}

impl<R> RemoteCall<R> {
    /// Uses this idempotency key in place of a random one, so that a repeat is also safe after this process has ended.
    /// For 24 hours, a write to this key with the same one does not run, and gets the first one's reply.
    pub fn once(self, idempotency_key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(idempotency_key.into()), ..self }
    }

    /// Continues the trace that this value of the header `traceparent` names. An invalid one counts as none.
    ///
    /// With the feature `otel`, a call within a span of `tracing-opentelemetry` continues that trace by itself.
    pub fn traceparent(mut self, header: &str) -> Self {
        if let Ok(prepared) = &mut self.prepared {
            prepared.traceparent = Some(header.to_owned());
        }
        self
    }

    /// Sets the deadline for all attempts together: 30 seconds by default, and up to 12 hours.
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }
}

impl<R: DeserializeOwned + 'static> Future for RemoteCall<R> {
    type Output = Result<R, RemoteError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { prepared, idempotency_key, within, replying } = self.get_mut();
        let replying = replying.get_or_insert_with(|| {
            let prepared = std::mem::replace(prepared, Err(RemoteError::Wrong(String::new())));
            let (idempotency_key, within) = (idempotency_key.take(), *within);
            Box::pin(async move { prepared?.send(idempotency_key, within).await })
        });
        replying.as_mut().poll(context)
    }
}
