//! Accounts, roles and grants, and their storage in the cluster metadata. This module handles authorization, not
//! authentication.

use super::password;
use super::permission::{self, Needed, encode, includes, including};
use percent_encoding::percent_decode_str;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::{Metadata, Namespace, NamespaceName, Version};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::security::account";

/// The metadata namespace that stores each account as JSON.
const NAMESPACE: &str = "accounts";
/// The prefix that distinguishes role names from user names.
pub const ROLE_PREFIX: &str = "role:";
/// The role that may do everything.
pub const ADMINISTRATOR: &str = "admin";
/// The resource that matches everything.
pub const ANY: &str = "any";
/// In a grant it stands for the name of the account.
const OWN: &str = "self";
/// Names that mean something else in commands, here or in Riak.
const RESERVED: [&str; 6] = ["all", ANY, "from", "on", OWN, "to"];
pub(super) const NAME_BYTES_MAX: usize = 64;
/// How long the tombstone of a removed account is kept: a week, to outlast network partitions.
const TOMBSTONE_MS: u64 = 7 * 24 * 3600 * 1000;

/// The built-in roles and their permissions, which apply to all resources. `*.read` and `*.write` cover the modules
/// that declare no permissions, but not the routes of operators.
static BUILT_IN_ROLES: LazyLock<[(&str, Vec<String>); 4]> = LazyLock::new(|| {
    [
        (ADMINISTRATOR, vec!["*".into()]),
        ("monitor", vec!["admin.read".into()]),
        ("reader", permission::of_role(false).chain(["*.read".into()]).collect()),
        ("writer", permission::of_role(true).chain(["*.read".into(), "*.write".into()]).collect()),
    ]
});

/// Permissions on one resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Grant {
    /// Such as `admin.read`.
    pub permissions: BTreeSet<String>,
    /// The resource, such as `ann`, or `fruit/apples` if it has several parts.
    pub on: String,
}

/// A user, or a role, which has grants only.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Account {
    /// The hash of the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Token hashes, by token name. The hash of a token that expires is followed by `@` and the time in milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<String, String>,
    /// The roles.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<String>,
    /// Its own grants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// Marks a tombstone. It is kept for a while, so that a concurrent change cannot restore the account.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Fields added by later releases.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl Account {
    /// Whether the user has a password or a token.
    pub fn can_log_in(&self) -> bool {
        self.password.is_some() || !self.tokens.is_empty()
    }

    /// Merges two concurrent versions by intersecting their rights, so that a concurrent change cannot undo a
    /// revocation.
    fn intersect(self, other: Self) -> Self {
        let grants = self.grants.into_iter().filter_map(|Grant { mut permissions, on }| {
            let others = other.grants.iter().find(|grant| grant.on == on)?;
            permissions.retain(|permission| others.permissions.contains(permission));
            (!permissions.is_empty()).then_some(Grant { permissions, on })
        });
        Self {
            password: self.password.filter(|hash| other.password.as_ref() == Some(hash)),
            grants: grants.collect(),
            tokens: self
                .tokens
                .into_iter()
                .filter(|(name, hash)| other.tokens.get(name) == Some(hash))
                .collect(),
            roles: self.roles.intersection(&other.roles).cloned().collect(),
            removed: self.removed || other.removed,
            other: self.other,
        }
    }

    /// Grants permissions on a resource.
    pub fn grant(&mut self, permissions: &BTreeSet<String>, on: &str) {
        match self.grants.iter_mut().find(|grant| grant.on == on) {
            Some(grant) => grant.permissions.extend(permissions.iter().cloned()),
            None => self.grants.push(Grant { permissions: permissions.clone(), on: on.to_owned() }),
        }
    }

    /// Revokes permissions on a resource. Returns whether anything changed.
    pub fn revoke(&mut self, permissions: &BTreeSet<String>, on: &str) -> bool {
        let before = self.grants.clone();
        for grant in self.grants.iter_mut().filter(|grant| grant.on == on) {
            let all = permissions.contains("*");
            grant.permissions.retain(|own| !all && !permissions.contains(own));
        }
        self.grants.retain(|grant| !grant.permissions.is_empty());
        self.grants != before
    }
}

/// The form in which an account keeps a token. Releases that know no expiry do not accept a token that has one.
pub fn stored_token(token: &str, expires_ms: Option<u64>) -> String {
    password::token_hash(token) + &expires_ms.map(|ms| format!("@{ms}")).unwrap_or_default()
}

/// The hash and the expiry of a stored token.
pub fn read_token(stored: &str) -> (&str, Option<u64>) {
    stored.split_once('@').map_or((stored, None), |(hash, ms)| (hash, Some(ms.parse().unwrap_or(0))))
}

/// Validates a user name, or a role name with its prefix.
pub fn check_name(name: &str) -> Result<(), String> {
    let bare = name.strip_prefix(ROLE_PREFIX).unwrap_or(name);
    let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'@');
    if bare.is_empty()
        || bare.len() > NAME_BYTES_MAX
        || !bare.bytes().all(is_valid)
        || RESERVED.contains(&bare)
    {
        return Err(format!(
            "a name must have 1 to {NAME_BYTES_MAX} letters, digits and - _ . @, and must not be one of {}",
            RESERVED.join(", ")
        ));
    }
    let is_own = |(role, _): &(&str, _)| *role == bare;
    if name != bare && BUILT_IN_ROLES.iter().any(is_own) {
        return Err(format!("the role {bare} is built in; choose another name"));
    }
    Ok(())
}

/// Parses a resource name into its canonical form.
pub fn parse_thing(text: &str) -> Result<String, String> {
    let parts: Vec<String> =
        text.split('/').map(|part| encode(&percent_decode_str(part).collect::<Vec<u8>>())).collect();
    if text.split('/').any(|part| part == "*") {
        return Err("* is not supported: 'default' covers all buckets of that type, 'any' covers everything"
            .to_owned());
    }
    if parts.iter().any(String::is_empty) {
        return Err(
            "expected a name, such as an index, or several separated by /, such as a bucket type and a \
             bucket; 'any' covers everything"
                .to_owned(),
        );
    }
    Ok(parts.join("/"))
}

/// All accounts of a cluster.
#[derive(Default, PartialEq)]
pub struct Accounts {
    by_name: BTreeMap<String, Account>,
    /// The user of each token hash, and when the token expires.
    by_token: HashMap<String, (String, Option<u64>)>,
    /// The accounts of the tokens in the node's secret. They are not in the metadata, and cannot be changed.
    of_secret: BTreeMap<String, Account>,
}

/// Reads an account, merging its concurrent versions.
fn read(entries: &Namespace, name: &str) -> Result<Option<Account>, serde_json::Error> {
    let mut versions =
        entries.siblings(name).map(|version| serde_json::from_slice::<Account>(&version.value));
    let Some(first) = versions.next().transpose()? else { return Ok(None) };
    let account = versions.try_fold(first, |account, other| Ok(account.intersect(other?)))?;
    Ok(Some(account).filter(|account| !account.removed))
}

/// The stored form of a removed account.
pub const TOMBSTONE: &[u8] = br#"{"removed":true}"#;

/// The stored form of an account with concurrent versions, as it is enforced.
pub fn merged(entries: &Namespace, name: &str) -> Option<Vec<u8>> {
    entries.siblings(name).nth(1)?;
    read(entries, name).ok()?.map_or(Some(TOMBSTONE.into()), |account| serde_json::to_vec(&account).ok())
}

fn namespace() -> Option<NamespaceName> {
    NamespaceName::try_from(NAMESPACE).ok()
}

impl Accounts {
    /// Reads the accounts from the metadata. An entry that this release cannot parse grants no rights.
    pub fn of(metadata: &Metadata) -> Self {
        let mut accounts = Self::default();
        let Some(entries) = namespace().and_then(|name| metadata.namespace(&name)) else { return accounts };
        for name in entries.keys() {
            match read(entries, name) {
                Ok(None) => {}
                Ok(Some(account)) => {
                    for (hash, expires_ms) in account.tokens.values().map(|stored| read_token(stored)) {
                        accounts.by_token.insert(hash.to_owned(), (name.to_owned(), expires_ms));
                    }
                    accounts.by_name.insert(name.to_owned(), account);
                }
                Err(_) => {
                    let what = "an account cannot be read by this release and has no rights here";
                    tracing::warn!(target: LOG_TARGET, name, "{what}");
                }
            }
        }
        accounts
    }

    /// Adds accounts that this node has by itself. Their names must be impossible for users.
    pub(super) fn with_those_of_secret(mut self, accounts: &BTreeMap<String, Account>) -> Self {
        for (name, account) in accounts {
            debug_assert!(check_name(name).is_err(), "a user could be named {name}");
            self.by_token.extend(account.tokens.values().map(|hash| (hash.clone(), (name.clone(), None))));
        }
        Self { of_secret: accounts.clone(), ..self }
    }

    /// Changes an account, or removes it when `change` returns `None`.
    pub fn change(
        metadata: &mut Metadata,
        at: ringwork_core::cluster::metadata::At,
        name: &str,
        change: impl FnOnce(Option<Account>) -> Result<Option<Account>, String>,
    ) -> Result<(), String> {
        let namespace = namespace().ok_or("the metadata namespace for accounts is invalid")?;
        let known = metadata.namespace(&namespace).map(|entries| read(entries, name)).transpose();
        let known = known.map_err(|_| {
            format!("{name} was written by a later release; change it through a node of that release")
        })?;
        let account = change(known.flatten())?.unwrap_or(Account { removed: true, ..Account::default() });
        let value = serde_json::to_vec(&account).map_err(|error| error.to_string())?;
        forget_removed(metadata, &namespace, at.now);
        metadata.put(&namespace, name, value, at).map_err(|refusal| refusal.to_string())
    }

    /// The users.
    pub fn users(&self) -> impl Iterator<Item = (&str, &Account)> {
        self.all().filter(|(name, _)| !name.starts_with(ROLE_PREFIX))
    }

    /// Users and roles.
    pub fn all(&self) -> impl Iterator<Item = (&str, &Account)> {
        self.by_name.iter().map(|(name, account)| (name.as_str(), account))
    }

    /// Whether there is a role of this name.
    pub fn has_role(&self, role: &str) -> bool {
        BUILT_IN_ROLES.iter().any(|(own, _)| *own == role)
            || self.by_name.contains_key(&format!("{ROLE_PREFIX}{role}"))
    }

    /// The user who owns a token, and when it expires.
    pub(super) fn token(&self, token: &str) -> Option<(&str, Option<u64>)> {
        let (name, expires_ms) = self.by_token.get(&password::token_hash(token))?;
        Some((name, *expires_ms))
    }

    /// The user who owns a token that has not expired.
    pub(super) fn of_token(&self, token: &str, now_ms: u64) -> Option<&str> {
        let (name, expires_ms) = self.token(token)?;
        expires_ms.is_none_or(|expires_ms| now_ms < expires_ms).then_some(name)
    }

    /// The grants and roles through which an account has any part of a permission on a resource.
    pub fn sources(&self, name: &str, permission: &str, on: &str) -> Vec<String> {
        let parts = |on: &str| -> Vec<String> {
            let parts = on.split('/').filter(|_| on != ANY);
            parts.map(|part| if part == OWN { encode(name.as_bytes()) } else { part.to_owned() }).collect()
        };
        let overlaps = |grant: &&Grant| {
            (covers(&grant.on, name, &parts(on)) || covers(on, name, &parts(&grant.on)))
                && grant
                    .permissions
                    .iter()
                    .any(|granted| includes(granted, permission) || includes(permission, granted))
        };
        let by_role = |role: &&String| {
            let others = self.by_name.get(&format!("{ROLE_PREFIX}{role}"));
            built_in(role)
                .iter()
                .any(|granted| role_includes(granted, permission) || includes(permission, granted))
                || others.is_some_and(|role| role.grants.iter().any(|grant| overlaps(&grant)))
        };

        let Some(account) = self.by_name.get(name) else { return Vec::new() };
        let grants = account.grants.iter().filter(overlaps).map(|grant| format!("the grant on {}", grant.on));
        grants.chain(account.roles.iter().filter(by_role).map(|role| format!("the role {role}"))).collect()
    }

    pub(super) fn password_of(&self, name: &str) -> Option<String> {
        self.by_name.get(name).filter(|_| !name.starts_with(ROLE_PREFIX))?.password.clone()
    }

    /// Whether a user has the required permission.
    pub fn allow(&self, name: &str, needed: &Needed) -> bool {
        let Some(account) = self.by_name.get(name).or_else(|| self.of_secret.get(name)) else { return false };
        let by_role = |role: &String| {
            let is_included = including(&needed.permission);
            let is_enough =
                |granted: &String| is_included(granted) && !is_too_wide(granted, &needed.permission);

            // The built-in roles name most permissions in full, which is the cheapest to find.
            let own = built_in(role);
            let defined = || self.by_name.get(&[ROLE_PREFIX, role].concat());
            own.iter().any(|granted| *granted == needed.permission)
                || own.iter().any(is_enough)
                || defined().is_some_and(|role| is_granted(&role.grants, name, needed))
        };
        needed.permission == permission::LOGIN
            || is_granted(&account.grants, name, needed)
            || account.roles.iter().any(by_role)
    }
}

/// The permissions of a built-in role; none for other roles.
fn built_in(role: &str) -> &'static [String] {
    BUILT_IN_ROLES.iter().find(|(own, _)| *own == role).map_or(&[], |(_, permissions)| permissions)
}

fn role_includes(granted: &str, needed: &str) -> bool {
    includes(granted, needed) && !is_too_wide(granted, needed)
}

/// The wildcards of built-in roles do not cover the routes of operators.
fn is_too_wide(granted: &str, needed: &str) -> bool {
    granted.starts_with("*.") && needed.starts_with("admin.")
}

/// Drops expired tombstones.
fn forget_removed(metadata: &mut Metadata, namespace: &NamespaceName, now: HybridTime) {
    let Some(entries) = metadata.namespace(namespace) else { return };
    let is_old = |version: &Version| version.written.milliseconds() + TOMBSTONE_MS < now.milliseconds();
    let old: Vec<String> = entries
        .keys()
        .filter(|name| matches!(read(entries, name), Ok(None)) && entries.siblings(name).all(is_old))
        .map(str::to_owned)
        .collect();
    for name in old {
        metadata.remove(namespace, &name);
    }
}

fn is_granted(grants: &[Grant], name: &str, needed: &Needed) -> bool {
    let is_included = including(&needed.permission);
    grants.iter().any(|grant| {
        covers(&grant.on, name, &needed.on) && grant.permissions.iter().any(|granted| is_included(granted))
    })
}

/// Whether the granted resource is the required one or one of its parents.
fn covers(granted: &str, name: &str, needed: &[String]) -> bool {
    if granted == ANY {
        return true;
    }
    let mut needed = needed.iter();
    granted.split('/').all(|part| {
        needed.next().is_some_and(|needed| {
            if part == OWN { *needed == encode(name.as_bytes()) } else { needed == part }
        })
    })
}
