//! The parameter `timeout`, as far as admission concerns it. Handlers count it from their own start, so they take off
//! the time that the request has waited before. Only a handler knows whether the parameter is a deadline at all.

use actix_web::{HttpMessage, HttpRequest};
use std::num::NonZeroU64;
use std::time::Duration;

const LEFT_MIN: Duration = Duration::from_millis(1);

/// `None` also for a value that the handler will refuse, and for 0, which means no limit on some routes.
pub(super) fn in_query(query: &str) -> Option<Duration> {
    let ms: NonZeroU64 = query.split('&').find_map(|pair| pair.strip_prefix("timeout=")?.parse().ok())?;
    Some(Duration::from_millis(ms.get()))
}

/// How long a request with a `timeout` has waited for its admission.
#[derive(Clone, Copy, Default)]
pub struct Waited(Duration);

impl Waited {
    pub(super) fn record(request: &HttpRequest, waited: Duration) {
        if waited >= LEFT_MIN {
            request.extensions_mut().insert(Self(waited));
        }
    }

    /// It is zero for a request that was admitted at once.
    pub fn of(request: &HttpRequest) -> Self {
        request.extensions().get().copied().unwrap_or_default()
    }

    /// What remains of the `timeout`.
    pub fn left_of(self, timeout: Duration) -> Duration {
        timeout.saturating_sub(self.0).max(LEFT_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::input::Query;
    use actix_web::test::TestRequest;

    #[test]
    fn a_wait_shortens_the_deadline_but_not_the_parameter() {
        let after_a_wait = |uri| {
            let request = TestRequest::with_uri(uri).to_http_request();
            Waited::record(&request, Duration::from_millis(200));
            Query::parse(&request, &[]).unwrap()
        };
        let left_ms = |uri| after_a_wait(uri).quorum(Duration::MAX).ok().map(|(_, left)| left.as_millis());

        assert_eq!(left_ms("/?w=2&timeout=827"), Some(627));
        assert_eq!(left_ms("/?timeout=50"), Some(1));
        assert_eq!(left_ms("/?timeout=600005"), None);
        assert_eq!(after_a_wait("/?timeout=827").get("timeout"), Some("827"));
    }
}
