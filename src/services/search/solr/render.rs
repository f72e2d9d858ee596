//! Renders responses as JSON or as Solr's XML.

use super::Answered;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use serde_json::{Map, Value};
use std::fmt::Write;

pub(super) fn response(status: StatusCode, header: Value, answered: Answered) -> HttpResponse {
    let Answered { mut body, as_xml, .. } = answered;
    let header = match (header, body.remove("responseHeader")) {
        (Value::Object(mut header), Some(Value::Object(more))) => {
            header.extend(more);
            Value::Object(header)
        }
        (header, _) => header,
    };
    if as_xml {
        let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<response>\n".to_owned();
        element(&mut xml, Some("responseHeader"), &header);
        body.iter().for_each(|(name, value)| element(&mut xml, Some(name), value));
        xml.push_str("</response>\n");
        return HttpResponse::build(status).content_type("application/xml; charset=UTF-8").body(xml);
    }
    let mut whole = Map::new();
    whole.insert("responseHeader".to_owned(), header);
    whole.extend(body);
    HttpResponse::build(status).json(whole)
}

fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            // XML cannot represent these characters.
            letter if letter.is_control() && !"\n\r\t".contains(letter) => escaped.push('\u{fffd}'),
            letter => escaped.push(letter),
        }
    }
    escaped
}

/// Writes a value as Solr does. Writing to a string cannot fail.
fn element(xml: &mut String, name: Option<&str>, value: &Value) {
    let named = name.map_or_else(String::new, |name| format!(" name=\"{}\"", escaped(name)));
    let simple = |xml: &mut String, tag: &str, text: &str| {
        let _ = writeln!(xml, "<{tag}{named}>{}</{tag}>", escaped(text));
    };
    match value {
        Value::Null => {
            let _ = writeln!(xml, "<null{named}/>");
        }
        Value::Bool(truth) => simple(xml, "bool", &truth.to_string()),
        Value::Number(number) if number.is_f64() => simple(xml, "double", &number.to_string()),
        Value::Number(number) if number.as_i64().is_some_and(|n| i32::try_from(n).is_ok()) => {
            simple(xml, "int", &number.to_string());
        }
        Value::Number(number) => simple(xml, "long", &number.to_string()),
        Value::String(text) => simple(xml, "str", text),
        Value::Array(values) => {
            let _ = writeln!(xml, "<arr{named}>");
            values.iter().for_each(|value| element(xml, None, value));
            xml.push_str("</arr>\n");
        }
        Value::Object(fields) => match fields.get("docs").and_then(Value::as_array) {
            Some(documents) => {
                let attribute =
                    |name: &str| fields.get(name).map_or_else(String::new, |v| format!(" {name}=\"{v}\""));
                let counts = ["numFound", "start", "maxScore"].map(attribute).concat();
                let _ = writeln!(xml, "<result{named}{counts}>");
                for document in documents {
                    xml.push_str("<doc>\n");
                    let fields = document.as_object().into_iter().flatten();
                    fields.for_each(|(name, value)| element(xml, Some(name), value));
                    xml.push_str("</doc>\n");
                }
                xml.push_str("</result>\n");
            }
            None => {
                let _ = writeln!(xml, "<lst{named}>");
                fields.iter().for_each(|(name, value)| element(xml, Some(name), value));
                xml.push_str("</lst>\n");
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_written_as_solr_writes_them() {
        let mut xml = String::new();
        let response =
            json!({ "numFound": 1, "start": 0, "docs": [{ "id": "a<b", "n": 7, "p": 1.5, "t": ["x"] }] });
        element(&mut xml, Some("response"), &response);
        let expected = "<result name=\"response\" numFound=\"1\" start=\"0\">\n<doc>\n<str name=\"id\">a&lt;b</str>\n\
            <int name=\"n\">7</int>\n<double name=\"p\">1.5</double>\n<arr name=\"t\">\n<str>x</str>\n</arr>\n</doc>\n\
            </result>\n";
        assert_eq!(xml, expected);
    }
}
