//! Runs the methods of one key in a unit test as a node does: on stored bytes, with all limits, and with rollbacks.

use crate::call::api::collection::scope::Access;
use crate::call::api::context::{Context, KnownJobs};
use crate::call::api::entity::{Message, Target};
use crate::call::api::method::{Input, Kind, Method};
use crate::call::api::migration::Stepped;
use crate::call::wire::encoding;
use crate::error::EntityError;
use crate::service::registration::kind_of;
use crate::service::routes::Registered;
use crate::store::migrations::KeyProgress;
use crate::store::rows::Address;
use crate::store::view::View;
use bytes::Bytes;
use futures_util::FutureExt;
use ringwork_core::internal::value;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use std::marker::PhantomData;
use std::rc::Rc;

struct Stored {
    kind: Kind,
    address: Address,
    state: Option<Bytes>,
    elements: Rc<View>,
    jobs: KnownJobs,
    calls: u128,
    context: Box<dyn Fn(&str) -> Context>,
}

impl Stored {
    fn run(&mut self, method: Method, arguments: Vec<u8>) -> Result<Blob, EntityError> {
        self.calls += 1;
        let id = CallId::take(&mut &self.calls.to_be_bytes()[..]).unwrap_or_default();
        let access = Access::new(self.elements.clone(), self.address.clone(), id);
        let mut context = (self.context)(self.address.key());
        context.exists = self.state.is_some();
        context.known_jobs.timers.extend(self.jobs.timers.clone());
        context.known_jobs.runs.extend(self.jobs.runs.clone());

        let running =
            method.run(Input { stored: self.state.clone(), arguments: arguments.into(), context, access });
        let awaits =
            || EntityError::Failed(format!("{} awaits something, so it needs the simulator", method.name));
        let outcome = running.now_or_never().ok_or_else(awaits)??;

        self.jobs.apply(&outcome.effects);
        if outcome.effects.deletes || outcome.state.is_some() {
            self.state = outcome.state.map(Bytes::from);
        }
        if let Some(collected) = outcome.collected {
            self.elements.waiting.borrow_mut().extend(collected.converted.into_iter().chain(collected.rows));
        }
        Ok(outcome.reply)
    }
}

/// One stored key of `E`, for a unit test of its limits or of a migration. Its timers, messages, effects and workflows
/// do not run.
///
/// ```
/// # extern crate ringwork_entity as ringwork;
/// use ringwork::entities::*;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Diary {
///     text: String,
/// }
///
/// #[ringwork::entity("diaries")]
/// impl Diary {
///     fn write(&mut self, text: String) -> usize {
///         self.text += &text;
///         self.text.len()
///     }
/// }
///
/// # fn main() {
/// let mut diary = KeyTest::<Diary>::new("ann");
/// assert_eq!(diary.call().write("a".repeat(600_000)), Ok(600_000));
///
/// // A state has up to 1 MiB, as on a node.
/// assert!(diary.call().write("a".repeat(600_000)).is_err());
/// # }
/// ```
pub struct KeyTest<E>(Stored, PhantomData<E>);

/// See [`KeyTest::call`].
pub struct TestedKey<'a>(&'a mut Stored);

impl Target for TestedKey<'_> {
    type Output<R> = Result<R, EntityError>;

    fn take<M: Message>(self, message: M) -> Result<M::Reply, EntityError> {
        let method = self.0.kind.methods.iter().find(|method| method.name == M::NAME);
        let method = method.ok_or_else(|| EntityError::Wrong(format!("there is no method {}", M::NAME)))?;

        let reply = self.0.run(*method, encoding::arguments(&message)?)?;
        value::read(&reply).map_err(EntityError::Failed)
    }
}

impl<E: Registered> KeyTest<E> {
    /// A key without a state. It panics if the key is empty or too long.
    pub fn new(key: &str) -> Self {
        let stored = Stored {
            kind: kind_of::<E>(),
            address: Address::new(E::NAME, key.as_bytes()).unwrap_or_else(|error| panic!("{error}")),
            state: None,
            elements: Rc::new(View::in_memory().unwrap_or_else(|error| panic!("{error}"))),
            jobs: KnownJobs::default(),
            calls: 0,
            context: Box::new(|key| Context::for_test(key, 0)),
        };
        Self(stored, PhantomData)
    }

    /// Sets what makes the context of each call from the key. The default is `Context::for_test(key, 0)`.
    pub fn with_context(self, make: impl Fn(&str) -> Context + 'static) -> Self {
        Self(Stored { context: Box::new(make), ..self.0 }, PhantomData)
    }

    /// Has a method for each call of the entity, which returns the reply or an [`EntityError`].
    pub fn call(&mut self) -> E::Client<TestedKey<'_>> {
        E::client(TestedKey(&mut self.0))
    }

    /// Deploys another version of the entity. What the key has stored stays as it is.
    pub fn deploy<New: Registered>(self) -> KeyTest<New> {
        assert_eq!(E::NAME, New::NAME, "the new entity needs the name of the old one, or `formerly`");
        KeyTest(Stored { kind: kind_of::<New>(), ..self.0 }, PhantomData)
    }

    /// Converts the state and all elements, as `entities migrate` does.
    pub fn migrate(&mut self) -> Result<(), EntityError> {
        let mut progress = KeyProgress::default();
        loop {
            let reply = self.0.run(self.0.kind.migrate, codec::encode(&progress)?)?;
            match codec::decode(&reply)? {
                Stepped::Unfinished(next) => progress = next,
                Stepped::Finished => return Ok(()),
                Stepped::Failed(why) => return Err(EntityError::Failed(why)),
            }
        }
    }
}
