//! How large the requests of a link may be, and how long they may take. Proxies and receivers do not say that, so it is
//! learned from failures, and tried again from time to time.

use super::peer::Obstacle;

/// The most requests that have to pass before a larger one is tried.
const NEEDED_MAX: u32 = 64;
/// A slow request may be slow whatever its size, so a larger one is tried, too. But that can cost a timeout.
const SLOW_FACTOR: u32 = 16;
const TIMEOUT_FACTOR_MAX: u32 = 8;

#[derive(Clone, Copy)]
pub(super) struct BatchLimit {
    bytes: usize,
    /// The large requests that have passed since the last change, and how many have to.
    passed: u32,
    needed: u32,
    /// Whether no request has passed since the limit was raised.
    is_untried: bool,
    timeout_factor: u32,
}

impl Default for BatchLimit {
    fn default() -> Self {
        Self { bytes: usize::MAX, passed: 0, needed: 1, is_untried: false, timeout_factor: 1 }
    }
}

impl BatchLimit {
    /// A single item may be larger.
    pub(super) fn bytes(self) -> usize {
        self.bytes
    }

    /// The factor for the usual time limit.
    pub(super) fn timeout_factor(self) -> u32 {
        self.timeout_factor
    }

    /// After a single item has taken too long.
    pub(super) fn with_longer_timeout(self) -> Self {
        Self { timeout_factor: TIMEOUT_FACTOR_MAX.min(2 * self.timeout_factor), ..self }
    }

    /// After a request of several items has failed.
    pub(super) fn after_failure(self, bytes: usize, obstacle: Obstacle) -> Self {
        let smaller = match obstacle {
            Obstacle::TooLarge | Obstacle::Broken => bytes / 2,
            // Each try costs the whole time limit.
            Obstacle::TooSlow => bytes / 8,
            Obstacle::Refused | Obstacle::Other => return self,
        };
        let needed = if self.is_untried { NEEDED_MAX.min(4 * self.needed) } else { self.needed };
        Self { bytes: self.bytes.min(smaller.max(1)), passed: 0, needed, is_untried: false, ..self }
    }

    /// A quick request has taken less than a quarter of its time, so twice the size is safe.
    pub(super) fn after_success(self, bytes: usize, is_quick: bool) -> Self {
        let timeout_factor = if is_quick { 1.max(self.timeout_factor / 2) } else { self.timeout_factor };
        if bytes < self.bytes / 2 {
            return Self { timeout_factor, ..self };
        }
        if self.passed + 1 < self.needed * if is_quick { 1 } else { SLOW_FACTOR } {
            return Self { passed: self.passed + 1, is_untried: false, timeout_factor, ..self };
        }
        Self {
            bytes: self.bytes.saturating_mul(2),
            passed: 0,
            needed: 1.max(self.needed / 2),
            is_untried: true,
            timeout_factor,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends so many full requests through a proxy, and returns the number of failures.
    fn failures(limit: &mut BatchLimit, requests: usize, proxy_bytes_max: usize) -> usize {
        let fails = |_: &usize| {
            let bytes = limit.bytes().min(1 << 20);
            let fails = bytes > proxy_bytes_max;
            *limit = match fails {
                true => limit.after_failure(bytes, Obstacle::TooLarge),
                false => limit.after_success(bytes, true),
            };
            fails
        };
        (0..requests).filter(fails).count()
    }

    #[test]
    fn a_limit_is_found_and_forgotten() {
        let mut limit = BatchLimit::default();
        assert!(failures(&mut limit, 1000, 10_000) < 30);
        assert!(limit.bytes() > 5000);

        assert_eq!(failures(&mut limit, 200, usize::MAX), 0);
        assert!(limit.bytes() >= 1 << 20);
    }

    #[test]
    fn a_slow_receiver_gets_more_slowly() {
        let limit = BatchLimit::default().after_failure(8000, Obstacle::TooSlow);
        assert_eq!(limit.after_success(1000, false).bytes(), 1000);
        assert_eq!((0..SLOW_FACTOR).fold(limit, |limit, _| limit.after_success(1000, false)).bytes(), 2000);
        assert_eq!(
            (0..9).fold(limit, |limit, _| limit.with_longer_timeout()).timeout_factor(),
            TIMEOUT_FACTOR_MAX
        );
    }
}
