//! The definitions of an index with which a search is tried: the present ones first, and then those that nodes offer
//! which have not followed a change yet.

use std::collections::BTreeSet;

/// `None` stands for what this node knows as the present one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Definition {
    /// The incarnation of the attached buckets.
    pub(super) buckets: Option<u64>,
    /// The fingerprint of the schema.
    pub(super) schema: Option<u64>,
}

/// What nodes have offered since the search has last tried the present definition.
#[derive(Default)]
pub(super) struct Offers {
    pub(super) buckets: Vec<u64>,
    pub(super) schemas: Vec<u64>,
    tried: BTreeSet<Definition>,
}

impl Offers {
    /// The next one to try after `failed`. Another schema finds all documents, so it comes before fewer buckets.
    pub(super) fn after(&mut self, failed: Definition) -> Option<Definition> {
        self.tried.insert(failed);

        let with_present =
            |offered: &[u64]| Vec::from_iter([None].into_iter().chain(offered.iter().copied().map(Some)));
        let schemas = with_present(&self.schemas);
        let with_schemas =
            |buckets| schemas.iter().map(move |schema| Definition { buckets, schema: *schema });
        with_present(&self.buckets).into_iter().flat_map(with_schemas).find(|it| !self.tried.contains(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_combination_is_tried_once() {
        let mut offers = Offers { buckets: vec![1, 1], schemas: vec![2], ..Offers::default() };
        let tried = std::iter::successors(Some(Definition::default()), |failed| offers.after(*failed));
        let tried = Vec::from_iter(tried.map(|it| (it.buckets, it.schema)));
        assert_eq!(tried, [(None, None), (None, Some(2)), (Some(1), None), (Some(1), Some(2))]);
    }
}
