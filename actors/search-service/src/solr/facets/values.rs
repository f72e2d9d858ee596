//! `facet.field`: which values of a field are shown, and in which order.

use super::super::output::Output;
use super::super::request::SolrRequest;
use super::super::{Parameters, bad};
use super::{Batch, escaped};
use ringwork_http::front::Problem;
use ringwork_search::limits::FACET_VALUES_MAX;
use ringwork_search::schema::Field;
use ringwork_search::value::shown;
use std::cmp::Ordering;

const VALUES_DEFAULT: i64 = 100;

pub(super) struct Values {
    field: Field,
    /// The places of the counts in the batch.
    counts: usize,
    missing: Option<usize>,
    limit: usize,
    offset: usize,
    count_min: u64,
    by_value: bool,
    prefix: String,
    /// What a value must contain, and whether in any case.
    part: (String, bool),
    left_out: Vec<String>,
}

/// The order of two values of one field.
pub(super) fn compare(one: &Output, other: &Output) -> Ordering {
    let whole = |value: &Output| match value {
        Output::Int(number) => Some(i64::from(*number)),
        Output::Long(number) | Output::Date(number) => Some(*number),
        Output::Bool(truth) => Some((*truth).into()),
        _ => None,
    };
    match (one, other, whole(one).zip(whole(other))) {
        (_, _, Some((one, other))) => one.cmp(&other),
        (Output::Text(one), Output::Text(other), _) => one.cmp(other),
        _ => number(one).total_cmp(&number(other)),
    }
}

pub(super) fn number(value: &Output) -> f64 {
    match value {
        Output::Date(ms) => *ms as f64,
        Output::Float(number) => f64::from(*number),
        value => value.as_text().parse().unwrap_or_default(),
    }
}

impl Values {
    pub(super) fn of(
        asking: &SolrRequest<'_>,
        name: &str,
        options: &Parameters,
        batch: &mut Batch,
    ) -> Result<Self, Problem> {
        let limit = options.number("facet.limit", VALUES_DEFAULT)?;
        let by_value = match options.get("facet.sort") {
            None => limit <= 0,
            Some("count" | "true") => false,
            Some("index" | "lex" | "false") => true,
            Some(other) => {
                return Err(bad(format!("facet.sort={:?} is neither count nor index", shown(other))));
            }
        };
        let text = |name| options.get(name).unwrap_or_default().to_owned();
        let left_out = options.get("facet.excludeTerms").into_iter().flat_map(split_at_commas);
        let mut values = Self {
            field: asking.field(name)?.clone(),
            counts: 0,
            missing: options.flag("facet.missing").then(|| batch.add_query(format!("-{}:*", escaped(name)))),
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            offset: options.count("facet.offset", 0)?,
            count_min: u64::try_from(options.number("facet.mincount", 0)?).unwrap_or_default(),
            by_value,
            prefix: text("facet.prefix"),
            part: (text("facet.contains"), options.flag("facet.contains.ignoreCase")),
            left_out: left_out.collect(),
        };

        // Where only the order decides, nodes need not send all values.
        let is_filtered = !values.part.0.is_empty() || !values.left_out.is_empty();
        let first = if is_filtered { usize::MAX } else { values.limit.saturating_add(values.offset).max(1) };
        let is_by_count = !by_value
            && values.prefix.is_empty()
            && matches!(Output::typed(&values.field, "0"), Output::Text(_));
        let shows_unused = values.count_min == 0 && !values.field.is_point;
        let unused = if shows_unused { first.min(FACET_VALUES_MAX) } else { 0 };
        values.counts =
            batch.add_field(name, &values.prefix, if is_by_count { first } else { usize::MAX }, unused);
        Ok(values)
    }

    /// The values that are shown. The documents without one come last, as `Null`.
    pub(super) fn counts(&self, batch: &Batch) -> Vec<(Output, u64)> {
        let (part, ignores_case) = &self.part;
        let has_part = |value: &str| {
            value.contains(part) || *ignores_case && value.to_lowercase().contains(&part.to_lowercase())
        };
        let is_wanted = |(value, count): &(&String, &u64)| {
            **count >= self.count_min
                && value.starts_with(&self.prefix)
                && has_part(value)
                && !self.left_out.contains(value)
        };

        let wanted = batch.field_counts(self.counts).filter(is_wanted);
        let mut all: Vec<_> =
            wanted.map(|(value, count)| (Output::typed(&self.field, value), *count)).collect();
        all.sort_by(|one, other| {
            let by_count = if self.by_value { Ordering::Equal } else { other.1.cmp(&one.1) };
            by_count.then_with(|| compare(&one.0, &other.0))
        });
        let missing = self.missing.map(|number| (Output::Null, batch.query_count(number)));
        all.into_iter().skip(self.offset).take(self.limit).chain(missing).collect()
    }

    pub(super) fn answer(&self, batch: &Batch) -> Output {
        let pair = |(value, count): (Output, u64)| {
            ((value != Output::Null).then(|| value.as_text()), Output::count(count))
        };
        Output::Pairs(self.counts(batch).into_iter().map(pair).collect())
    }
}

/// A backslash makes the next character part of a value.
fn split_at_commas(text: &str) -> Vec<String> {
    let (mut values, mut value, mut letters) = (Vec::new(), String::new(), text.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => value.extend(letters.next()),
            ',' => values.push(std::mem::take(&mut value)),
            _ => value.push(letter),
        }
    }
    values.push(value);
    values
}
