//! Keeps the subscribers of one node up to date: with the events of a key, or with the replies of a method.

pub(crate) mod feed;
pub(crate) mod presence;
pub(crate) mod sharing;
pub(crate) mod subscription;
