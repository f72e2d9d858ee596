//! Undelete and rollback. The items of a backup and those of the cluster are read side by side in the order of their
//! keys. A module's [`Rules`] compare each pair, and may return an item that has the backup's content and wins the join
//! with the current one. That item is merged like any other.
//!
//! Nothing records how far a run has come. The next one finds that those items no longer differ.

use crate::clock::hybrid::HybridTime;
use crate::module::vnode::Item;
use crate::wire::versioned;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

const EXAMPLES_MAX: usize = 3;

/// What a run is to do.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Goal {
    /// Whether all changes are taken back, or only deletions.
    pub is_rollback: bool,
    /// The cluster's time when the run began.
    pub now_ms: u64,
}

impl Goal {
    pub fn undelete(now_ms: u64) -> Self {
        Self { is_rollback: false, now_ms }
    }

    pub fn rollback(now_ms: u64) -> Self {
        Self { is_rollback: true, now_ms }
    }

    /// The time of a version that follows the one of `latest`. Clients' writes during the run are later. A rollback
    /// also writes removals, and replicas would forget those too early if they looked old.
    pub fn time_after(self, latest: HybridTime) -> HybridTime {
        latest.successor().max(HybridTime::at_ms(if self.is_rollback { self.now_ms } else { 0 }))
    }

    /// What to do with two versions of an item, by whether each of them exists for readers.
    pub fn finding(self, was_there: bool, is_there: bool, is_same: impl FnOnce() -> bool) -> Finding {
        match (was_there, is_there) {
            (true, false) => Finding::Added,
            (false, true) if self.is_rollback => Finding::Removed,
            (false, _) => Finding::Untouched,
            (true, true) if is_same() => Finding::Untouched,
            (true, true) if self.is_rollback => Finding::Changed,
            (true, true) => Finding::Kept,
        }
    }
}

/// What a run does with an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Finding {
    Untouched,
    Added,
    Changed,
    Removed,
    /// It was written after the backup, and stays.
    Kept,
    /// A job that waited at the time of the backup, and no longer does. It may have run, so it does not come back.
    EndedJob,
    /// It should change, but its module has no rule for that.
    Unsupported,
}

impl Finding {
    pub fn needs_write(self) -> bool {
        matches!(self, Self::Added | Self::Changed | Self::Removed)
    }

    pub fn with<I>(self, write: Option<I>) -> Verdict<I> {
        Verdict { finding: self, write }
    }
}

/// A finding, and the item that has to be merged for it.
#[non_exhaustive]
pub struct Verdict<I> {
    pub finding: Finding,
    pub write: Option<I>,
}

/// How a module recovers its items.
pub trait Rules {
    type Item: Item;

    /// Gives an item of the backup the key that it has in the cluster. The order of keys must stay.
    fn renamed(&self, saved: Self::Item) -> Self::Item {
        saved
    }

    /// May drop an item of the backup, or move it back within its routing key. All earlier keys have been compared.
    fn place(&mut self, saved: Self::Item) -> Option<Self::Item> {
        Some(saved)
    }

    /// Compares two versions of an item, of which at least one is given.
    fn compare(
        &mut self,
        saved: Option<&Self::Item>,
        current: Option<&Self::Item>,
    ) -> Result<Verdict<Self::Item>, String>;

    /// Called after the last item of a routing key. If this returns an item, that deletes all of them. Those of the
    /// backup are then placed and written again, and this is called once more.
    fn end_routing_key(&mut self) -> Option<Self::Item> {
        None
    }

    /// Names an item for the operator.
    fn name(&self, item: &Self::Item) -> String {
        String::from_utf8_lossy(item.routing_key()).into_owned()
    }
}

/// The rules of items that do not depend on each other.
struct OfItem<I>(Goal, PhantomData<I>);

impl<I: Item> Rules for OfItem<I> {
    type Item = I;

    fn compare(&mut self, saved: Option<&I>, current: Option<&I>) -> Result<Verdict<I>, String> {
        Ok(I::recover(saved, current, self.0))
    }
}

/// The default of [`Item::recover`].
pub(super) fn recover<I: Item>(saved: Option<&I>, current: Option<&I>, goal: Goal) -> Verdict<I> {
    let saved = saved.filter(|saved| !saved.is_deletion());
    let is_there = current.is_some_and(|current| !current.is_deletion());
    let finding = goal.finding(saved.is_some(), is_there, || saved == current);
    if finding == Finding::Untouched {
        return finding.with(None);
    }
    let Some(current) = current else { return finding.with(saved.cloned()) };

    // A version that loses the join would be counted, and change nothing.
    let wins = |next: &I| current.clone().join(next.clone()) == *next;
    match current.rolled_back(saved).or_else(|| saved.cloned()).filter(wins) {
        Some(next) if next == *current => Finding::Untouched.with(None),
        _ if !finding.needs_write() => finding.with(None),
        None => Finding::Unsupported.with(None),
        next => finding.with(next),
    }
}

/// A key with the encoded copies of its item.
pub type Copies = (Bytes, Vec<Bytes>);

/// The items of a backup, in the order of their keys.
pub type Saved = Box<dyn Iterator<Item = Result<Copies, String>>>;

/// Decodes the copies of an item, and joins them.
pub fn joined<I: Item>(copies: &[Bytes]) -> Result<I, String> {
    let decode = |copy: &Bytes| versioned::decode::<I>(copy);
    let (first, others) = copies.split_first().ok_or("it has no copy")?;
    others.iter().try_fold(decode(first)?, |all, copy| Ok(all.join(decode(copy)?)))
}

/// The reverse of [`joined`].
pub fn encoded<I: Item>(item: &I) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    versioned::encode_into(item, &mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes.into())
}

/// The number of items with a finding, and the names of the first ones.
#[derive(Clone, Default, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct Count {
    pub items: u64,
    pub examples: Vec<String>,
}

/// What a run has found so far.
#[derive(Default)]
#[non_exhaustive]
pub struct Found {
    pub counts: BTreeMap<Finding, Count>,
    /// The encoded items that the caller has yet to merge into all their replicas, in any order.
    pub writes: Vec<Bytes>,
}

impl Found {
    /// Takes the result of a dry run after this one. The items that it would add again have not come back.
    pub fn note_absorbed(&mut self, mut again: Self) {
        let Some(missing) = again.counts.remove(&Finding::Added) else { return };
        let Some(mut added) = self.counts.remove(&Finding::Added) else { return };

        let absorbed = missing.items.min(added.items);
        added.items -= absorbed;
        added.examples.retain(|name| !missing.examples.contains(name));
        self.counts.extend((added.items > 0).then_some((Finding::Added, added)));

        let unsupported = self.counts.entry(Finding::Unsupported).or_default();
        unsupported.items += absorbed;
        unsupported.examples.extend(missing.examples);
        unsupported.examples.truncate(EXAMPLES_MAX);
    }

    fn count(&mut self, finding: Finding, name: &dyn Fn() -> String) {
        let count = self.counts.entry(finding).or_default();
        count.items += 1;
        if count.items <= EXAMPLES_MAX as u64 {
            count.examples.push(name());
        }
    }
}

/// A run without the type of its items.
pub trait Recovery {
    /// Whether [`Self::give`] has to be called before the next step.
    fn needs_current(&self) -> bool;

    /// Passes the distinct copies of the cluster's next item, or `None` after the last.
    fn give(
        &mut self,
        current: Option<Copies>,
        is_on_all_replicas: bool,
        found: &mut Found,
    ) -> Result<(), String>;

    /// Handles at most one item. Returns false at the end.
    fn step(&mut self, found: &mut Found) -> Result<bool, String>;
}

/// Begins a run. It needs two readers of the same items, because a routing key can have more than fit into memory.
pub fn begin<R: Rules + 'static>(rules: R, [saved, saved_again]: [Saved; 2]) -> Box<dyn Recovery> {
    Box::new(Run {
        rules,
        saved: saved.fuse(),
        saved_again,
        next_saved: None,
        is_placed: false,
        next_current: None,
        has_more_current: true,
        routing_key: None,
        saved_keys: None,
        rewritten_keys: None,
    })
}

/// Begins a run with the rules of [`Item::recover`].
pub fn begin_for<I: Item>(goal: Goal, saved: [Saved; 2]) -> Box<dyn Recovery> {
    begin(OfItem::<I>(goal, PhantomData), saved)
}

struct Run<R: Rules> {
    rules: R,
    saved: std::iter::Fuse<Saved>,
    saved_again: Saved,
    next_saved: Option<(Bytes, R::Item)>,
    is_placed: bool,
    next_current: Option<(Bytes, R::Item)>,
    has_more_current: bool,
    routing_key: Option<Vec<u8>>,
    /// The keys that the backup has under that routing key.
    saved_keys: Option<RangeInclusive<Bytes>>,
    /// The same, while they are written again.
    rewritten_keys: Option<RangeInclusive<Bytes>>,
}

fn with_key<I: Item>(item: I) -> (Bytes, I) {
    (item.key().into(), item)
}

impl<R: Rules> Recovery for Run<R> {
    fn needs_current(&self) -> bool {
        self.has_more_current && self.next_current.is_none()
    }

    fn give(
        &mut self,
        current: Option<Copies>,
        is_on_all_replicas: bool,
        found: &mut Found,
    ) -> Result<(), String> {
        debug_assert!(self.needs_current());
        self.has_more_current = current.is_some();
        let Some((key, copies)) = current else { return Ok(()) };
        self.next_current = Some((key, joined(&copies)?));

        // An interrupted run may have reached one replica only.
        if copies.len() > 1 || !is_on_all_replicas {
            found.writes.extend(copies);
        }
        Ok(())
    }

    fn step(&mut self, found: &mut Found) -> Result<bool, String> {
        debug_assert!(!self.needs_current());
        if let Some(keys) = self.rewritten_keys.take() {
            return self.rewrite_next(keys, found).map(|()| true);
        }
        if self.next_saved.is_none()
            && let Some((_, copies)) = self.saved.next().transpose()?
        {
            self.next_saved = Some(with_key(self.rules.renamed(joined(&copies)?)));
            self.is_placed = false;
        }

        let next = self.next_saved.iter().chain(&self.next_current).min_by_key(|(key, _)| key);
        let routing_key = next.map(|(_, item)| item.routing_key());
        if routing_key != self.routing_key.as_deref() {
            self.routing_key = routing_key.map(<[u8]>::to_vec);
            return self.end_routing_key(found).map(|()| true);
        }

        let Some(key) = next.map(|(key, _)| key.clone()) else { return Ok(false) };
        match self.next_saved.take_if(|(its, _)| *its == key).map(|(_, item)| item) {
            Some(saved) if !self.is_placed => {
                let first = self.saved_keys.as_ref().map_or(&key, RangeInclusive::start).clone();
                self.saved_keys = Some(first..=key);
                self.next_saved = self.rules.place(saved).map(with_key);
                self.is_placed = true;
            }
            saved => {
                let current = self.next_current.take_if(|(its, _)| *its == key).map(|(_, item)| item);
                self.compare(saved.as_ref(), current.as_ref(), found)?;
            }
        }
        Ok(true)
    }
}

impl<R: Rules> Run<R> {
    fn compare(
        &mut self,
        saved: Option<&R::Item>,
        current: Option<&R::Item>,
        found: &mut Found,
    ) -> Result<(), String> {
        let verdict = self.rules.compare(saved, current);
        let name = || saved.or(current).map(|item| self.rules.name(item)).unwrap_or_default();
        let Verdict { finding, write } = verdict.map_err(|why| format!("{}: {why}", name()))?;

        found.count(finding, &name);
        found.writes.extend(write.as_ref().map(encoded).transpose()?);
        Ok(())
    }

    fn end_routing_key(&mut self, found: &mut Found) -> Result<(), String> {
        let saved_keys = self.saved_keys.take();
        let Some(deletion) = self.rules.end_routing_key() else { return Ok(()) };

        found.writes.push(encoded(&deletion)?);
        self.rewritten_keys = saved_keys;
        if self.rewritten_keys.is_none() { self.end_routing_key(found) } else { Ok(()) }
    }

    fn rewrite_next(&mut self, keys: RangeInclusive<Bytes>, found: &mut Found) -> Result<(), String> {
        let (key, copies) = self.saved_again.next().ok_or("the backup has changed while it was read")??;
        if keys.contains(&key) {
            found.writes.extend(self.rules.place(joined(&copies)?).as_ref().map(encoded).transpose()?);
        }

        self.rewritten_keys = Some(keys).filter(|keys| key < *keys.end());
        if self.rewritten_keys.is_none() { self.end_routing_key(found) } else { Ok(()) }
    }
}

/// A whole run over items in memory, for tests.
pub fn run_over<R: Rules + 'static>(
    rules: R,
    saved: &[R::Item],
    current: &[R::Item],
) -> Result<Found, String> {
    let copies = |items: &[R::Item]| {
        Vec::from_iter(items.iter().map(|item| Ok((item.key().into(), vec![encoded(item)?])))).into_iter()
    };
    let mut run = begin(rules, [Box::new(copies(saved)), Box::new(copies(saved))]);

    let (mut current, mut found) = (copies(current), Found::default());
    loop {
        if run.needs_current() {
            run.give(current.next().transpose()?, true, &mut found)?;
        }
        if !run.step(&mut found)? {
            return Ok(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Wire;

    /// A version, and a value unless it is deleted.
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
    struct Register<const HAS_RULE: bool>(u8, Option<u8>);

    impl<const HAS_RULE: bool> Wire for Register<HAS_RULE> {}

    impl<const HAS_RULE: bool> Item for Register<HAS_RULE> {
        fn routing_key(&self) -> &[u8] {
            b"k"
        }

        fn is_deletion(&self) -> bool {
            self.1.is_none()
        }

        fn rolled_back(&self, saved: Option<&Self>) -> Option<Self> {
            let value = saved.and_then(|saved| saved.1);
            HAS_RULE.then(|| Self(self.0 + u8::from(value != self.1), value))
        }

        fn join(self, other: Self) -> Self {
            self.max(other)
        }
    }

    /// For an item that is missing, deleted, changed, and written again with the same value.
    fn findings<const HAS_RULE: bool>(goal: Goal) -> [Finding; 4] {
        [None, Some(None), Some(Some(8)), Some(Some(7))].map(|value| {
            let current = value.map(|value| Register::<HAS_RULE>(2, value));
            recover(Some(&Register(1, Some(7))), current.as_ref(), goal).finding
        })
    }

    #[test]
    fn a_vnode_without_a_rule_is_reported() {
        use Finding::{Added, Changed, Kept, Unsupported, Untouched};
        assert_eq!(findings::<true>(Goal::undelete(0)), [Added, Added, Kept, Untouched]);
        assert_eq!(findings::<true>(Goal::rollback(0)), [Added, Added, Changed, Untouched]);
        assert_eq!(findings::<false>(Goal::undelete(0)), [Added, Unsupported, Kept, Kept]);
        assert_eq!(findings::<false>(Goal::rollback(0)), [Added, Unsupported, Unsupported, Unsupported]);
    }
}
