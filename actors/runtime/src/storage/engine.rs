//! Storage engines that implement core's `Store` trait. `disk` is the persistent one. The one in memory is in core,
//! because it does no I/O.

pub mod disk;
pub mod engine_log;
mod journal;
mod pace;
pub mod rescue;
mod upkeep;
mod verify;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod power_loss;
