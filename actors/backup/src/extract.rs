//! Chosen rows of a module that does not merge, from a backup, an archive or a cluster. They are sorted in temporary
//! files, so that the module's own rules can read several places side by side in little memory. `saved` sorts the
//! changes of the other modules in the same way.

use super::archive::Chosen;
use super::files::{Copies, Directory, Layers, Manifest, Missing};
use super::mirror::Feed;
use super::nodes::contents;
use super::replicas::{Needed, Replicas};
use super::snapshots::SnapshotModule;
use super::storage::Place;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::module::recovery::{Finding, Found};
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::protocol::EntityVersions;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;

const UNSORTED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// About what a row takes in memory beside its bytes.
const ROW_BYTES: usize = 128;
/// A reader finds its first row within one part.
const PART_BYTES: u64 = 4 * 1024 * 1024;
const LAYERS_MAX: usize = 16;
const EXAMPLES_MAX: usize = 3;
const ROWS: &str = "rows";

type Has = Box<dyn Fn(&[u8]) -> bool>;
type Repairing<'a> = LocalBoxFuture<'a, Result<(), CliError>>;

/// Some rows of a module.
pub struct Selection {
    /// They are in these ranges, which ascend.
    pub ranges: Vec<Range<Bytes>>,
    /// Whether a row of those is one of them.
    pub has: Has,
}

/// What a module that does not merge declares for `export`, `--rollback` and `--undelete`.
pub struct SnapshotRules {
    /// Its name in backups.
    pub module: &'static str,
    /// The word before the colon in `--only`.
    pub kind: &'static str,
    /// Gets the names after the colon, or none for all; and whether more is needed than the rows to compare.
    pub select: fn(&[&str], bool) -> Result<Selection, String>,
    /// Writes JSON Lines, and returns their number.
    pub export: fn(&Extract, &mut dyn Write) -> Result<u64, CliError>,
    /// What this program has.
    pub entities: fn() -> EntityVersions,
    /// Prints the changes of the selected keys, for `export --follow`.
    pub feed: fn(Selection) -> Box<dyn Feed>,
    /// Changes the cluster, and counts what it finds.
    pub repair: for<'a> fn(Repair<'a>, &'a mut Found) -> Repairing<'a>,
}

inventory::collect!(SnapshotRules);

/// A rollback or an undelete.
pub struct Repair<'a> {
    /// Of the cluster.
    pub client: &'a NodeClient,
    /// The rows of the backup.
    pub saved: &'a Extract,
    /// The cluster's rows to compare.
    pub present: &'a Extract,
    /// Otherwise it is an undelete.
    pub is_rollback: bool,
    /// Whether it only counts.
    pub is_dry: bool,
}

/// Adds an item to a report.
pub fn count(found: &mut Found, finding: Finding, name: String) {
    let count = found.counts.entry(finding).or_default();
    count.items += 1;
    count.examples.extend((count.examples.len() < EXAMPLES_MAX).then_some(name));
}

pub(super) fn matches_nothing(choice: &str) -> CliError {
    CliError::Failed(format!("--only {} matches nothing", printable(choice)))
}

/// What `--only` names of such a module.
pub(super) struct Part<'a> {
    pub(super) rules: &'static SnapshotRules,
    pub(super) module: SnapshotModule<'static>,
    names: Vec<&'a str>,
}

impl<'a> Part<'a> {
    /// Also returns the rest of `only`, for the modules that merge; `None` if none of those is meant.
    pub(super) fn split(
        only: &'a [String],
        modules: &[String],
    ) -> Result<(Option<Self>, Option<Vec<String>>), CliError> {
        let known = inventory::iter::<SnapshotRules>()
            .find_map(|rules| Some((rules, SnapshotModule::of(rules.module)?)));
        let Some((rules, module)) = known else { return Ok((None, Some(only.to_vec()))) };
        let name = |text: &'a String| text.strip_prefix(rules.kind)?.strip_prefix(':');
        let (names, rest) = (
            Vec::from_iter(only.iter().filter_map(name)),
            Vec::from_iter(only.iter().filter(|it| name(it).is_none()).cloned()),
        );

        let exists = modules.iter().any(|it| it == rules.module);
        if !exists && !names.is_empty() {
            return Err(CliError::Failed(format!("there are no {} to read", module.name)));
        }
        let part =
            (exists && (only.is_empty() || !names.is_empty())).then_some(Self { rules, module, names });
        Ok((part, (only.is_empty() || !rest.is_empty()).then_some(rest)))
    }

    pub(super) fn select(&self, is_whole: bool) -> Result<Selection, CliError> {
        (self.rules.select)(&self.names, is_whole)
            .map_err(|why| CliError::Usage(format!("--only: {}", printable(&why))))
    }

    /// A mistyped name must not go unnoticed, not even beside a right one.
    pub(super) fn require_matches(&self, extracts: &[&Extract]) -> Result<(), CliError> {
        let mut chosen = Vec::new();
        for name in &self.names {
            let selection = (self.rules.select)(&[name], false).map_err(CliError::Usage)?;
            chosen.extend(selection.ranges.into_iter().map(|range| (name, range)));
        }
        chosen.sort_by_key(|(_, range)| range.start.clone());

        let Some((_, first)) = chosen.first() else { return Ok(()) };
        let mut readers: Vec<Reader> =
            extracts.iter().map(|extract| extract.read(&first.start)).collect::<Result<_, _>>()?;
        for (name, range) in &chosen {
            for reader in &mut readers {
                while reader.next_if(|key| *key < range.start)?.is_some() {}
            }
            if !readers.iter().flat_map(|reader| &reader.next).any(|(key, _)| range.contains(key)) {
                return Err(matches_nothing(&format!("{}:{name}", self.rules.kind)));
            }
        }
        Ok(())
    }

    pub(super) fn of_backup(&self, chosen: &Chosen) -> Result<Extract, CliError> {
        Extract::of_chosen(chosen, self.rules.module, self.select(true)?)
    }

    pub(super) async fn of_cluster(&self, client: &NodeClient, is_whole: bool) -> Result<Extract, CliError> {
        Extract::of_snapshot(client, self.module, self.select(is_whole)?).await
    }
}

impl Extract {
    /// Reads a module from a directory: from the backup with this number, or else the latest backup or archive. Also
    /// returns the time of that data, in milliseconds since 1970.
    pub fn of_backup(
        root: &Place,
        number: Option<u32>,
        module: &str,
        selection: Selection,
    ) -> Result<(Self, u64), CliError> {
        let chosen = Chosen::of(root, number, None)?;
        if !chosen.manifest.modules.contains_key(module) {
            let name = SnapshotModule::of(module).map_or(module, |module| module.name);
            return Err(CliError::Failed(format!("backup {} has no {name}", chosen.manifest.number)));
        }

        let taken_ms = match &chosen.later {
            Some((_, point)) => point.at_ms,
            None => super::times::parse_time(&chosen.manifest.begun).map_err(CliError::Failed)?,
        };
        Ok((Self::of_chosen(&chosen, module, selection)?, taken_ms))
    }

    /// Reads a module from a snapshot of a running cluster.
    pub async fn of_cluster(
        client: NodeClient,
        module: &str,
        selection: Selection,
    ) -> Result<Self, CliError> {
        let client = client.for_large_items().with_answer_timeout(super::ANSWER_TIMEOUT);
        let module = SnapshotModule::of(module)
            .ok_or_else(|| CliError::Failed(format!("{module} has no snapshots")))?;
        Self::of_snapshot(&client, module, selection).await
    }

    pub(super) fn of_chosen(chosen: &Chosen, module: &str, selection: Selection) -> Result<Self, CliError> {
        let Selection { ranges, has } = selection;
        let directory = &chosen.directory;
        let (chain, mut extract) = (directory.chain(chosen.manifest.number)?, Self::empty()?);
        chain
            .iter()
            .try_for_each(|one| directory.verify(one, |name| name == module, &mut Progress::new()))?;

        for range in &ranges {
            let mut items = directory.items(&chain, module, &range.start)?;
            while let Some((key, copies)) = items.next()?.filter(|(key, _)| range.contains(key)) {
                copies.iter().filter(|_| has(&key)).try_for_each(|item| extract.put(&key, item))?;
            }
        }

        if let Some((archive, point)) = &chosen.later {
            for segment in archive.segments(point.base.segment..point.end_segment) {
                let mut changes = segment?.changes(&(0..point.cut))?.rows;
                changes.retain(|(key, _)| ranges.iter().any(|range| range.contains(key)) && has(key));
                changes.iter().try_for_each(|(key, item)| extract.put(key, item))?;
            }
        }
        extract.flush().map(|()| extract)
    }

    async fn of_snapshot(
        client: &NodeClient,
        module: SnapshotModule<'_>,
        selection: Selection,
    ) -> Result<Self, CliError> {
        let taken = module.snapshot(client, &mut Progress::new()).await?;
        let extract = Self::read_snapshot(client, &module.at(&taken.snapshot), selection).await;

        module.release(client, &taken).await;
        extract
    }

    async fn read_snapshot(
        client: &NodeClient,
        snapshot: &str,
        selection: Selection,
    ) -> Result<Self, CliError> {
        let Selection { ranges, has } = selection;
        let progress = &mut Progress::new();
        let cluster = contents(client).await?;

        let mut extract = Self::empty()?;
        for Range { start, end } in ranges {
            let mut items =
                Replicas::open(client, &cluster, snapshot, start, Missing::default(), Needed::All, progress)
                    .await?;
            while let Some((key, copies)) = items.next(progress).await?.filter(|(key, _)| *key < end) {
                copies.iter().filter(|_| has(&key)).try_for_each(|item| extract.put(&key, item))?;
            }
        }
        extract.flush().map(|()| extract)
    }
}

/// Rows in the order of their keys. Its files are a chain of backups.
pub struct Extract {
    directory: Directory,
    chain: Vec<Manifest>,
    unsorted: BTreeMap<Bytes, Bytes>,
    unsorted_bytes: usize,
    unsorted_bytes_max: usize,
    /// The greatest key in the files.
    last_key: Bytes,
    /// So many of the oldest layers are the results of merges. They are merged again only when there are many.
    merged_layers: usize,
    has_removals: bool,
    _folder: tempfile::TempDir,
}

pub(super) fn without_room(error: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!("cannot write temporary files: {error}; TMPDIR names their place"))
}

impl Extract {
    pub(super) fn empty() -> Result<Self, CliError> {
        Self::new(UNSORTED_BYTES_MAX)
    }

    fn new(unsorted_bytes_max: usize) -> Result<Self, CliError> {
        let (_folder, (chain, unsorted, unsorted_bytes)) =
            (tempfile::tempdir().map_err(without_room)?, Default::default());
        Ok(Self {
            directory: Directory::open(&Place::on_disk(_folder.path()))?,
            chain,
            unsorted,
            unsorted_bytes,
            unsorted_bytes_max,
            last_key: Bytes::new(),
            merged_layers: 0,
            has_removals: false,
            _folder,
        })
    }

    /// An empty item removes the key. Both are copied, or each would keep its whole block in memory.
    pub(super) fn put(&mut self, key: &[u8], item: &[u8]) -> Result<(), CliError> {
        self.has_removals |= item.is_empty();
        let bytes = |item: &[u8]| ROW_BYTES + key.len() + item.len();
        self.unsorted_bytes += bytes(item);
        self.unsorted_bytes -= self
            .unsorted
            .insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(item))
            .map_or(0, |old| bytes(&old));

        // Most rows come in their order, and need not wait for others.
        let may_append = self.unsorted_bytes >= PART_BYTES as usize && self.follows_files();
        if may_append || self.unsorted_bytes >= self.unsorted_bytes_max { self.flush() } else { Ok(()) }
    }

    fn follows_files(&self) -> bool {
        self.unsorted.first_key_value().is_some_and(|(first, _)| *first > self.last_key)
    }

    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        let continued = (self.follows_files() && !self.chain.is_empty()).then(|| self.chain.remove(0));
        if let Some((last, _)) = self.unsorted.last_key_value() {
            self.last_key = last.max(&self.last_key).clone();
        }

        let mut rows = std::mem::take(&mut self.unsorted).into_iter();
        self.unsorted_bytes = 0;
        self.add_layer(continued, || Ok(rows.next().map(|(key, item)| (key, vec![item]))))
            .map_err(without_room)?;

        // A merge drops the removals, so it has to include the rows that they remove.
        let spared =
            if self.has_removals || self.merged_layers >= LAYERS_MAX { 0 } else { self.merged_layers };
        let count = self.chain.len() - spared;
        if count > LAYERS_MAX {
            let mut all = self.directory.items(&self.chain[..count], ROWS, &[])?;
            self.add_layer(None, || all.next()).map_err(without_room)?;
            self.merged_layers = spared + 1;
            self.chain
                .drain(1..=count)
                .try_for_each(|merged| self.directory.of(merged.number).remove_folder())
                .map_err(without_room)?;
        }
        Ok(())
    }

    /// Writes rows into a new layer, or behind those of `continued`.
    fn add_layer(
        &mut self,
        continued: Option<Manifest>,
        mut next: impl FnMut() -> Result<Option<Copies>, CliError>,
    ) -> Result<(), CliError> {
        let number = self.chain.first().map_or(0, |last| last.number + 1);
        let mut layer = continued.unwrap_or_else(|| Manifest { number, ..Manifest::default() });
        if layer.modules.is_empty() {
            self.directory.begin(&layer)?;
        }

        let mut has_more = true;
        while has_more {
            let (mut part, mut through) = (self.directory.part(&layer, ROWS)?, Bytes::new());
            while part.bytes < PART_BYTES
                && let Some((key, copies)) = next()?
            {
                part.add(&key, &copies)?;
                through = key;
            }
            has_more = part.bytes >= PART_BYTES;
            layer.modules.entry(ROWS.to_owned()).or_default().parts.push(part.finish(&through)?);
        }
        self.chain.insert(0, layer);
        Ok(())
    }

    /// The rows from a key on.
    pub fn read(&self, from: &[u8]) -> Result<Reader, CliError> {
        let mut rest = self.directory.items(&self.chain, ROWS, from)?;
        Ok(Reader { next: rest.next()?, rest })
    }
}

/// A place in an [`Extract`].
pub struct Reader {
    next: Option<Copies>,
    rest: Layers,
}

impl Reader {
    /// Takes the next item if its key is wanted.
    pub fn next_if(&mut self, is_wanted: impl FnOnce(&Bytes) -> bool) -> Result<Option<Bytes>, CliError> {
        Ok(self.next_row_if(is_wanted)?.map(|(_, item)| item))
    }

    /// The same with its key.
    pub(super) fn next_row_if(
        &mut self,
        is_wanted: impl FnOnce(&Bytes) -> bool,
    ) -> Result<Option<(Bytes, Bytes)>, CliError> {
        let Some((key, mut copies)) = self.next.take_if(|(key, _)| is_wanted(key)) else { return Ok(None) };
        self.next = self.rest.next()?;
        Ok(copies.pop().map(|item| (key, item)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_write_counts_across_layers() {
        let (mut extract, mut expected) = (Extract::new(10 * ROW_BYTES).unwrap(), BTreeMap::new());
        for number in 0..800u32 {
            let (key, item) = (
                [(number * number % 251) as u8],
                if number % 5 == 0 && number > 400 { String::new() } else { number.to_string() },
            );
            extract.put(&key, item.as_bytes()).unwrap();
            expected.insert(key, item);
        }
        extract.flush().unwrap();

        let mut reader = extract.read(&[]).unwrap();
        let found = Vec::from_iter(std::iter::from_fn(|| reader.next_if(|_| true).unwrap()));
        assert_eq!(found, Vec::from_iter(expected.into_values().filter(|item| !item.is_empty())));
        assert!(extract.directory.numbers().unwrap().len() <= LAYERS_MAX);
    }
}
