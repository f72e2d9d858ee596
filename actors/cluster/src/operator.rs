//! The requests of operators to a running node, and the status that they see.

pub mod cluster_administration;
pub mod handoff_metrics;
pub(crate) mod handoff_status;
pub mod safety;
pub(crate) mod setting_administration;
pub mod sparing;
pub mod verdicts;
