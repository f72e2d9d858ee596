//! Which versions of the indexes are open. A new schema that concerns no field of the documents takes over the files of
//! the old one. Any other gets a directory of its own, and the old version is kept, also across a restart, until the
//! current one can answer for all its documents, here and on the other nodes.

use super::Follower;
use crate::indexing::schemas::{self, ReplacedSchemas};
use crate::indexing::{OpenIndex, Version, version, versions_of};
use crate::searching::is_lacked;
use crate::sources::{Source, Wanted};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::internal::features::SEARCH_SCHEMAS;
use ringwork_index::NodeIndex;
use ringwork_index::node_index::IndexError;
use ringwork_platform::time::Moment;
use ringwork_search::directory;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause before an index that has failed is built again.
const BROKEN_FOR: Duration = Duration::from_secs(10);
/// The pause between two questions whether the other nodes have a new version.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Each version is kept up to date, and takes the room of a whole index. This bounds those kept for other nodes.
const OLD_VERSIONS_MAX: usize = 2;
/// The digits of a directory's name that stand for the name of the index.
const NAME_DIGITS: usize = 16;

/// The indexes that a source wants, and the metadata that says so.
pub(super) struct Definitions {
    pub(super) metadata: Arc<Metadata>,
    copies: usize,
    wanted: BTreeMap<Version, Wanted>,
}

impl Definitions {
    pub(super) fn of<S: Source>(metadata: Arc<Metadata>, copies: usize) -> Arc<Self> {
        let wanted = S::indexes(&metadata, copies).into_iter();
        let wanted = wanted.map(|(name, wanted)| (version(&name, &wanted.schema), wanted)).collect();
        Arc::new(Self { metadata, copies, wanted })
    }

    /// Whether the index existed, and had no bucket.
    fn had_no_bucket(&self, name: &str, wanted: &Wanted) -> bool {
        let created = wanted.selection.as_ref().map(|selection| selection.created);
        self.wanted.range(versions_of(name)).next().is_none()
            && directory::index(&self.metadata, name).is_ok_and(|entry| Some(entry.incarnation) == created)
    }
}

/// The wait of a current version until the other nodes have it too.
pub(super) struct Succession {
    since: Moment,
    ask_at: Moment,
    answer: Option<oneshot::Receiver<bool>>,
}

impl<S: Source> Follower<S> {
    /// Reads the definitions if they have changed. Returns whether they have.
    fn read_definitions(&mut self) -> bool {
        let metadata = self.core.metadata.current();
        let copies = self.core.copies();
        let is_changed = !Arc::ptr_eq(&metadata, &self.latest.metadata) || copies != self.latest.copies;
        if is_changed {
            self.latest = Definitions::of::<S>(metadata, copies);
        }
        is_changed
    }

    /// Opens indexes that are new or have a new schema, and deletes those that are no longer needed.
    pub(super) fn open_and_close(&mut self) -> Result<(), IndexError> {
        self.read_definitions();
        let definitions = self.latest.clone();
        let before = std::mem::replace(&mut self.applied, definitions.clone());

        let mut is_changed = false;
        self.broken.retain(|_, since| self.begun < *since + BROKEN_FOR);
        for (current, wanted) in &definitions.wanted {
            if !self.is_open(current, wanted) && !self.broken.contains_key(current) {
                self.open_current(current, wanted, before.had_no_bucket(&current.0, wanted))?;
                is_changed = true;
            }
            self.select(&current.0, wanted)?;
        }

        let awaited = self.awaited_versions(&definitions.wanted);
        if self.close_all_but(&definitions.wanted, &awaited) || is_changed {
            self.remove_leftovers();
        }
        Ok(())
    }

    fn is_open(&self, version: &Version, wanted: &Wanted) -> bool {
        self.indexes.all().get(version).is_some_and(|open| open.is_of(wanted))
    }

    fn open_current(&mut self, current: &Version, wanted: &Wanted, is_first: bool) -> Result<(), IndexError> {
        for (schema, directory) in self.closed_schemas(&current.0) {
            self.open(&version(&current.0, &schema), &schema, Some(directory), wanted)?;
        }
        if self.is_open(current, wanted)
            || self.broken.contains_key(current)
            || self.take_over(current, wanted)
        {
            return Ok(());
        }

        self.open(current, &wanted.schema, self.directory_of(current), wanted)?;
        self.indexes.change(|all| {
            if let Some(attachments) = all.get_mut(current).and_then(|open| open.attachments.as_mut())
                && is_first
            {
                attachments.begin_first_build(self.begun);
            }
        });
        Ok(())
    }

    fn open(
        &mut self,
        version: &Version,
        schema: &str,
        directory: Option<PathBuf>,
        wanted: &Wanted,
    ) -> Result<(), IndexError> {
        // Close an earlier index of this name first: it has other documents but uses the same files.
        self.indexes.change(|all| all.remove(version));
        // The new index also lacks the keys that were already read for the others.
        self.reading.clear();

        let size = self.core.ring.load().size();
        let open = NodeIndex::open(directory.as_deref(), schema)
            .and_then(|opened| OpenIndex::new(opened, directory.clone(), wanted, size));
        let opened = open.map(|open| drop(self.indexes.change(|all| all.insert(version.clone(), open))));
        self.isolate_at(version, directory, opened)
    }

    /// Lets schemas that have arrived during a round take over. A document with a new field follows its schema at once,
    /// and an index that had taken it under the old schema would need a rebuild.
    pub(super) fn follow_schemas(&mut self) {
        if !self.read_definitions() {
            return;
        }
        for (current, wanted) in &self.latest.wanted {
            self.take_over(current, wanted);
        }
    }

    /// Gives the wanted schema to an open version whose documents it does not concern. Returns whether there was one.
    fn take_over(&self, current: &Version, wanted: &Wanted) -> bool {
        let mut others: Vec<_> = {
            let all = self.indexes.all();
            let others = all.range(versions_of(&current.0)).filter(|(_, open)| open.is_of(wanted));
            let others = others.filter(|_| !all.contains_key(current));
            others.map(|(version, open)| (open.read.len(), version.clone(), open.index.clone())).collect()
        };
        others.sort_by_key(|(vnodes_read, ..)| std::cmp::Reverse(*vnodes_read));

        let taken =
            others.into_iter().find_map(|(_, old, index)| Some((old, index.with_schema(&wanted.schema)?)));
        let Some((old, index)) = taken else { return false };
        self.indexes.change(|all| {
            let Some(mut open) = all.remove(&old) else { return };
            open.replaced.push(old.1, open.index.schema());
            all.insert(current.clone(), OpenIndex { index: Arc::new(index), ..open });
        });
        true
    }

    /// Gives all versions of an index the wanted buckets.
    fn select(&mut self, name: &str, wanted: &Wanted) -> Result<(), IndexError> {
        let changes: Vec<_> = self.indexes.change(|all| {
            let versions = all.range_mut(versions_of(name)).filter(|(_, open)| open.is_of(wanted));
            versions.map(|(version, open)| (version.clone(), open.select(wanted, self.begun))).collect()
        });

        for (version, is_changed) in changes {
            // A vnode that is partly read has been read for other buckets.
            if matches!(is_changed, Ok(true)) {
                self.reading.clear();
            }
            self.isolate(&version, is_changed.map(drop))?;
        }
        Ok(())
    }

    /// The directory of an open version, or a free one for a new version. `None` for indexes in memory.
    pub(super) fn directory_of(&self, version: &Version) -> Option<PathBuf> {
        let all = self.indexes.all();
        if let Some(open) = all.get(version) {
            return open.directory.clone();
        }

        // A directory keeps its name when another schema takes it over.
        let parent = self.indexes.directory.as_ref()?;
        let mut names =
            (0..=all.len() as u64).map(|step| directory_name(&version.0, version.1.wrapping_add(step)));
        let is_free = |path: &PathBuf| all.values().all(|open| open.directory.as_ref() != Some(path));
        names.find_map(|name| Some(parent.join(name)).filter(is_free))
    }

    /// The schemas of an index that have a directory, if no version is open. They were open until the node stopped, and
    /// so have all changes that were confirmed to the vnodes.
    fn closed_schemas(&self, index: &str) -> BTreeMap<String, PathBuf> {
        let is_any_open = self.indexes.all().range(versions_of(index)).next().is_some();
        let Some(directory) = self.indexes.directory.as_ref().filter(|_| !is_any_open) else {
            return BTreeMap::new();
        };

        let own = directory_name(index, 0);
        let schema_in = |entry: std::fs::DirEntry| {
            let is_of_index = entry.file_name().to_str()?.starts_with(&own[..NAME_DIGITS]);
            Some((is_of_index.then(|| NodeIndex::stored_schema(&entry.path()))??, entry.path()))
        };
        std::fs::read_dir(directory).into_iter().flatten().flatten().filter_map(schema_in).collect()
    }

    /// The wanted versions that other nodes may lack, so that searches still need their predecessors. The answers of
    /// those nodes are taken in a later round, because a slow one must not delay the indexing.
    fn awaited_versions(&mut self, wanted: &BTreeMap<Version, Wanted>) -> BTreeSet<Version> {
        let all = self.indexes.all();
        let has_predecessor = |current: &&Version| {
            all.range(versions_of(&current.0))
                .any(|(version, open)| version != *current || !open.replaced.is_empty())
        };
        let mut awaited = BTreeSet::from_iter(wanted.keys().filter(has_predecessor).cloned());

        // Without this feature, a search takes whichever version each node has.
        awaited.retain(|_| !is_lacked(&self.core, SEARCH_SCHEMAS));
        self.successions.retain(|current, _| awaited.contains(current));

        let now = self.begun;
        awaited.retain(|current| {
            let succession = self.successions.entry(current.clone()).or_insert(Succession {
                since: now,
                ask_at: now,
                answer: None,
            });
            match succession.answer.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Ok(true)) => return false,
                Some(Err(oneshot::error::TryRecvError::Empty)) => return true,
                _ => succession.answer = None,
            }

            if now >= succession.ask_at {
                let (reply, answer) = oneshot::channel();
                let core = self.core.clone();
                let current = current.clone();
                let waited = now.saturating_sub(succession.since);
                actix_rt::spawn(async move {
                    reply.send(schemas::serves_everywhere(&core, &current, waited).await)
                });
                succession.answer = Some(answer);
                succession.ask_at = now + ASK_EVERY;
            }
            true
        });
        awaited
    }

    /// Closes the versions that are not wanted, unless they have documents that the wanted one lacks, or searches may
    /// need them while that one is `awaited`. Returns whether it has closed any.
    fn close_all_but(&self, wanted: &BTreeMap<Version, Wanted>, awaited: &BTreeSet<Version>) -> bool {
        self.indexes.change(|all| {
            let mut closed = Vec::new();
            let mut kept_for_others = BTreeMap::<&str, usize>::new();
            for (version, old) in all.iter().filter(|(version, _)| !wanted.contains_key(version)) {
                let successor = wanted.range(versions_of(&version.0)).next();
                let successor = successor.filter(|(_, wanted)| wanted.incarnation == old.incarnation);

                // The wanted version is not open if it has failed, or could not be created.
                let is_needed = successor.is_some_and(|(successor, _)| match all.get(successor) {
                    Some(current) if !old.is_ahead_of(current) => {
                        let is_useful = awaited.contains(successor) && !current.is_ahead_of(old);
                        let kept = kept_for_others.entry(&version.0).or_default();
                        *kept += usize::from(is_useful);
                        is_useful && *kept <= OLD_VERSIONS_MAX
                    }
                    _ => true,
                });
                closed.extend((!is_needed).then(|| version.clone()));
            }

            all.retain(|version, open| {
                open.is_current = wanted.contains_key(version);
                if open.is_current && !awaited.contains(version) {
                    open.replaced = ReplacedSchemas::default();
                }
                !closed.contains(version)
            });
            !closed.is_empty()
        })
    }

    /// Removes the files of indexes that are no longer open.
    fn remove_leftovers(&self) {
        let Some(directory) = &self.indexes.directory else { return };
        let kept = BTreeSet::from_iter(self.indexes.all().values().filter_map(|open| open.directory.clone()));
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            if !kept.contains(&entry.path()) {
                // On failure, the next change retries.
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// The name of an index's directory. It is a hash, because bucket names can contain characters invalid in file names.
fn directory_name(name: &str, schema: u64) -> String {
    let mut hasher = SipHasher13::new();
    hasher.write(name.as_bytes());
    format!("{:016x}{schema:016x}", hasher.finish())
}
