//! Finds the keys with the most calls in bounded memory, with the Space-Saving algorithm (Metwally, Agrawal and El
//! Abbadi, 2005). Each call is counted, so the counters are divided into small sets, as in a cache. A key is found if
//! it has more than an eighth of its set's calls, which is about one in 256 of all calls.

use crate::time::Moment;
use ringwork_core::internal::quarantine::MethodCall;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const SETS: usize = 32;
const COUNTERS_OF_A_SET: usize = 8;
const REPORTED_KEYS_MAX: usize = 128;
/// Rates cover the present window and the one before it.
const WINDOW: Duration = Duration::from_secs(15);

/// A key with many calls.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BusyKey {
    /// The entity or module.
    pub module: String,
    /// Bytes that are not UTF-8 are replaced.
    pub key: String,
    /// It is never higher than the real rate.
    pub calls_per_second: f64,
}

#[derive(Default)]
struct Owner {
    module: String,
    key: Vec<u8>,
    /// The count that the key has taken over from the previous owner of its counter.
    inherited: u32,
}

/// The counters that the keys with some hashes share. Each counter has the same position in the three lists.
#[derive(Default)]
struct Set {
    hashes: [u64; COUNTERS_OF_A_SET],
    counts: [u32; COUNTERS_OF_A_SET],
    owners: [Owner; COUNTERS_OF_A_SET],
}

impl Set {
    fn count(&mut self, hash: u64, module: &str, key: &[u8]) {
        let position = self.hashes.iter().position(|known| *known == hash);
        let position = position.unwrap_or_else(|| self.take_counter(hash, module, key));
        self.counts[position] = self.counts[position].saturating_add(1);
    }

    /// Gives a key the lowest counter.
    fn take_counter(&mut self, hash: u64, module: &str, key: &[u8]) -> usize {
        let position = (0..COUNTERS_OF_A_SET).min_by_key(|position| self.counts[*position]).unwrap_or(0);

        let owner = &mut self.owners[position];
        module.clone_into(&mut owner.module);
        key.clone_into(&mut owner.key);
        owner.inherited = self.counts[position];
        self.hashes[position] = hash;
        position
    }
}

#[derive(Default)]
struct Window(Box<[Set; SETS]>);

impl Window {
    fn count(&mut self, module: &str, key: &[u8]) {
        let hash = MethodCall::digest(key) ^ MethodCall::digest(module.as_bytes()).rotate_left(1);
        self.0[hash as usize % SETS].count(hash, module, key);
    }

    /// The keys with the calls that are certainly their own.
    fn calls(&self) -> impl Iterator<Item = (&Owner, u32)> {
        let counters = self.0.iter().flat_map(|set| set.owners.iter().zip(set.counts));
        counters.filter(|(_, count)| *count > 0).map(|(owner, count)| (owner, count - owner.inherited))
    }
}

#[derive(Default)]
pub(super) struct BusyKeys {
    present: Window,
    previous: Window,
    /// When the two windows have begun.
    present_since: Moment,
    previous_since: Moment,
}

impl BusyKeys {
    fn advance(&mut self, now: Moment) {
        if now < self.present_since + WINDOW {
            return;
        }

        let ended = std::mem::take(&mut self.present);
        let is_recent = now < self.present_since + 2 * WINDOW;
        (self.previous, self.previous_since) =
            if is_recent { (ended, self.present_since) } else { (Window::default(), now) };
        self.present_since = now;
    }

    pub(super) fn count(&mut self, module: &str, key: &[u8], now: Moment) {
        self.advance(now);
        self.present.count(module, key);
    }

    pub(super) fn rates(&mut self, now: Moment) -> Vec<BusyKey> {
        self.advance(now);

        let mut calls = BTreeMap::<_, u32>::new();
        for (owner, count) in self.previous.calls().chain(self.present.calls()) {
            *calls.entry((&owner.module, &owner.key)).or_default() += count;
        }

        let seconds = now.saturating_sub(self.previous_since).as_secs_f64().max(1.0);
        let described = |((module, key), calls): ((&String, &Vec<u8>), u32)| BusyKey {
            module: module.clone(),
            key: String::from_utf8_lossy(key).into_owned(),
            calls_per_second: f64::from(calls) / seconds,
        };
        let mut rates = Vec::from_iter(calls.into_iter().map(described));
        rates.sort_by(|one, other| other.calls_per_second.total_cmp(&one.calls_per_second));
        rates.truncate(REPORTED_KEYS_MAX);
        rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stands_out_among_many_and_is_forgotten_later() {
        let mut keys = BusyKeys::default();
        for ms in 0..40_000 {
            let key = if ms % 20 == 0 { "tea".to_owned() } else { ms.to_string() };
            keys.count("stock", key.as_bytes(), Duration::from_millis(ms));
        }

        let rates = keys.rates(Duration::from_secs(40));
        let busy = Vec::from_iter(rates.iter().filter(|key| key.calls_per_second > 1.0));
        assert!(rates.len() <= REPORTED_KEYS_MAX);
        assert_eq!(busy, [&BusyKey { module: "stock".into(), key: "tea".into(), calls_per_second: 50.0 }]);
        assert_eq!(keys.rates(Duration::from_secs(70)), []);
    }
}
