//! The collections of a state without their types, for migrations, checks and repairs.

use super::elements::Elements;
use super::handle::{Handle, Shape};
use super::scope::{self, Access, Pass};
use crate::call::api::entity::Value;
use crate::call::api::state;
use crate::call::api::state::difference::{self, Difference};
use crate::call::wire::{encoding, growth};
use crate::error::{EntityError, panic_text};
use bytes::Bytes;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_http::front::problem::quoted;
use serde::Serialize;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// Whether an element can be read, and what it loses by that.
type Checked = Result<Option<Difference>, String>;

/// What needs the types of a collection's keys and elements.
#[derive(Clone, Copy)]
pub(super) struct Types {
    check: fn(&Elements, &[u8]) -> Checked,
    rewrite: fn(&Elements, &[u8]) -> Result<Vec<u8>, String>,
    is_key: fn(&[u8]) -> bool,
    parse_key: fn(&str) -> serde_json::Result<Vec<u8>>,
    parse_element: fn(&[u8]) -> Result<Vec<u8>, EntityError>,
}

impl Types {
    pub(super) fn of<K: Ordered + Value, V: Value>() -> Self {
        Self {
            check: |elements, stored| {
                let (_, encoded) = state::split(stored);
                let rewritten = state::before_call(&elements.try_decode::<V>(stored)?, encoded)
                    .map_err(|it| it.to_string())?;
                Ok(difference::of_type::<V>(encoded, &rewritten))
            },
            rewrite: |elements, stored| {
                encoding::encode_stored(&elements.try_decode::<V>(stored)?).map_err(|it| it.to_string())
            },
            is_key: |key| crate::call::wire::fields::whole::<K>(key).is_some(),
            // A key is written as JSON, as `entities show` prints it. A text needs no quotes.
            parse_key: |text| {
                let as_text =
                    |error| serde_json::from_str(&serde_json::json!(text).to_string()).map_err(|_| error);
                serde_json::from_str::<K>(text).or_else(as_text).map(|key| key.ordered())
            },
            parse_element: |json| {
                encoding::encode_stored(&state::given::<V>("element of this collection", json)?)
            },
        }
    }
}

/// A collection that has rows.
pub(crate) struct Untyped {
    pub(super) elements: Elements,
    pub(super) types: Types,
}

/// Passes the collections of a state to `change`, in the order of their ids. Only serde knows where they are.
pub(crate) fn change_collections<T>(
    state: &impl Serialize,
    access: &Rc<Access>,
    change: impl FnOnce(&mut [Untyped]) -> Result<T, EntityError>,
) -> Result<T, EntityError> {
    let exchange = |pass, lent| {
        let _pass = access.enter(pass);
        access.lent.replace(lent);
        let serialized = encoding::named(state);
        let lent = access.lent.take();
        serialized.map(|_| lent)
    };

    let mut lent = exchange(Pass::Lend, Vec::new())?;
    lent.sort_by_key(|collection| collection.handle().id);
    let result = change(&mut lent)?;

    exchange(Pass::TakeBack, lent)?;
    Ok(result)
}

impl Untyped {
    pub(crate) fn handle(&self) -> Handle {
        self.elements.handle.get()
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.elements.stamp().is_some()
    }

    /// Records that all elements have the program's version.
    pub(crate) fn finish_migration(&mut self) {
        if let Some(version) = self.elements.stamp() {
            self.elements.handle.set(self.handle().converted_to(version));
        }
    }

    /// Visits the keys and elements after a key, without the limits of a call.
    pub(crate) fn scan(&self, after: Option<Bytes>, mut goes_on: impl FnMut(&[u8], &[u8]) -> bool) {
        let range =
            KeyRange { start: after.map_or(Bound::Unbounded, Bound::Excluded), end: Bound::Unbounded };
        let mut visit = |key: &[u8], stored: &[u8]| {
            if goes_on(key, stored) { Flow::Continue(()) } else { Flow::Break(()) }
        };
        self.elements.scan(&range, Direction::Ascending, &mut visit);
    }

    /// Runs the author's code for one element. The error names the element.
    fn guarded<T>(&self, key: &[u8], code: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let _outside = scope::leave();
        let result = catch_unwind(AssertUnwindSafe(code)).unwrap_or_else(|panic| {
            Err(format!("its conversion has panicked: {}", quoted(panic_text(&*panic))))
        });
        result.map_err(|why| format!("element {}: {why}", self.elements.shown_key(key)))
    }

    /// Reads an element as a method would.
    pub(crate) fn check(&self, key: &[u8], stored: &[u8]) -> Checked {
        self.guarded(key, || match (self.types.is_key)(key) {
            true if self.handle().conversion.is_some() => self.rewritten(stored).map(|_| None),
            true => (self.types.check)(&self.elements, stored),
            false => Err("its key has another type".to_owned()),
        })
    }

    fn rewritten(&self, stored: &[u8]) -> Result<Vec<u8>, String> {
        let encoded = (self.types.rewrite)(&self.elements, stored)?;
        growth::ELEMENT_BYTES.check(encoded.len()).map_err(|error| error.to_string())?;
        Ok(encoded)
    }

    /// Gives an element the program's version, and returns the number of bytes that this writes.
    pub(crate) fn migrate(&mut self, key: Bytes, stored: &[u8]) -> Result<usize, String> {
        let (stamp, before) = state::split(stored);
        if Some(stamp) == self.elements.stamp() {
            return Ok(0);
        }

        let after = self.guarded(&key, || self.rewritten(stored))?;
        if after == before && self.handle().conversion.is_none() {
            return Ok(0);
        }

        let bytes = after.len();
        self.elements.put(key, Some(stored), Some(after.into()));
        Ok(bytes)
    }

    /// Replaces an element by an operator's JSON, or removes it. Returns what it was, without decoding it.
    pub(crate) fn repair(&mut self, key: &str, json: Option<&[u8]>) -> Result<Bytes, EntityError> {
        let wrong = |why: &str| EntityError::Wrong(format!("element {}: {why}", quoted(key)));
        let key = (self.types.parse_key)(key)
            .map_err(|error| wrong(&format!("this is no key of the collection: {error}")))?;
        let before = self.elements.get(&key).ok_or_else(|| wrong("the collection does not have it"))?;
        let after = json.map(self.types.parse_element).transpose()?;

        let handle = self.elements.handle.get_mut();
        if after.is_none() && handle.shape == Shape::Log {
            if key != handle.first.ordered() {
                return Err(wrong(
                    "a log has no gaps, so only its first element can be deleted; replace this one",
                ));
            }
            handle.first += 1;
        }

        self.elements.put(key.into(), Some(&before), after.map(Bytes::from));
        Ok(before)
    }
}
