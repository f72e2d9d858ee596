//! The stored form of recent increments. An update of many counters adds an entry to each of them. Only the first of
//! these is stored as it is. The others join one *packed* entry for each counter and vnode.
//!
//! A packed entry has the dot of its last increment. Between the number of increments and their sum, its data has runs
//! of three numbers: how many increments follow, the distance of each dot to the one before, and the amount of each.
//! Earlier releases pass over the runs, and read it as a sum. The request of an increment is that of the entry with the
//! same dot that is stored as it is.

use super::{Entry, SUMMED, counted, take_number};
use crate::context::write_number;
use crate::datatype::FieldType;
use ringwork_core::ids::Dot;
use std::borrow::Cow;
use std::collections::BTreeMap;

const COUNT_BYTES: usize = 8;
const SUM_BYTES: usize = 16;
/// The most increments in a packed entry. It bounds the memory for reading one.
const PACKED_MAX: usize = 128;

impl Entry<'_> {
    fn is_counter(&self) -> bool {
        self.path.last() == Some(&(FieldType::Counter as u8))
    }

    fn is_increment(&self) -> bool {
        self.is_counter() && self.write != SUMMED
    }

    fn is_packed(&self) -> bool {
        self.is_counter() && self.data.len() > COUNT_BYTES + SUM_BYTES
    }
}

/// The stored form of sorted entries.
pub(super) fn pack<'s, 'a>(entries: &'s [Entry<'a>]) -> Cow<'s, [Entry<'a>]> {
    if !entries.iter().any(Entry::is_increment) {
        return Cow::Borrowed(entries);
    }

    let (mut stored, mut requests) = (Vec::new(), BTreeMap::new());
    for field in entries.chunk_by(|one, next| one.path == next.path) {
        // Earlier releases need the name of a request that two vnodes have done.
        let mut writes: Vec<u64> = field.iter().filter(|of| of.is_increment()).map(|of| of.write).collect();
        writes.sort_unstable();
        let is_single =
            |write| writes.get(writes.partition_point(|other| *other < write) + 1) != Some(&write);

        let (packable, plain): (Vec<_>, Vec<_>) = field.iter().partition(|entry| {
            entry.is_increment()
                && requests.insert(entry.dot, entry.write).is_some()
                && is_single(entry.write)
        });
        let (first, of_vnodes) =
            (stored.len(), packable.chunk_by(|one, next| one.dot.actor == next.dot.actor));
        stored.extend(plain.into_iter().cloned());
        stored.extend(of_vnodes.flat_map(|increments| increments.chunks(PACKED_MAX)).map(packed));
        stored[first..].sort();
    }
    Cow::Owned(stored)
}

fn packed<'a>(increments: &[&Entry<'a>]) -> Entry<'a> {
    if let [only] = increments {
        return (*only).clone();
    }

    let mut before = 0;
    let step = |entry: &&Entry<'_>| {
        (entry.dot.counter - std::mem::replace(&mut before, entry.dot.counter), entry.amount() as i64)
    };
    let steps: Vec<(u64, i64)> = increments.iter().map(step).collect();

    let mut data = (increments.len() as u64).to_be_bytes().to_vec();
    for run in steps.chunk_by(PartialEq::eq) {
        // The sign goes into the lowest bit, so that small negative amounts are short, too.
        let (distance, amount) = run[0];
        let numbers = [run.len() as u64, distance, (amount << 1 ^ amount >> 63).cast_unsigned()];
        numbers.into_iter().for_each(|number| write_number(number, &mut data));
    }
    data.extend(increments.iter().map(|entry| entry.amount()).sum::<i128>().to_be_bytes());
    Entry { write: SUMMED, data: data.into(), ..*increments[increments.len() - 1] }
}

/// The reverse of [`pack`]; `None` if a packed entry is damaged.
pub(super) fn unpack(stored: Vec<Entry<'_>>) -> Option<Vec<Entry<'_>>> {
    if !stored.iter().any(Entry::is_packed) {
        return Some(stored);
    }

    let requests: BTreeMap<Dot, u64> =
        stored.iter().filter(|of| of.is_increment()).map(|of| (of.dot, of.write)).collect();
    let (packed, mut entries): (Vec<_>, Vec<_>) = stored.into_iter().partition(Entry::is_packed);
    for Entry { path, dot, data, .. } in packed {
        let (mut runs, mut dot) = (&data[COUNT_BYTES..data.len() - SUM_BYTES], Dot { counter: 0, ..dot });
        let mut room = PACKED_MAX as u64;
        while !runs.is_empty() {
            let (count, distance, amount) =
                (take_number(&mut runs)?, take_number(&mut runs)?, take_number(&mut runs)?);
            let amount = (amount >> 1).cast_signed() ^ -(amount & 1).cast_signed();
            room = room.checked_sub(count)?;

            for _ in 0..count {
                dot.counter = dot.counter.checked_add(distance)?;
                // An earlier release may have dropped the entry that named the request.
                let write = requests.get(&dot).copied().unwrap_or(SUMMED);
                entries.push(Entry { path, dot, write, data: counted(1, amount.into()) });
            }
        }
    }
    entries.sort();
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringwork_core::ids::ActorId;

    const PATHS: [&[u8]; 3] = [b"a\0\0\x01", b"b\0\0\x01", b"c\0\0\x01"];

    fn increment(((path, actor, counter), amount): ((usize, u64, u64), i64)) -> Entry<'static> {
        let dot = Dot { actor: ActorId(actor), counter };
        Entry { path: PATHS[path], dot, write: actor * 15 + counter, data: counted(1, amount.into()) }
    }

    proptest! {
        #[test]
        fn packing_loses_nothing(
            all in prop::collection::btree_map((0..3usize, 0..2u64, 1..20u64), prop_oneof![-1..2i64, any::<i64>()], 0..90),
        ) {
            let entries: Vec<_> = all.into_iter().map(increment).collect();
            let (stored, sum) = (pack(&entries).into_owned(), |of: &[Entry<'_>]| of.iter().map(Entry::amount).sum::<i128>());
            prop_assert_eq!(sum(&stored), sum(&entries), "what earlier releases read");
            prop_assert_eq!(unpack(stored), Some(entries));
        }
    }

    #[test]
    fn many_increments_take_several_entries() {
        let entries: Vec<_> =
            (0..600).map(|number| increment(((number / 300, 0, number as u64 % 300 + 1), 1))).collect();
        let stored = pack(&entries).into_owned();
        assert_eq!(stored.len(), 303);
        assert_eq!(
            stored[302].data[COUNT_BYTES..][..7],
            [1, 0x81, 2, 2, 43, 1, 2],
            "the bytes must not change"
        );
        assert_eq!(unpack(stored), Some(entries));
    }
}
