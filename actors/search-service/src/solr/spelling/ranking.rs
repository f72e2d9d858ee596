//! The order of the suggestions for a word, and of their combinations for a query.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// So many of the words with the fewest edits are compared by their frequency.
pub(super) const CANDIDATES_MAX: usize = 256;

/// A word of the index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Suggestion {
    pub(super) word: String,
    pub(super) documents: u64,
}

/// The candidates that are similar enough to a word: the most similar first, and of these the most frequent.
pub(super) fn best(word: &str, candidates: BTreeMap<String, u64>, accuracy: f32) -> Vec<Suggestion> {
    let with_edits = |(other, documents): (String, u64)| {
        (strsim::osa_distance(word, &other), Suggestion { word: other, documents })
    };
    let mut all: Vec<_> = candidates.into_iter().map(with_edits).collect();

    // Each node has sent its first ones in this order. Only the first ones of all nodes have their whole count.
    all.sort_by_key(|(edits, _)| *edits);
    all.truncate(CANDIDATES_MAX);

    let similarity = |edits: usize, other: &Suggestion| {
        1.0 - edits as f32 / word.chars().count().min(other.word.chars().count()) as f32
    };
    let mut all: Vec<_> = all
        .into_iter()
        .filter(|(edits, _)| *edits > 0)
        .map(|(edits, other)| (similarity(edits, &other), other))
        .filter(|(similarity, _)| *similarity >= accuracy)
        .collect();
    all.sort_by(|(one_similarity, one), (other_similarity, other)| {
        let rest = (Reverse(one.documents), &one.word).cmp(&(Reverse(other.documents), &other.word));
        other_similarity.total_cmp(one_similarity).then(rest)
    });
    all.into_iter().map(|(_, suggestion)| suggestion).collect()
}

/// The ways to choose one suggestion for each word, by the sum of their ranks. There can be too many to list them all,
/// so each is found from an earlier one.
pub(super) struct Combinations {
    /// The number of suggestions for each word.
    counts: Vec<usize>,
    /// Those that can come next, with their sum.
    waiting: BTreeSet<(usize, Vec<usize>)>,
    /// How many more are wanted.
    left: usize,
}

impl Combinations {
    /// The first `wanted` of them.
    pub(super) fn new(counts: Vec<usize>, wanted: usize) -> Self {
        debug_assert!(!counts.contains(&0));
        let first = (!counts.is_empty()).then(|| (0, vec![0; counts.len()]));
        Self { waiting: first.into_iter().collect(), counts, left: wanted }
    }
}

impl Iterator for Combinations {
    type Item = Vec<usize>;

    fn next(&mut self) -> Option<Vec<usize>> {
        self.left = self.left.checked_sub(1)?;
        let (sum, ranks) = self.waiting.pop_first()?;

        // Of those with the same sum, the one that changes a later word comes first.
        let changeable = (0..ranks.len()).rev().filter(|word| ranks[*word] + 1 < self.counts[*word]);
        for word in changeable.take(self.left) {
            let mut next = ranks.clone();
            next[word] += 1;
            self.waiting.insert((sum + 1, next));
            if self.waiting.len() > self.left {
                self.waiting.pop_last();
            }
        }
        Some(ranks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similarity_counts_before_frequency() {
        let counts =
            [("ring", 9), ("rnig", 1), ("rings", 50), ("rig", 70), ("rang", 90), ("rnag", 2), ("ri", 99)];
        let found = best("rnig", counts.map(|(word, count)| (word.to_owned(), count)).into(), 0.5);
        let words: Vec<_> = found.iter().map(|found| found.word.as_str()).collect();
        assert_eq!(words, ["ring", "rnag", "rig", "rang", "rings"]);
    }

    #[test]
    fn each_combination_comes_once_and_the_best_first() {
        let all: Vec<_> = Combinations::new(vec![2, 1, 3], 9).collect();
        assert_eq!(all, [[0, 0, 0], [0, 0, 1], [1, 0, 0], [0, 0, 2], [1, 0, 1], [1, 0, 2]]);
        assert!((0..6).all(|wanted| Combinations::new(vec![2, 1, 3], wanted).eq(all[..wanted].to_vec())));
        assert_eq!(Combinations::new(vec![100; 1000], 100).count(), 100);
        assert_eq!(Combinations::new(Vec::new(), 9).count(), 0);
    }
}
