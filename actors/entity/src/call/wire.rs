//! What nodes send each other about entities, how the author's values are encoded in that, and their limits.

pub(crate) mod encoding;
pub(crate) mod existing;
pub(crate) mod fields;
pub(crate) mod growth;
pub(crate) mod protocol;
pub(crate) mod requests;
pub(crate) mod variants;
