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

/// Decodes a stored effect without running it; `None` if the program has none of this name.
pub fn check(name: &str, body: &[u8]) -> Option<Result<(), String>> {
    let check = *locked(&EFFECTS).get(name)?;
    Some(check(body))
}
