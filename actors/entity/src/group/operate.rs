//! What operators ask of all groups together.

pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod keys;
pub(crate) mod migrations;
pub(crate) mod outbox;
pub(crate) mod retire;
pub(crate) mod standby;
pub(crate) mod status;
