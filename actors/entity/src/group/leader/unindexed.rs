//! The keys whose index terms cannot be computed. A build passes them, so that one key does not stop an index. Queries
//! name them, and the leader tries them again, because a deploy or the end of a quarantine may have helped.

use super::led_group::LedGroup;
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::store::indexes::{self, Terms, UNINDEXED, UNINDEXED_MAX};
use crate::store::rows::Address;
use ringwork_core::module::store::KeyRange;
use ringwork_platform::time::Moment;
use std::time::Duration;

const RETRY_EVERY: Duration = Duration::from_secs(20);

pub(super) struct Unindexed {
    /// If not, queries need not look for any.
    may_exist: bool,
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

    pub(super) fn may_exist(&self) -> bool {
        self.may_exist
    }

    /// Reads which keys to try again, if the last list is used up and its pause is over.
    pub(super) fn list_if_due(&mut self, group: &LedGroup, now: Moment) -> Result<(), EntityError> {
        if self.may_exist && self.to_retry.is_empty() && now >= self.list_at {
            self.to_retry = list_unindexed(group)?;
            self.may_exist = !self.to_retry.is_empty();
            self.list_at = now + RETRY_EVERY;
        }
        Ok(())
    }

    pub(super) fn next_to_retry(&mut self) -> Option<Address> {
        self.to_retry.pop()
    }

    /// Ends the pause. After a corrected deploy there can be many more keys than one list has.
    pub(super) fn note_indexed(&mut self, now: Moment) {
        self.list_at = now;
    }

    /// The terms of such a key. It keeps those that it has, which are still right for the indexes that have stayed.
    /// Its next write replaces them all.
    pub(super) fn terms_of_unindexed(
        &mut self,
        group: &LedGroup,
        address: &Address,
        why: &EntityError,
    ) -> Result<Terms, EntityError> {
        self.may_exist = true;
        group.notice(Concern::Unindexed, address, why);

        let mut terms: Terms = group.pending.read(&indexes::terms(address.parts()))?.unwrap_or_default();
        if let Err(place) = terms.0.binary_search(&UNINDEXED.into()) {
            terms.0.insert(place, UNINDEXED.into());
        }
        Ok(terms)
    }
}

fn list_unindexed(group: &LedGroup) -> Result<Vec<Address>, EntityError> {
    let mut found = Vec::new();
    for kind in group.host.entities().values().filter(|kind| !kind.indexes.is_empty()) {
        let prefix = indexes::entries(kind.name, UNINDEXED);
        let range = KeyRange::prefix(&prefix);

        // Some stored rows may be those whose removal still waits.
        let waiting = group.pending.candidates(&range, 1)?.len();
        for row in group.pending.candidates(&range, waiting + UNINDEXED_MAX)? {
            found.push(Address::new(kind.name, &row[prefix.len()..])?);
        }
    }
    Ok(found)
}
