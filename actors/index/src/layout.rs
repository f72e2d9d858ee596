//! A document as one of tantivy's: each value goes to the slot of its field.

use crate::analysis::Tokens;
use crate::slots::{Slot, SlotKind, Slots, digits, whole};
use ringwork_search::document::{Fields, searched_fields};
use ringwork_search::limits::WORD_BYTES_MAX;
use ringwork_search::schema::{Analyzers, Field, Schema};
use ringwork_search::value::Value;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tantivy::schema::OwnedValue;
use tantivy::tokenizer::{PreTokenizedString, Token, TokenStream};
use tantivy::{TantivyDocument, f64_to_u64, i64_to_u64};

pub(crate) const ERROR_MARK: &str = "_yz_err";

/// A document while its values are added.
struct Layout<'a> {
    slots: &'a mut Arc<Slots>,
    document: TantivyDocument,
    /// The slots that have a value.
    seen: SmallVec<[tantivy::schema::Field; 16]>,
    /// The values of fields with several, so that each counts once in a facet.
    values: BTreeSet<(String, String)>,
    /// The columns of the fields without a slot.
    columns: BTreeMap<String, Vec<OwnedValue>>,
}

/// Lays out the searched values of a document. New fields get slots; searches keep the slots that they have.
pub(crate) fn document(schema: &Schema, slots: &mut Arc<Slots>, fields: &Fields) -> TantivyDocument {
    let (document, seen, values, columns) = Default::default();
    let mut layout = Layout { slots, document, seen, values, columns };
    let left_out = searched_fields(schema, fields, &mut |name, field, value| layout.add(name, field, value));

    // An object of kv is not checked when it is written, so it gets Riak's mark for what cannot be searched.
    let is_unmarked = left_out > 0 && fields.contains_key("_yz_id") && !fields.contains_key(ERROR_MARK);
    if is_unmarked {
        let mark = Fields::from_iter([(ERROR_MARK.to_owned(), "1".into())]);
        searched_fields(schema, &mark, &mut |name, field, value| layout.add(name, field, value));
    }

    let Layout { slots, mut document, columns, .. } = layout;
    if !columns.is_empty() {
        let columns = columns.into_iter().map(|(path, values)| (path, OwnedValue::Array(values)));
        document.add_object(slots.fixed.more, columns.collect());
    }
    document
}

/// A value as a word that sorts as the value does.
fn word_of(value: &Value<'_>) -> String {
    match value {
        Value::Text(text) => text.to_string(),
        Value::Long(number) => digits(i64_to_u64(*number)),
        Value::Double(number) => digits(f64_to_u64(*number)),
    }
}

impl Layout<'_> {
    fn add(&mut self, name: &str, field: &Field, value: Value<'_>) {
        let Some(kind) = SlotKind::of(&field.definition.kind) else { return };
        let is_repeated = |layout: &mut Self, name: &str| {
            field.definition.has_many && !layout.values.insert((name.to_owned(), word_of(&value)))
        };

        if let (true, Value::Text(text)) = (field.is_sortable_text, &value)
            && !is_repeated(self, &whole(name))
        {
            let start = Value::Text(text[..text.floor_char_boundary(WORD_BYTES_MAX)].into());
            self.put(&whole(name), SlotKind::Word, None, start);
        }
        if kind == SlotKind::Text || !is_repeated(self, name) {
            self.put(name, kind, field.analyzers.as_ref(), value);
        }
    }

    fn put(&mut self, name: &str, kind: SlotKind, analyzers: Option<&Arc<Analyzers>>, value: Value<'_>) {
        let mut own = self.slots.own(name).map(|(field, _)| *field);
        if own.is_none() && self.slots.has_room(kind) {
            Arc::make_mut(self.slots).assign(name, kind, analyzers);
            own = self.slots.own(name).map(|(field, _)| *field);
        }
        let Some(field) = own else { return self.share(name, &self.slots.get(name, kind), analyzers, value) };

        match value {
            Value::Text(text) => self.document.add_text(field, text),
            Value::Long(number) => self.document.add_i64(field, number),
            Value::Double(number) => self.document.add_f64(field, number),
        }
        if !self.seen.contains(&field) {
            self.seen.push(field);
            self.document.add_text(self.slots.fixed.names, name);
        }
    }

    fn share(&mut self, name: &str, slot: &Slot, analyzers: Option<&Arc<Analyzers>>, value: Value<'_>) {
        let column = self.columns.entry(slot.prefix.trim_end_matches(':').to_owned()).or_default();
        if column.is_empty() {
            self.document.add_text(self.slots.fixed.names, name);
        }

        if let (SlotKind::Text, Value::Text(text)) = (slot.kind, &value) {
            let mut tokens = Vec::new();
            Tokens::of(analyzers.map(Arc::as_ref), text, &mut Token::default()).process(&mut |token| {
                tokens.push(Token { text: format!("{}{}", slot.prefix, token.text), ..*token });
            });
            column.push(OwnedValue::I64(tokens.len() as i64));
            return self
                .document
                .add_pre_tokenized_text(slot.field, PreTokenizedString { text: String::new(), tokens });
        }

        self.document.add_text(slot.field, format!("{}{}", slot.prefix, word_of(&value)));
        column.push(match value {
            Value::Text(text) => OwnedValue::Str(text.into_owned()),
            Value::Long(number) => OwnedValue::I64(number),
            Value::Double(number) => OwnedValue::F64(number),
        });
    }
}
