//! Which result comes first. Results of several nodes are merged by the values that they were sorted by, and a cursor
//! has the values of the last result. So the next page can come from any node.

use ringwork_core::wire::codec;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// One criterion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SortBy {
    /// A field; `None` for the score.
    pub field: Option<String>,
    /// Whether the largest comes first.
    pub descending: bool,
}

impl SortBy {
    /// The best first.
    pub fn score() -> Self {
        Self { field: None, descending: true }
    }
}

/// What a result has for one criterion.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum SortValue {
    /// A whole number, a date, or a truth value.
    Long(i64),
    /// A number, or the score.
    Double(f64),
    /// A text.
    Word(String),
    /// Nothing. Such results come last in both directions.
    Missing,
}

/// Reads `price desc, title asc`. The error says what would be right.
pub fn parse(text: &str) -> Result<Vec<SortBy>, String> {
    let mut all = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (field, direction) = part.rsplit_once(char::is_whitespace).unwrap_or((part, ""));
        let descending = match direction.to_ascii_lowercase().as_str() {
            "desc" => true,
            "asc" => false,
            _ => {
                return Err(format!(
                    "sort={text:?}: write a field and asc or desc, as in \"price desc, id asc\""
                ));
            }
        };
        let field = field.trim();
        if field.contains(['(', ' ']) {
            return Err(format!("sort by {field:?} is not supported: name a field, or score"));
        }
        all.push(SortBy { field: (field != "score").then(|| field.to_owned()), descending });
    }
    Ok(all)
}

/// The order of two results. Each has a value for every criterion, and then one that decides between equals.
pub fn compare(sort: &[SortBy], one: &[SortValue], other: &[SortValue]) -> Ordering {
    let directions = sort.iter().map(|by| by.descending).chain(std::iter::once(false));
    let mut pairs = one.iter().zip(other).zip(directions).map(|((one, other), descending)| {
        let order = match (one, other) {
            (SortValue::Missing, SortValue::Missing) => return Ordering::Equal,
            (SortValue::Missing, _) => return Ordering::Greater,
            (_, SortValue::Missing) => return Ordering::Less,
            (SortValue::Long(one), SortValue::Long(other)) => one.cmp(other),
            (SortValue::Double(one), SortValue::Double(other)) => one.total_cmp(other),
            (SortValue::Word(one), SortValue::Word(other)) => one.cmp(other),
            // Nodes that have another schema for a moment.
            _ => Ordering::Equal,
        };
        if descending { order.reverse() } else { order }
    });
    pairs.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// The cursor for the start of a list that is read page by page.
pub const CURSOR_START: &str = "*";

/// What a cursor contains: the criteria, and the values of the last result.
type Cursor = (Vec<SortBy>, Vec<SortValue>);

/// The cursor after a result.
pub fn cursor_after(sort: &[SortBy], last: &[SortValue]) -> String {
    let bytes = codec::encode(&(sort, last)).unwrap_or_default();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a cursor that was made for the same criteria.
pub fn cursor(text: &str, sort: &[SortBy]) -> Result<Vec<SortValue>, String> {
    let digit = |place: usize| text.as_bytes().get(place).and_then(|digit| char::from(*digit).to_digit(16));
    let byte = |place: usize| Some((digit(2 * place)? * 16 + digit(2 * place + 1)?) as u8);
    let bytes: Option<Vec<u8>> = (0..text.len().div_ceil(2)).map(byte).collect();
    let (of, values) = bytes
        .and_then(|bytes| codec::decode::<Cursor>(&bytes).ok())
        .ok_or("cursorMark is none that a search has returned; begin with *")?;
    if of != sort || values.len() != sort.len() + 1 {
        return Err("cursorMark belongs to another sort; keep the sort, or begin with *".to_owned());
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_ordered_by_each_criterion_and_then_by_their_id() {
        let sort = parse("price desc, name asc").unwrap();
        let result = |price: Option<f64>, name: &str, id: &str| {
            let price = price.map_or(SortValue::Missing, SortValue::Double);
            vec![price, SortValue::Word(name.to_owned()), SortValue::Word(id.to_owned())]
        };
        let mut all = [
            result(None, "a", "1"),
            result(Some(1.0), "b", "3"),
            result(Some(1.0), "b", "2"),
            result(Some(1.0), "a", "9"),
            result(Some(2.5), "z", "4"),
        ];
        all.sort_by(|one, other| compare(&sort, one, other));
        let ids: Vec<_> = all.iter().map(|values| values[2].clone()).collect();
        assert_eq!(ids, ["4", "9", "2", "3", "1"].map(|id| SortValue::Word(id.to_owned())));
        let mark = cursor_after(&sort, &all[0]);
        assert_eq!(cursor(&mark, &sort).as_ref(), Ok(&all[0]));
        assert!(cursor(&mark, &[]).is_err() && cursor("é", &sort).is_err() && cursor("0g", &sort).is_err());
    }

    #[test]
    fn criteria_are_read() {
        assert_eq!(parse("score desc"), Ok(vec![SortBy::score()]));
        assert_eq!(parse(" "), Ok(Vec::new()));
        assert!(parse("price").is_err() && parse("price up").is_err() && parse("sum(a) asc").is_err());
    }
}
