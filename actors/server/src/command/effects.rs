//! The types of a program's effects, for commands that check stored ones. A command has no node that it could ask.

use ringwork_core::internal::value;
use ringwork_core::internal::value::sampler::{self, Sampler};
use ringwork_core::module::outbox::Effect;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::Mutex;

type Check = fn(&[u8]) -> Result<(), String>;

/// An effect without its type. Nothing here runs it.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct EffectType {
    check: Check,
    /// Makes up a value, and encodes it.
    pub make: fn(&mut Sampler) -> Option<Vec<u8>>,
    /// Decodes a value, and encodes it again.
    pub rewrite: fn(&[u8]) -> Result<Vec<u8>, String>,
}

static EFFECTS: Mutex<BTreeMap<&str, EffectType>> = Mutex::new(BTreeMap::new());

pub(crate) fn register<E: Effect>() {
    let effect = EffectType {
        check: |body| value::read::<E>(body).map(drop),
        make: |sampler| sampler::encode(&sampler.make::<E>()?).ok(),
        rewrite: |body| sampler::encode(&value::read::<E>(body)?),
    };
    locked(&EFFECTS).insert(E::NAME, effect);
}

/// What decodes a stored effect without running it; `None` if no effect of this name is registered.
pub fn check_of(name: &str) -> Option<Check> {
    locked(&EFFECTS).get(name).map(|effect| effect.check)
}

/// The effects of this program, by their names.
pub fn registered() -> BTreeMap<&'static str, EffectType> {
    locked(&EFFECTS).clone()
}
