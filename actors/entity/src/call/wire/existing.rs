//! Calls that run only if their key exists. A mark before the name of the method says so, so no message or row needs a
//! new format. A leader of an earlier release knows no such method, and refuses the call.

use ringwork_core::internal::value;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) const IF_EXISTS: char = '?';
/// The reply if the key does not exist. No encoded value begins like this.
pub(crate) const ABSENT: &[u8] = b"\xff\0absent\0";

pub(crate) fn marked(method: &str) -> String {
    format!("{IF_EXISTS}{method}")
}

pub(crate) fn unmarked(method: &str) -> &str {
    method.strip_prefix(IF_EXISTS).unwrap_or(method)
}

/// Reads the reply of such a call. The receipt of an idempotency key has a note behind it.
pub(crate) fn read_reply<R: Serialize + DeserializeOwned + 'static>(
    reply: &[u8],
) -> Result<Option<R>, String> {
    if reply.starts_with(ABSENT) { Ok(None) } else { value::read(reply).map(Some) }
}
