//! Queries that go from children to their parents, and back. Nested documents are neighbours in the index, children
//! before their parent, and their numbers follow each other.

use crate::slots::NUMBER;
use tantivy::query::{EnableScoring, Explanation, Query, Scorer, Weight};
use tantivy::{DocId, DocSet, Score, SegmentReader, TERMINATED, TantivyError};

/// Makes one score of those of a parent's children.
pub(crate) type Combine = fn(&[Score]) -> Score;

#[derive(Debug)]
pub(crate) struct Relatives {
    pub(crate) query: Box<dyn Query>,
    /// All documents that are parents.
    pub(crate) parents: Box<dyn Query>,
    /// `Some` to find the parents of the query's documents, `None` to find their children.
    pub(crate) to_parents: Option<Combine>,
}

impl Clone for Relatives {
    fn clone(&self) -> Self {
        Self { query: self.query.box_clone(), parents: self.parents.box_clone(), ..*self }
    }
}

impl Query for Relatives {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        let parents = self.parents.weight(EnableScoring::disabled_from_schema(scoring.schema()))?;
        Ok(Box::new(RelativesWeight(self.query.weight(scoring)?, parents, self.to_parents)))
    }
}

struct RelativesWeight(Box<dyn Weight>, Box<dyn Weight>, Option<Combine>);

impl Weight for RelativesWeight {
    fn scorer(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        let (mut matches, mut parents) = (Vec::new(), Vec::new());
        self.0.for_each(part, &mut |doc, score| matches.push((doc, score * boost)))?;
        self.1.for_each_no_score(part, &mut |docs| parents.extend_from_slice(docs))?;

        let numbers = part.fast_fields().column_first_or_default::<i64>(NUMBER)?;
        let is_within = |child: DocId, parent: DocId| {
            numbers.get_val(parent).wrapping_sub(numbers.get_val(child)) == i64::from(parent - child)
        };

        let mut found = Vec::new();
        if let Some(combine) = self.2 {
            let parent_of = |(child, score): (DocId, Score)| {
                let parent = *parents.get(parents.binary_search(&child).err()?)?;
                is_within(child, parent).then_some((parent, score))
            };
            let scores: Vec<_> = matches.into_iter().filter_map(parent_of).collect();
            for siblings in scores.chunk_by(|one, other| one.0 == other.0) {
                found.push((
                    siblings[0].0,
                    combine(&siblings.iter().map(|(_, score)| *score).collect::<Vec<_>>()),
                ));
            }
        } else {
            for (parent, score) in matches {
                let Ok(rank) = parents.binary_search(&parent) else { continue };
                let earliest = rank.checked_sub(1).map_or(0, |before| parents[before] + 1);
                let children = (earliest..parent).rev().take_while(|child| is_within(*child, parent)).count();
                found.extend((parent - children as DocId..parent).map(|child| (child, score)));
            }
        }
        Ok(Box::new(Listed(found, 0)))
    }

    fn explain(&self, _: &SegmentReader, _: DocId) -> tantivy::Result<Explanation> {
        Err(TantivyError::InvalidArgument("nested queries are not explained".to_owned()))
    }
}

/// Documents in their order, and the place of the present one.
struct Listed(Vec<(DocId, Score)>, usize);

impl DocSet for Listed {
    fn advance(&mut self) -> DocId {
        self.1 += 1;
        self.doc()
    }

    fn seek(&mut self, target: DocId) -> DocId {
        self.1 = self.1.max(self.0.partition_point(|(doc, _)| *doc < target));
        self.doc()
    }

    fn doc(&self) -> DocId {
        self.0.get(self.1).map_or(TERMINATED, |(doc, _)| *doc)
    }

    fn size_hint(&self) -> u32 {
        self.0.len() as u32
    }
}

impl Scorer for Listed {
    fn score(&mut self) -> Score {
        self.0.get(self.1).map_or(0.0, |(_, score)| *score)
    }
}
