//! Riak's key filters: a list of steps that each change a key or test it.

use super::{shown, wrong};
use crate::limits::{self, KvInputError};
use regex::bytes::Regex;
use serde_json::Value;
use std::cmp::Ordering;

/// The steps of a filter, and the members of its sets.
const STEPS_MAX: usize = 10_000;
/// Each takes up to a megabyte.
const PATTERNS_MAX: usize = 8;
/// The length of the text that `similar_to` compares with.
const SIMILAR_BYTES_MAX: usize = 256;

/// Decides by their keys which objects of a bucket are inputs. By default all are.
#[derive(Clone, Debug, Default)]
pub struct KeyFilter(Vec<Step>);

/// A key, or what steps have made of it.
#[derive(Clone, PartialEq, Debug)]
enum Term {
    Integer(i128),
    Float(f64),
    Text(Vec<u8>),
}

#[derive(Clone, Debug)]
enum Step {
    ToText,
    ToInteger,
    ToFloat,
    ToUpper,
    ToLower,
    /// The separators, and the number of the token, from 0.
    Tokenize(Vec<u8>, usize),
    UrlDecode,
    /// The results of a comparison that pass.
    Compare(Term, &'static [Ordering]),
    OneOf(Vec<Term>),
    Matches(Regex),
    SimilarTo(String, usize),
    StartsWith(Vec<u8>),
    EndsWith(Vec<u8>),
    All(Vec<KeyFilter>),
    Any(Vec<KeyFilter>),
    Not(KeyFilter),
}

impl Term {
    fn of(value: &Value) -> Option<Self> {
        let number =
            || value.as_number()?.as_i128().map(Self::Integer).or_else(|| value.as_f64().map(Self::Float));
        value.as_str().map(|text| Self::Text(text.into())).or_else(number)
    }

    /// As in Erlang, numbers come before texts.
    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Text(one), Self::Text(other)) => Some(one.cmp(other)),
            (Self::Text(_), _) => Some(Ordering::Greater),
            (_, Self::Text(_)) => Some(Ordering::Less),
            (Self::Integer(one), Self::Integer(other)) => Some(one.cmp(other)),
            (Self::Integer(one), Self::Float(other)) => (*one as f64).partial_cmp(other),
            (Self::Float(one), Self::Integer(other)) => one.partial_cmp(&(*other as f64)),
            (Self::Float(one), Self::Float(other)) => one.partial_cmp(other),
        }
    }

    fn bytes(&self) -> Option<&[u8]> {
        if let Self::Text(bytes) = self { Some(bytes) } else { None }
    }

    fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.bytes()?).ok()
    }
}

/// What a filter may still use.
struct Room {
    steps: usize,
    patterns: usize,
}

impl KeyFilter {
    pub(super) fn parse(value: &Value) -> Result<Self, KvInputError> {
        Self::parse_within(value, &mut Room { steps: STEPS_MAX, patterns: PATTERNS_MAX })
    }

    fn parse_within(value: &Value, room: &mut Room) -> Result<Self, KvInputError> {
        let steps = match value.as_array().map(Vec::as_slice) {
            // Clients write the operands of `and`, `or` and `not` both as one step and as a list of steps.
            Some([Value::String(_), ..]) => std::slice::from_ref(value),
            Some(steps) => steps,
            None => return Err(wrong(format!("key filters are a list, not {}", shown(value)))),
        };
        steps.iter().map(|step| Step::parse(step, room)).collect::<Result<_, _>>().map(Self)
    }

    /// Whether a key passes. It does not if a step cannot be applied, as `string_to_int` to a word.
    pub fn accepts(&self, key: &[u8]) -> bool {
        self.0.is_empty() || self.passes(Term::Text(key.to_vec()))
    }

    /// At most how much memory its regular expressions take.
    #[doc(hidden)]
    pub fn pattern_bytes_max(&self) -> usize {
        let of_step = |step: &Step| match step {
            Step::Matches(_) => limits::PATTERN_BYTES_MAX,
            Step::All(filters) | Step::Any(filters) => filters.iter().map(Self::pattern_bytes_max).sum(),
            Step::Not(filter) => filter.pattern_bytes_max(),
            _ => 0,
        };
        self.0.iter().map(of_step).sum()
    }

    fn passes(&self, term: Term) -> bool {
        self.0.iter().try_fold(term, |term, step| step.apply(term)).is_some()
    }
}

impl Step {
    fn parse(value: &Value, room: &mut Room) -> Result<Self, KvInputError> {
        let invalid = || wrong(format!("{} is no key filter; docs/mapreduce.md lists them", shown(value)));
        let Some([Value::String(name), arguments @ ..]) = value.as_array().map(Vec::as_slice) else {
            return Err(invalid());
        };
        let too_many =
            || wrong(format!("key filters have at most {STEPS_MAX} parts, and {PATTERNS_MAX} patterns"));
        room.steps = room.steps.checked_sub(1 + arguments.len()).ok_or_else(too_many)?;

        let mut filters =
            || arguments.iter().map(|of| KeyFilter::parse_within(of, room)).collect::<Result<_, _>>();
        match (name.as_str(), arguments) {
            ("and", [_, ..]) => filters().map(Self::All),
            ("or", [_, ..]) => filters().map(Self::Any),
            ("not", [_]) => filters().map(|all| Self::Not(KeyFilter(vec![Self::All(all)]))),
            ("matches", [Value::String(pattern)]) => {
                room.patterns = room.patterns.checked_sub(1).ok_or_else(too_many)?;
                limits::pattern(pattern).map(Self::Matches).map_err(wrong)
            }
            (name, _) => Self::simple(name, arguments).ok_or_else(invalid),
        }
    }

    fn simple(name: &str, arguments: &[Value]) -> Option<Self> {
        use Ordering::{Equal, Greater, Less};
        let compare = |value, passing| Some(Self::Compare(Term::of(value)?, passing));
        let count = |value: &Value| usize::try_from(value.as_u64()?).ok();
        Some(match (name, arguments) {
            ("int_to_string" | "float_to_string", []) => Self::ToText,
            ("string_to_int", []) => Self::ToInteger,
            ("string_to_float", []) => Self::ToFloat,
            ("to_upper", []) => Self::ToUpper,
            ("to_lower", []) => Self::ToLower,
            ("urldecode", []) => Self::UrlDecode,
            ("tokenize", [Value::String(separators), number]) => {
                let mut separators = separators.clone().into_bytes();
                separators.sort_unstable();
                separators.dedup();
                Self::Tokenize(separators, count(number)?.checked_sub(1)?)
            }
            ("eq", [value]) => compare(value, &[Equal])?,
            ("neq", [value]) => compare(value, &[Less, Greater])?,
            ("greater_than", [value]) => compare(value, &[Greater])?,
            ("greater_than_eq", [value]) => compare(value, &[Greater, Equal])?,
            ("less_than", [value]) => compare(value, &[Less])?,
            ("less_than_eq", [value]) => compare(value, &[Less, Equal])?,
            ("between", [low, high] | [low, high, Value::Bool(true)]) => Self::All(vec![KeyFilter(vec![
                compare(low, &[Greater, Equal])?,
                compare(high, &[Less, Equal])?,
            ])]),
            ("between", [low, high, Value::Bool(false)]) => {
                Self::All(vec![KeyFilter(vec![compare(low, &[Greater])?, compare(high, &[Less])?])])
            }
            ("set_member", members) => Self::OneOf(members.iter().map(Term::of).collect::<Option<_>>()?),
            ("similar_to", [Value::String(text), distance]) if text.len() <= SIMILAR_BYTES_MAX => {
                Self::SimilarTo(text.clone(), count(distance)?)
            }
            ("starts_with", [Value::String(text)]) => Self::StartsWith(text.as_str().into()),
            ("ends_with", [Value::String(text)]) => Self::EndsWith(text.as_str().into()),
            _ => return None,
        })
    }

    /// The term for the next step; `None` if the key does not pass.
    fn apply(&self, term: Term) -> Option<Term> {
        let text = |text: String| Some(Term::Text(text.into()));
        let passes = match self {
            Self::ToText => {
                return match term {
                    Term::Integer(number) => text(number.to_string()),
                    Term::Float(number) => text(format!("{number:?}")),
                    Term::Text(_) => None,
                };
            }
            Self::ToInteger => return term.text()?.parse().ok().map(Term::Integer),
            Self::ToFloat => return term.text()?.parse().ok().map(Term::Float),
            Self::ToUpper => return text(term.text()?.to_uppercase()),
            Self::ToLower => return text(term.text()?.to_lowercase()),
            Self::Tokenize(separators, number) => {
                let tokens = term.bytes()?.split(|byte| separators.contains(byte));
                return tokens
                    .filter(|token| !token.is_empty())
                    .nth(*number)
                    .map(|token| Term::Text(token.into()));
            }
            Self::UrlDecode => {
                let spaced: Vec<u8> =
                    term.bytes()?.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
                return Some(Term::Text(percent_encoding::percent_decode(&spaced).collect()));
            }
            Self::Compare(other, passing) => passing.contains(&term.compare(other)?),
            Self::OneOf(members) => {
                members.iter().any(|member| term.compare(member) == Some(Ordering::Equal))
            }
            Self::Matches(pattern) => pattern.is_match(term.bytes()?),
            Self::SimilarTo(other, distance) => strsim::levenshtein(term.text()?, other) <= *distance,
            Self::StartsWith(start) => term.bytes()?.starts_with(start),
            Self::EndsWith(end) => term.bytes()?.ends_with(end),
            Self::All(filters) => filters.iter().all(|filter| filter.passes(term.clone())),
            Self::Any(filters) => filters.iter().any(|filter| filter.passes(term.clone())),
            Self::Not(filter) => !filter.passes(term.clone()),
        };
        passes.then_some(term)
    }
}
