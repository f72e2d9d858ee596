//! Documents by ranges of their ids. A document that expires has its end as a second id, so that those which have
//! expired are a range, too.

use std::ops::{Bound, Range};
use tantivy::query::{BooleanQuery, EnableScoring, InvertedIndexRangeQuery, Query};
use tantivy::schema::Field;
use tantivy::{BitSet, Searcher, SegmentReader, Term};

/// The ids between two bounds, in the order of their bytes.
pub type IdRange = Range<Vec<u8>>;

/// No id of an item that can expire begins with a NUL.
pub(crate) fn id_of_end(end_ms: u64) -> String {
    format!("\0{end_ms:016x}")
}

/// The range of the documents that have expired; `None` if it has no id.
pub(crate) fn expired(searcher: &Searcher, id: Field, now_ms: u64) -> Option<IdRange> {
    let range = vec![0]..id_of_end(now_ms.saturating_add(1)).into_bytes();
    let has_any = |part: &SegmentReader| -> tantivy::Result<bool> {
        let mut first = Vec::new();
        Ok(part.inverted_index(id)?.terms().ord_to_term(0, &mut first)? && first < range.end)
    };

    // The search itself reports a part that cannot be read.
    searcher.segment_readers().iter().any(|part| has_any(part).unwrap_or(true)).then_some(range)
}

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
