//! Maps a request to a permission, such as `kv.put`, and a resource, such as a bucket. Modules define this for their
//! own routes. Otherwise the first path segment names the service, and the request needs its `read` or `write`
//! permission.

pub use crate::percent::encode;

use super::{SECURITY_REQUIRED, TRUSTED_PROXIES};
use crate::percent::is_unreserved;
use actix_web::http::Method;
use std::borrow::Cow;
use std::cell::LazyCell;
use std::fmt;

/// The permissions of operators' routes.
const OF_OPERATORS: Permissions = Permissions::of("admin")
    .others(&["read", "backup", "restore", "replicate"])
    .administer(&["change", "users"]);
/// What every user has. No permission of a service can have this name.
pub(super) const LOGIN: &str = "login";
/// The permissions of a service that declares none.
const DEFAULT_VERBS: [&str; 2] = ["read", "write"];
const NAME_BYTES_MAX: usize = 64;
const USUAL_SEGMENTS_MAX: usize = 8;

/// The permissions that can be granted for a service. Without a declaration it has `read` and `write`.
/// `declare!` has an example.
pub struct Permissions {
    service: &'static str,
    read: &'static [&'static str],
    write: &'static [&'static str],
    administer: &'static [&'static str],
    others: &'static [&'static str],
    aliases: &'static [&'static str],
    implied: &'static [(&'static str, &'static str)],
    resource_parts_max: Option<(usize, &'static str)>,
}

inventory::collect!(Permissions);
inventory::submit!(OF_OPERATORS);

impl Permissions {
    /// No permissions yet. Each is granted as `service.verb`.
    pub const fn of(service: &'static str) -> Self {
        Self {
            service,
            read: &[],
            write: &[],
            administer: &[],
            others: &[],
            aliases: &[],
            implied: &[],
            resource_parts_max: None,
        }
    }

    /// Verbs that the roles `reader` and `writer` have.
    pub const fn read(self, read: &'static [&'static str]) -> Self {
        Self { read, ..self }
    }

    /// Verbs that the role `writer` has.
    pub const fn write(self, write: &'static [&'static str]) -> Self {
        Self { write, ..self }
    }

    /// Verbs that only the role `admin` has. Their use is written to the audit log.
    pub const fn administer(self, administer: &'static [&'static str]) -> Self {
        Self { administer, ..self }
    }

    /// Verbs that are neither part of these roles nor audited.
    #[doc(hidden)]
    pub const fn others(self, others: &'static [&'static str]) -> Self {
        Self { others, ..self }
    }

    /// Other names of the service that grants may use.
    #[doc(hidden)]
    pub const fn aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    /// Pairs of permissions, of which the first includes the second.
    #[doc(hidden)]
    pub const fn implied(self, implied: &'static [(&'static str, &'static str)]) -> Self {
        Self { implied, ..self }
    }

    /// Refuses grants on resources with more parts, for this reason.
    #[doc(hidden)]
    pub const fn resource_parts_max(self, parts: usize, why: &'static str) -> Self {
        Self { resource_parts_max: Some((parts, why)), ..self }
    }
}

/// The declaration of a permission's service, and the verb.
fn declared(permission: &str) -> Option<(&'static Permissions, &str)> {
    let (service, verb) = permission.split_once('.')?;
    let mut all = inventory::iter::<Permissions>();
    all.find(|known| known.service == service || known.aliases.contains(&service)).map(|known| (known, verb))
}

/// The service of a permission, if the program declares no permissions for it.
pub fn undeclared_service(permission: &str) -> Option<&str> {
    permission.split_once('.').filter(|_| declared(permission).is_none()).map(|(service, _)| service)
}

/// The verbs of each service that declares some, in lines for the help.
pub fn table() -> String {
    const VERBS_IN_A_LINE: usize = 6;
    let entry = |known: &Permissions| {
        let verbs = [known.read, known.write, known.administer, known.others].concat();
        let lines: Vec<String> = verbs.chunks(VERBS_IN_A_LINE).map(|verbs| verbs.join(" ")).collect();
        format!("  {}: {}\n", known.service, lines.join("\n    "))
    };
    let mut entries: Vec<String> = inventory::iter::<Permissions>().map(entry).collect();
    entries.sort();
    entries.concat()
}

/// The declared permissions of the role `reader`, or of `writer`.
pub(super) fn of_role(may_write: bool) -> impl Iterator<Item = String> {
    inventory::iter::<Permissions>().flat_map(move |known| {
        let verbs = known.read.iter().chain(known.write.iter().filter(move |_| may_write));
        verbs.map(|verb| format!("{}.{verb}", known.service))
    })
}

/// Refuses a resource that the permission's service cannot have.
pub fn check_resource(permission: &str, on: &str) -> Result<(), &'static str> {
    match declared(permission).and_then(|(known, _)| known.resource_parts_max) {
        Some((parts_max, why)) if on.split('/').count() > parts_max => Err(why),
        _ => Ok(()),
    }
}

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
    #[doc(hidden)]
    pub fn is_administrative(&self) -> bool {
        declared(&self.permission).is_some_and(|(known, verb)| known.administer.contains(&verb))
    }

    /// For a route that every user may ask, or whose handler checks the permission.
    #[doc(hidden)]
    pub fn login() -> Self {
        Self::new(LOGIN, &[])
    }

    /// A permission on one resource.
    pub fn new(permission: &'static str, on: &[&str]) -> Self {
        Self { permission: permission.into(), on: on.iter().map(|&part| part.to_owned()).collect() }
    }

    /// As [`Self::login`], for a route that does not begin with the name of its module.
    #[doc(hidden)]
    pub fn login_to(module: &str) -> Self {
        Self::new(LOGIN, &[module])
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

/// Encodes each part of a path as [`encode`] does, however the client has encoded it.
fn normalize(path: &str) -> String {
    let parts = path.split('/').map(|part| encode(&crate::percent::decode(part, false)));
    parts.collect::<Vec<_>>().join("/")
}

/// The segments of a short path that needs no normalization. This runs for most requests, so it allocates nothing.
fn usual_segments<'a, 'path>(path: &'path str, space: &'a mut [&'path str]) -> Option<&'a [&'path str]> {
    let mut rest = path.strip_prefix('/')?;
    for count in 1..=space.len() {
        let end = rest.bytes().position(|byte| !is_unreserved(byte)).unwrap_or(rest.len());
        (space[count - 1], rest) = rest.split_at(end);
        if rest.is_empty() {
            return Some(&space[..count]);
        }
        rest = rest.strip_prefix('/')?;
    }
    None
}

/// The permission that a request requires.
pub(super) fn of(classify: &[Classify], method: &Method, path: &str) -> Needed {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    match usual_segments(path, &mut [""; USUAL_SEGMENTS_MAX]) {
        Some(parts) => of_route(classify, Route { method, path, parts }),
        None => {
            let normalized = normalize(path);
            of_route(classify, Route { method, path, parts: &Vec::from_iter(normalized.split('/').skip(1)) })
        }
    }
}

fn of_route(classify: &[Classify], route: Route) -> Needed {
    let reads = route.method == Method::GET;
    match route.parts {
        ["admin", "users" | "revocations", ..] => Needed::new("admin.users", &[]),
        ["admin", "backup", ..] => Needed::new("admin.backup", &[]),
        ["admin", "replication", "receive"] => Needed::new("admin.replicate", &[]),
        ["admin", "restore", "items" | "history" | "links" | "cluster"]
        | ["admin", "restore", "entities", ..] => Needed::new("admin.restore", &[]),
        // The metadata has the users.
        ["admin", "restore", ..] => Needed::new("admin.users", &[]),
        ["openapi.json"] if reads => Needed::login(),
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

/// Parses a permission. Accepts the aliases of services, and `*` for all permissions of a service.
pub fn parse(text: &str) -> Result<String, String> {
    let wrong = |why: String| {
        Err(format!("{:?} is not a permission: {why}", text.chars().take(80).collect::<String>()))
    };
    if text == "*" || text == "any" {
        return Ok("*".to_owned());
    }
    let Some((service, verb)) = text.split_once('.') else {
        return wrong("write it like MODULE.VERB, MODULE.* or *".to_owned());
    };
    let declared = declared(text).map(|(known, _)| known);
    let service = declared.map_or(service, |known| known.service);
    let is_valid = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_');
    if service.is_empty() || service.len() > NAME_BYTES_MAX || !service.bytes().all(is_valid) {
        return wrong("a service has lower-case letters, digits, hyphens and underscores".to_owned());
    }
    let known = declared.map_or(DEFAULT_VERBS.to_vec(), |known| {
        [known.read, known.write, known.others, known.administer].concat()
    });
    if verb != "*" && !known.contains(&verb) {
        let doubt = if declared.is_some() { "" } else { ", if there is such a module" };
        return wrong(format!("{service} has {} and *{doubt}", known.join(", ")));
    }
    Ok(format!("{service}.{verb}"))
}

/// Whether a granted permission includes the one that is needed.
pub(super) fn includes(granted: &str, needed: &str) -> bool {
    including(needed)(granted)
}

/// The same as a test for many granted permissions. It searches the declarations at most once.
pub(super) fn including(needed: &str) -> impl Fn(&str) -> bool {
    let implied = LazyCell::new(move || declared(needed).map_or(&[][..], |(known, _)| known.implied));
    let is_of_service =
        move |service: &str| needed.strip_prefix(service).is_some_and(|verb| verb.starts_with('.'));
    let has_verb = move |verb: &str| needed.strip_suffix(verb).is_some_and(|service| service.ends_with('.'));

    move |granted| {
        granted == "*"
            || granted == needed
            || granted.strip_suffix(".*").is_some_and(is_of_service)
            || granted.strip_prefix("*.").is_some_and(has_verb)
            || implied.iter().any(|(wider, narrower)| *wider == granted && *narrower == needed)
    }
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
        assert_eq!(needed(format!("/notes/a{}", "/".repeat(USUAL_SEGMENTS_MAX))).on, ["a"]);
    }
}
