//! Keeps the history of keys: their last calls, and their runs that have ended. Each record is written in the entry of
//! what it describes, so it is committed exactly if that is.

use super::led_group::LedGroup;
use super::run_status::{last_awaits, shown_awaits};
use super::scheduler::{BackgroundWork, OwnCall, Step};
use super::traces;
use crate::call::api::method::{MIGRATE, PUT, is_repair};
use crate::call::wire::protocol::{Call, FoundRuns, Guest, Identity, RunSearch};
use crate::error::EntityError;
use crate::store::disk::{Table, parse};
use crate::store::history::{self, KeptCalls, KeptRun};
use crate::store::rows::{self, Address, EXPIRY, join};
use crate::store::runs::{AwaitKind, Record, Run};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::wire::{Wire, stored};
use ringwork_server::operate::runs::{self, EndedRun, KeyHistory, PastCall};
use std::time::Duration;

/// A deletion removes all ended runs of its key at once, so the older ones beyond this number are trimmed.
const KEPT_RUNS_OF_A_KEY: usize = 100;
/// To find the older ones takes a scan. So only one run in so many trims, chosen by its random id. The chance that a
/// key gets 200 runs beyond its number is below one in 10^11.
const RUNS_PER_TRIM: u64 = 8;
const AWAITS_OF_A_RUN_MAX: usize = 100;
/// A search with a rare outcome goes on in a further request after so many rows.
const SEARCHED_ROWS_MAX: usize = 10_000;

/// How often ended runs expire, and how many of them in one step. Each has two rows.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
const SWEPT_RUNS_MAX: usize = 500;

pub(super) struct History {
    /// No row of the index of ended runs is before this one; `None` if there is none at all.
    oldest: Option<Bytes>,
    /// Whether the last step may have left runs whose time is over.
    is_behind: bool,
}

fn index_from(first: Bytes) -> KeyRange {
    rows::between(first, join(&[&[EXPIRY + 1]]))
}

impl History {
    pub(super) fn open(group: &LedGroup) -> Result<Self, StoreError> {
        let oldest = group.pending.stored.keys(&index_from(history::index_at(0)), 1)?.pop();
        Ok(Self { oldest, is_behind: false })
    }

    /// For the deletion of a key. An earlier program may have kept a history, so it does not ask whether this one does.
    pub(super) fn erase_history(
        &self,
        group: &LedGroup,
        address: &Address,
        may_have_runs: bool,
        changes: &mut Changes,
    ) -> Result<(), StoreError> {
        if let Some(KeptCalls(numbers)) = group.pending.read(&address.past_calls())? {
            changes.extend(numbers.map(|number| (history::past_call(address, number), None)));
            changes.insert(address.past_calls(), None);
        }
        if may_have_runs || self.oldest.is_some() {
            ended_runs(group, address)?.into_iter().for_each(|row| remove_run(row, changes));
        }
        Ok(())
    }
}

impl BackgroundWork for History {
    fn subject(&self) -> &'static str {
        "history"
    }

    fn has_work(&self) -> bool {
        self.is_behind
    }

    fn idle_pause(&self, _: &LedGroup) -> Duration {
        SWEEP_EVERY
    }

    fn note_stored(&mut self, row: &Bytes) -> bool {
        let is_run = row.first() == Some(&EXPIRY) && history::run_of(row).is_some();
        if is_run && self.oldest.as_ref().is_none_or(|oldest| row < oldest) {
            self.oldest = Some(row.clone());
        }
        false
    }

    /// Removes the ended runs whose time is over.
    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        let group = &mut *step.group;
        let kept_ms = group.host.history_keep().as_millis() as u64;
        let end = history::index_at(group.confirmed_ms().saturating_sub(kept_ms));
        self.is_behind = false;
        let Some(oldest) = self.oldest.clone().filter(|oldest| *oldest < end) else { return Ok(None) };

        let mut rows = group.pending.stored.keys(&index_from(oldest), SWEPT_RUNS_MAX + 1)?;
        let due = rows.partition_point(|row| *row < end).min(SWEPT_RUNS_MAX);
        self.oldest = rows.get(due).cloned();
        self.is_behind = due == SWEPT_RUNS_MAX;
        rows.truncate(due);

        let mut changes = Changes::new();
        for run in rows.iter().filter_map(|index| history::run_of(index)) {
            remove_run(Bytes::copy_from_slice(run), &mut changes);
        }
        group.pending.write(changes);
        Ok(None)
    }
}

fn remove_run(row: Bytes, changes: &mut Changes) {
    changes.extend(history::index_of(&row).into_iter().chain([row]).map(|row| (row, None)));
}

/// Where a call has come from, and the name of that.
fn source_of(call: &Call) -> (&'static str, Option<String>) {
    match (&call.identity, call.guest(), &call.user) {
        (Identity::Timer(job), ..) => ("timer", job.name().timer()),
        (Identity::Message(_) | Identity::Foreign(_), ..) => ("message", None),
        (Identity::Awaited(..), ..) => ("workflow", None),
        (_, Some(Guest(Some(visitor))), _) => ("visitor", Some(visitor.id().to_owned())),
        (.., Some(user)) => ("user", Some(user.clone())),
        _ => ("call", None),
    }
}

/// Adds a write to the history of its key. `changes` have all that it has done.
pub(super) fn add_past_call(
    group: &LedGroup,
    call: &Call,
    is_declined: bool,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let address = &call.address;
    let most = group.host.entities().get(address.entity()).map_or(0, |kind| u64::from(kind.kept_calls));
    if most == 0 || call.method == MIGRATE || !group.host.has_history() {
        return Ok(());
    }

    // A key without a state is in no list, so nobody would ever delete its history.
    let has_existed = group.pending.get(&address.state())?.is_some();
    if !has_existed && !changes.contains_key(&address.state()) {
        return Ok(());
    }

    let (source, by) = source_of(call);
    let method = match call.method.as_str() {
        PUT => "(restore)",
        method if is_repair(method) => "(repair)",
        method => method,
    };
    let past = PastCall {
        at_ms: group.now_ms(),
        method: method.to_owned(),
        source: source.to_owned(),
        by,
        declined: is_declined,
        request: call.cause.request.map(|id| id.to_string()),
        trace_id: call.cause.trace.map(|trace| trace.trace_id_text()),
    };

    // A leader of an earlier release leaves the calls of a key that it deletes. The new key must not inherit them.
    let most = if has_existed { most } else { 1 };
    let KeptCalls(before) = group.pending.read(&address.past_calls())?.unwrap_or_default();
    let after = before.start.max((before.end + 1).saturating_sub(most))..before.end + 1;
    changes.extend((before.start..after.start).map(|number| (history::past_call(address, number), None)));
    changes.insert(history::past_call(address, before.end), Some(stored(&past)?.into()));
    changes.insert(address.past_calls(), Some(stored(&KeptCalls(after))?.into()));
    Ok(())
}

/// The rows of a key's ended runs, the oldest one first.
fn ended_runs(group: &LedGroup, address: &Address) -> Result<Vec<Bytes>, StoreError> {
    let rows = group.pending.candidates(&KeyRange::prefix(&address.ended_runs()), usize::MAX)?;
    Ok(rows.into_iter().filter(|row| group.pending.unstored(row) != Some(&None)).collect())
}

/// Keeps a run that ends with `changes`. It was terminated unless it `has_returned`.
pub(super) fn add_ended_run(
    group: &LedGroup,
    address: &Address,
    (run, workflow): (&Run, &str),
    records: Vec<(&str, &Record)>,
    has_returned: bool,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let trace = traces::take_trace(group, address, run.id, changes);
    if group.host.history_keep().is_zero() || !group.host.has_history() {
        return Ok(());
    }

    let has_given_up = |(_, record): &(&str, &Record)| {
        record.kind == AwaitKind::Step && record.end.as_ref().is_some_and(|end| end.value.is_none())
    };
    let outcome = match () {
        () if !has_returned => runs::TERMINATED,
        () if run.is_cancelled => runs::CANCELLED,
        () if records.iter().any(has_given_up) => runs::STEP_FAILED,
        () => runs::COMPLETED,
    };
    let summary = EndedRun {
        key: address.key().to_owned(),
        name: run.name.clone(),
        workflow: workflow.to_owned(),
        started_ms: run.started_ms,
        ended_ms: group.now_ms(),
        outcome: outcome.to_owned(),
        trace_id: trace.map(|trace| trace.trace_id_text()),
        await_count: records.len(),
        awaits: Vec::new(),
    };

    if run.collection().is_multiple_of(RUNS_PER_TRIM) {
        let earlier = ended_runs(group, address)?;
        let excess = (earlier.len() + 1).saturating_sub(KEPT_RUNS_OF_A_KEY);
        earlier.into_iter().take(excess).for_each(|row| remove_run(row, changes));
    }

    let row = history::ended_run(address, summary.ended_ms, run.id);
    if let Some(index) = history::index_of(&row) {
        changes.insert(index, Some(stored(&summary)?.into()));
    }
    let whole = KeptRun { summary, awaits: last_awaits(records, AWAITS_OF_A_RUN_MAX) };
    changes.insert(row, Some(stored(&whole)?.into()));
    Ok(())
}

fn values_in<T: Wire>(rows: &Table, range: &KeyRange) -> Result<Vec<T>, StoreError> {
    rows.page(range, usize::MAX)?.rows.iter().map(|(_, value)| parse(value)).collect()
}

pub(super) fn of_key(rows: &Table, address: &Address) -> Result<KeyHistory, StoreError> {
    let calls = rows::between(history::past_call(address, 0), history::past_call(address, u64::MAX));
    let runs = values_in(rows, &KeyRange::prefix(&address.ended_runs()))?;
    let shown = |KeptRun { summary, awaits }| EndedRun { awaits: shown_awaits(awaits), ..summary };
    Ok(KeyHistory { calls: values_in(rows, &calls)?, runs: runs.into_iter().map(shown).collect() })
}

pub(super) fn find(rows: &Table, search: &RunSearch) -> Result<FoundRuns, StoreError> {
    let is_wanted = |row: &[u8], value: &[u8]| {
        let is_chosen = |it: Address| it.entity() == search.entity && it.key().starts_with(&search.prefix);
        if !Address::of_row(row).is_some_and(is_chosen) {
            return Ok(false);
        }
        let EndedRun { workflow, outcome, .. } = parse(value)?;
        Ok(search.workflow.as_ref().is_none_or(|wanted| *wanted == workflow)
            && search.outcome.as_ref().is_none_or(|wanted| *wanted == outcome))
    };

    let range = rows::between(search.first.0.clone(), search.end.0.clone());
    let mut found = FoundRuns::default();
    let mut searched = 0;
    let mut failure = None;
    rows.scan_in(&range, Direction::Descending, &mut |row, value| {
        match is_wanted(row, value) {
            Ok(true) => found.rows.push((row.into(), value.into())),
            Ok(false) => {}
            Err(error) => failure = Some(error),
        }

        searched += 1;
        if failure.is_none() && found.rows.len() < search.most && searched < SEARCHED_ROWS_MAX {
            return Flow::Continue(());
        }
        found.stopped_at = Some(row.into());
        Flow::Break(())
    })?;
    failure.map_or(Ok(found), Err)
}
