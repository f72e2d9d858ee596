//! Names the call within which an author's code logs a line, and mutes the lines of a replay.
//!
//! The node's own logger asks [`current`] for each line, which costs nothing in a call that does not log. A program's
//! own subscriber or layer gets the same fields from a span.

use crate::{marks, trace};
use ringwork_core::internal::quarantine::NamedCall;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::LazyLock;
use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, EnteredSpan, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber, error_span, span_enabled};

/// The target of the spans. They have the level `error`, so that they are there for a line of any level.
pub const SPAN_TARGET: &str = "ringwork::method";

thread_local! {
    static RUN: RefCell<Option<Rc<str>>> = const { RefCell::new(None) };
    static STEP: RefCell<Option<Rc<str>>> = const { RefCell::new(None) };
    static MUTING: Cell<Option<DefaultGuard>> = const { Cell::new(None) };
}

/// Clears a name when it is dropped, which also happens in a panic.
struct Named(&'static std::thread::LocalKey<RefCell<Option<Rc<str>>>>);

impl Drop for Named {
    fn drop(&mut self) {
        self.0.take();
    }
}

/// Runs a turn of the workflow run with this name.
pub fn within_run<T>(name: &Rc<str>, turn: impl FnOnce() -> T) -> T {
    RUN.set(Some(name.clone()));
    let _named = Named(&RUN);
    turn()
}

/// Runs the work of the step with this name.
pub fn within_step<T>(name: &Rc<str>, work: impl FnOnce() -> T) -> T {
    STEP.set(Some(name.clone()));
    let _named = Named(&STEP);
    let _span = error_span!(target: SPAN_TARGET, "step", step = &**name).entered();
    work()
}

/// The names and values that describe this thread's work. Each is left out where it does not apply.
pub fn current() -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    if let Some(NamedCall { module, key, method, .. }) = marks::current() {
        let key = String::from_utf8_lossy(&key).into_owned();
        fields.extend([("module", module), ("key", key), ("method", method)]);
    }
    fields.extend(RUN.with_borrow(|run| Some(("run", run.as_deref()?.to_owned()))));
    fields.extend(STEP.with_borrow(|step| Some(("step", step.as_deref()?.to_owned()))));

    let cause = trace::current();
    fields.extend(cause.request.map(|id| ("request", id.to_string())));
    fields.extend(cause.trace.map(|trace| ("trace_id", trace.trace_id_text())));
    fields
}

/// Enters the span of the call that this thread has just begun, if a subscriber wants it.
#[inline]
pub(crate) fn enter_call() -> Option<Box<EnteredSpan>> {
    if span_enabled!(target: SPAN_TARGET, Level::ERROR) { span_of_call().map(Box::new) } else { None }
}

#[cold]
fn span_of_call() -> Option<EnteredSpan> {
    let NamedCall { module, key, method, .. } = marks::current()?;
    let run = RUN.with_borrow(Clone::clone);
    let cause = trace::current();

    let span = error_span!(
        target: SPAN_TARGET,
        "call",
        module,
        key = &*String::from_utf8_lossy(&key),
        method,
        run = run.as_deref(),
        request = cause.request.map(tracing::field::display),
        trace_id = cause.trace.map(|trace| trace.trace_id_text()),
    );
    Some(span.entered())
}

/// Drops all lines of this thread until the result is dropped, whichever subscriber the program has.
pub fn mute() -> Muting {
    // `Dispatch::none` is not registered, so a line that is first reached under it would stay switched off for good.
    static MUTED: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Muted));

    // Without any subscriber, tracing passes lines to the crate `log`. It would stop that for good once one is set.
    MUTING.set(dispatcher::has_been_set().then(|| dispatcher::set_default(&MUTED)));
    Muting(())
}

/// Ends the muting early. A panic is logged also within a replay.
pub fn unmute() {
    let _ = MUTING.try_with(Cell::take);
}

/// See [`mute`].
#[must_use]
pub struct Muting(());

impl Drop for Muting {
    fn drop(&mut self) {
        unmute();
    }
}

struct Muted;

impl Subscriber for Muted {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    /// Without it, each `debug!` of the process would become a little slower.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
