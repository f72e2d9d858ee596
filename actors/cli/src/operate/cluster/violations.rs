//! Describes placement violations: neighbouring partitions that share a node or a location.
//! The rules are in `ringwork-ring`.

use ringwork_server::command::table::{counted, in_words};

/// The property that neighbouring partitions share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Alike {
    /// A node.
    Node {
        /// The number of nodes with partitions. In a longer window, a repeated node is unavoidable.
        nodes: usize,
    },
    /// A location.
    Location,
}

/// Returns one sentence per window length that has violations, or a single sentence if there are none. `counts` has the
/// violations for windows of two, three, … consecutive partitions, out of `partitions` windows each. Returns nothing if
/// `counts` is empty.
pub(crate) fn violations(counts: &[usize], partitions: usize, alike: Alike) -> Vec<String> {
    let (what, possible) = match alike {
        Alike::Node { nodes } => ("node", nodes),
        Alike::Location => ("location", usize::MAX),
    };
    let mut sentences = Vec::new();
    for (length, count) in (2..).zip(counts).filter(|(_, count)| **count > 0) {
        let why = match possible < length {
            true => format!(" (unavoidable with {})", counted(possible, "node", "nodes")),
            false => String::new(),
        };
        let copies = in_words(length);
        sentences.push(format!(
            "with {copies} copies, two share a {what} for {count} of {partitions} partitions{why}"
        ));
    }
    if sentences.is_empty() && !counts.is_empty() {
        sentences.push(format!("with up to {} copies, no two share a {what}", in_words(counts.len() + 1)));
    }
    sentences
}
