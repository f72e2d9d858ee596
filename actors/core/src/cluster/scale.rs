//! What a node does differently in a large cluster, and when a ring is too small for its nodes.

use crate::ids::NodeId;
use crate::knobs;

/// A feature bit: pings announce their interval, and entities know short greetings and more than 256 groups.
pub const FEATURE_LARGE_CLUSTERS: u64 = crate::wire::handshake::FEATURE_LARGE_CLUSTERS;
/// The most members that one round of a node's periodic work goes to.
pub const FAN_OUT_MAX: usize = 32;
/// With fewer partitions for each node, some nodes can have over a third more than others.
const PARTITIONS_PER_NODE_MIN: usize = 3;

/// Whether a cluster has too many members for each to talk to all others at every occasion.
pub fn is_large(members: usize) -> bool {
    members > knobs::bound("other members of a small cluster", FAN_OUT_MAX) + 1
}

/// The sorted `members` without `me`, beginning behind it. If all take the first few, each is taken equally often.
pub fn successors(members: &[NodeId], me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
    debug_assert!(members.is_sorted());
    let (before, behind) = members.split_at(members.partition_point(|member| *member <= me));
    behind.iter().chain(before).copied().filter(move |member| *member != me)
}

/// Says so if `count` partitions or groups are too few to spread over `nodes`, or over a few more.
pub fn shortage(count: usize, what: &str, nodes: usize) -> Option<String> {
    let least = count.checked_div(nodes).filter(|least| *least < PARTITIONS_PER_NODE_MIN)?;
    let effect = match count % nodes {
        0 => format!("each has {least}, so further nodes would not relieve all"),
        _ if least == 0 => format!("they are enough for only {count}"),
        _ => format!("some have {least} and some {}", least + 1),
    };
    Some(format!("{count} {what} are too few for {nodes} nodes: {effect}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successors_go_round() {
        let node = |number| NodeId([number; 16]);
        let of = |me| Vec::from_iter(successors(&[1, 3, 5].map(node), node(me)));
        assert_eq!(of(3), [5, 1].map(node));
        assert_eq!(of(2), [3, 5, 1].map(node));
    }

    #[test]
    fn small_rings() {
        let of = |nodes| shortage(60, "partitions", nodes).unwrap_or_default();
        assert_eq!([0, 3, 20].map(of), ["", "", ""]);
        assert_eq!(of(21), "60 partitions are too few for 21 nodes: some have 2 and some 3");
        assert!(of(30).contains("each has 2") && of(61).contains("only 60"));
    }
}
