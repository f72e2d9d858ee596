//! The time limit of a search. Tantivy cannot be interrupted, and a query with many clauses may work for a long time
//! between two results. So its clauses look at the clock themselves, and find nothing more once the time is over. The
//! caller then discards what was found.

use ringwork_search::request::SearchFailure;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tantivy::query::{EmptyQuery, EmptyScorer, EnableScoring, Explanation, Query, Scorer, Weight};
use tantivy::{DocId, DocSet, Score, SegmentReader, TERMINATED};

/// How many documents or values are passed between two looks at the clock.
pub(crate) const LOOK_EVERY: u64 = 1024;

/// Says whether the time for a search is over.
pub type TimeIsOver = Arc<dyn Fn() -> bool + Send + Sync>;

/// The end of the time for a search.
#[derive(Clone)]
pub(crate) struct Deadline {
    time_is_over: TimeIsOver,
    was_over: Arc<AtomicBool>,
}

impl Deadline {
    pub(crate) fn new(time_is_over: TimeIsOver) -> Self {
        Self { time_is_over, was_over: Arc::default() }
    }

    /// Looks at the clock.
    pub(crate) fn is_over(&self) -> bool {
        if (self.time_is_over)() {
            self.was_over.store(true, Ordering::Relaxed);
        }
        self.was_over.load(Ordering::Relaxed)
    }

    /// Fails if the time is over.
    pub(crate) fn check(&self) -> Result<(), SearchFailure> {
        if self.is_over() { Err(SearchFailure::TooSlow) } else { Ok(()) }
    }

    /// Whether there is time for this step of a loop. Few steps look at the clock.
    #[inline]
    pub(crate) fn allows(&self, step: u64) -> bool {
        if step.is_multiple_of(LOOK_EVERY) { !self.is_over() } else { !self.was_over.load(Ordering::Relaxed) }
    }
}

/// A clause that ends at the deadline.
pub(crate) struct Timed(pub(crate) Box<dyn Query>, pub(crate) Deadline);

impl Clone for Timed {
    fn clone(&self) -> Self {
        Self(self.0.box_clone(), self.1.clone())
    }
}

impl fmt::Debug for Timed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Query for Timed {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        // Preparing a fuzzy word builds an automaton, which takes time, too.
        let weight = if self.1.is_over() { EmptyQuery.weight(scoring) } else { self.0.weight(scoring) };
        Ok(Box::new(TimedWeight(weight?, self.1.clone())))
    }
}

struct TimedWeight(Box<dyn Weight>, Deadline);

impl Weight for TimedWeight {
    fn scorer(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        if self.1.is_over() {
            return Ok(Box::new(EmptyScorer));
        }
        let documents = self.0.scorer(part, boost)?;
        Ok(Box::new(TimedDocuments { documents, deadline: self.1.clone(), look_at: 0 }))
    }

    fn explain(&self, part: &SegmentReader, doc: DocId) -> tantivy::Result<Explanation> {
        self.0.explain(part, doc)
    }
}

struct TimedDocuments {
    documents: Box<dyn Scorer>,
    deadline: Deadline,
    /// The document at which to look at the clock. The work grows with the documents passed, not with those found.
    look_at: DocId,
}

impl TimedDocuments {
    fn reached(&mut self, doc: DocId) -> DocId {
        if doc >= self.look_at {
            self.look_at = doc + LOOK_EVERY as DocId;
            if self.deadline.is_over() {
                self.documents = Box::new(EmptyScorer);
                return TERMINATED;
            }
        }
        doc
    }
}

impl DocSet for TimedDocuments {
    fn advance(&mut self) -> DocId {
        let doc = self.documents.advance();
        self.reached(doc)
    }

    fn seek(&mut self, target: DocId) -> DocId {
        // A clause stays where it is if it need not move: its caller may rely on having found this document.
        if self.doc() >= target {
            return self.doc();
        }
        let doc = self.documents.seek(target);
        self.reached(doc)
    }

    fn doc(&self) -> DocId {
        self.documents.doc()
    }

    fn size_hint(&self) -> u32 {
        self.documents.size_hint()
    }

    fn cost(&self) -> u64 {
        self.documents.cost()
    }
}

impl Scorer for TimedDocuments {
    fn score(&mut self) -> Score {
        self.documents.score()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;
    use tantivy::query::AllScorer;

    #[test]
    fn a_clause_ends_at_the_first_look_after_the_deadline() {
        let looks = AtomicU64::new(0);
        let deadline = Deadline::new(Arc::new(move || looks.fetch_add(1, Ordering::Relaxed) == 3));
        let documents = Box::new(AllScorer::new(1_000_000));
        let mut timed = TimedDocuments { documents, deadline: deadline.clone(), look_at: 0 };
        assert_eq!(u64::from(timed.count_including_deleted()), 3 * LOOK_EVERY + 1);
        assert_eq!(deadline.check(), Err(SearchFailure::TooSlow), "so what was found is discarded");
    }
}
