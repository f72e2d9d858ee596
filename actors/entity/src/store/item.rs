//! A row as backups and archives have it.

use crate::store::jobs::needs_upgrade;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, from_stored, stored};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Item(pub(crate) Blob, pub(crate) Blob);

impl Wire for Item {}

/// Earlier releases would not understand the row. They refuse this version.
#[derive(Serialize, Deserialize)]
struct LaterItem(Item);

impl Wire for LaterItem {
    const VERSION: u16 = 2;
}

impl Item {
    pub(crate) fn encode(self) -> Result<Vec<u8>, WireError> {
        if needs_upgrade(&self.0, &self.1) { stored(&LaterItem(self)) } else { stored(&self) }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match from_stored(bytes) {
            Err(WireError::Version(_)) => from_stored(bytes).map(|LaterItem(item)| item),
            read => read,
        }
    }
}
