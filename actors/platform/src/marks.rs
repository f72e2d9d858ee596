//! Which call each thread runs. A thread sets a mark in memory before it runs an author's code, so that the watchdog
//! can name the call if the thread hangs or crashes. Signals belong to the process, and so does the list of threads.

use crate::locks::locked;
use ringwork_core::internal::quarantine::{MethodCall, NamedCall};
use ringwork_signals::ThreadHandle;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::Duration;

/// The watchdog also looks so often while no call runs.
const SLEEP_MAX: Duration = Duration::from_secs(5);

static SLOTS: Mutex<Vec<Arc<Slot>>> = Mutex::new(Vec::new());
static WATCHDOG: OnceLock<Thread> = OnceLock::new();
static IS_ASLEEP: AtomicBool = AtomicBool::new(false);

thread_local! {
    static SLOT: OwnSlot = Slot::register();
}

/// What it means if a call keeps its thread.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Patience {
    /// Another node takes the call over within a second.
    #[default]
    TakenOver,
    /// Other replicas may run the call at the same time.
    Replicated,
    /// The thread belongs to one actor or to the pool, and may be blocked.
    OwnThread,
}

/// The mark of one thread.
pub struct Slot {
    pub thread: ThreadHandle,
    /// The file with the thread's state, where the system has one.
    status: Option<String>,
    /// Odd while a call runs.
    steps: AtomicU64,
    call: Mutex<(NamedCall, Patience)>,
}

/// Removes the slot from the list when its thread ends.
struct OwnSlot(Arc<Slot>);

impl Drop for OwnSlot {
    fn drop(&mut self) {
        // `exit` drops it within a call, before that is reported.
        if self.0.steps().is_multiple_of(2) {
            locked(&SLOTS).retain(|slot| !Arc::ptr_eq(slot, &self.0));
        }
    }
}

impl Slot {
    fn register() -> OwnSlot {
        #[cfg(target_os = "linux")]
        let status = Some(format!("/proc/self/task/{}/status", rustix::thread::gettid().as_raw_nonzero()));
        #[cfg(not(target_os = "linux"))]
        let status = None;
        let (steps, call) = Default::default();
        let slot = Arc::new(Self { thread: ThreadHandle::current(), status, steps, call });

        locked(&SLOTS).push(slot.clone());
        OwnSlot(slot)
    }

    pub fn all() -> Vec<Arc<Self>> {
        locked(&SLOTS).clone()
    }

    /// It stays the same only while the thread neither begins nor ends a call.
    pub fn steps(&self) -> u64 {
        self.steps.load(SeqCst)
    }

    /// The call that has run since [`Self::steps`] returned this number.
    pub fn call_at(&self, steps: u64) -> Option<(NamedCall, Patience)> {
        let call = (steps % 2 == 1).then(|| self.call.try_lock().ok())??.clone();
        (self.steps() == steps).then_some(call)
    }

    /// Whether the thread waits for a disk or for swapped memory, which is not the fault of its call.
    pub fn waits_for_disk(&self) -> bool {
        let status = self.status.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        status.is_some_and(|status| status.contains("State:\tD"))
    }
}

/// Says that this thread runs a call, until it is dropped.
#[must_use]
pub struct Mark {
    is_outermost: bool,
    /// For a program that has its own subscriber or layers.
    _span: Option<Box<tracing::span::EnteredSpan>>,
    stays_on_thread: PhantomData<*const ()>,
}

impl Mark {
    /// Sets the mark, unless the thread has one.
    pub fn set(call: MethodCall, patience: Patience) -> Self {
        let set = |OwnSlot(slot): &OwnSlot| {
            let steps = slot.steps.load(Relaxed);
            if steps % 2 == 1 {
                return false;
            }
            let mut marked = locked(&slot.call);
            marked.0.set(call);
            marked.1 = patience;
            slot.steps.store(steps + 1, SeqCst);
            true
        };
        let is_outermost = SLOT.try_with(set).unwrap_or(false);

        if IS_ASLEEP.load(SeqCst) && IS_ASLEEP.swap(false, SeqCst) {
            WATCHDOG.get().inspect(|watchdog| watchdog.unpark());
        }
        let _span = if is_outermost { crate::log_context::enter_call() } else { None };
        Self { is_outermost, _span, stays_on_thread: PhantomData }
    }

    /// Ends the mark, and returns its call, which another thread goes on with.
    pub fn into_call(self) -> Option<NamedCall> {
        SLOT.try_with(|OwnSlot(slot)| Some(slot.call.lock().ok()?.0.clone())).ok()?
    }

    /// Runs a future, with the mark set while it is polled.
    pub async fn around<F: Future>(call: MethodCall<'_>, patience: Patience, future: F) -> F::Output {
        let mut future = pin!(future);
        let poll = |context: &mut std::task::Context<'_>| {
            let _mark = Self::set(call, patience);
            future.as_mut().poll(context)
        };
        poll_fn(poll).await
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        if self.is_outermost {
            let _ = SLOT.try_with(|OwnSlot(slot)| slot.steps.store(slot.steps.load(Relaxed) + 1, Relaxed));
        }
    }
}

/// The call that this thread runs.
pub(crate) fn current() -> Option<NamedCall> {
    SLOT.try_with(|OwnSlot(slot)| (slot.steps() % 2 == 1).then(|| locked(&slot.call).0.clone())).ok()?
}

/// Lets the calling thread sleep until any thread sets a mark. Only one thread may call it.
pub fn sleep_while_idle() {
    WATCHDOG.get_or_init(std::thread::current);
    IS_ASLEEP.store(true, SeqCst);
    if Slot::all().iter().all(|slot| slot.steps() % 2 == 0) {
        std::thread::park_timeout(SLEEP_MAX);
    }
    IS_ASLEEP.store(false, SeqCst);
}
