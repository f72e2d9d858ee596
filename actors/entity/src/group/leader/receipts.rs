//! Recognizes repeated calls and messages, and removes receipts and events when their time is over.

use super::led_group::LedGroup;
use super::scheduler::{BackgroundWork, OwnCall, Step};
use super::{collections, stored_jobs};
use crate::call::api::inner_calls::Head;
use crate::call::wire::protocol::{Call, Fault, Identity};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::{self, Address, CALL_RECEIPT, EXPIRY, HORIZON, MESSAGE_RECEIPT, join};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::internal::value::Note;
use ringwork_core::knobs;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::time::Duration;

const CALLS_KEPT_SECONDS: usize = 120;
const ONCE_KEPT_MS: u64 = 24 * 3_600_000;
const MESSAGES_KEPT_MS: u64 = 10 * 24 * 3_600_000;
const SWEEP_EVERY: Duration = Duration::from_secs(10);
const SWEPT_AT_A_TIME_MAX: usize = 1000;
/// After a long stop or a restore, the messages that still wait get this time before their ids count as too old.
const MESSAGE_GRACE: Duration = Duration::from_secs(2 * 3600);

pub(super) struct Receipts {
    /// The last removed row of each kind. A call or message with an older id does not run: it may be a repeat.
    horizons: BTreeMap<u8, Bytes>,
    since: Moment,
    /// Whether the last step may have left rows whose time is over.
    is_behind: bool,
}

impl Receipts {
    pub(super) fn open(group: &mut LedGroup) -> Result<Self, StoreError> {
        let since = group.now();
        let pending = &mut group.pending;
        let mut horizons = BTreeMap::new();
        for kind in [CALL_RECEIPT, MESSAGE_RECEIPT, EXPIRY] {
            let horizon = pending.get(&[HORIZON, kind])?.unwrap_or_else(|| join(&[&[kind]]));
            let last = pending.stored.last_key(&rows::between(horizon.clone(), join(&[&[kind + 1]])))?;
            last.inspect(|last| pending.expiring.add_unlisted(last));
            horizons.insert(kind, horizon);
        }
        Ok(Self { horizons, since, is_behind: false })
    }

    pub(super) fn begin_grace(&mut self, now: Moment) {
        self.since = now;
    }

    pub(super) fn raise_horizon(&mut self, kind: u8, row: &Bytes, changes: &mut Changes) {
        debug_assert_eq!(row.first(), Some(&kind), "a horizon is a row of its own kind");
        let horizon = self.horizons.entry(kind).or_default();
        if *horizon < *row {
            *horizon = row.clone();
            // That of expiries only saves scanning removed rows.
            changes.extend((kind != EXPIRY).then(|| (join(&[&[HORIZON, kind]]), Some(row.clone()))));
        }
    }

    /// For a call of the leader itself. It runs also if the clock of an earlier leader was ahead.
    pub(super) fn fresh_call_id(&self, group: &LedGroup) -> CallId {
        let horizon = rows::id_of(&self.horizons[&CALL_RECEIPT]).unwrap_or_default();
        group.host.id_above(horizon.time())
    }

    /// The reply, if the call has run already.
    pub(super) fn receipt(&self, group: &LedGroup, call: &Call) -> Result<Option<Blob>, Fault> {
        let address = &call.address;
        let row = match &call.identity {
            Identity::Read => return Ok(None),
            Identity::Timer(job) => {
                return Ok((!stored_jobs::has_job(group, address, job)?).then(Blob::default));
            }
            Identity::Foreign(id) => return Ok(group.pending.get(&address.foreign_receipt(*id))?.map(Blob)),
            Identity::Once(name, digest) => {
                let Some(receipt) = group.pending.get(&address.once_receipt(name))? else { return Ok(None) };
                return Ok(Some(receipt.strip_prefix(digest).ok_or(EntityError::Conflict)?.into()));
            }
            Identity::Awaited(_, Some(run))
                if !stored_jobs::has_job_in(group, &address.message(*run), *run)? =>
            {
                return Ok(Some(Blob::default()));
            }
            Identity::Call(id) => rows::call_receipt(*id),
            Identity::Message(id) | Identity::Awaited(id, _) => address.message_receipt(*id),
        };

        let horizon = &self.horizons[&row[0]];
        if row[0] == CALL_RECEIPT && row > *horizon && !group.pending.expiring.may_have(&row) {
            return Ok(None);
        }
        match group.pending.get(&row)? {
            None if row <= *horizon && !planted(Mutant::RunForgottenCall) => {
                Err(Fault::ReceiptExpired(rows::id_of(horizon).unwrap_or_default()))
            }
            receipt => Ok(receipt.map(Blob)),
        }
    }

    /// Whether a job may still come that needs this row.
    fn is_still_needed(&self, group: &LedGroup, address: &Address, row: &[u8]) -> Result<bool, EntityError> {
        let is_in_grace = group.now() < self.since + MESSAGE_GRACE;
        if !address.is_of_inner_calls(row) {
            return Ok(is_in_grace && address.is_foreign_receipt(row));
        }

        let head: Option<Head> =
            group.pending.get(row)?.as_deref().map(crate::store::disk::parse).transpose()?;
        let timer = head.and_then(|head| head.timer);
        Ok(is_in_grace || timer.map_or(Ok(false), |(row, id)| stored_jobs::has_job_in(group, &row, id))?)
    }

    fn expire(&self, group: &LedGroup, expiry: &[u8], changes: &mut Changes) -> Result<(), EntityError> {
        let (Some((_, row)), Some(address)) = (rows::timed(expiry), Address::of_row(expiry)) else {
            return Ok(());
        };
        if row.first() == Some(&rows::NEWEST_EVENT) {
            let through = group.pending.stored.read(expiry)?;
            changes.extend(super::events::kept(through.unwrap_or(0)).map(|id| (address.event(id), None)));

            let mark = address.event(super::events::DELETED_THROUGH);
            changes.extend((group.pending.read(&mark)? == through).then_some((mark, None)));
        } else if row.first() == Some(&rows::GARBAGE) {
            // A repair has staged this collection, and may have been interrupted.
            changes.extend(
                (!collections::is_listed(group, &address, row)?)
                    .then(|| (Bytes::copy_from_slice(row), Some(Bytes::new()))),
            );
        } else if self.is_still_needed(group, &address, row)? {
            let later_ms = group.now_ms() + MESSAGE_GRACE.as_millis() as u64;
            changes.insert(rows::at_time(EXPIRY, later_ms, row), Some(Bytes::new()));
        } else if address.is_of_inner_calls(row) {
            let record = group.pending.candidates(&KeyRange::prefix(row), usize::MAX)?;
            changes.extend(record.into_iter().map(|row| (row, None)));
        } else {
            changes.insert(Bytes::copy_from_slice(row), None);
        }
        Ok(())
    }
}

fn calls_kept() -> Duration {
    Duration::from_secs(knobs::bound("seconds of a receipt", CALLS_KEPT_SECONDS) as u64)
}

impl BackgroundWork for Receipts {
    fn subject(&self) -> &'static str {
        "receipts"
    }

    fn has_work(&self) -> bool {
        self.is_behind
    }

    fn idle_pause(&self, _: &LedGroup) -> Duration {
        SWEEP_EVERY.min(calls_kept())
    }

    fn note_restore(&mut self, now: Moment) {
        self.begin_grace(now);
    }

    /// It writes nothing unless something has expired.
    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        let group = &mut *step.group;
        self.is_behind = false;

        let now_ms = group.confirmed_ms();
        let id_before = |kept_ms| HybridTime::at_ms(now_ms.saturating_sub(kept_ms)).0;
        let messages_end =
            if step.begun >= self.since + MESSAGE_GRACE { id_before(MESSAGES_KEPT_MS) } else { 0 };
        let calls_end = id_before(calls_kept().as_millis() as u64);

        for (kind, end) in [(CALL_RECEIPT, calls_end), (MESSAGE_RECEIPT, messages_end), (EXPIRY, now_ms)] {
            let horizon = &self.horizons[&kind];
            let end = rows::at_time(kind, end, &[]);
            let due = match group.pending.expiring.take(horizon, &end, SWEPT_AT_A_TIME_MAX) {
                Some(listed) => listed,
                None => group
                    .pending
                    .stored
                    .keys(&rows::between(join(&[horizon, &[0]]), end), SWEPT_AT_A_TIME_MAX)?,
            };

            let mut changes = Changes::new();
            let mut last = None;
            for row in due {
                if kind == EXPIRY {
                    self.expire(group, &row, &mut changes)?;
                }
                changes.insert(last.insert(row).clone(), None);
                if changes.len() >= SWEPT_AT_A_TIME_MAX {
                    self.is_behind = true;
                    break;
                }
            }
            last.inspect(|row| self.raise_horizon(kind, row, &mut changes));
            group.pending.write(changes);
        }
        Ok(None)
    }
}

pub(super) fn add_receipt(
    group: &LedGroup,
    call: &Call,
    reply: &Blob,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let address = &call.address;
    let (row, value, kept_ms) = match &call.identity {
        Identity::Timer(job) if !planted(Mutant::RemoveTimerSeparately) => {
            return stored_jobs::remove_job(group, address.job(job), changes);
        }
        Identity::Read | Identity::Timer(_) => return Ok(()),
        // Nobody repeats a step of a migration under the same id.
        Identity::Call(_) if call.method == crate::call::api::method::MIGRATE => return Ok(()),
        Identity::Call(id) => (rows::call_receipt(*id), reply.0.clone(), None),
        Identity::Awaited(id, _) => (address.message_receipt(*id), reply.0.clone(), None),
        Identity::Message(id) => (address.message_receipt(*id), Bytes::new(), None),
        Identity::Once(name, digest) => {
            // `entities check` needs the method to know the type of the reply.
            let mut reply = reply.to_vec();
            Note::Method.add(&mut reply, &call.method);
            (address.once_receipt(name), join(&[digest, &reply]), Some(ONCE_KEPT_MS))
        }
        Identity::Foreign(id) => (address.foreign_receipt(*id), Bytes::new(), Some(MESSAGES_KEPT_MS)),
    };

    if let Some(kept_ms) = kept_ms {
        changes.insert(rows::at_time(EXPIRY, group.now_ms() + kept_ms, &row), Some(Bytes::new()));
    }
    changes.insert(row, Some(value));
    Ok(())
}
