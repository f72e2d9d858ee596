//! Words at given places: phrases with and without slop, synonyms that count as one word, and words whose field has no
//! lengths in tantivy. They match and score as in Lucene, where tantivy's phrases differ.

use crate::columns::{Columns, Values};
use crate::deadline::Deadline;
use crate::frequencies::{B, K1};
use crate::slots::Slot;
use std::sync::Arc;
use tantivy::columnar::Column;
use tantivy::fieldnorm::FieldNormReader;
use tantivy::postings::{Postings, SegmentPostings};
use tantivy::query::{EmptyScorer, EnableScoring, Explanation, Query, Scorer, Weight};
use tantivy::schema::IndexRecordOption;
use tantivy::{DocId, DocSet, Score, SegmentReader, TERMINATED, TantivyError};

/// The places of a phrase, each with the words that may be there.
pub(crate) type Places = Vec<(usize, Vec<String>)>;

/// A query for words at given positions.
#[derive(Clone)]
pub(crate) struct Phrase {
    pub(crate) slot: Slot,
    pub(crate) places: Places,
    /// By how many places the words may be moved, in all.
    pub(crate) slop: u32,
    /// The sum of the rarities of the words.
    pub(crate) rarity: f32,
    pub(crate) average_length: f32,
    /// Whether every document counts as one word long.
    pub(crate) omits_norms: bool,
    pub(crate) columns: Arc<Columns>,
    pub(crate) deadline: Deadline,
}

impl std::fmt::Debug for Phrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.places.fmt(f)
    }
}

impl Query for Phrase {
    fn weight(&self, _: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        Ok(Box::new(self.clone()))
    }
}

impl Phrase {
    /// How often each of these documents has the phrase, and how long its field is. They must match, and be in order.
    pub(crate) fn counts_and_lengths(
        &self,
        part: &SegmentReader,
        docs: &[DocId],
    ) -> tantivy::Result<Vec<(f32, u32)>> {
        let Some(mut matches) = self.matches(part, 1.0)? else { return Ok(Vec::new()) };
        let of = |doc: &DocId| (matches.seek(*doc) == *doc).then(|| (matches.count, matches.length()));
        Ok(docs.iter().map_while(of).collect())
    }

    /// `None` if a word is not in this part.
    fn matches(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Option<Matches>> {
        let index = part.inverted_index(self.slot.field)?;
        let needed = if self.places.len() > 1 {
            IndexRecordOption::WithFreqsAndPositions
        } else {
            IndexRecordOption::WithFreqs
        };

        let mut places = Vec::new();
        for (offset, words) in &self.places {
            let postings = words
                .iter()
                .filter_map(|word| index.read_postings(&self.slot.word(word), needed).transpose());
            let postings = postings.collect::<Result<Vec<_>, _>>()?;
            if postings.is_empty() {
                return Ok(None);
            }
            let twin = self.places.iter().position(|(_, others)| others == words).unwrap_or_default();
            places.push(Place { postings, offset: *offset as i64, twin, found: Vec::new(), at: 0 });
        }
        places.sort_by_key(Place::documents);

        let lengths = match self.columns.of(part)?.of(&self.slot, part)? {
            _ if self.omits_norms => Lengths::Norms(FieldNormReader::constant(part.max_doc(), 1)),
            Values::Long(column) => Lengths::Column(column),
            _ => Lengths::Norms(part.get_fieldnorms_reader(self.slot.field)?),
        };
        let (weight, average_length) = (boost * self.rarity, self.average_length);
        let (slop, deadline) = (self.slop.into(), self.deadline.clone());
        let mut matches =
            Matches { places, lengths, weight, average_length, slop, deadline, doc: 0, count: 0.0, steps: 0 };
        matches.find(0);
        Ok(Some(matches))
    }
}

impl Weight for Phrase {
    fn scorer(&self, part: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        Ok(match self.matches(part, boost)? {
            Some(matches) => Box::new(matches),
            None => Box::new(EmptyScorer),
        })
    }

    fn explain(&self, _: &SegmentReader, _: DocId) -> tantivy::Result<Explanation> {
        Err(TantivyError::InvalidArgument("phrases are not explained".to_owned()))
    }
}

enum Lengths {
    Norms(FieldNormReader),
    /// The number of words of each value.
    Column(Column<i64>),
}

/// One place of the phrase.
struct Place {
    postings: Vec<SegmentPostings>,
    offset: i64,
    /// The same for places with the same words. Two of them cannot use the same word of a document.
    twin: usize,
    /// Where the present document has these words, and which of them is looked at.
    found: Vec<u32>,
    at: usize,
}

impl Place {
    fn documents(&self) -> u32 {
        self.postings.iter().map(DocSet::size_hint).sum()
    }

    fn seek(&mut self, target: DocId) -> DocId {
        let seek = |postings: &mut SegmentPostings| {
            if postings.doc() < target { postings.seek(target) } else { postings.doc() }
        };
        self.postings.iter_mut().map(seek).min().unwrap_or(TERMINATED)
    }

    fn read(&mut self, doc: DocId) {
        self.found.clear();
        for postings in self.postings.iter_mut().filter(|postings| postings.doc() == doc) {
            postings.append_positions_with_offset(0, &mut self.found);
        }
        self.found.sort_unstable();
        self.at = 0;
    }

    /// Where the phrase would begin, going by this word.
    fn start(&self) -> i64 {
        i64::from(self.found[self.at]) - self.offset
    }

    fn step(&mut self) -> Option<i64> {
        (self.at + 1 < self.found.len()).then(|| {
            self.at += 1;
            self.start()
        })
    }
}

struct Matches {
    /// The rarest first.
    places: Vec<Place>,
    lengths: Lengths,
    weight: f32,
    average_length: f32,
    slop: i64,
    deadline: Deadline,
    doc: DocId,
    /// How often the present document has the phrase. A match with moved words counts less.
    count: f32,
    steps: u64,
}

impl Matches {
    fn find(&mut self, mut target: DocId) -> DocId {
        while target < TERMINATED {
            self.steps += 1;
            if !self.deadline.allows(self.steps * 16) {
                break;
            }
            if let Some(later) =
                self.places.iter_mut().map(|place| place.seek(target)).find(|doc| *doc > target)
            {
                target = later;
                continue;
            }

            self.count = self.count_in(target);
            if self.count > 0.0 {
                self.doc = target;
                return target;
            }
            target += 1;
        }
        self.doc = TERMINATED;
        TERMINATED
    }

    /// The number of words in the field of the present document.
    #[inline]
    fn length(&self) -> u32 {
        match &self.lengths {
            Lengths::Norms(norms) => norms.fieldnorm(self.doc),
            Lengths::Column(column) => {
                let words = column.values_for_doc(self.doc).sum::<i64>() as u32;
                FieldNormReader::id_to_fieldnorm(FieldNormReader::fieldnorm_to_id(words))
            }
        }
    }

    fn count_in(&mut self, doc: DocId) -> f32 {
        if let [only] = &self.places[..] {
            let here = only.postings.iter().filter(|postings| postings.doc() == doc);
            return here.map(Postings::term_freq).sum::<u32>() as f32;
        }
        self.places.iter_mut().for_each(|place| place.read(doc));
        let mut count = 0.0;
        if self.slop == 0 {
            self.count_exact(&mut count)
        } else {
            self.count_near(&mut count)
        };
        count
    }

    /// Ends with `None` when a word has no more places.
    fn count_exact(&mut self, count: &mut f32) -> Option<()> {
        let mut start = self.places[0].start();
        loop {
            let mut is_match = true;
            for place in &mut self.places {
                while place.start() < start {
                    place.step()?;
                }
                is_match &= place.start() == start;
                start = place.start();
            }
            if is_match {
                (*count, start) = (*count + 1.0, start + 1);
            }
        }
    }

    /// Moves the first word on until another one is first, and counts the narrowest window on that way.
    fn count_near(&mut self, count: &mut f32) -> Option<()> {
        let mut end = self.places.iter().map(Place::start).max()?;
        (0..self.places.len()).try_for_each(|place| self.separate(place, &mut end))?;

        while self.deadline.allows(self.steps * 16) {
            self.steps += 1;
            let order = |place: &usize| (self.places[*place].start(), self.places[*place].offset);
            let first = (0..self.places.len()).min_by_key(order)?;
            let second =
                (0..self.places.len()).filter(|other| *other != first).map(|other| order(&other).0).min()?;

            let mut width = end - self.places[first].start();
            let goes_on = loop {
                let Some(start) = self.places[first].step() else { break None };
                end = end.max(start);
                if self.separate(first, &mut end).is_none() {
                    break None;
                }
                match self.places[first].start() {
                    start if start > second => break Some(()),
                    start => width = width.min(end - start),
                }
            };
            if width <= self.slop {
                *count += 1.0 / (1.0 + width as f32);
            }
            goes_on?;
        }
        None
    }

    /// While two places use the same word of the document, the later one in the phrase moves on.
    fn separate(&mut self, mut moved: usize, end: &mut i64) -> Option<()> {
        loop {
            let used =
                |place: usize| (self.places[place].twin, self.places[place].found[self.places[place].at]);
            let Some(other) =
                (0..self.places.len()).find(|other| *other != moved && used(*other) == used(moved))
            else {
                return Some(());
            };
            moved = if self.places[other].offset > self.places[moved].offset { other } else { moved };
            *end = (*end).max(self.places[moved].step()?);
        }
    }
}

impl DocSet for Matches {
    fn advance(&mut self) -> DocId {
        self.find(self.doc.saturating_add(1))
    }

    fn seek(&mut self, target: DocId) -> DocId {
        if self.doc >= target { self.doc } else { self.find(target) }
    }

    fn doc(&self) -> DocId {
        self.doc
    }

    fn size_hint(&self) -> u32 {
        self.places[0].documents()
    }
}

impl Scorer for Matches {
    fn score(&mut self) -> Score {
        let length = self.length();
        self.weight * self.count / (self.count + K1 * (1.0 - B + B * length as f32 / self.average_length))
    }
}
