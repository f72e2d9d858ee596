//! Seeded histories in which all replicas are damaged, the founder returns with an empty disk, and the number of copies
//! changes. Meanwhile each read and list of chat, kv and entities is right or an error.
//!
//! `LOSS_SEEDS=1000..1500` chooses other seeds.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a panic fails the test, which prints its history

mod automation;
mod capacity;
#[path = "../client.rs"]
mod client;
mod episodes;
mod history;
mod retention;
mod verdicts;

use history::History;
use ringwork_core::mutant::{Mutant, plant};
use ringwork_sim::internal::Fleet;
use std::ops::Range;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SEEDS: Range<u64> = 0..9;
const NODES_MAX: u16 = 5;
const RING_SIZES: [u32; 2] = [15, 30];

/// Returns the first violation.
fn run(seed: u64) -> Result<(), String> {
    let ring_size = RING_SIZES[usize::from(seed % 16 == 15)];
    first_violation(|| {
        Fleet::run(seed, NODES_MAX, ring_size, client::modules, async |fleet| {
            let history = History::new(fleet, seed);
            tokio::select! {
                biased;
                () = history.load() => {}
                () = episodes::play(&history, seed) => {}
            }
        })
    })
}

fn first_violation(run: impl FnOnce() + std::panic::UnwindSafe) -> Result<(), String> {
    std::panic::catch_unwind(run).map_err(|panic| panic.downcast_ref().cloned().unwrap_or_default())
}

/// Runs the seeds that the environment variable names, or else the usual ones.
fn assert_seeds_pass(variable: &str, usual: Range<u64>, run: fn(u64) -> Result<(), String>) {
    let seeds = std::env::var(variable).map_or(usual, |chosen| {
        let (first, end) = chosen.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });

    let failed = Vec::from_iter(seeds.filter_map(|seed| Some(format!("seed {seed}: {}", run(seed).err()?))));
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn seeds_pass() {
    assert_seeds_pass("LOSS_SEEDS", SEEDS, run);
}

#[test]
fn seeds_find_the_planted_bugs() {
    // The remainder of a seed by three chooses its first episode.
    for (first, mutant) in
        (0..).zip([Mutant::ServeLostAsEmpty, Mutant::IgnoreOldMembers, Mutant::RaiseWithoutFilling])
    {
        plant(Some(mutant));
        let is_found = |seed| run(seed).is_err_and(|why| why.contains(history::WRONG));
        assert!((first..SEEDS.end).step_by(3).any(is_found), "{mutant:?} is not found");
    }
}
