//! Tests of entities: in the simulator with random faults and with scripted ones, and with real processes.

#![allow(clippy::unwrap_used, clippy::expect_used)] // also in the helpers of tests
#![allow(clippy::disallowed_methods)] // a test of processes may sleep

mod archive;
mod archive_scripts;
#[allow(dead_code)] // its `main`
#[path = "../../examples/bank.rs"]
mod bank;
#[allow(dead_code)] // its `add`
mod billing;
mod calendar;
mod club;
mod club_scripts;
mod collections;
mod deploys;
mod history;
mod jobs;
mod logs;
mod lookups;
mod migrations;
mod nodes;
mod own_types;
mod probe;
mod program_version;
mod quarantine;
mod reference;
mod remote;
mod rollouts;
#[allow(dead_code)] // its `main`
#[path = "../../examples/rooms.rs"]
mod rooms;
mod scripts;
mod seeds;
mod shelf;
mod shelf_scripts;
mod shelf_seeds;
#[allow(dead_code)] // its `main`
#[path = "../../examples/shop.rs"]
mod shop;
mod stored;
#[allow(dead_code)] // its `add`
mod tickets;
mod trip;
mod trip_scripts;
mod type_changes;
mod workflows;

/// The snippets of the manual.
#[allow(dead_code)]
#[path = "../guides"]
mod guides {
    mod collections;
    mod entities;
    mod new_version;
    mod observability;
    mod quarantine;
    mod timers;
    mod visitors;
    mod workflows;
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
