//! Which versions of the indexes are open. Each schema of an index has a directory of its own, and an old one is kept,
//! also across a restart, until the current one can answer for all its documents.

use super::Follower;
use crate::indexing::{OpenIndex, Version, version};
use crate::sources::{Source, Wanted};
use ringwork_index::NodeIndex;
use ringwork_index::node_index::IndexError;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::time::Duration;

/// The pause before an index that has failed is built again.
const BROKEN_FOR: Duration = Duration::from_secs(10);
/// The digits of a directory's name that stand for the name of the index.
const NAME_DIGITS: usize = 16;

impl<S: Source> Follower<S> {
    /// Opens indexes that are new or have a new schema, and deletes those that are no longer needed.
    pub(super) fn open_and_close(&mut self) -> Result<(), IndexError> {
        let metadata = self.core.metadata.current();
        let wanted: BTreeMap<Version, Wanted> = S::indexes(&metadata, self.core.copies())
            .into_iter()
            .map(|(name, wanted)| (version(&name, &wanted.schema), wanted))
            .collect();

        let mut is_changed = false;
        self.broken.retain(|_, since| self.begun < *since + BROKEN_FOR);
        for (current, Wanted { schema, incarnation }) in &wanted {
            let is_open =
                self.indexes.all().get(current).is_some_and(|open| open.incarnation == *incarnation);
            if is_open || self.broken.contains_key(current) {
                continue;
            }

            for earlier_schema in self.closed_schemas(current) {
                self.open(&version(&current.0, &earlier_schema), &earlier_schema, *incarnation)?;
            }
            self.open(current, schema, *incarnation)?;
            // The new index also lacks the keys that were already read for the others.
            self.reading.clear();
            is_changed = true;
        }

        if self.close_all_but(&wanted) || is_changed {
            self.remove_leftovers();
        }
        Ok(())
    }

    fn open(&mut self, version: &Version, schema: &str, incarnation: u64) -> Result<(), IndexError> {
        // Close an earlier index of this name first: it has other documents but uses the same files.
        self.indexes.change(|all| all.remove(version));

        let place = self.indexes.directory.as_ref().map(|directory| directory.join(directory_name(version)));
        let size = self.core.ring.load().size();
        let open = NodeIndex::open(place.as_deref(), schema)
            .and_then(|(index, notes)| OpenIndex::new(index, notes, incarnation, size));
        let opened = open.map(|open| drop(self.indexes.change(|all| all.insert(version.clone(), open))));
        self.isolate(version, opened)
    }

    /// The other schemas of an index that have a directory, if no version is open. They were open until the node
    /// stopped, and so have all changes that were confirmed to the vnodes.
    fn closed_schemas(&self, current: &Version) -> Vec<String> {
        let is_any_open = self.indexes.all().keys().any(|(name, _)| *name == current.0);
        let Some(directory) = self.indexes.directory.as_ref().filter(|_| !is_any_open) else {
            return Vec::new();
        };

        let own = directory_name(current);
        let schema_in = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let is_other_version = name != own && name.starts_with(&own[..NAME_DIGITS]);
            let schema = is_other_version.then(|| NodeIndex::stored_schema(&entry.path()))??;
            (directory_name(&version(&current.0, &schema)) == name).then_some(schema)
        };
        std::fs::read_dir(directory).into_iter().flatten().flatten().filter_map(schema_in).collect()
    }

    /// Closes the versions that are not wanted, unless they have documents that the wanted one lacks. Returns whether
    /// it has closed any.
    fn close_all_but(&self, wanted: &BTreeMap<Version, Wanted>) -> bool {
        self.indexes.change(|all| {
            let is_ahead = |old: &OpenIndex, current: &OpenIndex| {
                let has_read_more = old.read.keys().any(|partition| !current.read.contains_key(partition));
                has_read_more || !old.ready.is_subset(&current.ready)
            };
            // The wanted version is not open if it has failed, or could not be created.
            let still_answers = |name: &str, old: &OpenIndex| {
                wanted.iter().any(|(version, wanted)| {
                    (version.0 == name && wanted.incarnation == old.incarnation)
                        && all.get(version).is_none_or(|current| is_ahead(old, current))
                })
            };
            let is_needless = |(version, open): &(&Version, &OpenIndex)| {
                !wanted.contains_key(version) && !still_answers(&version.0, open)
            };
            let closed = Vec::from_iter(all.iter().filter(is_needless).map(|(version, _)| version.clone()));

            all.retain(|version, open| {
                open.is_current = wanted.contains_key(version);
                !closed.contains(version)
            });
            !closed.is_empty()
        })
    }

    /// Removes the files of indexes that are no longer open.
    fn remove_leftovers(&self) {
        let Some(directory) = &self.indexes.directory else { return };
        let kept: BTreeSet<String> = self.indexes.all().keys().map(directory_name).collect();
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            if !entry.file_name().to_str().is_some_and(|name| kept.contains(name)) {
                // On failure, the next change retries.
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// The name of an index's directory. It is a hash, because bucket names can contain characters invalid in file names.
pub(super) fn directory_name((name, schema): &Version) -> String {
    let mut hasher = SipHasher13::new();
    hasher.write(name.as_bytes());
    format!("{:016x}{schema:016x}", hasher.finish())
}
