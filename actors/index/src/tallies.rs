//! Counts the documents and words of some partitions in one part of an index. Deleted documents do not count, so all
//! replicas get the same numbers, whenever their parts were merged.
//!
//! What takes long to count is kept for each partition, until another document of the part is deleted.

use crate::columns::{PartColumns, Values};
use crate::slots::{Slot, SlotKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tantivy::fieldnorm::FieldNormReader;
use tantivy::schema::IndexRecordOption;
use tantivy::{DocId, DocSet, SegmentReader, TERMINATED, Term};

/// A word in fewer documents of a part is counted each time.
const KEPT_DOCUMENTS_MIN: u32 = 512;
/// The most numbers that are kept for a part. One more makes it forget all.
const KEPT_NUMBERS_MAX: usize = 64 * 1024;

/// An entry takes at least the space of so many numbers.
const ENTRY_NUMBERS: usize = 16;

/// What is counted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Documents,
    DocumentsWith(Term),
    /// The documents that have a word or a value in a column.
    DocumentsIn(String),
    WordsIn(String),
}

#[derive(Default)]
struct Kept {
    /// The number of deleted documents when they were counted.
    deleted: u32,
    /// A number for each partition.
    counts: BTreeMap<Subject, Arc<[u64]>>,
    numbers: usize,
}

/// What is kept about one part.
#[derive(Default)]
pub(crate) struct Tallies {
    /// The partition of each document, which is quicker to read here than from its column.
    partitions: OnceLock<Box<[u16]>>,
    kept: Mutex<Kept>,
}

/// The counts for some partitions in one part of an index.
pub(crate) struct Tally<'a> {
    pub(crate) part: &'a SegmentReader,
    pub(crate) columns: Arc<PartColumns>,
    /// Which partitions count, by their number; `None` if all do.
    pub(crate) partitions: Option<&'a [bool]>,
}

impl Tally<'_> {
    pub(crate) fn documents(&self) -> u64 {
        match self.partitions {
            None => self.part.num_docs().into(),
            Some(_) => self.kept(Subject::Documents, || self.count(self.all(), |_| 1)),
        }
    }

    pub(crate) fn documents_with(&self, term: &Term) -> tantivy::Result<u64> {
        let index = self.part.inverted_index(term.field())?;
        let Some(known) = index.get_term_info(term)? else { return Ok(0) };
        if self.partitions.is_none() && !self.part.has_deletes() {
            return Ok(known.doc_freq.into());
        }

        let mut postings = index.read_postings_from_terminfo(&known, IndexRecordOption::Basic)?;
        let documents = std::iter::successors(Some(postings.doc()), |_| Some(postings.advance()));
        let count = || self.count(documents.take_while(|doc| *doc != TERMINATED), |_| 1);
        Ok(match known.doc_freq {
            0..KEPT_DOCUMENTS_MIN => self.sum(&count()),
            _ => self.kept(Subject::DocumentsWith(term.clone()), count),
        })
    }

    /// The number of documents with words or values in a field, and the number of these. A text of nothing but stop
    /// words has none.
    pub(crate) fn of_field(&self, slot: &Slot) -> tantivy::Result<(u64, u64)> {
        Ok(match (self.columns.of(slot, self.part)?, slot.kind) {
            (Values::None, SlotKind::Text) if !slot.is_shared() => {
                let (norms, lengths) = (self.part.get_fieldnorms_reader(slot.field)?, lengths());
                self.with_lengths(slot, |doc| lengths[usize::from(norms.fieldnorm_id(doc))])
            }
            // Rounded like the others, because the field may have a slot of its own on another node.
            (Values::Long(words), SlotKind::Text) => self.with_lengths(slot, |doc| {
                let words = words.values_for_doc(doc).sum::<i64>() as u32;
                lengths()[usize::from(FieldNormReader::fieldnorm_to_id(words))]
            }),
            (Values::Long(values), _) => {
                self.with_lengths(slot, |doc| values.values_for_doc(doc).count() as u64)
            }
            (Values::Word(values), _) => self.with_lengths(slot, |doc| values.term_ords(doc).count() as u64),
            _ => (0, 0),
        })
    }

    fn with_lengths(&self, slot: &Slot, length: impl Fn(DocId) -> u64) -> (u64, u64) {
        let documents = || self.count(self.all(), |doc| length(doc).min(1));
        let documents = self.kept(Subject::DocumentsIn(slot.column.clone()), documents);
        (documents, self.kept(Subject::WordsIn(slot.column.clone()), || self.count(self.all(), length)))
    }

    fn all(&self) -> std::ops::Range<DocId> {
        0..self.part.max_doc()
    }

    /// Adds up the numbers of documents that are not deleted, for each partition.
    fn count(&self, documents: impl Iterator<Item = DocId>, number: impl Fn(DocId) -> u64) -> Vec<u64> {
        let read = || self.all().map(|doc| self.columns.partitions.get_val(doc) as u16).collect();
        let (partitions, alive) =
            (self.columns.tallies.partitions.get_or_init(read), self.part.alive_bitset());

        let mut counts = Vec::new();
        for doc in documents.filter(|doc| alive.is_none_or(|alive| alive.is_alive(*doc))) {
            let partition = usize::from(partitions[doc as usize]);
            if counts.len() <= partition {
                counts.resize(partition + 1, 0);
            }
            counts[partition] += number(doc);
        }
        counts
    }

    fn sum(&self, counts: &[u64]) -> u64 {
        match self.partitions {
            None => counts.iter().sum(),
            Some(wanted) => {
                counts.iter().zip(wanted).filter(|(_, counts)| **counts).map(|(count, _)| count).sum()
            }
        }
    }

    /// Counts without the lock, so that other searches do not wait.
    fn kept(&self, subject: Subject, count: impl FnOnce() -> Vec<u64>) -> u64 {
        let deleted = self.part.num_deleted_docs();
        let known = Some(self.lock())
            .filter(|kept| kept.deleted == deleted)
            .and_then(|kept| kept.counts.get(&subject).cloned());
        if let Some(counts) = known {
            return self.sum(&counts);
        }

        let counts: Arc<[u64]> = count().into();
        let mut kept = self.lock();
        if kept.deleted < deleted || kept.numbers > KEPT_NUMBERS_MAX {
            *kept = Kept { deleted, ..Kept::default() };
        }
        // A search that began before the last deletion has older numbers.
        if kept.deleted == deleted {
            kept.numbers += counts.len().max(ENTRY_NUMBERS);
            kept.counts.insert(subject, counts.clone());
        }
        self.sum(&counts)
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.columns.tallies.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The length that each norm stands for. Above 40 words that is a range of lengths, of which this takes the middle.
fn lengths() -> &'static [u64; 256] {
    static LENGTHS: OnceLock<[u64; 256]> = OnceLock::new();
    let least = |norm: usize| u64::from(FieldNormReader::id_to_fieldnorm(norm.min(255) as u8));
    // Halves are rounded up and down in turn.
    let middle = |norm: usize| (least(norm) + least(norm + 1) - 1 + norm as u64 % 2) / 2;
    LENGTHS.get_or_init(|| std::array::from_fn(middle))
}
