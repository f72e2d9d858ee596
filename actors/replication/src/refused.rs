//! The items that a target has not taken. They wait here, so that they hold up no other key, and are tried again a few
//! at a time. Their marks stay, so a sender that starts again finds them.

use super::batch::Key;
use ringwork_cluster::context::links::Ticket;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::module::store::KeyRange;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::time::Duration;

/// For one link and module on a node.
const ITEMS_MAX: usize = 10_000;
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// So many are tried in a round, and one more for each that has passed since the last refusal.
const RETRIED_MIN: usize = 4;

struct Item {
    /// The change that was refused; `None` if the key was not marked.
    change: Option<Change>,
    is_marked: bool,
    why: String,
    retry_at: Moment,
    pause: Duration,
    is_retried: bool,
}

#[derive(Default)]
pub(super) struct Refused {
    groups: BTreeMap<Partition, BTreeMap<Vec<u8>, Item>>,
    passed: usize,
    retried_for: Ticket,
}

impl Refused {
    fn items(&self) -> impl Iterator<Item = &Item> {
        self.groups.values().flat_map(BTreeMap::values)
    }

    pub(super) fn has_any(&self, group: Partition) -> bool {
        self.groups.contains_key(&group)
    }

    /// Fails if too many items wait. The key is then sent again as usual.
    pub(super) fn note(
        &mut self,
        group: Partition,
        key: Key,
        why: String,
        now: Moment,
    ) -> Result<(), String> {
        let (key, change) = key;
        let before = self.groups.get(&group).and_then(|items| items.get(&key));
        if before.is_none() && self.groups.values().map(BTreeMap::len).sum::<usize>() >= ITEMS_MAX {
            return Err(format!("more than {ITEMS_MAX} items are refused, which holds up the others; {why}"));
        }

        let pause = before.map_or(PAUSE_MIN, |item| PAUSE_MAX.min(2 * item.pause));
        let is_marked = change.is_some() || before.is_some_and(|item| item.is_marked);
        let item = Item { change, is_marked, why, retry_at: now + pause, pause, is_retried: false };
        self.groups.entry(group).or_default().insert(key, item);
        self.passed = 0;
        Ok(())
    }

    /// The target has the item, or there is none any more.
    pub(super) fn remove(&mut self, group: Partition, key: &[u8]) {
        let Some(items) = self.groups.get_mut(&group) else { return };
        self.passed += usize::from(items.remove(key).is_some());
        if items.is_empty() {
            self.groups.remove(&group);
        }
    }

    pub(super) fn keep_groups(&mut self, is_kept: impl Fn(Partition) -> bool) {
        self.groups.retain(|group, _| is_kept(*group));
    }

    /// Ends all pauses, because the cause may be gone.
    pub(super) fn retry_now(&mut self) {
        self.groups.values_mut().flat_map(BTreeMap::values_mut).for_each(|item| item.retry_at = Moment::ZERO);
    }

    /// Chooses the items that are tried in this round. `wanted` rises when an operator begins to wait.
    pub(super) fn begin_round(&mut self, now: Moment, wanted: Ticket) {
        if std::mem::replace(&mut self.retried_for, wanted) < wanted {
            self.retry_now();
        }

        let mut items = Vec::from_iter(self.groups.values_mut().flat_map(BTreeMap::values_mut));
        items.sort_by_key(|item| item.retry_at);
        for (place, item) in items.into_iter().enumerate() {
            item.is_retried = item.retry_at <= now && place < RETRIED_MIN + self.passed;
        }
    }

    pub(super) fn keys_to_retry(&self, group: Partition) -> Vec<Key> {
        let items = self.groups.get(&group).into_iter().flatten();
        items.filter(|(_, item)| item.is_retried).map(|(key, _)| (key.clone(), None)).collect()
    }

    /// An item that has changed is tried at once.
    pub(super) fn must_wait(&self, group: Partition, (key, change): &Key) -> bool {
        let item = self.groups.get(&group).and_then(|items| items.get(key));
        item.is_some_and(|item| !item.is_retried && (change.is_none() || item.change == *change))
    }

    /// The keys that have no mark yet. The caller has them marked.
    pub(super) fn take_unmarked(&mut self, group: Partition) -> Vec<Vec<u8>> {
        let items = self.groups.get_mut(&group).into_iter().flatten();
        items
            .filter_map(|(key, item)| (!std::mem::replace(&mut item.is_marked, true)).then(|| key.clone()))
            .collect()
    }

    /// Why the first item in this range waits, if any does.
    pub(super) fn first_in(&self, group: Partition, range: &KeyRange) -> Option<String> {
        let mut items = self.groups.get(&group)?.iter();
        items.find(|(key, _)| range.contains(key)).map(|(_, item)| item.why.clone())
    }

    pub(super) fn describe(&self) -> Option<String> {
        let why = &self.items().next()?.why;
        Some(match self.items().count() {
            1 => format!("an item waits, and the others go on: {why}"),
            count => format!("{count} items wait, and the others go on; the first is {why}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Partition = Partition(1);

    fn key(number: usize, change: Change) -> Key {
        (number.to_be_bytes().to_vec(), Some(change))
    }

    #[test]
    fn refused_items_wait_and_are_bounded() {
        let mut refused = Refused::default();
        let mut note = |number| refused.note(GROUP, key(number, 1), "no".into(), Moment::ZERO);
        assert!((0..ITEMS_MAX).all(|number| note(number).is_ok()) && note(ITEMS_MAX).is_err());

        refused.begin_round(Moment::ZERO, 0);
        assert!(refused.must_wait(GROUP, &key(0, 1)) && !refused.must_wait(GROUP, &key(0, 2)));
        refused.begin_round(PAUSE_MIN, 0);
        let retried = refused.keys_to_retry(GROUP);
        assert_eq!(retried.len(), RETRIED_MIN);

        retried.iter().for_each(|(key, _)| refused.remove(GROUP, key));
        refused.begin_round(Moment::ZERO, 1);
        assert_eq!(refused.keys_to_retry(GROUP).len(), 2 * RETRIED_MIN);
    }
}
