//! Erlang's external term format, and terms as the JSON values of a job. The library allocates whatever a length says,
//! recurses without a limit, and panics on some tags. So the bytes are measured before it gets them.
//!
//! An object is `{struct, Pairs}`, as in Riak. Other tuples and atoms become objects with a reserved name.

use super::wrong;
use eetf::{Atom, BigInteger, Binary, FixInteger, Float, List, Term, Tuple};
use ringwork_kv::KvInputError;
use ringwork_kv::mapreduce::binary;
use serde_json::{Value, json};

const VERSION: u8 = 131;
/// Each term takes about a hundred bytes of memory. An input of a job has three.
pub(super) const TERMS_MAX: usize = 500_000;
pub(super) const DEPTH_MAX: usize = 32;
const ATOM: &str = "\0atom";
const TUPLE: &str = "\0tuple";

pub(super) fn decode(bytes: &[u8]) -> Result<Term, KvInputError> {
    let Some((&VERSION, mut rest)) = bytes.split_first() else {
        return Err(wrong("the job is no Erlang term"));
    };
    skip(&mut rest, &mut { TERMS_MAX }, 0)?;
    if !rest.is_empty() {
        return Err(wrong("there are more bytes after the Erlang term"));
    }
    Term::decode(bytes).map_err(|error| wrong(format!("the Erlang term is damaged: {error}")))
}

pub(super) fn encode(term: &Term) -> Result<Vec<u8>, KvInputError> {
    let mut bytes = Vec::new();
    term.encode(&mut bytes).map_err(|error| wrong(format!("a result is no Erlang term: {error}")))?;
    Ok(bytes)
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Result<&'a [u8], KvInputError> {
    bytes.split_off(..count).ok_or_else(|| wrong("the Erlang term is cut off"))
}

/// Passes over one term, and takes one from `room` for each term in it.
fn skip(bytes: &mut &[u8], room: &mut usize, depth: usize) -> Result<(), KvInputError> {
    let mut number =
        |width| take(bytes, width).map(|of| of.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)));
    let tag = number(1)? as u8;
    let (own_bytes, inner_terms) = match tag {
        b'j' => (0, 0), // the empty list
        b'a' => (1, 0), // integers
        b'b' => (4, 0),
        b'n' => (number(1)? + 1, 0),
        b'F' => (8, 0), // floats
        b'c' => (31, 0),
        b's' | b'w' => (number(1)?, 0),        // atoms
        b'd' | b'v' | b'k' => (number(2)?, 0), // long atoms, and a string
        b'm' => (number(4)?, 0),               // a binary
        b'h' => (0, number(1)?),               // tuples
        b'i' => (0, number(4)?),
        b'l' => (0, number(4)?.saturating_add(1)), // a list with its tail
        b'p' | b'q' | b'u' => {
            return Err(wrong("a fun is not run here; name one with {modfun, Module, Function}"));
        }
        b'P' => return Err(wrong("the Erlang term must not be compressed")),
        _ => return Err(unsupported()),
    };
    take(bytes, own_bytes)?;

    // Each byte of a string becomes a value of its own.
    let terms = if tag == b'k' { 1 + own_bytes } else { 1 };
    let too_large = || wrong(format!("a job has at most {TERMS_MAX} terms, nested {DEPTH_MAX} deep"));
    *room = room.checked_sub(terms).filter(|_| depth <= DEPTH_MAX).ok_or_else(too_large)?;
    (0..inner_terms).try_for_each(|_| skip(bytes, room, depth + 1))
}

fn unsupported() -> KvInputError {
    wrong("a job can have only atoms, numbers of 64 bits, binaries, tuples and proper lists")
}

pub(super) fn atom(name: &str) -> Term {
    Atom::from(name).into()
}

pub(super) fn list(elements: Vec<Term>) -> Term {
    List::from(elements).into()
}

pub(super) fn tuple(elements: Vec<Term>) -> Term {
    Tuple::from(elements).into()
}

pub(super) fn atom_of(term: &Term) -> Option<&str> {
    if let Term::Atom(atom) = term { Some(&atom.name) } else { None }
}

pub(super) fn elements_of(term: &Term) -> Option<&[Term]> {
    if let Term::List(list) = term { Some(&list.elements) } else { None }
}

/// The fields of a tuple. Other terms have none.
pub(super) fn fields_of(term: &Term) -> &[Term] {
    if let Term::Tuple(tuple) = term { &tuple.elements } else { &[] }
}

pub(super) fn to_value(term: &Term) -> Result<Value, KvInputError> {
    let all = |terms: &[Term]| terms.iter().map(to_value).collect::<Result<Value, _>>();
    Ok(match term {
        Term::Atom(atom) if atom.name == "null" => Value::Null,
        Term::Atom(atom) => atom.name.parse().map_or_else(|_| json!({ ATOM: atom.name }), Value::Bool),
        Term::FixInteger(number) => number.value.into(),
        Term::BigInteger(number) => {
            let number = i128::try_from(&number.value).ok().and_then(serde_json::Number::from_i128);
            number.ok_or_else(unsupported)?.into()
        }
        Term::Float(number) => number.value.into(),
        Term::Binary(bytes) => binary::to_value(&bytes.bytes),
        Term::ByteList(string) => string.bytes.as_slice().into(),
        Term::List(list) => all(&list.elements)?,
        Term::Tuple(tuple) => match pairs_of(&tuple.elements) {
            Some(pairs) => pairs
                .into_iter()
                .map(|(name, of)| Ok((name, to_value(of)?)))
                .collect::<Result<_, KvInputError>>()?,
            None => Value::from_iter([(TUPLE, all(&tuple.elements)?)]),
        },
        _ => return Err(unsupported()),
    })
}

/// The names and values in `{struct, Pairs}`.
fn pairs_of(fields: &[Term]) -> Option<Vec<(&str, &Term)>> {
    let [tag, pairs] = fields else { return None };
    let pair = |pair| match fields_of(pair) {
        [Term::Binary(name), value] if !name.bytes.starts_with(b"\0") => {
            Some((str::from_utf8(&name.bytes).ok()?, value))
        }
        _ => None,
    };
    elements_of(pairs).filter(|_| atom_of(tag) == Some("struct"))?.iter().map(pair).collect()
}

pub(super) fn from_value(value: &Value) -> Term {
    let all = |values: &[Value]| values.iter().map(from_value).collect();
    let bytes = |bytes: &[u8]| Term::from(Binary::from(bytes));
    match value {
        Value::Null | Value::Bool(_) => atom(&value.to_string()),
        Value::Number(number) => match number.as_i128().map(|whole| (i32::try_from(whole), whole)) {
            Some((Ok(value), _)) => FixInteger { value }.into(),
            Some((Err(_), whole)) => BigInteger { value: whole.into() }.into(),
            None => Float { value: number.as_f64().unwrap_or_default() }.into(),
        },
        Value::String(text) => bytes(text.as_bytes()),
        Value::Array(values) => list(all(values)),
        Value::Object(pairs) => match (&value[ATOM], &value[TUPLE], binary::from_value(value)) {
            (Value::String(name), ..) => atom(name),
            (_, Value::Array(fields), _) => tuple(all(fields)),
            (.., Some(exact)) => bytes(&exact),
            _ => {
                let pairs = pairs.iter().map(|(name, value)| {
                    tuple(vec![bytes(binary::plain_name(name).as_bytes()), from_value(value)])
                });
                tuple(vec![atom("struct"), list(pairs.collect())])
            }
        },
    }
}
