//! Turns the call of a method into a request for its route, and the answer into the method's reply.

use crate::error::RemoteError;
use crate::events::RemoteFollower;
use crate::nodes::{self, DEFAULT_WITHIN, FIRST_ATTEMPT_WITHIN, Failure, Miss, Remote, wrong};
use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, StatusCode, Url};
use ringwork_entity::generated::{Entity, Message, Target};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

const TIMEOUT: &str = "timeout";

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

    /// The events of a key that follow the one with the id `after`; with `None`, those from now on. The entity needs the
    /// option `events`.
    pub async fn follow(&self, key: &str, after: Option<u64>) -> Result<RemoteFollower, RemoteError> {
        RemoteFollower::begin(self.remote.clone(), E::NAME, key, after).await
    }
}

/// A key to which calls are sent.
pub struct RemoteKey {
    remote: Remote,
    key: String,
}

enum Arguments {
    /// The JSON of a write.
    Body(Vec<u8>),
    /// The parameters of a read.
    Query(Vec<(String, String)>),
}

impl Arguments {
    fn of<M: Message>(message: &M) -> serde_json::Result<Self> {
        if M::WRITES {
            return serde_json::to_vec(message).map(Self::Body);
        }

        let fields: serde_json::Map<String, Value> = serde_json::from_value(serde_json::to_value(message)?)?;
        let parameters = fields.into_iter().filter_map(|(name, value)| match value {
            Value::Null => None,
            Value::String(text) => Some((name, text)),
            other => Some((name, other.to_string())),
        });
        Ok(Self::Query(parameters.collect()))
    }
}

/// A call without the type of its reply.
struct Prepared {
    to: RemoteKey,
    entity: &'static str,
    method: &'static str,
    arguments: Arguments,
    returns_result: bool,
    /// A read with an argument of that name cannot tell a node its deadline.
    has_own_timeout: bool,
}

impl Target for RemoteKey {
    type Output<R> = RemoteCall<R>;

    fn take<M: Message>(self, message: M) -> RemoteCall<M::Reply> {
        let arguments =
            Arguments::of(&message).map_err(|error| wrong(format!("the arguments are no JSON: {error}")));
        let prepared = nodes::check_key(&self.key).and(arguments).map(|arguments| Prepared {
            to: self,
            entity: M::Entity::NAME,
            method: M::NAME,
            arguments,
            returns_result: M::returns_result(),
            has_own_timeout: !M::WRITES && M::ARGUMENT_NAMES.is_some_and(|names| names.contains(&TIMEOUT)),
        });
        RemoteCall { prepared, idempotency_key: None, within: DEFAULT_WITHIN, replying: None }
    }
}

impl Prepared {
    fn request(&self, node: &Url, idempotency_key: &str, within: Duration) -> RequestBuilder {
        let mut url = nodes::route(node, [self.entity, &self.to.key, self.method]);
        // The node's own deadline is enough for most calls, and a request without a query takes its fast path.
        if within > FIRST_ATTEMPT_WITHIN && !self.has_own_timeout {
            url.query_pairs_mut().append_pair(TIMEOUT, &within.as_millis().to_string());
        }

        let client = &self.to.remote.client;
        match &self.arguments {
            Arguments::Body(json) => {
                let request = client.post(url).header(CONTENT_TYPE, "application/json");
                request.header("idempotency-key", idempotency_key).body(json.clone())
            }
            Arguments::Query(parameters) => {
                if !parameters.is_empty() {
                    url.query_pairs_mut().extend_pairs(parameters);
                }
                client.get(url)
            }
        }
    }

    /// Returns the JSON of the method's reply, with the `Ok` or `Err` that its route leaves out.
    async fn attempt(&self, request: RequestBuilder) -> Result<Vec<u8>, Miss> {
        let response = request.send().await?;
        let status = response.status();
        if status == StatusCode::OK {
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
        self,
        given: Option<String>,
        within: Duration,
    ) -> Result<R, RemoteError> {
        let idempotency_key = given.map_or_else(new_idempotency_key, Ok)?;
        let attempt = |node: Url, within| self.attempt(self.request(&node, &idempotency_key, within));
        let answered = self.to.remote.repeat(within, attempt).await;

        let reply = answered.and_then(|json| {
            serde_json::from_slice(&json).map_err(|error| Failure {
                error: wrong(format!("the reply cannot be read; has its type changed? {error}")),
                may_have_run: true,
            })
        });
        reply.map_err(|Failure { error, may_have_run }| match (error, &self.arguments) {
            (RemoteError::Refused(why), Arguments::Body(_)) if may_have_run => {
                RemoteError::Unknown { idempotency_key, why }
            }
            (error, Arguments::Body(_)) if may_have_run => {
                RemoteError::Unknown { idempotency_key, why: error.to_string() }
            }
            (error, _) => error,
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
