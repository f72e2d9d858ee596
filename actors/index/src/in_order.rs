//! Adds the scores of clauses in the order of the query. Tantivy adds them in an order that depends on the part of the
//! index, so the last digit of a score can differ between replicas. A cursor in the order by score would then skip or
//! repeat documents. This takes about twice the time, so only such cursors use it.

use tantivy::query::{BooleanQuery, EnableScoring, Explanation, Occur, Query, Scorer, Weight};
use tantivy::{DocId, DocSet, Score, SegmentReader, TantivyError};

#[derive(Clone, Debug)]
pub(crate) struct InOrder {
    pub(crate) query: BooleanQuery,
    /// How much the other clauses count beside the best one; `None` if all count alike.
    pub(crate) tie: Option<f32>,
}

impl Query for InOrder {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        let matches = self.query.weight(EnableScoring::disabled_from_schema(scoring.schema()))?;
        if !scoring.is_scoring_enabled() {
            return Ok(matches);
        }

        let counting = self.query.clauses().iter().filter(|(occur, _)| *occur != Occur::MustNot);
        let clauses = counting.map(|(_, query)| query.weight(scoring)).collect::<Result<_, _>>()?;
        Ok(Box::new(Clauses { matches, clauses, tie: self.tie }))
    }
}

/// The weights or the scorers of the whole query, which finds the documents, and of its clauses, which score them.
struct Clauses<T> {
    matches: T,
    clauses: Vec<T>,
    tie: Option<f32>,
}

impl Weight for Clauses<Box<dyn Weight>> {
    fn scorer(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        let clauses =
            self.clauses.iter().map(|weight| weight.scorer(part, boost)).collect::<Result<_, _>>()?;
        Ok(Box::new(Clauses { matches: self.matches.scorer(part, 1.0)?, clauses, tie: self.tie }))
    }

    fn explain(&self, _: &SegmentReader, _: DocId) -> tantivy::Result<Explanation> {
        Err(TantivyError::InvalidArgument("sums are not explained".to_owned()))
    }
}

impl DocSet for Clauses<Box<dyn Scorer>> {
    fn advance(&mut self) -> DocId {
        self.matches.advance()
    }

    fn seek(&mut self, target: DocId) -> DocId {
        if self.doc() < target { self.matches.seek(target) } else { self.doc() }
    }

    fn doc(&self) -> DocId {
        self.matches.doc()
    }

    fn size_hint(&self) -> u32 {
        self.matches.size_hint()
    }
}

impl Scorer for Clauses<Box<dyn Scorer>> {
    fn score(&mut self) -> Score {
        let (doc, mut sum, mut best) = (self.doc(), 0.0, 0.0);
        for clause in &mut self.clauses {
            let reached = if clause.doc() < doc { clause.seek(doc) } else { clause.doc() };
            if reached == doc {
                let score = clause.score();
                (sum, best) = (sum + score, score.max(best));
            }
        }
        self.tie.map_or(sum, |tie| best + tie * (sum - best))
    }
}
