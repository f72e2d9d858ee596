//! Everything that a module needs, in one import: `use ringwork_core::prelude::*`. Each name is documented where it is
//! defined.

pub use crate::clock::hybrid::HybridTime;
pub use crate::ids::Partition;
pub use crate::module::call_id::CallId;
pub use crate::module::item::ItemFields;
pub use crate::module::item::field::{AddWinsMap, AddWinsSet, Counter, Field, Latest, Lease, Max, Min, Once};
pub use crate::module::item_module::{Command, ItemModule, LiveItems, OfItems, Ranking, Runs, SavedItems};
pub use crate::module::keyspace::items::{Items, ItemsError};
pub use crate::module::keyspace::{Keyspace, Read, Snapshot};
pub use crate::module::outbox::{Effect, Outgoing};
pub use crate::module::question::{EveryItem, ItemRow, NoQuestion, Question, Row};
pub use crate::module::store::{Direction, Flow, KeyRange, StoreError};
pub use crate::module::vnode::{After, Item, Merged, Outcome, Resolution, Turn, VisitItem, Vnode};
pub use crate::wire::{Earlier, Wire};
pub use ringwork_derive::Item;
