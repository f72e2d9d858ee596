//! What is searched of a value that was stored for itself: the fields of JSON and XML, or the text. Names of inner
//! fields follow those of outer ones after a dot, as in `author.name_s`; attributes of XML have an `@` before them.

use crate::document::Fields;
use crate::limits::{DOCUMENT_BYTES_MAX, FIELD_NAME_BYTES_MAX, VALUES_MAX};
use roxmltree::{Document, Node, ParsingOptions};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;

/// How deep values can be nested.
const DEPTH_MAX: usize = 64;
const NODES_MAX: u32 = 200_000;
/// The size of all names and values that are taken from one value.
const TAKEN_BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;

/// The fields of a value. An error says why it has none.
pub fn fields_of(content_type: &str, bytes: &[u8]) -> Result<Fields, String> {
    extract(content_type, bytes).map(|(fields, _)| fields)
}

/// The same, and whether something is left out because it is beyond the limits of a document.
pub fn extract(content_type: &str, bytes: &[u8]) -> Result<(Fields, bool), String> {
    let kind = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let text = || std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned());

    let mut taken = Taken::default();
    if kind == "application/json" || kind.ends_with("+json") {
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        let read = (&mut taken).deserialize(&mut reader).and_then(|()| reader.end());
        read.map_err(|error| format!("it is not JSON: {error}"))?;
    } else if kind.ends_with("/xml") || kind.ends_with("+xml") {
        let options =
            ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..ParsingOptions::default() };
        let document = Document::parse_with_options(text()?.trim_start(), options);
        taken.element(document.map_err(|error| format!("it is not XML: {error}"))?.root_element());
    } else if kind.starts_with("text/") {
        let text = text()?;
        let start = &text[..text.floor_char_boundary(TAKEN_BYTES_MAX - "text".len())];
        taken.add(start.len(), || start.into());
        taken.is_cut |= start.len() < text.len();
    }
    Ok((taken.fields, taken.is_cut))
}

/// The fields so far, and the place in the value.
#[derive(Default)]
struct Taken {
    fields: Fields,
    name: String,
    depth: usize,
    values: usize,
    bytes: usize,
    is_cut: bool,
}

impl Taken {
    fn add(&mut self, value_bytes: usize, value: impl FnOnce() -> Json) {
        // A value may have no name, such as a whole document that is a number.
        let name = if self.name.is_empty() { "text" } else { &self.name };
        let bytes = self.bytes + name.len() + value_bytes;
        if self.values == VALUES_MAX || bytes > TAKEN_BYTES_MAX {
            self.is_cut = true;
            return;
        }

        (self.values, self.bytes) = (self.values + 1, bytes);
        match self.fields.get_mut(name) {
            Some(Json::Array(values)) => values.push(value()),
            Some(one) => *one = Json::Array(vec![one.take(), value()]),
            None => _ = self.fields.insert(name.to_owned(), value()),
        }
    }

    /// Reads an inner value. `None` if it lies too deep, or its name is too long.
    fn within<T>(&mut self, separator: char, name: &str, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let outer = self.name.len();
        if self.depth == DEPTH_MAX || outer + 1 + name.len() > FIELD_NAME_BYTES_MAX {
            self.is_cut = true;
            return None;
        }

        self.name.extend((outer > 0 && !name.is_empty()).then_some(separator));
        self.name.push_str(name);
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        self.name.truncate(outer);
        Some(read)
    }

    fn element(&mut self, node: Node<'_, '_>) {
        self.within('.', node.tag_name().name(), |taken| {
            for attribute in node.attributes() {
                let value = attribute.value();
                taken.within('@', attribute.name(), |taken| taken.add(value.len(), || value.into()));
            }
            for child in node.children() {
                match child.text().map(str::trim) {
                    Some(text) if child.is_text() && !text.is_empty() => {
                        taken.add(text.len(), || text.into())
                    }
                    _ if child.is_element() => taken.element(child),
                    _ => {}
                }
            }
        });
    }

    fn scalar<E>(&mut self, value: impl Into<Json>) -> Result<(), E> {
        self.add(size_of::<u64>(), || value.into());
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Taken {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Taken {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.add(text.len(), || text.into());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        let read = self.within('.', "", |taken| {
            while values.next_element_seed(&mut *taken)?.is_some() {}
            Ok(())
        });
        read.unwrap_or_else(|| IgnoredAny.visit_seq(values).map(drop))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            match self.within('.', &name, |taken| fields.next_value_seed(taken)) {
                Some(read) => read?,
                None => _ = fields.next_value::<IgnoredAny>()?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn extracted(kind: &str, text: &str) -> Json {
        fields_of(kind, text.as_bytes()).map_or_else(Json::String, Json::Object)
    }

    #[test]
    fn fields_of_json_xml_and_text() {
        let json = r#"{"name_s": "Ann", "tags_ss": ["a", "b"], 
            "home": {"town_s": "Rome", "rooms_i": 3}, "none": null}"#;
        let expected =
            json!({"name_s": "Ann", "tags_ss": ["a", "b"], "home.town_s": "Rome", "home.rooms_i": 3});
        assert_eq!(extracted("application/json; charset=utf-8", json), expected);
        let xml = r#"<book id="7"><title_t>Actors</title_t><tag_ss>a</tag_ss><tag_ss>b</tag_ss></book>"#;
        let expected = json!({"book@id": "7", "book.title_t": "Actors", "book.tag_ss": ["a", "b"]});
        assert_eq!(extracted("text/xml", xml), expected);
        assert_eq!(extracted("text/plain", "hello"), json!({"text": "hello"}));
        assert_eq!(extracted("image/png", "x"), json!({}));
        assert!(
            fields_of("application/json", b"{").is_err() && fields_of("application/xml", b"<a>").is_err()
        );
        let deep = "[".repeat(100) + &"]".repeat(100);
        assert_eq!(extracted("application/json", &deep), json!({}));
    }

    #[test]
    fn what_is_beyond_the_limits_is_reported() {
        let is_cut = |value: Json| extract("application/json", value.to_string().as_bytes()).unwrap().1;
        assert!(!is_cut(json!({ "a": vec![1; VALUES_MAX] })));
        assert!(is_cut(json!({ "a": vec![1; VALUES_MAX + 1] })));
        assert!(is_cut(json!({ "n".repeat(FIELD_NAME_BYTES_MAX): { "a": 1 } })));
    }
}
