//! What a module declares about the parts of its data that can be restored alone.

use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::recovery::{Goal, Recovery, Saved};

/// Finds the value of an entry of a backup's metadata by its namespace and key.
pub type Lookup<'a> = &'a dyn Fn(&str, &str) -> Option<&'a [u8]>;

/// A kind of `restore --only`, for [`declare!`](crate::declare).
pub struct Restorable {
    /// The word before the colon in `--only KIND:NAME`.
    pub kind: &'static str,
    /// The module that stores the items of this kind.
    pub service: &'static str,
    /// Finds the items and metadata entries that belong to the name after the colon.
    pub select: fn(&str, Lookup<'_>) -> Result<Selection, String>,
    /// See [`Self::also_under`].
    pub also_under: &'static [u8],
    /// The module's own rules for undelete and rollback, if it has any.
    pub recover: Option<Recover>,
    /// Gives a deleted definition the new value with which it comes back.
    pub renew: Option<Renew>,
}

type Recover = fn(RecoveredPart) -> Box<dyn Recovery>;
/// See [`Restorable::renewed_by`].
pub type Renew = fn(&str, &[u8], u64) -> Option<Vec<u8>>;

/// How the keys of the selected items begin, and the namespace and key of each entry of the metadata that they need.
pub type Selection = (Vec<u8>, Vec<(&'static str, String)>);

inventory::collect!(Restorable);

impl Restorable {
    /// `select` gets the name that follows `kind:`.
    pub const fn new(
        kind: &'static str,
        service: &'static str,
        select: fn(&str, Lookup<'_>) -> Result<Selection, String>,
    ) -> Self {
        Self { kind, service, select, also_under: &[], recover: None, renew: None }
    }

    /// Also selects the items whose keys have these bytes before the selected prefix.
    #[doc(hidden)]
    pub const fn also_under(self, also_under: &'static [u8]) -> Self {
        Self { also_under, ..self }
    }

    /// Sets the module's own rules for undelete and rollback.
    #[doc(hidden)]
    pub const fn recovered_by(self, recover: Recover) -> Self {
        Self { recover: Some(recover), ..self }
    }

    /// For a module whose items each belong to a definition, and get other keys if that is created anew. `renew` gets
    /// the namespace and value of a deleted entry and the time, and returns its new value, if it is to come back.
    #[doc(hidden)]
    pub const fn renewed_by(self, renew: Renew) -> Self {
        Self { renew: Some(renew), ..self }
    }
}

/// What a module's own rules get.
#[doc(hidden)]
#[non_exhaustive]
pub struct RecoveredPart {
    pub goal: Goal,
    pub saved: [Saved; 2],
    /// The module's definitions in the backup.
    pub saved_metadata: Metadata,
    /// Those in the cluster.
    pub metadata: Metadata,
    /// How the keys of the part begin in the cluster.
    pub prefix: Vec<u8>,
}

impl RecoveredPart {
    /// `metadata` has the definitions in the backup, then those in the cluster.
    #[doc(hidden)]
    pub fn new(goal: Goal, saved: [Saved; 2], metadata: [Metadata; 2], prefix: Vec<u8>) -> Self {
        let [saved_metadata, metadata] = metadata;
        Self { goal, saved, saved_metadata, metadata, prefix }
    }
}
