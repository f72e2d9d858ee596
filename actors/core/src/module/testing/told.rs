//! Checks that a module reports all changes of items: the sum of what its turns reported must equal what a fold
//! returns. This module decides what is compared. It does not know which turns ran.

use crate::ids::{ClusterId, Partition};
use crate::module::fingerprint::Fingerprint;
use crate::module::fingerprint::GroupOf;
use crate::module::keyspace::Snapshot;
use crate::module::keyspace::changes::Changes;
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{Item, Vnode};
use crate::ring::RingSize;
use std::collections::BTreeMap;

/// The groups to pass to [`KeyspaceHost::listen`](crate::module::keyspace::KeyspaceHost::listen) for this check.
pub fn groups<V: Vnode>() -> GroupOf {
    GroupOf::new(ClusterId([7; 16]), V::SERVICE, RingSize::LEAST, Partition(0))
}

/// For each item the sum of its reported fingerprints; items that were removed have no entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Told(BTreeMap<Vec<u8>, u64>);

impl Told {
    /// The sum that a vnode with the content of this snapshot should have reported since it was created.
    pub fn as_folded<V: Vnode>(snapshot: &Snapshot) -> Result<Self, V::Error> {
        let mut folded = Self::default();
        folded.fold::<V>(snapshot, &KeyRange::all(), u64::wrapping_add)?;
        Ok(folded)
    }

    fn fold<V: Vnode>(
        &mut self,
        snapshot: &Snapshot,
        range: &KeyRange,
        join: fn(u64, u64) -> u64,
    ) -> Result<(), V::Error> {
        let groups = groups::<V>();
        let mut scratch = Vec::new();
        V::fold(snapshot, range, &mut |item: V::Item| {
            let key = item.key();
            if let Ok(Fingerprint(print)) = groups.prints().of(&item, &mut scratch) {
                self.apply(key, |sum| join(sum, print));
            }
            Flow::Continue(())
        })
    }

    fn apply(&mut self, key: Vec<u8>, change: impl FnOnce(u64) -> u64) {
        let sum = change(self.0.get(&key).copied().unwrap_or(0));
        if sum == 0 {
            self.0.remove(&key);
        } else {
            self.0.insert(key, sum);
        }
    }

    /// Adds the changes that one turn reported. If they are unknown, the sum is computed anew from the snapshot.
    pub fn add<V: Vnode>(&mut self, changes: Changes, now: &Snapshot) -> Result<(), V::Error> {
        if changes.doubtful {
            *self = Self::as_folded::<V>(now)?;
            return Ok(());
        }
        for change in changes.items {
            let bits = |print: Option<Fingerprint>| print.map_or(0, |print| print.0);
            self.apply(change.key, |sum| sum.wrapping_sub(bits(change.was)).wrapping_add(bits(change.is)));
        }
        if let Some(changed) = changes.ranges {
            for range in &changed.ranges {
                self.fold::<V>(&changed.before, range, u64::wrapping_sub)?;
                self.fold::<V>(&changed.after, range, u64::wrapping_add)?;
            }
        }
        Ok(())
    }
}
