//! Transfers of partitions between this node and others. Core has the rules ([`ringwork_core::handoff`]). `manager`
//! applies them to decide which transfers run; `sender` and `receiver` are the two ends of a transfer.

mod driver;
pub mod manager;
mod offered;
mod receiver;
mod sender;
