//! `select`: converts Solr's parameters to a search, and the results to Solr's response format.

use super::bad;
use super::debug::Debugging;
use super::facets::Counting;
use super::field_list::{FieldList, fields_of, id_of};
use super::output::{Entries, Output, Page, entries};
use super::request::SolrRequest;
use ringwork_http::front::Problem;
use ringwork_search::limits::{CLAUSES_MAX, RESULTS_MAX};
use ringwork_search::order::{CURSOR_START, cursor, cursor_after, parse};
use ringwork_search::request::{Details, EXPLANATION, Highlight, Hit, Search};
use ringwork_search::value::shown;

const ROWS_DEFAULT: usize = 10;
/// The size of a tag around marked words.
const TAG_BYTES_MAX: usize = 256;

/// The answer to a search.
pub(super) struct Selected {
    pub(super) page: Page,
    /// The parts of the answer that follow the documents.
    pub(super) more: Entries,
    pub(super) hits: Vec<Hit>,
}

impl Selected {
    pub(super) fn into_body(self) -> Entries {
        entries([("response", Output::page(self.page))]).into_iter().chain(self.more).collect()
    }
}

/// `needs_whole` keeps all fields in the hits, whatever `fl` says.
pub(super) async fn answer(asking: &SolrRequest<'_>, needs_whole: bool) -> Result<Selected, Problem> {
    let (parameters, shown) = (asking.parameters, FieldList::of(asking, true)?);
    let (mut search, tags) = query_and_filters(asking)?;
    let (start, mark) = (parameters.count("start", 0)?, parameters.get("cursorMark"));
    let mut counting = Counting::of(asking, &search, &tags)?;
    let rows = parameters.count("rows", ROWS_DEFAULT)?;
    paged(asking, &mut search, start, rows)?;
    search.with_scores = shown.has_score();

    let mut details = Details::default();
    details.fields = shown.needed().filter(|_| !needs_whole);
    counting.add_to(&mut search, &mut details);
    if parameters.flag("hl") {
        highlighted(asking, &mut details)?;
    }
    let debugging = Debugging::begin(asking, &mut search, &mut details)?;
    let order = search.order();
    details.has_stable_scores = mark.is_some() && order.iter().any(|by| by.field.is_none());
    let mut found = asking.find(search, details).await?;

    // Clients ask for a million rows to get all. That is refused only if the page would be incomplete.
    let page_ends = (start.saturating_add(rows) as u64).min(found.total);
    if page_ends > RESULTS_MAX.max(start) as u64 && found.results.len() >= RESULTS_MAX {
        return Err(bad(format!(
            "{} documents match, and a page ends at result {RESULTS_MAX} at the latest; to read on, send fewer rows \
             with cursorMark=* and then each nextCursorMark",
            found.total
        )));
    }

    let mut hits = found.results.split_off(start.min(found.results.len()));
    let explanations = hits.iter_mut().map(|hit| hit.highlights.remove(EXPLANATION)).collect();
    let best_score = shown.has_score().then(|| found.best_score.unwrap_or_default());
    let mut page = Page { total: found.total, start, best_score, documents: Vec::new() };
    for hit in &hits {
        let document = shown.document(&hit.text, hit.score).await?;
        let is_search_1 =
            asking.index.is_immediate && parameters.get("wt").is_none_or(|format| format == "json");
        page.documents.push(if is_search_1 { as_in_search_1(asking, document) } else { document });
    }

    let mut more = Entries::new();
    if let Some(mark) = mark {
        let next = hits.last().map_or_else(|| mark.to_owned(), |last| cursor_after(&order, &last.order));
        more.push(("nextCursorMark".to_owned(), Output::Text(next)));
    }
    more.extend(counting.answer(found).await?);
    if parameters.flag("hl") {
        let parts = |(name, parts): (&String, &Vec<String>)| {
            (name.clone(), Output::List(parts.iter().map(Output::text).collect()))
        };
        let of = |hit: &Hit| {
            (
                id_of(&fields_of(&hit.text), &asking.schema),
                Output::Map(hit.highlights.iter().map(parts).collect()),
            )
        };
        more.push(("highlighting".to_owned(), Output::Map(hits.iter().map(of).collect())));
    }
    if let Some(debugging) = debugging {
        more.push(("debug".to_owned(), debugging.answer(asking, &hits, explanations).await?));
    }
    Ok(Selected { page, more, hits })
}

/// Also returns the tags of the query, and then those of each filter.
pub(super) fn query_and_filters(asking: &SolrRequest<'_>) -> Result<(Search, Vec<Vec<String>>), Problem> {
    let (text, parser) = (asking.parameters.get("q").unwrap_or_default(), asking.parameters.get("defType"));
    // What people type into a search box has no local parameters.
    let labelled =
        parser.is_none_or(|parser| parser == "lucene").then(|| asking.labelled(text)).transpose()?;
    let mut search =
        asking.search(asking.query(&labelled.as_ref().map_or(text.to_owned(), |of| of.text()), parser)?);
    let mut tags = vec![labelled.map(|of| of.tags).unwrap_or_default()];

    for filter in asking.parameters.all("fq").filter(|text| !text.trim().is_empty()) {
        let filter = asking.labelled(filter)?;
        if !filter.text().trim().is_empty() {
            search.filters.push(asking.query(&filter.text(), None)?);
            tags.push(filter.tags);
        }
    }
    match search.filters.len() {
        0..=CLAUSES_MAX => Ok((search, tags)),
        _ => Err(bad(format!("more than {CLAUSES_MAX} filters"))),
    }
}

fn paged(asking: &SolrRequest<'_>, search: &mut Search, start: usize, rows: usize) -> Result<(), Problem> {
    let parameters = asking.parameters;
    search.results_max = start.saturating_add(rows).min(RESULTS_MAX);
    search.without_text = start.min(RESULTS_MAX);

    search.sort = parse(parameters.get("sort").unwrap_or_default()).map_err(bad)?;
    search.after = match parameters.get("cursorMark") {
        Some(_) if start > 0 => return Err(bad("with cursorMark, start must be 0")),
        None | Some(CURSOR_START) => None,
        Some(mark) => Some(cursor(mark, &search.order()).map_err(bad)?),
    };
    Ok(())
}

/// Wraps a document in the format that Riak Search 1 clients expect.
fn as_in_search_1(asking: &SolrRequest<'_>, document: Entries) -> Entries {
    let named =
        |wanted: &str| document.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
    let id = named("_yz_rk").or_else(|| named(&asking.schema.unique_key)).unwrap_or(Output::Null);
    let (index, props) = (Output::text(asking.name), Output::Map(Vec::new()));
    entries([("id", id), ("index", index), ("fields", Output::Map(document)), ("props", props)])
}

fn highlighted(asking: &SolrRequest<'_>, details: &mut Details) -> Result<(), Problem> {
    let parameters = asking.parameters;
    let mut names = parameters.names("hl.fl");
    if names.is_empty() && parameters.get("defType").is_some_and(|parser| parser.ends_with("dismax")) {
        names.extend(
            parameters.names("qf").iter().filter_map(|field| field.split('^').next()).map(str::to_owned),
        );
    }
    if names.is_empty() {
        names.extend(parameters.get("df").map(str::to_owned).or(asking.schema.default_field.clone()));
    }

    // A field with options of its own may also be among those of a pattern.
    let is_listed =
        |field: &&str| names.iter().any(|pattern| ringwork_search::request::matches(pattern, field));
    let special =
        parameters.0.iter().filter_map(|(name, _)| Some(name.strip_prefix("f.")?.rsplit_once(".hl.")?.0));
    for field in special.filter(is_listed).collect::<std::collections::BTreeSet<_>>() {
        details.highlights.push(highlight(&parameters.of_field(field, "hl."), vec![field.to_owned()])?);
    }
    details.highlights.push(highlight(parameters, names)?);

    details.marked_query =
        parameters.get("hl.q").map(|text| asking.query(text, parameters.get("defType"))).transpose()?;
    details.marks_own_field = parameters.flag("hl.requireFieldMatch");
    details.summarises = parameters.flag("hl.defaultSummary");
    details.keeps_values = parameters.flag("hl.preserveMulti");
    details.escapes_html = match parameters.get("hl.encoder").unwrap_or("simple") {
        "html" => true,
        "simple" | "" => false,
        other => return Err(bad(format!("hl.encoder={:?} is neither html nor simple", shown(other)))),
    };
    Ok(())
}

fn highlight(options: &super::Parameters, fields: Vec<String>) -> Result<Highlight, Problem> {
    let tag = |end: &str, otherwise: &str| {
        let tag = options
            .get(&format!("hl.tag.{end}"))
            .or(options.get(&format!("hl.simple.{end}")))
            .unwrap_or(otherwise);
        let too_long = || bad(format!("a tag around marked words has at most {TAG_BYTES_MAX} bytes"));
        (tag.len() <= TAG_BYTES_MAX).then(|| tag.to_owned()).ok_or_else(too_long)
    };
    Ok(Highlight {
        fields,
        snippets_max: usize::try_from(options.number("hl.snippets", 1)?).unwrap_or(1),
        characters: usize::try_from(options.number("hl.fragsize", 100)?).unwrap_or(0),
        before: tag("pre", "<em>")?,
        after: tag("post", "</em>")?,
    })
}
