//! Deterministic simulation of a cluster in one thread. Real nodes with all their actors run on a simulated network,
//! clock and disk, while faults are injected and invariants are checked. The same seed gives the same run, byte for
//! byte.
//!
//! ```console
//! $ cargo test-heavy --test sim    # the tests of the simulator, and some seeds
//! $ scripts/sim.sh --seed 17           # one seed, and what happened in it
//! $ scripts/sim.sh --seeds 300         # that many, from 0 on, on all processors
//! $ scripts/sim.sh --seeds 300 --from 5000
//! $ scripts/sim.sh --seeds 300 --history kv   # the history check: see histories.rs
//! $ scripts/sim.sh --seeds 300 --history busy # the same with many clients on a key
//! ```
//!
//! The simulator is the crate `ringwork-sim`. This test adds our services (`services`, one file each), the choice of
//! service for a seed (`plan`), the search workload (`library`), regression seeds (`tests`), and the command line
//! (`runner`).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed
#![allow(unreachable_pub)] // a test binary exports nothing
#![allow(clippy::print_stdout, clippy::print_stderr)] // a command line of its own

mod actors;
mod histories;
mod ids_keep_up;
mod library;
mod overtaken;
mod plan;
mod runner;
mod services;
mod tests;

/// The allocator used in production; a run allocates heavily.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    runner::main()
}
