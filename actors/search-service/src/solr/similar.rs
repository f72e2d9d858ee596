//! `mlt` (more like this): finds documents similar to a given one. `ringwork-search` defines similarity.

use super::field_list::{fields_of, id_of};
use super::output::{Entries, Output, Page, entries};
use super::request::SolrRequest;
use super::select::{self, Selected};
use super::{Parameters, bad};
use ringwork_http::front::Problem;
use ringwork_index::words_of;
use ringwork_search::document::{Fields, copies, values_of};
use ringwork_search::limits::CLAUSES_MAX;
use ringwork_search::similar::{DocumentWords, Rules, candidates, clause, query};
use ringwork_search::value::text_of;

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
    asking: &SolrRequest<'_>,
    document: &Fields,
) -> Result<Option<(Parameters, Vec<(String, f64)>)>, Problem> {
    let (parameters, schema) = (asking.parameters, &asking.schema);
    let (names, rules) = (parameters.names("mlt.fl"), rules(parameters)?);
    if names.is_empty() {
        return Err(bad("the parameter mlt.fl names the fields whose words are compared"));
    }

    let mut words = DocumentWords::new();
    for (name, text) in document
        .iter()
        .flat_map(|(name, json)| values_of(json).iter().filter_map(move |json| Some((name, text_of(json)?))))
    {
        let is_stored = |to: &String| schema.definition(to).is_some_and(|definition| definition.is_stored);
        let copied = copies(schema, name, &text).filter(|(to, _)| is_stored(to));
        for (field, text) in copied.chain([(name.clone(), &*text)]).filter(|(field, _)| names.contains(field))
        {
            for (word, found) in words_of(schema, &field, text) {
                let count = found.count;
                words.entry(word).and_modify(|word| word.count += count).or_insert(found);
            }
        }
    }
    let text = candidates(&mut words, &rules, CLAUSES_MAX / 2);
    if text.is_empty() {
        return Ok(None);
    }

    let statistics = asking.node.cluster.frequencies(asking.search(text)).await;
    let Some((text, best)) = query(&words, &statistics, &rules) else { return Ok(None) };
    let id = document.get(&schema.unique_key).and_then(text_of).unwrap_or_default();
    let mut like =
        parameters.with(&[("q", text), ("q.op", "OR".to_owned()), ("defType", "lucene".to_owned())]);
    like.0.push(("fq".to_owned(), format!("-{}", clause(&schema.unique_key, &id))));
    Ok(Some((like, best)))
}

/// The parameters without those that belong to the other one of two searches.
fn without(parameters: &Parameters, names: &[&str], rows: usize) -> Parameters {
    let mut parameters = parameters.with(&[("rows", rows.to_string())]);
    let is_dropped = |name: &str| {
        let always = ["fq", "start", "cursorMark", "facet", "stats", "hl", "debug", "debugQuery"];
        names.contains(&name) || always.contains(&name)
    };
    parameters.0.retain(|(name, _)| !is_dropped(name));
    parameters
}

/// `/solr/INDEX/mlt`: finds documents similar to the first result of a query.
pub(super) async fn answer(asking: &SolrRequest<'_>) -> Result<Entries, Problem> {
    let first = select::answer(&asking.with(&without(asking.parameters, &[], 1))?, true).await?;
    let like = match first.hits.first() {
        Some(hit) => like(asking, &fields_of(&hit.text)).await?,
        None => None,
    };

    let mut body = Entries::new();
    if asking.parameters.flag_or("mlt.match.include", true) {
        body.push(("match".to_owned(), Output::page(first.page)));
    }
    match &like {
        Some((like, _)) => body.extend(select::answer(&asking.with(like)?, false).await?.into_body()),
        None => body.extend(entries([("response", Output::page(Page::default()))])),
    }

    let words = like.into_iter().flat_map(|(_, words)| words);
    let words = match asking.parameters.get("mlt.interestingTerms") {
        None | Some("none") => return Ok(body),
        Some("list") => Output::List(words.map(|(word, _)| Output::Text(word)).collect()),
        Some("details") => {
            Output::Pairs(words.map(|(word, weight)| (Some(word), Output::Float(weight as f32))).collect())
        }
        Some(other) => {
            return Err(bad(format!("mlt.interestingTerms={other:?} is not list, details or none")));
        }
    };
    body.push(("interestingTerms".to_owned(), words));
    Ok(body)
}

/// Handles `mlt=true` in a search: adds similar documents for each result.
pub(super) async fn add(asking: &SolrRequest<'_>, found: &mut Selected) -> Result<(), Problem> {
    if found.hits.len() > DOCUMENTS_MAX {
        return Err(bad(format!("with mlt=true, rows is at most {DOCUMENTS_MAX}")));
    }
    let parameters =
        without(asking.parameters, &["sort"], asking.parameters.count("mlt.count", SIMILAR_DEFAULT)?);
    let asking = asking.with(&parameters)?;

    let mut all = Entries::new();
    for fields in found.hits.iter().map(|hit| fields_of(&hit.text)) {
        let page = match like(&asking, &fields).await? {
            Some((like, _)) => select::answer(&asking.with(&like)?, false).await?.page,
            None => Page::default(),
        };
        all.push((id_of(&fields, &asking.schema), Output::page(page)));
    }
    found.more.push(("moreLikeThis".to_owned(), Output::Map(all)));
    Ok(())
}
