//! The outbox of a module of items: its jobs are records, and messages for it are commands.

use super::listed::range_of;
use super::prepared::{Applied, Knowledge, Prepared};
use super::{ItemModule, ItemsCommand, ItemsReply, OfItems};
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::module::freshness::Freshness;
use crate::module::item::ItemFields;
use crate::module::item::record::Record;
use crate::module::keyspace::items::ItemsError;
use crate::module::outbox::{Delivering, Delivery, Job, JobCommand, JobName, Outbox};
use crate::module::vnode::Turn;
use crate::wire::blob::Blob;
use crate::wire::codec;

/// The reserved name of the command that claims a job.
pub(super) const CLAIM: &str = "\0claim";

pub(super) const fn outbox<M: ItemModule>() -> Outbox<OfItems<M>> {
    Outbox {
        command,
        item: Record::of_job,
        job_in_reply,
        job_in_item: Record::job,
        data_range: |key| range_of::<M::Item>(key, None),
        deliver: Some(deliver::<M>),
    }
}

fn command<I: ItemFields>(command: JobCommand) -> ItemsCommand<I> {
    match command {
        JobCommand::Get(name) => ItemsCommand::Get(name.stored_key().into()),
        JobCommand::Claim(name, now_ms) => {
            // Names and numbers can always be encoded.
            let body = codec::encode(&(&name, now_ms)).unwrap_or_default();
            ItemsCommand::reserved(CLAIM, name.key(), body)
        }
    }
}

fn job_in_reply<I: ItemFields>(reply: ItemsReply<I>) -> Option<Job> {
    let ItemsReply::Records(records) = reply else { return None };
    records.first()?.job().cloned()
}

impl<M: ItemModule> OfItems<M> {
    pub(super) fn job(&self, name: &JobName) -> Result<Option<Job>, ItemsError> {
        Ok(self.items.get(&name.stored_key())?.and_then(|record| record.job().cloned()))
    }

    pub(super) fn claim(
        &mut self,
        body: &[u8],
        turn: &mut Turn<'_, Self>,
    ) -> Result<ItemsReply<M::Item>, ItemsError> {
        let (name, now_ms): (JobName, u64) = codec::decode(body).map_err(ItemsError::Command)?;
        let Some(claimed) = self.job(&name)?.and_then(|job| job.claimed(now_ms)) else {
            return Ok(ItemsReply::Records(Vec::new()));
        };

        let (after, _) = self.join(Record::of_job(claimed))?;
        turn.replicate(after.clone()).then(|| ItemsReply::Records(vec![after])).ok_or(ItemsError::TooMany)
    }
}

/// A command that a job sends. It is prepared like any other write.
struct CommandDelivery<I: ItemFields> {
    key: Blob,
    prepared: Prepared<I>,
}

fn deliver<M: ItemModule>(
    delivery: Delivery,
    now_ms: u64,
    are_writes_ordered: bool,
) -> Box<dyn Delivering<OfItems<M>>> {
    let key = delivery.action.key.clone();
    Box::new(CommandDelivery { key, prepared: Prepared::of_delivery(delivery, now_ms, are_writes_ordered) })
}

impl<M: ItemModule> Delivering<OfItems<M>> for CommandDelivery<M::Item> {
    fn begin_reads(&mut self, fresh: Freshness) {
        self.prepared.begin_reads(fresh);
    }

    fn earliest(&self) -> HybridTime {
        self.prepared.earliest()
    }

    fn read(&self, stamp: Stamp) -> Result<ItemsCommand<M::Item>, String> {
        self.prepared.read(&self.key, stamp).map_err(|error| error.to_string())
    }

    fn learn(&mut self, reply: ItemsReply<M::Item>) -> bool {
        self.prepared.learn(reply) == Knowledge::Growing
    }

    fn write(&self, stamp: Stamp) -> Result<ItemsCommand<M::Item>, String> {
        self.prepared.write(&self.key, stamp, false).map_err(|error| error.to_string())
    }

    fn result(&self, reply: ItemsReply<M::Item>) -> Result<bool, String> {
        let ItemsReply::Ran(applied) = reply else {
            return Err(format!("the replica runs a release of {} without this command", M::SERVICE));
        };
        match codec::decode(&applied).map_err(|error| error.to_string())? {
            Applied::Done(_) => Ok(true),
            Applied::Stale => Ok(false),
            Applied::Wrong(why) => Err(why),
            Applied::Conflict | Applied::Outdated => Err(ItemsError::Conflict.to_string()),
        }
    }
}
