//! Which replicas answer for a key ([`preflist`]), when a request has ended ([`quorum`]), and which replica runs a
//! command ([`coordination`]).

pub mod coordination;
pub(crate) mod copies;
pub mod preflist;
pub mod quorum;
