//! What a run needs of its surroundings, and how a node provides that.

use crate::call::api::client::WITHIN_MAX;
use crate::call::api::collection::scope::Access;
use crate::call::api::context::SharedValues;
use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{Call, Identity, Task};
use crate::error::EntityError;
use crate::store::rows::Address;
use crate::store::view::View;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Action;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::activity::{Kind, Subject};
use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The runs of one group have so many calls to one key at a time. Those of all groups then fit into its queue.
const CALLS_TO_A_KEY_MAX: usize = 8;

pub(crate) type Attempt<'a> = LocalBoxFuture<'a, Result<Blob, String>>;
pub(crate) type AnyState = Rc<RefCell<Box<dyn Any>>>;
/// Calls a method with its arguments, a state and a context. Returns the reply, and whether that is an `Err`.
type Apply = fn(&[u8], &mut dyn Any, &mut dyn Any) -> Option<(Blob, bool)>;

/// The call of a run, with what a test needs to make it without a node.
pub(crate) struct Outbound {
    pub(crate) action: Action,
    pub(crate) writes: bool,
    pub(crate) new_state: fn() -> Box<dyn Any>,
    pub(crate) apply: Apply,
}

pub(crate) enum KeyState {
    Stored(Option<Bytes>, Rc<Access>),
    InMemory(AnyState),
}

pub(crate) trait Host {
    fn key(&self) -> &str;
    fn now_ms(&self) -> u64;
    fn new_id(&self) -> CallId;
    fn shared(&self) -> SharedValues;
    fn state(&self) -> KeyState;
    /// Without an id it only reads.
    fn call<'a>(
        &'a self,
        call: &'a Outbound,
        id: Option<CallId>,
    ) -> LocalBoxFuture<'a, Result<Blob, EntityError>>;
    fn step<'a>(&'a self, name: &'a str, id: CallId, within: Duration, work: Attempt<'a>) -> Attempt<'a>;
}

/// Gives the result of the step with this name and id.
pub(crate) type StepStubs = Rc<dyn Fn(&str, CallId) -> Result<Blob, String>>;

thread_local! {
    /// A rehearsal sets it. Its runs are those of real customers, so the work of their steps must not run.
    pub(crate) static STEP_STUBS: RefCell<Option<StepStubs>> = const { RefCell::new(None) };
}

/// The places for calls, by their keys.
pub(crate) type Receivers = Rc<RefCell<BTreeMap<Address, Weak<Semaphore>>>>;

pub(crate) struct NodeHost {
    pub(crate) caller: Arc<Caller>,
    pub(crate) address: Address,
    pub(crate) run: CallId,
    pub(crate) workflow: String,
    pub(crate) shared: SharedValues,
    pub(crate) elements: Rc<View>,
    /// The leader renews it before the run's next turn.
    pub(crate) state: RefCell<Option<Bytes>>,
    pub(crate) receivers: Receivers,
    /// Whether the work of a step has begun since the leader last took this.
    pub(crate) has_begun_step: std::cell::Cell<bool>,
}

impl NodeHost {
    fn places_at(&self, address: &Address) -> Rc<Semaphore> {
        let mut receivers = self.receivers.borrow_mut();
        receivers.get(address).and_then(Weak::upgrade).unwrap_or_else(|| {
            if receivers.len().is_power_of_two() {
                receivers.retain(|_, places| places.strong_count() > 0);
            }
            let places = Rc::new(Semaphore::new(CALLS_TO_A_KEY_MAX));
            receivers.insert(address.clone(), Rc::downgrade(&places));
            places
        })
    }
}

impl Host for NodeHost {
    fn key(&self) -> &str {
        self.address.key()
    }

    fn now_ms(&self) -> u64 {
        self.caller.node.clock.wall_ms()
    }

    fn new_id(&self) -> CallId {
        self.caller.new_id()
    }

    fn shared(&self) -> SharedValues {
        self.shared.clone()
    }

    fn state(&self) -> KeyState {
        KeyState::Stored(
            self.state.borrow().clone(),
            Access::new(self.elements.clone(), self.address.clone(), CallId::default()),
        )
    }

    fn call<'a>(
        &'a self,
        call: &'a Outbound,
        id: Option<CallId>,
    ) -> LocalBoxFuture<'a, Result<Blob, EntityError>> {
        Box::pin(async move {
            let Action { service, key, name, body, .. } = call.action.clone();
            let address = Address::new(&service, &key)?;
            let (places, group) = (self.places_at(&address), self.caller.layout().await?.group_of(&address));
            let _place = timeout(WITHIN, places.acquire()).await.map_err(|_| EntityError::overloaded())?;

            let own_run = (address == self.address).then_some(self.run);
            let call = Call::new(
                address,
                name,
                body,
                id.map_or(Identity::Read, |id| Identity::Awaited(id, own_run)),
            );
            self.caller.run(group, Task::Call(call.in_present_cause()), WITHIN_MAX).await
        })
    }

    fn step<'a>(&'a self, name: &'a str, id: CallId, within: Duration, work: Attempt<'a>) -> Attempt<'a> {
        if cfg!(feature = "simulation")
            && let Some(stubs) = STEP_STUBS.with_borrow(Clone::clone)
        {
            return Box::pin(async move { stubs(name, id) });
        }

        let node = &self.caller.node;
        let ready_at = node.clock.moment();
        Box::pin(async move {
            self.has_begun_step.set(true);
            let work = async {
                timeout(within, work).await.map_err(|_| format!("it has not ended within {within:?}"))?
            };

            // The steps of a loop, such as `remind/3`, are measured together.
            let name = [&self.workflow, "/", name.split('/').next().unwrap_or_default()].concat();
            let (module, key) = self.address.parts();
            let subject = Subject { kind: Kind::Step, module, name: &name, key: key.as_bytes() };
            node.modules.activity.attempt(subject, ready_at, &node.clock, work).await
        })
    }
}
