//! The built-in methods that work on a key's elements: for migrations, for repairs, and for `entities check`.

use super::{Input, MIGRATE, Method, Outcome, REPAIR_ELEMENT, Running, before_call, changed, terms_of};
use crate::call::api::collection::scope::{Access, Pass};
use crate::call::api::collection::{Handle, Untyped, change_collections, load};
use crate::call::api::entity::Entity;
use crate::call::api::inspect::{self, ElementRepair};
use crate::call::api::state::difference::{self, Difference};
use crate::call::api::{migration, state};
use crate::call::wire::growth;
use crate::error::EntityError;
use crate::store::indexes::Terms;
use ringwork_core::wire::codec;
use std::rc::Rc;

/// Changes collections, and returns the reply.
type Change<'a> = &'a dyn Fn(&mut [Untyped]) -> Result<Vec<u8>, EntityError>;

/// Reads a state as its next write would, and shows its collections to the last argument. It stores nothing.
pub(crate) type Examine = fn(&[u8], &Rc<Access>, &mut dyn FnMut(&[Untyped])) -> Result<Examined, EntityError>;

/// What a state would lose at its next write, and its index terms.
pub(crate) type Examined = (Option<Difference>, Terms);

fn with_collections<E: Entity>(input: &Input, change: Change<'_>) -> Result<Outcome, EntityError> {
    // A key that was deleted meanwhile must not come back.
    let Some(stored) = input.stored.as_deref() else {
        return Ok(Outcome { reply: change(&mut [])?.into(), ..Outcome::default() });
    };

    let (entity, stored) = load::<E>(Some(stored), &input.access)?;
    let before = before_call(&entity, stored, &input.access)?;
    let reply = change_collections(&entity, &input.access, change)?.into();
    Ok(Outcome { reply, ..changed::<E>(&entity, &before, stored, &input.access)? })
}

fn repair(
    input: &Input,
    repair: &ElementRepair,
    collections: &mut [Untyped],
) -> Result<Vec<u8>, EntityError> {
    let id = inspect::handle_at(input.stored.as_deref().unwrap_or_default(), &repair.field)?.id;
    let collection = collections.iter_mut().find(|collection| collection.handle().id == id);
    let why = "this version drops or rebuilds that collection when it converts the state; correct the conversion, \
               or replace the state with 'entities set'";
    let collection = collection.ok_or_else(|| EntityError::Wrong(why.to_owned()))?;

    let before = collection.repair(&repair.element, repair.json.as_deref().map(str::as_bytes))?;
    Ok(state::shown(&before).to_string().into_bytes())
}

impl Method {
    /// Converts the state and the next elements. It takes a `KeyProgress`, and replies with [`migration::Stepped`].
    pub(crate) const fn migrate<E: Entity>() -> Self {
        let begin = |input: Input| -> Running {
            Box::pin(async move {
                with_collections::<E>(&input, &|collections| {
                    let progress = codec::decode(&input.arguments)?;
                    Ok(codec::encode(&migration::step(collections, progress, E::VERSION))?)
                })
            })
        };
        Self::built_in(MIGRATE, true, begin)
    }

    /// Carries out an [`ElementRepair`], and replies with the former element as JSON.
    pub(crate) const fn repair_element<E: Entity>() -> Self {
        let begin = |input: Input| -> Running {
            Box::pin(async move {
                let wanted: ElementRepair = codec::decode(&input.arguments)?;
                let outcome =
                    with_collections::<E>(&input, &|collections| repair(&input, &wanted, collections))?;
                if !wanted.is_dry {
                    return Ok(outcome);
                }

                input.access.collected.take();
                input.access.needs_migration.set(false);
                Ok(Outcome { reply: outcome.reply, ..Outcome::default() })
            })
        };
        Self::built_in(REPAIR_ELEMENT, true, begin)
    }
}

/// See [`Examine`].
pub(crate) fn examine<E: Entity>(
    stored: &[u8],
    access: &Rc<Access>,
    show: &mut dyn FnMut(&[Untyped]),
) -> Result<Examined, EntityError> {
    let (entity, _) = load::<E>(Some(stored), access)?;
    if Handle::find_in(stored).next().is_some() {
        change_collections(&entity, access, |collections| {
            show(collections);
            Ok(())
        })?;
    }

    // What a conversion drops, its author has chosen.
    let (version, encoded) = state::split(stored);
    let has_conversion = E::convert(version, &[]).is_some();
    let lost = if has_conversion {
        None
    } else {
        let rewritten = before_call(&entity, Some(encoded), access)?;
        let _pass = access.enter(Pass::Read);
        difference::of_type::<E::State>(encoded, &rewritten)
    };

    // A conversion, or the default of a new field, can take a state beyond a limit.
    if has_conversion || stored.len() > growth::STATE_BYTES.most / 16 {
        return changed::<E>(&entity, &[], None, access).map(|outcome| (lost, outcome.terms));
    }
    terms_of::<E>(&entity).map(|terms| (lost, terms))
}
