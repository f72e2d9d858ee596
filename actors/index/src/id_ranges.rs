//! Documents by ranges of their ids.

use std::ops::{Bound, Range};
use tantivy::query::{BooleanQuery, EnableScoring, InvertedIndexRangeQuery, Query};
use tantivy::schema::Field;
use tantivy::{BitSet, Searcher, Term};

/// The ids between two bounds, in the order of their bytes.
pub type IdRange = Range<Vec<u8>>;

pub(crate) fn query(id: Field, ranges: &[IdRange]) -> Box<dyn Query> {
    let of_range = |range: &IdRange| -> Box<dyn Query> {
        // A bound need not be UTF-8.
        let [start, end] = [&range.start, &range.end].map(|bytes| Term::from_field_bytes(id, bytes));
        Box::new(InvertedIndexRangeQuery::new(Bound::Included(start), Bound::Excluded(end)))
    };
    Box::new(BooleanQuery::union(ranges.iter().map(of_range).collect()))
}

/// For each part of the index, the documents whose ids are in the ranges.
pub(crate) fn documents(searcher: &Searcher, id: Field, ranges: &[IdRange]) -> tantivy::Result<Vec<BitSet>> {
    let weight = query(id, ranges).weight(EnableScoring::disabled_from_searcher(searcher))?;
    let mut all = Vec::new();
    for part in searcher.segment_readers() {
        let mut documents = BitSet::with_max_value(part.max_doc());
        weight.for_each_no_score(part, &mut |found| found.iter().for_each(|it| _ = documents.insert(*it)))?;
        all.push(documents);
    }
    Ok(all)
}
