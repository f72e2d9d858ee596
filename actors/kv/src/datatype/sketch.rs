//! The state of a HyperLogLog, and its estimate. The hash and the bytes are stored, so they must not change.
//!
//! The first bits of a member's hash select a register, which keeps the highest position of the first 1 in the other
//! bits. The bytes are the layout, the precision, the time of the last delete (8 bytes), and all registers (layout 1),
//! or number (2 bytes) and value of those that are not 0 (layout 2).
//!
//! Members cannot be taken out of a sketch. So a delete covers all siblings whose last update is older than it.

use super::history::is_rolled_back;
use crate::content::Content;
use crate::object::Object;
use crate::props::Datatype;
use ringwork_core::clock::hybrid::HybridTime;
use siphasher::sip::SipHasher13;
use std::ops::RangeInclusive;

const DENSE: u8 = 1;
const SPARSE: u8 = 2;
const PRECISIONS: RangeInclusive<u8> = 4..=16;

/// The hash of a member.
pub(super) fn hash(member: &[u8]) -> u64 {
    SipHasher13::new_with_keys(5, 0).hash(member)
}

/// The time of the latest tombstone, also if it is buried.
fn last_delete(object: &Object) -> HybridTime {
    let tombstones = object.siblings().filter(|sibling| sibling.content.deleted);
    let last = tombstones.map(|sibling| sibling.content.modified).max();
    if object.is_dead() { object.latest() } else { last.unwrap_or_default() }
}

/// The registers of a HyperLogLog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sketch {
    precision: u8,
    deleted: HybridTime,
    registers: Vec<u8>,
}

impl Sketch {
    fn new(precision: u8) -> Self {
        let precision = precision.clamp(*PRECISIONS.start(), *PRECISIONS.end());
        Self { precision, deleted: HybridTime::default(), registers: vec![0; 1 << precision] }
    }

    /// The highest value of a register.
    fn rank_max(&self) -> u8 {
        65 - self.precision
    }

    /// Joins the siblings that no delete covers, if there are any. The outer `None` means that one is something else.
    pub(super) fn of(object: &Object) -> Option<Option<Self>> {
        let values = object.siblings().map(|sibling| sibling.content).filter(|content| !content.deleted);
        let values = values.filter(|content| !is_rolled_back(content, object));
        let sketches = values.map(|content| Some((content.modified, Self::of_content(content)?)));
        let sketches: Vec<_> = sketches.collect::<Option<_>>()?;

        // An imported sketch may come from a cluster whose clocks are ahead.
        let deletes = sketches.iter().filter(|(updated, of)| of.deleted < *updated).map(|(_, of)| of.deleted);
        let deleted = deletes.fold(last_delete(object), Ord::max);
        let later = sketches.into_iter().filter(|(updated, _)| *updated >= deleted);
        Some(later.map(|(_, sketch)| Self { deleted, ..sketch }).reduce(Self::join))
    }

    /// Notes the deletes of the object whose values it replaces.
    pub(super) fn after_deletes_of(self, object: &Object) -> Self {
        Self { deleted: self.deleted.max(last_delete(object)), ..self }
    }

    pub(super) fn was_deleted_after(&self, saved: &Self) -> bool {
        self.deleted > saved.deleted
    }

    pub(super) fn has_registers_of(&self, other: &Self) -> bool {
        self.registers == other.registers
    }

    pub(super) fn of_content(content: &Content) -> Option<Self> {
        let ([layout, precision], rest) = content.value.split_first_chunk()?;
        if content.content_type != Datatype::HyperLogLog.content_type() || !PRECISIONS.contains(precision) {
            return None;
        }

        let (deleted, rest) = rest.split_first_chunk()?;
        let mut sketch = Self { deleted: HybridTime(u64::from_be_bytes(*deleted)), ..Self::new(*precision) };
        match (*layout, rest.as_chunks()) {
            (DENSE, _) if rest.len() == sketch.registers.len() => sketch.registers.copy_from_slice(rest),
            (SPARSE, (registers, [])) => {
                for [high, low, rank] in registers {
                    *sketch.registers.get_mut(usize::from(u16::from_be_bytes([*high, *low])))? = *rank;
                }
            }
            _ => return None,
        }
        sketch.registers.iter().all(|rank| *rank <= sketch.rank_max()).then_some(sketch)
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let used = || (0..=u16::MAX).zip(&self.registers).filter(|(_, rank)| **rank > 0);
        let header = |layout| [layout, self.precision].into_iter().chain(self.deleted.0.to_be_bytes());
        if 3 * used().count() >= self.registers.len() {
            return header(DENSE).chain(self.registers.iter().copied()).collect();
        }
        let registers = used().flat_map(|(number, rank)| number.to_be_bytes().into_iter().chain([*rank]));
        header(SPARSE).chain(registers).collect()
    }

    /// `sketch` with more members, and with at most this precision.
    pub(super) fn with(sketch: Option<Self>, precision: u8, hashes: &[u64]) -> Self {
        let mut more = Self::new(precision);
        hashes.iter().for_each(|hash| more.insert(*hash));
        sketch.into_iter().fold(more, Self::join)
    }

    fn insert(&mut self, hash: u64) {
        let rank = ((hash << self.precision).leading_zeros() as u8 + 1).min(self.rank_max());
        let register = &mut self.registers[(hash >> (64 - self.precision)) as usize];
        *register = rank.max(*register);
    }

    /// The result has the lower of the two precisions.
    pub(super) fn join(self, other: Self) -> Self {
        let (mut coarse, fine) =
            if self.precision <= other.precision { (self, other) } else { (other, self) };
        coarse.deleted = coarse.deleted.max(fine.deleted);
        for (number, rank) in (0u64..).zip(&fine.registers).filter(|(_, rank)| **rank > 0) {
            // A hash that would have left this value in this register.
            let first_one =
                (1u64 << 63).checked_shr(u32::from(fine.precision + rank - 1)).unwrap_or_default();
            coarse.insert(number << (64 - fine.precision) | first_one);
        }
        coarse
    }

    /// Ertl's estimator (arXiv:1702.01284), which needs no correction for small numbers. The correction for registers
    /// that are full is left out: it matters from 2^60 members on.
    pub(super) fn estimate(&self) -> u64 {
        let registers = self.registers.len() as f64;
        let empty = self.registers.iter().filter(|rank| **rank == 0).count() as f64;
        if empty == registers {
            return 0;
        }

        let (mut power, mut weight, mut sigma) = (empty / registers, 1.0, empty / registers);
        while power > 0.0 {
            power *= power;
            sigma += power * weight;
            weight *= 2.0;
        }
        let used: f64 =
            self.registers.iter().filter(|rank| **rank > 0).map(|rank| 0.5f64.powi((*rank).into())).sum();
        (registers * registers / (2.0 * std::f64::consts::LN_2 * (registers * sigma + used))).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sketch(precision: u8, members: impl IntoIterator<Item = u32>) -> Sketch {
        let hashes: Vec<u64> = members.into_iter().map(|member| hash(&member.to_be_bytes())).collect();
        Sketch::with(None, precision, &hashes)
    }

    #[test]
    fn estimates_are_close() {
        for count in [0, 1, 5, 100, 10_000, 50_000, 300_000] {
            let error = sketch(14, 0..count).estimate().abs_diff(count.into());
            assert!(error <= u64::from(count) / 40, "{count} is off by {error}");
        }
    }

    proptest! {
        /// This includes the laws of a join, because those hold for unions.
        #[test]
        fn a_join_is_the_union(one in (4..12u8, 0..900u32), other in (4..12u8, 0..900u32), shift in 0..900u32) {
            let joined = sketch(one.0, 0..one.1).join(sketch(other.0, shift..shift + other.1));
            prop_assert_eq!(&joined, &sketch(one.0.min(other.0), (0..one.1).chain(shift..shift + other.1)));

            let content_type = Datatype::HyperLogLog.content_type().to_owned();
            let content = Content { content_type, ..Content::of(joined.to_bytes()) };
            prop_assert_eq!(Sketch::of_content(&content), Some(joined));
        }
    }
}
