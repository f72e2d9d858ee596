//! Describes the runs of a key for operators.

use super::led_group::LedGroup;
use super::{runs, stored_jobs};
use crate::call::api::flow::execution::Execution;
use crate::call::api::state::shown;
use crate::error::EntityError;
use crate::store::history::{AwaitOutcome, KeptAwait};
use crate::store::rows::Address;
use crate::store::runs::{AwaitKind, Record, Run, workflow_of};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_server::operate::runs::{AwaitStatus, RunStatus};

const SHOWN_RESULT_BYTES_MAX: usize = 200;

fn outcome_of(record: &Record) -> AwaitOutcome {
    let text = match record.end.as_ref().map(|end| &end.value) {
        Some(Some(value)) if value.len() > SHOWN_RESULT_BYTES_MAX => format!("{} bytes", value.len()),
        Some(Some(value)) => return AwaitOutcome::Value(value.clone()),
        Some(None) if record.kind != AwaitKind::Step => "cancelled".to_owned(),
        _ => record.failure.as_ref().map(|failure| failure.error.clone()).unwrap_or_default(),
    };
    AwaitOutcome::Text(text)
}

pub(super) fn last_awaits(mut records: Vec<(&str, &Record)>, most: usize) -> Vec<KeptAwait> {
    records.sort_by_key(|(_, record)| {
        (record.end.as_ref().map_or(usize::MAX, |end| end.number), record.begun_ms)
    });

    let kept = records[records.len().saturating_sub(most)..].iter().map(|(name, record)| KeptAwait {
        name: (*name).to_owned(),
        kind: record.kind,
        begun_ms: record.begun_ms,
        ended_ms: record.end.as_ref().map(|end| end.at_ms),
        failures: record.failure.as_ref().map_or(0, |failure| failure.attempts),
        outcome: outcome_of(record),
    });
    kept.collect()
}

pub(super) fn shown_awaits(awaits: Vec<KeptAwait>) -> Vec<AwaitStatus> {
    let described = |KeptAwait { name, kind, begun_ms, ended_ms, failures, outcome }| {
        let outcome = match outcome {
            AwaitOutcome::Value(value) if value.is_empty() => "done".to_owned(),
            AwaitOutcome::Value(value) => shown(&value).to_string(),
            AwaitOutcome::Text(text) => text,
        };
        AwaitStatus { name, kind: kind.name().to_owned(), begun_ms, ended_ms, failures, outcome }
    };
    awaits.into_iter().map(described).collect()
}

/// The runs share the number of `awaits`.
pub(super) fn show_runs<'a>(
    group: &LedGroup,
    execution_of: &dyn Fn(CallId) -> Option<&'a Execution>,
    address: &Address,
    awaits: usize,
) -> Result<Vec<RunStatus>, EntityError> {
    let runs = runs::runs(group, address, &Default::default())?;
    let share = awaits.div_ceil(runs.len().max(1));
    runs.into_iter().map(|run| show_run(group, execution_of(run.id), address, run, share)).collect()
}

fn show_run(
    group: &LedGroup,
    execution: Option<&Execution>,
    address: &Address,
    run: Run,
    most: usize,
) -> Result<RunStatus, EntityError> {
    let job = stored_jobs::stored_job(group, &address.message(run.id))?.map(|it| it.job);
    let awaits = match execution.map(|execution| execution.journal.progress.borrow()) {
        _ if most == 0 => Vec::new(),
        Some(progress) => {
            last_awaits(progress.entries.iter().map(|it| (&*it.name, &it.record)).collect(), most)
        }
        None => last_awaits(
            runs::records(group, address, &run)?.iter().map(|(name, it)| (&**name, it)).collect(),
            most,
        ),
    };

    let due_ms = job.as_ref().and_then(Job::due_ms).filter(|_| execution.is_none());
    let error = match execution {
        Some(execution) => execution.waits().failure.map(|(_, why)| why),
        None => job.as_ref().map_or(Some("its job is lost"), Job::error).map(str::to_owned),
    };
    let state = match () {
        () if run.is_stuck || job.is_none() => "stuck",
        () if error.is_some() => "failing",
        () if execution.is_some() => "running",
        () if due_ms.is_some_and(|due_ms| due_ms <= group.now_ms()) => "queued",
        () => "waiting",
    };

    Ok(RunStatus {
        key: address.key().to_owned(),
        name: run.name,
        id: run.id,
        workflow: job.as_ref().and_then(workflow_of).unwrap_or_default().to_owned(),
        version: run.first_version,
        started_ms: run.started_ms,
        state: state.to_owned(),
        cancelled: run.is_cancelled,
        waits_for: execution.map_or(run.waits_for, |execution| execution.open_labels()),
        due_ms,
        error,
        awaits: shown_awaits(awaits),
    })
}
