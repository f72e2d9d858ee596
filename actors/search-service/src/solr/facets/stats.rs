//! `stats.field`: statistics, calculated from how many documents have each value.

use super::super::bad;
use super::super::output::{Output, entries};
use super::super::parameters::truth;
use super::super::request::{Labelled, SolrRequest};
use super::values::{compare, number};
use super::{Batch, escaped};
use ringwork_http::front::Problem;
use ringwork_search::schema::{Field, Kind};
use ringwork_search::value::shown;

/// The figures that are shown unless local parameters choose some.
const USUAL: [&str; 8] = ["min", "max", "count", "missing", "sum", "sumOfSquares", "mean", "stddev"];
const FURTHER: [&str; 3] = ["countDistinct", "cardinality", "distinctValues"];

pub(super) struct Stats {
    field: Field,
    wanted: Vec<String>,
    /// The places of the counts in the batch.
    counts: usize,
    missing: usize,
}

impl Stats {
    pub(super) fn of(
        asking: &SolrRequest<'_>,
        labelled: &Labelled,
        batch: &mut Batch,
    ) -> Result<Self, Problem> {
        let (name, mut wanted) = (&labelled.rest, Vec::new());
        for (figure, value) in labelled.local.pairs() {
            match truth(value).filter(|_| USUAL.contains(&figure) || FURTHER.contains(&figure)) {
                Some(is_wanted) => wanted.extend(is_wanted.then(|| figure.to_owned())),
                None => {
                    return Err(bad(format!(
                        "{}={} of stats.field is not supported",
                        shown(figure),
                        shown(value)
                    )));
                }
            }
        }
        if labelled.local.pairs().next().is_none() {
            wanted = USUAL.map(str::to_owned).to_vec();
        }

        let (field, missing) =
            (asking.field(name)?.clone(), batch.add_query(format!("-{}:*", escaped(name))));
        Ok(Self { field, wanted, counts: batch.add_field(name, "", usize::MAX, 0), missing })
    }

    pub(super) fn answer(self, batch: &Batch) -> Output {
        let typed = |(value, count): (&String, &u64)| (Output::typed(&self.field, value), *count);
        let mut values: Vec<(Output, u64)> = batch.field_counts(self.counts).map(typed).collect();
        values.sort_by(|one, other| compare(&one.0, &other.0));

        let kind = &self.field.definition.kind;
        let is_number = matches!(kind, Kind::Long | Kind::Double);
        let edge = |edge: Option<&(Output, u64)>| match edge {
            Some((value, _)) if is_number => Output::Double(number(value)),
            edge => edge.map_or(Output::Null, |(value, _)| value.clone()),
        };
        let count: u64 = values.iter().map(|(_, count)| count).sum();
        let mut all = entries([
            ("min", edge(values.first())),
            ("max", edge(values.last())),
            ("count", Output::Long(count.cast_signed())),
            ("missing", Output::Long(batch.query_count(self.missing).cast_signed())),
            ("countDistinct", Output::Long(values.len() as i64)),
            ("cardinality", Output::Long(values.len() as i64)),
        ]);

        if is_number || *kind == Kind::Date {
            let sum_of = |power| {
                values.iter().fold(0.0, |sum, (value, count)| sum + number(value).powi(power) * *count as f64)
            };
            let (n, sum, squares) = (count as f64, sum_of(1), sum_of(2));
            let variance =
                if count > 1 { ((n * squares - sum * sum) / (n * (n - 1.0))).max(0.0) } else { 0.0 };
            let mean = match count {
                _ if is_number => Output::Double(sum / n),
                0 => Output::Null,
                _ => Output::Date((sum / n) as i64),
            };
            all.extend(entries([
                ("sum", Output::Double(sum)),
                ("sumOfSquares", Output::Double(squares)),
                ("mean", mean),
            ]));
            all.push(("stddev".to_owned(), Output::Double(variance.sqrt())));
        }
        all.push((
            "distinctValues".to_owned(),
            Output::List(values.into_iter().map(|(value, _)| value).collect()),
        ));
        all.retain(|(figure, _)| self.wanted.contains(figure));
        Output::Map(all)
    }
}
