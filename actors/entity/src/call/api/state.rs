//! Reads the state of a key, and encodes it after a call. A state of an earlier version is converted. Within a version,
//! an older program may lead during a rolling upgrade, so the fields that it does not know are carried over.

pub(crate) mod difference;
mod displayed;
pub(crate) mod renamed;
pub(super) mod tree;
mod unknown;

use crate::call::api::entity::{Entity, Value};
use crate::call::wire::encoding::{NAMED_PREFIX, encode_stored as encode, named};
use crate::call::wire::existing::ABSENT;
use crate::call::wire::growth;
use crate::error::EntityError;
use displayed::Displayed;
use ringwork_core::internal::reason::Reason;
use ringwork_core::internal::value::{self, have_same_bytes};
use ringwork_core::module::entries::decode;
use ringwork_http::front::problem::quoted;
use serde::Serialize;
use tree::Format;

/// Begins the text that a state has in place of a collection.
pub(crate) const HANDLE_PREFIX: &str = "<rows of ";
/// Precedes the number of any version but the first, and the encoded state.
const VERSION_PREFIX: &[u8] = b"\xff\0vers\0";

/// The version of a stored state, and its encoding.
pub(crate) fn split(stored: &[u8]) -> (u32, &[u8]) {
    let later = stored.strip_prefix(VERSION_PREFIX).and_then(<[u8]>::split_first_chunk);
    later.map_or((1, stored), |(version, encoded)| (u32::from_be_bytes(*version), encoded))
}

/// The reverse of [`split`].
pub(crate) fn with_version(version: u32, encoded: Vec<u8>) -> Vec<u8> {
    if version == 1 { encoded } else { [VERSION_PREFIX, &version.to_be_bytes(), &encoded].concat() }
}

/// Whether an error says that this program cannot work with the state of a key.
pub(crate) fn is_unusable(error: &EntityError) -> bool {
    matches!(error.reason(), Some(Reason::LaterState | Reason::UnknownField | Reason::StateUnreadable))
}

/// Other calls to the key may succeed after this refusal.
pub(crate) fn would_lose_a_field(error: &EntityError) -> bool {
    error.reason() == Some(Reason::UnknownField)
}

pub(crate) fn unreadable((entity, key): (&str, &str), why: &str) -> EntityError {
    EntityError::Failed(format!(
        "{reason} of {entity} {key:?}, which is kept: {why}",
        reason = Reason::StateUnreadable
    ))
}

/// The state that a call begins with, and its encoding unless that is of an earlier version.
pub(crate) fn read<'a, E: Entity>(
    stored: Option<&'a [u8]>,
    key: &str,
) -> Result<(E::State, Option<&'a [u8]>), EntityError> {
    let Some((version, encoded)) = stored.map(split) else { return Ok(Default::default()) };
    if version > E::VERSION {
        let (name, own) = (E::NAME, E::VERSION);
        return Err(EntityError::Refused(format!(
            "the state of {name} {key:?} has version {version}, and its leader runs version {own}; {reason}",
            reason = Reason::LaterState
        )));
    }

    let state = match E::convert(version, encoded) {
        Some(converted) => converted.map_err(|error| error.to_string()),
        None => decode(encoded).or_else(|error| renamed::read(encoded, error.to_string())),
    };
    let state = state.map_err(|why| unreadable((E::NAME, key), &why))?;
    Ok((state, (version == E::VERSION).then_some(encoded)))
}

/// What this program knows of a stored state, in the same format.
pub(crate) fn before_call(state: &impl Serialize, stored: &[u8]) -> Result<Vec<u8>, EntityError> {
    if Format::of(stored) == Some(Format::Json) { Format::Json.encode(state) } else { named(state) }
}

/// The new encoding; `None` if nothing has changed. `before` is from [`before_call`].
pub(crate) fn after_call<T: Value>(
    state: &T,
    before: &[u8],
    stored: Option<&[u8]>,
) -> Result<Option<Vec<u8>>, EntityError> {
    let after = encode_changed(state, before, stored)?;
    growth::STATE_BYTES.check(after.as_ref().map_or(0, Vec::len))?;
    Ok(after)
}

/// The same without the limit, also for an element of a collection.
pub(crate) fn encode_changed<T: Value>(
    state: &T,
    before: &[u8],
    stored: Option<&[u8]>,
) -> Result<Option<Vec<u8>>, EntityError> {
    let after = encode(state)?;

    // Defaults are stored, too: they may be random, or others in the next version.
    if stored == Some(&after) {
        return Ok(None);
    }

    let whole = match stored.filter(|stored| !have_same_bytes(stored, before)) {
        Some(stored) => {
            let reads_alike = |whole: &[u8]| {
                decode::<T>(whole)
                    .is_ok_and(|read| encode(&read).is_ok_and(|read| have_same_bytes(&read, &after)))
            };
            unknown::keep(stored, before, &after, &|| Format::Json.encode(state), &reads_alike)?
        }
        None => None,
    };

    Ok(Some(whole.unwrap_or(after)))
}

/// Reads the JSON that an operator gives for a value. It may be written as by serde, or as by [`shown`].
pub(crate) fn given<T: Value>(what: &str, json: &[u8]) -> Result<T, EntityError> {
    let wrong = |why: String| EntityError::Wrong(format!("this is no {what}: {}", quoted(&why)));
    let given: serde_json::Value = serde_json::from_slice(json).map_err(|error| wrong(error.to_string()))?;
    let packed = named(&given)?;
    let state: Result<T, _> = serde_path_to_error::deserialize(&given);
    // Some keys of maps, such as addresses, have another form in JSON.
    let as_json = state.as_ref().ok().and_then(|state| Format::Json.encode(state).ok());
    let state = state.or_else(|error| {
        let state = decode(&packed).ok().or_else(|| T::deserialize(Displayed::Value(given)).ok());
        state.ok_or_else(|| wrong(error.to_string()))
    })?;

    let read = as_json.map_or_else(|| named(&shown(&named(&state)?)), Ok)?;
    match unknown::first_with_a_value(&packed, &read) {
        Some(name) => Err(wrong(format!("it has no field {name}"))),
        None => Ok(state),
    }
}

/// The JSON of a state in an export. serde writes none for a `BTreeMap` with a struct or a tuple as its key. Such a
/// state is written as by [`shown`], if an import would read that as the same state.
pub(crate) fn exported<T: Value>(state: &T) -> Result<Vec<u8>, EntityError> {
    serde_json::to_vec(state).or_else(|error| {
        let packed = named(state)?;
        let json = shown(&packed).to_string().into_bytes();

        let read_back = given::<T>("state", &json).and_then(|read| named(&read));
        match read_back.is_ok_and(|read| have_same_bytes(&read, &packed)) {
            true => Ok(json),
            false => Err(EntityError::Failed(format!("it has no JSON: {error}"))),
        }
    })
}

/// For operators: all stored fields as JSON, also those that no version reads. Other encodings are shown as a text.
pub(crate) fn shown(stored: &[u8]) -> serde_json::Value {
    if stored.starts_with(ABSENT) {
        return "the key does not exist".into();
    }

    let (_, encoded) = split(stored);
    value::read_for_display(encoded).map_or_else(|| encoded.escape_ascii().to_string().into(), tree::shown)
}

/// Whether a value has a number that JSON would write as `null`.
pub fn has_non_finite_number(value: &impl Serialize) -> bool {
    named(value)
        .ok()
        .and_then(|encoded| tree::parse(&encoded))
        .is_some_and(|it| tree::has_non_finite_number(&it))
}

/// Arguments as their digests have had them since the first release with entities.
pub(crate) fn for_digest(arguments: &[u8]) -> serde_json::Value {
    let tree = tree::parse(arguments).filter(|_| arguments.starts_with(NAMED_PREFIX));
    tree.map_or_else(|| arguments.escape_ascii().to_string().into(), tree::json_of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::json;
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Older {
        #[serde(skip_serializing_if = "String::is_empty")]
        about: String,
        #[serde(alias = "total")]
        count: u64,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<Self>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        map: BTreeMap<String, Self>,
        #[serde(skip_serializing_if = "Option::is_none")]
        peer: Option<Peer>,
    }

    /// It can only be stored as JSON.
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Peer {
        Host { address: IpAddr },
    }

    fn host() -> Option<Peer> {
        Some(Peer::Host { address: [10, 0, 0, 1].into() })
    }

    #[derive(Serialize, Deserialize)]
    struct Newer<T> {
        count: u64,
        peer: Option<Peer>,
        new: T,
    }

    fn after(stored: &impl Value, change: fn(&mut Older)) -> Result<Vec<u8>, EntityError> {
        let stored = encode(stored).unwrap();
        let mut state: Older = decode(&stored).unwrap();
        let before = before_call(&state, &stored).unwrap();
        change(&mut state);
        after_call(&state, &before, Some(&stored)).map(Option::unwrap)
    }

    fn changed(stored: serde_json::Value, change: fn(&mut Older)) -> serde_json::Value {
        shown(&after(&stored, change).unwrap())
    }

    #[test]
    fn unknown_fields_stay() {
        let one = |count| json!({ "count": count, "new": count });
        let stored =
            json!({ "count": 1, "new": true, "list": [one(2), one(3)], "map": { "a": one(4), "b": one(5) } });

        let after = changed(stored, |state| {
            state.list.remove(0);
            state.map.remove("a");
            state.map.values_mut().for_each(|inner| inner.count = 6);
        });
        assert_eq!(
            after,
            json!({ "count": 1, "new": true, "list": [one(3)], "map": { "b": { "count": 6, "new": 5 } } })
        );
    }

    #[test]
    fn they_stay_in_a_changed_element() {
        let one = |about, count| json!({ "about": about, "count": count, "new": about });
        let after = changed(json!({ "list": [one("a", 1), one("b", 1)] }), |state| {
            state.list[0].count = 2;
            state.list[1].about = "c".to_owned();
        });
        assert_eq!(after["list"], json!([one("a", 2), { "about": "c", "count": 1 }]));
    }

    #[test]
    fn they_stay_in_json() {
        let address = IpAddr::from([10, 0, 0, 2]);
        let changes: [fn(&mut Older); 2] = [|state| state.count += 1, |state| state.peer = None];
        for change in changes {
            let stored = after(&Newer { count: 1, peer: host(), new: address }, change).unwrap();
            assert_eq!(decode::<Newer<IpAddr>>(&stored).unwrap().new, address);
        }

        let stored = after(&Newer { count: 1, peer: None, new: host() }, |state| state.count += 1).unwrap();
        assert!(decode::<Newer<Option<Peer>>>(&stored).unwrap().new.is_some());
    }

    #[test]
    fn they_change_the_format_or_refuse() {
        let stored = after(&Newer { count: 1, peer: None, new: "kept".to_owned() }, |it| it.peer = host());
        assert_eq!(decode::<Newer<String>>(&stored.unwrap()).unwrap().new, "kept");

        let stored = after(&Newer { count: 1, peer: None, new: IpAddr::from([0; 4]) }, |it| it.peer = host());
        assert!(matches!(stored, Err(EntityError::Refused(why)) if why.contains("\"new\"")));
    }

    #[test]
    fn nothing_is_lost_silently() {
        assert!(after_call(&(Some(Some(1)), json!([1])), &[], None).is_ok());
        assert!(after_call(&(Some(None::<u8>), json!([1])), &[], None).is_err());
        assert!(after_call(&(Some(None::<u8>), 1), &[], None).is_err());
    }

    #[test]
    fn a_former_name_goes() {
        let after = changed(json!({ "total": 1, "new": true }), |state| state.count += 1);
        assert_eq!(after, json!({ "count": 2, "new": true }));
    }

    #[test]
    fn a_given_state_is_checked() {
        let read = |json: &str| given::<Newer<IpAddr>>("state", json.as_bytes()).map(|it| it.new.to_string());
        for json in [r#"{"count": 1, "new": "1.2.3.4"}"#, r#"{"count": 1, "new": {"V4": [1, 2, 3, 4]}}"#] {
            assert_eq!(read(json).unwrap(), "1.2.3.4");
        }
        for (json, why) in
            [(r#"{"count": -1}"#, "count: "), (r#"{"count": 1, "new": "::1", "x": 1}"#, "no field")]
        {
            assert!(read(json).unwrap_err().to_string().contains(why));
        }
    }

    #[test]
    fn a_wide_number_keeps_its_sign_among_them() {
        let stored = after(&Newer { count: 1, peer: None, new: -1_i128 }, |state| state.count += 1).unwrap();
        assert_eq!(shown(&stored)["new"], -1);
        assert!(decode::<Newer<u128>>(&stored).is_err());
    }
}
