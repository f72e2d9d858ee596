//! The error of a change to the cluster or its metadata.

use ringwork_core::cluster::metadata::EntryRefusal;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::routing::quorum::Refusal;
use serde::{Deserialize, Serialize};

/// What a node that is in no cluster yet answers to clients.
#[doc(hidden)]
pub fn refusal_outside() -> Refusal {
    Refusal::Unavailable(format!(
        "this node waits to be taken into a cluster; '{PROGRAM} cluster status' says how far it is"
    ))
}

/// A refused request. Nothing was changed. The text says why, and what to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct AdministrationRefusal {
    /// A stable code for programs: `not-a-member`, `nothing-staged`, `no-plan`, `plan-changed`, `claimant-unreachable`,
    /// `seed-unreachable`, `seed-is-self`, `not-a-cluster-port`, `different-ring-size`, `name-taken`,
    /// `already-a-member`, `node-holds-data`, `only-member`, `already-leaving`, `still-joining`, `not-a-replacement`,
    /// `contradicts-staged`, `node-is-up`, `joiner-is-down`, `unknown-node`, `bad-location`, `stopping`,
    /// `store-failed`, `deadline`, `bad-limit`, `unknown-setting`, `bad-setting`, `feature-missing`, `overloaded`,
    /// `unknown-partition`, `not-the-holder`, `metadata-full`, `not-yet`, `no-room`, `nothing-to-cancel`,
    /// `still-excluded`.
    pub code: String,
    /// Why, and what to do.
    pub detail: String,
}

impl AdministrationRefusal {
    /// A refusal.
    pub fn new(code: &str, detail: impl Into<String>) -> Self {
        Self { code: code.to_owned(), detail: detail.into() }
    }

    /// Why the metadata refused an entry. The code says whether there is no room, whether a retry may succeed, or
    /// otherwise, with the code `wrong`, that the entry itself is invalid.
    pub fn of_entry(refusal: &EntryRefusal, wrong: &str) -> Self {
        let code = match refusal {
            _ if refusal.is_full() => "metadata-full",
            _ if refusal.is_passing() => "not-yet",
            _ => wrong,
        };
        Self::new(code, refusal.to_string())
    }
}
