//! `facet.range`: each range becomes a query.

use super::super::output::{Output, entries};
use super::super::request::SolrRequest;
use super::super::{Parameters, bad};
use super::values::compare;
use super::{Batch, escaped};
use ringwork_http::front::Problem;
use ringwork_search::schema::{Field, Kind};
use ringwork_search::value::{date_in, date_text, double, long, shown};

const RANGES_MAX: usize = 1000;

pub(super) struct Ranges {
    /// Where each range begins, and then where the last one ends.
    edges: Vec<Output>,
    gap: Output,
    /// The place of the first range among the queries of the batch.
    first: usize,
    /// `before`, `after` and `between`, with their places.
    others: Vec<(&'static str, usize)>,
    count_min: u64,
}

/// The values of an option that are all known, with `all` standing for each of them.
fn chosen(options: &Parameters, name: &str, known: &[&'static str]) -> Result<Vec<&'static str>, Problem> {
    let given: Vec<String> = options.names(name).iter().map(|value| value.to_lowercase()).collect();
    let has = |value: &str| given.iter().any(|given| given == value);
    match given
        .iter()
        .find(|value| !known.contains(&value.as_str()) && !["all", "none"].contains(&value.as_str()))
    {
        Some(other) => Err(bad(format!("{name}={:?} is not one of {}, all", shown(other), known.join(", ")))),
        None => {
            Ok(known.iter().copied().filter(|value| !has("none") && (has("all") || has(value))).collect())
        }
    }
}

impl Ranges {
    pub(super) fn of(
        asking: &SolrRequest<'_>,
        name: &str,
        options: &Parameters,
        batch: &mut Batch,
    ) -> Result<Self, Problem> {
        let of = |why: String| bad(format!("facet.range={}: {why}", shown(name)));
        let (edges, gap) = edges(asking, asking.field(name)?, options).map_err(of)?;
        let include = chosen(options, "facet.range.include", &["lower", "upper", "edge", "outer"])?;
        let has = |what: &str| include.contains(&what) || what == "lower" && include.is_empty();

        let mut count = |(from, with_from): (Option<&Output>, bool),
                         (to, with_to): (Option<&Output>, bool)| {
            let edge =
                |edge: Option<&Output>| edge.map_or("*".to_owned(), |edge| format!("\"{}\"", edge.as_text()));
            let (opens, closes) = (if with_from { '[' } else { '{' }, if with_to { ']' } else { '}' });
            batch.add_query(format!("{}:{opens}{} TO {}{closes}", escaped(name), edge(from), edge(to)))
        };
        let (with_start, with_end) = (has("lower") || has("edge"), has("upper") || has("edge"));
        let mut first = None;
        for (at, pair) in edges.windows(2).enumerate() {
            let from = (pair.first(), if at == 0 { with_start } else { has("lower") });
            first.get_or_insert(count(
                from,
                (pair.last(), if at + 2 == edges.len() { with_end } else { has("upper") }),
            ));
        }

        let (start, end) = (edges.first(), edges.last());
        let other = |which| match which {
            "before" => (which, count((None, true), (start, has("outer") || !with_start))),
            "after" => (which, count((end, has("outer") || !with_end), (None, true))),
            _ => (which, count((start, with_start), (end, with_end))),
        };
        let others = chosen(options, "facet.range.other", &["before", "after", "between"])?
            .into_iter()
            .map(other)
            .collect();
        let count_min = u64::try_from(options.number("facet.mincount", 0)?).unwrap_or_default();
        Ok(Self { edges, gap, first: first.unwrap_or_default(), others, count_min })
    }

    pub(super) fn answer(self, batch: &Batch) -> Output {
        let starts = self
            .edges
            .windows(2)
            .zip(self.first..)
            .map(|(pair, number)| (&pair[0], batch.query_count(number)));
        let starts = starts.filter(|(_, count)| *count >= self.count_min);
        let counts = Output::Pairs(
            starts.map(|(start, count)| (Some(start.as_text()), Output::count(count))).collect(),
        );

        let mut all = entries([("counts", counts), ("gap", self.gap)]);
        all.extend(
            self.others
                .iter()
                .map(|(name, number)| ((*name).to_owned(), Output::count(batch.query_count(*number)))),
        );
        let edge = |edge: Option<&Output>| edge.cloned().unwrap_or(Output::Null);
        all.extend(entries([("start", edge(self.edges.first())), ("end", edge(self.edges.last()))]));
        Output::Map(all)
    }
}

/// The edges of the ranges, and the gap between them.
fn edges(
    asking: &SolrRequest<'_>,
    field: &Field,
    options: &Parameters,
) -> Result<(Vec<Output>, Output), String> {
    let given = |what: &str| {
        options.get(&format!("facet.range.{what}")).ok_or(format!("it needs facet.range.{what}, too"))
    };
    let (gap, date) =
        (given("gap")?, |text: &str| date_in(text, asking.now_ms, asking.zone).map(Output::Date));
    let read = |text: &str| match field.definition.kind {
        Kind::Date => date(text),
        Kind::Long => long(text).map(|number| Output::long(field, number)),
        Kind::Double => double(text).map(|number| Output::double(field, number)),
        _ => Err("this is no field with numbers or dates".to_owned()),
    };
    let next = |edge: &Output| match edge {
        // A `+` that was not escaped in the URL has become a space.
        Output::Date(ms) => date(&format!("{}{}", date_text(*ms), gap.replace(' ', "+"))),
        Output::Float(number) => Ok(Output::Float(number + double(gap)? as f32)),
        Output::Double(number) => Ok(Output::Double(number + double(gap)?)),
        whole => Ok(Output::long(field, long(&whole.as_text())?.saturating_add(long(gap)?))),
    };

    let (mut edges, end) = (vec![read(given("start")?)?], read(given("end")?)?);
    if compare(&end, &edges[0]).is_lt() {
        return Err("its end is before its start".to_owned());
    }
    while let Some(last) = edges.last().filter(|last| compare(last, &end).is_lt()) {
        let edge = next(last)?;
        if compare(&edge, last).is_le() || edges.len() > RANGES_MAX {
            return Err(format!("it would have more than {RANGES_MAX} ranges, or its gap is not above 0"));
        }
        let is_cut = options.flag("facet.range.hardend") && compare(&edge, &end).is_gt();
        edges.push(if is_cut { end.clone() } else { edge });
    }
    Ok((edges, if field.definition.kind == Kind::Date { Output::text(gap) } else { read(gap)? }))
}
