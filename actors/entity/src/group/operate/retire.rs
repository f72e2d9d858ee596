//! Cancels the timers or the waiting messages of an entity's method, a page at a time.

use crate::call::routing::caller::Caller;
use crate::call::wire::existing::unmarked;
use crate::call::wire::requests::{ReadKeys, ReadRow, ReplaceJob};
use crate::error::EntityError;
use crate::store::disk::{GroupId, parse};
use crate::store::jobs::{Queued, StoredJob};
use crate::store::rows::{Address, JOB, QUEUED};
use futures_util::future::try_join_all;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use std::sync::Arc;

const ROWS_OF_A_PAGE: usize = 64;
/// A repeating timer gets a new id with each beat, so it can slip away between its read and its cancellation.
const ATTEMPTS_MAX: usize = 10;

/// Which jobs are meant.
pub(crate) struct Choice<'a> {
    /// The stored name of the entity whose method they call.
    pub(crate) entity: &'a str,
    pub(crate) is_of_timers: bool,
    pub(crate) method: Option<&'a str>,
    pub(crate) timer: Option<&'a str>,
    /// Of the keys that they call.
    pub(crate) prefix: &'a str,
    pub(crate) is_dry: bool,
}

/// The next row to look at. An empty one is the first of its group.
pub(crate) type Place = (GroupId, Blob);

#[derive(Default)]
pub(crate) struct Page {
    /// Describes each job that was cancelled, or that a dry run would cancel.
    pub(crate) found: Vec<String>,
    /// The ordered messages that cannot be cancelled yet, because they wait behind others.
    pub(crate) behind: u64,
    pub(crate) next: Option<Place>,
}

impl Choice<'_> {
    /// Describes a job if it is meant.
    fn describe(&self, sender: &Address, job: &Job) -> Option<String> {
        let action = job.action().filter(|action| action.service == self.entity)?;
        let (method, timer) = (unmarked(&action.name), job.name().timer());
        let key = if timer.is_some() { sender.key().into() } else { String::from_utf8_lossy(&action.key) };

        let is_meant = timer.is_some() == self.is_of_timers
            && self.method.is_none_or(|wanted| wanted == method)
            && self.timer.is_none_or(|wanted| Some(wanted) == timer.as_deref())
            && key.starts_with(self.prefix);
        is_meant.then(|| match timer {
            Some(timer) => format!("timer {timer:?} of {key:?}, which calls {method}"),
            None => format!("{method} of {key:?}, sent by {} {:?}", sender.entity(), sender.key()),
        })
    }

    /// Reads the job in a row, if it is meant, and describes it.
    async fn read(
        &self,
        caller: &Arc<Caller>,
        group: GroupId,
        row: &Blob,
    ) -> Result<Option<(Address, Job, String)>, EntityError> {
        let may_be_meant = |address: &Address| {
            Address::is_timer(row) == self.is_of_timers
                && (!self.is_of_timers || address.entity() == self.entity)
        };
        let Some(address) = Address::of_row(row).filter(may_be_meant) else { return Ok(None) };
        let Some(value) = caller.ask(group, ReadRow { row: row.clone() }).await? else { return Ok(None) };

        let job = if row[0] == JOB { StoredJob::parse(&value)?.job } else { parse::<Queued>(&value)?.job };
        Ok(self.describe(&address, &job).map(|what| (address, job, what)))
    }

    async fn cancel(&self, caller: &Arc<Caller>, group: GroupId, row: &Blob) -> Result<(), EntityError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some((address, job, _)) = self.read(caller, group, row).await? else { return Ok(()) };
            caller.ask(group, ReplaceJob { address, job: job.done(caller.node.clock.wall_ms()) }).await?;
        }
        let why = "a timer is set again as fast as it is cancelled; first stop the calls that set it";
        Err(EntityError::Refused(why.to_owned()))
    }
}

pub(crate) async fn page(
    caller: &Arc<Caller>,
    choice: &Choice<'_>,
    place: Place,
) -> Result<Page, EntityError> {
    let (group, from) = place;
    let groups = caller.layout().await?.groups();
    if !groups.contains(&group) {
        return Err(EntityError::Wrong("`after` takes the `next` of the page before".to_owned()));
    }

    let kind = if from.first() == Some(&QUEUED) { QUEUED } else { JOB };
    let rows = caller.ask(group, ReadKeys { prefix: vec![kind].into(), from, most: ROWS_OF_A_PAGE }).await?;
    let jobs = try_join_all(rows.iter().map(|row| choice.read(caller, group, row))).await?;
    let jobs = Vec::from_iter(
        rows.iter().zip(jobs).filter_map(|(row, job)| job.map(|(sender, _, what)| (row, sender, what))),
    );

    let after = |row: &Blob| (group, Blob::from([row, &[0][..]].concat()));
    let next = match rows.last() {
        Some(last) => Some(after(last)),
        None if kind == JOB && !choice.is_of_timers => Some((group, vec![QUEUED].into())),
        None => Some((group + 1, Blob::default())).filter(|(group, _)| groups.contains(group)),
    };
    if kind == QUEUED && !choice.is_dry {
        return Ok(Page { behind: jobs.len() as u64, next, ..Page::default() });
    }
    if choice.is_dry {
        return Ok(Page { found: jobs.into_iter().map(|(.., what)| what).collect(), next, behind: 0 });
    }

    try_join_all(jobs.iter().map(|(row, ..)| choice.cancel(caller, group, row))).await?;

    // The message behind a cancelled one becomes a job, whose row can be anywhere among those of its sender.
    let first_of_sender = |(_, sender, _): &(_, Address, _)| (group, Blob(sender.message(CallId::default())));
    let next = jobs.first().filter(|_| !choice.is_of_timers).map(first_of_sender).or(next);
    Ok(Page { found: jobs.into_iter().map(|(.., what)| what).collect(), next, behind: 0 })
}
