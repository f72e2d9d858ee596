//! A node with one entity, for the comparison in docs/performance.md.

mod probe;

use ringwork_entity::entities::*;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    ringwork_entity::program::run(Modules::default().entity::<probe::Probe>())
}
