//! `select`: converts Solr's parameters to a search, and the results to Solr's response format.

use super::{Answered, Parameters, bad, directory_problem, facets, problem, timeout};
use crate::services::search::SearchNode;
use ringwork_node::front::Problem;
use ringwork_search::document::Fields;
use ringwork_search::limits::RESULTS_MAX;
use ringwork_search::order::{CURSOR_START, cursor, cursor_after, parse};
use ringwork_search::request::{Facets, Highlight, Hit, Search};
use ringwork_search::schema::{Kind, Schema};
use ringwork_search::value::{self, text_of};
use serde_json::{Map, Value, json};

const ROWS_DEFAULT: usize = 10;
/// Unsupported parameters that would change the results.
const UNSUPPORTED: [&str; 6] = ["group", "spellcheck", "stats", "json.facet", "collapse", "suggest"];

pub(super) async fn answer(
    search: &SearchNode,
    name: &str,
    parameters: &Parameters,
) -> Result<Answered, Problem> {
    let (index, schema) = search.cluster.index(name).map_err(|error| directory_problem(&error))?;
    let core = search.core();
    let now_ms = core.clock.wall_ms();
    if let Some(name) =
        UNSUPPORTED.into_iter().find(|name| parameters.get(name).is_some_and(|v| v != "false"))
    {
        return Err(bad(format!("{name} is not supported")));
    }
    if let Some(parser) = parameters.get("defType").filter(|parser| *parser != "lucene") {
        return Err(bad(format!("defType={parser:?} is not supported: queries are those of Lucene")));
    }
    let Some(query) = parameters.get("q") else {
        return Err(bad("the parameter q is missing; q=*:* finds everything"));
    };
    let needs_all = match parameters.get("q.op").map(str::to_ascii_lowercase).as_deref() {
        None => None,
        Some("and") => Some(true),
        Some("or") => Some(false),
        Some(other) => return Err(bad(format!("q.op={other:?} is neither AND nor OR"))),
    };
    let (start, rows) = (parameters.count("start", 0)?, parameters.count("rows", ROWS_DEFAULT)?);
    if start.saturating_add(rows) > RESULTS_MAX {
        return Err(bad(format!(
            "start and rows together are at most {RESULTS_MAX}; to read on, send cursorMark=* and then each \
             nextCursorMark"
        )));
    }
    let sort = parse(parameters.get("sort").unwrap_or_default()).map_err(bad)?;
    let mark = parameters.get("cursorMark");
    if mark.is_some() && start > 0 {
        return Err(bad("with cursorMark, start must be 0"));
    }
    let mut asked = Search {
        index: name.to_owned(),
        query: query.to_owned(),
        filters: parameters.all("fq").filter(|text| !text.is_empty()).map(str::to_owned).collect(),
        default_field: parameters.get("df").filter(|name| !name.is_empty()).map(str::to_owned),
        needs_all,
        sort,
        results_max: start + rows,
        without_text: start,
        now_ms,
        within_ms: timeout(search, parameters)?.as_millis() as u64,
        ..Search::default()
    };
    let order = asked.order();
    asked.after = match mark {
        None | Some(CURSOR_START) => None,
        Some(mark) => Some(cursor(mark, &order).map_err(bad)?),
    };
    let shown = Shown::of(parameters, &schema);
    asked.with_scores = shown.score;
    asked.highlight = highlight(parameters, &asked, &schema)?;
    let facets = facets::FacetRequest::of(parameters, &schema, now_ms)?;
    asked.facets = facets.as_ref().map_or_else(Facets::default, |asked| asked.facets.clone());
    let highlights = asked.highlight.is_some();
    let mut found = search.cluster.find(asked).await.map_err(|failure| problem(&failure))?;

    let page = found.results.get(start..).unwrap_or_default();
    let mut documents: Vec<Value> = page.iter().map(|hit| shown.document(hit)).collect();
    if index.is_immediate && parameters.get("wt").is_none_or(|format| format == "json") {
        documents = documents.into_iter().map(|document| as_in_search_1(name, &schema, document)).collect();
    }
    let mut response =
        json!({ "numFound": found.total, "start": start, "numFoundExact": true, "docs": documents });
    if shown.score {
        response["maxScore"] = short(found.best_score.unwrap_or_default());
    }
    let mut body = Map::new();
    let said: Map<String, Value> =
        parameters.0.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    body.insert("responseHeader".to_owned(), json!({ "params": said }));
    body.insert("response".to_owned(), response);
    if let Some(facets) = facets {
        body.insert("facet_counts".to_owned(), facets.answer(&found));
    }
    if highlights {
        let of = |hit: &Hit| (id_of(hit, &schema), json!(hit.highlights));
        body.insert("highlighting".to_owned(), Value::Object(page.iter().map(of).collect()));
    }
    if let Some(mark) = mark {
        let next = page.last().map_or_else(|| mark.to_owned(), |last| cursor_after(&order, &last.order));
        body.insert("nextCursorMark".to_owned(), json!(next));
    }
    let hits = found.results.split_off(start.min(found.results.len()));
    Ok(Answered { body, as_xml: parameters.wants_xml(), hits })
}

/// Converts a score to JSON without the extra digits that widening to `f64` would add.
fn short(score: f32) -> Value {
    json!(score.to_string().parse::<f64>().unwrap_or_default())
}

/// Wraps a document in the format that Riak Search 1 clients expect.
fn as_in_search_1(index: &str, schema: &Schema, document: Value) -> Value {
    let id = document.get("_yz_rk").or_else(|| document.get(&schema.unique_key)).cloned();
    json!({ "id": id, "index": index, "fields": document, "props": {} })
}

pub(super) fn fields(hit: &Hit) -> Fields {
    serde_json::from_str(&hit.text).unwrap_or_default()
}

pub(super) fn id_of(hit: &Hit, schema: &Schema) -> String {
    fields(hit).get(&schema.unique_key).and_then(text_of).unwrap_or_default().into_owned()
}

fn highlight(parameters: &Parameters, asked: &Search, schema: &Schema) -> Result<Option<Highlight>, Problem> {
    if !parameters.flag("hl") {
        return Ok(None);
    }
    let mut names = parameters.names("hl.fl");
    if names.is_empty() {
        names.extend(asked.default_field.clone().or_else(|| schema.default_field.clone()));
    }
    let word = |short: &str, long: &str, otherwise: &str| {
        parameters.get(short).or_else(|| parameters.get(long)).unwrap_or(otherwise).to_owned()
    };
    Ok(Some(Highlight {
        fields: names,
        snippets_max: usize::try_from(parameters.number("hl.snippets", 1)?).unwrap_or(1),
        characters: usize::try_from(parameters.number("hl.fragsize", 100)?).unwrap_or(100),
        before: word("hl.simple.pre", "hl.tag.pre", "<em>"),
        after: word("hl.simple.post", "hl.tag.post", "</em>"),
    }))
}

/// Which fields of a document a client wants to see.
struct Shown<'a> {
    schema: &'a Schema,
    /// `None` for all.
    names: Option<Vec<String>>,
    score: bool,
}

impl<'a> Shown<'a> {
    fn of(parameters: &Parameters, schema: &'a Schema) -> Self {
        let mut names = parameters.names("fl");
        // The score is included by default, because Riak's clients expect it.
        let score = names.is_empty() || names.iter().any(|name| name == "score");
        names.retain(|name| name != "score");
        let all = names.is_empty() || names.iter().any(|name| name == "*");
        Self { schema, names: (!all).then_some(names), score }
    }

    fn document(&self, hit: &Hit) -> Value {
        let mut shown = Map::new();
        for (name, json) in fields(hit) {
            let Some(definition) = self.schema.definition(&name).filter(|definition| definition.is_stored)
            else {
                continue;
            };
            if self.names.as_ref().is_some_and(|names| !names.contains(&name)) {
                continue;
            }
            let one = |json: &Value| typed(&definition.kind, json);
            let value = match &json {
                Value::Array(values) if definition.has_many => Value::Array(values.iter().map(one).collect()),
                Value::Array(values) => values.first().map_or(Value::Null, one),
                // A single value of a multi-valued field becomes an array, except text, which is returned as sent.
                json if definition.has_many && !matches!(definition.kind, Kind::Text(_)) => {
                    json!([one(json)])
                }
                json => one(json),
            };
            shown.insert(name, value);
        }
        if self.score {
            shown.insert("score".to_owned(), short(hit.score));
        }
        Value::Object(shown)
    }
}

/// Converts a value to the type of its field.
fn typed(kind: &Kind, json: &Value) -> Value {
    let Some(text) = text_of(json) else { return json.clone() };
    let typed = match kind {
        Kind::Long => value::long(&text).map(|number| json!(number)),
        Kind::Double => value::double(&text).map(|number| json!(number)),
        Kind::Boolean => value::boolean(&text).map(|truth| json!(truth != 0)),
        Kind::Date => value::date(&text, 0).map(|ms| json!(value::date_text(ms))),
        _ => Ok(Value::String(text.into_owned())),
    };
    typed.unwrap_or_else(|_| json.clone())
}
