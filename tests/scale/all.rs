//! Real nodes with chat, kv, entities and their indexes in the simulator, with the same load and data for each node at
//! any size. `scripts/scale.sh` runs it with hundreds. There is one test, because the memory is that of the process.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a panic fails the test, which prints its figures

mod client;
mod cluster;
mod costs;
mod faults;

use cluster::Cluster;
use ringwork_sim::internal::Fleet;

#[global_allocator]
static ALLOCATOR: cap::Cap<mimalloc::MiMalloc> = cap::Cap::new(mimalloc::MiMalloc, usize::MAX);

const PARTITIONS_PER_NODE: u32 = 8;
/// Smaller clusters pay less, because a node has many of the copies itself.
const COMPARED_SIZES: std::ops::RangeInclusive<u16> = 30..=300;
const GROWTH_MAX: f64 = 1.3;

fn numbers(variable: &str, default: &str) -> Vec<u16> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    text.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

#[test]
fn nodes_pay_the_same_at_any_size() {
    // With 47 nodes, one zone is smaller than the others.
    let (sizes, seed) = (numbers("SCALE_NODES", "30 47"), numbers("SCALE_SEED", "1")[0].into());
    let faulted = numbers("SCALE_FAULTS", "47");

    let mut compared = Vec::new();
    for nodes in sizes {
        let (ring_size, heap_bytes) = (u32::from(nodes) * PARTITIONS_PER_NODE, costs::heap_bytes());
        Fleet::run(seed, faults::grown(nodes), ring_size, client::modules, async |fleet| {
            let cluster = Cluster::new(fleet);
            cluster.grow_to(nodes).await;
            println!("{nodes} nodes form a cluster in {:.1?}", cluster.fleet.now());
            faults::check_leaderships(&cluster, ring_size).await;

            let costs = costs::measure(&cluster, heap_bytes).await;
            compared.extend(COMPARED_SIZES.contains(&nodes).then_some(costs));
            if faulted.contains(&nodes) {
                faults::pass_through(&cluster, ring_size).await;
            }
        });
    }

    for ((what, small), (_, large)) in compared.iter().skip(1).flat_map(|costs| compared[0].iter().zip(costs))
    {
        assert!(*large <= GROWTH_MAX * small, "{what} grows from {small:.1} to {large:.1}");
    }
}
