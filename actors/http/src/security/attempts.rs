//! Rate limits for failed logins, and for repeated log lines.

use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of counts that are kept.
const COUNTS_MAX: usize = 10_000;
/// The maximum number of tracked log lines.
const LINES_MAX: usize = 1000;

/// Whose failures are counted together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    /// One name and password from one address, such as that of a client with an old password.
    Login([u8; 32]),
    /// Different passwords for one user from one address.
    UserAt(String, Option<IpAddr>),
    /// Different passwords for one user from all addresses.
    User(String),
    /// Different passwords for all users from one address.
    Address(Option<IpAddr>),
    /// Tokens and malformed logins from one address.
    Tokens(Option<IpAddr>),
}

impl Subject {
    /// The failures within [`WINDOW`] after which it has to wait.
    fn failures_max(&self) -> u32 {
        if matches!(self, Self::User(_) | Self::Address(_)) { 100 } else { 10 }
    }
}

/// The failed logins of the last minute.
#[derive(Default)]
pub(super) struct Attempts(BTreeMap<Subject, (Moment, u32)>);

/// Groups IPv6 addresses by /64, because one customer usually has a whole such network.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address => address,
    }
}

impl Attempts {
    /// How long a subject has to wait.
    pub(super) fn barred(&self, subject: &Subject, now: Moment) -> Option<Duration> {
        let (since, failed) = self.0.get(subject)?;
        let ends = *since + WINDOW;
        (*failed >= subject.failures_max() && now < ends).then(|| ends - now)
    }

    /// Counts a failed login. Returns whether it is the subject's first within the window.
    pub(super) fn failed(&mut self, subject: Subject, now: Moment) -> bool {
        // So many counts indicate an attack. The lowest go first, so that it cannot lift a bar.
        let mut least = 0;
        while self.0.len() >= COUNTS_MAX {
            least = 2 * least + 1;
            self.0.retain(|_, (since, failed)| now < *since + WINDOW && u64::from(*failed) > least);
        }

        let (since, failed) = self.0.entry(subject).or_insert((now, 0));
        if now >= *since + WINDOW {
            (*since, *failed) = (now, 0);
        }
        *failed = failed.saturating_add(1);
        *failed == 1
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
        let [one, neighbour, other] = ["2001:db8::1", "2001:db8::2", "10.0.0.1"]
            .map(|text| Subject::Tokens(text.parse().ok().map(network)));
        for second in 0..10 {
            assert_eq!(attempts.barred(&one, at(100 + second)), None);
            attempts.failed(one.clone(), at(100 + second));
        }
        assert_eq!(attempts.barred(&neighbour, at(130)), Some(at(30)));
        assert_eq!((attempts.barred(&other, at(130)), attempts.barred(&one, at(160))), (None, None));
        attempts.failed(one.clone(), at(160));
        assert_eq!(attempts.barred(&one, at(161)), None, "it is counted anew");
    }

    #[test]
    fn flood_of_names_lifts_no_bar() {
        let (mut attempts, ann) = (Attempts::default(), Subject::UserAt("ann".into(), None));
        (0..10).for_each(|_| _ = attempts.failed(ann.clone(), Moment::ZERO));
        for number in 0..3 * COUNTS_MAX {
            attempts.failed(Subject::User(number.to_string()), Moment::from_secs(1));
        }
        assert!(attempts.0.len() <= COUNTS_MAX && attempts.barred(&ann, Moment::from_secs(2)).is_some());
    }

    #[test]
    fn a_line_is_logged_once_a_minute() {
        let (mut throttle, at) = (LogThrottle::default(), Moment::from_secs);
        assert!(throttle.is_due("a".into(), at(1)) && !throttle.is_due("a".into(), at(60)));
        assert!(throttle.is_due("b".into(), at(2)) && throttle.is_due("a".into(), at(61)));
    }
}
