//! The files of a continuous backup. They lie in `archive` beside its full backups, the *bases*.
//!
//! Each numbered *segment* has the next changes. Those of entities have a *cut*: the changes below a cut are a
//! consistent state. The modules that merge have the items that changed, which a restore merges with those of a base.
//! The *head* is replaced after each segment, and names only files that are durable.
//!
//! Reading order: `clock`, `head`, `control`, this file, `segments`, `inspection`, `chosen`.

mod chosen;
pub(super) mod clock;
mod control;
mod head;
pub(super) mod inspection;
mod segments;
#[cfg(test)]
mod tests;

pub(super) use chosen::Chosen;
pub(super) use control::Control;
pub(super) use head::{Base, Head, Known, Link, Point, Reach, Span};
pub(super) use segments::{Contribution, Segment};

use super::files::{Directory, Manifest, sha256};
use super::storage::{Place, Written, is_unavailable};
use super::warn;
use head::Writer;
use ringwork_cluster::context::archive::ArchivePosition;
use ringwork_server::command::client::CliError;
use segments::SEGMENTS_IN_A_FOLDER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt::Display;
use std::time::Duration;

const FORMAT: u32 = 1;
/// Writes to a bucket cost money, so the copy of the head is written only with one of so many heads.
const HEADS_PER_COPY_IN_A_BUCKET: u64 = 60;
const HEAD_READS_MAX: usize = 5;
const POLL_MIN: Duration = Duration::from_millis(100);

/// The head stays a `Value` here, because the checksum also covers the fields that this release does not know.
#[derive(Serialize, Deserialize)]
struct HeadFile {
    format: u32,
    sha256: String,
    archive: Value,
}

fn damaged(place: &Place, how: impl Display) -> CliError {
    CliError::Failed(format!("{place} is damaged: {how}"))
}

fn read_head(file: &Place) -> Result<Head, CliError> {
    let whole: HeadFile = serde_json::from_slice(&file.read()?).map_err(|error| damaged(file, error))?;
    if whole.sha256 != sha256(whole.archive.to_string().as_bytes()) {
        return Err(damaged(file, "it does not have its checksum"));
    }
    if whole.format != FORMAT {
        return Err(file.unusable("a later release has written it; use that one"));
    }
    Head::deserialize(whole.archive).map_err(|error| damaged(file, error))
}

impl Base {
    pub(super) fn manifest(&self, directory: &Directory) -> Result<Manifest, CliError> {
        let manifest = Some(directory.finished(self.backup)?).filter(|it| it.sha256() == self.sha256);
        manifest.ok_or_else(|| damaged(&directory.of(self.backup), "the archive is based on another backup"))
    }
}

#[derive(Clone)]
pub(crate) struct Archive {
    folder: Place,
    pub(super) head: Head,
    /// The name of the head, if the archive is or was in a bucket. It begins with that of its writer.
    head_writer: Option<String>,
    /// The last writer in a bucket, if the head from a directory is later than its head.
    outdated_writer: Option<String>,
    /// A new writer is taking over, and may replace the last segment.
    pub(super) is_changing_hands: bool,
    reads_copy_of_head: bool,
    saved_heads: u64,
    /// An upload of the last head may still arrive, so the next one needs another name.
    must_rename_head: bool,
    /// Whether a head was renamed since this was last reset. Its old files can be removed.
    pub(super) has_renamed_head: bool,
}

impl Archive {
    pub(super) fn folder(root: &Place) -> Place {
        root.join("archive")
    }

    fn new(root: &Place, head: Head) -> Self {
        Self {
            folder: Self::folder(root),
            head,
            head_writer: None,
            outdated_writer: None,
            is_changing_hands: false,
            reads_copy_of_head: false,
            saved_heads: 0,
            must_rename_head: false,
            has_renamed_head: false,
        }
    }

    /// `None` if the place has none.
    pub(super) fn open(root: &Place) -> Result<Option<Self>, CliError> {
        let mut archive = Self::new(root, Head::default());
        archive.head_writer = Control::read(&archive.folder)?.newest_head().map(str::to_owned);

        let is_of_segments =
            |name: &str| name.len() == 6 && name.starts_with('0') && name.parse::<u32>().is_ok();
        let mut has_begun = archive.head_writer.is_some();
        for name in if has_begun { Vec::new() } else { archive.folder.names()? } {
            has_begun = has_begun
                || name == "head.json"
                || is_of_segments(&name) && archive.folder.join(name).has_files()?;
        }
        if !has_begun {
            return Ok(None);
        }
        archive.refresh()?;

        // An archive that was copied over another copy of itself has the heads of a directory and of a bucket.
        if archive.head_writer.is_some() {
            let [disk_head, _] = control::heads(&archive.folder, None);
            match read_head(&disk_head) {
                Ok(head) if head.now() > archive.head.now() => {
                    warn(&format!("{root} has the heads of two copies; reading the later one, {disk_head}"));
                    archive.outdated_writer = archive.head_writer.take();
                    archive.head = head;
                }
                Err(error) if is_unavailable(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(Some(archive))
    }

    pub(super) fn require(root: &Place) -> Result<Self, CliError> {
        Self::open(root)?.ok_or_else(|| root.unusable("it has no archive; 'backup DIR --follow' writes one"))
    }

    /// Opens the archive for a new writer, or begins one with this head. On a disk, the caller has the lock. The
    /// archive of another cluster is continued only if it is still at the position `inherited`.
    pub(super) fn take_over(
        root: &Place,
        first_head: Head,
        inherited: Option<&ArchivePosition>,
    ) -> Result<Self, CliError> {
        let name = Control::read(&Self::folder(root))?.claim()?;

        // Another cluster may have begun an archive here since the caller has looked.
        let mut archive = match Self::open(root)? {
            Some(mut archive) if archive.head.cluster != first_head.cluster => {
                if inherited != Some(&archive.head.position()) {
                    return Err(root.unusable("it has the archive of another cluster; take a new directory"));
                }
                archive.head.pass_to(first_head.cluster, first_head.restored_ms);
                archive
            }
            opened => opened.unwrap_or_else(|| Self::new(root, first_head)),
        };
        archive.head_writer = root.is_in_bucket().then(|| name.clone());

        let first_segment = archive.head.span.next_segment;
        // A crash leaves one segment beyond the head. More are of a later history, which may have no other copy.
        let is_older_copy = archive.segment(first_segment + 1).is_ok();
        if is_older_copy {
            warn(&format!(
                "{root} has later segments than its head, which seems to be from an older copy. They are not used"
            ));
        }
        let has_unique_names = archive.head.writers.last().is_some_and(|last| last.is_in_file_names);
        let is_in_file_names = root.is_in_bucket() || is_older_copy || has_unique_names;

        archive.head.writers.retain(|writer| writer.first_segment < first_segment);
        archive.head.writers.push(Writer { name, first_segment, is_in_file_names });
        archive.head.last_backup =
            archive.head.bases().map(|base| base.backup).fold(archive.head.last_backup, u32::max);
        Ok(archive)
    }

    pub(super) fn refresh(&mut self) -> Result<(), CliError> {
        for attempt in 0..HEAD_READS_MAX {
            let read = self.read_head_or_copy();
            let control = Control::read(&self.folder)?;
            let newest =
                control.newest_head().filter(|writer| Some(*writer) != self.outdated_writer.as_deref());

            // A head that was the newest during this call is recent enough, although its writer has renamed it since.
            let is_same_writer =
                newest.map(control::writer_of) == self.head_writer.as_deref().map(control::writer_of);
            let is_recent = attempt > 0 && is_same_writer && matches!(read, Ok((_, None)));
            if newest == self.head_writer.as_deref() || is_recent {
                let (head, damage) = read?;
                if let Some(error) = damage
                    && !std::mem::replace(&mut self.reads_copy_of_head, true)
                {
                    warn(&format!("reading {}, which may end earlier: {error}", self.heads()[1]));
                }

                // Release 0.3.0 does not rename its head, so a late upload can replace that until the next step.
                let progress = |head: &Head| (head.span.next_segment, head.now());
                let is_of_same_writer = head.writers.last() == self.head.writers.last();
                if !(self.folder.is_in_bucket()
                    && is_of_same_writer
                    && progress(&head) < progress(&self.head))
                {
                    self.head = head;
                }
                self.is_changing_hands = self.is_superseded(&control);
                return Ok(());
            }
            self.head_writer = newest.map(str::to_owned);
        }
        Err(self.folder.unusable("its writer keeps changing; run only one 'backup --follow'"))
    }

    fn is_superseded(&self, control: &Control) -> bool {
        self.folder.is_in_bucket()
            && control.has_successor_of(self.head_writer.as_deref().or(self.outdated_writer.as_deref()))
    }

    fn heads(&self) -> [Place; 2] {
        control::heads(&self.folder, self.head_writer.as_deref())
    }

    /// With the copy, it also returns what is wrong with the head.
    fn read_head_or_copy(&self) -> Result<(Head, Option<CliError>), CliError> {
        let [head, copy] = self.heads();
        let error = match read_head(&head) {
            Err(error) if !is_unavailable(&error) => error,
            read => return read.map(|head| (head, None)),
        };

        let head = read_head(&copy).map_err(|_| {
            CliError::Failed(format!(
                "the archive has no usable head: {error}. --number still restores a full backup"
            ))
        })?;
        Ok((head, Some(error)))
    }

    pub(super) fn damaged_heads(&self) -> Result<Vec<String>, CliError> {
        // A head under a new name gets its copy a moment later.
        let before = Control::read(&self.folder)?;
        let awaits_copy = self.head_writer.as_deref().is_some_and(|head| before.awaits_copy_of(head));
        let heads = self.heads().into_iter().take(if awaits_copy { 1 } else { 2 });
        let damage = Vec::from_iter(heads.filter_map(|file| Some(read_head(&file).err()?.to_string())));

        // The service removes the heads under earlier names.
        let is_replaced = !damage.is_empty()
            && self.head_writer.is_some()
            && Control::read(&self.folder)?.newest_head() > self.head_writer.as_deref();
        Ok(if is_replaced { Vec::new() } else { damage })
    }

    /// How long a reader waits before it looks for a new head.
    pub(super) fn poll_interval(&self) -> Duration {
        if self.folder.is_in_bucket() { POLL_MIN.max(self.head.interval() / 2) } else { POLL_MIN }
    }

    /// Fails if another writer has taken over.
    fn confirm(&self) -> Result<Control, CliError> {
        let control = Control::read(&self.folder)?;
        if self.is_superseded(&control) {
            return Err(self.folder.unusable("another 'backup --follow' has taken over"));
        }
        Ok(control)
    }

    /// Afterwards every later writer goes on from this head.
    pub(super) fn save(&mut self) -> Result<Control, CliError> {
        let archive = json!(self.head);
        let file = HeadFile { format: FORMAT, sha256: sha256(archive.to_string().as_bytes()), archive };
        let text = format!("{}\n", json!(file));

        if std::mem::take(&mut self.must_rename_head) {
            self.head_writer = self.head_writer.as_deref().map(control::renamed);
            self.has_renamed_head = true;
            self.saved_heads = 0;
        }

        let has_copy =
            !self.folder.is_in_bucket() || self.saved_heads.is_multiple_of(HEADS_PER_COPY_IN_A_BUCKET);
        for file in self.heads().iter().take(1 + usize::from(has_copy)) {
            let written = file.replace(text.clone());
            self.must_rename_head |= !matches!(written, Ok(Written::Once));
            written?;
        }
        self.saved_heads += 1;
        self.confirm()
    }

    /// For a head with other bases than the last one, whose copy would be of no use.
    pub(super) fn save_with_copy(&mut self) -> Result<Control, CliError> {
        self.saved_heads = 0;
        self.save()
    }

    /// Removes the heads under earlier names, and those from before a move between a directory and a bucket. They must
    /// not stand in for a lost one.
    pub(super) fn remove_old_heads(&self) -> Result<(), CliError> {
        debug_assert!(self.saved_heads > 0, "the new head is stored first");
        let control = self.confirm()?;
        let Some(own) = &self.head_writer else { return control.remove_writers() };

        control.remove_before(own)?;
        self.folder.remove_files(
            self.folder.names()?.iter().filter(|name| control::DISK_HEADS.contains(&name.as_str())),
        )
    }

    /// Removes the files that the head no longer names. The backups from `spared_from` on may be under way.
    pub(super) fn remove_unused(&self, directory: &Directory, spared_from: u32) -> Result<(), CliError> {
        // What is listed before the confirmation cannot be a successor's.
        let mut backups = directory.numbers()?;
        self.confirm()?;

        // If this head is from an older copy, a finished backup that it has not begun may be the only intact one.
        let newest = self.head.bases().next_back().map_or(0, |base| base.backup);
        backups
            .retain(|number| *number < spared_from && self.head.bases().all(|base| base.backup != *number));
        for number in backups {
            let is_replaced = number < newest || number == self.head.last_backup;
            let is_unused = match directory.manifest_if_begun(number) {
                Ok(Some(manifest)) if !self.head.is_of(&manifest.cluster) => false,
                Ok(manifest) => is_replaced || manifest.is_none_or(|manifest| !manifest.is_finished),
                Err(error) if is_unavailable(&error) => return Err(error),
                Err(_) => is_replaced,
            };
            if is_unused {
                directory.of(number).remove_folder()?;
            }
        }

        let is_backup_under_way = spared_from <= self.head.last_backup;
        let oldest = match self.head.bases().next() {
            Some(base) => base.segment,
            // The first base needs the segments since its start.
            None if is_backup_under_way => return Ok(()),
            None => self.head.span.next_segment,
        };
        let is_below = |name: &str, end: u64| {
            name.split(['.', '-']).next().and_then(|it| it.parse().ok()).is_some_and(|it: u64| it < end)
        };
        for name in self
            .folder
            .names()?
            .iter()
            .filter(|name| name.len() == 6 && is_below(name, oldest / SEGMENTS_IN_A_FOLDER))
        {
            self.folder.join(name).remove_folder()?;
        }

        let folder = self.folder_of(oldest);
        folder.remove_files(folder.names()?.iter().filter(|name| is_below(name, oldest)))
    }
}
