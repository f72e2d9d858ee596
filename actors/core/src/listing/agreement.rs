//! A page from replicas that may each lack an acknowledged write. Such a write is on a majority of its replicas. So
//! rows on which a majority agrees are as good as a read with a quorum. This module chooses the vnodes, and compares
//! their pages. It does not know how they are reached.

use super::plan::Part;
use crate::ids::{NodeId, Partition};
use crate::module::page::{KeyPartitions, Page, PageBounds};
use crate::module::question::Row;
use crate::ring::RingSize;
use std::collections::BTreeMap;

/// Vnodes that list the keys of each wanted partition exactly `copies` times; `None` if too few of its first `n`
/// replicas are eligible.
pub fn witnesses(
    size: RingSize,
    n: usize,
    copies: usize,
    wanted: &[Partition],
    eligible: &dyn Fn(Partition) -> Option<NodeId>,
) -> Option<Vec<Part>> {
    let mut parts: BTreeMap<Partition, Part> = BTreeMap::new();
    for first in wanted {
        let replicas = (0..n).map(|step| (step, size.clockwise(*first, step)));
        let mut able: Vec<_> =
            replicas.filter_map(|(step, partition)| Some((step, partition, eligible(partition)?))).collect();
        // A vnode that is asked anyway costs no further request.
        able.sort_by_key(|(_, partition, _)| !parts.contains_key(partition));

        for &(step, partition, node) in able.get(..copies)? {
            let part =
                parts.entry(partition).or_insert(Part { partition, node, keys: KeyPartitions::default() });
            part.keys = part.keys.with(step);
        }
    }
    Some(parts.into_values().collect())
}

/// Joins the pages of [`witnesses`], up to the first row that not all of its vnodes have. `None` if that is the first.
pub fn agreed<R: Row>(pages: Vec<Page<R>>, copies: usize, bounds: &PageBounds) -> Option<Page<R>> {
    // Beyond the end of the shortest page, a vnode has not said what it has.
    let through = pages.iter().filter_map(|page| page.through.clone()).min();
    let mut all: Vec<R> = pages.into_iter().flat_map(|page| page.rows).collect();
    all.retain(|row| through.as_deref().is_none_or(|through| row.key() <= through));
    all.sort_by(|one, other| one.key().cmp(other.key()));

    let mut rows: Vec<R> = Vec::new();
    let mut bytes = 0;
    for same in all.chunk_by(|one, next| one == next) {
        let is_full = rows.len() >= bounds.rows_max as usize || bytes >= bounds.bytes_max as usize;
        if is_full || same.len() != copies {
            let through = Some(rows.last()?.key().to_vec());
            return Some(Page { rows, through });
        }

        let row = same.first()?;
        bytes += row.bytes();
        rows.push(row.clone());
    }
    Some(Page { rows, through })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::harness::{Name, id};

    fn page(rows: &str, through: Option<&str>) -> Page<Name> {
        Page { rows: rows.chars().map(|row| Name(row.into())).collect(), through: through.map(Vec::from) }
    }

    #[test]
    fn a_page_ends_where_replicas_differ() {
        let bounds = PageBounds { filter: None, after: None, rows_max: 3, bytes_max: 1000 };
        for (pages, expected) in [
            (vec![page("abc", None), page("ac", None), page("b", None)], Some(page("abc", None))),
            (vec![page("abc", None), page("ac", None)], Some(page("a", Some("a")))),
            (vec![page("ab", None), page("b", None)], None),
            (vec![page("ac", None), page("a", Some("b"))], Some(page("a", Some("b")))),
            (vec![page("abcd", None), page("abcd", None)], Some(page("abc", Some("c")))),
        ] {
            assert_eq!(agreed(pages, 2, &bounds), expected);
        }
    }

    #[test]
    fn each_key_has_enough_witnesses() {
        let size = RingSize::try_from(12).unwrap();
        let wanted = [11, 0, 1].map(Partition);
        let eligible = |partition: Partition| (!partition.0.is_multiple_of(3)).then(|| id(0));

        let parts = witnesses(size, 3, 2, &wanted, &eligible).unwrap();
        let mut keys: Vec<_> = parts.iter().flat_map(|part| part.keys.of(size, part.partition)).collect();
        keys.sort();
        assert_eq!(keys, [0, 0, 1, 1, 11, 11].map(Partition));
        assert_eq!(witnesses(size, 3, 3, &wanted, &eligible), None);
    }
}
