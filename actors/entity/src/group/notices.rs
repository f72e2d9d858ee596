//! The keys that an operator should look at. Leaders report them, and the log, the metrics and `doctor` show them.

use crate::store::rows::Address;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::time::Duration;

/// For each concern. Further keys are neither logged nor counted until one of these has expired.
const KEYS_MAX: usize = 100;
const NAMED_KEYS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Concern {
    LaterVersion,
    Unindexed,
    BeyondLimit,
    NearLimit,
    Unmigrated,
}

impl Concern {
    /// Leaders try their unindexed keys again and again. The others are only seen in their next call or migration.
    fn lasts(self) -> Duration {
        Duration::from_secs(if self == Self::Unindexed { 60 } else { 3600 })
    }

    fn text(self) -> &'static str {
        match self {
            Self::Unindexed => "may be missing in queries, because its index terms cannot be computed",
            Self::BeyondLimit => "has outgrown a limit, and calls are refused",
            Self::LaterVersion => "has a later version than this program, and refuses calls",
            Self::NearLimit => "is near a limit",
            Self::Unmigrated => "cannot be migrated",
        }
    }
}

struct Notice {
    why: String,
    seen_at: Moment,
}

#[derive(Default)]
pub(crate) struct Notices(BTreeMap<Concern, BTreeMap<Address, Notice>>);

impl Notices {
    fn current(&mut self, concern: Concern, now: Moment) -> &mut BTreeMap<Address, Notice> {
        let keys = self.0.entry(concern).or_default();
        keys.retain(|_, notice| now < notice.seen_at + concern.lasts());
        keys
    }

    /// Adds or renews a notice. Only a new one is logged.
    pub(crate) fn add(&mut self, concern: Concern, address: &Address, why: String, now: Moment) {
        let keys = self.current(concern, now);
        if !keys.contains_key(address) {
            if keys.len() >= KEYS_MAX {
                return;
            }
            tracing::warn!(entity = address.entity(), key = address.key(), why, "a key {}", concern.text());
        }
        keys.insert(address.clone(), Notice { why, seen_at: now });
    }

    pub(crate) fn remove(&mut self, address: &Address, is_over: impl Fn(Concern) -> bool) {
        for (_, keys) in self.0.iter_mut().filter(|(concern, _)| is_over(**concern)) {
            keys.remove(address);
        }
    }

    pub(crate) fn count(&mut self, concern: Concern, now: Moment) -> usize {
        self.current(concern, now).len()
    }

    /// The lines for `doctor`, each with whether it is a problem rather than a warning.
    pub(crate) fn findings(&mut self, now: Moment) -> Vec<(bool, String)> {
        let mut findings = Vec::new();
        for concern in Vec::from_iter(self.0.keys().copied()) {
            let is_problem = matches!(concern, Concern::LaterVersion | Concern::Unindexed);
            let keys = self.current(concern, now);

            for (address, Notice { why, seen_at }) in keys.iter().take(NAMED_KEYS_MAX) {
                let (entity, key) = address.parts();
                let ago = now.saturating_sub(*seen_at).as_secs();
                findings.push((
                    is_problem,
                    format!("{entity} {key:?} {} (seen {ago} s ago): {why}", concern.text()),
                ));
            }
            if keys.len() > NAMED_KEYS_MAX {
                findings.push((
                    is_problem,
                    format!("the log names {} more such keys", keys.len() - NAMED_KEYS_MAX),
                ));
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_bounded_and_expire() {
        let mut notices = Notices::default();
        for number in 0..2 * KEYS_MAX {
            let address = Address::new("rooms", number.to_string().as_bytes()).unwrap();
            notices.add(Concern::NearLimit, &address, "large".to_owned(), Moment::default());
        }

        assert_eq!(notices.count(Concern::NearLimit, Moment::default()), KEYS_MAX);
        assert_eq!(notices.findings(Moment::default()).len(), NAMED_KEYS_MAX + 1);
        assert_eq!(notices.findings(Concern::NearLimit.lasts()), []);
    }
}
