//! Replays a stored run up to the first awaits that have no result. Steps and calls never begin.

use super::Kinds;
use super::jobs::{check_action, guarded};
use super::report::Report;
use crate::call::api::collection::scope::Access;
use crate::call::api::context::SharedValues;
use crate::call::api::flow::execution::{Execution, Turn};
use crate::call::api::flow::host::{Attempt, Host, KeyState, Outbound};
use crate::call::api::flow::journal::{Entry, Journal};
use crate::error::EntityError;
use crate::store::rows::Address;
use crate::store::runs::{AwaitKind, Record, Run, workflow_of};
use crate::store::view::View;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::internal::reason::Reason;
use ringwork_core::internal::value::with_ignored_fields;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_server::settings::Settings;
use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A function that still wakes itself after so many turns would also spin on a node.
const TURNS_MAX: usize = 10_000;

type MakeShared = Box<dyn Fn(&Settings) -> Result<Rc<dyn Any>, String> + Send>;

static SHARED: Mutex<Vec<MakeShared>> = Mutex::new(Vec::new());

/// Registers a shared value of the program. A command has no node that it could ask.
pub(crate) fn share(make: MakeShared) {
    locked(&SHARED).push(make);
}

/// The shared values are made only if a workflow asks for one outside a step, because some open connections.
struct LazyShared {
    settings: Settings,
    values: OnceCell<SharedValues>,
    failures: RefCell<Vec<String>>,
}

impl LazyShared {
    fn get(&self) -> SharedValues {
        let make = |make: &MakeShared| {
            let value =
                guarded(|| make(&self.settings)).map_err(|why| self.failures.borrow_mut().push(why)).ok()?;
            Some(((*value).type_id(), value))
        };
        self.values.get_or_init(|| Rc::new(locked(&SHARED).iter().filter_map(make).collect())).clone()
    }
}

/// A key with its state and its elements.
#[derive(Clone)]
pub(super) struct StoredKey {
    pub(super) address: Address,
    pub(super) state: Bytes,
    pub(super) elements: Rc<View>,
}

impl StoredKey {
    pub(super) fn access(&self) -> Rc<Access> {
        Access::new(self.elements.clone(), self.address.clone(), CallId::default())
    }
}

/// Surroundings in which time stands still, and nothing is answered.
struct Standstill {
    key: StoredKey,
    shared: Rc<LazyShared>,
    now_ms: u64,
}

impl Host for Standstill {
    fn key(&self) -> &str {
        self.key.address.key()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn new_id(&self) -> CallId {
        CallId::default()
    }

    fn shared(&self) -> SharedValues {
        self.shared.get()
    }

    fn state(&self) -> KeyState {
        KeyState::Stored(Some(self.key.state.clone()), self.key.access())
    }

    fn call<'a>(
        &'a self,
        _: &'a Outbound,
        _: Option<CallId>,
    ) -> LocalBoxFuture<'a, Result<Blob, EntityError>> {
        Box::pin(pending())
    }

    fn step<'a>(&'a self, _: &'a str, _: CallId, _: Duration, _: Attempt<'a>) -> Attempt<'a> {
        Box::pin(pending())
    }
}

pub(super) struct Replayer<'a> {
    kinds: &'a Kinds,
    shared: Rc<LazyShared>,
}

impl<'a> Replayer<'a> {
    pub(super) fn new(kinds: &'a Kinds, settings: Settings) -> Self {
        Self {
            kinds,
            shared: Rc::new(LazyShared { settings, values: OnceCell::new(), failures: RefCell::default() }),
        }
    }

    pub(super) fn check(
        &self,
        key: &StoredKey,
        run: Run,
        job: &Job,
        records: Vec<(Rc<str>, Record)>,
        report: &mut Report,
    ) {
        let address = &key.address;
        let place = format!("run {:?}", run.name);
        for message in records.iter().filter_map(|(_, record)| record.message.as_ref()) {
            check_action(&message.1, self.kinds, address, &place, report);
        }

        let recorded = records.len();
        let host = Standstill { key: key.clone(), shared: self.shared.clone(), now_ms: run.started_ms };
        let journal = Journal::new(Rc::new(host), run, records);
        let (replayed, ignored) = with_ignored_fields(|| self.replay(address, job, &journal));

        match replayed {
            // The nodes may have it, from their settings or from a `NodeBuilder`.
            Err(why) if Reason::NotShared.is_quoted_in(&why) => {
                let failures = self.shared.failures.borrow();
                let cause = failures.first().unwrap_or(&why);
                return report.warn(
                    address,
                    &place,
                    format!("it is not checked for lack of a shared value; see --config: {cause}"),
                );
            }
            Err(why) => return report.error(address, &place, why),
            Ok(()) => {}
        }

        report.warn_of_ignored(address, &place, ignored);
        let progress = journal.progress.borrow();
        let (stored, new) = progress.entries.split_at(recorded);
        if let Some(detail) = departure(stored, new) {
            report.warn(address, &place, detail);
        }
    }

    fn replay(&self, address: &Address, job: &Job, journal: &Rc<Journal>) -> Result<(), String> {
        let name = workflow_of(job).unwrap_or_default();
        let workflow = self.kinds[address.entity()].workflows.iter().find(|workflow| workflow.name == name);
        let workflow = workflow.ok_or_else(|| {
            format!("there is no workflow {name}; after a rename, add `#[formerly({name:?})]`")
        })?;

        let needed = journal.run.borrow().last_version;
        if workflow.version < needed {
            return Err(format!(
                "it needs version {needed} of {name}; to go back, give the old code a higher version"
            ));
        }

        let wants_turn = Arc::new(AtomicBool::new(false));
        let of_execution = wants_turn.clone();
        let arguments = job.action().map(|action| action.body.clone()).unwrap_or_default();
        let mut execution = Execution::new(
            workflow,
            journal.clone(),
            arguments,
            Box::new(move || of_execution.store(true, Relaxed)),
        );

        for _ in 0..TURNS_MAX {
            match execution.turn(None, u64::MAX) {
                Turn::Stopped(why) => return Err(why),
                Turn::Busy if wants_turn.swap(false, Relaxed) => {}
                Turn::Busy | Turn::Idle | Turn::Ended => return Ok(()),
            }
        }
        Err("its replay does not come to rest".to_owned())
    }
}

/// Says how a replay has left the path that the run has taken. With the same code, it reaches all stored awaits.
fn departure(stored: &[Entry], new: &[Entry]) -> Option<String> {
    let order = |entry: &&Entry| entry.record.end.as_ref().map_or(usize::MAX, |end| end.number);
    let passed_by = stored.iter().filter(|entry| !entry.is_claimed).min_by_key(order)?.label();

    let Some(anew) = new.iter().find(|entry| entry.record.kind != AwaitKind::Read) else {
        return Some(format!("it no longer comes to its recorded {passed_by}"));
    };
    Some(format!(
        "it would make {} anew, before or in place of its recorded {passed_by}. Keep the old name, or keep old runs \
         out with `flow.version()`",
        anew.label()
    ))
}
