//! An answer before it is written. Solr's formats tell more types apart than JSON does, and keep the order of names.

use ringwork_search::schema::{Field, Kind};
use ringwork_search::value;

/// Names with their values.
pub(super) type Entries = Vec<(String, Output)>;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Output {
    Null,
    Bool(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    /// Milliseconds since 1970.
    Date(i64),
    Text(String),
    List(Vec<Output>),
    Map(Entries),
    /// Pairs whose order matters, such as the counts of a facet. `json.nl` says how JSON has them.
    Pairs(Vec<(Option<String>, Output)>),
    Document(Entries),
    Page(Box<Page>),
}

/// Some of the documents that a search has found.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Page {
    pub(super) total: u64,
    pub(super) start: usize,
    pub(super) best_score: Option<f32>,
    pub(super) documents: Vec<Entries>,
}

/// Builds [`Entries`].
pub(super) fn entries<const N: usize>(all: [(&str, Output); N]) -> Entries {
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

impl Output {
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    /// Java's clients expect 32 bits where they are enough.
    pub(super) fn count(count: u64) -> Self {
        i32::try_from(count).map_or(Self::Long(count.cast_signed()), Self::Int)
    }

    pub(super) fn page(page: Page) -> Self {
        Self::Page(Box::new(page))
    }

    /// A value with the type of its field; as text if it does not fit that.
    pub(super) fn typed(field: &Field, text: &str) -> Self {
        let typed = match field.definition.kind {
            Kind::Long => value::long(text).map(|number| Self::long(field, number)),
            Kind::Double => value::double(text).map(|number| Self::double(field, number)),
            Kind::Boolean => value::boolean(text).map(|truth| Self::Bool(truth != 0)),
            Kind::Date => value::date(text, 0).map(Self::Date),
            _ => Err(String::new()),
        };
        typed.unwrap_or_else(|_| Self::text(text))
    }

    pub(super) fn long(field: &Field, number: i64) -> Self {
        i32::try_from(number).ok().filter(|_| field.is_narrow).map_or(Self::Long(number), Self::Int)
    }

    /// A number keeps its 64 bits if 32 would change its digits.
    pub(super) fn double(field: &Field, number: f64) -> Self {
        let fits = || (number as f32).to_string().parse() == Ok(number);
        if field.is_narrow && fits() { Self::Float(number as f32) } else { Self::Double(number) }
    }

    /// A single value as Solr writes it in text.
    pub(super) fn as_text(&self) -> String {
        match self {
            Self::Bool(truth) => truth.to_string(),
            Self::Int(number) => number.to_string(),
            Self::Long(number) => number.to_string(),
            Self::Float(number) => {
                as_in_java(format!("{number:?}"), format!("{number:E}"), f64::from(*number))
            }
            Self::Double(number) => as_in_java(format!("{number:?}"), format!("{number:E}"), *number),
            Self::Date(ms) => value::date_text(*ms),
            Self::Text(text) => text.clone(),
            _ => String::new(),
        }
    }
}

fn as_in_java(plain: String, with_exponent: String, number: f64) -> String {
    match number.abs() {
        0.0 | 1e-3..1e7 => plain,
        _ if with_exponent.contains('.') => with_exponent,
        _ => with_exponent.replace('E', ".0E"),
    }
}
