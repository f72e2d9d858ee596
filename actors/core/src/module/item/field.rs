//! The fields of an item. A field's type says how the values of two replicas are joined: [`Max`], [`Min`], [`Latest`],
//! [`Once`], [`Counter`], and sets and maps of them. Every type has a [`Rule`] that does the same to encoded values, so
//! that a program joins fields that it does not know as one that knows them.

mod add_wins;
mod extremes;

pub use add_wins::{AddWinsMap, AddWinsSet};
pub use extremes::{FromLeast, Least, Max, Min};

use super::layout::Layout;
use super::order::Ordered;
use super::value;
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::ReplicaId;
use crate::limits::CLOCK_DIFFERENCE_MS_MAX;
use crate::wire::blob::Blob;
use crate::wire::{WireError, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

/// How two encoded values are joined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    /// The number of nested maps around the value.
    maps: u8,
    keeps_smallest: bool,
}

/// The entries of an encoded map, in the order of their keys.
type Entries = Vec<(Blob, Blob)>;

impl Rule {
    /// The value whose encoding sorts last is kept.
    pub const LARGEST: Self = Self { maps: 0, keeps_smallest: false };
    /// The value whose encoding sorts first is kept.
    pub const SMALLEST: Self = Self { maps: 0, keeps_smallest: true };

    /// Maps whose values are joined by this rule.
    pub const fn for_each(self) -> Self {
        Self { maps: self.maps + 1, ..self }
    }

    pub(super) fn number(self) -> u8 {
        self.maps << 1 | u8::from(self.keeps_smallest)
    }

    pub(super) fn of_number(number: u8) -> Self {
        Self { maps: number >> 1, keeps_smallest: number & 1 == 1 }
    }

    /// Joins two encoded values.
    pub(super) fn join(self, one: &Blob, other: &Blob) -> Blob {
        let either = if self.keeps_smallest { one.min(other) } else { one.max(other) };
        let Some(maps) = self.maps.checked_sub(1).filter(|_| one != other) else { return either.clone() };
        let of_each = Self { maps, ..self };
        let (Ok(one), Ok(other)) = (codec::decode::<Entries>(one), codec::decode::<Entries>(other)) else {
            return either.clone();
        };
        let mut joined: BTreeMap<Blob, Blob> = one.into_iter().collect();
        for (key, value) in other {
            let value = joined.get(&key).map_or_else(|| value.clone(), |ours| of_each.join(ours, &value));
            joined.insert(key, value);
        }
        let joined: Entries = joined.into_iter().collect();
        codec::encode(&joined).map_or_else(|_| either.clone(), Blob::from)
    }
}

/// A field of an item. Its default is the value that a join with any other value leaves: items that were written before
/// the field existed have it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not say how the values of two replicas are joined",
    label = "use a type that does, such as `Max<u64>`, `Latest<String>`, `Once<String>` or `Counter`",
    note = "`BTreeSet<T>` keeps what either replica has; `BTreeMap<K, F>` joins the fields under each key"
)]
pub trait Field: Clone + PartialEq + Default + Debug + Send + Sync + 'static {
    /// Does the same to encoded values as [`Self::join`].
    const RULE: Rule;

    /// The value before anybody has written one.
    fn unwritten() -> Self {
        Self::default()
    }

    /// Joins this value with that of another replica.
    fn join(&mut self, other: Self);

    /// Whether no two writers should have written these two values.
    fn conflicts(&self, other: &Self) -> bool {
        let _ = other;
        false
    }

    /// Whether somebody has a lease on the item, or it is closed.
    fn is_taken(&self, now_ms: u64) -> bool {
        let _ = now_ms;
        false
    }

    /// The time of the latest stamp that orders its writes. The next command gets a later one.
    fn written_at(&self) -> HybridTime {
        HybridTime::default()
    }

    /// Moves what replicas have counted to another id, so that it is added to what they count from now on.
    #[doc(hidden)]
    fn move_counts(&mut self, unused_id: u64) {
        let _ = unused_id;
    }

    /// What its encoding depends on. With the default, a change of its type is not noticed.
    #[doc(hidden)]
    fn layout() -> Layout {
        Layout::default()
    }

    /// The encoding, the same for equal values.
    fn encode(&self) -> Result<Vec<u8>, WireError>;

    /// The value with this encoding.
    fn decode(bytes: &[u8]) -> Result<Self, WireError>;
}

fn decode_ordered<T: Ordered>(mut bytes: &[u8]) -> Result<T, WireError> {
    let value = T::take(&mut bytes).filter(|_| bytes.is_empty());
    value.ok_or_else(|| WireError::Body("a field has another type than it was written with".to_owned()))
}

/// A value without an order of its own, for [`Latest`] and [`Once`]. Its type must keep its format for good: to change
/// what is stored, add another field.
pub trait Plain:
    Serialize + DeserializeOwned + Clone + PartialEq + Default + Debug + Send + Sync + 'static
{
}

impl<T: Serialize + DeserializeOwned + Clone + PartialEq + Default + Debug + Send + Sync + 'static> Plain
    for T
{
}

/// The value that was written last, by a stamp. A command sets it with [`SavedItems::set`]:
///
/// ```
/// # use ringwork_core::prelude::*;
/// # #[derive(Clone, PartialEq, Debug, Item)]
/// # struct Door { #[item(key)] name: String, color: Latest<String> }
/// # struct Doors;
/// # impl ItemModule for Doors { const SERVICE: &'static str = "doors"; type Item = Door; }
/// fn paint(color: String, items: &mut SavedItems<Doors>) -> Result<(), ItemsError> {
///     let mut door = items.load(())?;
///     items.set(&mut door.color, color);
///     assert!(!door.color.value().is_empty());
///     items.save(door).map(drop)
/// }
/// ```
///
/// [`SavedItems::set`]: crate::module::item_module::SavedItems::set
#[derive(Clone, Default)]
pub struct Latest<T> {
    written: Option<Stamp>,
    value: T,
    /// The bytes that the value was read from. A hash map would be written in another order, and replicas compare
    /// bytes.
    encoded: Option<Arc<[u8]>>,
}

impl<T: PartialEq> PartialEq for Latest<T> {
    fn eq(&self, other: &Self) -> bool {
        let is_same_encoding = self.encoded.is_some() && self.encoded == other.encoded;
        self.written == other.written && (is_same_encoding || self.value == other.value)
    }
}

impl<T: Debug> Debug for Latest<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Latest").field("written", &self.written).field("value", &self.value).finish()
    }
}

impl<T> Latest<T> {
    /// A value written at `stamp`; see `SavedItems::stamp`.
    pub fn new(value: T, stamp: Stamp) -> Self {
        Self { written: Some(stamp), value, encoded: None }
    }

    /// The value.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// When it was written; `None` if it never was.
    pub fn written(&self) -> Option<Stamp> {
        self.written
    }
}

impl<T: Plain> Field for Latest<T> {
    const RULE: Rule = Rule::LARGEST;

    fn layout() -> Layout {
        Layout::named("Latest").with('v', Layout::compact::<T>())
    }

    fn join(&mut self, other: Self) {
        let is_later = match self.written.cmp(&other.written) {
            // Stamps are unique, so this is the same value, or a writer has used one twice.
            std::cmp::Ordering::Equal => {
                self.value != other.value && self.encode().ok() < other.encode().ok()
            }
            order => order.is_lt(),
        };
        if is_later {
            *self = other;
        }
    }

    fn written_at(&self) -> HybridTime {
        self.written.map(|stamp| stamp.time).unwrap_or_default()
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        let mut bytes = self.written.ordered();
        match &self.encoded {
            Some(encoded) => bytes.extend_from_slice(encoded),
            None if value::compact::is_simple::<T>() => codec::encode_into(&self.value, &mut bytes)?,
            None => bytes.append(&mut value::compact::encode(&self.value)?),
        }
        Ok(bytes)
    }

    fn decode(mut bytes: &[u8]) -> Result<Self, WireError> {
        let written = Ordered::take(&mut bytes);
        let written = written.ok_or_else(|| WireError::Body("a field has no stamp".to_owned()))?;
        let encoded = (!value::compact::is_simple::<T>()).then(|| bytes.into());
        Ok(Self { written, value: value::compact::decode(bytes)?, encoded })
    }
}

/// A value that is written once, when the item is created. The default value counts as not written. Two different
/// values conflict: saving the second one fails. If two replicas accept different values at the same time, all keep the
/// same one.
///
/// ```
/// # use ringwork_core::prelude::*;
/// let (mut name, other) = (Once("ann".to_owned()), Once("bob".to_owned()));
/// assert!(name.conflicts(&other) && !name.conflicts(&Once::default()));
/// name.join(other);
/// assert_eq!(name.0, "bob"); // at every replica
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Once<T>(pub T);

impl<T: Plain> Field for Once<T> {
    const RULE: Rule = Rule::LARGEST;

    fn layout() -> Layout {
        Layout::named("Once").with('v', Layout::compact::<T>())
    }

    fn join(&mut self, other: Self) {
        if *self == Self::default() || self.conflicts(&other) && self.encode().ok() < other.encode().ok() {
            *self = other;
        }
    }

    fn conflicts(&self, other: &Self) -> bool {
        let unset = Self::default();
        self != other && *self != unset && *other != unset
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        value::compact::encode(&self.0)
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        value::compact::decode(bytes).map(Self)
    }
}

/// A number that any replica can add to, and nothing is counted twice or lost. Each replica counts for itself.
///
/// ```
/// # use ringwork_core::{ids::ReplicaId, prelude::*};
/// let (mut here, mut there) = (Counter::default(), Counter::default());
/// here.add(ReplicaId(1), 2); // in a command: items.replica_id()
/// there.add(ReplicaId(2), 3);
/// here.join(there.clone());
/// here.join(there);
/// assert_eq!(here.total(), 5);
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counter(BTreeMap<ReplicaId, Max<u64>>);

impl Counter {
    /// The sum of what all replicas have counted.
    pub fn total(&self) -> u64 {
        self.0.values().fold(0, |sum, counted| sum.saturating_add(counted.0))
    }

    /// Adds to the count of the replica `replica_id`, which must be the one that runs this; see
    /// `SavedItems::replica_id`, or `Call::replica_id` in an actor.
    pub fn add(&mut self, replica_id: ReplicaId, amount: u64) {
        let counted = self.0.entry(replica_id).or_default();
        counted.0 = counted.0.saturating_add(amount);
    }

    /// Takes the counts of another replica's copy. For an actor: `const JOIN = Some(Counter::join)`.
    pub fn join(&mut self, other: Self) {
        Field::join(&mut self.0, other.0);
    }
}

/// As an entry of an actor, or a part of one, it is a list of replica ids with their counts.
impl Serialize for Counter {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|(replica_id, counted)| (replica_id.0, counted.0)))
    }
}

impl<'de> serde::Deserialize<'de> for Counter {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let counts = Vec::<(u64, u64)>::deserialize(deserializer)?;
        Ok(Self(counts.into_iter().map(|(replica_id, count)| (ReplicaId(replica_id), Max(count))).collect()))
    }
}

impl Field for Counter {
    const RULE: Rule = <BTreeMap<ReplicaId, Max<u64>> as Field>::RULE;

    fn layout() -> Layout {
        Layout::named("Counter")
    }

    fn move_counts(&mut self, unused_id: u64) {
        if !self.0.is_empty() {
            self.0 = BTreeMap::from([(ReplicaId(unused_id), Max(self.total()))]);
        }
    }

    fn join(&mut self, other: Self) {
        Self::join(self, other);
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        Field::encode(&self.0)
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Field::decode(bytes).map(Self)
    }
}

impl<K: Ordered + Ord + Clone + Debug + Send + Sync + 'static, F: Field> Field for BTreeMap<K, F> {
    const RULE: Rule = F::RULE.for_each();

    fn layout() -> Layout {
        Layout::named("BTreeMap").with('k', Layout::ordered::<K>()).with('v', F::layout())
    }

    fn move_counts(&mut self, unused_id: u64) {
        self.values_mut().for_each(|field| field.move_counts(unused_id));
    }

    fn join(&mut self, other: Self) {
        for (key, value) in other {
            match self.get_mut(&key) {
                Some(ours) => ours.join(value),
                None => _ = self.insert(key, value),
            }
        }
    }

    fn conflicts(&self, other: &Self) -> bool {
        other.iter().any(|(key, value)| self.get(key).is_some_and(|ours| ours.conflicts(value)))
    }

    fn written_at(&self) -> HybridTime {
        self.values().map(F::written_at).max().unwrap_or_default()
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        let entry = |(key, value): (&K, &F)| Ok((Blob::from(key.ordered()), Blob::from(value.encode()?)));
        codec::encode(&self.iter().map(entry).collect::<Result<Entries, WireError>>()?)
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let entries: Entries = codec::decode(bytes)?;
        entries.into_iter().map(|(key, value)| Ok((decode_ordered(&key)?, F::decode(&value)?))).collect()
    }
}

/// What any replica has added. Nothing can be taken out; see [`AddWinsSet`].
impl<K: Ordered + Ord + Clone + Debug + Send + Sync + 'static> Field for BTreeSet<K> {
    const RULE: Rule = Rule::LARGEST.for_each();

    fn layout() -> Layout {
        Layout::named("BTreeSet").with('k', Layout::ordered::<K>())
    }

    fn join(&mut self, other: Self) {
        self.extend(other);
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        codec::encode(&self.iter().map(|key| (key.ordered().into(), Blob::default())).collect::<Entries>())
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let entries: Entries = codec::decode(bytes)?;
        entries.into_iter().map(|(key, _)| decode_ordered(&key)).collect()
    }
}

/// Who has an item for a time, such as the worker that does a job. It is claimed with `At::claim`, never by writing the
/// field: only a majority of replicas can give it to one caller alone. `examples/job_queue.rs` uses one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lease {
    /// Every claim has the next number; the same number twice is two claims at the same time.
    claim: Max<(u64, Option<Stamp>)>,
    until_ms: Max<u64>,
}

impl Lease {
    const NAMES: [&'static str; 2] = ["claim", "until"];

    /// Who has it at that time, in milliseconds since 1970. It counts a little longer than for its holder, because the
    /// clocks of two nodes differ.
    pub fn holder(&self, now_ms: u64) -> Option<Stamp> {
        let until_ms = self.until_ms.0.saturating_add(2 * CLOCK_DIFFERENCE_MS_MAX);
        self.claim.0.1.filter(|_| now_ms < until_ms && !self.is_closed())
    }

    /// Whether nobody can have it any more.
    pub fn is_closed(&self) -> bool {
        self.until_ms.0 == u64::MAX
    }

    /// Makes sure that nobody gets it any more, for example because the job is done.
    pub fn close(&mut self) {
        self.until_ms = Max(u64::MAX);
    }

    /// The claim of `holder`; `None` while somebody has it.
    pub fn claimed(&self, now_ms: u64, holder: Stamp, until_ms: u64) -> Option<Self> {
        let free = self.holder(now_ms).is_none() && !self.is_closed();
        free.then_some(Self {
            claim: Max((self.claim.0.0.saturating_add(1), Some(holder))),
            until_ms: Max(until_ms),
        })
    }

    /// Turns `vote`, for which a majority has voted, into a claim. It has the next number, and so replaces the votes
    /// for other callers. `None` if the lease has changed since.
    #[doc(hidden)]
    pub fn won(&self, vote: &Self, until_ms: u64) -> Option<Self> {
        let (number, holder) = vote.claim.0;
        let is_current = self.claim.0.0 == number && !self.is_closed();
        is_current.then_some(Self { claim: Max((number.saturating_add(1), holder)), until_ms: Max(until_ms) })
    }

    /// The same claim for longer; `None` if `holder` does not have it any more.
    pub fn extended(&self, now_ms: u64, holder: Stamp, until_ms: u64) -> Option<Self> {
        let has = self.claim.0.1 == Some(holder) && now_ms < self.until_ms.0 && !self.is_closed();
        has.then_some(Self { claim: self.claim, until_ms: Max(until_ms) })
    }

    /// Gives it back before its time is over.
    pub fn release(&mut self, holder: Stamp) {
        if self.claim.0.1 == Some(holder) {
            self.claim = Max((self.claim.0.0.saturating_add(1), None));
        }
    }
}

impl Field for Lease {
    const RULE: Rule = Rule::LARGEST.for_each();

    fn layout() -> Layout {
        Layout::named("Lease")
    }

    fn join(&mut self, other: Self) {
        self.claim.join(other.claim);
        self.until_ms.join(other.until_ms);
    }

    fn conflicts(&self, other: &Self) -> bool {
        self.claim.0.0 == other.claim.0.0 && self.claim != other.claim
    }

    fn is_taken(&self, now_ms: u64) -> bool {
        self.is_closed() || self.holder(now_ms).is_some()
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        let values = [self.claim.encode()?, self.until_ms.encode()?];
        let entries =
            Self::NAMES.iter().zip(values).map(|(name, value)| (Blob::from(*name), Blob::from(value)));
        codec::encode(&entries.collect::<Entries>())
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let entries: Entries = codec::decode(bytes)?;
        let [claim, until_ms] = entries.as_slice() else {
            return Err(WireError::Body("a lease has a claim and an end".to_owned()));
        };
        Ok(Self { claim: Max::decode(&claim.1)?, until_ms: Max::decode(&until_ms.1)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeId};
    use proptest::prelude::*;

    /// A field is joined alike by those who know it and those who do not, in any order.
    fn lawful<F: Field>(one: &F, other: &F, third: &F) -> Result<(), TestCaseError> {
        let joined = |one: &F, other: &F| {
            let mut joined = one.clone();
            joined.join(other.clone());
            joined
        };
        let both = joined(one, other);
        prop_assert_eq!(&both, &joined(other, one));
        prop_assert_eq!(&joined(&both, third), &joined(one, &joined(other, third)));
        prop_assert_eq!(&joined(&both, one), &both);
        prop_assert_eq!(&joined(one, &F::default()), one);
        let encoded = |field: &F| Blob::from(field.encode().unwrap());
        prop_assert_eq!(&F::decode(&encoded(&both)).unwrap(), &both);
        if *one != F::default() && *other != F::default() {
            let unknown = Rule::of_number(F::RULE.number());
            prop_assert_eq!(unknown.join(&encoded(one), &encoded(other)), encoded(&both));
        }
        Ok(())
    }

    fn latest((time, node, value): (u64, u8, u8)) -> Latest<u8> {
        let stamp = Stamp { time: HybridTime(time), node: NodeId([node; 16]), boot: Boot(1) };
        if time == 0 { Latest::default() } else { Latest::new(value, stamp) }
    }

    proptest! {
        #[test]
        fn fields_are_lawful(
            numbers: [u16; 3], texts in proptest::array::uniform3("[ab]{0,2}"),
            written in proptest::array::uniform3((0u64..3, 0u8..2, 0u8..3)),
            maps in proptest::array::uniform3(proptest::collection::btree_map(0u8..4, 0u64..4, 0..4)),
            sets in proptest::array::uniform3(proptest::collection::btree_set("[ab]{0,1}", 0..4)),
        ) {
            let [one, other, third] = numbers.map(Max);
            lawful(&one, &other, &third)?;
            let [one, other, third] = numbers.map(|number| Min((number > 9000).then(|| i64::from(number) - 30_000)));
            lawful(&one, &other, &third)?;
            let [one, other, third] = numbers.map(|number| Max((i64::from(number % 3) - 1, f64::from(number) - 3e4)));
            lawful(&one, &other, &third)?;
            let [one, other, third] = numbers.map(|number| Min(Some(-(f64::from(number % 5) - 2.0))));
            lawful(&one, &other, &third)?;
            let [one, other, third] = texts.map(Once);
            lawful(&one, &other, &third)?;
            let [one, other, third] = written.map(latest);
            lawful(&one, &other, &third)?;
            lawful(&sets[0], &sets[1], &sets[2])?;
            let [one, other, third] = written.map(|(claim, node, until_ms)| {
                let holder = latest((1, node, 0)).written().filter(|_| claim > 0 && until_ms > 0);
                Lease { claim: Max((claim, holder)), until_ms: Max(until_ms.into()) }
            });
            lawful(&one, &other, &third)?;
            let [one, other, third] = maps.map(|map| {
                let count = |(replica_id, count): (u8, u64)| (ReplicaId(u64::from(replica_id)), Max(count));
                BTreeMap::from([(7u8, Counter(map.into_iter().map(count).collect()))])
            });
            lawful(&one, &other, &third)?;
        }
    }

    #[test]
    fn a_lease_has_one_holder_until_it_ends_or_is_given_back() {
        let [ann, bob] = [1, 2].map(|node| latest((1, node, 0)).written().unwrap());
        let mut lease = Lease::default().claimed(100, ann, 200).unwrap();
        assert_eq!((lease.holder(200), lease.claimed(1199, bob, 9000)), (Some(ann), None));
        assert!(lease.claimed(1200, bob, 9000).is_some_and(|next| next.holder(1200) == Some(bob)));
        assert_eq!(lease.extended(150, ann, 5000).unwrap().holder(4000), Some(ann));
        assert!(lease.extended(150, bob, 5000).is_none() && lease.extended(200, ann, 5000).is_none());
        // Two at the same moment: one of them is declined.
        let [one, other] = [ann, bob].map(|who| Lease::default().claimed(100, who, 200).unwrap());
        assert!(one.conflicts(&other) && !one.conflicts(&one));
        lease.release(bob);
        assert_eq!(lease.holder(100), Some(ann));
        lease.release(ann);
        assert!(lease.holder(100).is_none() && lease.claimed(100, bob, 200).is_some());
        lease.close();
        assert!(lease.is_closed() && lease.claimed(u64::MAX - 1, bob, u64::MAX).is_none());
    }

    #[test]
    fn what_is_written_once_conflicts_with_another_value() {
        let once = |text: &str| Once(text.to_owned());
        assert!(once("a").conflicts(&once("b")) && !once("a").conflicts(&once("a")));
        assert!(!once("a").conflicts(&once("")) && !once("").conflicts(&once("a")));
        let under = |text| BTreeMap::from([(1u8, once(text))]);
        assert!(
            under("a").conflicts(&under("b")) && !under("a").conflicts(&BTreeMap::from([(2, once("b"))]))
        );
    }
}
