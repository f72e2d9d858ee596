//! Opens the files of a store in two steps. [`Recovery::read`] finds out what is there and what is damaged, and changes
//! no data. If the caller accepts that, [`Recovery::finish`] sets the damaged files aside and goes on with the rest.

use super::buffer::Buffer;
use super::catalog::{Catalog, DiskTree, NAMES, Name, Needed};
use super::commit_log::{self, Found, Journal};
use super::disk::{DiskOptions, way_out};
use super::format::{self, Format, Salt};
use super::journal::numbered_files;
use super::keyspace::{DiskKeyspace, Health, Signals};
use super::pace::Pace;
use super::replay::{self, Expectation, Survey};
use super::verify::{Fault, Layout, Source};
use super::writer::{Opened, Writer};
use super::{kept, salvage, unlisted};
use lsm_tree::AbstractTree;
use ringwork_core::module::store::{KeyspaceId, StoreError};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FOREIGN: &str = "is damaged: it has the files of another keyspace or store";

/// What a start finds under the number of one keyspace.
#[derive(Default)]
struct Trace {
    slot: usize,
    has_directory: bool,
    tree: Option<Arc<DiskTree>>,
    /// The last commit in its tables.
    flushed: Option<u64>,
    buffer: Buffer,
    removals: u64,
    /// Why its directory cannot be opened, or lacks what it must have.
    lost: Option<String>,
    /// Why some of its rows cannot be read.
    damage: Option<String>,
    /// Its directory is that of another keyspace.
    is_foreign: bool,
    /// The engine has opened its tree, and has been misled by files that belong elsewhere.
    is_misleading: bool,
}

/// What an earlier reading has found out about a tree that the engine must not open.
pub(super) struct Misleading {
    cause: String,
    is_foreign: bool,
}

pub(super) struct Recovery {
    store: PathBuf,
    format: Format,
    /// `None` if no file tells it.
    salt: Option<Salt>,
    catalog: Catalog,
    names: BTreeMap<u64, Name>,
    traces: BTreeMap<u64, Trace>,
    pace: Pace,
    /// A keyspace number that no record and no directory has.
    free_number: u64,
    has_unknown_record: bool,
}

fn broken(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |error| StoreError::Broken(format!("{}: {error}", path.display()))
}

impl Recovery {
    /// With `expected`, this node has kept data in the store.
    pub(super) fn read(
        options: &DiskOptions,
        lock: File,
        format: Format,
        expected: bool,
        misleading: &BTreeMap<u64, Misleading>,
    ) -> Result<(Self, Survey), StoreError> {
        let store = options.directory.clone();
        let (names, traces, pace) = Default::default();
        let catalog = Catalog::new(options, lock);
        let mut recovery = Self {
            store,
            format,
            salt: format.salt(),
            catalog,
            names,
            traces,
            pace,
            free_number: 1,
            has_unknown_record: false,
        };

        if format == Format::Second {
            recovery.names = recovery.catalog.earlier_names().map_err(|fault| recovery.refusal(fault))?;
        }
        recovery.find_salt().map_err(broken(&options.directory))?;
        let format = recovery.format;
        recovery.open_trees(misleading)?;

        let store = recovery.store.clone();
        let expectation = Expectation {
            format,
            has_records: expected && format != Format::Second,
            // `rescue` has cut what a power loss can have left.
            may_have_lost_power: false,
            flushed: recovery.traces.values().filter_map(|trace| trace.flushed).max().unwrap_or(0),
        };

        let mut apply = |journal, record: Found<'_>| recovery.apply(journal, &record);
        let unreadable = |error: ringwork_platform::files::FileError| StoreError::Broken(error.to_string());
        let survey = replay::survey(&store, expectation, &mut apply).map_err(unreadable)?;
        if survey.loss.is_some() {
            // These records may have the last copy of a write.
            survey.read_rest(format, &mut apply).map_err(unreadable)?;
            recovery.find_lost_names();
        }

        if recovery.has_unknown_record {
            let what = format!("a journal in {} has a record of an unknown format", store.display());
            return Err(recovery.refusal(Fault::Damaged(what)));
        }
        recovery.compare_names(survey.loss.is_some());
        Ok((recovery, survey))
    }

    fn refusal(&self, fault: Fault) -> StoreError {
        match fault {
            Fault::Damaged(what) => StoreError::Damaged(format!("{what}. {}", way_out(&self.store))),
            Fault::Other(error) => error,
        }
    }

    fn trace(&mut self, number: u64) -> &mut Trace {
        self.free_number = self.free_number.max(number.saturating_add(1));
        let slot = self.traces.len();
        self.traces.entry(number).or_insert_with(|| Trace { slot, ..Trace::default() })
    }

    /// The file `version` has the salt. If the journals and the trees agree on another one, that file is wrong.
    fn find_salt(&mut self) -> io::Result<()> {
        let journals = numbered_files(&self.store, commit_log::EXTENSION)?;
        let of_journals =
            Vec::from_iter(journals.iter().filter_map(|(_, path)| Some(commit_log::first_record(path)?.1)));
        if self.salt.is_some_and(|salt| of_journals.contains(&salt)) {
            return Ok(());
        }

        let owners = self.catalog.numbers()?.into_iter().filter_map(|number| self.catalog.owner(number));
        let of_trees = Vec::from_iter(owners.map(|(salt, _)| salt));
        let agreed = of_journals.iter().find(|salt| of_trees.contains(salt));
        if agreed.is_some() && self.salt.take_if(|salt| !of_trees.contains(salt)).is_some() {
            self.format = Format::Damaged;
        }

        self.salt = self.salt.or(agreed.or(of_trees.first()).or(of_journals.last()).copied());
        Ok(())
    }

    /// The trees whose files have misled the replay about the commits that they have. It must be repeated without them.
    pub(super) fn misleading(&self) -> BTreeMap<u64, Misleading> {
        let of = |(number, trace): (&u64, &Trace)| {
            let cause = trace.lost.clone().filter(|_| trace.is_misleading)?;
            Some((*number, Misleading { cause, is_foreign: trace.is_foreign }))
        };
        self.traces.iter().filter_map(of).collect()
    }

    fn open_trees(&mut self, misleading: &BTreeMap<u64, Misleading>) -> Result<(), StoreError> {
        let mut numbers = self.catalog.numbers().map_err(broken(&self.catalog.directory))?;
        numbers.sort_unstable();

        for number in numbers {
            let has_other_owner = self
                .catalog
                .owner(number)
                .is_some_and(|(salt, own)| Some(salt) != self.salt || own != number);
            let known = misleading.get(&number);
            let opened = match known {
                Some(known) => Err(Fault::Damaged(known.cause.clone())),
                None if has_other_owner => {
                    Err(Fault::Damaged(format!("{} {FOREIGN}", self.catalog.path(number).display())))
                }
                None => self.catalog.open(number),
            };

            let trace = self.trace(number);
            trace.is_foreign = has_other_owner || known.is_some_and(|known| known.is_foreign);
            trace.has_directory = true;
            match opened {
                Ok(tree) => {
                    (trace.flushed, trace.tree) = (tree.tree.get_highest_persisted_seqno(), Some(tree))
                }
                Err(Fault::Damaged(cause)) => trace.lost = Some(cause),
                Err(Fault::Other(error)) => return Err(error),
            }
        }

        // An earlier release has left trees without any version, too.
        for (number, name) in &mut self.names {
            if self.traces.get(number).is_some_and(|trace| trace.tree.is_some()) {
                name.needed = Needed::Version(0);
            }
        }
        Ok(())
    }

    fn apply(&mut self, journal: u64, record: &Found<'_>) {
        let known = record.rows(&mut |number, row| {
            if number == NAMES {
                return self.apply_name(row);
            }

            // A merge can drop the latest rows, so a keyspace may get commits again. It then gets all later ones, too.
            let trace = self.trace(number);
            if trace.flushed >= Some(record.sequence) {
                return;
            }
            if trace.buffer.push(row) {
                trace.buffer.sort(trace.buffer.unsorted_rows());
            }
            trace.removals += u64::from(row.1.is_none());
            let slot = trace.slot;
            self.pace.add(slot, row, journal);
        });
        self.has_unknown_record |= known.is_none();
    }

    fn apply_name(&mut self, (key, value): super::buffer::Row<'_>) {
        match (key.try_into().map(u64::from_be_bytes), value.map(Name::decode)) {
            (Ok(number), Some(Some(name))) => _ = self.names.insert(number, name),
            (Ok(number), None) => {
                self.names.remove(&number);
                self.trace(number).buffer = Buffer::default();
            }
            _ => self.has_unknown_record = true,
        }
    }

    /// After a loss of commits, the copy of a name counts, too. Of two keyspaces with one name, the later one stays.
    fn find_lost_names(&mut self) {
        for (number, _) in self.traces.iter().filter(|(_, trace)| trace.has_directory && !trace.is_foreign) {
            let text = self.catalog.copied_name(*number).filter(|text| KeyspaceId::parse(text).is_some());
            if let Some(text) = text {
                self.names.entry(*number).or_insert(Name { text, needed: Needed::Version(0) });
            }
        }

        let latest =
            BTreeMap::from_iter(self.names.iter().map(|(number, name)| (name.text.clone(), *number)));
        self.names.retain(|number, name| latest[&name.text] == *number);
    }

    /// Finds the keyspaces whose directories lack what the list says.
    fn compare_names(&mut self, has_lost_commits: bool) {
        for (number, name) in self.names.clone() {
            let path = self.catalog.path(number);
            // In a directory of an earlier release, only the copy of the name says whose it is.
            let copied_name =
                self.catalog.copied_name(number).filter(|_| self.catalog.owner(number).is_none());
            let has_other_name =
                copied_name.is_some_and(|text| text != name.text && KeyspaceId::parse(&text).is_some());

            let trace = self.trace(number);
            trace.is_foreign |= has_other_name;
            trace.is_misleading = has_other_name && trace.tree.is_some();
            let version = trace.tree.as_ref().map(|tree| tree.tree.current_version().id());

            let lost = match (name.needed, version) {
                (Needed::Lost, _) => Some("is damaged, as an earlier run has found"),
                (_, Some(_)) if has_other_name => Some(FOREIGN),
                (Needed::Version(needed), Some(found)) => {
                    (found < needed).then_some("is damaged: it has an older list of tables than it had")
                }
                // The journals have all rows, so this is a creation that was interrupted.
                (Needed::Version(0), None) if !(has_lost_commits && trace.has_directory) => None,
                (Needed::Version(_), None) => Some("is missing"),
                (Needed::Unknown, _) => None,
            };
            let cause = trace.lost.take();
            trace.lost = lost.map(|what| cause.unwrap_or_else(|| format!("{} {what}", path.display())));
        }
    }

    /// Reads the node's own tables, and others up to `bytes_max`: first those that another program has touched, and
    /// then the smallest. Returns whether that were all.
    pub(super) fn verify_tables(&mut self, bytes_max: u64) -> Result<bool, StoreError> {
        let node = KeyspaceId::Node.to_string();
        let mut tables = Vec::new();
        for (number, name) in &self.names {
            let tree = self.traces[number].tree.iter().filter(|_| self.traces[number].lost.is_none());
            tables.extend(
                tree.flat_map(|tree| tree.files())
                    .map(|table| (name.text != node, !table.was_touched(), table, *number)),
            );
        }
        tables.sort();

        let mut bytes = 0u64;
        for (may_wait, _, table, number) in tables {
            bytes = bytes.saturating_add(table.bytes);
            if may_wait && bytes > bytes_max {
                return Ok(false);
            }
            match table.check(Source::Cache, &mut |_| true) {
                Ok(()) => {}
                Err(Fault::Damaged(cause)) => {
                    let Trace { tree, lost, damage, is_misleading, .. } = self.trace(number);
                    let is_misled = tree.as_ref().is_some_and(|tree| tree.is_misled_by(&table));
                    *is_misleading |= is_misled;
                    if is_misled { lost } else { damage }.get_or_insert(cause);
                }
                Err(Fault::Other(error)) => return Err(error),
            }
        }
        Ok(true)
    }

    /// The damaged keyspaces, each with the cause.
    pub(super) fn damaged(&self) -> BTreeMap<KeyspaceId, String> {
        let of = |(number, name): (&u64, &Name)| {
            let Trace { lost, damage, .. } = &self.traces[number];
            Some((KeyspaceId::parse(&name.text)?, lost.clone().or_else(|| damage.clone())?))
        };
        self.names.iter().filter_map(of).collect()
    }

    /// The keyspaces that an earlier release has left without a directory, each with the error if it is needed.
    pub(super) fn missing(&self) -> Vec<(KeyspaceId, StoreError)> {
        let of = |(number, name): (&u64, &Name)| {
            let what = format!("{} is missing", self.catalog.path(*number).join("current").display());
            Some((KeyspaceId::parse(&name.text)?, self.refusal(Fault::Damaged(what))))
        };
        self.names.iter().filter(|(_, name)| name.needed == Needed::Unknown).filter_map(of).collect()
    }

    pub(super) fn finish(mut self, survey: Survey) -> Result<Writer, StoreError> {
        let store = self.store.clone();
        let salt = self.salt.map_or_else(format::new_salt, Ok).map_err(broken(&store))?;
        // This comes first: the steps below remove the damaged files.
        let remains = self.remains();
        let mut unused = self.keep_damaged_files(&survey).map_err(broken(&store))?;
        self.remove_rejected(&remains, &mut unused).map_err(broken(&store))?;
        let (oldest_journal, journal) = self.continue_journal(&survey).map_err(broken(&store))?;

        let Self { format, catalog, mut names, traces, mut pace, free_number, .. } = self;
        let unknown = BTreeMap::from_iter(names.extract_if(.., |_, name| name.needed == Needed::Unknown));
        let signals = Arc::new(Signals::after(survey.last_sequence));

        let mut keyspaces = vec![None; traces.len()];
        for (number, Trace { slot, tree, buffer, removals, lost, damage, .. }) in traces {
            let Some(name) = names.remove(&number) else {
                pace.forget(slot);
                continue;
            };
            if tree.is_some() {
                catalog.label(number, &name.text, salt).map_err(broken(&store))?;
                unlisted::remove_leftovers(&catalog.path(number)).map_err(broken(&store))?;
            }

            let health = Health::new(&signals, lost.is_some());
            lost.or(damage).into_iter().for_each(|cause| health.note_damage(cause));
            let keyspace = DiskKeyspace::new(name.text, number, slot, tree, buffer, health);
            keyspace.removals.store(removals, std::sync::atomic::Ordering::Relaxed);
            keyspaces[slot] = Some(Arc::new(keyspace));
        }

        let opened =
            Opened { catalog, salt, signals, keyspaces, unknown, pace, free_number, oldest_journal, journal };
        let writer = Writer::new(&store, opened)?;

        writer.write_names()?;
        if survey.loss.is_some() {
            writer.write_buffers_again()?;
        }

        // The names and rows must be on disk in the newest journal before the older ones are removed.
        writer.sync()?;
        for (name, folder, layout) in remains {
            let Some(keyspace) = writer.keyspace(&name) else { continue };
            if !has_room_for_copy(&folder) {
                tracing::warn!(
                    keyspace = name,
                    "the disk has no room to copy the intact tables; they stay in store.damaged"
                );
                continue;
            }
            let mut rows = salvage::readable_rows_in(&folder, layout);
            writer.replace_tables(&keyspace, &mut rows, keyspace.health())?;
        }
        writer.remove_flushed_journals()?;

        // From here on the journals say all that these files did.
        let clean_up = || {
            if format.salt().is_none() {
                format::write_current(&store, salt)?;
            }
            survey.obsolete.iter().try_for_each(fs::remove_file)?;
            let earlier_names = Some(writer.catalog.path(NAMES)).filter(|path| path.exists());
            let remove =
                |path: PathBuf| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            unused.into_iter().chain(earlier_names).try_for_each(remove)?;
            File::open(&writer.catalog.directory)?.sync_all()
        };
        clean_up().map_err(broken(&store))?;
        Ok(writer)
    }

    /// The keyspaces that have lost tables and may have intact ones, each with its directory and its list of tables.
    fn remains(&self) -> Vec<(String, PathBuf, Layout)> {
        let of = |(number, name): (&u64, &Name)| {
            let trace = &self.traces[number];
            let folder = self.catalog.path(*number);
            let layout =
                (trace.lost.is_some() && !trace.is_foreign).then(|| Layout::of_damaged(&folder))??;

            // The tables of an older list have values that were replaced or removed since.
            let is_old = matches!(name.needed, Needed::Version(needed) if layout.version < needed);
            (!is_old).then(|| (name.text.clone(), folder, layout))
        };
        self.names.iter().filter_map(of).collect()
    }

    /// Removes the kept directories whose tables must not be used. The journals are about to forget why, so a start
    /// after a crash would take them for remains.
    fn remove_rejected(
        &self,
        remains: &[(String, PathBuf, Layout)],
        unused: &mut Vec<PathBuf>,
    ) -> io::Result<()> {
        let lost = self.names.keys().filter(|number| self.traces[number].lost.is_some());
        let lost = Vec::from_iter(lost.map(|number| self.catalog.path(*number)));
        let is_rejected = |path: &mut PathBuf| {
            path.is_dir() && lost.contains(path) && remains.iter().all(|(_, folder, _)| folder != path)
        };
        unused.extract_if(.., is_rejected).try_for_each(fs::remove_dir_all)
    }

    /// Returns the directories that are no longer used.
    fn keep_damaged_files(&mut self, survey: &Survey) -> io::Result<Vec<PathBuf>> {
        let mut unused = Vec::new();
        let mut nameless = Vec::new();
        let has_lost_tables = self.names.keys().any(|number| self.traces[number].lost.is_some());
        for (number, trace) in self.traces.iter_mut().filter(|(_, trace)| trace.has_directory) {
            let path = self.catalog.path(*number);
            match (self.names.get(number), &trace.lost) {
                (Some(_), None) if trace.tree.is_some() => continue,
                (Some(name), Some(cause)) => {
                    _ = kept::keep(&self.store, &name.text, cause, std::slice::from_ref(&path))?
                }
                (None, _) => nameless.push(path.clone()),
                (Some(_), None) if trace.is_foreign => nameless.push(path.clone()),
                (Some(_), None) => {}
            }
            trace.tree = None;
            unused.push(path);
        }
        for (number, name) in &self.names {
            if let Trace { has_directory: false, lost: Some(cause), .. } = &self.traces[number] {
                kept::keep(&self.store, &name.text, cause, &[])?;
            }
        }

        if let Some(cause) = &survey.loss {
            nameless.extend(survey.journals.iter().map(|journal| journal.path.clone()));
            kept::keep(&self.store, "journals", cause, &nameless)?;
        } else if has_lost_tables && !nameless.is_empty() {
            let cause = "no keyspace has these directories; one that is missing may have been renamed";
            kept::keep(&self.store, "keyspaces", cause, &nameless)?;
        }
        if self.format == Format::Damaged {
            let path = self.store.join("version");
            kept::keep(&self.store, "version", &format!("{} is damaged", path.display()), &[path])?;
        }
        Ok(unused)
    }

    /// Returns the number of the oldest journal, and the one for the next commit.
    fn continue_journal(&self, survey: &Survey) -> io::Result<(u64, Journal)> {
        let journals = &survey.journals;
        if survey.loss.is_some() {
            // The damaged ones stay until a new one has their rows. Until then each start finds the same.
            let next = journals.last().map_or(survey.oldest, |last| last.number + 1);
            return Ok((survey.oldest, Journal::open(&self.store, next, 0)?));
        }

        // A journal is created before the previous one ends, so that one may be incomplete or not synced, too.
        let last_used = journals.iter().rposition(|journal| journal.bytes > 0).unwrap_or(0);

        let mut newest = None;
        for journal in &journals[last_used..] {
            // If a sync failed in the last run, these records may be only in the page cache, and a new sync would skip
            // them.
            commit_log::write_again(&self.store, journal.number, journal.synced_bytes..journal.bytes)?;
            newest = Some(Journal::open(&self.store, journal.number, journal.bytes)?);
        }
        let newest = newest.map_or_else(|| Journal::open(&self.store, survey.oldest, 0), Ok)?;

        if !survey.is_oldest_noted {
            commit_log::note_oldest(&self.store, survey.oldest)?;
        }
        Ok((survey.oldest, newest))
    }
}

/// A disk that fills up would stop each start, although other nodes may have the data.
fn has_room_for_copy(folder: &Path) -> bool {
    let tables = fs::read_dir(folder.join("tables")).into_iter().flatten().flatten();
    let bytes: u64 = tables.filter_map(|table| Some(table.metadata().ok()?.len())).sum();
    rustix::fs::statvfs(folder)
        .map_or(true, |disk| disk.f_bavail * disk.f_frsize >= bytes + commit_log::JOURNAL_BYTES)
}
