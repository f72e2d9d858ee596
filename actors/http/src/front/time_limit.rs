//! The parameter `timeout`, as far as admission concerns it. Handlers count it from their own start, so the time that
//! a request has waited before that is taken off.

use actix_web::dev::ServiceRequest;
use std::num::NonZeroU64;
use std::time::Duration;

fn in_pair(pair: &str) -> Option<Duration> {
    let ms: NonZeroU64 = pair.strip_prefix("timeout=")?.parse().ok()?;
    Some(Duration::from_millis(ms.get()))
}

/// `None` also for a value that the handler will refuse, and for 0, which means no limit on some routes.
pub(super) fn in_query(query: &str) -> Option<Duration> {
    query.split('&').find_map(in_pair)
}

fn shortened(query: &str, waited: Duration) -> String {
    let shorten = |pair: &str| match in_pair(pair) {
        Some(limit) => format!("timeout={}", limit.saturating_sub(waited).as_millis().max(1)),
        None => pair.to_owned(),
    };
    Vec::from_iter(query.split('&').map(shorten)).join("&")
}

pub(super) fn shorten(request: &mut ServiceRequest, waited: Duration) {
    if waited < Duration::from_millis(1) {
        return;
    }

    let query = shortened(request.query_string(), waited);
    if let Ok(uri) = format!("{}?{query}", request.uri().path()).parse() {
        request.head_mut().uri = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_timeout_is_shortened() {
        let shortened = |query| shortened(query, Duration::from_millis(200));
        assert_eq!(shortened("w=2&timeout=827&a=timeout=5"), "w=2&timeout=627&a=timeout=5");
        assert_eq!(shortened("timeout=50"), "timeout=1");
        assert_eq!(shortened("timeout=0&timeout=soon"), "timeout=0&timeout=soon");
    }
}
