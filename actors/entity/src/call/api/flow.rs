//! What a workflow can await. To resume a run, its function runs from the top, and recorded awaits return at once.
//!
//! Reading order: `host` (what a run needs of a node or a test), `journal` (its records), `awaits`, `execution`.

mod awaits;
pub(crate) mod execution;
pub(crate) mod host;
pub(crate) mod journal;
pub(crate) mod step_error;

pub use step_error::StepError;

use crate::call::api::client::ReadReply;
use crate::call::api::collection::load;
use crate::call::api::context::shared_value;
use crate::call::api::entity::{Entity, Message, Recipient, Target, Value};
use crate::call::api::samples::Sampled;
use crate::call::wire::encoding::encode;
use crate::call::wire::existing;
use crate::store::runs::AwaitKind;
use awaits::StepRules;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join, join_all};
use host::{KeyState, Outbound};
use journal::{Claim, Journal};
use ringwork_core::internal::value::{self, Note};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::type_name;
use ringwork_core::wire::blob::Blob;
use std::any::Any;
use std::cell::Cell;
use std::fmt::{Display, Write};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

/// What a wait returns once its run is cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the run is cancelled")]
#[non_exhaustive]
pub struct Cancelled;

/// What a workflow returns.
#[diagnostic::on_unimplemented(
    message = "a workflow returns nothing, or `Result<(), Cancelled>`: store its result with `flow.call`"
)]
pub trait Ending {}

impl Ending for () {}
impl Ending for Result<(), Cancelled> {}

/// The arguments of a workflow, with the call of its function.
pub trait Start: Value {
    /// Whose workflow it is.
    type Entity: Entity;

    /// Calls the function.
    fn run(self, flow: &Flow<Self::Entity>) -> impl Future<Output: Ending>;
}

/// A workflow without its types.
pub struct Workflow {
    pub(crate) name: &'static str,
    pub(crate) version: u32,
    pub(crate) arguments_type: Sampled,
    begin: fn(Rc<Journal>, Blob) -> LocalBoxFuture<'static, ()>,
}

impl Workflow {
    /// The one with these arguments.
    pub const fn of<S: Start>(name: &'static str, version: u32) -> Self {
        let begin = |journal: Rc<Journal>, arguments: Blob| -> LocalBoxFuture<'static, ()> {
            Box::pin(async move {
                match value::read::<S>(&arguments) {
                    Ok(start) => drop(start.run(&Flow { journal, entity: PhantomData }).await),
                    Err(why) => journal.stop(format!(
                        "its arguments cannot be read: {why}. Keep their types, and make a new one an `Option`"
                    )),
                }
            })
        };
        Self { name, version, arguments_type: Sampled::of::<S>(), begin }
    }
}

/// Names an await within its run: a text, or in a loop a pair such as `("remind", number)`, which is `remind/3`.
#[diagnostic::on_unimplemented(
    message = "name an await with a text, or with a pair such as `(\"remind\", number)`"
)]
pub trait AwaitName {
    /// The name under which the result is recorded.
    fn into_await_name(self) -> String;
}

impl<T: AsRef<str> + ?Sized> AwaitName for &T {
    fn into_await_name(self) -> String {
        // The room is for the number that a loop appends.
        String::with_capacity(self.as_ref().len() + 8) + self.as_ref()
    }
}

impl AwaitName for String {
    fn into_await_name(self) -> String {
        self
    }
}

impl<N: AwaitName, T: Display> AwaitName for (N, T) {
    fn into_await_name(self) -> String {
        let mut name = self.0.into_await_name();
        name.push('/');
        let _ = write!(name, "{}", self.1); // a string takes all text
        name
    }
}

/// See [`Flow::at`].
pub struct FlowKey(Recipient);

/// See [`Flow::existing`].
pub struct ExistingFlowKey(Recipient);

/// A call for [`Flow::call`] whose reply is an `R`.
#[must_use = "pass it to `flow.call`"]
pub struct FlowCall<R>(Result<Outbound, String>, ReadReply<R>);

impl Target for FlowKey {
    type Output<R> = FlowCall<R>;

    fn take<M: Message>(self, message: M) -> FlowCall<M::Reply> {
        FlowCall(outbound(self.0, message), value::read)
    }
}

impl Target for ExistingFlowKey {
    type Output<R> = FlowCall<Option<R>>;

    fn take<M: Message>(self, message: M) -> FlowCall<Option<M::Reply>> {
        FlowCall(outbound(self.0, message), existing::read_reply)
    }
}

fn outbound<M: Message>(recipient: Recipient, message: M) -> Result<Outbound, String> {
    recipient.take(message).into_action().map(|action| Outbound {
        action,
        writes: M::WRITES,
        new_state: || Box::<<M::Entity as Entity>::State>::default(),
        apply: |arguments, state, context| {
            let reply = value::read::<M>(arguments).ok()?.apply(state, context)?;
            Some((encode(&reply).ok()?.into(), M::is_declined(&reply)))
        },
    })
}

/// One run of a workflow of the entity `E`. Each await has a name of its own, under which its result is recorded.
///
/// After a crash the workflow is replayed: an await with a recorded result returns that result, and does not run again.
///
/// ```
/// # extern crate ringwork_entity as ringwork;
/// use ringwork::entities::*;
/// use serde::{Deserialize, Serialize};
/// use std::time::Duration;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Trial {
///     has_ended: bool,
/// }
///
/// #[ringwork::entity("trials")]
/// impl Trial {
///     #[route]
///     fn begin(&mut self, context: &mut Context, address: String) {
///         context.run("trial", Self::later().accompany(address));
///     }
///
///     #[workflow]
///     async fn accompany(flow: &Flow<Self>, address: String) -> Result<(), Cancelled> {
///         // A step runs at least once. Each attempt gets the same id, which serves as an idempotency key.
///         flow.step("welcome", async |id| send_welcome(&address, id).await).await;
///         flow.sleep("two weeks", Duration::from_secs(14 * 24 * 3600)).await?;
///         flow.call("end", flow.own().end()).await;
///         Ok(())
///     }
///
///     fn end(&mut self) {
///         self.has_ended = true;
///     }
/// }
/// # async fn send_welcome(_: &str, _: CallId) -> Result<(), String> { Ok(()) }
/// # fn main() {}
/// ```
pub struct Flow<E> {
    journal: Rc<Journal>,
    entity: PhantomData<E>,
}

fn in_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

fn recordable(value: &impl Value) -> Result<Blob, String> {
    encode(value).map(Blob::from).map_err(|error| format!("its result cannot be recorded: {error}"))
}

/// For a result of the author's type. If a later program cannot read it, the error can name both types.
fn recordable_with_type<T: Value>(value: &T) -> Result<Blob, String> {
    let mut encoded = Vec::from(recordable(value)?.0);
    if !encoded.is_empty() {
        Note::Type.add(&mut encoded, &type_name::<T>());
    }
    Ok(encoded.into())
}

impl<E: Entity> Flow<E> {
    /// The key that the run belongs to.
    pub fn key(&self) -> &str {
        self.journal.host.key()
    }

    /// The version that the workflow had when this run began.
    pub fn version(&self) -> u32 {
        self.journal.run.borrow().first_version
    }

    /// When the run began, in milliseconds since 1970.
    pub fn started_ms(&self) -> u64 {
        self.journal.run.borrow().started_ms
    }

    /// As [`Context::shared`](crate::entities::Context::shared).
    pub fn shared<T: Any>(&self) -> Rc<T> {
        shared_value(&self.journal.host.shared())
    }

    /// The id of an earlier step, for the one that undoes it. An unknown name stops the run.
    pub fn id_of(&self, step: impl AwaitName) -> CallId {
        let name = step.into_await_name();
        assert!(self.journal.progress.borrow().places.contains_key(&*name), "no step {name:?} has begun");
        self.journal.id_of(&name)
    }

    /// Makes calls to a key, as in `flow.call("reserve", flow.at::<Stock>("tea").take(1))`.
    pub fn at<O: Entity>(&self, key: impl AsRef<str>) -> O::Client<FlowKey> {
        O::client(FlowKey(Recipient::of(key.as_ref(), false)))
    }

    /// Like [`Self::at`], but a call returns `None`, and creates nothing, if the key does not exist.
    pub fn existing<O: Entity>(&self, key: impl AsRef<str>) -> O::Client<ExistingFlowKey> {
        O::client(ExistingFlowKey(Recipient::of(key.as_ref(), true)))
    }

    /// The same for the run's own key.
    pub fn own(&self) -> E::Client<FlowKey> {
        self.at::<E>(self.key())
    }

    fn claim(&self, name: impl AwaitName, kind: AwaitKind) -> Claim<'_> {
        self.journal.claim(name.into_await_name(), kind)
    }

    /// Calls a method exactly once, and returns its reply, also an `Err`.
    pub fn call<R: Value>(&self, name: impl AwaitName, call: FlowCall<R>) -> impl Future<Output = R> {
        let claim = self.claim(name, AwaitKind::Call);
        async move { claim.decoded_with(claim.call(call.0).await.unwrap_or_default(), call.1).await }
    }

    /// Works in the outside world, at least once. Each attempt gets the same id. An `Err` is tried again.
    pub fn step<'a, T: Value>(
        &'a self,
        name: impl AwaitName,
        work: impl AsyncFn(CallId) -> Result<T, String> + 'a,
    ) -> FlowStep<'a, T, T> {
        self.step_with(name, work, |text| StepError { text, delay: None })
    }

    /// Like [`Self::step`], for work that uses `?` on the errors of other libraries, or chooses when it is tried again.
    pub fn try_step<'a, T: Value>(
        &'a self,
        name: impl AwaitName,
        work: impl AsyncFn(CallId) -> Result<T, StepError> + 'a,
    ) -> FlowStep<'a, T, T> {
        self.step_with(name, work, |error| error)
    }

    fn step_with<'a, T: Value, F: 'a>(
        &'a self,
        name: impl AwaitName,
        work: impl AsyncFn(CallId) -> Result<T, F> + 'a,
        convert: fn(F) -> StepError,
    ) -> FlowStep<'a, T, T> {
        let (claim, rules) = (self.claim(name, AwaitKind::Step), Rc::<Cell<StepRules>>::default());
        let chosen = rules.clone();
        let running = async move {
            let (claim, work, chosen) = (&claim, &work, &*chosen);
            let failed = move |error| {
                let StepError { text, delay } = convert(error);
                chosen.update(|rules| StepRules { delay_ms: delay.map(in_ms), ..rules });
                text
            };
            let attempt = |id| {
                async move { Ok(claim.or_stop(recordable_with_type(&work(id).await.map_err(failed)?)).await) }
                    .boxed_local()
            };
            Ok(claim.decoded(claim.step(chosen, &attempt).await?).await)
        };
        FlowStep { running: Box::pin(running), rules, output: Result::ok }
    }

    /// Waits for a time, which counts from when the run first comes here.
    pub fn sleep(&self, name: impl AwaitName, time: Duration) -> impl Future<Output = Result<(), Cancelled>> {
        let claim = self.claim(name, AwaitKind::Sleep);
        async move { claim.wait(self.after(time), None).await.map(drop).ok_or(Cancelled) }
    }

    /// Waits until a time in milliseconds since 1970.
    pub fn sleep_until(
        &self,
        name: impl AwaitName,
        at_ms: u64,
    ) -> impl Future<Output = Result<(), Cancelled>> {
        let claim = self.claim(name, AwaitKind::Sleep);
        async move { claim.wait(at_ms, None).await.map(drop).ok_or(Cancelled) }
    }

    /// Waits until the key's state meets a condition, and returns false after the deadline. It may miss a condition
    /// that holds only briefly.
    pub fn until(
        &self,
        name: impl AwaitName,
        within: Duration,
        holds: impl Fn(&E::State) -> bool,
    ) -> impl Future<Output = Result<bool, Cancelled>> {
        let claim = self.claim(name, AwaitKind::Until);
        async move {
            let ended = claim.wait(self.after(within), Some(&|| self.with_state(&holds))).await;
            Ok(claim.decoded(ended.ok_or(Cancelled)?).await)
        }
    }

    /// Records a value of the key's present state.
    pub fn read<T: Value>(
        &self,
        name: impl AwaitName,
        value: impl Fn(&E::State) -> T,
    ) -> impl Future<Output = T> {
        let claim = self.claim(name, AwaitKind::Read);
        async move { claim.decoded(claim.read(&|| recordable_with_type(&self.with_state(&value)?)).await).await }
    }

    /// Awaits two things at once. Each can be an `async` block with several awaits.
    pub async fn both<A: Future, B: Future>(&self, one: A, other: B) -> (A::Output, B::Output) {
        join(one, other).await
    }

    /// Awaits many at once, and returns their results in the same order.
    pub async fn all<F: Future>(&self, several: impl IntoIterator<Item = F>) -> Vec<F::Output> {
        join_all(several).await
    }

    fn after(&self, time: Duration) -> u64 {
        self.journal.host.now_ms().saturating_add(in_ms(time))
    }

    fn with_state<T>(&self, read: impl FnOnce(&E::State) -> T) -> Result<T, String> {
        let (stored, access) = match self.journal.host.state() {
            KeyState::Stored(stored, access) => (stored, access),
            KeyState::InMemory(state) => {
                return Ok(read(state.borrow().downcast_ref().ok_or("no such state")?));
            }
        };

        let load_and_read = || load::<E>(stored.as_deref(), &access).map(|(entity, _)| read(&entity));
        match (catch_unwind(AssertUnwindSafe(load_and_read)), access.take_failure()) {
            (_, Some(failure)) => Err(failure.to_string()),
            (value, None) => {
                value.unwrap_or_else(|panic| resume_unwind(panic)).map_err(|error| error.to_string())
            }
        }
    }
}

/// A step whose work returns a `T`, and whose await returns an `Output`.
#[must_use = "a step runs when it is awaited"]
pub struct FlowStep<'a, T, Output> {
    running: LocalBoxFuture<'a, Result<T, String>>,
    rules: Rc<Cell<StepRules>>,
    output: fn(Result<T, String>) -> Option<Output>,
}

impl<'a, T, Output> FlowStep<'a, T, Output> {
    /// Sets the time limit of an attempt: ten seconds by default, and up to ten minutes.
    pub fn within(self, within: Duration) -> Self {
        self.rules.update(|rules| StepRules { within: Some(within), ..rules });
        self
    }

    /// Returns the last error after 1 to 32 failed attempts. The work may have been done all the same.
    pub fn attempts(self, attempts: u32) -> FlowStep<'a, T, Result<T, String>> {
        self.rules.update(|rules| StepRules { attempts: Some(attempts), ..rules });
        FlowStep { running: self.running, rules: self.rules, output: Some }
    }
}

impl<T, Output> Future for FlowStep<'_, T, Output> {
    type Output = Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Output> {
        let output = (self.output)(std::task::ready!(self.running.as_mut().poll(context)));
        debug_assert!(output.is_some(), "only a step with `attempts` ends with an error");
        output.map_or(Poll::Pending, Poll::Ready)
    }
}
