//! Storage engines that implement core's `Store` trait. `disk` is the persistent one. The one in memory is in core,
//! because it does no I/O.

mod buffer;
mod catalog;
mod commit_log;
pub mod disk;
pub mod engine_log;
mod format;
mod gaps;
mod journal;
pub mod kept;
mod keyspace;
mod layers;
mod pace;
mod recovery;
mod replay;
pub mod rescue;
mod room;
mod salvage;
mod scrub;
mod unlisted;
mod upkeep;
mod verify;
mod workers;
mod writer;

#[cfg(test)]
mod aging;
#[cfg(test)]
mod conformance;
#[cfg(test)]
mod crashes;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod power_loss;

#[cfg(any(test, fuzzing))]
pub use commit_log::fuzz_journal;
pub use verify::is_damage;
