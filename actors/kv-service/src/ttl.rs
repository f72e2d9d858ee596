//! The time to live of one write, and the end of a value, as requests, answers and exports spell them.

use ringwork_kv::Content;
use ringwork_kv::internal::TTL_METADATA;
use std::time::{Duration, UNIX_EPOCH};

/// The header with the end of a value, in answers and in writes.
pub(crate) const EXPIRES_AT: &str = "x-ringwork-expires-at";
/// The header of the metadata entry with a time to live.
pub(crate) const METADATA_HEADER: &str = "x-riak-meta-ringwork-ttl";
/// Dates in headers have years of four digits.
pub(crate) const YEAR_9999_MS: u64 = 253_370_764_800_000;

/// An end as in `2030-01-31T12:00:00.000Z`.
pub(crate) fn end_text(end_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(end_ms.min(YEAR_9999_MS))).to_string()
}

/// Gives a value the `ttl` in seconds or the `expires_at` of its request.
pub(crate) fn apply(
    content: &mut Content,
    ttl: Option<&str>,
    expires_at: Option<&str>,
) -> Result<(), String> {
    match (ttl, expires_at) {
        (None, None) => {}
        (Some(_), Some(_)) => return Err("give either a ttl or the time of expiry, not both".to_owned()),
        // A client that writes back what it has read also sends the entry of the last write.
        (Some(seconds), None) => _ = content.metadata.insert(TTL_METADATA.to_owned(), seconds.to_owned()),
        (None, Some(text)) => {
            let end = humantime::parse_rfc3339(text.trim())
                .ok()
                .and_then(|end| end.duration_since(UNIX_EPOCH).ok());
            let end = end.ok_or("the time of expiry must be in UTC, as in 2030-01-31T12:00:00Z")?;
            content.set_expires_at_ms(Some(end.as_millis() as u64));
        }
    }
    Ok(())
}
