//! The times that a data type keeps in its metadata, for undelete and rollback. Each update passes them on.
//!
//! A sum in a map and a HyperLogLog cannot be removed in part. So an update that has not seen a rollback would keep the
//! whole wrong value. Such a sibling is known by its origin, which is before the rollback. A replica that began with
//! nothing, such as a fallback, has not seen the rollback either. But its origin is later, so its updates count.

use crate::content::Content;
use crate::object::Object;
use crate::props::Datatype;
use ringwork_core::clock::hybrid::HybridTime;

const LAST_DELETE: &str = "\0d";
const LAST_ROLLBACK: &str = "\0b";
const ORIGIN: &str = "\0o";
/// The names of the metadata entries.
pub(crate) const ENTRIES: [&str; 3] = [LAST_DELETE, LAST_ROLLBACK, ORIGIN];

fn noted(content: &Content, name: &str) -> Option<HybridTime> {
    u64::from_str_radix(content.metadata.get(name)?, 16).ok().map(HybridTime)
}

fn note(content: &mut Content, name: &str, time: Option<HybridTime>) {
    content.metadata.extend(time.map(|time| (name.to_owned(), format!("{:x}", time.0))));
}

/// When a set or map was last deleted as a whole. Its entries cannot tell that from the removal of all members.
pub(super) fn last_delete(object: &Object) -> Option<HybridTime> {
    let contents = object.siblings().map(|sibling| sibling.content);
    contents.filter_map(|of| if of.deleted { Some(of.modified) } else { noted(of, LAST_DELETE) }).max()
}

fn last_rollback(object: &Object) -> Option<HybridTime> {
    object.siblings().filter_map(|sibling| noted(sibling.content, LAST_ROLLBACK)).max()
}

/// The time of the earliest write that a value is known to build on.
fn origin(content: &Content) -> HybridTime {
    noted(content, ORIGIN).unwrap_or(content.modified)
}

/// No update in a set or map is older than this, unless a backup has brought it back.
pub(super) fn start(object: &Object) -> HybridTime {
    let origins = object.siblings().map(|sibling| origin(sibling.content));
    origins.fold(last_delete(object).unwrap_or_default(), Ord::min)
}

/// Whether this sibling builds on a value that a rollback has replaced.
pub(super) fn is_rolled_back(content: &Content, object: &Object) -> bool {
    last_rollback(object).is_some_and(|rollback| origin(content) < rollback)
}

/// Gives the times of `object` to the value that replaces its siblings.
pub(super) fn pass_on(next: &mut Content, object: &Object, datatype: Datatype) {
    if datatype.has_entries() {
        note(next, LAST_DELETE, last_delete(object));
    }
    if matches!(datatype, Datatype::Map | Datatype::HyperLogLog) {
        let rollback = last_rollback(object);
        note(next, LAST_ROLLBACK, rollback);
        note(next, ORIGIN, object.siblings().map(|sibling| origin(sibling.content)).min().max(rollback));
    }
}

/// Marks a value or tombstone as the rollback of `object`.
pub(crate) fn note_rollback(next: &mut Content, object: &Object) {
    let types = [Datatype::Map, Datatype::HyperLogLog].map(Datatype::content_type);
    if object.siblings().any(|sibling| types.contains(&&*sibling.content.content_type)) {
        note(next, LAST_ROLLBACK, Some(next.modified));
        next.metadata.remove(ORIGIN);
    }
}
