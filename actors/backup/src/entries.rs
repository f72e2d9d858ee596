//! Decides what a restore does with each entry of the metadata: write it, remove it, or leave it and say why.

use super::files::Manifest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_cluster::context::automation::{AUTOMATIC, EXCLUDED};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_http::security::SECURITY_REQUIRED;
use ringwork_http::security::account::Account;
use ringwork_replication::RECOVERIES;
use ringwork_server::operate::backup::origins::Origin;
use ringwork_server::operate::backup::routes::{Contents, Entry, EntryName};
use ringwork_server::operate::backup::{ACCOUNTS, NOT_BACKED_UP, OF_THE_CLUSTER, REVOCATIONS, Restorable};
use std::collections::{BTreeMap, BTreeSet};

/// Whether an entry means the same in a cluster of other nodes. Requiring logins would lock out nodes that have no
/// certificates.
pub(super) fn is_portable(entry: &Entry) -> bool {
    match entry.namespace.as_str() {
        // The names of excluded nodes, or a pause, would change the membership of another cluster.
        "settings" if [AUTOMATIC, EXCLUDED].contains(&entry.key.as_str()) => false,
        "settings" => !entry.key.contains('@') && entry.key != SECURITY_REQUIRED,
        REVOCATIONS => !entry.key.starts_with("node "),
        // A backup has them only to show which recoveries it follows.
        RECOVERIES => false,
        other => !NOT_BACKED_UP.contains(&other),
    }
}

/// The changes that a restore makes to the metadata.
pub(super) struct Changes<'a> {
    backup: &'a Manifest,
    cluster: &'a Contents,
    keeps_existing: bool,
    origins: BTreeMap<&'a EntryName, &'a Origin>,
    /// `None` if no entry that exists may change.
    pub(super) origin: Option<Origin>,
    pub(super) written: Vec<&'a Entry>,
    pub(super) removed: Vec<EntryName>,
    /// Modules, and prefixes of their keys.
    left_out: Vec<(&'a str, Vec<u8>)>,
    pub(super) warnings: Vec<String>,
}

impl<'a> Changes<'a> {
    pub(super) fn new(backup: &'a Manifest, cluster: &'a Contents, keeps_existing: bool) -> Self {
        // A cluster's own entries are never older than its backup.
        let origin =
            (backup.cluster != cluster.cluster && cluster.restored.is_some()).then(|| backup.origin());
        let origins = cluster.restored.iter().flatten().map(|one| (&one.entry, &one.origin)).collect();
        let (written, removed, left_out, warnings) = Default::default();
        Self { backup, cluster, keeps_existing, origins, origin, written, removed, left_out, warnings }
    }

    /// Adds entries of the backup. Refuses to mix its items with a definition that means something else here.
    pub(super) fn write(&mut self, entries: &[&'a Entry]) -> Result<(), String> {
        let all_here: BTreeMap<_, _> =
            self.cluster.metadata.iter().map(|entry| (entry.name(), entry)).collect();
        for &entry in entries {
            let Entry { namespace, key, .. } = entry;
            let Some(&here) = all_here.get(&entry.name()) else {
                self.write_new(entry);
                continue;
            };
            let both_prefixes = [here, entry].map(|of| prefixes(of, |kind| kind.service == of.module()));
            let has_other_keys = both_prefixes[0] != both_prefixes[1];
            if here.value == entry.value || self.is_outdated(here) && !self.is_kept(here) && !has_other_keys {
                if is_removed_account(entry) && !is_removed_account(here) {
                    self.warnings
                        .push(format!("the backup has removed the account {key:?}, so it is removed here"));
                }
                self.written.push(entry);
                continue;
            }

            let mut found = format!("{namespace} has {key:?} already, and it differs from the backup's");
            if has_other_keys {
                // If the other cluster has deleted the one that is here, the backup would delete all its items.
                self.left_out
                    .extend(both_prefixes.concat().into_iter().map(|prefix| (entry.module(), prefix)));
                found += " (one was created anew, so only --undelete or --rollback restores its items)";
            }
            if !self.keeps_existing && is_definition(entry) {
                return Err(format!("{found}. Nothing was restored. Use --keep-existing to keep it"));
            }
            self.warnings.push(if is_removed_account(here) {
                format!(
                    "the account {key:?} was removed here, and stays so; '{PROGRAM} user add' creates it anew"
                )
            } else if self.is_in_use(here) {
                format!("{found}; it stays, because this command uses it")
            } else if is_removed_account(entry) {
                format!("the backup has removed the account {key:?}, but it stays here; see '{PROGRAM} user remove'")
            } else {
                format!("{found}; it stays")
            });
        }
        Ok(())
    }

    /// Whether an item belongs to a definition that was created anew.
    pub(super) fn leaves_out(&self, module: &str, key: &[u8]) -> bool {
        self.left_out.iter().any(|(its, prefix)| *its == module && key.starts_with(prefix))
    }

    fn write_new(&mut self, entry: &'a Entry) {
        // Such a revocation names a holder and a time, so it would also hit the certificates of another authority.
        let is_by_time = entry.key.contains(" before ") || entry.key.starts_with("removed ");
        // Certificates that are created for a running cluster are signed for its id.
        let authority = self.backup.authority.as_ref().unwrap_or(&self.backup.cluster);
        let is_foreign = self.cluster.authority.as_ref().is_some_and(|own| own != authority);

        if entry.namespace == REVOCATIONS && is_by_time && is_foreign {
            return self.warnings.push(format!(
                "the revocation {:?} is left out, because the backup does not name this cluster's authority. If the \
                 authority is the same, repeat it with '{PROGRAM} cert revoke'",
                entry.key
            ));
        }
        self.written.push(entry);
    }

    /// Removes what an earlier backup has brought, and this one no longer has. `entries` are all that it has.
    pub(super) fn remove_others(&mut self, entries: &[Entry]) {
        let in_backup: BTreeSet<EntryName> = entries.iter().map(Entry::name).collect();

        for here in &self.cluster.metadata {
            if in_backup.contains(&here.name()) || !self.is_outdated(here) || is_removed_account(here) {
                continue;
            }

            let found = format!("the backup no longer has {:?} in {}", here.key, here.namespace);
            // Items that were written here may need a definition.
            if self.is_in_use(here) || is_definition(here) {
                self.warnings.push(format!("{found}; it stays, because it may be in use here"));
            } else {
                self.warnings.push(format!("{found}, so it is removed here, too"));
                self.removed.push(here.name());
            }
        }
    }

    /// Whether an entry of the cluster is as an earlier backup had it.
    fn is_outdated(&self, here: &Entry) -> bool {
        self.origin.as_ref().zip(self.origins.get(&here.name())).is_some_and(|(this, its)| this.follows(its))
    }

    fn is_in_use(&self, here: &Entry) -> bool {
        here.namespace == ACCOUNTS && self.cluster.own_accounts.contains(&here.key)
    }

    fn is_kept(&self, here: &Entry) -> bool {
        self.is_in_use(here) || self.keeps_existing && is_definition(here)
    }
}

/// How the keys of the items begin that belong to a definition. If that changed, the items here would be lost.
pub(super) fn prefixes(entry: &Entry, counts: impl Fn(&Restorable) -> bool) -> Vec<Vec<u8>> {
    let value = STANDARD.decode(&entry.value).unwrap_or_default();
    let lookup =
        |namespace: &str, key: &str| (namespace == entry.namespace && key == entry.key).then_some(&value[..]);
    inventory::iter::<Restorable>()
        .filter(|kind| counts(kind))
        .filter_map(|kind| Some((kind.select)(&entry.key, &lookup).ok()?.0))
        .collect()
}

pub(super) fn is_definition(entry: &Entry) -> bool {
    !OF_THE_CLUSTER.contains(&entry.namespace.as_str())
}

pub(super) fn is_removed_account(entry: &Entry) -> bool {
    let account = || serde_json::from_slice::<Account>(&STANDARD.decode(&entry.value).ok()?).ok();
    entry.namespace == ACCOUNTS && account().is_some_and(|account| account.removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_server::operate::backup::routes::RestoredEntry;

    fn entry(namespace: &str, key: &str, value: &str) -> Entry {
        Entry { namespace: namespace.into(), key: key.into(), value: STANDARD.encode(value), active: true }
    }

    fn backup(number: u32) -> Manifest {
        Manifest { cluster: "old".into(), number, ..Manifest::default() }
    }

    /// A cluster that has got its entries from backup 2.
    fn restored(entries: &[Entry]) -> Contents {
        let origin = Origin { cluster: "old".into(), begun: String::new(), number: 2 };
        let restored =
            entries.iter().map(|entry| RestoredEntry { entry: entry.name(), origin: origin.clone() });
        Contents { metadata: entries.to_vec(), restored: Some(restored.collect()), ..Contents::default() }
    }

    fn is_written(backup: &Manifest, cluster: &Contents, entry: &Entry) -> bool {
        let mut changes = Changes::new(backup, cluster, false);
        changes.write(&[entry]).unwrap();
        assert_eq!(changes.written.len() + changes.warnings.len(), 1);
        changes.warnings.is_empty()
    }

    #[test]
    fn only_a_later_backup_replaces_an_entry() {
        let mut cluster = restored(&[entry(ACCOUNTS, "ann", "old")]);
        let new = entry(ACCOUNTS, "ann", "new");
        assert!(is_written(&backup(3), &cluster, &new));
        assert!(!is_written(&backup(1), &cluster, &new));
        assert!(!is_written(&Manifest { cluster: "third".into(), ..backup(3) }, &cluster, &new));

        cluster.own_accounts.insert("ann".into());
        assert!(!is_written(&backup(3), &cluster, &new));
    }

    #[test]
    fn revocations_stay_with_their_authority() {
        let cluster = Contents { authority: Some("a".into()), ..restored(&[]) };
        let of = |authority: &str| Manifest { authority: Some(authority.into()), ..backup(1) };
        let by_time = entry(REVOCATIONS, "operator ann before 5", "");
        assert!(is_written(&of("a"), &cluster, &by_time) && !is_written(&of("b"), &cluster, &by_time));
        assert!(is_written(&of("b"), &cluster, &entry(REVOCATIONS, "operator ann 1f", "")));
        assert!(!is_written(&of("b"), &cluster, &entry(REVOCATIONS, "removed 1f", "")));
    }

    #[test]
    fn what_may_be_in_use_is_not_removed() {
        let setting = entry("settings", "a", "");
        let mut cluster =
            restored(&[setting.clone(), entry("shop-schemas", "b", ""), entry(ACCOUNTS, "ann", "")]);
        cluster.own_accounts.insert("ann".into());

        let backup = backup(3);
        let mut changes = Changes::new(&backup, &cluster, false);
        changes.remove_others(&[]);
        assert!(changes.removed == [setting.name()]);
        assert_eq!(changes.warnings.len(), 3);
    }
}
