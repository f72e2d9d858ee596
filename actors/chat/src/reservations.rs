//! Reservations of idempotency keys. Two replicas that get different sends with one new key would give it two ids. So a
//! send first reserves its key at a majority, and the others wait until it ends. Reservations are only in memory: if
//! one is lost, the join of the two items still leaves one message.

use crate::id::MessageId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long other sends wait for one that does not end.
pub const RESERVED_FOR: Duration = Duration::from_secs(4);
/// The reservations of one vnode. A send that finds no room waits as for another one.
const RESERVATIONS_MAX: usize = 4096;

struct Reservation {
    sender: MessageId,
    since_ms: u64,
}

impl Reservation {
    fn is_valid(&self, now_ms: u64) -> bool {
        // The clock may have been set back.
        now_ms.abs_diff(self.since_ms) < RESERVED_FOR.as_millis() as u64
    }
}

/// The reserved keys of one vnode, by [`name_of`].
#[derive(Default)]
pub(crate) struct Reservations(BTreeMap<String, Reservation>);

/// No user has a NUL in its name.
pub(crate) fn name_of(user: &str, key: &str) -> String {
    format!("{user}\0{key}")
}

impl Reservations {
    /// Makes or renews a reservation. The error is the send that has to be waited for.
    pub(crate) fn reserve(&mut self, name: &str, sender: MessageId, now_ms: u64) -> Result<(), MessageId> {
        if self.0.len() >= RESERVATIONS_MAX {
            self.0.retain(|_, held| held.is_valid(now_ms));
        }

        self.check(name, sender, now_ms)?;
        if self.0.len() >= RESERVATIONS_MAX && !self.0.contains_key(name) {
            return Err(MessageId::SMALLEST);
        }
        self.0.insert(name.to_owned(), Reservation { sender, since_ms: now_ms });
        Ok(())
    }

    /// The error is another send that has the key.
    pub(crate) fn check(&self, name: &str, sender: MessageId, now_ms: u64) -> Result<(), MessageId> {
        let other = self.0.get(name).filter(|held| held.sender != sender && held.is_valid(now_ms));
        other.map_or(Ok(()), |held| Err(held.sender))
    }

    /// Ends a reservation if this send has it.
    pub(crate) fn release(&mut self, name: &str, sender: MessageId) {
        if self.0.get(name).is_some_and(|held| held.sender == sender) {
            self.0.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_send_has_a_key() {
        let [first, second] = [1, 2].map(MessageId::at_ms);
        let mut all = Reservations::default();
        assert_eq!(all.reserve("k", first, 0), Ok(()));

        all.release("k", second);
        assert_eq!(all.reserve("k", second, 3999), Err(first));
        assert_eq!(all.reserve("k", second, 4000), Ok(()));

        all.release("k", second);
        assert_eq!(all.reserve("k", first, 4000), Ok(()));
    }

    #[test]
    fn a_full_table_forgets_nothing() {
        let [first, second] = [1, 2].map(MessageId::at_ms);
        let mut all = Reservations::default();
        (0..RESERVATIONS_MAX).for_each(|key| all.reserve(&key.to_string(), first, 0).unwrap());

        assert!(all.reserve("new", second, 1).is_err());
        assert_eq!(all.reserve("0", second, 1), Err(first));
        assert_eq!(all.reserve("new", second, 4000), Ok(()));
    }
}
