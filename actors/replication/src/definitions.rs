//! Compares and copies definitions, such as bucket types. Links do not merge metadata: a copy adds what the target
//! lacks. It replaces a definition only if the operator asks for that, or if that one was emptied and created anew. No
//! replacement may hide items.

use super::members::Question;
use super::notes::{self, Pair};
use super::peer::Peer;
use super::protocol::{Head, Operation, Row, split};
use super::{Outcome, Replication, refused};
use ringwork_cluster::backup::rows;
use ringwork_cluster::context::metadata;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::cluster::metadata::NamespaceName;
use ringwork_core::internal::reason::Reason;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The most entries in one request. Each copies its namespace.
const ENTRIES_MAX: usize = 100;
/// A request ends with the entry that takes it beyond this size, so that it passes a proxy.
const REQUEST_BYTES: usize = 64 * 1024;
/// More than the metadata has room for.
const LISTED_MAX: usize = 1 << 18;

/// Values by `NAMESPACE/KEY`.
pub(super) type Entries = BTreeMap<String, Vec<u8>>;

/// How the definitions of the target differ.
#[derive(Default)]
pub(super) struct Differences {
    pub(super) missing: Entries,
    pub(super) different: Entries,
    pub(super) only_there: Vec<String>,
}

impl Differences {
    pub(super) fn lines(&self) -> Vec<String> {
        let missing = self.missing.keys().map(|name| format!("{name} is missing there"));
        let different = self.different.keys().map(|name| format!("{name} differs there"));
        missing
            .chain(different)
            .chain(self.only_there.iter().map(|name| format!("{name} exists {}", Reason::OnlyThere)))
            .collect()
    }
}

/// The value that takes the place of a definition.
pub struct Replacement {
    value: Vec<u8>,
    hidden: Option<Vec<u8>>,
    is_renewal: bool,
}

impl Replacement {
    /// Replaces a definition by this value, without a check for items of the old one.
    pub fn new(value: Vec<u8>) -> Self {
        Self { value, hidden: None, is_renewal: false }
    }

    /// The items with this prefix belong to the old definition, so there must be none. A renewal is the same
    /// definition, created anew at a later time. It needs no consent.
    pub fn hiding(self, prefix: Vec<u8>, is_renewal: bool) -> Self {
        Self { hidden: Some(prefix), is_renewal, ..self }
    }
}

/// The result of copying definitions.
#[derive(Default, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct Copied {
    /// What the target has lacked.
    pub copied: Vec<String>,
    /// Definitions of the target that have been replaced.
    #[serde(default)]
    pub replaced: Vec<String>,
    /// Definitions that differ at the target, and stay so.
    pub different: Vec<String>,
    /// Users and roles that the target has already.
    pub kept: Vec<String>,
}

impl Peer {
    pub(super) async fn compare_definitions(&self, facts: ModuleFacts) -> Result<Differences, String> {
        if !self.has_checks.get() {
            self.ask_any(facts, Operation::Identify, &[]).await?;
        }
        let mut ours = self.replication.hashed_definitions(facts.name, self.has_checks.get());

        let mut found = Differences::default();
        for (name, hash) in split(self.ask_any(facts, Operation::ListDefinitions, &[]).await?, LISTED_MAX)? {
            let name = String::from_utf8_lossy(&name).into_owned();
            match ours.remove(&name) {
                Some((_, own_hash)) if own_hash == *hash => {}
                Some((value, _)) => _ = found.different.insert(name, value),
                None => found.only_there.push(name),
            }
        }
        found.missing = ours.into_iter().map(|(name, (value, _))| (name, value)).collect();
        Ok(found)
    }

    /// Replaces definitions that differ: all of them, or only those that need no consent. Returns their names.
    pub(super) async fn replace(
        &self,
        facts: ModuleFacts,
        different: &Entries,
        has_consent: bool,
    ) -> Result<Vec<String>, String> {
        match (self.has_checks.get(), has_consent) {
            (true, true) => self.copy(facts, Operation::Replace, different).await,
            (true, false) => self.copy(facts, Operation::Define, different).await,
            (false, true) if !different.is_empty() => {
                Err("the target runs a release that cannot replace definitions; upgrade it".to_owned())
            }
            (false, _) => Ok(Vec::new()),
        }
    }

    /// Returns the names of the entries that were new.
    pub(super) async fn copy(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        entries: &Entries,
    ) -> Result<Vec<String>, String> {
        let mut copied = Vec::new();
        let mut left = entries.iter().peekable();
        while left.peek().is_some() {
            let (mut body, mut names) = (Vec::new(), Vec::new());
            while let Some((name, value)) =
                left.next_if(|_| names.len() < ENTRIES_MAX && body.len() < REQUEST_BYTES)
            {
                rows::put(&mut body, name.as_bytes(), value);
                names.push(name);
            }

            let are_new = self.ask_any(facts, operation, &body).await?;
            copied.extend(
                names
                    .into_iter()
                    .zip(are_new)
                    .filter(|(_, is_new)| *is_new == 1)
                    .map(|(name, _)| name.clone()),
            );
        }
        Ok(copied)
    }
}

impl Replication {
    /// Copies the definitions of a link's modules, and `users`, as far as the target lacks them.
    pub async fn copy_definitions(self: &Arc<Self>, name: &str, users: Entries) -> Outcome<Copied> {
        self.copy_or_replace_definitions(name, users, false).await
    }

    /// The same. With `replaces`, the target also gets the definitions that differ there.
    #[doc(hidden)]
    pub async fn copy_or_replace_definitions(
        self: &Arc<Self>,
        name: &str,
        mut users: Entries,
        replaces: bool,
    ) -> Outcome<Copied> {
        metadata::catch_up(&self.node).await;
        let peer = Peer::new(self, self.link(name)?);
        peer.link.target.ok_or_else(|| refused("a stream has no definitions"))?;

        let mut all = Copied::default();
        for module in peer.link.modules.keys() {
            let facts = self.service(module).map_err(refused)?.facts();

            // Users go first, because the permission for them may be missing.
            all.copied.extend(peer.copy(facts, Operation::DefineUsers, &users).await.map_err(refused)?);
            all.kept.extend(std::mem::take(&mut users).into_keys().filter(|user| !all.copied.contains(user)));

            let found = peer.compare_definitions(facts).await.map_err(refused)?;
            all.copied.extend(peer.copy(facts, Operation::Define, &found.missing).await.map_err(refused)?);
            all.replaced.extend(peer.replace(facts, &found.different, replaces).await.map_err(refused)?);
            all.different.extend(found.different.into_keys().filter(|name| !all.replaced.contains(name)));
        }
        Ok(all)
    }

    /// The active definitions of a module.
    fn definitions(&self, module: &str) -> Entries {
        let mut all = Entries::new();
        for (namespace, entries) in self.node.metadata.current().namespaces() {
            if self.host.has_definitions(module, namespace.as_str()) {
                all.extend(
                    entries
                        .keys()
                        .filter_map(|key| Some((format!("{namespace}/{key}"), entries.value(key)?.to_vec()))),
                );
            }
        }
        all
    }

    /// Changes whenever a definition of the module does.
    pub(super) fn digest_of_definitions(&self, module: &str) -> u64 {
        let mut digest = Xxh3::new();
        for (name, value) in self.definitions(module) {
            [name.as_bytes(), &value].iter().for_each(|part| digest.update(&xxh3_128(part).to_be_bytes()));
        }
        digest.digest()
    }

    /// Each definition with a hash. Earlier releases compare the stored bytes, and not what they mean.
    fn hashed_definitions(&self, module: &str, by_meaning: bool) -> BTreeMap<String, (Vec<u8>, [u8; 16])> {
        let metadata = self.node.metadata.current();
        let hashed = |(name, value): (String, Vec<u8>)| {
            let meaning =
                if by_meaning { self.host.meaning(module, &metadata, &name, &value)? } else { value.clone() };
            Some((name, (value, xxh3_128(&meaning).to_be_bytes())))
        };
        self.definitions(module).into_iter().filter_map(hashed).collect()
    }

    pub(super) fn list_definitions(&self, module: &str, by_meaning: bool) -> Vec<u8> {
        let mut listed = Vec::new();
        for (name, (_, hash)) in self.hashed_definitions(module, by_meaning) {
            rows::put(&mut listed, name.as_bytes(), &hash);
        }
        listed
    }

    pub(super) async fn define(&self, head: &Head, rows: Vec<Row>) -> Result<Vec<u8>, String> {
        if rows.len() > ENTRIES_MAX {
            return Err(format!("{} definitions; at most {ENTRIES_MAX} are allowed at a time", rows.len()));
        }
        let parse = |(name, value): Row| {
            let (namespace, key) = str::from_utf8(&name).ok()?.split_once('/')?;
            let is_allowed = head.operation == Operation::DefineUsers
                || self.host.has_definitions(&head.module, namespace);
            Some((NamespaceName::try_from(namespace).ok().filter(|_| is_allowed)?, key.to_owned(), value))
        };
        let entries: Option<Vec<_>> = rows.into_iter().map(parse).collect();
        let entries = entries.ok_or_else(|| format!("an entry is not a definition of {}", head.module))?;

        metadata::catch_up(&self.node).await;
        let current = self.node.metadata.current();
        let mut writes = Vec::new();
        for (namespace, key, value) in entries {
            let old = current.namespace(&namespace).and_then(|all| all.value(&key)).map(<[u8]>::to_vec);
            let new = match &old {
                None => Some(value.to_vec()),
                Some(old) => self.replacement(head, &format!("{namespace}/{key}"), old, &value).await?,
            };
            let definition = new.as_ref().filter(|_| head.operation != Operation::DefineUsers);
            if let Some(why) =
                definition.and_then(|new| self.host.objection(&head.module, new, self.node.copies()))
            {
                return Err(format!("{namespace}/{key} cannot be used there: {why}"));
            }
            writes.push((namespace, key, old, new));
        }

        let (done, are_new) = tokio::sync::oneshot::channel();
        let stored = metadata::change(&self.node, move |metadata, at| {
            let mut changed = metadata.clone();
            let mut are_new = Vec::new();
            for (namespace, key, old, new) in writes {
                // Somebody may have changed it meanwhile.
                let new = new.filter(|_| {
                    changed.namespace(&namespace).and_then(|all| all.value(&key)) == old.as_deref()
                });
                are_new.push(new.is_some().into());
                if let Some(new) = new {
                    changed.put(&namespace, &key, new, at).map_err(|refusal| refused(refusal.to_string()))?;
                }
            }

            *metadata = changed;
            let _ = done.send(are_new);
            Ok(())
        });
        stored.await.map_err(|refusal| refusal.detail)?;
        are_new.await.map_err(|error| error.to_string())
    }

    /// The value that takes the place of an entry; `None` if that stays.
    async fn replacement(
        &self,
        head: &Head,
        name: &str,
        old: &[u8],
        new: &[u8],
    ) -> Result<Option<Vec<u8>>, String> {
        if head.operation == Operation::DefineUsers || !head.has_checks() {
            return Ok(None);
        }
        let module = &head.module;
        let has_consent = head.operation == Operation::Replace;
        let metadata = self.node.metadata.current();
        let source = Pair(head.source, self.service(module)?.facts().name);
        if has_consent && notes::own_writes(&metadata, source).is_some_and(|own| own.is_taken_over) {
            return Err(
                "it has taken over, so its definitions are the later ones; add a link from there".to_owned()
            );
        }

        let replacement = match self.host.replacement(module, &metadata, name, old, new) {
            Err(why) if has_consent => return Err(format!("{name} cannot be replaced there: {why}")),
            Err(_) => return Ok(None),
            Ok(replacement) => replacement,
        };

        // The source has not been told of a definition without effect.
        let has_effect = self.host.meaning(module, &metadata, name, old).is_some();
        if !has_consent && !replacement.is_renewal && has_effect {
            return Ok(None);
        }

        let Some(prefix) = replacement.hidden else { return Ok(Some(replacement.value)) };
        let question = Question::HasLiveItems { module: module.clone(), prefix: prefix.into() };
        match (self.ask_all::<bool>(&question).await?.contains(&true), has_consent) {
            (false, _) => Ok(Some(replacement.value)),
            (true, false) => Ok(None),
            (true, true) => Err(format!(
                "{name} was created apart from this cluster's, and has data there that would be lost. If that data is \
                 outdated, remove the definition there, which leaves this cluster's data alone, and try again. \
                 Otherwise export it first; an import here replaces what has the same ids"
            )),
        }
    }
}
