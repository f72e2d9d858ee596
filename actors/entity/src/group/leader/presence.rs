//! Tells keys which visitors have come and gone. Who is present is only in memory, as the nodes report it. What a key
//! has been told is in rows. Each difference becomes a call, so a new leader or a restored cluster corrects it.

use super::led_group::LedGroup;
use super::mode::Work;
use super::scheduler::{BackgroundWork, OwnCall, Step};
use crate::call::api::method::TellPresence;
use crate::call::wire::protocol::{Call, PresenceReport, Purpose, Visit};
use crate::error::EntityError;
use crate::store::rows::{Address, PRESENT, between, join};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After so long without a report, the visitors of a node have gone. A new leader waits as long for the first ones.
const SESSION_LASTS: Duration = Duration::from_secs(10);
/// A page that reloads, or moves to another node, is back within this time.
const GONE_AFTER: Duration = Duration::from_secs(2);
const STEP_ROWS_MAX: usize = 512;
const STEP_WITHIN: Duration = Duration::from_millis(10);
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Session {
    reports: u64,
    ends_at: Moment,
    rows: BTreeSet<Bytes>,
}

#[derive(Default)]
pub(super) struct Sessions {
    by_id: BTreeMap<CallId, Session>,
    /// When each row is compared with the sessions, in two orders.
    due: BTreeSet<(Moment, Bytes)>,
    due_at: BTreeMap<Bytes, Moment>,
    /// From then on all nodes have reported.
    complete_at: Moment,
    /// The next stored row that has yet to be compared.
    cursor: Option<Bytes>,
}

impl Sessions {
    pub(super) const SUBJECT: &str = "presence";

    pub(super) fn new(now: Moment) -> Self {
        let mut sessions = Self::default();
        sessions.look_again(now);
        sessions
    }

    fn look_again(&mut self, now: Moment) {
        (self.complete_at, self.cursor) = (now + SESSION_LASTS, Some(join(&[&[PRESENT]])));
        for row in Vec::from_iter(self.by_id.values().flat_map(|session| session.rows.iter().cloned())) {
            self.compare(now, row);
        }
    }

    fn forget(&mut self, row: &Bytes) {
        if let Some(at) = self.due_at.remove(row) {
            self.due.remove(&(at, row.clone()));
        }
    }

    fn compare_at(&mut self, at: Moment, row: Bytes) {
        self.forget(&row);
        self.due_at.insert(row.clone(), at);
        self.due.insert((at, row));
        debug_assert_eq!(self.due.len(), self.due_at.len(), "both orders have the same rows");
    }

    /// Leaves a planned comparison as it is.
    fn compare(&mut self, now: Moment, row: Bytes) {
        self.compare_at(self.due_at.get(&row).copied().unwrap_or(now), row);
    }

    /// Returns false if earlier reports are missing.
    pub(super) fn take(&mut self, report: PresenceReport, now: Moment) -> bool {
        let mut session = self.by_id.remove(&report.session).unwrap_or_default();
        if report.number == session.reports {
            (session.reports, session.ends_at) = (report.number + 1, now + SESSION_LASTS);
            for (row, is_here) in report.changes {
                _ = if is_here { session.rows.insert(row.0.clone()) } else { session.rows.remove(&row.0) };
                self.compare_at(if is_here { now } else { self.complete_at.max(now + GONE_AFTER) }, row.0);
            }
        }

        let is_known = report.number < session.reports;
        self.by_id.insert(report.session, session);
        is_known
    }

    fn end_silent_ones(&mut self, now: Moment) {
        let ended = Vec::from_iter(self.by_id.extract_if(.., |_, session| session.ends_at <= now));
        ended
            .into_iter()
            .flat_map(|(_, session)| session.rows)
            .for_each(|row| self.compare_at(now + GONE_AFTER, row));
    }

    /// Goes on through the rows of earlier leaders, once all nodes have had time to report.
    fn compare_stored_rows(&mut self, group: &LedGroup, now: Moment) -> Result<(), EntityError> {
        let Some(first) = self.cursor.clone().filter(|_| now >= self.complete_at) else { return Ok(()) };
        let most = knobs::bound("rows in a step of presence", STEP_ROWS_MAX);
        let rows = group.pending.stored.keys(&between(first, join(&[&[PRESENT + 1]])), most)?;

        self.cursor = rows.last().map(|last| join(&[last, &[0]]));
        rows.into_iter().for_each(|row| self.compare(now, row));
        Ok(())
    }

    fn rows_of(&self, address: &Address) -> impl Iterator<Item = &Bytes> {
        let range = KeyRange::prefix(&address.present(""));
        self.by_id.values().flat_map(move |session| session.rows.range::<[u8], _>(range.bounds()))
    }

    /// Adds what a call that writes has told its key, or has made it forget.
    pub(super) fn keep_presence(
        &mut self,
        group: &LedGroup,
        call: &Call,
        deletes: bool,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let address = &call.address;
        if presence_of(group, address).is_none() {
            return Ok(());
        }

        if deletes {
            let rows = group.pending.candidates(&KeyRange::prefix(&address.present("")), usize::MAX)?;
            changes.extend(rows.into_iter().map(|row| (row, None)));
        } else if group.pending.get(&address.state())?.is_none() {
            for row in Vec::from_iter(self.rows_of(address).cloned()) {
                self.compare_at(group.now(), row);
            }
        }

        if let Some(Visit { purpose: Purpose::Presence { row, is_here }, .. }) = call.visit.as_deref() {
            changes.insert(row.0.clone(), (*is_here && !deletes).then(Bytes::new));
            self.compare(group.now(), row.0.clone());
        }
        Ok(())
    }

    fn presence_call(&self, group: &LedGroup, row: &Bytes) -> Result<Option<OwnCall>, EntityError> {
        let Some(address) = Address::of_row(row).filter(|_| row[0] == PRESENT) else { return Ok(None) };
        let Some(tell) = presence_of(group, &address) else { return Ok(None) };

        let is_here = self.by_id.values().any(|session| session.rows.contains(row));
        if !is_news(group, &address, row, is_here)? {
            return Ok(None);
        }

        let visitor = String::from_utf8_lossy(&row[address.present("").len()..]).into_owned();
        let action = tell(address.key(), visitor, is_here).into_action().map_err(EntityError::Failed)?;
        let visit =
            Visit { guests: Vec::new(), purpose: Purpose::Presence { row: Blob(row.clone()), is_here } };
        Ok(Some(OwnCall {
            address,
            method: action.name,
            arguments: action.body,
            visit: Some(Box::new(visit)),
        }))
    }
}

impl BackgroundWork for Sessions {
    fn subject(&self) -> &'static str {
        Self::SUBJECT
    }

    fn note_restore(&mut self, now: Moment) {
        self.look_again(now);
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        let group = &*step.group;
        let now = step.begun;
        if step.calls_made == 0 {
            self.end_silent_ones(now);
            self.compare_stored_rows(group, now)?;
        }

        while let Some((_, row)) = self.due.first().filter(|(at, _)| *at <= now).cloned()
            && group.now() < now + STEP_WITHIN
            && group.may(Work::Job)
        {
            // The call can fail, so the row is compared again.
            self.compare_at(now + RETRY_AFTER, row.clone());
            match self.presence_call(group, &row)? {
                None => self.forget(&row),
                call => return Ok(call),
            }
        }
        Ok(None)
    }
}

pub(super) fn presence_of(group: &LedGroup, address: &Address) -> Option<TellPresence> {
    group.host.entities().get(address.entity())?.presence
}

/// Looking creates no key: an open page would revive a deleted one, or make a new cluster refuse its restore.
pub(super) fn is_news(
    group: &LedGroup,
    address: &Address,
    row: &[u8],
    is_here: bool,
) -> Result<bool, EntityError> {
    Ok(is_here != group.pending.get(row)?.is_some() && group.pending.get(&address.state())?.is_some())
}
