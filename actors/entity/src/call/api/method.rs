//! Runs a method on bytes. Each call decodes the state anew, so an error or a panic leaves nothing to undo.

pub(crate) mod maintenance;

use crate::call::api::collection::load;
use crate::call::api::collection::scope::{Access, Collected, Pass};
use crate::call::api::context::{Context, Effects};
use crate::call::api::defaults::Defaults;
use crate::call::api::entity::{Entity, Index, Message};
use crate::call::api::flow::Workflow;
use crate::call::api::samples::Sampled;
use crate::call::api::{collection, inspect, state};
use crate::call::wire::encoding::encode;
use crate::call::wire::growth::{self, NearLimit};
use crate::call::wire::protocol::{EVENTS, EXISTS, Guest, Replacement};
use crate::error::{EntityError, panic_text};
use crate::mutant::{Mutant, planted};
use crate::store::indexes::Terms;
use crate::store::jobs::Repeat;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringwork_core::internal::value;
use ringwork_core::module::outbox::Outgoing;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use std::any::{Any, TypeId};
use std::panic::AssertUnwindSafe;
use std::rc::Rc;

/// A message with the call of its method.
pub trait Handle: Message {
    /// Whether the method may await.
    const IS_ASYNC: bool;
    /// Which guests may call it.
    #[doc(hidden)]
    const ALLOW: Allow = Allow::Nobody;

    /// Calls the method.
    fn handle(
        self,
        state: &mut <Self::Entity as Entity>::State,
        context: &mut Context,
    ) -> impl Future<Output = Self::Reply>;

    /// Whether the reply is an `Err`.
    fn is_error(reply: &Self::Reply) -> bool;
}

/// See [`Message::apply`].
pub fn apply<M: Handle>(message: M, state: &mut dyn Any, context: &mut dyn Any) -> Option<M::Reply> {
    message.handle(state.downcast_mut()?, context.downcast_mut()?).now_or_never()
}

/// What `allow = …` says.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Allow {
    /// It is not given.
    Nobody,
    /// Also those without a login.
    Anybody,
    /// All who have logged in.
    Visitors,
    /// Those of them whom the guard with this name lets in. It calls [`Guarding::ask`].
    Guard(&'static str, fn(Guarding<'_>) -> Result<Vec<bool>, EntityError>),
}

/// The guests of one turn, and their key.
pub struct Guarding<'a>(pub(crate) Input, pub(crate) &'a [Guest]);

impl Guarding<'_> {
    /// Decodes the state once, and asks the guard about each visitor.
    pub fn ask<E: Entity>(self, guard: fn(&E::State, &Context) -> bool) -> Result<Vec<bool>, EntityError> {
        let Self(Input { stored, mut context, access, .. }, guests) = self;
        let (entity, _) = load::<E>(stored.as_deref(), &access)?;
        let is_allowed = |Guest(visitor): &Guest| {
            context.visitor = visitor.clone();
            visitor.is_some() && guard(&entity, &context)
        };
        Ok(guests.iter().map(is_allowed).collect())
    }
}

/// Makes the message which tells a key that a visitor has come, or has gone.
pub type TellPresence = fn(&str, String, bool) -> Outgoing;

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) reply: Blob,
    pub(crate) is_error: bool,
    /// `None` if it is unchanged.
    pub(crate) state: Option<Vec<u8>>,
    pub(crate) terms: Terms,
    /// `None` if the key has no collections, before or after the call.
    pub(crate) collected: Option<Box<Collected>>,
    pub(crate) effects: Effects,
    /// For the call of a repeating timer.
    pub(crate) next_beat: Option<Repeat>,
    pub(crate) near_limit: Option<NearLimit>,
    /// Whether the key should be converted in the background.
    pub(crate) needs_migration: bool,
}

/// What a method runs on.
pub(crate) struct Input {
    pub(crate) stored: Option<Bytes>,
    pub(crate) arguments: Blob,
    pub(crate) context: Context,
    pub(crate) access: Rc<Access>,
}

type Check = fn(&[u8]) -> Result<(), String>;
type Running = LocalBoxFuture<'static, Result<Outcome, EntityError>>;

/// A method without its types.
#[derive(Clone, Copy)]
pub struct Method {
    pub(crate) name: &'static str,
    pub(crate) writes: bool,
    pub(crate) is_async: bool,
    pub(crate) takes_context: bool,
    pub(crate) allow: &'static Allow,
    /// These only decode what was stored for the method.
    pub(crate) check_arguments: Check,
    pub(crate) check_reply: Check,
    /// Those of its arguments and of its reply, unless it is built in.
    pub(crate) types: Option<&'static [Sampled; 2]>,
    /// Only an `async` method has them, for finding the record of its inner calls.
    pub(crate) defaults: Option<&'static Defaults>,
    begin: fn(Input) -> Running,
}

/// An entity without its types.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) present_name: &'static str,
    pub(crate) version: u32,
    pub(crate) kept_calls: u32,
    pub(crate) methods: &'static [Method],
    pub(crate) indexes: &'static [Index],
    pub(crate) set: Method,
    pub(crate) put: Method,
    pub(crate) export: Method,
    pub(crate) elements: Method,
    pub(crate) terms: Method,
    pub(crate) events: Method,
    pub(crate) migrate: Method,
    pub(crate) repair_element: Method,
    pub(crate) examine: maintenance::Examine,
    pub(crate) state_type: &'static Sampled,
    /// Describes each way in which clients reach it, such as `POST /accounts/{key}/deposit with accounts.write`.
    pub(crate) offers: fn() -> Vec<String>,
    pub(crate) presence: Option<TellPresence>,
    pub(crate) workflows: &'static [Workflow],
    pub(crate) sources: &'static [(&'static str, u64)],
    pub(crate) type_id: TypeId,
}

/// Operators write this before the present name of a renamed entity to reach keys that are stored under that name.
pub(crate) const HIDDEN: &str = "hidden:";

/// The names of the calls of operators. No method can have them.
pub(crate) const SET: &str = "\0set";
pub(crate) const PUT: &str = "\0put";
pub(crate) const DELETE: &str = "\0delete";
pub(crate) const ELEMENTS: &str = "\0elements";
pub(crate) const REPAIR_ELEMENT: &str = "\0element";
pub(crate) const MIGRATE: &str = "#[convert]";
const TERMS: &str = "#[index]";

/// Whether an operator changes a key with this call.
pub(crate) fn is_repair(method: &str) -> bool {
    method.starts_with('\0') && [SET, PUT, DELETE, REPAIR_ELEMENT].contains(&method)
}

impl Method {
    const fn built_in(name: &'static str, writes: bool, begin: fn(Input) -> Running) -> Self {
        Self {
            name,
            writes,
            is_async: false,
            takes_context: false,
            allow: &Allow::Nobody,
            check_arguments: |_| Ok(()),
            check_reply: |_| Ok(()),
            types: None,
            defaults: None,
            begin,
        }
    }

    /// It only has a guard. The leader reads the events itself.
    pub(crate) const fn events(allow: &'static Allow) -> Self {
        Self { allow, ..Self::built_in(EVENTS, false, |_| Box::pin(async { Ok(Outcome::default()) })) }
    }

    /// Replies whether a key of any entity has a state.
    pub(crate) const EXISTS: Self = {
        let begin = |Input { stored, .. }| -> Running {
            Box::pin(
                async move { Ok(Outcome { reply: encode(&stored.is_some())?.into(), ..Outcome::default() }) },
            )
        };
        Self::built_in(EXISTS, false, begin)
    };

    /// Deletes a key of any entity, without reading its state.
    pub(crate) const DELETE: Self = {
        let begin = |_| -> Running {
            let effects = Effects { deletes: true, ..Effects::default() };
            Box::pin(async { Ok(Outcome { effects, ..Outcome::default() }) })
        };
        Self::built_in(DELETE, true, begin)
    };

    /// Replaces the state of a key by the JSON that it gets, without reading the old one.
    pub(crate) const fn set<E: Entity>() -> Self {
        let begin = |Input { stored, arguments, access, .. }| -> Running {
            Box::pin(async move {
                let json = inspect::with_present_handles(&arguments, stored.as_deref().unwrap_or_default())?;
                let given = collection::load_given::<E>(&json, stored.as_deref(), &access)?;
                changed::<E>(&given, &[], None, &access)
            })
        };
        Self::built_in(SET, true, begin)
    }

    /// Carries out a [`Replacement`], and replies whether it has. The state stays as it was stored.
    pub(crate) const fn put<E: Entity>() -> Self {
        let begin = |Input { stored, arguments, access, .. }| -> Running {
            Box::pin(async move {
                let Replacement { state, collections, only_if_absent, .. } = codec::decode(&arguments)?;
                let is_kept = only_if_absent && stored.is_some();
                let mut outcome = Outcome { reply: codec::encode(&!is_kept)?.into(), ..Outcome::default() };

                match state {
                    _ if is_kept => {}
                    None => outcome.effects.deletes = true,
                    Some(state) => {
                        access
                            .needs_migration
                            .set(crate::call::api::migration::is_outdated(&state, E::VERSION));
                        outcome.terms = terms_of::<E>(&load::<E>(Some(&state), &access)?.0)?;
                        (outcome.state, access.collected.borrow_mut().created) =
                            (Some(state.to_vec()), collections);
                    }
                }
                Ok(outcome)
            })
        };
        Self::built_in(PUT, true, begin)
    }

    /// Replies with the state as JSON, with the elements of its collections.
    pub(crate) const fn export<E: Entity>() -> Self {
        let begin = |Input { stored, access, .. }| -> Running {
            Box::pin(async move {
                let (entity, _) = load::<E>(stored.as_deref(), &access)?;
                let _pass = access.enter(Pass::Export);
                Ok(Outcome { reply: state::exported(&entity)?.into(), ..Outcome::default() })
            })
        };
        Self::built_in("export", false, begin)
    }

    /// Shows a page of a collection as JSON, without decoding the state.
    pub(crate) const ELEMENTS: Self = {
        let begin = |Input { stored, arguments, access, .. }| -> Running {
            Box::pin(async move {
                let page = inspect::page(&access, &stored.unwrap_or_default(), codec::decode(&arguments)?)?;
                Ok(Outcome {
                    reply: serde_json::json!(page).to_string().into_bytes().into(),
                    ..Outcome::default()
                })
            })
        };
        Self::built_in(ELEMENTS, false, begin)
    };

    /// The same, with the keys of a map in their type if the state can be read.
    pub(crate) const fn elements<E: Entity>() -> Self {
        let begin = |input: Input| -> Running {
            Box::pin(async move {
                let _ = std::panic::catch_unwind(AssertUnwindSafe(|| {
                    load::<E>(input.stored.as_deref(), &input.access).is_ok()
                }));
                input.access.take_failure();
                (Self::ELEMENTS.begin)(input).await
            })
        };
        Self { begin, ..Self::ELEMENTS }
    }

    /// Only finds the terms of a key.
    pub(crate) const fn terms<E: Entity>() -> Self {
        let begin = |Input { stored, access, .. }| -> Running {
            Box::pin(async move {
                let Some(stored) = stored else { return Ok(Outcome::default()) };
                Ok(Outcome {
                    terms: terms_of::<E>(&load::<E>(Some(&stored), &access)?.0)?,
                    ..Outcome::default()
                })
            })
        };
        Self::built_in(TERMS, false, begin)
    }

    /// The method of a message.
    pub const fn of<M: Handle>() -> Self {
        let begin = |input| -> Running { Box::pin(run::<M>(input)) };
        Self {
            name: M::NAME,
            writes: M::WRITES,
            is_async: M::IS_ASYNC,
            takes_context: M::TAKES_CONTEXT,
            allow: &M::ALLOW,
            check_arguments: |stored| value::read::<M>(stored).map(drop),
            check_reply: |stored| value::read::<M::Reply>(stored).map(drop),
            types: Some(const { &[Sampled::of::<M>(), Sampled::of::<M::Reply>()] }),
            defaults: if M::IS_ASYNC { Some(const { &Defaults::of::<M>() }) } else { None },
            begin,
        }
    }

    pub(crate) fn run(self, input: Input) -> impl Future<Output = Result<Outcome, EntityError>> {
        let access = input.access.clone();
        let had_collections = self.writes
            && input.stored.as_ref().is_some_and(|it| collection::Handle::find_in(it).next().is_some());

        AssertUnwindSafe((self.begin)(input)).catch_unwind().map(move |ended| {
            if let Some(failure) = access.take_failure() {
                return Err(failure);
            }
            let mut outcome = ended.map_err(|panic| {
                let text = ringwork_http::front::problem::quoted(panic_text(&*panic));
                EntityError::Failed(format!(
                    "the method {} has panicked: {text}",
                    self.name.trim_start_matches('\0')
                ))
            })??;

            let collected = access.collected.take();
            outcome.collected =
                (had_collections || !collected.created.is_empty()).then(|| Box::new(collected));
            outcome.near_limit = access.near_limit.get();
            outcome.needs_migration = access.needs_migration.get();
            Ok(outcome)
        })
    }
}

fn terms_of<E: Entity>(entity: &E::State) -> Result<Terms, EntityError> {
    let mut terms = Vec::new();
    E::add_terms(entity, &mut terms)?;
    Ok(Terms::of(terms))
}

/// The outcome with this state. The terms come first, because the encoding takes the changes out of the collections.
fn changed<E: Entity>(
    entity: &E::State,
    before: &[u8],
    stored: Option<&[u8]>,
    access: &Rc<Access>,
) -> Result<Outcome, EntityError> {
    let terms = terms_of::<E>(entity)?;
    let _pass = access.enter(Pass::Write);
    let state =
        state::after_call(entity, before, stored)?.map(|after| state::with_version(E::VERSION, after));

    access.measure(growth::STATE_BYTES, state.as_ref().map_or(0, Vec::len));
    if !E::INDEXES.is_empty() {
        access.measure(growth::TERMS, terms.most_of_one_index());
    }
    Ok(Outcome { state, terms, ..Outcome::default() })
}

/// What this program knows of a stored state that has its own version.
fn before_call(
    entity: &impl serde::Serialize,
    stored: Option<&[u8]>,
    access: &Rc<Access>,
) -> Result<Vec<u8>, EntityError> {
    let Some(stored) = stored else { return Ok(Vec::new()) };
    let _pass = access.enter(Pass::Compare);
    state::before_call(entity, stored)
}

async fn run<M: Handle>(mut input: Input) -> Result<Outcome, EntityError> {
    if let Some(names) = M::ARGUMENT_NAMES
        && input.context.is_guest
    {
        crate::call::wire::encoding::refuse_later_arguments(M::NAME, names, &input.arguments)?;
    }
    let message: M =
        value::read(&input.arguments).map_err(|error| EntityError::unreadable_arguments(M::NAME, &error))?;
    let (mut entity, stored) = load::<M::Entity>(input.stored.as_deref(), &input.access)?;
    let before = before_call(&entity, stored.filter(|_| M::WRITES), &input.access)?;

    let reply = message.handle(&mut entity, &mut input.context).await;
    let (is_error, reply) = (M::is_error(&reply), Blob::from(encode(&reply)?));
    growth::REPLY_BYTES.check(reply.len())?;
    input.access.measure(growth::REPLY_BYTES, reply.len());

    if is_error && planted(Mutant::KeepElementsAfterError) {
        changed::<M::Entity>(&entity, &before, stored, &input.access)?;
    }
    if !M::WRITES || is_error {
        return Ok(Outcome { reply, is_error, ..Outcome::default() });
    }

    let effects = input.context.finish()?;
    input.access.measure(growth::EFFECTS, effects.events.len() + effects.jobs.len());
    let outcome = match effects.deletes {
        true => Outcome::default(),
        false => changed::<M::Entity>(&entity, &before, stored, &input.access)?,
    };
    Ok(Outcome { reply, effects, ..outcome })
}
