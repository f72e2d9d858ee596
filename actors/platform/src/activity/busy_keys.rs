//! Finds the keys with the most calls in bounded memory, with the Space-Saving algorithm (Metwally, Agrawal and El
//! Abbadi, 2005). A key that has more than one in [`COUNTERS`] of a node's calls is always found.

use crate::time::Moment;
use ringwork_core::internal::quarantine::MethodCall;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const COUNTERS: usize = 64;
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

/// Each counter has the same position in the three lists. Most calls only read the first two, which are compact.
#[derive(Default)]
struct Window {
    hashes: Vec<u64>,
    counts: Vec<u32>,
    owners: Vec<Owner>,
}

impl Window {
    fn count(&mut self, module: &str, key: &[u8]) {
        let hash = MethodCall::digest(key) ^ MethodCall::digest(module.as_bytes()).rotate_left(1);
        let position = self.hashes.iter().position(|known| *known == hash);
        let position = position.unwrap_or_else(|| self.take_counter(hash, module, key));
        self.counts[position] += 1;
    }

    /// Gives a key a new counter, or else the lowest one.
    fn take_counter(&mut self, hash: u64, module: &str, key: &[u8]) -> usize {
        if self.counts.len() < COUNTERS {
            self.hashes.push(0);
            self.counts.push(0);
            self.owners.push(Owner::default());
        }
        let lowest = self.counts.iter().copied().min().unwrap_or(0);
        let position = self.counts.iter().position(|count| *count == lowest).unwrap_or(0);

        let owner = &mut self.owners[position];
        module.clone_into(&mut owner.module);
        key.clone_into(&mut owner.key);
        owner.inherited = lowest;
        self.hashes[position] = hash;
        position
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
        for window in [&self.previous, &self.present] {
            for (owner, count) in window.owners.iter().zip(&window.counts) {
                *calls.entry((&owner.module, &owner.key)).or_default() += count - owner.inherited;
            }
        }

        let seconds = now.saturating_sub(self.previous_since).as_secs_f64().max(1.0);
        let described = |((module, key), calls): ((&String, &Vec<u8>), u32)| BusyKey {
            module: module.clone(),
            key: String::from_utf8_lossy(key).into_owned(),
            calls_per_second: f64::from(calls) / seconds,
        };
        calls.into_iter().map(described).collect()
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
        assert!(rates.len() <= 2 * COUNTERS);
        assert_eq!(busy, [&BusyKey { module: "stock".into(), key: "tea".into(), calls_per_second: 50.0 }]);
        assert_eq!(keys.rates(Duration::from_secs(70)), []);
    }
}
