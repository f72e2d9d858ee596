//! Recognizes repeated calls and messages, and removes receipts and events when their time is over.

use super::Leader;
use super::pending::Pending;
use crate::call::inner_calls::Head;
use crate::call::protocol::{Call, Fault, Identity};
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
    pub(super) sweep_at: Moment,
}

impl Receipts {
    pub(super) fn read(pending: &mut Pending, now: Moment) -> Result<Self, StoreError> {
        let mut horizons = BTreeMap::new();
        for kind in [CALL_RECEIPT, MESSAGE_RECEIPT, EXPIRY] {
            let horizon = pending.get(&[HORIZON, kind])?.unwrap_or_else(|| join(&[&[kind]]));
            let last = pending.stored.last_key(&rows::between(horizon.clone(), join(&[&[kind + 1]])))?;
            last.inspect(|last| pending.expiring.add_unlisted(last));
            horizons.insert(kind, horizon);
        }
        Ok(Self { horizons, since: now, sweep_at: now })
    }

    pub(super) fn begin_grace(&mut self, now: Moment) {
        self.since = now;
    }

    pub(super) fn raise_horizon(&mut self, kind: u8, row: &Bytes, changes: &mut Changes) {
        let horizon = self.horizons.entry(kind).or_default();
        if *horizon < *row {
            *horizon = row.clone();
            // That of expiries only saves scanning removed rows.
            changes.extend((kind != EXPIRY).then(|| (join(&[&[HORIZON, kind]]), Some(row.clone()))));
        }
    }
}

impl Leader {
    /// For a call of the leader itself. It runs also if the clock of an earlier leader was ahead.
    pub(super) fn fresh_call_id(&self) -> CallId {
        let horizon = rows::id_of(&self.receipts.horizons[&CALL_RECEIPT]).unwrap_or_default();
        CallId::of(self.local.node.stamp_above(horizon.time()))
    }

    /// The reply, if the call has run already.
    pub(super) fn receipt(&self, call: &Call) -> Result<Option<Blob>, Fault> {
        let address = &call.address;
        let row = match &call.identity {
            Identity::Read => return Ok(None),
            Identity::Timer(job) => return Ok((!self.has_job(address, job)?).then(Blob::default)),
            Identity::Foreign(id) => return Ok(self.pending.get(&address.foreign_receipt(*id))?.map(Blob)),
            Identity::Once(name, digest) => {
                let Some(receipt) = self.pending.get(&address.once_receipt(name))? else { return Ok(None) };
                return Ok(Some(receipt.strip_prefix(digest).ok_or(EntityError::Conflict)?.into()));
            }
            Identity::Awaited(_, Some(run)) if !self.has_job_in(&address.message(*run), *run)? => {
                return Ok(Some(Blob::default()));
            }
            Identity::Call(id) => rows::call_receipt(*id),
            Identity::Message(id) | Identity::Awaited(id, _) => address.message_receipt(*id),
        };

        let horizon = &self.receipts.horizons[&row[0]];
        if row[0] == CALL_RECEIPT && row > *horizon && !self.pending.expiring.may_have(&row) {
            return Ok(None);
        }
        match self.pending.get(&row)? {
            None if row <= *horizon && !planted(Mutant::RunForgottenCall) => {
                Err(Fault::ReceiptExpired(rows::id_of(horizon).unwrap_or_default()))
            }
            receipt => Ok(receipt.map(Blob)),
        }
    }

    pub(super) fn add_receipt(
        &self,
        call: &Call,
        reply: &Blob,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let address = &call.address;
        let (row, value, kept_ms) = match &call.identity {
            Identity::Timer(job) if !planted(Mutant::RemoveTimerSeparately) => {
                return self.remove_job(address.job(job), changes);
            }
            Identity::Read | Identity::Timer(_) => return Ok(()),
            // Nobody repeats a step of a migration under the same id.
            Identity::Call(_) if call.method == crate::call::method::MIGRATE => return Ok(()),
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
            changes.insert(rows::at_time(EXPIRY, self.now_ms() + kept_ms, &row), Some(Bytes::new()));
        }
        changes.insert(row, Some(value));
        Ok(())
    }

    /// It writes nothing unless something has expired.
    pub(super) fn sweep(&mut self, now: Moment) -> Result<(), EntityError> {
        if now < self.receipts.sweep_at {
            return Ok(());
        }
        let calls_kept = Duration::from_secs(knobs::bound("seconds of a receipt", CALLS_KEPT_SECONDS) as u64);
        self.receipts.sweep_at = now + SWEEP_EVERY.min(calls_kept);

        let now_ms = self.confirmed_ms();
        let id_before = |kept_ms| HybridTime::at_ms(now_ms.saturating_sub(kept_ms)).0;
        let messages_end =
            if now >= self.receipts.since + MESSAGE_GRACE { id_before(MESSAGES_KEPT_MS) } else { 0 };
        let calls_end = id_before(calls_kept.as_millis() as u64);

        for (kind, end) in [(CALL_RECEIPT, calls_end), (MESSAGE_RECEIPT, messages_end), (EXPIRY, now_ms)] {
            let (horizon, end) = (&self.receipts.horizons[&kind], rows::at_time(kind, end, &[]));
            let due = match self.pending.expiring.take(horizon, &end, SWEPT_AT_A_TIME_MAX) {
                Some(listed) => listed,
                None => self
                    .pending
                    .stored
                    .keys(&rows::between(join(&[horizon, &[0]]), end), SWEPT_AT_A_TIME_MAX)?,
            };

            let mut changes = Changes::new();
            let mut last = None;
            for row in due {
                if kind == EXPIRY {
                    self.expire(&row, &mut changes)?;
                }
                changes.insert(last.insert(row).clone(), None);
                if changes.len() >= SWEPT_AT_A_TIME_MAX {
                    self.receipts.sweep_at = now + SWEEP_EVERY / 1000;
                    break;
                }
            }
            last.inspect(|row| self.receipts.raise_horizon(kind, row, &mut changes));
            self.pending.write(changes);
        }

        // Each run has two rows.
        if self.sweep_ended_runs(SWEPT_AT_A_TIME_MAX / 2)? {
            self.receipts.sweep_at = now + SWEEP_EVERY / 1000;
        }
        Ok(())
    }

    /// Whether a job may still come that needs this row.
    fn is_still_needed(&self, address: &Address, row: &[u8]) -> Result<bool, EntityError> {
        let is_in_grace = self.now() < self.receipts.since + MESSAGE_GRACE;
        if !address.is_of_inner_calls(row) {
            return Ok(is_in_grace && address.is_foreign_receipt(row));
        }

        let head: Option<Head> =
            self.pending.get(row)?.as_deref().map(crate::store::disk::parse).transpose()?;
        let timer = head.and_then(|head| head.timer);
        Ok(is_in_grace || timer.map_or(Ok(false), |(row, id)| self.has_job_in(&row, id))?)
    }

    fn expire(&self, expiry: &[u8], changes: &mut Changes) -> Result<(), EntityError> {
        let (Some((_, row)), Some(address)) = (rows::timed(expiry), Address::of_row(expiry)) else {
            return Ok(());
        };
        if row.first() == Some(&rows::NEWEST_EVENT) {
            let through = self.pending.stored.read(expiry)?;
            changes.extend(super::events::kept(through.unwrap_or(0)).map(|id| (address.event(id), None)));

            let mark = address.event(super::events::DELETED_THROUGH);
            changes.extend((self.pending.read(&mark)? == through).then_some((mark, None)));
        } else if row.first() == Some(&rows::GARBAGE) {
            // A repair has staged this collection, and may have been interrupted.
            changes.extend(
                (!self.is_listed(&address, row)?).then(|| (Bytes::copy_from_slice(row), Some(Bytes::new()))),
            );
        } else if self.is_still_needed(&address, row)? {
            let later_ms = self.now_ms() + MESSAGE_GRACE.as_millis() as u64;
            changes.insert(rows::at_time(EXPIRY, later_ms, row), Some(Bytes::new()));
        } else if address.is_of_inner_calls(row) {
            let record = self.pending.candidates(&KeyRange::prefix(row), usize::MAX)?;
            changes.extend(record.into_iter().map(|row| (row, None)));
        } else {
            changes.insert(Bytes::copy_from_slice(row), None);
        }
        Ok(())
    }
}
