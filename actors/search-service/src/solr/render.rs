//! Writes an answer as JSON, as Solr's XML or as CSV. `javabin` has the fourth format.

use super::output::{Entries, Output, Page};
use super::{Parameters, bad, javabin};
use quick_xml::Writer;
use quick_xml::events::{BytesDecl, BytesText, Event};
use ringwork_http::front::Problem;
use ringwork_search::value::shown;
use serde::ser::{Serialize, SerializeMap, SerializeSeq, Serializer};
use std::io;

/// How JSON has [`Output::Pairs`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PairsAs {
    Flat,
    Map,
    Lists,
    Maps,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Format {
    Json(PairsAs),
    Xml,
    Csv { separator: u8, value_separator: char, has_header: bool, columns: Vec<String> },
    Javabin,
}

impl Format {
    pub(super) fn of(parameters: &Parameters) -> Result<Self, Problem> {
        Ok(match parameters.get("wt").unwrap_or("json") {
            "json" | "standard" => Self::Json(match parameters.get("json.nl").unwrap_or("flat") {
                "flat" => PairsAs::Flat,
                "map" => PairsAs::Map,
                "arrarr" => PairsAs::Lists,
                "arrmap" => PairsAs::Maps,
                other => {
                    return Err(bad(format!(
                        "json.nl={:?} is not flat, map, arrarr or arrmap",
                        shown(other)
                    )));
                }
            }),
            "xml" => Self::Xml,
            "javabin" => Self::Javabin,
            "csv" => {
                let separator = parameters.letter("csv.separator")?.unwrap_or(b',');
                let names = parameters.names("fl").into_iter();
                Self::Csv {
                    separator,
                    value_separator: parameters.letter("csv.mv.separator")?.unwrap_or(separator).into(),
                    has_header: parameters.flag_or("csv.header", true),
                    columns: names.filter(|name| !name.contains(['*', '?', '['])).collect(),
                }
            }
            other => return Err(bad(format!("wt={:?} is not json, xml, csv or javabin", shown(other)))),
        })
    }

    /// The media type and the bytes. CSV can only have documents, so other answers are JSON.
    pub(super) fn write(&self, body: &Entries) -> io::Result<(&'static str, Vec<u8>)> {
        let page = body.iter().find_map(|(name, value)| match value {
            Output::Page(page) if name == "response" => Some(page),
            _ => None,
        });
        Ok(match (self, page) {
            (Self::Xml, _) => ("application/xml; charset=UTF-8", xml(body)?),
            (Self::Javabin, _) => ("application/octet-stream", javabin::write(body)),
            (Self::Csv { separator, value_separator, has_header, columns }, Some(page)) => {
                ("text/csv; charset=UTF-8", csv(page, *separator, *value_separator, *has_header, columns)?)
            }
            (Self::Json(pairs), _) => ("application/json", serde_json::to_vec(&AsJson(&body[..], *pairs))?),
            (Self::Csv { .. }, None) => Self::Json(PairsAs::Flat).write(body)?,
        })
    }
}

struct AsJson<T>(T, PairsAs);

impl Serialize for AsJson<&[(String, Output)]> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, AsJson(value, self.1))))
    }
}

impl Serialize for AsJson<&Output> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let json = |value| AsJson(value, self.1);
        match self.0 {
            Output::Null => to.serialize_unit(),
            Output::Bool(truth) => truth.serialize(to),
            Output::Int(number) => number.serialize(to),
            Output::Long(number) => number.serialize(to),
            Output::Float(number) => number.serialize(to),
            Output::Double(number) => number.serialize(to),
            Output::Date(_) => self.0.as_text().serialize(to),
            Output::Text(text) => text.serialize(to),
            Output::List(values) => to.collect_seq(values.iter().map(json)),
            Output::Map(entries) | Output::Document(entries) => AsJson(&entries[..], self.1).serialize(to),
            Output::Pairs(pairs) if self.1 == PairsAs::Map => to.collect_map(
                pairs.iter().map(|(name, value)| (name.as_deref().unwrap_or_default(), json(value))),
            ),
            Output::Pairs(pairs) => {
                let mut list = to.serialize_seq(None)?;
                for (name, value) in pairs {
                    match (self.1, name) {
                        (PairsAs::Lists, _) => list.serialize_element(&(name, json(value)))?,
                        (PairsAs::Maps, Some(name)) => {
                            list.serialize_element(&AsJson(&[(name.clone(), value.clone())][..], self.1))?
                        }
                        (PairsAs::Maps, None) => list.serialize_element(&json(value))?,
                        _ => list
                            .serialize_element(name)
                            .and_then(|()| list.serialize_element(&json(value)))?,
                    }
                }
                list.end()
            }
            Output::Page(page) => {
                let mut map = to.serialize_map(None)?;
                map.serialize_entry("numFound", &page.total)?;
                map.serialize_entry("start", &page.start)?;
                page.best_score.map(|score| map.serialize_entry("maxScore", &score)).transpose()?;
                map.serialize_entry("numFoundExact", &true)?;
                let documents: Vec<_> =
                    page.documents.iter().map(|fields| AsJson(&fields[..], self.1)).collect();
                map.serialize_entry("docs", &documents)?;
                map.end()
            }
        }
    }
}

fn xml(body: &Entries) -> io::Result<Vec<u8>> {
    let mut writer = Writer::new(Vec::new());
    writer.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;
    writer.create_element("response").write_inner_content(|writer| elements(writer, body))?;
    Ok(writer.into_inner())
}

/// XML cannot have some characters at all, not even escaped.
fn allowed(text: &str) -> String {
    let is_allowed = |letter| matches!(letter, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    text.chars().map(|letter| if is_allowed(letter) { letter } else { '\u{fffd}' }).collect()
}

fn elements(writer: &mut Writer<Vec<u8>>, entries: &Entries) -> io::Result<()> {
    entries.iter().try_for_each(|(name, value)| element(writer, Some(name), value))
}

fn element(writer: &mut Writer<Vec<u8>>, name: Option<&str>, value: &Output) -> io::Result<()> {
    let tag = match value {
        Output::Null => "null",
        Output::Bool(_) => "bool",
        Output::Int(_) => "int",
        Output::Long(_) => "long",
        Output::Float(_) => "float",
        Output::Double(_) => "double",
        Output::Date(_) => "date",
        Output::Text(_) => "str",
        Output::List(_) => "arr",
        Output::Map(_) | Output::Pairs(_) => "lst",
        Output::Document(_) => "doc",
        Output::Page(_) => "result",
    };
    let name = name.map(allowed);
    let start = writer.create_element(tag).with_attributes(name.as_deref().map(|name| ("name", name)));

    match value {
        Output::Null => start.write_empty(),
        Output::List(all) => {
            start.write_inner_content(|to| all.iter().try_for_each(|value| element(to, None, value)))
        }
        Output::Map(entries) | Output::Document(entries) => {
            start.write_inner_content(|to| elements(to, entries))
        }
        Output::Pairs(pairs) => start.write_inner_content(|to| {
            pairs.iter().try_for_each(|(name, value)| element(to, name.as_deref(), value))
        }),
        Output::Page(page) => {
            let score = page.best_score.map(|score| ("maxScore", Output::Float(score).as_text()));
            let counts = [("numFound", page.total.to_string()), ("start", page.start.to_string())];
            let all: Vec<_> =
                counts.into_iter().chain(score).chain([("numFoundExact", true.to_string())]).collect();
            let document = |to: &mut Writer<_>, fields| {
                to.create_element("doc").write_inner_content(|to| elements(to, fields)).map(drop)
            };
            let start = start.with_attributes(all.iter().map(|(name, value)| (*name, value.as_str())));
            start.write_inner_content(|to| page.documents.iter().try_for_each(|fields| document(to, fields)))
        }
        // A parser would turn a bare carriage return into a line feed.
        single => {
            let text = quick_xml::escape::escape(allowed(&single.as_text())).replace('\r', "&#13;");
            start.write_text_content(BytesText::from_escaped(text))
        }
    }
    .map(drop)
}

fn csv(page: &Page, separator: u8, between: char, has_header: bool, named: &[String]) -> io::Result<Vec<u8>> {
    let mut columns: Vec<&str> = named.iter().map(|name| name.split(':').next().unwrap_or(name)).collect();
    let mut known: std::collections::BTreeSet<&str> = columns.iter().copied().collect();
    let all = page.documents.iter().flatten().map(|(name, _)| name.as_str());
    columns.extend(all.filter(|name| *name != "score" && known.insert(name)));

    let mut writer = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
    if has_header && !columns.is_empty() {
        writer.write_record(&columns)?;
    }
    for fields in &page.documents {
        let cell = |column: &&str| match fields.iter().find(|(name, _)| name == column) {
            Some((_, Output::List(values))) => {
                let escaped = |value: &Output| {
                    let text =
                        value.as_text().replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r");
                    text.replace(between, &format!("\\{between}"))
                };
                values.iter().map(escaped).collect::<Vec<_>>().join(between.encode_utf8(&mut [0; 4]))
            }
            found => found.map(|(_, value)| value.as_text()).unwrap_or_default(),
        };
        writer.write_record(columns.iter().map(cell))?;
    }
    writer.into_inner().map_err(|error| error.into_error())
}

#[cfg(test)]
mod tests {
    use super::super::output::entries;
    use super::*;

    fn written(parameters: &str) -> String {
        let tags = Output::List(vec![Output::text("x,y"), Output::text("\u{ffff}")]);
        let document = entries([("id", Output::text("a<\"b")), ("at", Output::Date(500)), ("t", tags)]);
        let page = Output::page(Page { total: 1, documents: vec![document], ..Page::default() });
        let counts =
            Output::Pairs(vec![(Some("red".to_owned()), Output::Int(2)), (None, Output::Double(1e7))]);
        let format = Format::of(&Parameters::of(parameters).unwrap()).unwrap();
        String::from_utf8(format.write(&entries([("response", page), ("counts", counts)])).unwrap().1)
            .unwrap()
    }

    #[test]
    fn text_stays_text_in_every_format() {
        let xml = "<result name=\"response\" numFound=\"1\" start=\"0\" numFoundExact=\"true\"><doc>\
            <str name=\"id\">a&lt;&quot;b</str><date name=\"at\">1970-01-01T00:00:00.500Z</date><arr name=\"t\">\
            <str>x,y</str><str>\u{fffd}</str></arr></doc></result>\
            <lst name=\"counts\"><int name=\"red\">2</int><double>1.0E7</double></lst></response>";
        assert!(written("wt=xml").ends_with(xml), "{}", written("wt=xml"));
        assert_eq!(
            written("wt=csv&fl=t,*"),
            "t,id,at\n\"x\\,y,\u{ffff}\",\"a<\"\"b\",1970-01-01T00:00:00.500Z\n"
        );
        assert!(written("").ends_with(r#""counts":["red",2,null,10000000.0]}"#));
        assert!(written("json.nl=map").ends_with(r#""counts":{"red":2,"":10000000.0}}"#));
    }
}
