//! Transfers of partitions between this node and others. Core has the rules ([`ringwork_core::handoff`]). `manager`
//! applies them to decide which transfers run; `sender` and `receiver` are the two ends of a transfer.

pub(crate) mod manager;
mod offered;
mod receiver;
mod sender;

crate::compat::moved! {
    progress => context::handoff_monitor;
    generations => storage::generations;
    metrics => operator::handoff_metrics;
}

crate::compat::renamed! {
    board => context::handoff_monitor { HandoffMonitor as HandoffBoard }
}
