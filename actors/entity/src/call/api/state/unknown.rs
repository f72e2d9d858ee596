//! Carries the fields that this program does not know from the stored state to the new one.

use super::tree::{Format, name_of, packed, parse};
use crate::error::EntityError;
use ringwork_core::internal::reason::Reason;
use rmpv::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// If the state cannot be read with all unknown fields, so many are tried one by one.
const NAMES_TRIED_MAX: usize = 64;

/// Decides about an unknown field, by its name and its value.
type IsKept<'a> = &'a mut dyn FnMut(&Value, &Value) -> bool;

/// Returns `after` with what `stored` has and `before` lacks; `None` if there is nothing to add. `as_json` encodes the
/// new state as JSON, and `reads_alike` says whether an encoding is read as that state.
pub(super) fn keep(
    stored: &[u8],
    before: &[u8],
    after: &[u8],
    as_json: &dyn Fn() -> Result<Vec<u8>, EntityError>,
    reads_alike: &dyn Fn(&[u8]) -> bool,
) -> Result<Option<Vec<u8>>, EntityError> {
    let (Some(stored_tree), Some(before)) = (parse(stored), parse(before)) else { return Ok(None) };
    let sources = [stored, after];
    let mut unknown = BTreeMap::<String, bool>::new();
    carry_over(&stored_tree, &before, before.clone(), &mut |name, value| {
        *unknown.entry(name_of(name)).or_insert(true) &= is_alike_in_json(value);
        false
    });
    let Some(first) = unknown.keys().next() else { return Ok(None) };

    // Some types, such as addresses, have another form in each format. So JSON stays JSON.
    let is_json = |bytes| Format::of(bytes) == Some(Format::Json);
    let format = if is_json(stored) || is_json(after) { Format::Json } else { Format::MessagePack };
    let after = if format == Format::MessagePack {
        parse(after)
    } else {
        as_json().ok().filter(|json| reads_alike(json)).and_then(|json| parse(&json))
    };
    let would_lose = |name: &String| {
        EntityError::Refused(format!(
            "{} {name:?}, and cannot keep it in this call; {}",
            Reason::UnknownField,
            Reason::LaterState
        ))
    };
    let after = after.ok_or_else(|| would_lose(first))?;
    if let Some((name, _)) = unknown.iter().find(|(_, is_alike)| !**is_alike)
        && format == Format::Json
        && !is_json(stored)
    {
        return Err(would_lose(name));
    }

    let with = |is_kept: &dyn Fn(&String) -> bool| {
        let whole = carry_over(&stored_tree, &before, after.clone(), &mut |name, _| is_kept(&name_of(name)));
        let mut whole = format.write(whole);
        ringwork_core::internal::value::inherit_wide_notes(&mut whole, &sources);
        Some(whole).filter(|whole| reads_alike(whole))
    };
    // A field under its former name, for example, must not come back.
    Ok(with(&|_| true).or_else(|| {
        let tried = unknown.keys().take(NAMES_TRIED_MAX);
        let harmless = BTreeSet::from_iter(tried.filter(|one| with(&|name| name == *one).is_some()));
        with(&|name| harmless.contains(name))
    }))
}

/// A field that `given` has and `read` lacks. serde can leave empty ones out.
pub(super) fn first_with_a_value(given: &[u8], read: &[u8]) -> Option<String> {
    let (given, read) = parse(given).zip(parse(read))?;

    let mut first = None;
    carry_over(&given, &read, read.clone(), &mut |name, value| {
        first =
            first.take().or_else(|| (!super::tree::is_empty(value)).then(|| format!("{:?}", name_of(name))));
        false
    });
    first
}

/// A value with the fields of both, if each has one that the other lacks.
pub(super) fn union_if_each_has_more(stored: &[u8], rewritten: &[u8]) -> Option<Vec<u8>> {
    let format = Format::of(stored).filter(|_| stored != rewritten)?;
    let (stored_tree, rewritten_tree) = parse(stored).zip(parse(rewritten))?;
    let add = |from: &Value, to: &Value| {
        let mut has_added = false;
        let union = carry_over(from, to, to.clone(), &mut |_, _| {
            has_added = true;
            true
        });
        has_added.then_some(union)
    };

    let union = add(&stored_tree, &rewritten_tree)?;
    add(&rewritten_tree, &stored_tree)?;
    let mut union = format.write(union);
    ringwork_core::internal::value::inherit_wide_notes(&mut union, &[stored, rewritten]);
    Some(union)
}

/// Bytes and lists of numbers may be the short form of a type that JSON has as a text.
fn is_alike_in_json(value: &Value) -> bool {
    match value {
        Value::Binary(_) | Value::Ext(..) => false,
        Value::F32(_) | Value::F64(_) => value.as_f64().is_some_and(f64::is_finite),
        Value::Array(elements) => elements.iter().all(|it| !it.is_number() && is_alike_in_json(it)),
        Value::Map(fields) => {
            fields.iter().all(|(name, it)| (name.is_str() || name.is_number()) && is_alike_in_json(it))
        }
        _ => true,
    }
}

fn by_name(fields: &[(Value, Value)]) -> BTreeMap<String, &Value> {
    fields.iter().map(|(name, value)| (name_of(name), value)).collect()
}

/// Whether `whole` is `part` with further fields.
fn extends(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Map(whole), Value::Map(part)) => {
            let whole = by_name(whole);
            part.iter().all(|(name, part)| whole.get(&name_of(name)).is_none_or(|whole| extends(whole, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| extends(whole, part))
        }
        _ => whole == part,
    }
}

/// Adds to `after` what `stored` has and `before` lacks.
fn carry_over(stored: &Value, before: &Value, after: Value, is_kept: IsKept) -> Value {
    match (stored, before, after) {
        (Value::Map(stored), Value::Map(before), Value::Map(mut after)) => {
            let before = by_name(before);
            let places =
                BTreeMap::from_iter(after.iter().enumerate().map(|(at, (name, _))| (name_of(name), at)));
            for (name, value) in stored {
                match (before.get(&name_of(name)), places.get(&name_of(name))) {
                    (None, None) if is_kept(name, value) => after.push((name.clone(), value.clone())),
                    (Some(before), Some(&at)) => {
                        let changed = std::mem::replace(&mut after[at].1, Value::Nil);
                        after[at].1 = carry_over(value, before, changed, is_kept);
                    }
                    _ => {}
                }
            }
            Value::Map(after)
        }
        (Value::Array(stored), Value::Array(before), Value::Array(after)) => {
            let origins = origins(stored, before, &after);
            let carry = |(element, origin): (Value, Option<usize>)| match origin {
                Some(at) => carry_over(&stored[at], &before[at], element, is_kept),
                None => element,
            };
            Value::Array(after.into_iter().zip(origins).map(carry).collect())
        }
        (_, _, after) => after,
    }
}

/// Where each element of a list was before the call. One that has changed is recognized if it has kept its place and
/// its first field.
fn origins(stored: &[Value], before: &[Value], after: &[Value]) -> Vec<Option<usize>> {
    // The elements of a set may be read in another order.
    let mut left = BTreeSet::from_iter(
        (0..stored.len().min(before.len())).filter(|at| extends(&stored[*at], &before[*at])),
    );
    let mut places = BTreeMap::<_, VecDeque<_>>::new();
    left.iter().for_each(|at| places.entry(packed(&before[*at])).or_default().push_back(*at));

    let unchanged = |element| places.get_mut(&packed(element))?.pop_front().inspect(|at| _ = left.remove(at));
    let mut origins = Vec::from_iter(after.iter().map(unchanged));

    let first = |element: &Value| match element {
        Value::Map(fields) => fields.first().map(|(name, value)| (packed(name), packed(value))),
        Value::Array(elements) => elements.first().map(|value| (Vec::new(), packed(value))),
        _ => None,
    };
    for at in left.into_iter().filter(|at| *at < after.len()) {
        origins[at] = origins[at].or((first(&before[at]) == first(&after[at])).then_some(at));
    }
    origins
}
