//! The commands for operators. They use the routes of [`ringwork_server::operate`].

pub(crate) mod cancel;
pub mod certificate;
pub mod cluster;
pub(crate) mod compact;
pub(crate) mod doctor;
pub mod handoff;
pub(crate) mod keep;
pub(crate) mod loss;
pub(crate) mod outbox;
pub(crate) mod quarantine;
pub mod repair;
pub(crate) mod replication;
pub mod ring;
pub mod setting;
pub mod status;
pub mod user;

#[cfg(test)]
pub(crate) mod fake_cluster;
#[cfg(test)]
mod route_tests;
