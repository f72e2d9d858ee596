//! Facets: the number of matching documents per value or range. A range facet becomes one query per range.

use super::{Parameters, bad};
use ringwork_node::front::Problem;
use ringwork_search::request::{Facets, Found};
use ringwork_search::schema::{Kind, Schema};
use ringwork_search::value::{date, date_text, double};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const VALUES_DEFAULT: i64 = 100;
const RANGES_MAX: usize = 1000;

/// The facets that a request asks for.
pub(super) struct FacetRequest {
    pub(super) facets: Facets,
    /// The number of plain queries; those of ranges follow.
    queries: usize,
    /// For each field the starts of its ranges.
    ranges: Vec<(String, Vec<String>)>,
    limit: usize,
    offset: usize,
    count_min: u64,
    by_value: bool,
    prefix: String,
}

impl FacetRequest {
    pub(super) fn of(parameters: &Parameters, schema: &Schema, now_ms: u64) -> Result<Option<Self>, Problem> {
        if !parameters.flag("facet") {
            return Ok(None);
        }
        for name in ["facet.pivot", "facet.interval", "facet.heatmap"] {
            if parameters.get(name).is_some() {
                return Err(bad(format!(
                    "{name} is not supported; there are facet.field, facet.query and facet.range"
                )));
            }
        }
        let limit = parameters.number("facet.limit", VALUES_DEFAULT)?;
        let mut queries: Vec<String> = parameters.all("facet.query").map(str::to_owned).collect();
        let plain = queries.len();
        let mut ranges = Vec::new();
        for field in parameters.all("facet.range") {
            let edges = edges(parameters, schema, field, now_ms)?;
            let pairs = edges.windows(2).map(|pair| format!("{field}:[\"{}\" TO \"{}\"}}", pair[0], pair[1]));
            queries.extend(pairs);
            ranges.push((field.to_owned(), edges));
        }
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let offset = usize::try_from(parameters.number("facet.offset", 0)?).unwrap_or_default();
        let by_value = parameters.get("facet.sort").is_some_and(|sort| sort == "index");
        let prefix = parameters.get("facet.prefix").unwrap_or_default().to_owned();
        // Only the most frequent values are needed, unless sorting by value or filtering by prefix. 0 means all.
        let shows_most_frequent = !by_value && prefix.is_empty();
        let values_max = if shows_most_frequent { limit.saturating_add(offset) } else { 0 };
        Ok(Some(Self {
            facets: Facets {
                fields: parameters.all("facet.field").map(str::to_owned).collect(),
                values_max,
                queries,
            },
            queries: plain,
            ranges,
            limit,
            offset,
            count_min: u64::try_from(parameters.number("facet.mincount", 0)?).unwrap_or_default(),
            by_value,
            prefix,
        }))
    }

    pub(super) fn answer(&self, found: &Found) -> Value {
        let fields = self.facets.fields.iter().zip(&found.field_counts);
        let fields: Map<String, Value> =
            fields.map(|(name, counts)| (name.clone(), Value::Array(self.values(counts)))).collect();
        let queries: Map<String, Value> = self.facets.queries[..self.queries]
            .iter()
            .zip(&found.query_counts)
            .map(|(query, count)| (query.clone(), json!(count)))
            .collect();
        let mut counts = found.query_counts.iter().skip(self.queries);
        let mut ranges = Map::new();
        for (field, edges) in &self.ranges {
            let of_field = edges.iter().take(edges.len().saturating_sub(1)).zip(counts.by_ref());
            let pairs: Vec<Value> = of_field
                .filter(|(_, count)| **count >= self.count_min)
                .flat_map(|(edge, count)| [json!(edge), json!(count)])
                .collect();
            ranges.insert(
                field.clone(),
                json!({ "counts": pairs, "start": edges.first(), "end": edges.last() }),
            );
        }
        json!({ "facet_queries": queries, "facet_fields": fields, "facet_ranges": ranges })
    }

    fn values(&self, counts: &BTreeMap<String, u64>) -> Vec<Value> {
        let wanted =
            |(value, count): &(&String, &u64)| value.starts_with(&self.prefix) && **count >= self.count_min;
        let mut all: Vec<(&String, &u64)> = counts.iter().filter(wanted).collect();
        if !self.by_value {
            all.sort_by(|one, other| other.1.cmp(one.1).then_with(|| one.0.cmp(other.0)));
        }
        let page = all.into_iter().skip(self.offset).take(self.limit);
        page.flat_map(|(value, count)| [json!(value), json!(count)]).collect()
    }
}

/// The edges of the ranges of a field.
fn edges(parameters: &Parameters, schema: &Schema, field: &str, now_ms: u64) -> Result<Vec<String>, Problem> {
    let given = |what: &str| {
        let own = parameters.get(&format!("f.{field}.facet.range.{what}"));
        let given = own.or_else(|| parameters.get(&format!("facet.range.{what}")));
        given.ok_or_else(|| bad(format!("facet.range={field} needs facet.range.{what}, too")))
    };
    let (start, end, gap) = (given("start")?, given("end")?, given("gap")?);
    let of = |why: String| bad(format!("facet.range={field}: {why}"));
    let mut edges = Vec::new();
    let too_many = || {
        bad(format!(
            "facet.range={field} would have more than {RANGES_MAX} ranges, or its gap is not above 0"
        ))
    };
    match schema.definition(field).map(|definition| &definition.kind) {
        Some(Kind::Date) => {
            let (mut at, end) = (date(start, now_ms).map_err(of)?, date(end, now_ms).map_err(of)?);
            edges.push(date_text(at));
            while at < end {
                let next = date(&format!("{}{gap}", date_text(at)), now_ms).map_err(of)?;
                if next <= at || edges.len() > RANGES_MAX {
                    return Err(too_many());
                }
                at = next;
                edges.push(date_text(at));
            }
        }
        Some(Kind::Long | Kind::Double) => {
            let (start, end, gap) =
                (double(start).map_err(of)?, double(end).map_err(of)?, double(gap).map_err(of)?);
            if gap <= 0.0 || (end - start) / gap > RANGES_MAX as f64 {
                return Err(too_many());
            }
            let steps = ((end - start) / gap).ceil().max(0.0) as usize;
            edges.extend((0..=steps).map(|step| (start + gap * step as f64).to_string()));
        }
        _ => return Err(bad(format!("facet.range={field}: this is no field with numbers or dates"))),
    }
    Ok(edges)
}
