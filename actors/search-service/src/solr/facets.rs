//! Facets and statistics: what is counted among all documents that match. Most of it is counted by the search itself.
//! What leaves out filters needs a further search for each set of filters.

mod ranges;
mod stats;
mod values;

use super::output::{Entries, Output, entries};
use super::request::{Labelled, SolrRequest};
use super::{Parameters, bad, table};
use ranges::Ranges;
use ringwork_http::front::Problem;
use ringwork_search::request::{Details, Found, Search};
use ringwork_search::value::shown;
use std::collections::BTreeMap;
use values::Values;

/// The most fields and queries that one request counts.
const COUNTED_MAX: usize = 4096;
/// The most searches for the pivots of one request.
const PIVOT_SEARCHES_MAX: usize = 2000;

/// One search that counts.
#[derive(Default)]
struct Batch {
    search: Search,
    details: Details,
    /// The most values that are needed of any of its fields.
    values_max: usize,
    found: Found,
}

impl Batch {
    fn add_query(&mut self, query: String) -> usize {
        self.search.facets.queries.push(query);
        self.search.facets.queries.len() - 1
    }

    /// Counts the values of a field. `unused` of them are wanted even if no document has them.
    fn add_field(&mut self, name: &str, prefix: &str, values_max: usize, unused: usize) -> usize {
        self.values_max = self.values_max.max(values_max);
        self.search.facets.values_max = if self.values_max == usize::MAX { 0 } else { self.values_max };
        self.search.facets.fields.push(name.to_owned());
        self.details.facet_values.push((prefix.to_owned(), unused));
        self.search.facets.fields.len() - 1
    }

    fn query_count(&self, number: usize) -> u64 {
        self.found.query_counts.get(number).copied().unwrap_or_default()
    }

    fn field_counts(&self, number: usize) -> impl Iterator<Item = (&String, &u64)> {
        self.found.field_counts.get(number).into_iter().flatten()
    }
}

/// What one parameter asks for, and where its batch has it.
enum Counted {
    Query(usize),
    Values(Values),
    Ranges(Ranges),
    Pivot(Vec<String>),
    Stats(stats::Stats),
}

/// All that a request counts.
pub(super) struct Counting<'a> {
    asking: &'a SolrRequest<'a>,
    /// By what is left out: 0 is the query, and the filters follow.
    batches: BTreeMap<Vec<usize>, Batch>,
    /// Each with its name in the answer, and its batch.
    counted: Vec<(String, Vec<usize>, Counted)>,
}

/// The name of a field in a query.
fn escaped(name: &str) -> String {
    name.chars()
        .flat_map(|letter| (!letter.is_alphanumeric()).then_some('\\').into_iter().chain([letter]))
        .collect()
}

impl<'a> Counting<'a> {
    /// `tags` has those of the query, and then of each filter.
    pub(super) fn of(
        asking: &'a SolrRequest<'a>,
        search: &Search,
        tags: &[Vec<String>],
    ) -> Result<Self, Problem> {
        let mut counting = Self { asking, batches: BTreeMap::new(), counted: Vec::new() };
        for (name, text) in &asking.parameters.0 {
            let switch = match name.as_str() {
                "facet.query" | "facet.field" | "facet.range" | "facet.pivot" => "facet",
                "stats.field" => "stats",
                _ => continue,
            };
            if asking.parameters.flag(switch) && !text.is_empty() {
                counting.add(name, text, search, tags)?;
            }
        }
        Ok(counting)
    }

    fn add(&mut self, kind: &str, text: &str, search: &Search, tags: &[Vec<String>]) -> Result<(), Problem> {
        let (asking, labelled) = (self.asking, self.asking.labelled(text)?);
        let is_excluded = |at: &usize| tags[*at].iter().any(|tag| labelled.excluded.contains(tag));
        let excluded: Vec<usize> = (0..tags.len()).filter(is_excluded).collect();
        let batch = self.batches.entry(excluded.clone()).or_insert_with(|| {
            let query = if excluded.contains(&0) { "*:*".to_owned() } else { search.query.clone() };
            let filters = (1..).zip(&search.filters).filter(|(at, _)| !excluded.contains(at));
            let filters = filters.map(|(_, filter)| filter.clone()).collect();
            Batch { search: Search { filters, ..asking.search(query) }, ..Batch::default() }
        });

        let field = labelled.rest.as_str();
        let counted = match kind {
            "facet.query" => Counted::Query(batch.add_query(asking.query(&labelled.text(), None)?)),
            "facet.field" => Counted::Values(Values::of(asking, field, &options(asking, &labelled)?, batch)?),
            "facet.range" => Counted::Ranges(Ranges::of(asking, field, &options(asking, &labelled)?, batch)?),
            "stats.field" => Counted::Stats(stats::Stats::of(asking, &labelled, batch)?),
            _ if labelled.local.pairs().next().is_some() => {
                return Err(bad("facet.pivot has only key and ex as local parameters"));
            }
            _ => Counted::Pivot(field.split(',').map(|name| name.trim().to_owned()).collect()),
        };
        let key = labelled
            .key
            .clone()
            .unwrap_or_else(|| if kind == "facet.query" { text } else { field }.to_owned());
        self.counted.push((key, excluded, counted));

        let count = |batch: &Batch| batch.search.facets.fields.len() + batch.search.facets.queries.len();
        match self.batches.values().map(count).sum() {
            0..=COUNTED_MAX => Ok(()),
            _ => Err(bad(format!("a request counts at most {COUNTED_MAX} fields, queries and ranges"))),
        }
    }

    /// Has the search of the request count what leaves out nothing.
    pub(super) fn add_to(&mut self, search: &mut Search, details: &mut Details) {
        if let Some(batch) = self.batches.get_mut(&Vec::new()) {
            search.facets = std::mem::take(&mut batch.search.facets);
            details.facet_values = std::mem::take(&mut batch.details.facet_values);
        }
    }

    /// `found` is the result of that search.
    pub(super) async fn answer(mut self, found: Found) -> Result<Entries, Problem> {
        let (asking, mut found) = (self.asking, Some(found));
        for (excluded, batch) in &mut self.batches {
            batch.found = match found.take().filter(|_| excluded.is_empty()) {
                Some(found) => found,
                None => asking.find(batch.search.clone(), batch.details.clone()).await?,
            };
        }

        let [mut queries, mut fields, mut ranges, mut pivots, mut stats] = Default::default();
        let mut searches_left = PIVOT_SEARCHES_MAX;
        for (key, excluded, counted) in self.counted {
            let batch = &self.batches[&excluded];
            let (list, output): (&mut Entries, _) = match counted {
                Counted::Query(number) => (&mut queries, Output::count(batch.query_count(number))),
                Counted::Values(values) => (&mut fields, values.answer(batch)),
                Counted::Ranges(of_field) => (&mut ranges, of_field.answer(batch)),
                Counted::Stats(of_field) => (&mut stats, of_field.answer(batch)),
                Counted::Pivot(names) => {
                    (&mut pivots, pivot(asking, batch.search.clone(), &names, &mut searches_left).await?)
                }
            };
            list.retain(|(other, _)| *other != key);
            list.push((key, output));
        }

        let mut answer = Entries::new();
        if asking.parameters.flag("facet") {
            let parts = [("facet_queries", queries), ("facet_fields", fields), ("facet_ranges", ranges)];
            let parts =
                parts.into_iter().chain(["facet_intervals", "facet_heatmaps"].map(|name| (name, Vec::new())));
            let parts = parts.chain((!pivots.is_empty()).then_some(("facet_pivot", pivots)));
            let parts = parts.map(|(name, part)| (name.to_owned(), Output::Map(part)));
            answer.push(("facet_counts".to_owned(), Output::Map(parts.collect())));
        }
        if asking.parameters.flag("stats") {
            answer.push(("stats".to_owned(), Output::Map(entries([("stats_fields", Output::Map(stats))]))));
        }
        Ok(answer)
    }
}

/// The options of a facet: its local parameters, then those for its field, then those for all.
fn options(asking: &SolrRequest<'_>, labelled: &Labelled) -> Result<Parameters, Problem> {
    if let Some((name, _)) = labelled.local.pairs().find(|(name, _)| !name.starts_with("facet.")) {
        return Err(bad(format!("the local parameter {} of a facet is not supported", shown(name))));
    }
    let mut options =
        Parameters(labelled.local.pairs().map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
    table::check(table::Routes::Reads, &options)?;
    options.0.extend(asking.parameters.of_field(&labelled.rest, "facet.").0);
    Ok(options)
}

/// Counts the values of the first field, and for each of them those of the next.
async fn pivot(
    asking: &SolrRequest<'_>,
    search: Search,
    names: &[String],
    searches_left: &mut usize,
) -> Result<Output, Problem> {
    const FIELDS_MAX: usize = 8;
    let too_many = || {
        bad(format!(
            "facet.pivot has at most {FIELDS_MAX} fields and {PIVOT_SEARCHES_MAX} branches; lower facet.limit"
        ))
    };
    let (name, inner) = names.split_first().filter(|_| names.len() <= FIELDS_MAX).ok_or_else(too_many)?;
    *searches_left = searches_left.checked_sub(1).ok_or_else(too_many)?;

    let options = asking.parameters.of_field(name, "facet.");
    let count_min = options.count("facet.pivot.mincount", 1)? as u64;
    let options = options.with(&[("facet.mincount", count_min.to_string())]);
    let mut batch =
        Batch { search: Search { facets: Default::default(), ..search.clone() }, ..Batch::default() };
    let values = Values::of(asking, name, &options, &mut batch)?;
    batch.found = asking.find(batch.search.clone(), batch.details.clone()).await?;

    let mut branches = Vec::new();
    for (value, count) in values.counts(&batch).into_iter().filter(|(_, count)| *count >= count_min) {
        let filter = match &value {
            Output::Null => format!("-{}:*", escaped(name)),
            value => format!(
                "{}:\"{}\"",
                escaped(name),
                value.as_text().replace('\\', "\\\\").replace('"', "\\\"")
            ),
        };
        let mut branch =
            entries([("field", Output::text(name)), ("value", value), ("count", Output::count(count))]);
        if !inner.is_empty() {
            let mut narrower = search.clone();
            narrower.filters.push(filter);
            let below = Box::pin(pivot(asking, narrower, inner, searches_left)).await?;

            // Solr leaves out an empty list, unless the documents without a value were counted.
            let counts_missing = asking.parameters.of_field(&inner[0], "facet.").flag("facet.missing");
            if counts_missing || below != Output::List(Vec::new()) {
                branch.push(("pivot".to_owned(), below));
            }
        }
        branches.push(Output::Map(branch));
    }
    Ok(Output::List(branches))
}
