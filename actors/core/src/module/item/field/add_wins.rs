//! A set and a map with removal. A removal covers the changes that its replica has seen, so a concurrent one stays.

use super::{Field, Max, Rule};
use crate::ids::{Dot, ReplicaId};
use crate::module::item::layout::Layout;
use crate::module::item::order::Ordered;
use crate::wire::WireError;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// The last change that one replica has made under a key.
#[derive(Clone, PartialEq, Debug, Default)]
struct Change<F> {
    counter: u64,
    /// `None` if a removal or a later change has covered it.
    value: Option<F>,
}

impl<F: Field> Field for Change<F> {
    const RULE: Rule = Rule::LARGEST;

    fn join(&mut self, other: Self) {
        let rank = |change: &Self| (change.counter, change.value.is_none());
        let is_later = match rank(self).cmp(&rank(&other)) {
            // Dots are unique, so this is the same value, or a writer has used one twice.
            std::cmp::Ordering::Equal => *self != other && self.encode().ok() < other.encode().ok(),
            order => order.is_lt(),
        };
        if is_later {
            *self = other;
        }
    }

    fn written_at(&self) -> crate::clock::hybrid::HybridTime {
        self.value.as_ref().map(F::written_at).unwrap_or_default()
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        let mut bytes = (self.counter, self.value.is_none()).ordered();
        bytes.extend(self.value.as_ref().map(F::encode).transpose()?.unwrap_or_default());
        Ok(bytes)
    }

    fn decode(mut bytes: &[u8]) -> Result<Self, WireError> {
        let head = <(u64, bool)>::take(&mut bytes);
        let (counter, is_covered) =
            head.ok_or_else(|| WireError::Body("a change has no number".to_owned()))?;
        Ok(Self { counter, value: (!is_covered).then(|| F::decode(bytes)).transpose()? })
    }
}

/// A field for each key, where keys can be removed. If a key is changed at one replica and removed at another at the
/// same time, it stays, with the whole value of that change. A removed key keeps some bytes until the item is removed.
///
/// ```
/// # use ringwork_core::{ids::{ReplicaId, Dot}, prelude::*};
/// # let dot = |id, counter| Dot { actor: ReplicaId(id), counter };
/// let mut here = AddWinsMap::<String, Max<u64>>::default();
/// here.update("ann".into(), dot(1, 1), |score| score.raise(5)); // in a command: items.dot()
/// let mut there = here.clone();
/// here.remove(&"ann".into());
/// there.update("ann".into(), dot(2, 1), |score| score.raise(7));
/// here.join(there);
/// assert_eq!(here.get(&"ann".into()), Some(Max(7)));
/// ```
#[derive(Clone, PartialEq, Debug)]
pub struct AddWinsMap<K, F>(BTreeMap<K, BTreeMap<ReplicaId, Change<F>>>);

impl<K, F> Default for AddWinsMap<K, F> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

fn joined<F: Field>(changes: &BTreeMap<ReplicaId, Change<F>>) -> Option<F> {
    changes.values().filter_map(|change| change.value.clone()).reduce(|mut all, value| {
        all.join(value);
        all
    })
}

impl<K: Ord, F: Field> AddWinsMap<K, F> {
    /// The value under a key.
    pub fn get(&self, key: &K) -> Option<F> {
        joined(self.0.get(key)?)
    }

    /// The keys with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, F)> {
        self.0.iter().filter_map(|(key, changes)| Some((key, joined(changes)?)))
    }

    /// Changes the value under a key, or a new one. `dot` must be a new one from `SavedItems::dot`.
    pub fn update(&mut self, key: K, dot: Dot, change: impl FnOnce(&mut F)) {
        let mut value = self.get(&key).unwrap_or_else(F::unwritten);
        change(&mut value);

        self.remove(&key);
        let own = self.0.entry(key).or_default().entry(dot.actor).or_default();
        // The trial run of a command has the same dot each time.
        *own = Change { counter: dot.counter.max(own.counter.saturating_add(1)), value: Some(value) };
    }

    /// Removes a key. Returns whether it was there.
    pub fn remove(&mut self, key: &K) -> bool {
        let changes = self.0.get_mut(key).into_iter().flat_map(BTreeMap::values_mut);
        changes.filter_map(|change| change.value.take()).count() > 0
    }
}

impl<K: Ordered + Ord + Clone + Debug + Send + Sync + 'static, F: Field> Field for AddWinsMap<K, F> {
    const RULE: Rule = Rule::LARGEST.for_each().for_each();

    fn layout() -> Layout {
        Layout::named("AddWinsMap").with('k', Layout::ordered::<K>()).with('v', F::layout())
    }

    fn join(&mut self, other: Self) {
        Field::join(&mut self.0, other.0);
    }

    fn written_at(&self) -> crate::clock::hybrid::HybridTime {
        self.0.written_at()
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        Field::encode(&self.0)
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Field::decode(bytes).map(Self)
    }
}

/// A set whose members can be removed. If a member is added at one replica and removed at another at the same time, it
/// stays. A removed member keeps some bytes until the item is removed.
///
/// ```
/// # use ringwork_core::{ids::{ReplicaId, Dot}, prelude::*};
/// let mut here = AddWinsSet::<String>::default();
/// here.insert("milk".into(), Dot { actor: ReplicaId(1), counter: 1 }); // in a command: items.dot()
/// let there = here.clone();
/// here.remove(&"milk".into());
/// here.join(there);
/// assert!(!here.contains(&"milk".into()));
/// ```
#[derive(Clone, PartialEq, Debug)]
pub struct AddWinsSet<T>(AddWinsMap<T, Max<bool>>);

impl<T> Default for AddWinsSet<T> {
    fn default() -> Self {
        Self(AddWinsMap::default())
    }
}

impl<T: Ord> AddWinsSet<T> {
    /// Whether this is a member.
    pub fn contains(&self, member: &T) -> bool {
        self.0.get(member).is_some()
    }

    /// The members, in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(member, _)| member)
    }

    /// Adds a member. `dot` must be a new one from `SavedItems::dot`.
    pub fn insert(&mut self, member: T, dot: Dot) {
        self.0.update(member, dot, |_| {});
    }

    /// Removes a member. Returns whether it was there.
    pub fn remove(&mut self, member: &T) -> bool {
        self.0.remove(member)
    }
}

impl<T: Ordered + Ord + Clone + Debug + Send + Sync + 'static> Field for AddWinsSet<T> {
    const RULE: Rule = <AddWinsMap<T, Max<bool>> as Field>::RULE;

    fn layout() -> Layout {
        Layout::named("AddWinsSet").with('k', Layout::ordered::<T>())
    }

    fn join(&mut self, other: Self) {
        self.0.join(other.0);
    }

    fn encode(&self) -> Result<Vec<u8>, WireError> {
        self.0.encode()
    }

    fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Field::decode(bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::blob::Blob;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    type Map = AddWinsMap<u8, BTreeSet<u8>>;

    fn both(one: &Map, other: &Map) -> Map {
        let mut joined = one.clone();
        joined.join(other.clone());
        joined
    }

    proptest! {
        /// The model has the updates and the removed updates that each replica knows of.
        #[test]
        fn a_removal_covers_what_was_seen(steps in prop::collection::vec((0..3usize, 0..5usize, 0..3u8), 0..40)) {
            let mut maps = vec![Map::default(); 3];
            let mut models = vec![(BTreeSet::new(), BTreeSet::new()); 3];
            for (counter, (at, what, key)) in (1..).zip(steps) {
                match what {
                    3 => {
                        let dot = Dot { actor: ReplicaId(at as u64), counter };
                        maps[at].update(key, dot, |values| _ = values.insert(counter as u8));
                        models[at].0.insert((key, counter));
                    }
                    4 => {
                        maps[at].remove(&key);
                        let (added, removed) = &mut models[at];
                        removed.extend(added.iter().filter(|(of, _)| *of == key));
                    }
                    from => {
                        maps[at] = both(&maps[at], &maps[from]);
                        let (added, removed) = models[from].clone();
                        models[at].0.extend(added);
                        models[at].1.extend(removed);
                    }
                }
                let expected: BTreeSet<u8> = models[at].0.difference(&models[at].1).map(|(key, _)| *key).collect();
                prop_assert_eq!(maps[at].iter().map(|(key, _)| *key).collect::<BTreeSet<_>>(), expected);
            }

            let (one, two, three) = (&maps[0], &maps[1], &maps[2]);
            prop_assert_eq!(both(one, two), both(two, one));
            prop_assert_eq!(both(&both(one, two), three), both(one, &both(two, three)));
            let bytes = |map: &Map| Blob::from(map.encode().unwrap());
            prop_assert_eq!(Map::decode(&Map::RULE.join(&bytes(one), &bytes(two))).unwrap(), both(one, two));
        }
    }
}
