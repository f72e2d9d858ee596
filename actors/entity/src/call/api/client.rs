//! How a program calls entities, and follows their events.

use crate::call::api::defaults::{Defaults, Path};
use crate::call::api::entity::{Entity, Message, Target, Value};
use crate::call::api::inner_calls::{Begun, Digests, Origin};
use crate::call::api::state::for_digest;
use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{Call, EXISTS, Guest, Identity, Purpose, Task, Visit};
use crate::call::wire::{encoding, existing};
use crate::error::EntityError;
use crate::store::disk::GroupId;
use crate::store::rows::Address;
use futures_util::future::{BoxFuture, JoinAll, TryJoinAll};
use ringwork_core::internal::value;
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::guest;
use ringwork_http::visitors::Visitor;
use ringwork_http::visitors::quota::Quota;
use ringwork_platform::spans::{self, Span, TraceContext};
use ringwork_platform::trace::Cause;
use ringwork_server::traces::outer_traceparent;
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Receipts are kept for longer than this.
pub(crate) const WITHIN_MAX: Duration = Duration::from_secs(90);

/// An idempotency key, and what a repeat is compared with.
struct Once {
    name: String,
    /// The arguments that are compared in place of the encoded ones.
    written: Option<serde_json::Value>,
    /// A typed caller sends all arguments that its program knows. One in another process names those with defaults.
    typed: Option<Vec<Path>>,
    defaults: Option<&'static Defaults>,
}

/// The entities of one type, as in `accounts.at("ann").withdraw(500).await`. An HTTP handler takes it as an argument.
pub struct Entities<E> {
    pub(crate) caller: Arc<Caller>,
    pub(crate) origin: Option<Arc<Origin>>,
    entity: PhantomData<fn() -> E>,
}

impl<E> Clone for Entities<E> {
    fn clone(&self) -> Self {
        Self { caller: self.caller.clone(), origin: self.origin.clone(), entity: PhantomData }
    }
}

impl<E: Entity> Entities<E> {
    pub(crate) fn new(caller: Arc<Caller>) -> Self {
        Self::within_method(caller, None)
    }

    pub(crate) fn within_method(caller: Arc<Caller>, origin: Option<Arc<Origin>>) -> Self {
        Self { caller, origin, entity: PhantomData }
    }

    /// The entity with this key. It has a method for each of its calls, which returns a [`Request`].
    pub fn at(&self, key: impl AsRef<str>) -> E::Client<Key> {
        E::client(self.key(key.as_ref()))
    }

    /// Like [`Self::at`], but a call returns `None`, and creates nothing, if the key does not exist.
    pub fn existing(&self, key: impl AsRef<str>) -> E::Client<ExistingKey> {
        E::client(ExistingKey(self.key(key.as_ref())))
    }

    /// Whether a key has been written, and not been deleted since.
    pub async fn exists(&self, key: impl AsRef<str>) -> Result<bool, EntityError> {
        self.key(key.as_ref()).request(EXISTS, false, Ok(Vec::new())).await
    }

    pub(crate) fn key(&self, key: &str) -> Key {
        Key {
            caller: self.caller.clone(),
            origin: self.origin.clone(),
            address: Address::new(E::NAME, key.as_bytes()),
        }
    }
}

/// A key to which calls are sent.
pub struct Key {
    origin: Option<Arc<Origin>>,
    caller: Arc<Caller>,
    address: Result<Address, EntityError>,
}

impl Key {
    pub(crate) fn of(caller: Arc<Caller>, address: Address) -> Self {
        Self { caller, origin: None, address: Ok(address) }
    }

    /// A call of `M` whose arguments are encoded already.
    pub(crate) fn with_arguments<M: Message>(
        self,
        arguments: Result<Vec<u8>, EntityError>,
    ) -> Request<M::Reply> {
        let request = self.request(M::NAME, M::WRITES, arguments);
        let defaults = Some(const { &Defaults::of::<M>() });
        Request { takes_context: M::TAKES_CONTEXT, is_declined: M::is_declined, defaults, ..request }
    }

    /// A call whose reply stays encoded, unless the caller names its type.
    pub(crate) fn request<R>(
        self,
        method: &str,
        writes: bool,
        arguments: Result<Vec<u8>, EntityError>,
    ) -> Request<R> {
        let Self { caller, origin, address } = self;
        let call = address.and_then(|address| {
            let arguments = arguments?;

            let identity = if writes { Identity::Call(caller.new_id()) } else { Identity::Read };
            Ok(Call::new(address, method.to_owned(), arguments.into(), identity))
        });

        let (once, defaults, quota, takes_context, read) = Default::default();
        Request {
            caller,
            origin,
            call,
            once,
            defaults,
            within: WITHIN,
            quota,
            takes_context,
            is_declined: |_| false,
            read,
        }
    }
}

impl Target for Key {
    type Output<R> = Request<R>;

    fn take<M: Message>(self, message: M) -> Request<M::Reply> {
        self.with_arguments::<M>(encoding::arguments(&message))
    }
}

/// See [`Entities::existing`].
pub struct ExistingKey(Key);

impl Target for ExistingKey {
    type Output<R> = Request<Option<R>>;

    fn take<M: Message>(self, message: M) -> Request<Option<M::Reply>> {
        Request {
            takes_context: M::TAKES_CONTEXT,
            is_declined: |reply| reply.as_ref().is_some_and(M::is_declined),
            read: Some(existing::read_reply),
            defaults: Some(const { &Defaults::of::<M>() }),
            ..self.0.request(&existing::marked(M::NAME), M::WRITES, encoding::arguments(&message))
        }
    }
}

/// Decodes a reply.
pub(crate) type ReadReply<R> = fn(&[u8]) -> Result<R, String>;

/// A call that is sent when it is awaited. It takes effect at most once. [`try_join_all`] makes many at a time.
#[must_use = "a call is sent when it is awaited"]
pub struct Request<R> {
    pub(crate) caller: Arc<Caller>,
    origin: Option<Arc<Origin>>,
    pub(crate) call: Result<Call, EntityError>,
    once: Option<Once>,
    defaults: Option<&'static Defaults>,
    within: Duration,
    /// That of the guest for whom the call is made.
    pub(crate) quota: Option<Arc<Quota>>,
    pub(crate) takes_context: bool,
    is_declined: fn(&R) -> bool,
    /// `None` for a plain `R`.
    read: Option<ReadReply<R>>,
}

impl<R> Request<R> {
    /// For 24 hours, a call to this key with the same idempotency key does not run, and gets the first one's reply.
    pub fn once(self, idempotency_key: impl Into<String>) -> Self {
        let once = Once {
            name: idempotency_key.into(),
            written: None,
            typed: Some(Vec::new()),
            defaults: self.defaults,
        };
        Self { once: Some(once), ..self }
    }

    /// The arguments as the client has written them are the same for all versions, and sets have an order there.
    pub(crate) fn once_as_written(
        self,
        idempotency_key: String,
        arguments: serde_json::Value,
        typed: Option<Vec<Path>>,
    ) -> Self {
        let once = Once { name: idempotency_key, written: Some(arguments), typed, defaults: self.defaults };
        Self { once: Some(once), ..self }
    }

    /// Continues the trace that this value of the header `traceparent` names. An invalid one counts as none.
    ///
    /// A call within a span of `tracing-opentelemetry` continues that trace by itself.
    pub fn traceparent(mut self, header: &str) -> Self {
        if let Ok(call) = &mut self.call {
            call.cause.trace = sampled_parent(header);
        }
        self
    }

    /// Sets the deadline: 10 seconds by default, and up to 90.
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// Names the user for whom the call is made. The method gets it from its context.
    pub fn by(mut self, user: Option<&str>) -> Self {
        if let Ok(call) = &mut self.call {
            call.user = user.map(str::to_owned);
        }
        self
    }

    /// Makes the call as a visitor: the method's guard decides, and the method gets the visitor from its context.
    pub fn by_visitor(self, visitor: &Visitor) -> Self {
        self.guarded(Some(visitor))
    }

    /// The same for a guest of this node, if there is one, and within its quota.
    pub(crate) fn by_guest(self, guest: Option<&guest::Guest>) -> Self {
        let Some(guest) = guest else { return self };
        Self { quota: Some(guest.quota.clone()), ..self }.guarded(guest.visitor())
    }

    fn guarded(mut self, visitor: Option<&Visitor>) -> Self {
        if let Ok(call) = &mut self.call {
            let purpose = Purpose::Call { may_create: self.quota.is_none() };
            call.visit = Some(Box::new(Visit { guests: vec![Guest(visitor.cloned())], purpose }));
        }
        self
    }

    pub(crate) async fn encoded_reply(self) -> Result<Blob, EntityError> {
        Ok(send(self.caller, self.origin, self.call?, self.once, self.quota, self.within).await?.0)
    }
}

/// Equal calls have equal digests, also with hash maps, and after the method has gained an optional argument.
fn digest(method: &str, user: Option<&str>, mut arguments: serde_json::Value) -> [u8; 20] {
    arguments.sort_all_objects();
    if let Some(fields) = arguments.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }

    // Texts and JSON values can always be written. Receipts store the digest, so these bytes must not change.
    Sha1::digest(serde_json::to_vec(&(method, user, arguments)).unwrap_or_default()).into()
}

/// `run_ms` is the time since the calling method has begun.
fn digests(call: &Call, run_ms: RangeInclusive<u64>) -> Digests {
    let (method, user, mut arguments) = (&call.method, call.user.as_deref(), for_digest(&call.arguments));
    let whole = digest(method, user, arguments.clone());
    let without_user = if user.is_some() { digest(method, None, arguments.clone()) } else { whole };

    let has_time = hide_times(&mut arguments, &run_ms);
    Digests {
        whole,
        without_user,
        without_time: if has_time { digest(method, user, arguments) } else { whole },
    }
}

/// Replaces the numbers that are such a time in milliseconds or seconds. Returns whether there was one.
fn hide_times(value: &mut serde_json::Value, run_ms: &RangeInclusive<u64>) -> bool {
    let seconds = run_ms.start() / 1000..=run_ms.end() / 1000;
    let hide = |found, value| hide_times(value, run_ms) || found;
    match value {
        serde_json::Value::Array(elements) => elements.iter_mut().fold(false, hide),
        serde_json::Value::Object(fields) => fields.values_mut().fold(false, hide),
        _ if value.as_u64().is_some_and(|time| run_ms.contains(&time) || seconds.contains(&time)) => {
            *value = "\0now".into();
            true
        }
        _ => false,
    }
}

pub(crate) fn check_deadline(within: Duration) -> Result<(), EntityError> {
    if within > WITHIN_MAX {
        return Err(EntityError::Wrong(format!(
            "a deadline of {within:?}: up to {WITHIN_MAX:?} are allowed"
        )));
    }
    Ok(())
}

/// The span that a header names, if this node samples its trace.
fn sampled_parent(traceparent: &str) -> Option<TraceContext> {
    let child = Span::sampled(Some(traceparent.as_bytes()))?;
    Some(TraceContext { span_id: child.parent?, ..child.context })
}

/// The cause of a call: that of the thread's work, or else the trace of the program around the node.
fn cause_of_call(given: Option<TraceContext>) -> Cause {
    let cause = ringwork_platform::trace::current();
    let is_outside = spans::is_on() && cause == Cause::default();
    let outer = || is_outside.then(outer_traceparent).flatten().as_deref().and_then(sampled_parent);
    Cause { trace: given.or(cause.trace).or_else(outer), ..cause }
}

/// A reply, and the place of its call among those of its method.
type Sent = (Blob, Option<usize>);

fn send(
    caller: Arc<Caller>,
    origin: Option<Arc<Origin>>,
    mut call: Call,
    once: Option<Once>,
    quota: Option<Arc<Quota>>,
    within: Duration,
) -> BoxFuture<'static, Result<Sent, EntityError>> {
    Box::pin(async move {
        check_deadline(within)?;
        call.cause = cause_of_call(call.cause.trace);
        let (layout, within) = caller.layout_within(within).await?;
        let group = layout.group_of(&call.address);
        match (once, origin, &call.identity) {
            (Some(Once { name, written, typed, defaults }), _, Identity::Call(_)) => {
                EntityError::limit("bytes in an idempotency key", name.len(), IDEMPOTENCY_KEY_BYTES_MAX)?;
                let arguments = written.unwrap_or_else(|| for_digest(&call.arguments));
                // No header can have such a name, so a guest cannot use up the keys of others.
                let name = match call.guest() {
                    Some(Guest(Some(visitor))) => format!("\0v{}", visitor.own_key(&name)),
                    Some(Guest(None)) => format!("\0a{name}"),
                    None => name,
                };
                if let Some(defaults) = defaults.filter(|it| quota.is_none() && it.may_be_among(&arguments)) {
                    let forms = Forms { name, arguments, typed, defaults };
                    return Ok((
                        Box::pin(send_in_any_form(&caller, group, call, forms, within)).await?,
                        None,
                    ));
                }
                call.identity = Identity::Once(name, digest(&call.method, call.user.as_deref(), arguments));
            }
            (None, Some(origin), Identity::Call(_)) => {
                return Box::pin(send_inner(&caller, &origin, call, within)).await;
            }
            _ => {}
        }

        let reply = match quota {
            Some(quota) => Box::pin(send_within_quota(&caller, group, Task::of(call), &quota, within)).await,
            None => caller.run(group, Task::of(call), within).await,
        };
        Ok((reply?, None))
    })
}

/// The idempotency key of a call whose arguments may have defaults.
struct Forms {
    name: String,
    arguments: serde_json::Value,
    typed: Option<Vec<Path>>,
    defaults: &'static Defaults,
}

/// A conflict means that the key has a receipt, and that the call has not run. So it is safe to ask again whether
/// that receipt has the same arguments in another form.
async fn send_in_any_form(
    caller: &Arc<Caller>,
    group: GroupId,
    call: Call,
    forms: Forms,
    within: Duration,
) -> Result<Blob, EntityError> {
    let Forms { name, arguments, typed, defaults } = forms;
    let deadline = caller.node.clock.moment() + within;
    let digest_of = |form| digest(&call.method, call.user.as_deref(), form);
    let send_with = |digest| {
        let call = Call { identity: Identity::Once(name.clone(), digest), ..call.clone() };
        caller.run(group, Task::of(call), deadline.saturating_sub(caller.node.clock.moment()))
    };

    // A node of an earlier release would repeat the call with its defaults, and not find the receipt.
    let mut tried = Vec::new();
    if !(typed.is_some() && caller.knows_rollouts()) {
        tried.push(digest_of(arguments.clone()));
        match send_with(tried[0]).await {
            Err(EntityError::Conflict) => {}
            reply => return reply,
        }
    }

    let forms = defaults.forms(&call.arguments, &arguments, &typed.unwrap_or_default());
    for digest in forms.into_iter().map(digest_of) {
        if tried.contains(&digest) {
            continue;
        }
        match send_with(digest).await {
            Err(EntityError::Conflict) => tried.push(digest),
            // The receipt may be that of this call, so no error may say that it has not run.
            Err(EntityError::Refused(_)) if !tried.is_empty() => return Err(EntityError::Unknown),
            reply => return reply,
        }
    }
    Err(EntityError::Conflict)
}

/// The other identities under which a call with an idempotency key may have begun.
pub(crate) fn other_identities(call: &Call, defaults: &Defaults) -> Vec<Identity> {
    let Identity::Once(name, own) = &call.identity else { return Vec::new() };
    let arguments = match call.arguments.strip_prefix(encoding::JSON_PREFIX) {
        Some(json) => serde_json::from_slice(json).unwrap_or_default(),
        None => for_digest(&call.arguments),
    };
    if !defaults.may_be_among(&arguments) {
        return Vec::new();
    }

    let method = if call.needs_key { existing::marked(&call.method) } else { call.method.clone() };
    let forms = defaults.forms(&call.arguments, &arguments, &[]).into_iter();
    let digests = BTreeSet::from_iter(forms.map(|form| digest(&method, call.user.as_deref(), form)));
    digests
        .into_iter()
        .filter(|digest| digest != own)
        .map(|digest| Identity::Once(name.clone(), digest))
        .collect()
}

/// Only the leader knows whether a key is new, so the first call of a key is sent twice.
async fn send_within_quota(
    caller: &Arc<Caller>,
    group: GroupId,
    mut task: Task,
    quota: &Quota,
    within: Duration,
) -> Result<Blob, EntityError> {
    let deadline = caller.node.clock.moment() + within;
    match (caller.run(group, task.clone(), within).await, &mut task) {
        (Err(EntityError::NewKey), Task::Visit(_, visit)) if quota.new_key().is_ok() => {
            visit.purpose = Purpose::Call { may_create: true }
        }
        (reply, _) => return reply,
    }
    caller.run(group, task, deadline.saturating_sub(caller.node.clock.moment())).await
}

async fn send_inner(
    caller: &Arc<Caller>,
    origin: &Origin,
    mut call: Call,
    within: Duration,
) -> Result<Sent, EntityError> {
    let clock = &caller.node.clock;
    let (deadline, now_ms) = (clock.moment() + within, clock.wall_ms());
    let digests = digests(&call, origin.begun_ms..=now_ms);
    let begun = tokio::time::timeout(within, origin.begin(&mut call, digests, now_ms)).await;
    let place = match begun.map_err(|_| EntityError::Unknown)?? {
        Begun::Replied(reply) => return Ok((reply, None)),
        Begun::Send(place) => place,
    };

    let (group, within) =
        (caller.layout().await?.group_of(&call.address), deadline.saturating_sub(clock.moment()));
    let reply = caller.run(group, Task::of(call), within).await;
    Ok((reply.map_err(|error| origin.note_error(place, error))?, Some(place)))
}

impl<R: Value> Request<R> {
    /// The inner error says that the call has run, and why its reply cannot be read.
    pub(crate) async fn reply(self) -> Result<Result<R, String>, EntityError> {
        let call = self.call?;
        let is_read = matches!(call.identity, Identity::Read);

        #[cfg(feature = "simulation")]
        let traced = crate::call::api::trace::TracedCall::begin(&self.caller, &call);
        let sent = send(self.caller, self.origin.clone(), call, self.once, self.quota, self.within).await;
        #[cfg(feature = "simulation")]
        if let Some(traced) = traced {
            traced.end(sent.as_ref().map(|(encoded, _)| &encoded[..]));
        }

        let (encoded, place) = sent?;
        let reply = self.read.unwrap_or(value::read)(&encoded).map_err(|error| {
            tracing::error!(%error, "the reply of an entity cannot be read; has its type changed?");
            format!("the reply cannot be read; has its type changed? {error}")
        });

        match (self.origin, place, reply) {
            (_, _, Err(why)) if is_read => Err(EntityError::Failed(why)),
            (Some(origin), Some(place), Ok(reply)) => {
                origin.note_reply(place, &encoded, (self.is_declined)(&reply));
                Ok(Ok(reply))
            }
            (origin, _, reply) => {
                origin.filter(|_| is_read).inspect(|origin| origin.note_read(&encoded));
                Ok(reply)
            }
        }
    }
}

impl<R: Value> IntoFuture for Request<R> {
    type Output = Result<R, EntityError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        // After a write, every other error would promise that nothing has changed.
        Box::pin(async { self.reply().await?.map_err(|_| EntityError::Unknown) })
    }
}

/// Makes calls concurrently, and returns their replies in the same order, or the first error. After an error, the
/// other calls may still take effect.
///
/// Unlike its namesake in the crate `futures`, it takes all that can be awaited, such as a [`Request`] or a query.
pub fn try_join_all<T, E, C: IntoFuture<Output = Result<T, E>>>(
    calls: impl IntoIterator<Item = C>,
) -> TryJoinAll<C::IntoFuture> {
    futures_util::future::try_join_all(calls.into_iter().map(C::into_future))
}

/// Like [`try_join_all`], but waits for all calls, and returns each one's result.
pub fn join_all<C: IntoFuture>(calls: impl IntoIterator<Item = C>) -> JoinAll<C::IntoFuture> {
    futures_util::future::join_all(calls.into_iter().map(C::into_future))
}
