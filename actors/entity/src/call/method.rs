//! Runs a method on bytes. Each call decodes the state anew, so an error or a panic leaves nothing to undo.

use crate::call::context::{Context, Effects};
use crate::call::encoding::encode;
use crate::call::entity::{Entity, Message};
use crate::call::state;
use crate::error::EntityError;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringwork_core::module::entries::decode;
use ringwork_core::wire::blob::Blob;
use std::panic::AssertUnwindSafe;

const REPLY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A message with the call of its method.
pub trait Handle: Message {
    /// Whether the method may await.
    const IS_ASYNC: bool;

    /// Calls the method.
    fn handle(
        self,
        state: &mut <Self::Entity as Entity>::State,
        context: &mut Context,
    ) -> impl Future<Output = Self::Reply>;

    /// Whether the reply is an `Err`.
    fn is_error(reply: &Self::Reply) -> bool;
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) reply: Blob,
    pub(crate) is_error: bool,
    /// `None` if it is unchanged.
    pub(crate) state: Option<Vec<u8>>,
    pub(crate) effects: Effects,
}

type Running = LocalBoxFuture<'static, Result<Outcome, EntityError>>;

/// A method without its types.
#[derive(Clone, Copy)]
pub struct Method {
    pub(crate) name: &'static str,
    pub(crate) writes: bool,
    pub(crate) is_async: bool,
    begin: fn(Option<Bytes>, Blob, Context) -> Running,
}

/// An entity without its types.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) present_name: &'static str,
    pub(crate) version: u32,
    pub(crate) methods: &'static [Method],
    pub(crate) set: Method,
}

/// Operators write this before the present name of a renamed entity to reach keys that are stored under that name.
pub(crate) const HIDDEN: &str = "hidden:";

/// The names of the calls of operators. No method can have them.
pub(crate) const SET: &str = "\0set";
pub(crate) const DELETE: &str = "\0delete";

impl Method {
    /// Deletes a key of any entity, without reading its state.
    pub(crate) const DELETE: Self = {
        let begin = |_, _, _| -> Running {
            let effects = Effects { deletes: true, ..Effects::default() };
            Box::pin(async { Ok(Outcome { effects, ..Outcome::default() }) })
        };
        Self { name: DELETE, writes: true, is_async: false, begin }
    };

    /// Replaces the state of a key by the JSON that it gets, without reading the old one.
    pub(crate) const fn set<E: Entity>() -> Self {
        let begin = |_, json: Blob, _| -> Running {
            Box::pin(async move {
                let state = state::after_call(&state::given::<E::State>(&json)?, &[], None)?;
                Ok(Outcome {
                    state: state.map(|it| state::with_version(E::VERSION, it)),
                    ..Outcome::default()
                })
            })
        };
        Self { name: SET, writes: true, is_async: false, begin }
    }

    /// The method of a message.
    pub const fn of<M: Handle>() -> Self {
        let begin =
            |stored, arguments, context| -> Running { Box::pin(run::<M>(stored, arguments, context)) };
        Self { name: M::NAME, writes: M::WRITES, is_async: M::IS_ASYNC, begin }
    }

    pub(crate) async fn run(
        self,
        stored: Option<Bytes>,
        arguments: Blob,
        context: Context,
    ) -> Result<Outcome, EntityError> {
        AssertUnwindSafe((self.begin)(stored, arguments, context)).catch_unwind().await.unwrap_or_else(
            |panic| {
                let text = ringwork_http::front::problem::quoted(panic_text(&*panic));
                Err(EntityError::Failed(format!("the method {} has panicked: {text}", self.name)))
            },
        )
    }
}

pub(crate) fn panic_text(panic: &dyn std::any::Any) -> &str {
    panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied()).unwrap_or_default()
}

async fn run<M: Handle>(
    stored: Option<Bytes>,
    arguments: Blob,
    mut context: Context,
) -> Result<Outcome, EntityError> {
    let message: M = decode(&arguments).map_err(|error| {
        EntityError::Wrong(format!("the arguments of {} cannot be read: {error}", M::NAME))
    })?;
    let (mut entity, stored) = state::read::<M::Entity>(stored.as_deref(), context.key())?;
    let before =
        stored.filter(|_| M::WRITES).map(|stored| state::before_call(&entity, stored)).transpose()?;

    let reply = message.handle(&mut entity, &mut context).await;
    let mut outcome =
        Outcome { reply: encode(&reply)?.into(), is_error: M::is_error(&reply), ..Outcome::default() };
    EntityError::limit("bytes in a reply", outcome.reply.len(), REPLY_BYTES_MAX)?;

    if M::WRITES && !outcome.is_error {
        outcome.effects = context.finish()?;
        let after = state::after_call(&entity, &before.unwrap_or_default(), stored)?;
        outcome.state = after.map(|after| state::with_version(M::Entity::VERSION, after));
    }
    Ok(outcome)
}
