//! The collections of a key as operators see and set them.

use crate::call::api::collection::scope::{Access, ShowKey};
use crate::call::api::collection::{Handle, Shape};
use crate::call::api::state;
use crate::call::wire::fields::whole;
use crate::error::EntityError;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::problem::quoted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Bound;

const PAGE_BYTES: usize = 256 * 1024;

/// The collections in a state as [`state::shown`] has it, each with the path of its field.
pub(crate) fn collections(state: &Value, path: &str) -> Vec<(String, Handle)> {
    let below = |name: &dyn std::fmt::Display, value| {
        collections(value, &if path.is_empty() { name.to_string() } else { format!("{path}.{name}") })
    };
    match state {
        Value::String(text) => Vec::from_iter(Handle::parse(text).map(|handle| (path.to_owned(), handle))),
        Value::Object(fields) => fields.iter().flat_map(|(name, value)| below(name, value)).collect(),
        Value::Array(values) => values.iter().enumerate().flat_map(|(at, value)| below(&at, value)).collect(),
        _ => Vec::new(),
    }
}

/// Calls may have changed a collection since the operator has copied its handle, so this puts in the present one.
pub(crate) fn with_present_handles(json: &[u8], stored: &[u8]) -> Result<Vec<u8>, EntityError> {
    let mut unused = Vec::from_iter(Handle::find_in(stored).map(|(_, handle)| handle));
    let (mut result, mut copied) = (Vec::new(), 0);

    for (place, given) in Handle::find_in(json).filter(|(_, given)| given.id != 0 || given.count != 0) {
        let at = unused.iter().position(|present| present.id == given.id).filter(|_| copied <= place.start);
        let why = || {
            format!("the key does not have {given}, or it is given twice; write the elements in its place")
        };
        let present = unused.swap_remove(at.ok_or_else(|| EntityError::Wrong(why()))?);
        result.extend(json[copied..place.start].iter().chain(present.to_string().as_bytes()));
        copied = place.end;
    }
    Ok([&result, &json[copied..]].concat())
}

#[derive(Serialize, Deserialize)]
pub(crate) struct WantedElements {
    pub(crate) field: String,
    pub(crate) after: Option<Blob>,
    pub(crate) is_reversed: bool,
    pub(crate) most: usize,
}

/// Elements of a collection.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ElementPage {
    pub(crate) elements: Vec<ShownElement>,
    /// The value of `after` for the next page; null at the end.
    pub(crate) next: Option<String>,
}

/// An entry of a map, or an element of a log with its number.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ShownElement {
    pub(crate) key: Value,
    pub(crate) value: Value,
}

/// An operator's change of one element.
#[derive(Serialize, Deserialize)]
pub(crate) struct ElementRepair {
    pub(crate) field: String,
    /// The key in a map, or the number in a log.
    pub(crate) element: String,
    /// `None` removes it.
    pub(crate) json: Option<String>,
    pub(crate) is_dry: bool,
}

/// The collection in a field of a stored state.
pub(crate) fn handle_at(stored: &[u8], field: &str) -> Result<Handle, EntityError> {
    let all = collections(&state::shown(stored), "");
    all.iter().find(|(path, _)| path == field).map(|(_, handle)| *handle).ok_or_else(|| {
        let known = Vec::from_iter(all.iter().map(|(path, _)| path).take(20));
        EntityError::Wrong(format!("the key has no rows for {:?}; it has some for {known:?}", quoted(field)))
    })
}

/// The keys of a map are shown as bytes unless `access` has decoded it.
pub(crate) fn page(
    access: &Access,
    stored: &[u8],
    wanted: WantedElements,
) -> Result<ElementPage, EntityError> {
    let handle = handle_at(stored, &wanted.field)?;
    let show: Option<ShowKey> = match handle.shape {
        Shape::Log => Some(|key| whole::<u64>(key).map(Value::from)),
        Shape::Map => {
            access.key_types.borrow().iter().find(|(id, _)| *id == handle.id).map(|(_, show)| *show)
        }
    };

    let prefix = access.address.element(handle.id, &[]);
    let mut range = KeyRange::prefix(&prefix);
    let (direction, near) = match wanted.is_reversed {
        true => (Direction::Descending, &mut range.end),
        false => (Direction::Ascending, &mut range.start),
    };
    if let Some(after) = &wanted.after {
        *near = Bound::Excluded(access.address.element(handle.id, after));
    }

    let (mut page, mut bytes, mut last) = (ElementPage::default(), 0, Vec::new());
    access.view.scan(&range, direction, &mut |row, value| {
        if page.elements.len() >= wanted.most || bytes >= PAGE_BYTES {
            page.next = Some(BASE64_URL_SAFE_NO_PAD.encode(&last));
            return Flow::Break(());
        }
        (bytes, last) = (bytes + row.len() + value.len(), row[prefix.len()..].to_vec());
        let key = show.and_then(|show| show(&last)).unwrap_or_else(|| last.escape_ascii().to_string().into());
        page.elements.push(ShownElement { key, value: state::shown(value) });
        Flow::Continue(())
    })?;
    Ok(page)
}
