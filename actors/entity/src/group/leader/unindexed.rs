//! The keys whose index terms cannot be computed. A build passes them, so that one key does not stop an index. Queries
//! name them, and the leader tries them again, because a deploy or the end of a quarantine may have helped.

use super::Leader;
use super::mode::Work;
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::store::indexes::{self, Terms, UNINDEXED, UNINDEXED_MAX};
use crate::store::rows::Address;
use ringwork_core::module::store::KeyRange;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::time::Duration;

const RETRY_EVERY: Duration = Duration::from_secs(20);
const RETRY_WITHIN: Duration = Duration::from_millis(2);

pub(super) struct Unindexed {
    /// If not, queries need not look for any.
    pub(super) may_exist: bool,
    to_retry: Vec<Address>,
    list_at: Moment,
}

impl Unindexed {
    pub(super) fn new() -> Self {
        Self { may_exist: true, to_retry: Vec::new(), list_at: Moment::default() }
    }

    pub(super) fn are_being_retried(&self) -> bool {
        !self.to_retry.is_empty()
    }
}

impl Leader {
    /// The terms of such a key. It keeps those that it has, which are still right for the indexes that have stayed.
    /// Its next write replaces them all.
    pub(super) fn terms_of_unindexed(
        &mut self,
        address: &Address,
        why: &EntityError,
    ) -> Result<Terms, EntityError> {
        self.unindexed.may_exist = true;
        self.local.notice(Concern::Unindexed, address, why);

        let mut terms: Terms = self.pending.read(&indexes::terms(address.parts()))?.unwrap_or_default();
        if let Err(place) = terms.0.binary_search(&UNINDEXED.into()) {
            terms.0.insert(place, UNINDEXED.into());
        }
        Ok(terms)
    }

    pub(super) fn retry_unindexed(&mut self, now: Moment) -> Result<(), EntityError> {
        if self.unindexed.may_exist && self.unindexed.to_retry.is_empty() && now >= self.unindexed.list_at {
            self.unindexed.to_retry = self.list_unindexed()?;
            self.unindexed.may_exist = !self.unindexed.to_retry.is_empty();
            self.unindexed.list_at = now + RETRY_EVERY;
        }

        let until = self.now() + RETRY_WITHIN;
        while self.now() <= until
            && let Some(address) = self.unindexed.to_retry.pop()
            && self.may(Work::IndexBuild)
        {
            let kind = self.local.entities[address.entity()];
            let changes = self.index_key(&kind, &address)?;

            if changes.get(&indexes::entry(&address, UNINDEXED).0) == Some(&None) {
                self.pending.write(changes);
                locked(&self.local.notices).remove(&address, |concern| concern == Concern::Unindexed);
                // After a corrected deploy there can be many more than one list has.
                self.unindexed.list_at = now;
            }
        }
        Ok(())
    }

    fn list_unindexed(&self) -> Result<Vec<Address>, EntityError> {
        let mut found = Vec::new();
        for kind in self.local.entities.values().filter(|kind| !kind.indexes.is_empty()) {
            let prefix = indexes::entries(kind.name, UNINDEXED);
            let range = KeyRange::prefix(&prefix);

            // Some stored rows may be those whose removal still waits.
            let waiting = self.pending.candidates(&range, 1)?.len();
            for row in self.pending.candidates(&range, waiting + UNINDEXED_MAX)? {
                found.push(Address::new(kind.name, &row[prefix.len()..])?);
            }
        }
        Ok(found)
    }
}
