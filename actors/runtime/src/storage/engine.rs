//! Storage engines that implement core's `Store` trait. `disk` is the persistent one. The one in memory is in core,
//! because it does no I/O.

mod buffer;
mod catalog;
mod commit_log;
pub mod disk;
pub mod engine_log;
mod journal;
mod keyspace;
mod pace;
pub mod rescue;
mod upkeep;
mod verify;
mod workers;
mod writer;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod crashes;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod power_loss;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
