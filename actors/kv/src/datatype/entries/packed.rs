//! The stored form of the counters in a map. All entries that one vnode has added to a counter become one *packed*
//! entry with the dot of the last. Earlier releases read and join it as a sum, because its data begins with the sum of
//! their versions and ends with that of their amounts.
//!
//! Between these are runs. Each has its kind, the distance of a dot to the one before, and:
//!
//! | kind | stands for | then |
//! |---|---|---|
//! | 0 | a sum | the data of its entry |
//! | 1 | an increment | its amount, and its request (8 bytes) |
//! | 2 and more | one less than that many equal increments, whose requests another counter has | the amount |

use super::{Entry, SUMMED, counted, take_fixed, take_number};
use crate::context::write_number;
use crate::datatype::FieldType;
use ringwork_core::ids::Dot;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

const COUNT_BYTES: usize = 8;
const SUM_BYTES: usize = 16;
const SUM: u64 = 0;
const NAMED: u64 = 1;
/// More entries than this are stored as they are. It bounds the memory for reading a packed one.
const PACKED_MAX: usize = 128;

impl Entry<'_> {
    pub(super) fn is_counter(&self) -> bool {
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

    let (mut stored, mut named) = (Vec::new(), BTreeSet::new());
    for field in entries.chunk_by(|one, next| one.path == next.path) {
        // Earlier releases need the name of a request that two vnodes have done.
        let mut writes: Vec<u64> = field.iter().filter(|of| of.is_increment()).map(|of| of.write).collect();
        writes.sort_unstable();
        let is_packable = field[0].is_counter() && writes.is_sorted_by(|one, next| one < next);

        for of_vnode in field.chunk_by(|one, next| one.dot.actor == next.dot.actor) {
            if is_packable && (2..=PACKED_MAX).contains(&of_vnode.len()) {
                stored.push(packed(of_vnode, &mut named));
            } else {
                stored.extend_from_slice(of_vnode);
            }
        }
    }
    Cow::Owned(stored)
}

/// `named` has the dots whose requests are in an earlier packed entry.
fn packed<'a>(entries: &[Entry<'a>], named: &mut BTreeSet<Dot>) -> Entry<'a> {
    // Each entry with the distance of its dot, and with whether its request is known.
    let (mut steps, mut before) = (Vec::new(), 0);
    for entry in entries {
        steps.push((entry, entry.dot.counter - before, entry.is_increment() && !named.insert(entry.dot)));
        before = entry.dot.counter;
    }

    let mut data = entries.iter().map(Entry::number).fold(0, u64::saturating_add).to_be_bytes().to_vec();
    for run in steps.chunk_by(|one, next| one.2 && next.2 && (one.1, &one.0.data) == (next.1, &next.0.data)) {
        let (entry, distance, is_known) = run[0];
        // The sign goes into the lowest bit, so that small negative amounts are short, too.
        let amount = entry.amount() as i64;
        let amount = (amount << 1 ^ amount >> 63).cast_unsigned();

        let (numbers, bytes): (&[u64], &[u8]) = match () {
            () if is_known => (&[NAMED + run.len() as u64, distance, amount], &[]),
            () if entry.is_increment() => (&[NAMED, distance, amount], &entry.write.to_be_bytes()),
            () => (&[SUM, distance], &entry.data),
        };
        numbers.iter().for_each(|number| write_number(*number, &mut data));
        data.extend(bytes);
    }
    data.extend(entries.iter().map(Entry::amount).fold(0, i128::saturating_add).to_be_bytes());
    Entry { write: SUMMED, data: data.into(), ..entries[entries.len() - 1] }
}

/// The reverse of [`pack`]; `None` if a packed entry is damaged.
pub(super) fn unpack(stored: Vec<Entry<'_>>) -> Option<Vec<Entry<'_>>> {
    if !stored.iter().any(Entry::is_packed) {
        return Some(stored);
    }

    let (mut entries, mut requests) = (Vec::new(), BTreeMap::new());
    for entry in stored {
        if entry.is_packed() {
            entries.append(&mut unpacked(&entry, &mut requests)?);
        } else {
            entries.push(entry);
        }
    }
    entries.sort();
    Some(entries)
}

fn unpacked<'a>(packed: &Entry<'a>, requests: &mut BTreeMap<Dot, u64>) -> Option<Vec<Entry<'a>>> {
    let mut runs = &packed.data[COUNT_BYTES..packed.data.len() - SUM_BYTES];
    let (mut entries, mut dot) = (Vec::new(), Dot { counter: 0, ..packed.dot });
    while !runs.is_empty() {
        let (kind, distance) = (take_number(&mut runs)?, take_number(&mut runs)?);
        let data = if kind == SUM {
            runs.split_off(..COUNT_BYTES + SUM_BYTES)?.to_vec().into()
        } else {
            let amount = take_number(&mut runs)?;
            counted(1, ((amount >> 1).cast_signed() ^ -(amount & 1).cast_signed()).into())
        };

        for _ in 0..kind.saturating_sub(NAMED).max(1) {
            dot.counter = dot.counter.checked_add(distance).filter(|_| entries.len() < PACKED_MAX)?;
            if kind == NAMED {
                requests.insert(dot, take_fixed(&mut runs)?);
            }
            // An earlier release may have dropped the entry that had the request.
            let write = requests.get(&dot).copied().filter(|_| kind != SUM).unwrap_or(SUMMED);
            entries.push(Entry { path: packed.path, dot, write, data: data.clone() });
        }
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;
    use ringwork_core::ids::ReplicaId;

    const PATHS: [&[u8]; 3] = [b"a\0\0\x01", b"b\0\0\x01", b"c\0\0\x01"];

    fn increment(((path, replica_id, counter), amount): ((usize, u64, u64), i64)) -> Entry<'static> {
        let dot = Dot { actor: ReplicaId(replica_id), counter };
        Entry {
            path: PATHS[path],
            dot,
            write: (replica_id * 18 + counter) % 37,
            data: counted(1, amount.into()),
        }
    }

    proptest! {
        #[test]
        fn packing_loses_nothing(
            all in btree_map((0..3usize, 0..2u64, 1..20u64), prop_oneof![-1..2i64, any::<i64>()], 0..90),
        ) {
            let entries: Vec<_> = all.into_iter().map(increment).collect();
            let sum = |of: &[Entry<'_>]| of.iter().map(Entry::amount).sum::<i128>();
            let stored = pack(&entries).into_owned();
            prop_assert_eq!(sum(&stored), sum(&entries), "what earlier releases read");
            prop_assert_eq!(unpack(stored), Some(entries));
        }
    }

    /// Two counters after this many increments each, of which the last 32 are not summed up.
    fn counters(last: u64) -> Vec<Entry<'static>> {
        let of = |path| {
            let entry = move |counter| Entry { write: counter, ..increment(((path, 0, counter), 1)) };
            let sum =
                Entry { write: SUMMED, data: counted(last - 32, (last - 32).into()), ..entry(last - 32) };
            [sum].into_iter().chain((last - 31..=last).map(entry))
        };
        (0..2).flat_map(of).collect()
    }

    #[test]
    fn earlier_releases_join_packed_entries() {
        // They do not unpack.
        let state = |(last, is_packed)| super::super::Entries {
            entries: if is_packed { pack(&counters(last)).into_owned() } else { counters(last) },
            context: [Dot { actor: ReplicaId(0), counter: last }].into_iter().collect(),
            ..Default::default()
        };
        for other in
            [(60, false), (131, false), (132, false), (133, false), (200, false), (131, true), (133, true)]
        {
            let sum: i128 = state((132, true)).join(&state(other)).entries.iter().map(Entry::amount).sum();
            assert_eq!(sum, 2 * i128::from(other.0.max(132)), "{other:?}");
        }
    }

    #[test]
    fn the_bytes_do_not_change() {
        let (sum, all) = (counted(8, 8), counted(40, 40));
        let stored = pack(&counters(40)).into_owned();
        assert_eq!(stored[0].data[34..45], [1, 1, 2, 0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!(stored[1].data, [&all[..8], &[0, 8], &sum, &[33, 1, 2], &all[8..]].concat());
    }

    #[test]
    fn too_many_entries_stay_as_they_are() {
        let entry = |counter| Entry { write: counter, ..increment(((0, 0, counter), 1)) };
        let entries: Vec<_> = (1..=PACKED_MAX as u64 + 1).map(entry).collect();
        assert_eq!(pack(&entries), entries);
        assert_eq!(unpack(pack(&entries[1..]).into_owned()).unwrap(), entries[1..]);
    }
}
