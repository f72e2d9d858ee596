//! `mlt` (more like this): finds documents similar to a given one. `ringwork-search` defines similarity.

use super::select::{self, fields, id_of};
use super::{Answered, Parameters, bad, directory_problem, timeout};
use crate::services::search::SearchNode;
use ringwork_index::words_of;
use ringwork_node::front::Problem;
use ringwork_search::document::Fields;
use ringwork_search::limits::CLAUSES_MAX;
use ringwork_search::request::{Hit, Search};
use ringwork_search::schema::Schema;
use ringwork_search::similar::{DocumentWords, Rules, candidates, clause, query};
use ringwork_search::value::text_of;
use serde_json::{Map, Value, json};

/// Maximum number of results with `mlt=true`. Each costs an additional search.
const DOCUMENTS_MAX: usize = 100;
const SIMILAR_DEFAULT: usize = 5;

fn rules(parameters: &Parameters) -> Result<Rules, Problem> {
    let otherwise = Rules::default();
    let words_max = parameters.count("mlt.maxqt", otherwise.words_max)?;
    if words_max > CLAUSES_MAX {
        return Err(bad(format!("mlt.maxqt={words_max} is above {CLAUSES_MAX}")));
    }
    Ok(Rules {
        count_min: parameters.count("mlt.mintf", otherwise.count_min as usize)? as u64,
        documents_min: parameters.count("mlt.mindf", otherwise.documents_min as usize)? as u64,
        documents_max: parameters.count("mlt.maxdf", usize::MAX >> 1)? as u64,
        letters_min: parameters.count("mlt.minwl", 0)?,
        // 0 stands for any length, as in Solr.
        letters_max: Some(parameters.count("mlt.maxwl", 0)?).filter(|most| *most > 0).unwrap_or(usize::MAX),
        words_max,
        is_weighted: parameters.flag("mlt.boost"),
    })
}

/// The parameters and weighted words of a search for documents similar to this one. `None` if no word qualifies.
async fn like(
    search: &SearchNode,
    name: &str,
    schema: &Schema,
    parameters: &Parameters,
    document: &Fields,
) -> Result<Option<(Parameters, Vec<(String, f64)>)>, Problem> {
    let names = parameters.names("mlt.fl");
    if names.is_empty() {
        return Err(bad("the parameter mlt.fl names the fields whose words are compared"));
    }
    let rules = rules(parameters)?;
    let mut words = DocumentWords::new();
    for field in &names {
        let value = document.get(field).unwrap_or(&Value::Null);
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        for text in values.iter().filter_map(text_of) {
            for (word, found) in words_of(schema, field, &text) {
                let count = found.count;
                words.entry(word).and_modify(|word| word.count += count).or_insert(found);
            }
        }
    }
    let text = candidates(&mut words, &rules, CLAUSES_MAX / 2);
    if text.is_empty() {
        return Ok(None);
    }
    let asked = Search {
        index: name.to_owned(),
        query: text,
        now_ms: search.core().clock.wall_ms(),
        within_ms: timeout(search, parameters)?.as_millis() as u64,
        ..Search::default()
    };
    let statistics = search.cluster.frequencies(asked).await;
    let Some((text, best)) = query(&words, &statistics, &rules) else { return Ok(None) };
    let id = document.get(&schema.unique_key).and_then(text_of).unwrap_or_default();
    let others = format!("-{}", clause(&schema.unique_key, &id));
    let mut like = parameters.with(&[("q", text), ("q.op", "OR".to_owned()), ("facet", "false".to_owned())]);
    like.0.push(("fq".to_owned(), others));
    Ok(Some((like, best)))
}

fn nothing() -> Value {
    json!({ "numFound": 0, "start": 0, "numFoundExact": true, "docs": [] })
}

/// `/solr/INDEX/mlt`: finds documents similar to the first result of a query.
pub(super) async fn answer(
    search: &SearchNode,
    name: &str,
    parameters: &Parameters,
) -> Result<Answered, Problem> {
    let (_, schema) = search.cluster.index(name).map_err(|error| directory_problem(&error))?;
    let first = [("rows", "1".to_owned()), ("start", "0".to_owned()), ("facet", "false".to_owned())];
    let mut first = parameters.with(&first);
    // Filters apply to the similar documents, not to the reference document.
    first.0.retain(|(name, _)| name != "fq");
    let of = select::answer(search, name, &first).await?;
    let mut body = Map::new();
    body.insert("match".to_owned(), of.body.get("response").cloned().unwrap_or_else(nothing));
    let mut words = Vec::new();
    let mut response = nothing();
    if let Some(document) = of.hits.first().map(fields)
        && let Some((like, best)) = like(search, name, &schema, parameters, &document).await?
    {
        response = select::answer(search, name, &like).await?.body.remove("response").unwrap_or(response);
        words = best;
    }
    body.insert("response".to_owned(), response);
    match parameters.get("mlt.interestingTerms") {
        None | Some("none") => {}
        Some("list") => {
            body.insert("interestingTerms".to_owned(), words.into_iter().map(|(word, _)| word).collect());
        }
        Some("details") => {
            let weighted = words.into_iter().flat_map(|(word, weight)| [json!(word), json!(weight)]);
            body.insert("interestingTerms".to_owned(), weighted.collect());
        }
        Some(other) => {
            return Err(bad(format!("mlt.interestingTerms={other:?} is not list, details or none")));
        }
    }
    Ok(Answered { body, as_xml: parameters.wants_xml(), ..Answered::default() })
}

/// Handles `mlt=true` in a search: adds similar documents for each result.
pub(super) async fn add(
    search: &SearchNode,
    name: &str,
    parameters: &Parameters,
    mut found: Answered,
) -> Result<Answered, Problem> {
    let (_, schema) = search.cluster.index(name).map_err(|error| directory_problem(&error))?;
    if found.hits.len() > DOCUMENTS_MAX {
        return Err(bad(format!("with mlt=true, rows is at most {DOCUMENTS_MAX}")));
    }
    let count = parameters.count("mlt.count", SIMILAR_DEFAULT)?.to_string();
    let mut parameters = parameters.with(&[("rows", count), ("start", "0".to_owned())]);
    parameters.0.retain(|(name, _)| !["fq", "sort", "cursorMark", "hl"].contains(&name.as_str()));
    let mut all = Map::new();
    for hit in &found.hits {
        let alike = alike(search, name, &schema, &parameters, hit).await?;
        all.insert(id_of(hit, &schema), alike);
    }
    found.body.insert("moreLikeThis".to_owned(), Value::Object(all));
    Ok(found)
}

async fn alike(
    search: &SearchNode,
    name: &str,
    schema: &Schema,
    parameters: &Parameters,
    hit: &Hit,
) -> Result<Value, Problem> {
    let Some((like, _)) = like(search, name, schema, parameters, &fields(hit)).await? else {
        return Ok(nothing());
    };
    let mut found = select::answer(search, name, &like).await?;
    Ok(found.body.remove("response").unwrap_or_else(nothing))
}
