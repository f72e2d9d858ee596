//! The encoding of an actor's entries.

use super::ActorModule;
use ringwork_core::internal::layout::ordered_type;
use ringwork_core::internal::value::{self, Note, Readers};
use ringwork_core::module::entries::Entry;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::item::type_name;
use ringwork_core::wire::blob::Blob;
use std::any::TypeId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The encoding by which changes are found. It stays the same while the cluster is upgraded.
pub(super) fn comparable<A: ActorModule>(entry: &A::Entry) -> Result<Vec<u8>, String> {
    value::encode_for(Readers::Current, entry, usize::MAX).map_err(|error| error.to_string())
}

/// Turns that into what replicas store. The bytes of an id do not say what they are, so its type is noted here.
pub(super) fn storable<A: ActorModule>(comparable: Blob) -> Blob {
    let for_earlier = || value::encode_named(&value::read::<A::Entry>(&comparable).ok()?).ok();
    let mut stored =
        value::has_earlier_readers().then(for_earlier).flatten().unwrap_or_else(|| comparable.to_vec());

    if size_of::<A::Id>() > 0 {
        Note::IdType.add(&mut stored, &id_type::<A>());
    }
    stored.into()
}

pub(super) fn decode<A: ActorModule>(stored: &[u8]) -> Result<A::Entry, String> {
    let present = id_type::<A>();
    match Note::IdType.of(stored) {
        Some(noted) if *noted != *present => {
            Err(format!("its id was stored as `{noted}`, and is `{present}` now"))
        }
        _ => value::read(stored),
    }
}

pub(super) fn decode_id<A: ActorModule>(mut id: &[u8]) -> Result<A::Id, String> {
    A::Id::take(&mut id)
        .filter(|_| id.is_empty())
        .ok_or_else(|| format!("an id is no {}", type_name::<A::Id>()))
}

/// Says why an actor cannot be given this entry.
pub(super) fn check<A: ActorModule>(entry: &Entry) -> Result<(), String> {
    entry
        .value()
        .map_or(Ok(()), |value| decode_id::<A>(entry.id()).and_then(|_| decode::<A>(value)).map(drop))
}

fn id_type<A: ActorModule>() -> Rc<str> {
    thread_local! {
        static KNOWN: RefCell<BTreeMap<TypeId, Rc<str>>> = RefCell::default();
    }
    KNOWN.with_borrow_mut(|known| {
        known.entry(TypeId::of::<A>()).or_insert_with(|| ordered_type::<A::Id>().into()).clone()
    })
}
