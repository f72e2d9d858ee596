//! Buckets are attached to an index and detached from it without a rebuild. Say the index has the bucket `a`, and `b`
//! is attached. The node reads only the objects of `b`. Until it has all of them, it answers only searches that ask for
//! the index as it was, and hides `b` from those. A search asks for that if too few nodes have finished.

use crate::sources::{KeySet, Selection, id_ranges};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_core::ids::Partition;
use ringwork_core::wire::{Wire, codec};
use ringwork_index::internal::IdRange;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The service that answers an [`AskEarlier`].
pub(crate) const EARLIER_SERVICE: &str = "search-earlier";
/// The number of earlier selections for which a node can answer.
const EARLIER_MAX: usize = 4;

/// Asks a node that could not search an index whether it is still reading attached buckets.
#[derive(Serialize, Deserialize)]
pub(crate) struct AskEarlier {
    pub(crate) source: String,
    pub(crate) index: String,
    /// See [`Selection::created`].
    pub(crate) created: u64,
    pub(crate) incarnation: u64,
}

/// What it can search meanwhile.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct EarlierIncarnations {
    /// Each with its keys, the latest one first.
    pub(super) offers: Vec<(u64, KeySet)>,
    /// The keys that the node has read completely. Searches may have found them already.
    finished: KeySet,
    /// The time since the last change of the buckets.
    pub(crate) reading_for_ms: u64,
}

impl EarlierIncarnations {
    /// The offers that lack no bucket which any of these nodes has finished. A node that was away offers the index as
    /// it was long ago, and would otherwise make a bucket disappear again.
    pub(crate) fn acceptable(answers: &[Self]) -> Vec<u64> {
        let lacks_none =
            |keys: &KeySet| answers.iter().all(|answer| answer.finished.without(keys).is_empty());
        let offers = answers.iter().flat_map(|answer| &answer.offers);
        offers.filter(|(_, keys)| lacks_none(keys)).map(|(incarnation, _)| *incarnation).collect()
    }
}

impl Wire for AskEarlier {}
impl Wire for EarlierIncarnations {}

/// An incarnation for which an index can answer.
pub(super) struct View {
    pub(super) incarnation: u64,
    /// The documents that do not belong to it.
    pub(super) hidden: Arc<[IdRange]>,
    /// Whether no document belongs to it.
    pub(super) is_empty: bool,
}

impl View {
    pub(super) fn whole(incarnation: u64) -> Self {
        Self { incarnation, hidden: Arc::default(), is_empty: false }
    }
}

#[derive(Serialize, Deserialize)]
struct Earlier {
    incarnation: u64,
    /// The keys that were attached after it.
    lacks: KeySet,
}

/// Which items an index has, and which it has yet to read. It is stored with each commit.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Attachments {
    pub(super) incarnation: u64,
    pub(super) selection: Selection,
    /// Attached keys that some vnodes have not been read for.
    missing: KeySet,
    /// The same with the keys that are read again, because their buckets now show siblings in another way.
    unread: KeySet,
    /// Whether the index is being built for its first bucket.
    is_first_build: bool,
    /// The oldest first.
    earlier: Vec<Earlier>,
    /// What is left of `unread` for each vnode. After a restart, all of it is read again.
    #[serde(skip)]
    pub(super) left: BTreeMap<Partition, KeySet>,
    #[serde(skip)]
    changed_at: Option<Moment>,
}

impl Attachments {
    pub(super) fn new(incarnation: u64, selection: Selection) -> Self {
        Self { incarnation, selection, ..Self::default() }
    }

    /// `read` has the vnodes that the index has read.
    pub(super) fn from_note(note: &str, read: impl Iterator<Item = Partition>) -> Option<Self> {
        let mut stored: Self = codec::decode(&STANDARD.decode(note).ok()?).ok()?;
        if !stored.unread.is_empty() {
            stored.left = read.map(|partition| (partition, stored.unread.clone())).collect();
        }
        Some(stored)
    }

    pub(super) fn to_note(&self) -> String {
        // An empty note makes the next start rebuild the index.
        STANDARD.encode(codec::encode(self).unwrap_or_default())
    }

    /// Whether every vnode that the index has read was read for the present selection.
    pub(super) fn is_settled(&self) -> bool {
        self.unread.is_empty()
    }

    /// Notes that the index had no bucket before these.
    pub(super) fn begin_first_build(&mut self, now: Moment) {
        self.earlier =
            vec![Earlier { incarnation: !self.selection.created, lacks: self.selection.keys.clone() }];
        self.is_first_build = true;
        self.changed_at = Some(now);
    }

    /// Takes another selection. Returns the keys whose documents the index has to remove.
    pub(super) fn change(
        &mut self,
        (incarnation, selection): (u64, &Selection),
        read: impl Iterator<Item = Partition>,
        now: Moment,
    ) -> KeySet {
        let before = std::mem::replace(&mut self.selection, selection.clone());
        let attached = selection.keys.without(&before.keys);
        let detached = before.keys.without(&selection.keys);

        let shown_otherwise =
            before.with_siblings.combined(&selection.with_siblings, |one, other| one != other);
        let to_read = attached.with(&shown_otherwise);
        self.missing = self.missing.with(&attached).without(&detached);
        self.unread = self.unread.with(&to_read).without(&detached);
        for partition in read {
            let left = self.left.entry(partition).or_default();
            *left = left.with(&to_read).without(&detached);
        }
        self.left.retain(|_, left| !left.is_empty());

        // A selection with a detached bucket cannot be searched any more.
        let replaced = std::mem::replace(&mut self.incarnation, incarnation);
        self.earlier.push(Earlier { incarnation: replaced, lacks: KeySet::default() });
        self.earlier.retain(|it| it.incarnation != incarnation && detached.without(&it.lacks).is_empty());
        for earlier in &mut self.earlier {
            earlier.lacks = earlier.lacks.with(&attached).without(&detached);
        }

        if self.earlier.len() > EARLIER_MAX {
            let is_oldest_needed = !self.has_all_of(&self.earlier[1]) || self.is_first_build;
            self.earlier.remove(usize::from(is_oldest_needed));
        }
        self.changed_at = Some(now);
        detached
    }

    fn has_all_of(&self, earlier: &Earlier) -> bool {
        self.missing.without(&earlier.lacks).is_empty()
    }

    /// To be called before a commit. `is_built` says whether all vnodes have been read from their beginning.
    pub(super) fn note_progress(&mut self, is_built: bool) {
        if self.left.is_empty() {
            self.missing = KeySet::default();
            self.unread = KeySet::default();
        }
        self.is_first_build &= !is_built;
    }

    /// The incarnations for which the index can answer once it is committed, the latest one first.
    pub(super) fn views(&self) -> Vec<View> {
        let of_earlier = |earlier: &Earlier| View {
            incarnation: earlier.incarnation,
            hidden: id_ranges(&earlier.lacks).into(),
            is_empty: earlier.lacks == self.selection.keys,
        };
        let earlier = self.earlier.iter().rev().filter(|earlier| self.has_all_of(earlier)).map(of_earlier);
        self.missing.is_empty().then(|| View::whole(self.incarnation)).into_iter().chain(earlier).collect()
    }

    /// `views` are those that searches get now. `is_ready` says whether any partition can be searched.
    pub(super) fn answer(
        &self,
        asked: &AskEarlier,
        views: &[View],
        is_ready: bool,
        now: Moment,
    ) -> Option<EarlierIncarnations> {
        if self.selection.created != asked.created {
            return None;
        }

        let keys = &self.selection.keys;
        let offer = |view: &View| {
            let earlier = self.earlier.iter().find(|earlier| earlier.incarnation == view.incarnation);
            (view.incarnation, earlier.map_or_else(|| keys.clone(), |earlier| keys.without(&earlier.lacks)))
        };
        let has_finished_nothing = self.is_first_build || self.earlier.is_empty() && !is_ready;
        let reading_for_ms = self.changed_at.map_or(u64::MAX, |at| now.saturating_sub(at).as_millis() as u64);

        Some(EarlierIncarnations {
            offers: views.iter().filter(|view| view.incarnation != asked.incarnation).map(offer).collect(),
            finished: if has_finished_nothing { KeySet::default() } else { keys.without(&self.missing) },
            reading_for_ms: if self.incarnation == asked.incarnation { reading_for_ms } else { 0 },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a bucket.
    fn keys(buckets: &str) -> KeySet {
        KeySet::of_prefixes(buckets.bytes().map(|bucket| vec![bucket, 0]).collect())
    }

    fn incarnation(buckets: &str) -> u64 {
        u64::from_str_radix(buckets, 36).unwrap()
    }

    fn selection(buckets: &str) -> Selection {
        Selection { keys: keys(buckets), ..Selection::default() }
    }

    fn change(attachments: &mut Attachments, buckets: &str) -> KeySet {
        attachments.change(
            (incarnation(buckets), &selection(buckets)),
            [Partition(0)].into_iter(),
            Moment::ZERO,
        )
    }

    fn finish(attachments: &mut Attachments) {
        attachments.left.clear();
        attachments.note_progress(true);
    }

    #[track_caller]
    fn assert_views(attachments: &Attachments, expected: &[&str]) {
        let views = Vec::from_iter(attachments.views().iter().map(|view| view.incarnation));
        assert_eq!(views, Vec::from_iter(expected.iter().map(|buckets| incarnation(buckets))));
    }

    #[test]
    fn the_last_whole_selection_answers_however_many_buckets_follow() {
        let mut attachments = Attachments::new(incarnation("a"), selection("a"));
        for buckets in ["ab", "abc", "abcd", "abcde", "abcdef", "abcdefg"] {
            assert!(change(&mut attachments, buckets).is_empty());
            assert_views(&attachments, &["a"]);
        }
        assert_eq!(attachments.left[&Partition(0)], keys("bcdefg"));

        let mut restarted =
            Attachments::from_note(&attachments.to_note(), [Partition(3)].into_iter()).unwrap();
        assert_eq!(restarted.left[&Partition(3)], keys("bcdefg"));
        assert_eq!(*restarted.views()[0].hidden, id_ranges(&keys("bcdefg")));

        finish(&mut restarted);
        assert_views(&restarted, &["abcdefg", "abcdef", "abcde", "abcd", "a"]);
    }

    #[test]
    fn a_detached_bucket_is_in_no_view() {
        let mut attachments = Attachments::new(incarnation("a"), selection("a"));
        change(&mut attachments, "ab");
        assert_eq!(change(&mut attachments, "a"), keys("b"));
        assert!(attachments.left.is_empty());
        assert_views(&attachments, &["a"]);

        change(&mut attachments, "ab");
        assert_eq!(change(&mut attachments, "b"), keys("a"));
        assert_views(&attachments, &[]);
    }

    /// What a search for `ab` goes on with.
    fn acceptable(nodes: &[&Attachments], created: u64) -> Vec<u64> {
        let asked =
            AskEarlier { source: "kv".into(), index: "i".into(), created, incarnation: incarnation("ab") };
        let answers = nodes.iter().filter_map(|node| node.answer(&asked, &node.views(), true, Moment::ZERO));
        EarlierIncarnations::acceptable(&Vec::from_iter(answers))
    }

    fn with_first(buckets: &str) -> Attachments {
        let mut attachments = Attachments::new(incarnation(buckets), selection(buckets));
        attachments.begin_first_build(Moment::ZERO);
        attachments
    }

    #[test]
    fn a_search_goes_back_only_to_the_last_buckets_that_were_finished() {
        let mut attachments = with_first("a");
        finish(&mut attachments);

        change(&mut attachments, "ab");
        assert_eq!(acceptable(&[&attachments], 0), [incarnation("a")]);
        assert!(acceptable(&[&attachments], 1).is_empty(), "the index was deleted and created again");
        finish(&mut attachments);
        assert!(acceptable(&[&attachments], 0).is_empty());

        // What is left of the index once a bucket is detached is not the index without any bucket.
        for buckets in ["bc", "abc", "ab"] {
            change(&mut attachments, buckets);
        }
        assert!(acceptable(&[&attachments], 0).is_empty());
    }

    #[test]
    fn a_node_that_was_away_takes_no_bucket_out_of_searches() {
        let returned = with_first("ab");
        assert_eq!(acceptable(&[&returned], 0), [!0]);

        let mut healthy = with_first("a");
        finish(&mut healthy);
        change(&mut healthy, "ab");
        assert_eq!(acceptable(&[&returned, &healthy], 0), [incarnation("a")]);
    }
}
