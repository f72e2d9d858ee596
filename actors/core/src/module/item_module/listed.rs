//! Reading several items: those of one key from its replicas, and those of all keys from all vnodes.

use super::{ItemModule, ItemsReply, OfItems};
use crate::module::item::record::Record;
use crate::module::item::{ItemFields, prefix_of};
use crate::module::keyspace::Snapshot;
use crate::module::keyspace::items::{Items, ItemsError};
use crate::module::question::{ItemRow, Question, Seen};
use crate::module::store::{Direction, Flow, KeyRange};
use crate::module::vnode::{After, Item, Outcome, Resolution, Turn};
use crate::wire::Wire;
use crate::wire::blob::Blob;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The reserved name of the command that lists from the last item back.
pub(super) const LAST: &str = "\0last";
/// Items in one answer at most.
pub(super) const LISTED_MAX: u32 = 1000;
/// Their size at most, except for the last one.
const LISTED_BYTES_MAX: usize = 1024 * 1024;

/// Lists the items of a module over the whole cluster, without those that are removed or have expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LiveItems {
    /// The time by which they are judged, in milliseconds since 1970.
    pub now_ms: u64,
}

impl Wire for LiveItems {}

impl<M: ItemModule> Question<OfItems<M>> for LiveItems {
    type Row = ItemRow<M::Item>;

    fn cover(
        &self,
        snapshot: &Snapshot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, Self::Row>) -> Flow,
    ) -> Result<(), ItemsError> {
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(Bytes::copy_from_slice(after)));
        let range = KeyRange { start, end: Bound::Unbounded };
        Items::fold(snapshot, &range, &mut |record: Record<M::Item>| {
            let key = record.key();
            let routing_key = record.routing_key().to_vec();
            match record.at(self.now_ms) {
                Some(item) => visit(Seen::Row { routing_key: &routing_key, row: ItemRow::of(item) }),
                None => visit(Seen::Nothing { key: &key }),
            }
        })
    }
}

/// Where the items of a routing key are stored: those after the stored key `after`.
pub(super) fn range_of<I: ItemFields>(key: &[u8], after: Option<Blob>) -> KeyRange {
    let has_ids = size_of::<I::Id>() > 0;
    let first = if has_ids { prefix_of(key) } else { key.to_vec() };
    // The prefix ends with a zero, and nothing sorts between it and the same with a one.
    let mut end = first.clone();
    if let Some(last) = end.last_mut().filter(|_| has_ids) {
        *last = 1;
    }
    let end = if has_ids { Bound::Excluded(end.into()) } else { Bound::Included(end.into()) };
    let after = after.filter(|after| **after >= *first);
    KeyRange { start: after.map_or(Bound::Included(first.into()), |after| Bound::Excluded(after.0)), end }
}

/// The items of a routing key that follow the stored key `from` in a direction, read on the worker pool.
pub(super) fn list<M: ItemModule>(
    key: Blob,
    from: Option<Blob>,
    direction: Direction,
    most: u32,
    only_free: bool,
    turn: &Turn<'_, OfItems<M>>,
) -> Outcome<OfItems<M>> {
    let now_ms = turn.now_ms();
    let horizon = turn.horizon();
    let range = match (from, direction) {
        (Some(before), Direction::Descending) => {
            let all = range_of::<M::Item>(&key, None);
            if all.contains(&before) { KeyRange { end: Bound::Excluded(before.0), ..all } } else { all }
        }
        (after, _) => range_of::<M::Item>(&key, after),
    };

    Outcome::Offload(Box::new(move |snapshot| {
        let mut records = Vec::new();
        let mut bytes = 0;
        Items::fold_in(snapshot, &range, direction, &mut |record: Record<M::Item>| {
            let is_listed = if only_free { record.is_free(now_ms) } else { !record.is_over(horizon) };
            if is_listed {
                bytes += record.bytes_about();
                records.push(record);
            }
            let is_full = records.len() >= most.min(LISTED_MAX) as usize || bytes > LISTED_BYTES_MAX;
            if is_full { Flow::Break(()) } else { Flow::Continue(()) }
        })?;
        Ok(After::Reply(ItemsReply::Records(records)))
    }))
}

/// Joins the replicas' pages, and lists the records that each replica lacks. The result ends where the first full page
/// ends, because that replica's later records are unknown.
pub(super) fn resolve<M: ItemModule>(
    most: usize,
    direction: Direction,
    replies: &[ItemsReply<M::Item>],
) -> Option<Resolution<OfItems<M>>> {
    let mut pages = Vec::new();
    for reply in replies {
        let ItemsReply::Records(records) = reply else {
            return replies.first().map(|reply| Resolution { reply: reply.clone(), repairs: Vec::new() });
        };
        pages.push(records.iter().map(|record| (record.key(), record)).collect::<BTreeMap<_, _>>());
    }

    let is_full = |page: &&BTreeMap<Vec<u8>, &Record<M::Item>>| {
        let bytes: usize = page.values().map(|record| record.bytes_about()).sum();
        page.len() >= most.min(LISTED_MAX as usize) || bytes > LISTED_BYTES_MAX
    };
    let full = pages.iter().filter(is_full);
    let end = match direction {
        Direction::Ascending => full.filter_map(|page| page.keys().next_back()).min(),
        Direction::Descending => full.filter_map(|page| page.keys().next()).max(),
    };

    let mut joined: BTreeMap<Vec<u8>, Record<M::Item>> = BTreeMap::new();
    for (key, record) in pages.iter().flatten() {
        if end.is_some_and(|end| if direction == Direction::Ascending { key > end } else { key < end }) {
            continue;
        }
        let record = (*record).clone();
        let record = match joined.remove(key) {
            Some(before) => before.join(record),
            None => record,
        };
        joined.insert(key.clone(), record);
    }

    let mut repairs = Vec::new();
    for (replica, page) in pages.iter().enumerate() {
        let lacks = |(key, record): &(&Vec<u8>, &Record<M::Item>)| page.get(*key) != Some(record);
        repairs.extend(joined.iter().filter(lacks).map(|(_, record)| (replica, record.clone())));
    }
    Some(Resolution { reply: ItemsReply::Records(joined.into_values().collect()), repairs })
}
