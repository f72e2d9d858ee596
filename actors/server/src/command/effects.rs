//! The types of a program's effects, for commands that check stored ones. A command has no node that it could ask.

use ringwork_core::internal::value;
use ringwork_core::module::outbox::Effect;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::Mutex;

type Check = fn(&[u8]) -> Result<(), String>;

static EFFECTS: Mutex<BTreeMap<&str, Check>> = Mutex::new(BTreeMap::new());

pub(crate) fn register<E: Effect>() {
    locked(&EFFECTS).insert(E::NAME, |body| value::read::<E>(body).map(drop));
}

/// What decodes a stored effect without running it; `None` if no effect of this name is registered.
pub fn check_of(name: &str) -> Option<Check> {
    locked(&EFFECTS).get(name).copied()
}
