//! Javabin, the binary format that SolrJ uses by default: writes answers, and reads updates. Each value begins with a
//! tag. The tags of texts, small numbers and lists have a size in their lower five bits.

use super::output::{Entries, Output};
use super::update::{Budget, Command, Sink, Tree, add, deletes};
use ringwork_search::value::date_text;
use serde_json::Value as Json;

const VERSION: u8 = 2;
const NULL: u8 = 0;
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const SHORT: u8 = 4;
const DOUBLE: u8 = 5;
const INT: u8 = 6;
const LONG: u8 = 7;
const FLOAT: u8 = 8;
const DATE: u8 = 9;
const MAP: u8 = 10;
const DOCUMENT: u8 = 11;
const PAGE: u8 = 12;
const ITERATOR: u8 = 14;
const END: u8 = 15;
const INPUT_DOCUMENT: u8 = 16;
const ENTRY_ITERATOR: u8 = 17;
const ENTRY: u8 = 19;
const TEXT: u8 = 1 << 5;
const SMALL_INT: u8 = 2 << 5;
const SMALL_LONG: u8 = 3 << 5;
const LIST: u8 = 4 << 5;
const ORDERED_MAP: u8 = 5 << 5;
const PAIRS: u8 = 6 << 5;
/// A text that has a number, by which it is repeated.
const KNOWN_TEXT: u8 = 7 << 5;
const SIZE: u8 = 0x1f;

pub(super) fn write(body: &Entries) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    write_entries(&mut bytes, body);
    bytes
}

fn write_tag(bytes: &mut Vec<u8>, tag: u8, size: usize) {
    let Some(mut rest) = size.checked_sub(SIZE.into()) else { return bytes.push(tag | size as u8) };
    bytes.push(tag | SIZE);
    while rest > 0x7f {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

fn write_text(bytes: &mut Vec<u8>, text: &str) {
    write_tag(bytes, TEXT, text.len());
    bytes.extend(text.as_bytes());
}

fn write_entries(bytes: &mut Vec<u8>, entries: &Entries) {
    write_tag(bytes, ORDERED_MAP, entries.len());
    for (name, value) in entries {
        write_text(bytes, name);
        write_value(bytes, value);
    }
}

fn write_value(bytes: &mut Vec<u8>, value: &Output) {
    let mut fixed = |tag: u8, content: &[u8]| bytes.extend([tag].iter().chain(content));
    match value {
        Output::Null => fixed(NULL, &[]),
        Output::Bool(truth) => fixed(if *truth { TRUE } else { FALSE }, &[]),
        Output::Int(number) => fixed(INT, &number.to_be_bytes()),
        Output::Long(number) => fixed(LONG, &number.to_be_bytes()),
        Output::Float(number) => fixed(FLOAT, &number.to_be_bytes()),
        Output::Double(number) => fixed(DOUBLE, &number.to_be_bytes()),
        Output::Date(ms) => fixed(DATE, &ms.to_be_bytes()),
        Output::Text(text) => write_text(bytes, text),
        Output::List(values) => {
            write_tag(bytes, LIST, values.len());
            values.iter().for_each(|value| write_value(bytes, value));
        }
        Output::Map(entries) => write_entries(bytes, entries),
        Output::Pairs(pairs) => {
            write_tag(bytes, PAIRS, pairs.len());
            for (name, value) in pairs {
                write_value(bytes, &name.clone().map_or(Output::Null, Output::Text));
                write_value(bytes, value);
            }
        }
        Output::Document(fields) => {
            bytes.push(DOCUMENT);
            write_entries(bytes, fields);
        }
        Output::Page(page) => {
            bytes.push(PAGE);
            let (total, start) = (Output::Long(page.total.cast_signed()), Output::Long(page.start as i64));
            let score = page.best_score.map_or(Output::Null, Output::Float);
            write_value(bytes, &Output::List(vec![total, start, score, Output::Bool(true)]));
            write_tag(bytes, LIST, page.documents.len());
            for fields in &page.documents {
                bytes.push(DOCUMENT);
                write_entries(bytes, fields);
            }
        }
    }
}

/// Reads updates, one after the other. As in Solr, the deletes of each come after its documents.
pub(super) fn read(bytes: &[u8], unique_key: &str, sink: Sink<'_>) -> Result<(), String> {
    let mut reader = Reader { bytes, known: Vec::new(), budget: Budget::default() };
    while !reader.bytes.is_empty() {
        reader.known.clear();
        let (version, tag) = (reader.byte()?, reader.byte()?);
        if version != VERSION || tag & !SIZE != PAIRS {
            return Err(format!("the body is no update in version {VERSION} of javabin"));
        }

        let mut later = Vec::new();
        for _ in 0..reader.size(tag)? {
            reader.budget = Budget::for_commands();
            match reader.name()?.as_str() {
                "docs" | "docsMap" => reader.documents(unique_key, sink)?,
                "delById" => later.extend(deletes(reader.tree(0)?)?),
                "delByIdMap" => {
                    for (id, mut options) in
                        reader.tree(0)?.into_entries().map(|(id, of)| (id, of.into_entries()))
                    {
                        let version = options
                            .find(|(name, _)| name == "ver")
                            .map(|(_, version)| ("_version_".to_owned(), version));
                        let command = [("id".to_owned(), Tree::Value(id.into()))].into_iter().chain(version);
                        later.extend(deletes(Tree::Map(command.collect()))?);
                    }
                }
                "delByQ" => later.extend(reader.tree(0)?.into_texts().map(Command::DeleteQuery)),
                // The parameters are also in the URL.
                _ => drop(reader.tree(0)?),
            }
        }
        later.into_iter().try_for_each(&mut *sink)?;
    }
    Ok(())
}

struct Reader<'a> {
    bytes: &'a [u8],
    known: Vec<&'a str>,
    budget: Budget,
}

fn cut_short() -> String {
    "the javabin ends too early".to_owned()
}

impl<'a> Reader<'a> {
    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let (first, rest) = self.bytes.split_first_chunk().ok_or_else(cut_short)?;
        self.bytes = rest;
        Ok(*first)
    }

    fn byte(&mut self) -> Result<u8, String> {
        self.fixed().map(u8::from_be_bytes)
    }

    /// Takes this byte if it is the next one.
    fn eat(&mut self, tag: u8) -> bool {
        self.bytes.first() == Some(&tag) && self.byte().is_ok()
    }

    fn number(&mut self) -> Result<u64, String> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(number)
    }

    fn size(&mut self, tag: u8) -> Result<u64, String> {
        if tag & SIZE < SIZE {
            Ok((tag & SIZE).into())
        } else {
            Ok(self.number()?.saturating_add(SIZE.into()))
        }
    }

    fn text(&mut self, tag: u8) -> Result<&'a str, String> {
        let size = usize::try_from(self.size(tag)?).unwrap_or(usize::MAX);
        match (tag & !SIZE, size) {
            (TEXT, _) => {
                let text = self.bytes.split_off(..size).ok_or_else(cut_short)?;
                std::str::from_utf8(text).map_err(|_| "a text in the javabin is not UTF-8".to_owned())
            }
            (KNOWN_TEXT, 0) if self.bytes.first().is_some_and(|tag| tag & !SIZE == TEXT) => {
                let text = self.byte().and_then(|tag| self.text(tag))?;
                self.known.push(text);
                Ok(text)
            }
            (KNOWN_TEXT, 1..) if size <= self.known.len() => Ok(self.known[size - 1]),
            _ => Err("a text is missing in the javabin".to_owned()),
        }
    }

    fn name(&mut self) -> Result<String, String> {
        let name = self.byte().and_then(|tag| self.text(tag))?;
        self.budget.spend(name.len(), 0).map(|()| name.to_owned())
    }

    fn documents(&mut self, unique_key: &str, sink: Sink<'_>) -> Result<(), String> {
        if !self.eat(ITERATOR) {
            return if self.eat(NULL) {
                Ok(())
            } else {
                Err("the javabin has no list of documents".to_owned())
            };
        }
        while !self.eat(END) {
            self.budget = Budget::default();
            let has_options = self.eat(ENTRY);
            let document = self.tree(0)?;
            let options = has_options.then(|| self.tree(0)).transpose()?;
            let keeps = |(name, value): (String, Tree)| name == "ow" && value == Tree::Value(false.into());
            let overwrite = options.is_some_and(|options| options.into_entries().any(keeps)).then_some(false);
            sink(add(document, overwrite, (unique_key, false))?)?;
        }
        Ok(())
    }

    fn tree(&mut self, depth: usize) -> Result<Tree, String> {
        self.budget.spend(0, depth)?;
        let tag = self.byte()?;
        let value: Json = match (tag, tag & !SIZE) {
            (NULL, _) => Json::Null,
            (TRUE | FALSE, _) => (tag == TRUE).into(),
            (BYTE, _) => i8::from_be_bytes(self.fixed()?).into(),
            (SHORT, _) => i16::from_be_bytes(self.fixed()?).into(),
            (INT, _) => i32::from_be_bytes(self.fixed()?).into(),
            (LONG, _) => i64::from_be_bytes(self.fixed()?).into(),
            // By its digits: 0.1 must not become 0.10000000149.
            (FLOAT, _) => finite(f32::from_be_bytes(self.fixed()?).to_string().parse().unwrap_or(f64::NAN)),
            (DOUBLE, _) => finite(f64::from_be_bytes(self.fixed()?)),
            (DATE, _) => date_text(i64::from_be_bytes(self.fixed()?)).into(),
            (_, SMALL_INT | SMALL_LONG) => {
                let high = if tag & 0x10 == 0 { 0 } else { self.number()? };
                (high << 4 | u64::from(tag & 0x0f)).cast_signed().into()
            }
            (_, TEXT | KNOWN_TEXT) => {
                let text = self.text(tag)?;
                self.budget.spend(text.len(), depth).map(|()| text.into())?
            }
            _ => return self.collection(tag, depth + 1),
        };
        Ok(Tree::Value(value))
    }

    fn collection(&mut self, tag: u8, depth: usize) -> Result<Tree, String> {
        let mut left = match (tag, tag & !SIZE) {
            (ITERATOR | ENTRY_ITERATOR, _) => None,
            (MAP | INPUT_DOCUMENT, _) => Some(self.number()?),
            (_, LIST | ORDERED_MAP | PAIRS) => Some(self.size(tag)?),
            _ => return Err(format!("the javabin has a value of the type {tag}, which is not supported")),
        };

        let (mut values, mut entries) = (Vec::new(), Vec::new());
        let is_list = tag == ITERATOR || tag & !SIZE == LIST;
        while left.map_or_else(|| !self.eat(END), |left| left > 0) {
            left = left.map(|left| left - 1);
            // Weights of documents and fields, which Solr ignores, too.
            while tag == INPUT_DOCUMENT && self.eat(FLOAT) {
                self.fixed::<4>()?;
            }
            match self.bytes.first() {
                _ if is_list => values.push(self.tree(depth)?),
                Some(&INPUT_DOCUMENT) => {
                    entries.push((super::update::CHILDREN.to_owned(), self.tree(depth)?))
                }
                _ => entries.push((self.name()?, self.tree(depth)?)),
            }
        }
        if tag == INPUT_DOCUMENT && entries.is_empty() {
            return Err("a document without fields".to_owned());
        }
        Ok(if is_list { Tree::List(values) } else { Tree::Map(entries) })
    }
}

/// As text, a number that JSON cannot have is refused by its field.
fn finite(number: f64) -> Json {
    if number.is_finite() { number.into() } else { number.to_string().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// `{docs: [{id: "1", n_i: 20}], delByQ: ["*:*"]}` as SolrJ writes it.
    const UPDATE: &[u8] = b"\x02\xc2\xe0\x26delByQ\x81\x23*:*\xe0\x24docs\x0e\x10\x02\x08\x3f\x80\0\0\
        \xe0\x22id\x211\xe0\x23n_i\x54\x01\x0f";

    fn commands(bytes: &[u8]) -> Result<Vec<Command>, String> {
        let mut all = Vec::new();
        read(bytes, "id", &mut |command| {
            all.push(command);
            Ok(())
        })
        .map(|()| all)
    }

    #[test]
    fn an_update_is_read() {
        let [Command::Add { document, .. }, Command::DeleteQuery(query)] = &commands(UPDATE).unwrap()[..]
        else {
            panic!()
        };
        assert_eq!(
            (Json::Object(document.fields.clone()), query.as_str()),
            (serde_json::json!({"id": "1", "n_i": 20}), "*:*")
        );
        assert!((1..UPDATE.len()).all(|length| commands(&UPDATE[..length]).is_err()));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(at in 0..UPDATE.len(), bytes in prop::collection::vec(any::<u8>(), 0..12)) {
            let _ = commands(&[&UPDATE[..at], &bytes, &UPDATE[at..]].concat());
        }
    }
}
