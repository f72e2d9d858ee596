//! Maps a request to a permission, such as `kv.put`, and a resource, such as a bucket. Modules define this for their
//! own routes. Otherwise the first path segment names the service, and the request needs its `read` or `write`
//! permission.

use super::{SECURITY_REQUIRED, TRUSTED_PROXIES};
use actix_web::http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::borrow::Cow;
use std::fmt;

/// The permissions of the services that come with ringwork.
const KNOWN: [(&str, &[&str]); 4] = [
    (
        "kv",
        &[
            "get",
            "put",
            "delete",
            "list_keys",
            "list_buckets",
            "get_bucket",
            "set_bucket",
            "get_bucket_type",
            "set_bucket_type",
            "get_preflist",
        ],
    ),
    ("chat", &["read", "send", "delete"]),
    ("search", &["query", "update", "admin"]),
    ("admin", &["read", "change", "users"]),
];
/// Permissions to change how the cluster is run.
const ADMINISTRATIVE: [&str; 5] =
    ["admin.change", "admin.users", "kv.set_bucket", "kv.set_bucket_type", "search.admin"];
/// What every user has. No permission of a service can have this name.
pub(super) const LOGIN: &str = "login";
/// Permissions of all other services.
const DEFAULT_VERBS: [&str; 2] = ["read", "write"];
/// Riak's names for the services.
const RIAK_ALIASES: [(&str, &str); 2] = [("riak_kv", "kv"), ("riak_core", "kv")];
const NAME_BYTES_MAX: usize = 64;

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A required permission and its resource, outermost component first. An empty resource means all resources.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Needed {
    /// Such as `kv.put`.
    pub permission: Cow<'static, str>,
    /// Such as a bucket type and a bucket, percent-encoded.
    pub on: Vec<String>,
}

impl fmt::Display for Needed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = if self.on.is_empty() { "any".to_owned() } else { self.on.join("/") };
        write!(f, "{} on {on}", self.permission)
    }
}

impl Needed {
    /// Whether the permission changes how the cluster is run. Such requests go to the audit log.
    pub fn is_administrative(&self) -> bool {
        ADMINISTRATIVE.contains(&self.permission.as_ref())
    }

    /// For a route that every user may ask, or whose handler checks the permission.
    pub(crate) fn login() -> Self {
        Self::new(LOGIN, &[])
    }

    /// A permission on one resource.
    pub fn new(permission: &'static str, on: &[&str]) -> Self {
        Self { permission: permission.into(), on: on.iter().map(|&part| part.to_owned()).collect() }
    }
}

/// A request, as passed to a module's [`Classify`] function.
pub struct Route<'a> {
    /// The method; HEAD is a GET.
    pub method: &'a Method,
    /// The path as it was sent.
    pub path: &'a str,
    /// The path segments, in canonical percent-encoding.
    pub parts: &'a [&'a str],
}

/// Returns the permission required for one of a module's routes, or `None` for other routes.
pub type Classify = fn(&Route) -> Option<Needed>;

/// Percent-encodes one component of a resource.
pub fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ENCODED).to_string()
}

/// Encodes each part of a path as [`encode`] does, however the client has encoded it. This runs for every write, so
/// paths that need no change are not copied.
fn normalize(path: &str) -> Cow<'_, str> {
    let is_plain =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'-' | b'.' | b'_' | b'~');
    if path.bytes().all(is_plain) {
        return Cow::Borrowed(path);
    }
    let parts = path.split('/').map(|part| encode(&Cow::from(percent_decode_str(part))));
    Cow::Owned(parts.collect::<Vec<_>>().join("/"))
}

/// The permission that a request requires.
pub(super) fn of(classify: &[Classify], method: &Method, path: &str) -> Needed {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let normalized = normalize(path);
    let parts: Vec<&str> = normalized.split('/').skip(1).collect();
    let route = Route { method, path, parts: &parts };
    let reads = method == Method::GET;
    match parts.as_slice() {
        ["admin", "users" | "revocations", ..] => Needed::new("admin.users", &[]),
        // Turning security off gives everybody all rights.
        ["admin", "settings", SECURITY_REQUIRED | TRUSTED_PROXIES, ..] if !reads => {
            Needed::new("admin.users", &[])
        }
        // Riak's clients ask these first, so kv opens them to every user.
        ["" | "stats"]
            if reads && classify.iter().any(|classify| classify(&route) == Some(Needed::login())) =>
        {
            Needed::login()
        }
        ["admin" | "metrics" | "stats" | "", ..] if reads => Needed::new("admin.read", &[]),
        ["admin" | "metrics" | "stats" | "", ..] => Needed::new("admin.change", &[]),
        [service, rest @ ..] => {
            let known = classify.iter().find_map(|classify| classify(&route));
            known.unwrap_or_else(|| Needed {
                permission: format!("{service}.{}", if reads { "read" } else { "write" }).into(),
                on: rest.first().map(|part| (*part).to_owned()).into_iter().collect(),
            })
        }
        [] => Needed::new("admin.read", &[]),
    }
}

/// Whether a request sets the password of this user.
pub(super) fn sets_password_of(name: &str, method: &Method, path: &str) -> bool {
    method == Method::POST
        && path.ends_with("/password")
        && normalize(path) == format!("/admin/users/{}/password", encode(name.as_bytes()))
}

/// Parses a permission. Accepts Riak's names, and `*` for all permissions of a service.
pub fn parse(text: &str) -> Result<String, String> {
    let wrong = |why: String| {
        Err(format!("{:?} is not a permission: {why}", text.chars().take(80).collect::<String>()))
    };
    if text == "*" || text == "any" {
        return Ok("*".to_owned());
    }
    let Some((service, verb)) = text.split_once('.') else {
        return wrong("write it like kv.get, kv.* or *".to_owned());
    };
    let service = RIAK_ALIASES.iter().find(|(riaks, _)| *riaks == service).map_or(service, |(_, ours)| ours);
    let is_valid = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_');
    if service.is_empty() || service.len() > NAME_BYTES_MAX || !service.bytes().all(is_valid) {
        return wrong("a service has lower-case letters, digits, hyphens and underscores".to_owned());
    }
    let known =
        KNOWN.iter().find(|(known, _)| *known == service).map_or(&DEFAULT_VERBS[..], |(_, verbs)| verbs);
    if verb != "*" && !known.contains(&verb) {
        return wrong(format!("{service} has {} and *", known.join(", ")));
    }
    Ok(format!("{service}.{verb}"))
}

/// Whether a granted permission includes the one that is needed.
pub(super) fn includes(granted: &str, needed: &str) -> bool {
    granted == "*"
        || granted == needed
        || (granted, needed) == ("kv.get", "kv.get_preflist")
        || granted
            .strip_suffix(".*")
            .is_some_and(|service| needed.strip_prefix(service).is_some_and(|verb| verb.starts_with('.')))
        || granted
            .strip_prefix("*.")
            .is_some_and(|verb| needed.strip_suffix(verb).is_some_and(|service| service.ends_with('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_needs_the_same_permission_whether_it_is_encoded_or_not() {
        let needed = |path: String| of(&[], &Method::PUT, &path);
        for byte in (0..128u8).filter(|byte| *byte != b'/') {
            let plain = needed(format!("/notes/a{}", char::from(byte)));
            assert_eq!(plain, needed(format!("/%6Eotes/a%{byte:02x}")));
            assert_eq!(plain.on, [encode(&[b'a', byte])]);
        }
        assert_eq!(needed("/notes/a%2fb/c".into()).on, ["a%2Fb"]);
    }
}
