//! Runs workflows in a unit test: the keys are in memory, steps have stubs, and the test moves the clock.

use crate::call::api::context::{Context, KnownJobs, Schedule, SharedValues};
use crate::call::api::entity::{Entity, Value};
use crate::call::api::flow::Workflow;
use crate::call::api::flow::execution::{Execution, Turn};
use crate::call::api::flow::host::{AnyState, Attempt, Host, KeyState, Outbound};
use crate::call::api::flow::journal::Journal;
use crate::call::wire::encoding::encode;
use crate::call::wire::existing::{ABSENT, IF_EXISTS};
use crate::error::EntityError;
use crate::service::routes::Registered;
use crate::store::runs::{Record, Run, name_of, workflow_of};
use futures_util::future::LocalBoxFuture;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_http::visitors::Visitor;
use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

type Stub = Box<dyn FnMut(CallId) -> Result<Blob, String>>;

#[derive(Default)]
struct World {
    /// The entity and the key of the runs.
    own: (String, String),
    now_ms: Cell<u64>,
    /// Also counts the methods that were called.
    ids: Cell<u128>,
    shared: RefCell<SharedValues>,
    states: RefCell<BTreeMap<(String, String), AnyState>>,
    /// The keys that exist, with their timers and runs.
    existing: RefCell<BTreeMap<(String, String), KnownJobs>>,
    stubs: RefCell<BTreeMap<String, Stub>>,
    /// The starts and cancellations that methods have asked for, and whether one has deleted the key.
    orders: RefCell<Vec<(Job, Schedule)>>,
    is_deleted: Cell<bool>,
    recorded: RefCell<Vec<String>>,
    steps: RefCell<Vec<String>>,
    /// The calls whose replies wait for the next turn.
    replying: RefCell<Vec<Waker>>,
}

impl World {
    /// `method` also returns whether it has changed nothing, because it only reads or has declined.
    fn call_method<T>(
        &self,
        address: (String, String),
        new: fn() -> Box<dyn Any>,
        method: impl FnOnce(&mut dyn Any, &mut Context) -> (T, bool),
    ) -> T {
        let state =
            self.states.borrow_mut().entry(address.clone()).or_insert_with(|| Rc::new(new().into())).clone();
        let mut context = Context::without_node(&address.1, self.new_id(), self.now_ms(), self.shared());
        let known = self.existing.borrow().get(&address).cloned();
        context.exists = known.is_some();
        context.known_jobs = known.unwrap_or_default();

        let (reply, has_changed_nothing) = method(&mut **state.borrow_mut(), &mut context);
        if has_changed_nothing {
            return reply;
        }

        self.recorded.borrow_mut().extend(context.recorded());
        let effects = context.finish().unwrap_or_else(|error| panic!("{error}"));
        if effects.deletes {
            state.replace(new());
            self.existing.borrow_mut().remove(&address);
        } else {
            self.existing.borrow_mut().entry(address.clone()).or_default().apply(&effects);
        }
        if address == self.own {
            self.is_deleted.update(|is_deleted| is_deleted || effects.deletes);
            self.orders.borrow_mut().extend(effects.jobs);
        }
        reply
    }
}

impl Host for World {
    fn key(&self) -> &str {
        &self.own.1
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn new_id(&self) -> CallId {
        self.ids.update(|count| count + 1);
        CallId::take(&mut &self.ids.get().to_be_bytes()[..]).unwrap_or_default()
    }

    fn shared(&self) -> SharedValues {
        self.shared.borrow().clone()
    }

    fn state(&self) -> KeyState {
        KeyState::InMemory(self.states.borrow()[&self.own].clone())
    }

    fn call<'a>(
        &'a self,
        call: &'a Outbound,
        _: Option<CallId>,
    ) -> LocalBoxFuture<'a, Result<Blob, EntityError>> {
        Box::pin(async move {
            let action = &call.action;
            let address = (action.service.clone(), String::from_utf8_lossy(&action.key).into_owned());
            let reply = self.call_method(address, call.new_state, |state, context| {
                if action.name.starts_with(IF_EXISTS) && !context.exists {
                    return (ABSENT.into(), true);
                }

                let (reply, is_declined) = (call.apply)(&action.body, state, context)
                    .unwrap_or_else(|| panic!("{} awaits something, so it needs the simulator", action.name));
                (reply, is_declined || !call.writes)
            });

            // As on a node, the run learns of a deletion or a cancellation before the reply.
            let mut has_paused = false;
            std::future::poll_fn(|context| {
                self.replying.borrow_mut().extend((!has_paused).then(|| context.waker().clone()));
                if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            Ok(reply)
        })
    }

    fn step<'a>(&'a self, name: &'a str, id: CallId, _: Duration, _: Attempt<'a>) -> Attempt<'a> {
        Box::pin(async move {
            self.steps.borrow_mut().push(name.to_owned());
            let mut stubs = self.stubs.borrow_mut();
            let known = if stubs.contains_key(name) { name } else { name.split('/').next().unwrap_or(name) };
            stubs
                .get_mut(known)
                .unwrap_or_else(|| panic!("it has no stub: add `.stub({known:?}, |id| Ok(…))`"))(
                id
            )
        })
    }
}

struct Started {
    job: Job,
    run: Run,
    records: Vec<(Rc<str>, Record)>,
    execution: Option<Execution>,
    due_ms: u64,
}

/// One key of `E` with its runs, for a unit test. A run begins from the top after each wait, as it does on a node.
/// A mistake that would stop it is a panic.
pub struct FlowTest<E> {
    world: Rc<World>,
    runs: Vec<Started>,
    visitor: Option<Visitor>,
    entity: PhantomData<E>,
}

impl<E: Registered> FlowTest<E> {
    /// All keys begin with their default, at this time in milliseconds since 1970.
    pub fn new(key: &str, now_ms: u64) -> Self {
        let world =
            World { own: (E::NAME.to_owned(), key.to_owned()), now_ms: now_ms.into(), ..World::default() };
        Self { world: Rc::new(world), runs: Vec::new(), visitor: None, entity: PhantomData }
    }

    /// Adds a shared value.
    pub fn with_shared<T: Any>(self, value: T) -> Self {
        Rc::make_mut(&mut self.world.shared.borrow_mut()).insert(TypeId::of::<T>(), Rc::new(value));
        self
    }

    /// Names the visitor of the test's own calls.
    pub fn with_visitor(self, visitor: Visitor) -> Self {
        Self { visitor: Some(visitor), ..self }
    }

    /// Replaces the work of a step. The stub of `remind` also serves `("remind", 3)`.
    pub fn stub<T: Value>(
        &mut self,
        step: &str,
        mut work: impl FnMut(CallId) -> Result<T, String> + 'static,
    ) -> &mut Self {
        let stub = move |id| Ok(encode(&work(id)?).unwrap_or_else(|error| panic!("{error}")).into());
        self.world.stubs.borrow_mut().insert(step.to_owned(), Box::new(stub));
        self
    }

    /// Calls methods of the key or reads its state, and then lets its runs go on until they wait.
    pub fn call<T>(&mut self, method: impl FnOnce(&mut E::State, &mut Context) -> T) -> T {
        self.call_at::<E, T>(&self.world.own.1.clone(), method)
    }

    /// The same for any key that the runs call. Its own runs do not start.
    pub fn call_at<O: Entity, T>(
        &mut self,
        key: &str,
        method: impl FnOnce(&mut O::State, &mut Context) -> T,
    ) -> T {
        let address = (O::NAME.to_owned(), key.to_owned());
        let reply = self.world.call_method(
            address,
            || Box::<O::State>::default(),
            |state, context| {
                context.visitor = self.visitor.clone();
                (
                    method(
                        state.downcast_mut().unwrap_or_else(|| panic!("two entities are named {}", O::NAME)),
                        context,
                    ),
                    false,
                )
            },
        );
        self.settle();
        reply
    }

    /// Moves the clock. Each wait and each pause between attempts ends at its own time.
    pub fn advance(&mut self, time: Duration) {
        let end_ms = self.world.now_ms().saturating_add(time.as_millis().try_into().unwrap_or(u64::MAX));
        while let Some(due_ms) =
            self.runs.iter().map(|it| it.due_ms).min().filter(|ms| *ms <= end_ms && *ms < u64::MAX)
        {
            self.world.now_ms.set(due_ms);
            self.settle();
        }
        self.world.now_ms.set(end_ms);
    }

    /// The name of a step for each attempt so far.
    pub fn steps(&self) -> Vec<String> {
        self.world.steps.borrow().clone()
    }

    /// The runs that have not ended, such as `fulfil: until "payment"`.
    pub fn runs(&self) -> Vec<String> {
        self.runs.iter().map(|it| format!("{}: {}", it.run.name, it.run.waits_for.join(", "))).collect()
    }

    /// As [`Context::recorded`], for all methods so far. Their timers, messages and effects do not run.
    pub fn recorded(&self) -> Vec<String> {
        self.world.recorded.borrow().clone()
    }

    fn workflow(job: &Job) -> &'static Workflow {
        let found = E::WORKFLOWS.iter().find(|workflow| Some(workflow.name) == workflow_of(job));
        found.unwrap_or_else(|| panic!("a key runs the workflows of its own entity: use `Self::later()`"))
    }

    fn take_orders(&mut self) {
        for (job, schedule) in self.world.orders.take() {
            let name = name_of(&job);
            match (schedule, self.runs.iter_mut().find(|started| started.run.name == name)) {
                (Schedule::CancelRun, Some(started)) => started.run.is_cancelled = true,
                (Schedule::TerminateRun, Some(_)) => self.runs.retain(|started| started.run.name != name),
                (Schedule::Run(_), Some(_)) => {
                    panic!("the run {name:?} of this key has not ended; choose another name")
                }
                (Schedule::Run(_), None) => {
                    let (started_ms, first_version) = (self.world.now_ms(), Self::workflow(&job).version);
                    let run = Run {
                        name,
                        id: job.id(),
                        origin: job.id(),
                        started_ms,
                        first_version,
                        ..Run::default()
                    };
                    self.runs.push(Started { job, run, records: Vec::new(), execution: None, due_ms: 0 });
                }
                _ => {}
            }
        }
        if self.world.is_deleted.take() {
            self.runs.clear();
        }
    }

    fn settle(&mut self) {
        loop {
            self.take_orders();
            self.world.replying.take().into_iter().for_each(Waker::wake);

            let calls = self.world.ids.get();
            self.runs.retain_mut(|started| Self::turn(&self.world, started));
            if calls == self.world.ids.get() && self.runs.iter().all(|started| started.execution.is_none()) {
                return;
            }
        }
    }

    /// Returns whether the run goes on.
    fn turn(world: &Rc<World>, started: &mut Started) -> bool {
        let mut execution = started.execution.take().unwrap_or_else(|| {
            let journal =
                Journal::new(world.clone(), started.run.clone(), std::mem::take(&mut started.records));
            let arguments = started.job.action().map(|action| action.body.clone()).unwrap_or_default();
            Execution::new(Self::workflow(&started.job), journal, arguments, Box::new(|| {}))
        });

        match execution.turn(Some(started.run.clone()), u64::MAX) {
            Turn::Stopped(why) => panic!("the run {:?} is stuck: {why}", started.run.name),
            Turn::Ended => {
                world
                    .existing
                    .borrow_mut()
                    .get_mut(&world.own)
                    .map(|jobs| jobs.runs.remove(&started.run.name));
                return false;
            }
            Turn::Busy => started.execution = Some(execution),
            Turn::Idle => {
                (started.due_ms, started.run.waits_for) = (execution.waits().due_ms, execution.open_labels());
                let journal = execution.journal.clone();
                drop(execution);
                started.records =
                    journal.progress.take().entries.into_iter().map(|it| (it.name, it.record)).collect();
            }
        }
        true
    }
}
