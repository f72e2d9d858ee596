//! The columns of each part of an index, kept open between searches: opening them takes longer than most searches.

use crate::slots::{NUMBER, PARTITION, Slot, SlotKind};
use crate::tallies::Tallies;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use tantivy::columnar::{
    Column, ColumnValues, DynamicColumn, MonotonicallyMappableToU64, NumericalType, StrColumn,
};
use tantivy::index::SegmentId;
use tantivy::{DocId, Searcher, SegmentReader, i64_to_u64};

/// The values of a field in one part of the index.
#[derive(Clone)]
pub(crate) enum Values {
    Long(Column<i64>),
    Double(Column<f64>),
    Word(StrColumn),
    /// No document here has the field.
    None,
}

/// The columns of one part.
pub(crate) struct PartColumns {
    /// The number of each document, which decides between equal results.
    pub(crate) numbers: Arc<dyn ColumnValues<i64>>,
    /// The partition of each document.
    pub(crate) partitions: Arc<dyn ColumnValues<u64>>,
    of_slots: RwLock<BTreeMap<String, Values>>,
    first_digits: OnceLock<Box<[u16]>>,
    pub(crate) tallies: Tallies,
}

/// The first digits of a number whose order is that of an unsigned one.
pub(crate) fn digits_of(number: u64) -> u16 {
    (number >> 48) as u16
}

impl PartColumns {
    fn open(part: &SegmentReader) -> tantivy::Result<Self> {
        let columns = part.fast_fields();
        Ok(Self {
            numbers: columns.column_first_or_default(NUMBER)?,
            partitions: columns.column_first_or_default(PARTITION)?,
            of_slots: RwLock::default(),
            tallies: Tallies::default(),
            first_digits: OnceLock::new(),
        })
    }

    /// The first digits of the number of each document: enough to pass over most of them quickly.
    pub(crate) fn first_digits(&self, documents: u32) -> &[u16] {
        let read = |doc| digits_of(i64_to_u64(self.numbers.get_val(doc)));
        self.first_digits.get_or_init(|| (0..documents).map(read).collect())
    }

    /// The values of a field.
    pub(crate) fn of(&self, slot: &Slot, part: &SegmentReader) -> tantivy::Result<Values> {
        if let Some(values) = self.of_slots.read().unwrap_or_else(PoisonError::into_inner).get(&slot.column) {
            return Ok(values.clone());
        }
        let columns = part.fast_fields();
        let values = match slot.kind {
            SlotKind::Word => columns.str(&slot.column)?.map_or(Values::None, Values::Word),
            SlotKind::Text if !slot.is_shared() => Values::None,
            // The numbers of a JSON field have whatever type fits them.
            kind => {
                let wanted = if kind == SlotKind::Double { NumericalType::F64 } else { NumericalType::I64 };
                let found = columns.dynamic_column_handles(&slot.column)?.pop().map(|handle| handle.open());
                match found.transpose()?.and_then(|column| column.coerce_numerical(wanted)) {
                    Some(DynamicColumn::I64(column)) => Values::Long(column),
                    Some(DynamicColumn::F64(column)) => Values::Double(column),
                    _ => Values::None,
                }
            }
        };

        // Searches can name any number of fields that no document has.
        if slot.is_shared() && matches!(values, Values::None) {
            return Ok(values);
        }
        let mut all = self.of_slots.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(slot.column.clone(), values.clone());
        Ok(values)
    }
}

/// The open columns of each part of an index.
#[derive(Default)]
pub(crate) struct Columns(RwLock<BTreeMap<SegmentId, Arc<PartColumns>>>);

impl Columns {
    pub(crate) fn of(&self, part: &SegmentReader) -> tantivy::Result<Arc<PartColumns>> {
        if let Some(open) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(&part.segment_id()) {
            return Ok(open.clone());
        }
        let open = Arc::new(PartColumns::open(part)?);
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(part.segment_id(), open.clone());
        Ok(open)
    }

    /// Closes those of parts that were merged into others.
    pub(crate) fn keep(&self, searcher: &Searcher) {
        let kept: BTreeSet<SegmentId> =
            searcher.segment_readers().iter().map(SegmentReader::segment_id).collect();
        self.0.write().unwrap_or_else(PoisonError::into_inner).retain(|part, _| kept.contains(part));
    }
}

/// How many documents a block has at most.
pub(crate) const BLOCK: usize = tantivy::COLLECT_BLOCK_BUFFER_LEN;

/// The value by which a document is sorted. Of several, it is the one that comes first in that order, as in Solr.
pub(crate) fn sorted_value<T: MonotonicallyMappableToU64>(
    column: &Column<T>,
    doc: DocId,
    descending: bool,
) -> Option<T> {
    match (column.get_cardinality().is_multivalue(), descending) {
        (false, _) => column.first(doc),
        (true, false) => column.values_for_doc(doc).min_by_key(|value| value.to_u64()),
        (true, true) => column.values_for_doc(doc).max_by_key(|value| value.to_u64()),
    }
}

/// The same for each document of a block. Reading them together saves a dynamic call for each.
pub(crate) fn sorted_values<T: MonotonicallyMappableToU64>(
    column: &Column<T>,
    docs: &[DocId],
    descending: bool,
) -> [Option<T>; BLOCK] {
    if column.get_cardinality().is_multivalue() {
        return std::array::from_fn(|at| sorted_value(column, *docs.get(at)?, descending));
    }
    first_values(column, docs)
}

/// The first value of each document of a block.
pub(crate) fn first_values<T: MonotonicallyMappableToU64>(
    column: &Column<T>,
    docs: &[DocId],
) -> [Option<T>; BLOCK] {
    let mut values = [None; BLOCK];
    column.first_vals(docs, &mut values[..docs.len()]);
    values
}
