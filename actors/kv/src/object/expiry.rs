//! Values with a time to live (TTL). This module defines what expiry does to an object. It does not know the time.
//!
//! A value carries its end as metadata, so every copy of it expires by itself, wherever it is and whenever it arrives.
//! Expiry removes the value and keeps the history, as burying does, and notes its time there. That merges like any
//! other change.
//!
//! The history stops replaced values from coming back, so it usually has to stay as long as a tombstone. But if all of
//! those had an end as well, it can go once they have expired. Such a history has a *mark*: an entry under a reserved
//! replica id, whose counter holds the latest end and a checksum of the other entries. Any other write, and any
//! concurrent one, changes these entries, and so voids the mark.

use super::{Object, drop_replaced};
use crate::content::Content;
use crate::limits::{KvInputError, TTL_SECONDS_MAX};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::{Dot, ReplicaId};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;

/// The metadata entry with which a client gives one write a time to live, in seconds. With 0 the value never expires.
pub const TTL_METADATA: &str = "ringwork-ttl";
/// The metadata entry with the end of a value, in milliseconds since 1970.
const END: &str = "\0e";
const MARK: ReplicaId = ReplicaId(u64::MAX - 1);
/// The counter of this replica id is the end of the last value that has expired. So expiry changes the causal context,
/// like a delete, and the history is kept from that time on.
const EXPIRED_AT: ReplicaId = ReplicaId(u64::MAX - 2);
/// The low bits of the mark's counter. The others hold a time up to the year 2527.
const CHECKSUM_BITS: u32 = 20;
/// If a write shortens the life of an object by more than this, its history is kept like that of a deleted object.
const SHORTENED_MS_MAX: u64 = 3_600_000;

impl Content {
    /// When the value expires, in milliseconds since 1970; `None` if it never does.
    pub fn expires_at_ms(&self) -> Option<u64> {
        if self.metadata.is_empty() { None } else { self.metadata.get(END)?.parse().ok() }
    }

    /// Sets when the value expires. With `None`, a write gives it the time to live of its metadata entry
    /// `ringwork-ttl`, or else that of its bucket.
    pub fn set_expires_at_ms(&mut self, end_ms: Option<u64>) {
        match end_ms {
            Some(end_ms) => self.metadata.insert(END.to_owned(), end_ms.to_string()),
            None => self.metadata.remove(END),
        };
    }

    /// The metadata that clients have written, which is all but the entry that holds [`Self::expires_at_ms`].
    pub fn user_metadata(&self) -> impl Iterator<Item = (&String, &String)> {
        self.metadata.iter().filter(|(name, value)| *name != END || value.parse::<u64>().is_err())
    }

    /// The seconds in the entry [`TTL_METADATA`], if there is one.
    #[doc(hidden)]
    pub fn own_ttl_seconds(&self) -> Result<Option<u64>, KvInputError> {
        // Clients of protocol buffers keep the case of a name, and some add the prefix of the header.
        let is_ttl = |name: &str| {
            [TTL_METADATA, "x-riak-meta-ringwork-ttl"].iter().any(|known| name.eq_ignore_ascii_case(known))
        };
        let mut texts = self.metadata.iter().filter(|(name, _)| is_ttl(name)).map(|(_, text)| text);
        let Some(text) = texts.next() else { return Ok(None) };
        if texts.next().is_some() {
            return Err(KvInputError::Expiry("the ttl is given twice".to_owned()));
        }

        let seconds = text.trim().parse().ok().filter(|seconds| *seconds <= TTL_SECONDS_MAX);
        seconds.map(Some).ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            KvInputError::Expiry(format!(
                "a ttl is a whole number of seconds up to {TTL_SECONDS_MAX}, or 0 for no expiry; {shown:?} is not"
            ))
        })
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_some_and(|end_ms| end_ms <= now_ms)
    }
}

impl Object {
    /// When the first of its values expires.
    pub(crate) fn first_end_ms(&self) -> Option<u64> {
        self.values.values().filter_map(Content::expires_at_ms).min()
    }

    /// Removes the values that have expired. Returns whether there were any. Few objects have values with an end, so
    /// the time is asked for only then.
    #[doc(hidden)]
    #[inline]
    pub fn expire(&mut self, now_ms: impl FnOnce() -> u64) -> bool {
        let Some(first_end_ms) = self.first_end_ms() else { return false };
        let now_ms = now_ms();
        if first_end_ms > now_ms {
            return false;
        }

        // An expired value may be the only one that knows that another was replaced.
        drop_replaced(&mut self.values);
        let ends_ms =
            self.values.values().filter_map(Content::expires_at_ms).filter(|end_ms| *end_ms <= now_ms);
        let expired_at = Dot { actor: EXPIRED_AT, counter: ends_ms.fold(1, u64::max) };

        self.values.retain(|_, content| !content.has_expired(now_ms));
        self.values.discard(&[expired_at].into_iter().collect());
        true
    }

    /// The time of the last write or expiry.
    pub(crate) fn last_change(&self) -> HybridTime {
        let expired_at = self.context().dots().find(|dot| dot.actor == EXPIRED_AT);
        self.latest.max(HybridTime::at_ms(expired_at.map_or(0, |dot| dot.counter)))
    }

    /// The time by which every value that the object has ever had expires; `None` if some may not. It is 0 for an
    /// object that was never written.
    pub(crate) fn history_end_ms(&self) -> Option<u64> {
        let history = self.context();
        if history.is_empty() {
            return Some(0);
        }

        let mark = history.dots().find(|dot| dot.actor == MARK)?.counter;
        let end_ms = mark >> CHECKSUM_BITS;
        (mark_of(&history, end_ms) == Some(mark)).then_some(end_ms)
    }

    /// To be called after the write of a value that ends at `end_ms`. `history_end_ms` is from before that write.
    pub(crate) fn mark_history(&mut self, history_end_ms: u64, end_ms: u64) {
        if history_end_ms > end_ms.saturating_add(SHORTENED_MS_MAX) {
            return;
        }

        // Counters only grow, whatever the checksum is.
        let counter = mark_of(&self.context(), end_ms.max(history_end_ms + 1));
        self.values.discard(&counter.map(|counter| Dot { actor: MARK, counter }).into_iter().collect());
    }
}

/// The counter of the mark for a history; `None` if the time does not fit.
fn mark_of(history: &CausalContext, end_ms: u64) -> Option<u64> {
    let mut hasher = SipHasher13::new_with_keys(6, 0);
    for dot in history.dots().filter(|dot| ![MARK, EXPIRED_AT].contains(&dot.actor)) {
        hasher.write(&dot.actor.0.to_be_bytes());
        hasher.write(&dot.counter.to_be_bytes());
    }
    Some(end_ms.checked_mul(1 << CHECKSUM_BITS)? | hasher.finish() >> (u64::BITS - CHECKSUM_BITS))
}
