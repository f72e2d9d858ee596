//! A pattern that stands for too many words to list them. It takes a bit for each document, and its time is limited by
//! the deadline of the search.

use super::each_accepted_in;
use crate::deadline::Deadline;
use crate::slots::Slot;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use tantivy::query::{BitSetDocSet, ConstScorer, EnableScoring, Explanation, Query, Scorer, Weight};
use tantivy::schema::IndexRecordOption;
use tantivy::{BitSet, DocId, DocSet, Score, SegmentReader, TantivyError};
use tantivy_fst::Regex;

#[derive(Clone)]
pub(super) struct ManyWords {
    pub(super) slot: Slot,
    pub(super) pattern: Arc<Regex>,
    pub(super) deadline: Deadline,
}

impl fmt::Debug for ManyWords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManyWords").field("slot", &self.slot).finish_non_exhaustive()
    }
}

impl Query for ManyWords {
    fn weight(&self, _: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        Ok(Box::new(self.clone()))
    }
}

impl Weight for ManyWords {
    fn scorer(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        let index = part.inverted_index(self.slot.field)?;
        let mut documents = BitSet::with_max_value(part.max_doc());

        // After the deadline, the search discards what was found.
        let _ = each_accepted_in(&index, &self.slot, &*self.pattern, &self.deadline, |_, word| {
            let mut blocks = index.read_block_postings_from_terminfo(word, IndexRecordOption::Basic)?;
            while !blocks.docs().is_empty() {
                blocks.docs().iter().for_each(|document| _ = documents.insert(*document));
                blocks.advance();
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Box::new(ConstScorer::new(BitSetDocSet::from(documents), boost)))
    }

    fn explain(&self, part: &SegmentReader, doc: DocId) -> tantivy::Result<Explanation> {
        let mut documents = self.scorer(part, 1.0)?;
        if documents.doc() > doc || documents.seek(doc) != doc {
            return Err(TantivyError::InvalidArgument("the document does not match".to_owned()));
        }
        Ok(Explanation::new("a pattern", 1.0))
    }
}
