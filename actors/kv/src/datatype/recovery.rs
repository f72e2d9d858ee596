//! The value that a data type gets in an undelete or a rollback. An undelete adds the backup's value to the updates
//! that have followed the delete.

use super::entries::Entries;
use super::history::{self, last_delete};
use super::seal_if_large;
use super::sketch::Sketch;
use crate::content::Content;
use crate::counter::Counter;
use crate::counter::keyed::KeyedAdditions;
use crate::object::Object;
use crate::props::Datatype;
use ringwork_core::ids::Dot;
use ringwork_core::module::recovery::Goal;

fn contents(object: &Object) -> impl Iterator<Item = &Content> {
    object.siblings().map(|sibling| sibling.content)
}

fn sketches(saved: &Object, current: &Object) -> Option<(Sketch, Sketch)> {
    Sketch::of(saved)?.zip(Sketch::of(current)?)
}

/// Whether two HyperLogLogs have the same members. Their estimates do not say that.
pub(crate) fn is_same_sketch(saved: &Object, current: &Object) -> bool {
    sketches(saved, current).is_some_and(|(saved, current)| saved.has_registers_of(&current))
}

/// Whether a value that exists was deleted after `saved`, and has not got that back yet.
pub(crate) fn lacks_deleted(datatype: Datatype, saved: &Object, current: &Object) -> bool {
    match datatype {
        Datatype::Counter => match [saved, current].map(|object| Counter::joined(contents(object))) {
            [Ok(saved), Ok(current)] => current.value() != current.undeleted(&saved).value(),
            _ => false,
        },
        Datatype::HyperLogLog => sketches(saved, current).is_some_and(|(saved, current)| {
            current.was_deleted_after(&saved) && !saved.join(current.clone()).has_registers_of(&current)
        }),
        Datatype::Set | Datatype::GrowOnlySet | Datatype::Map => {
            let can_take = || {
                Some(Entries::of(current, datatype)?.can_take(Entries::of(saved, datatype)?.period(saved)))
            };
            last_delete(current) > last_delete(saved) && can_take() == Some(true)
        }
    }
}

/// Puts the value that replaces `current` into `next`. `None` if `saved` is not of this data type.
pub(crate) fn recovered(
    datatype: Datatype,
    saved: &Object,
    current: &Object,
    dot: Dot,
    goal: Goal,
    mut next: Content,
) -> Option<Content> {
    next.content_type = datatype.content_type().to_owned();
    match datatype {
        Datatype::Counter => {
            let saved = Counter::joined(contents(saved)).ok()?;
            let mut counter = saved.clone();
            counter.join(&Counter::joined(contents(current)).unwrap_or_default());

            let kept = if goal.is_rollback { counter.cleared() } else { counter };
            next.value = kept.undeleted(&saved).to_content().value;
            KeyedAdditions::of(contents(current)).store_in(&mut next);
        }
        Datatype::HyperLogLog => {
            let kept = Sketch::of(current).flatten().filter(|_| !goal.is_rollback);
            let sketch = kept.into_iter().fold(Sketch::of(saved)??, Sketch::join);
            next.value = sketch.after_deletes_of(current).to_bytes().into();
        }
        Datatype::Set | Datatype::GrowOnlySet | Datatype::Map => {
            let context = current.context().dots().chain(saved.context().dots()).chain([dot]).collect();
            let kept = Entries::of(current, datatype).filter(|_| !goal.is_rollback).unwrap_or_default();
            let lost = Entries::of(saved, datatype)?;
            let period = lost.period(saved);

            next.value = kept.with_lost(lost, period, dot).to_bytes(&context).into();
            seal_if_large(&mut next, dot, &context);
        }
    }
    history::pass_on(&mut next, current, datatype);
    Some(next)
}
