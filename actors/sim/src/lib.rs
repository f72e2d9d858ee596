//! Deterministic simulation of a cluster in one thread. Real nodes with all their actors run on a simulated network,
//! clock and disk, while faults are injected and invariants are checked. The same seed gives the same run, byte for
//! byte.
//!
//! Reading order: `plan` (the parameters derived from a seed), `world` (a run), `machine`, `host`, `network`, `disk`,
//! `clock` (a node's environment), `history` (requests and outcomes), `faults` and `invariants` (one file each).
//! Authors of modules use `workload`, `upgrade` and `order`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed
#![allow(clippy::print_stdout, clippy::print_stderr)] // test output

#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod faults;
#[doc(hidden)]
pub mod final_check;
mod fleet;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod host;
#[doc(hidden)]
pub mod invariants;
mod lister;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod network;
#[doc(hidden)]
pub mod order;
mod own_requests;
#[doc(hidden)]
pub mod plan;
#[doc(hidden)]
pub mod runs;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod trace;
mod upgrade;
#[doc(hidden)]
pub mod workers;
#[doc(hidden)]
pub mod workload;
#[doc(hidden)]
pub mod world;

#[doc(inline)]
pub use order::{Ended, Observed, Operations, check_history, contention::check_contention};
#[doc(inline)]
pub use upgrade::{simulate_upgrade, simulate_upgrade_with};
#[doc(inline)]
pub use workload::{Client, Workload, simulate, simulate_with};

#[doc(hidden)]
#[deprecated(note = "use final_check")]
pub use final_check as last_look;

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::disk::damage::JournalDamage;
    pub use crate::fleet::{Fleet, ZONES};
    pub use crate::upgrade::replace_nodes;

    /// Runs one seed of a workload.
    pub fn run_workload<W: crate::Workload>(
        config: <W::Module as ringwork_core::module::vnode::Vnode>::Config,
        workload: W,
        seed: u64,
        readable: bool,
    ) -> crate::world::Report {
        crate::workload::run_workload(config, workload, seed, readable)
    }
}
