//! The fields of documents as fields of tantivy, whose schema is fixed while a field of ours can appear at any time. So
//! the index has a number of prepared fields of each kind, its *slots*, and a field gets one with its first value.
//! The fields that come when all slots are taken share three fields of tantivy. There, each of their words has a
//! prefix, and their columns are paths of a JSON field. That takes more time and space, and gives the same results.

use crate::analysis::Tokens;
use ringwork_search::schema::{Analyzers, Kind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tantivy::schema::{
    FAST, Field, IndexRecordOption, JsonObjectOptions, NumericOptions, Schema, SchemaBuilder,
    TextFieldIndexing, TextOptions,
};
use tantivy::tokenizer::{Token, Tokenizer, TokenizerManager};
use tantivy::{Term, f64_to_u64, i64_to_u64};

/// The kinds of slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum SlotKind {
    /// Words with their places.
    Text,
    /// Text that is taken as it is.
    Word,
    /// Whole numbers, dates, truth values.
    Long,
    /// Numbers.
    Double,
}

/// Slots of each kind in a new index. An unused one costs next to nothing, except that a text slot takes a byte for
/// each document.
const SLOTS: [(SlotKind, char, usize); 4] = [
    (SlotKind::Text, 't', 64),
    (SlotKind::Word, 'w', 96),
    (SlotKind::Long, 'l', 64),
    (SlotKind::Double, 'd', 32),
];

impl SlotKind {
    /// Where values of a type go; `None` if the type is not supported.
    pub(crate) fn of(kind: &Kind) -> Option<Self> {
        match kind {
            Kind::Text(_) => Some(Self::Text),
            Kind::Word => Some(Self::Word),
            Kind::Long | Kind::Date | Kind::Boolean => Some(Self::Long),
            Kind::Double => Some(Self::Double),
            Kind::Unsupported(_) => None,
        }
    }
}

/// A field of a document in the index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    pub(crate) kind: SlotKind,
    pub(crate) field: Field,
    /// Its name in tantivy, for columns.
    pub(crate) column: String,
    /// What its words begin with; empty if it has a slot of its own.
    pub(crate) prefix: String,
}

impl Slot {
    pub(crate) fn is_shared(&self) -> bool {
        !self.prefix.is_empty()
    }

    pub(crate) fn word(&self, word: &str) -> Term {
        Term::from_field_text(self.field, &[&self.prefix, word].concat())
    }

    pub(crate) fn long(&self, number: i64) -> Term {
        if self.is_shared() {
            self.word(&digits(i64_to_u64(number)))
        } else {
            Term::from_field_i64(self.field, number)
        }
    }

    pub(crate) fn double(&self, number: f64) -> Term {
        if self.is_shared() {
            self.word(&digits(f64_to_u64(number)))
        } else {
            Term::from_field_f64(self.field, number)
        }
    }

    /// A text that comes after all words of a shared field.
    pub(crate) fn end(&self) -> String {
        self.prefix.replace(':', ";")
    }
}

/// A number as a word with the same order.
pub(crate) fn digits(number: u64) -> String {
    format!("{number:016x}")
}

/// The name under which the whole text of a sortable text field is kept.
pub(crate) fn whole(name: &str) -> String {
    format!("{name}\0")
}

/// The fields that every document has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fixed {
    /// Identifies the document.
    pub(crate) id: Field,
    /// Decides between results that are equal otherwise, on all nodes alike.
    pub(crate) number: Field,
    /// The partition that it belongs to.
    pub(crate) partition: Field,
    /// The names of its fields.
    pub(crate) names: Field,
    /// The document itself.
    pub(crate) text: Field,
    /// The words of the text fields without a slot.
    more_texts: Field,
    /// The values of the other fields without a slot.
    more_words: Field,
    /// Their columns. That of a text has its number of words.
    pub(crate) more: Field,
}

const ID: &str = "id";
const MORE: &str = "more";
pub(crate) const NUMBER: &str = "number";
pub(crate) const PARTITION: &str = "partition";

/// Which field has which slot. Stored with each commit.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Assigned(BTreeMap<String, (SlotKind, usize)>);

impl Assigned {
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|name| name.strip_suffix('\0').unwrap_or(name))
    }
}

/// Which prepared field each field of the documents uses.
#[derive(Clone)]
pub(crate) struct Slots {
    pub(crate) fixed: Fixed,
    assigned: Assigned,
    fields: BTreeMap<SlotKind, Vec<(Field, String)>>,
    /// The number of assigned slots of each kind.
    taken: BTreeMap<SlotKind, usize>,
    analyzers: Vec<Arc<OnceLock<Arc<Analyzers>>>>,
}

/// The schema of a new index.
pub(crate) fn schema() -> Schema {
    let word = |index| {
        TextFieldIndexing::default().set_tokenizer("raw").set_fieldnorms(false).set_index_option(index)
    };
    let mut builder = SchemaBuilder::new();
    let only_indexed = TextOptions::default().set_indexing_options(word(IndexRecordOption::Basic));
    let with_column = TextOptions::from(FAST).set_indexing_options(word(IndexRecordOption::Basic));
    let number = NumericOptions::default().set_indexed().set_fast();
    builder.add_text_field(ID, only_indexed.clone());
    builder.add_i64_field(NUMBER, NumericOptions::default().set_fast());
    builder.add_u64_field(PARTITION, NumericOptions::default().set_fast());
    builder.add_text_field("names", only_indexed.clone());
    builder.add_text_field("text", TextOptions::default().set_stored());
    let with_places =
        TextOptions::default().set_indexing_options(word(IndexRecordOption::WithFreqsAndPositions));
    builder.add_text_field("more_texts", with_places);
    builder.add_text_field("more_words", only_indexed);
    builder.add_json_field(MORE, JsonObjectOptions::from(FAST));
    for (kind, letter, count) in SLOTS {
        for slot in 0..count {
            let name = format!("{letter}{slot}");
            match kind {
                SlotKind::Text => {
                    let words = TextFieldIndexing::default()
                        .set_tokenizer(&name)
                        .set_index_option(IndexRecordOption::WithFreqsAndPositions);
                    builder.add_text_field(&name, TextOptions::default().set_indexing_options(words))
                }
                SlotKind::Word => builder.add_text_field(&name, with_column.clone()),
                SlotKind::Long => builder.add_i64_field(&name, number.clone()),
                SlotKind::Double => builder.add_f64_field(&name, number.clone()),
            };
        }
    }
    builder.build()
}

impl Slots {
    /// The slots of an index with this schema; `None` if it is not one of ours.
    pub(crate) fn of(schema: &Schema, tokenizers: &TokenizerManager) -> Option<Self> {
        let fixed = Fixed {
            id: schema.get_field(ID).ok()?,
            number: schema.get_field(NUMBER).ok()?,
            partition: schema.get_field(PARTITION).ok()?,
            names: schema.get_field("names").ok()?,
            text: schema.get_field("text").ok()?,
            more_texts: schema.get_field("more_texts").ok()?,
            more_words: schema.get_field("more_words").ok()?,
            more: schema.get_field(MORE).ok()?,
        };
        let mut fields: BTreeMap<SlotKind, Vec<(Field, String)>> = BTreeMap::new();
        for (kind, letter, _) in SLOTS {
            let named = |slot: usize| format!("{letter}{slot}");
            let all = (0..).map_while(|slot| Some((schema.get_field(&named(slot)).ok()?, named(slot))));
            fields.insert(kind, all.collect());
        }
        let analyzers: Vec<_> = fields[&SlotKind::Text]
            .iter()
            .map(|(_, name)| {
                let analyzer = Arc::new(OnceLock::new());
                tokenizers
                    .register(name, SlotTokenizer { of_slot: analyzer.clone(), token: Token::default() });
                analyzer
            })
            .collect();
        Some(Self { fixed, assigned: Assigned::default(), fields, taken: BTreeMap::new(), analyzers })
    }

    /// Goes on with what an earlier run has assigned.
    pub(crate) fn restore(&mut self, assigned: Assigned, schema: &ringwork_search::schema::Schema) {
        for (name, (kind, slot)) in assigned.0 {
            let analyzers = schema.field(&name).and_then(|field| field.analyzers.as_ref());
            self.note(&name, kind, slot, analyzers);
        }
    }

    /// What is to be stored with a commit.
    pub(crate) fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// The field of tantivy that a field has for itself.
    pub(crate) fn own(&self, name: &str) -> Option<&(Field, String)> {
        let (kind, slot) = self.assigned.0.get(name)?;
        self.fields.get(kind)?.get(*slot)
    }

    /// Where the values of a field are, if there are any.
    pub(crate) fn get(&self, name: &str, kind: SlotKind) -> Slot {
        if let Some((field, column)) = self.own(name) {
            return Slot { kind, field: *field, column: column.clone(), prefix: String::new() };
        }
        let hash = siphasher::sip::SipHasher13::new().hash(name.as_bytes());
        let field = if kind == SlotKind::Text { self.fixed.more_texts } else { self.fixed.more_words };
        Slot { kind, field, column: format!("{MORE}.{hash:016x}"), prefix: format!("{hash:016x}:") }
    }

    /// Whether a new field of this kind gets a slot.
    pub(crate) fn has_room(&self, kind: SlotKind) -> bool {
        self.taken.get(&kind).copied().unwrap_or_default() < self.fields.get(&kind).map_or(0, Vec::len)
    }

    /// Gives a new field the next slot.
    pub(crate) fn assign(&mut self, name: &str, kind: SlotKind, analyzers: Option<&Arc<Analyzers>>) {
        debug_assert!(self.has_room(kind) && self.own(name).is_none());
        self.note(name, kind, self.taken.get(&kind).copied().unwrap_or_default(), analyzers);
    }

    fn note(&mut self, name: &str, kind: SlotKind, slot: usize, analyzers: Option<&Arc<Analyzers>>) {
        if let (SlotKind::Text, Some(cell), Some(analyzers)) = (kind, self.analyzers.get(slot), analyzers) {
            let _ = cell.set(analyzers.clone());
        }
        *self.taken.entry(kind).or_default() += 1;
        self.assigned.0.insert(name.to_owned(), (kind, slot));
    }
}

/// The tokenizer of a text slot: that of the field that has the slot.
#[derive(Clone)]
struct SlotTokenizer {
    of_slot: Arc<OnceLock<Arc<Analyzers>>>,
    token: Token,
}

impl Tokenizer for SlotTokenizer {
    type TokenStream<'a> = Tokens<'a>;

    fn token_stream<'a>(&'a mut self, text: &'a str) -> Tokens<'a> {
        Tokens::of(self.of_slot.get().map(Arc::as_ref), text, &mut self.token)
    }
}
