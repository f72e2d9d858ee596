//! Rate limits for failed logins per address, and for repeated log lines.

use ringwork_runtime::platform::time::Moment;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// Failed logins of an address within [`WINDOW`] after which it has to wait.
const FAILED_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of tracked addresses.
const ADDRESSES_MAX: usize = 10_000;
/// The maximum number of tracked log lines.
const LINES_MAX: usize = 1000;

/// The failed logins of the last minute.
#[derive(Default)]
pub(super) struct Attempts(BTreeMap<IpAddr, (Moment, u32)>);

/// Groups IPv6 addresses by /64, because one customer usually has a whole such network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address => address,
    }
}

impl Attempts {
    /// How long an address has to wait.
    pub(super) fn barred(&self, from: IpAddr, now: Moment) -> Option<Duration> {
        let (since, failed) = self.0.get(&network(from))?;
        let ends = *since + WINDOW;
        (*failed >= FAILED_MAX && now < ends).then(|| ends - now)
    }

    /// Counts a failed login.
    pub(super) fn failed(&mut self, from: IpAddr, now: Moment) {
        if self.0.len() >= ADDRESSES_MAX {
            self.0.retain(|_, (since, _)| now < *since + WINDOW);
        }
        if self.0.len() >= ADDRESSES_MAX {
            // This many addresses indicate an attack. Evict the oldest, whose window would end first.
            let oldest = self.0.iter().min_by_key(|(_, (since, _))| *since).map(|(from, _)| *from);
            oldest.map(|from| self.0.remove(&from));
        }
        let (since, failed) = self.0.entry(network(from)).or_insert((now, 0));
        if now >= *since + WINDOW {
            (*since, *failed) = (now, 0);
        }
        *failed += 1;
    }
}

/// Lets each line through once a minute.
#[derive(Default)]
pub(super) struct LogThrottle(BTreeMap<String, Moment>);

impl LogThrottle {
    /// Whether to log this line now. If so, it counts as logged.
    pub(super) fn is_due(&mut self, line: String, now: Moment) -> bool {
        if self.0.get(&line).is_some_and(|logged| now < *logged + WINDOW) {
            return false;
        }
        if self.0.len() >= LINES_MAX {
            self.0.clear();
        }
        self.0.insert(line, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_in_a_minute_make_an_address_wait_and_no_other() {
        let (mut attempts, at) = (Attempts::default(), Moment::from_secs);
        let [one, neighbour, other] =
            ["2001:db8::1", "2001:db8::2", "10.0.0.1"].map(|text| text.parse().unwrap());
        for second in 0..10 {
            assert_eq!(attempts.barred(one, at(100 + second)), None);
            attempts.failed(one, at(100 + second));
        }
        assert_eq!(attempts.barred(neighbour, at(130)), Some(at(30)));
        assert_eq!((attempts.barred(other, at(130)), attempts.barred(one, at(160))), (None, None));
        attempts.failed(one, at(160));
        assert_eq!(attempts.barred(one, at(161)), None, "it is counted anew");
    }

    #[test]
    fn more_addresses_than_are_remembered_push_out_the_oldest() {
        let mut attempts = Attempts::default();
        for number in 0..ADDRESSES_MAX as u32 + 5 {
            attempts.failed(IpAddr::from(number.to_be_bytes()), Moment::from_millis(u64::from(number)));
        }
        assert_eq!(attempts.0.len(), ADDRESSES_MAX);
        assert!(!attempts.0.contains_key(&IpAddr::from([0; 4])));
    }

    #[test]
    fn a_line_is_logged_once_a_minute() {
        let (mut throttle, at) = (LogThrottle::default(), Moment::from_secs);
        assert!(throttle.is_due("a".into(), at(1)) && !throttle.is_due("a".into(), at(60)));
        assert!(throttle.is_due("b".into(), at(2)) && throttle.is_due("a".into(), at(61)));
    }
}
