//! Compares and copies definitions, such as bucket types. Links do not merge metadata: a copy adds what the target
//! lacks, and never changes what it has.

use super::peer::Peer;
use super::protocol::{Head, Operation, Row, split};
use super::{Outcome, Replication, refused};
use crate::backup::rows;
use crate::context::metadata;
use crate::partition::linked::ModuleFacts;
use ringwork_core::cluster::metadata::NamespaceName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// The most entries in one request. Each copies its namespace.
const ENTRIES_MAX: usize = 100;
/// More than the metadata has room for.
const LISTED_MAX: usize = 1 << 18;

/// Values by `NAMESPACE/KEY`.
pub(super) type Entries = BTreeMap<String, Vec<u8>>;

/// How the definitions of the target differ.
#[derive(Default)]
pub(super) struct Differences {
    pub(super) missing: Entries,
    pub(super) different: Vec<String>,
    pub(super) only_there: Vec<String>,
}

/// The result of copying definitions.
#[derive(Default, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct Copied {
    /// What the target has lacked.
    pub copied: Vec<String>,
    /// Definitions that differ at the target, and stay so.
    pub different: Vec<String>,
    /// Users and roles that the target has already.
    pub kept: Vec<String>,
}

impl Peer {
    pub(super) async fn compare_definitions(&self, facts: ModuleFacts) -> Result<Differences, String> {
        let mut found =
            Differences { missing: self.replication.definitions(facts.name), ..Default::default() };
        for (name, hash) in split(self.ask_any(facts, Operation::ListDefinitions, &[]).await?, LISTED_MAX)? {
            let name = String::from_utf8_lossy(&name).into_owned();
            match found.missing.remove(&name) {
                Some(ours) if xxh3_128(&ours).to_be_bytes() == *hash => {}
                Some(_) => found.different.push(name),
                None => found.only_there.push(name),
            }
        }
        Ok(found)
    }

    /// Returns the names of the entries that were new.
    pub(super) async fn copy(
        &self,
        facts: ModuleFacts,
        operation: Operation,
        entries: &Entries,
    ) -> Result<Vec<String>, String> {
        let mut copied = Vec::new();
        for some in Vec::from_iter(entries).chunks(ENTRIES_MAX) {
            let mut body = Vec::new();
            some.iter().for_each(|(name, value)| rows::put(&mut body, name.as_bytes(), value));

            let are_new = self.ask_any(facts, operation, &body).await?;
            copied.extend(
                some.iter().zip(are_new).filter(|(_, is_new)| *is_new == 1).map(|(entry, _)| entry.0.clone()),
            );
        }
        Ok(copied)
    }
}

impl Replication {
    /// Copies the definitions of a link's modules, and `users`, as far as the target lacks them.
    pub async fn copy_definitions(self: &Arc<Self>, name: &str, mut users: Entries) -> Outcome<Copied> {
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
            all.different.extend(found.different);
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

    pub(super) fn list_definitions(&self, module: &str) -> Vec<u8> {
        let mut listed = Vec::new();
        for (name, value) in self.definitions(module) {
            rows::put(&mut listed, name.as_bytes(), &xxh3_128(&value).to_be_bytes());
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

        let (done, are_new) = tokio::sync::oneshot::channel();
        let stored = metadata::change(&self.node, move |metadata, at| {
            let mut changed = metadata.clone();
            let mut are_new = Vec::new();
            for (namespace, key, value) in entries {
                let is_new = changed.namespace(&namespace).and_then(|all| all.value(&key)).is_none();
                if is_new {
                    changed
                        .put(&namespace, &key, value.into(), at)
                        .map_err(|refusal| refused(refusal.to_string()))?;
                }
                are_new.push(is_new.into());
            }

            *metadata = changed;
            let _ = done.send(are_new);
            Ok(())
        });
        stored.await.map_err(|refusal| refusal.detail)?;
        are_new.await.map_err(|error| error.to_string())
    }
}
