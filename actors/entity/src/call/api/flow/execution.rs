//! Polls the function of a run, and says what it needs next.

use super::Workflow;
use super::journal::{Entry, FIRST_NEW_TURN, Journal};
use crate::error::panic_text;
use crate::store::runs::{AwaitKind, Run};
use futures_util::future::LocalBoxFuture;
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::problem::quoted;
use ringwork_platform::log_context;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};

/// A function that keeps waking itself lets others have a turn after so many polls.
const POLLS_MAX: usize = 64;
const NAMED_AWAITS_MAX: usize = 4;

/// How a turn has left a run.
pub(crate) enum Turn {
    /// Steps or calls are under way.
    Busy,
    /// It only waits, and can leave memory.
    Idle,
    Ended,
    /// Why it needs another program.
    Stopped(String),
}

/// What the open awaits of a run wait for.
pub(crate) struct Waits {
    pub(crate) due_ms: u64,
    pub(crate) has_condition: bool,
    pub(crate) is_stuck: bool,
    /// Of the one that has failed most often: its attempts, and its error.
    pub(crate) failure: Option<(u32, String)>,
}

struct Signal {
    is_woken: AtomicBool,
    is_polling: AtomicBool,
    notify: Box<dyn Fn() + Send + Sync>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if !self.is_woken.swap(true, SeqCst) && !self.is_polling.load(SeqCst) {
            (self.notify)();
        }
    }
}

pub(crate) struct Execution {
    pub(crate) journal: Rc<Journal>,
    function: Option<LocalBoxFuture<'static, ()>>,
    signal: Arc<Signal>,
}

impl Execution {
    /// `notify` asks for another turn.
    pub(crate) fn new(
        workflow: &Workflow,
        journal: Rc<Journal>,
        arguments: Blob,
        notify: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let signal = Arc::new(Signal { is_woken: false.into(), is_polling: false.into(), notify });
        Self { function: Some((workflow.begin)(journal.clone(), arguments)), journal, signal }
    }

    pub(crate) fn waker(&self) -> Waker {
        self.signal.clone().into()
    }

    /// `changed` is the run if it or the state has changed. The commits up to `commits_ended` have ended.
    pub(crate) fn turn(&mut self, changed: Option<Run>, commits_ended: u64) -> Turn {
        self.signal.is_polling.store(true, SeqCst);
        self.wake_awaits(changed, commits_ended);
        let polled = catch_unwind(AssertUnwindSafe(|| self.poll()));
        self.signal.is_polling.store(false, SeqCst);

        let progress = self.journal.progress.borrow();
        match (self.journal.mistake.borrow().clone(), polled) {
            (Some(mistake), _) => Turn::Stopped(mistake),
            (None, Ok(Poll::Ready(()))) => Turn::Ended,
            (None, Err(panic)) => {
                let step = self.journal.current_step.get().map(|place| progress.entries[place].label());
                let (what, text) = (step.as_deref().unwrap_or("the workflow"), quoted(panic_text(&*panic)));
                Turn::Stopped(format!(
                    "{what} has panicked: {text}. Correct it; a step that returns `Err` is tried again"
                ))
            }
            _ if self.signal.is_woken.load(SeqCst) => {
                (self.signal.notify)();
                Turn::Busy
            }
            _ if progress.attempts > 0 => Turn::Busy,
            _ if !progress.open.is_empty() => Turn::Idle,
            _ => Turn::Stopped(
                "it awaits something that is not recorded. Put that into `flow.step`".to_owned(),
            ),
        }
    }

    fn wake_awaits(&self, changed: Option<Run>, commits_ended: u64) {
        let has_changed = changed.map(|run| self.journal.run.replace(run)).is_some();
        let (mut progress, now_ms) = (self.journal.progress.borrow_mut(), self.journal.host.now_ms());

        let due = progress
            .blocked
            .iter()
            .filter(|(place, _)| has_changed || progress.entries[**place].record.due_ms <= now_ms);
        due.for_each(|(_, waker)| waker.wake_by_ref());
        if progress.commits_ended < commits_ended {
            progress.commits_ended = commits_ended;
            std::mem::take(&mut progress.committing).into_values().for_each(Waker::wake);
        }
    }

    fn poll(&mut self) -> Poll<()> {
        let (waker, mut polls) = (self.waker(), 0);
        while let Some(function) = self.function.as_mut().filter(|_| polls < POLLS_MAX) {
            self.signal.is_woken.store(false, SeqCst);

            // Up to its first open await, the function only repeats what it has done and logged before.
            let _muted = (!self.journal.progress.borrow().has_replayed).then(log_context::mute);
            if function.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if self.signal.is_woken.load(SeqCst) {
                polls += 1;
                continue;
            }

            // No branch can go on, so the results before the first waiting one belong to code that is gone.
            let mut progress = self.journal.progress.borrow_mut();
            let Some((turn, next)) = progress.replaying.pop_first() else { break };
            if turn < FIRST_NEW_TURN {
                progress.replayed = progress.replayed.max(turn);
            } else {
                progress.has_replayed = true;
            }
            next.wake();
        }
        Poll::Pending
    }

    pub(crate) fn waits(&self) -> Waits {
        let progress = self.journal.progress.borrow();
        let blocked = || progress.blocked.keys().map(|place| &progress.entries[*place].record);
        let failed = progress.failed.iter().map(|place| &progress.entries[*place]);
        let worst = failed
            .filter_map(|entry| Some((entry, entry.record.failure.as_ref()?)))
            .max_by_key(|(_, it)| it.attempts);

        Waits {
            due_ms: blocked().map(|record| record.due_ms).min().unwrap_or(u64::MAX),
            has_condition: blocked().any(|record| record.kind == AwaitKind::Until),
            is_stuck: worst.is_some_and(|(entry, _)| entry.record.due_ms == u64::MAX),
            failure: worst.map(|(entry, it)| (it.attempts, format!("{}: {}", entry.label(), it.error))),
        }
    }

    pub(crate) fn open_labels(&self) -> Vec<String> {
        self.journal.progress.borrow().open_entries().take(NAMED_AWAITS_MAX).map(Entry::label).collect()
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        // Its open awaits are no mistake now, and need no further turn. The author's destructors run, too.
        self.journal.stop(String::new());
        self.signal.is_polling.store(true, SeqCst);
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.function.take())));
    }
}
