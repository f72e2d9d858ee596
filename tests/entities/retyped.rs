//! Two versions of a program that differ only in their types, for type_changes.rs. Reading order: `table`, `cells`,
//! `merging`.
//!
//! Each module has the route `POST /cross/MODULE/{action}/{row}/{key}`, which answers with a [`table::Outcome`].

mod cells;
mod merging;
mod table;

use ringwork::prelude::{Modules, web};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use table::{AFTER, BEFORE, VERSIONS};

/// The action, the row and the key.
type Crossing = web::Path<(String, String, String)>;

/// serde passes no context to a type, so this is a global.
static SIDE: AtomicUsize = AtomicUsize::new(BEFORE);

fn own_side() -> usize {
    SIDE.load(Relaxed)
}

pub(crate) fn add(modules: Modules, version: &str) -> Modules {
    SIDE.store(if version == VERSIONS[BEFORE] { BEFORE } else { AFTER }, Relaxed);

    let add_entity = if own_side() == BEFORE { cells::before::add } else { cells::after::add };
    merging::add(add_entity(modules))
}
