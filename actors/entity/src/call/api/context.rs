//! What a method can do besides changing its state. All of it is collected, and stored together with the state.

mod lookups;

pub(crate) use lookups::{KnownJobs, StoredJobs};

use crate::call::api::client::Entities;
use crate::call::api::entity::{Entity, RunCall, TimerCall};
use crate::call::api::inner_calls::Origin;
use crate::call::routing::caller::Caller;
use crate::call::wire::encoding::check_nesting;
use crate::call::wire::growth;
use crate::call::wire::protocol::Call;
use crate::error::EntityError;
use crate::store::jobs::{Beat, Repeat};
use crate::store::rows::KEY_BYTES_MAX;
use crate::store::runs::{self, NAME_BYTES_MAX};
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{Effect, Job, Outgoing, Starter};
use ringwork_http::visitors::Visitor;
use serde::Serialize;
use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const EVENT_BYTES_MAX: usize = 64 * 1024;
/// For the events, timers, messages and effects of one call together.
const EFFECTS_BYTES_MAX: usize = 4 * 1024 * 1024;
const PERIOD_MIN: Duration = Duration::from_millis(10);

/// The shared values of one thread, by their types.
pub(crate) type SharedValues = Rc<BTreeMap<TypeId, Rc<dyn Any>>>;

pub(crate) fn shared_value<T: Any>(shared: &SharedValues) -> Rc<T> {
    let value = shared.get(&TypeId::of::<T>()).and_then(|value| value.clone().downcast().ok());
    value.unwrap_or_else(|| {
        panic!(
            "no {} {reason}: register it with `.shared(|| …)`",
            type_name::<T>(),
            reason = Reason::NotShared
        )
    })
}

/// When a job runs, apart from its time.
pub(crate) enum Schedule {
    Independent,
    /// After the earlier messages to its key. Later ones may pass it if it keeps failing, unless it is strict.
    Ordered,
    Strict,
    /// With the time of the first beat as it was given, which may be long ago.
    Repeating(Repeat, u64),
    /// It starts a workflow of this entity.
    Run(&'static str),
    /// These two only name a run.
    CancelRun,
    TerminateRun,
}

#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) events: Vec<String>,
    /// A timer that is done has been cancelled.
    pub(crate) jobs: Vec<(Job, Schedule)>,
    pub(crate) deletes: bool,
}

/// The surroundings of a call. A method gets it by taking `&Context` or `&mut Context` after `self`.
///
/// Nothing happens unless the call succeeds. Going past a limit makes it fail.
///
/// ```
/// # extern crate ringwork_entity as ringwork;
/// use ringwork::entities::*;
/// use serde::{Deserialize, Serialize};
/// use std::time::Duration;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Seat {
///     holder: Option<String>,
/// }
///
/// #[ringwork::entity("seats")]
/// impl Seat {
///     /// The new state, the event and the timer are committed together.
///     #[route]
///     fn hold(&mut self, context: &mut Context, holder: String) {
///         self.holder = Some(holder);
///         context.publish("held");
///         context.set_timer("expiry", Duration::from_secs(600), Self::later().release());
///     }
///
///     fn release(&mut self, context: &mut Context) {
///         context.delete();
///     }
/// }
///
/// # fn main() {
/// // A unit test needs no node: its context records what the method asks for.
/// let mut context = Context::for_test("12A", 0);
/// Seat::default().hold(&mut context, "ann".to_owned());
/// assert_eq!(context.recorded().len(), 2);
/// # }
/// ```
pub struct Context {
    key: String,
    user: Option<String>,
    pub(crate) visitor: Option<Visitor>,
    /// The call is that of a guest, or a read for subscribers.
    pub(crate) is_guest: bool,
    now_ms: u64,
    pub(crate) missed_beats: u64,
    pub(crate) last_event_id: u64,
    pub(crate) starter: Starter,
    /// Whether the key had a state when the call began.
    pub(crate) exists: bool,
    /// The timers and runs of the key: on a node, and in a unit test.
    pub(crate) stored_jobs: Option<StoredJobs>,
    pub(crate) known_jobs: KnownJobs,
    caller: Option<Arc<Caller>>,
    origin: Option<Arc<Origin>>,
    shared: SharedValues,
    effects: Effects,
    bytes: usize,
    error: Option<EntityError>,
}

impl Context {
    pub(crate) fn new(
        call: &Call,
        origin: Option<Arc<Origin>>,
        caller: &Arc<Caller>,
        shared: SharedValues,
    ) -> Self {
        let context =
            Self::without_node(call.address.key(), caller.new_id(), caller.node.clock.wall_ms(), shared);
        let visitor = call.guest().and_then(|guest| guest.0.clone());
        let is_guest = call.visit.is_some();
        Self { user: call.user.clone(), visitor, is_guest, origin, caller: Some(caller.clone()), ..context }
    }

    pub(crate) fn without_node(key: &str, id: CallId, now_ms: u64, shared: SharedValues) -> Self {
        Self {
            key: key.to_owned(),
            user: None,
            visitor: None,
            is_guest: false,
            now_ms,
            missed_beats: 0,
            last_event_id: 0,
            starter: Starter::new(id, now_ms),
            exists: false,
            stored_jobs: None,
            known_jobs: KnownJobs::default(),
            caller: None,
            origin: None,
            shared,
            effects: Effects::default(),
            bytes: 0,
            error: None,
        }
    }

    pub(crate) fn finish(self) -> Result<Effects, EntityError> {
        self.error.map_or(Ok(self.effects), Err)
    }

    /// The key of this entity.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The user who has logged in for this call; `None` in an open cluster, and for timers and messages.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The visitor who makes this call; `None` for users, timers and messages, and on a public route without a login.
    pub fn visitor(&self) -> Option<&Visitor> {
        self.visitor.as_ref()
    }

    /// When the call began, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// In the call of a repeating timer: the further beats that are over, and get no call of their own. Otherwise 0.
    pub fn missed_beats(&self) -> u64 {
        self.missed_beats
    }

    /// The id of the key's newest event, including those that this call has published; 0 before the first one.
    ///
    /// In the guard of events it is the id after which the subscriber wants them. So a guard that compares it with the
    /// id at which a member has joined keeps them from replaying earlier events.
    pub fn last_event_id(&self) -> u64 {
        self.last_event_id + self.effects.events.len() as u64
    }

    /// The shared value or the settings of this type. It panics if the program has registered none.
    pub fn shared<T: Any>(&self) -> Rc<T> {
        shared_value(&self.shared)
    }

    /// For an `async` method that waits for the reply of another key. That call stays done even if this one fails,
    /// and takes effect once however often this one runs. It panics in a test without a node.
    pub fn entities<E: Entity>(&self) -> Entities<E> {
        let Some(caller) = &self.caller else {
            panic!("calls to other keys need a node: use the simulation")
        };
        Entities::within_method(caller.clone(), self.origin.clone())
    }

    /// Counts an event or a job against the limits, and remembers the first error.
    fn admit<T>(&mut self, sized: Result<(T, usize), EntityError>) -> Option<T> {
        let admitted = sized.and_then(|(effect, bytes)| {
            self.bytes += bytes;
            let count = self.effects.events.len() + self.effects.jobs.len() + 1;
            growth::EFFECTS.check(count)?;
            EntityError::limit(
                "bytes of events, timers, messages and effects",
                self.bytes,
                EFFECTS_BYTES_MAX,
            )?;
            Ok(effect)
        });
        admitted.map_err(|error| _ = self.error.get_or_insert(error)).ok()
    }

    fn add_job(&mut self, job: Result<Job, String>, schedule: Schedule) {
        let job = self.admit(job.map_err(EntityError::Wrong).and_then(|job| {
            let (key_bytes, bytes) =
                job.action().map_or((0, 0), |action| (action.key.len(), action.body.len()));
            EntityError::limit("bytes in a key", key_bytes, KEY_BYTES_MAX)?;
            Ok(((job, schedule), bytes))
        }));
        self.effects.jobs.extend(job);
    }

    /// Publishes an event to the followers of this key, as JSON.
    pub fn publish(&mut self, event: impl Serialize) {
        let json = check_nesting(&event).and_then(|()| {
            serde_json::to_string(&event)
                .map_err(|error| EntityError::Failed(format!("an event is no JSON: {error}")))
        });
        let json = self.admit(json.and_then(|json| {
            let bytes = json.len();
            EntityError::limit("bytes in an event", bytes, EVENT_BYTES_MAX).map(|()| (json, bytes))
        }));
        self.effects.events.extend(json);
    }

    /// Sends a message: see [`Entity::to`]. At an entity it takes effect exactly once, after the earlier ones from this
    /// key to that one. If it still fails after 15 seconds, later ones pass it, and it is tried again by itself.
    pub fn send(&mut self, message: Outgoing) {
        self.add_message(message, Schedule::Ordered);
    }

    /// Like [`Self::send`], but later messages wait until it succeeds, or an operator drops it. Only for entities.
    pub fn send_strict(&mut self, message: Outgoing) {
        self.add_message(message, Schedule::Strict);
    }

    /// Like [`Self::send`], but it waits for no other message, and none waits for it.
    pub fn send_unordered(&mut self, message: Outgoing) {
        self.add_message(message, Schedule::Independent);
    }

    fn add_message(&mut self, message: Outgoing, schedule: Schedule) {
        let job = self.starter.message(self.key.as_bytes(), message);
        self.add_job(job, schedule);
    }

    /// Starts work outside the cluster. It happens at least once.
    pub fn start(&mut self, effect: impl Effect) {
        match check_nesting(&effect) {
            Ok(()) => self.send_unordered(Outgoing::effect(&effect)),
            Err(error) => _ = self.error.get_or_insert(error),
        }
    }

    /// Makes a call to this key after the delay, exactly once: see [`Entity::later`]. It replaces a timer of this name.
    pub fn set_timer(&mut self, name: &str, delay: Duration, call: TimerCall) {
        self.change_timer(name, Some((delay, call.0)), Schedule::Independent);
    }

    /// Like [`Self::set_timer`], at a time in milliseconds since 1970. If that is over, it fires at once.
    pub fn set_timer_at(&mut self, name: &str, at_ms: u64, call: TimerCall) {
        self.set_timer(name, Duration::from_millis(at_ms.saturating_sub(self.now_ms)), call);
    }

    /// Sets a timer that fires after each period from now on, until it is replaced or cancelled. A late call does not
    /// move the later ones. See also [`Self::missed_beats`].
    pub fn set_interval(&mut self, name: &str, period: Duration, call: TimerCall) {
        let first_ms = self.now_ms.saturating_add(period.as_millis().try_into().unwrap_or(u64::MAX));
        self.set_interval_at(name, first_ms, period, call);
    }

    /// Like [`Self::set_interval`], with the time of the first beat in milliseconds since 1970. Beats that are
    /// over already are left out, so 0 and a day is each midnight in UTC.
    ///
    /// Setting the same schedule again changes nothing, so a method can do that in each call.
    pub fn set_interval_at(&mut self, name: &str, first_ms: u64, period: Duration, call: TimerCall) {
        let period_ms = period.as_millis() as u64;
        if period < PERIOD_MIN || Duration::from_millis(period_ms) != period {
            let why =
                format!("a period of {period:?}: whole milliseconds from {PERIOD_MIN:?} on are allowed");
            self.error.get_or_insert(EntityError::Wrong(why));
            return;
        }

        let over = self.now_ms.saturating_sub(first_ms).div_ceil(period_ms);
        let due_ms = first_ms.saturating_add(over.saturating_mul(period_ms));
        let delay = Duration::from_millis(due_ms.saturating_sub(self.now_ms));
        self.change_timer(
            name,
            Some((delay, call.0)),
            Schedule::Repeating(Repeat::Interval(Beat { due_ms, period_ms }), first_ms),
        );
    }

    /// Sets a timer that fires at the times of a cron pattern in a time zone, as in `"30 9 * * MON-FRI"` and
    /// `"Europe/Berlin"`. It needs the feature `calendar`. Otherwise it is like [`Self::set_interval_at`].
    ///
    /// A fixed time that daylight saving time skips fires at the end of the gap, and one that occurs twice fires once.
    #[cfg(feature = "calendar")]
    pub fn set_cron(&mut self, name: &str, pattern: &str, time_zone: &str, call: TimerCall) {
        use crate::store::calendar::{CalendarBeat, times};

        let due_ms = match times(pattern, time_zone).and_then(|next_after| next_after(self.now_ms)) {
            Ok(due_ms) => due_ms,
            Err(why) => {
                self.error.get_or_insert(EntityError::Wrong(why));
                return;
            }
        };

        let beat = CalendarBeat { due_ms, pattern: pattern.to_owned(), zone: time_zone.to_owned() };
        let delay = Duration::from_millis(due_ms.saturating_sub(self.now_ms));
        self.change_timer(
            name,
            Some((delay, call.0)),
            Schedule::Repeating(Repeat::Calendar(Box::new(beat)), due_ms),
        );
    }

    /// Removes a timer, if there is one of this name.
    pub fn cancel_timer(&mut self, name: &str) {
        self.change_timer(name, None, Schedule::Independent);
    }

    fn change_timer(&mut self, name: &str, set: Option<(Duration, Outgoing)>, schedule: Schedule) {
        let name = Starter::timer_name(self.key.as_bytes(), name);
        self.add_job(name.and_then(|name| self.starter.timer(name, self.starter.id(), set)), schedule);
    }

    /// Starts a run of a workflow when this call is committed. The call fails if the key has a run of this name.
    pub fn run(&mut self, name: &str, call: RunCall) {
        self.change_run(name, (call.effect)(name), Schedule::Run(call.entity));
        self.refuse_deleted_runs();
    }

    /// Like [`Self::run`], but does nothing if the key has a run of this name. Returns whether it starts one.
    pub fn run_unless_running(&mut self, name: &str, call: RunCall) -> bool {
        let starts = !self.has_run(name);
        if starts {
            self.run(name, call);
        }
        starts
    }

    /// Like [`Self::run`], but first terminates a run of this name. That one ends at once and undoes nothing, though a
    /// step or a call that it has begun may still take effect.
    pub fn restart_run(&mut self, name: &str, call: RunCall) {
        self.change_run(name, Outgoing::new("", name.as_bytes(), Some(""), &()), Schedule::TerminateRun);
        self.run(name, call);
    }

    /// Lets the waits of a run return `Cancelled` from now on, if there is one of this name. Its steps and calls go on,
    /// so that it can undo what it did.
    pub fn cancel_run(&mut self, name: &str) {
        self.change_run(name, Outgoing::new("", name.as_bytes(), Some(""), &()), Schedule::CancelRun);
    }

    fn change_run(&mut self, name: &str, effect: Outgoing, schedule: Schedule) {
        let wrong = || Outgoing::refused(format!("the name of a run has 1 to {NAME_BYTES_MAX} bytes"));
        self.add_message(if (1..=NAME_BYTES_MAX).contains(&name.len()) { effect } else { wrong() }, schedule);
    }

    /// Deletes the state, the collections, the runs and all timers of this key when the call ends.
    /// The next call begins with the default.
    pub fn delete(&mut self) {
        self.effects.deletes = true;
        self.refuse_deleted_runs();
    }

    fn refuse_deleted_runs(&mut self) {
        if self.effects.deletes
            && self.effects.jobs.iter().any(|(_, schedule)| matches!(schedule, Schedule::Run(_)))
        {
            let why = "a call that deletes its key cannot start a run; send the key a message that does";
            self.error.get_or_insert(EntityError::Failed(why.to_owned()));
        }
    }
}

/// For unit tests, which call methods directly.
impl Context {
    /// A context without a node.
    pub fn for_test(key: &str, now_ms: u64) -> Self {
        Self::without_node(key, CallId::default(), now_ms, SharedValues::default())
    }

    /// Adds a shared value.
    pub fn with_shared<T: Any>(mut self, value: T) -> Self {
        Rc::make_mut(&mut self.shared).insert(TypeId::of::<T>(), Rc::new(value));
        self
    }

    /// Names the user.
    pub fn with_user(self, user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..self }
    }

    /// Names the visitor.
    pub fn with_visitor(self, visitor: Visitor) -> Self {
        Self { visitor: Some(visitor), ..self }
    }

    /// Sets what [`Self::missed_beats`] returns.
    pub fn with_missed_beats(self, missed_beats: u64) -> Self {
        Self { missed_beats, ..self }
    }

    /// Lets [`Self::exists`] return true.
    pub fn with_existing_key(self) -> Self {
        Self { exists: true, ..self }
    }

    /// Lets [`Self::has_timer`] find this timer.
    pub fn with_timer(mut self, name: &str) -> Self {
        self.known_jobs.timers.insert(name.to_owned());
        self
    }

    /// Lets [`Self::has_run`] find this run.
    pub fn with_run(mut self, name: &str) -> Self {
        self.known_jobs.runs.insert(name.to_owned());
        self
    }

    /// What the methods have asked for, one line each, such as `send accounts/bob deposit {"cents":5}`. Events come
    /// first.
    pub fn recorded(&self) -> Vec<String> {
        let job = |(job, schedule): &(Job, Schedule)| {
            let timer = job.name().timer();
            let Some(action) = job.action() else { return format!("cancel {}", timer.unwrap_or_default()) };
            let call = format!("{} {}", action.name, crate::call::api::state::shown(&action.body));
            let delay = Duration::from_millis(job.due_ms().unwrap_or(u64::MAX) - self.now_ms);
            let receiver = format!("{}/{}", action.service, String::from_utf8_lossy(&action.key));
            match (timer, schedule) {
                (Some(timer), Schedule::Repeating(Repeat::Calendar(beat), _)) => {
                    format!("timer {timer} in {delay:?} at {:?} in {} {call}", beat.pattern, beat.zone)
                }
                (Some(timer), Schedule::Repeating(Repeat::Interval(beat), _)) => {
                    format!(
                        "timer {timer} in {delay:?} every {:?} {call}",
                        Duration::from_millis(beat.period_ms)
                    )
                }
                (Some(timer), _) => format!("timer {timer} in {delay:?} {call}"),
                (_, Schedule::Run(_)) => {
                    format!("run {} {}", runs::name_of(job), &call[runs::EFFECT_PREFIX.len()..])
                }
                (_, Schedule::CancelRun) => format!("cancel_run {}", runs::name_of(job)),
                (_, Schedule::TerminateRun) => format!("terminate_run {}", runs::name_of(job)),
                _ if action.service.is_empty() => format!("start {call}"),
                (_, Schedule::Strict) => format!("send_strict {receiver} {call}"),
                (_, Schedule::Independent) => format!("send_unordered {receiver} {call}"),
                _ => format!("send {receiver} {call}"),
            }
        };

        let events = self.effects.events.iter().map(|json| format!("publish {json}"));
        let deletion = self.effects.deletes.then(|| "delete".to_owned());
        let error = self.error.as_ref().map(|error| format!("fail: {error}"));
        events.chain(self.effects.jobs.iter().map(job)).chain(deletion).chain(error).collect()
    }
}
