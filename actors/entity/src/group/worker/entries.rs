//! Reads committed entries for an archive. Any replica can, because a new leader may lack those before its copy.

use super::GroupWorker;
use crate::call::wire::protocol::{Fault, LogPage, ReplyTo};
use crate::call::wire::requests::{Question, ReadEntries};
use crate::error::EntityError;
use crate::group::leader::EntryRows;
use crate::raft::message::Entry;
use crate::store::archive::{LogPlace, leads_to};
use crate::store::disk::{GroupId, Table, entry_key, parse};
use crate::store::item::Item;
use crate::store::rows::{CUT, between, is_backed_up};
use ringwork_cluster::backup::rows;
use ringwork_core::knobs;
use ringwork_core::wire::codec;
use std::collections::BTreeMap;

const PAGE_KIB: usize = 512;

fn read_page(
    logs: &Table,
    group: GroupId,
    after: LogPlace,
    through: u64,
) -> Result<Option<LogPage>, EntityError> {
    let range = between(entry_key(group, after.index + 1), entry_key(group, through + 1));
    let (mut last, mut cuts) = (after, BTreeMap::<u64, Vec<u8>>::new());

    for (key, entry) in logs.page(&range, knobs::bound("KiB of a page of a log", PAGE_KIB) * 1024)?.rows {
        last.index += 1;
        let changes: EntryRows = match parse(&entry)? {
            _ if key.0 != entry_key(group, last.index) => return Ok(None),
            Entry::Rows(changes) => codec::decode(&changes)?,
            Entry::Config(_) => continue,
            Entry::Term(term) => {
                last.term = term;
                continue;
            }
        };

        let raised =
            changes.iter().find(|(row, _)| **row == *CUT).and_then(|(_, cut)| cut.as_ref()?.first_chunk());
        last.cut = raised.map_or(last.cut, |cut| u64::from_be_bytes(*cut));
        for (row, value) in changes.into_iter().filter(|(row, _)| is_backed_up(row)) {
            let item = value.map(|value| Item(row.clone(), value).encode()).transpose()?;
            rows::put(cuts.entry(last.cut).or_default(), &row, &item.unwrap_or_default());
        }
    }
    Ok((last != after)
        .then(|| LogPage { cuts: cuts.into_iter().map(|(cut, rows)| (cut, rows.into())).collect(), last }))
}

impl GroupWorker {
    pub(super) fn serve_entries(&self, group: GroupId, after: LogPlace, through: u64, reply: ReplyTo) {
        let replica = self
            .groups
            .get(&group)
            .and_then(|it| it.replica.as_ref())
            .filter(|it| it.contains(after.into()) && leads_to(after, it.term()));
        let Some((replica, (_, logs))) = replica.zip(self.local.creation.get()) else {
            return reply.send(ReadEntries::answer(&None));
        };

        let (logs, through) =
            (logs.clone(), replica.applied().map_or(0, |(applied, _)| applied.index).min(through));
        if through <= after.index {
            return reply.send(Err(Fault::Busy));
        }
        let read = move || ReadEntries::answer(&read_page(&logs, group, after, through)?);
        let _ = self.local.node.spawner.on_pool(move || reply.send(read()));
    }
}
