//! The clusters of `cargo test`: real processes with each kind of module, through kills, a join and a restore.
//!
//! They work in an unoptimized build, and need no root, network or other program. This executable is also the node
//! that has entities and an actor module, which saves linking another one.

#![allow(clippy::unwrap_used, clippy::expect_used)] // also in the helpers of tests

mod entities;
mod operations;
mod program;
mod replicas;
mod restart;

use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// More clusters than this would starve each other on two busy cores.
const CLUSTERS_AT_A_TIME: usize = 3;

macro_rules! trials {
    ($($test:path,)*) => {
        vec![$(Trial::test(concat!("quick::", stringify!($test)), || {
            $test();
            Ok(())
        })),*]
    };
}

fn main() -> ExitCode {
    if std::env::var_os(program::RUN_AS_NODE).is_some() {
        return program::main();
    }

    let trials = trials![
        operations::all_modules_keep_their_data_through_a_join_and_a_leave,
        operations::a_backup_restores_all_modules_into_a_new_cluster,
        operations::all_modules_serve_while_a_node_is_dead,
        entities::a_workflow_and_its_money_survive_the_kill_of_their_leader,
        entities::a_leader_without_a_majority_acknowledges_nothing,
        replicas::hinted_handoff_fills_a_node_that_was_down,
        replicas::a_quorum_read_finds_what_some_replicas_lack,
        replicas::concurrent_puts_stay_siblings_until_a_client_resolves_them,
        restart::acknowledged_writes_survive_killing_all_nodes_at_once,
    ];
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(CLUSTERS_AT_A_TIME);
    libtest_mimic::run(&arguments, trials).exit_code()
}
