//! `debug`: shows how the queries of a search were understood, and how the score of each result comes about.

use super::bad;
use super::field_list::{fields_of, id_of};
use super::output::{Entries, Output, entries};
use super::parameters::truth;
use super::request::SolrRequest;
use ringwork_http::front::Problem;
use ringwork_platform::time::Moment;
use ringwork_search::request::{Details, Hit, Search};
use ringwork_search::value::shown;
use std::iter::Peekable;

/// The parts of `debug` that a request asks for.
pub(super) struct Debugging {
    /// The search, if its queries are shown.
    queries: Option<Search>,
    explains: bool,
    /// The beginning of the search, if its time is shown.
    begun: Option<Moment>,
}

impl Debugging {
    /// Adds what the answer needs to a search. `None` if the request does not ask for it.
    pub(super) fn begin(
        asking: &SolrRequest<'_>,
        search: &mut Search,
        details: &mut Details,
    ) -> Result<Option<Self>, Problem> {
        let parameters = asking.parameters;
        let [mut query, mut results, mut timing] = [parameters.flag("debugQuery"); 3];
        for part in parameters.all("debug") {
            match (part, truth(part)) {
                ("query", _) => query = true,
                ("results", _) => results = true,
                ("timing", _) => timing = true,
                ("all", _) | (_, Some(true)) => [query, results, timing] = [true; 3],
                // This follows a request through Solr's shards.
                ("track", _) | (_, Some(false)) => {}
                _ => {
                    return Err(bad(format!("debug={:?} is not query, results, timing or all", shown(part))));
                }
            }
        }

        let queries =
            query.then(|| Search { filters: search.filters.clone(), ..asking.search(search.query.clone()) });
        details.explains = results;
        search.with_scores |= results;
        let begun = timing.then(|| asking.node.core().clock.moment());
        Ok((query || results || timing).then_some(Self { queries, explains: results, begun }))
    }

    /// `explanations` has the lines of each hit. Nodes of earlier releases send none.
    pub(super) async fn answer(
        self,
        asking: &SolrRequest<'_>,
        hits: &[Hit],
        explanations: Vec<Option<Vec<String>>>,
    ) -> Result<Output, Problem> {
        let took = self.begun.map(|begun| asking.node.core().clock.moment().saturating_sub(begun));
        let mut all = match self.queries {
            Some(search) => queries(asking, search).await?,
            None => Entries::new(),
        };

        if self.explains {
            let is_structured = asking.parameters.flag("debug.explain.structured");
            let of = |(hit, lines): (&Hit, Option<Vec<String>>)| {
                let lines = lines?;
                let explanation = match is_structured {
                    true => trees(&mut lines.iter().peekable(), 0).pop()?,
                    false => Output::Text(format!("\n{}\n", lines.join("\n"))),
                };
                Some((id_of(&fields_of(&hit.text), &asking.schema), explanation))
            };
            all.push((
                "explain".to_owned(),
                Output::Map(hits.iter().zip(explanations).filter_map(of).collect()),
            ));
        }
        if let Some(took) = took {
            let time = entries([("time", Output::Double(took.as_millis() as f64))]);
            all.push(("timing".to_owned(), Output::Map(time)));
        }
        Ok(Output::Map(all))
    }
}

/// The query and the filters, as they were sent and as they were understood.
async fn queries(asking: &SolrRequest<'_>, search: Search) -> Result<Entries, Problem> {
    let mut details = Details::default();
    details.shows_queries = true;
    let found = asking.find(search, details).await?;
    let mut parsed =
        found.field_counts.into_iter().filter_map(|all| all.into_keys().next()).map(Output::Text);

    let sent = Output::text(asking.parameters.get("q").unwrap_or_default());
    let mut all = entries([("rawquerystring", sent.clone()), ("querystring", sent)]);
    if let Some(query) = parsed.next() {
        all.extend(entries([("parsedquery", query.clone()), ("parsedquery_toString", query)]));
    }
    let filters: Vec<_> = asking.parameters.all("fq").map(Output::text).collect();
    if !filters.is_empty() {
        let parsed = Output::List(parsed.collect());
        all.extend(entries([("filter_queries", Output::List(filters)), ("parsed_filter_queries", parsed)]));
    }
    Ok(all)
}

/// Reads the next lines that have this indentation, each with those below it. The limits of a query bound the depth.
fn trees<'a>(lines: &mut Peekable<impl Iterator<Item = &'a String>>, indentation: usize) -> Vec<Output> {
    let mut all = Vec::new();
    while let Some(line) = lines.next_if(|line| line.len() - line.trim_start().len() == indentation) {
        let (value, text) = line.trim_start().split_once(" = ").unwrap_or_default();
        let value = Output::Float(value.parse().unwrap_or_default());
        let mut tree =
            entries([("match", Output::Bool(true)), ("value", value), ("description", Output::text(text))]);

        let details = trees(lines, indentation + 2);
        tree.extend((!details.is_empty()).then(|| ("details".to_owned(), Output::List(details))));
        all.push(Output::Map(tree));
    }
    all
}
