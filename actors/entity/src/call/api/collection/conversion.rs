//! Converts the elements of earlier versions when they are read.
//!
//! When a state gets a new version, its collections keep their rows. Their [handles](Handle) say which version
//! the rows have, and which function converts them. An element that is written from then on carries the new version.

use super::elements::Elements;
use super::handle::{Assigned, Handle};
use super::scope::{self, Access, Pass, Versions};
use crate::call::api::entity::{ElementConversion, Entity, Value};
use crate::call::api::state;
use crate::error::EntityError;
use ringwork_core::internal::value;
use std::rc::Rc;

/// A field whose elements can be converted.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no `Map` or `Log`: convert it with the state, in a function with `#[convert(from = …)]`"
)]
pub trait Collection {
    /// The type of its elements.
    type Element;

    /// Makes a function responsible for its old elements. The compiler checks the type that `function` returns.
    fn assign<Old>(&self, field: &str, from: u32, function: fn(Old) -> Self::Element);
}

fn note_versions<E: Entity>(stored: Option<&[u8]>, access: &Access) {
    let of_state = stored.map_or(E::VERSION, |stored| state::split(stored).0);
    access.versions.set(Versions { of_program: E::VERSION, of_state, conversions: E::ELEMENT_CONVERSIONS });
}

/// Like [`state::read`], and connects the collections with their rows and conversions.
pub(crate) fn load<'a, E: Entity>(
    stored: Option<&'a [u8]>,
    access: &Rc<Access>,
) -> Result<(E::State, Option<&'a [u8]>), EntityError> {
    note_versions::<E>(stored, access);
    let _pass = access.enter(Pass::Read);

    let loaded = state::read::<E>(stored, access.address.key())?;
    E::assign_conversions(&loaded.0);
    Ok(loaded)
}

/// The same for the JSON by which an operator replaces `stored`.
pub(crate) fn load_given<E: Entity>(
    json: &[u8],
    stored: Option<&[u8]>,
    access: &Rc<Access>,
) -> Result<E::State, EntityError> {
    note_versions::<E>(stored, access);
    let pass = access.enter(Pass::Read);
    let given = state::given("state of the entity", json)?;

    // Elements that the operator has written out have the present version. Outside of a pass they are left alone.
    drop(pass);
    E::assign_conversions(&given);
    Ok(given)
}

impl Versions {
    /// What a stored handle becomes in a call of this program.
    pub(super) fn bring_up_to_date(self, handle: Handle) -> Handle {
        if handle.count == 0 {
            return handle.converted_to(self.of_program);
        }

        // From now on each written element carries its version, so the older ones can still be told apart later.
        let is_raised = handle.version == self.of_state && self.of_state < self.of_program;
        let lacks_conversions = || self.conversions.iter().all(|it| it.from < self.of_state);
        if is_raised && lacks_conversions() && !value::has_earlier_readers() {
            return Handle { takes_late_conversion: true, ..handle };
        }
        handle
    }

    fn conversions_of(self, field: u32) -> impl Iterator<Item = &'static ElementConversion> {
        self.conversions.iter().filter(move |it| Assigned::of(it.field, it.from).field == field)
    }
}

impl Elements {
    /// See [`Collection::assign`]. The conversions of a field come in the order of their versions.
    pub(super) fn assign(&self, field: &str, from: u32) {
        let refuse = |access: &Access, why: &str| {
            let why = format!(
                "{field} {why}. First deploy a version without this conversion of its elements, and run \
                 'entities migrate'. Then add the conversion in the next version"
            );
            access.check::<()>(Err(state::unreadable(access.address.parts(), &why)));
        };

        let Some(access) = self.access().filter(|_| self.is_outdated()) else {
            if let Ok((access, _)) = scope::current()
                && self.was_in_state
                && from >= access.versions.get().of_state
            {
                refuse(&access, "has not become a collection yet");
            }
            return;
        };

        let versions = access.versions.get();
        let wanted = Assigned::of(field, from);
        // A conversion that was forgotten in a deploy can follow in the next one.
        let handle = self.handle.get();
        let is_needed = from >= versions.of_state || handle.takes_late_conversion && from >= handle.version;
        let is_taken_on = match handle.conversion {
            None => is_needed,
            Some(earlier) if earlier.field == wanted.field => false,
            // The field was renamed while its elements were being converted.
            Some(earlier)
                if earlier.from == from && versions.conversions_of(earlier.field).next().is_none() =>
            {
                true
            }
            Some(_) if from >= versions.of_state => {
                return refuse(access, "is still being converted for another field");
            }
            Some(_) => false,
        };
        if is_taken_on && self.was_read_early.get() {
            refuse(access, "is read by the conversion of the state, which would see unconverted elements");
        } else if is_taken_on {
            self.handle.update(|handle| Handle { conversion: Some(wanted), ..handle });
        }
    }

    /// Whether it may have elements of an earlier version.
    pub(super) fn is_outdated(&self) -> bool {
        self.access().is_some_and(|access| self.handle.get().version < access.versions.get().of_program)
    }

    /// The version that a written element has to carry, if any. Earlier releases could not read it, but they do not
    /// serve a state that has a conversion.
    pub(super) fn stamp(&self) -> Option<u32> {
        let may_stamp = || self.handle.get().conversion.is_some() || !value::has_earlier_readers();
        self.access()
            .filter(|_| self.is_outdated() && may_stamp())
            .map(|access| access.versions.get().of_program)
    }

    fn conversion_for(&self, stamp: u32) -> Result<Option<&'static ElementConversion>, String> {
        let handle = self.handle.get();
        let Some((assigned, access)) = handle.conversion.zip(self.access()) else { return Ok(None) };

        let version = stamp.max(handle.version).max(assigned.from);
        let found = access.versions.get().conversions_of(assigned.field).find(|it| it.from >= version);
        if version == assigned.from && found.is_none_or(|found| found.from != version) {
            return Err(format!(
                "it still needs the function with `#[convert(from = {version}, elements = …)]`"
            ));
        }
        Ok(found)
    }

    pub(super) fn try_decode<V: Value>(&self, stored: &[u8]) -> Result<V, String> {
        let _outside = scope::leave();
        if scope::is_converting() {
            self.was_read_early.set(true);
        }

        let (stamp, encoded) = state::split(stored);
        let Some(conversion) = self.conversion_for(stamp)? else {
            return value::read(encoded).or_else(|why| state::renamed::read(encoded, why));
        };

        let converted = (conversion.convert)(encoded).map_err(|error| error.to_string())?;
        converted
            .downcast()
            .map(|element| *element)
            .map_err(|_| format!("the conversion of {} returns another type", conversion.field))
    }
}
