//! The query language of Lucene and Solr, as a syntax tree. `parse` reads it. What a field's type makes of a term, the
//! index decides.

pub mod dismax;
pub mod local;
mod parse;

#[doc(hidden)]
pub use parse::{IsEmpty, parse_skipping};
pub use parse::{ParseError, parse};

/// The field of a term whose text is a query with [local parameters](local).
pub const NESTED: &str = "_query_";

/// A query.
#[derive(Clone, PartialEq, Debug)]
pub enum Query {
    /// All documents: `*:*`.
    All,
    /// A word, or several if the field splits it: `title:rust`.
    Term(Option<String>, String),
    /// Words in this order, with so many others between them: `"actors in rust"~2`.
    Phrase(Option<String>, String, u32),
    /// Words of a pattern: `ru*`, `r?st`.
    Pattern(Option<String>, Vec<Piece>),
    /// Words that match a regular expression as a whole: `/ru[a-z]+/`.
    Regex(Option<String>, String),
    /// Words that differ in at most so many letters: `rust~1`.
    Fuzzy(Option<String>, String, u8),
    /// Values between two others: `price:[10 TO 20}`.
    Range(Option<String>, Edge, Edge),
    /// Documents that have the field: `price:*`.
    Exists(Option<String>),
    /// Several queries. Without any, no document matches.
    Boolean(Vec<Clause>),
    /// Counts so many times as much: `title:rust^2`.
    Boost(Box<Query>, f32),
    /// Counts so much, however well a document matches: `title:rust^=2`.
    Constant(Box<Query>, f32),
}

/// A part of a boolean query.
#[derive(Clone, PartialEq, Debug)]
pub struct Clause {
    /// What it means for the whole.
    pub occurs: Occurs,
    /// The part.
    pub query: Query,
}

/// What a clause means for the whole query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Occurs {
    /// It must match.
    Must,
    /// It makes a document better. One of these must match if there is no clause that must.
    Should,
    /// It must not match.
    MustNot,
}

/// A part of a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Piece {
    /// This character.
    Character(char),
    /// `?`: any character.
    One,
    /// `*`: any characters, or none.
    Any,
}

/// An end of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edge {
    /// `*`.
    Open,
    /// With this value.
    Included(String),
    /// Without this value.
    Excluded(String),
}
