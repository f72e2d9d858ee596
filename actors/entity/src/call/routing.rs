//! Takes a request to the leader of its group, or to the leaders of all groups.

pub(crate) mod caller;
pub(crate) mod coverage;
pub(crate) mod known_locations;
pub(crate) mod topic;
