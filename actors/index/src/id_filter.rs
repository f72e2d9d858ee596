//! Which documents the index may have already: a Bloom filter of their ids. Looking for an earlier version of every new
//! document would cost more than adding it.

use siphasher::sip::SipHasher13;

/// With this many bits for each id, one in a few hundred new ids is taken for a known one.
const BITS_PER_ID: usize = 16;
const PROBES: u64 = 6;
const IDS_MIN: usize = 16 * 1024;

/// A Bloom filter of the ids in an index.
pub(crate) struct KnownIds {
    bits: Vec<u64>,
    /// The number of ids for which there is room.
    room: usize,
    count: usize,
}

impl KnownIds {
    /// For this many ids, and as many more.
    pub(crate) fn with_room_for(ids: usize) -> Self {
        let room = (2 * ids).max(IDS_MIN);
        Self { bits: vec![0; room * BITS_PER_ID / 64], room, count: 0 }
    }

    /// A number for an id, the same on all nodes and in every release: cursors have it.
    pub(crate) fn number_of(id: &str) -> i64 {
        SipHasher13::new().hash(id.as_bytes()).cast_signed()
    }

    /// Adds an id. Returns whether it may have been there.
    pub(crate) fn insert(&mut self, id: &[u8]) -> bool {
        let hash = SipHasher13::new().hash(id);
        let (first, step) = (hash & 0xffff_ffff, hash >> 32 | 1);
        let bits = self.bits.len() as u64 * 64;
        let mut was_there = true;
        for probe in 0..PROBES {
            let bit = first.wrapping_mul(0x9e37_79b9).wrapping_add(probe * step) % bits;
            let word = &mut self.bits[(bit / 64) as usize];
            was_there &= *word >> (bit % 64) & 1 == 1;
            *word |= 1 << (bit % 64);
        }
        self.count += usize::from(!was_there);
        was_there
    }

    /// Whether it should be made again, larger.
    pub(crate) fn is_full(&self) -> bool {
        self.count > self.room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_known_id_is_taken_for_a_new_one_and_few_the_other_way_round() {
        let mut known = KnownIds::with_room_for(0);
        let id = |number: u32| format!("books/1f/{number}").into_bytes();
        let wrong = (0..IDS_MIN as u32).filter(|number| known.insert(&id(*number))).count();
        assert!(wrong < IDS_MIN / 100, "{wrong}");
        assert!((0..IDS_MIN as u32).all(|number| known.insert(&id(number))));
        assert!(!known.is_full());
        let more = (0..IDS_MIN as u32).filter(|number| !known.insert(&id(number + 1_000_000)));
        assert!(more.count() > IDS_MIN / 2 && known.is_full());
    }
}
