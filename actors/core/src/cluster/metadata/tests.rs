//! Tests of the metadata: properties of the join, compared with a simple record of all writes, size limits, the stages
//! of entries, and gossip in a cluster.

mod bounds;
mod laws;
mod lives;
mod spreading;

use super::*;
use crate::clock::hybrid::HybridTime;
use crate::ids::{Boot, ClusterId, NodeId};
use std::collections::BTreeSet;

fn node(number: usize) -> NodeId {
    NodeId([number as u8 + 1; 16])
}

fn name(text: &str) -> NamespaceName {
    NamespaceName::try_from(text).unwrap()
}

fn fresh() -> Metadata {
    Metadata::new(ClusterId([7; 16]))
}

fn joined(left: &Metadata, right: &Metadata) -> Metadata {
    let mut both = left.clone();
    both.join(right, |_| true).unwrap();
    both
}

fn at(metadata: &Metadata, number: usize, now: u64) -> At {
    let now = HybridTime::at_ms(now);
    At { life: metadata.begin_life(node(number), now), now }
}

/// Publishes a statement of node `number` about what it has.
fn speak(metadata: &mut Metadata, number: usize, features: &[&str]) -> bool {
    let said = StatementBody {
        protocol_min: 1,
        protocol_max: 1,
        features: features.iter().map(|text| (*text).to_owned()).collect(),
        seen: metadata.stamp(),
        having: metadata.having(),
    };
    metadata.state(node(number), Boot(1), &said).unwrap()
}
