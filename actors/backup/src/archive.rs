//! The files of a continuous backup. They lie in `archive` beside its full backups, the *bases*.
//!
//! Each numbered *segment* has the next changes of a module, each with its *cut*: the changes below a cut are a
//! consistent state. The *head* is replaced after each segment, and names only files that are durable.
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
pub(super) use head::{Base, Head, Link, Point, Reach, Span};
pub(super) use segments::Segment;

use super::files::{Directory, Manifest, sha256};
use super::storage::{Place, is_unavailable};
use super::warn;
use head::Writer;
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
        let manifest = Some(directory.finished(Some(self.backup))?).filter(|it| it.sha256() == self.sha256);
        manifest.ok_or_else(|| damaged(&directory.of(self.backup), "the archive is based on another backup"))
    }
}

#[derive(Clone)]
pub(crate) struct Archive {
    folder: Place,
    pub(super) head: Head,
    /// Whose head this is, if the archive is or was in a bucket.
    head_writer: Option<String>,
    /// The last writer in a bucket, if the head from a directory is later than its head.
    outdated_writer: Option<String>,
    /// A new writer is taking over, and may replace the last segment.
    pub(super) is_changing_hands: bool,
    reads_copy_of_head: bool,
    saved_heads: u64,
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
        }
    }

    /// `None` if the place has none.
    pub(super) fn open(root: &Place) -> Result<Option<Self>, CliError> {
        let mut archive = Self::new(root, Head::default());
        archive.head_writer = Control::read(&archive.folder)?.newest_head().map(str::to_owned);

        let is_of_segments =
            |name: &str| name.len() == 6 && name.starts_with('0') && name.parse::<u32>().is_ok();
        let has_begun = archive.head_writer.is_some()
            || archive.folder.names()?.iter().any(|name| name == "head.json" || is_of_segments(name));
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

    /// Opens the archive for a new writer, or begins one with this head. On a disk, the caller has the lock.
    pub(super) fn take_over(root: &Place, first_head: Head) -> Result<Self, CliError> {
        let control = Control::read(&Self::folder(root))?;
        let name = control.claim()?;

        let mut archive = Self::open(root)?.unwrap_or_else(|| Self::new(root, first_head));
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

        if let Some(Err(error)) = control.newest_head().map(|predecessor| control.remove_before(predecessor))
        {
            warn(&format!("old files cannot be removed: {error}"));
        }
        Ok(archive)
    }

    pub(super) fn refresh(&mut self) -> Result<(), CliError> {
        for _ in 0..HEAD_READS_MAX {
            let head = self.read_head_or_copy();
            let control = Control::read(&self.folder)?;
            let newest =
                control.newest_head().filter(|writer| Some(*writer) != self.outdated_writer.as_deref());
            if newest == self.head_writer.as_deref() {
                // An upload that has timed out can still arrive, and replace a later head until the next step.
                let head = head?;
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

    fn read_head_or_copy(&mut self) -> Result<Head, CliError> {
        let [head, copy] = self.heads();
        let error = match read_head(&head) {
            Err(error) if !is_unavailable(&error) => error,
            read => return read,
        };

        let head = read_head(&copy).map_err(|_| {
            CliError::Failed(format!(
                "the archive has no usable head: {error}. --number still restores a full backup"
            ))
        })?;
        if !std::mem::replace(&mut self.reads_copy_of_head, true) {
            warn(&format!("reading {copy}, which may end earlier: {error}"));
        }
        Ok(head)
    }

    pub(super) fn damaged_heads(&self) -> Vec<String> {
        self.heads().iter().filter_map(|file| Some(read_head(file).err()?.to_string())).collect()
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

        let [head, copy] = self.heads();
        head.write(text.clone())?;
        if !self.folder.is_in_bucket() || self.saved_heads.is_multiple_of(HEADS_PER_COPY_IN_A_BUCKET) {
            copy.write(text)?;
        }
        self.saved_heads += 1;
        self.confirm()
    }

    /// For a head with other bases than the last one, whose copy would be of no use.
    pub(super) fn save_with_copy(&mut self) -> Result<Control, CliError> {
        self.saved_heads = 0;
        self.save()
    }

    /// After a move between a directory and a bucket, the old head must not stand in for a lost one.
    pub(super) fn remove_moved_heads(&self) -> Result<(), CliError> {
        debug_assert!(self.saved_heads > 0, "the new head is stored first");
        if !self.folder.is_in_bucket() {
            return Control::read(&self.folder)?.remove_writers();
        }
        self.folder.remove_files(
            self.folder.names()?.iter().filter(|name| control::DISK_HEADS.contains(&name.as_str())),
        )
    }

    /// Removes the files that the head no longer names. No backup may be under way.
    pub(super) fn remove_unused(&self, directory: &Directory) -> Result<(), CliError> {
        // What is listed before the confirmation cannot be a successor's.
        let mut backups = directory.numbers()?;
        self.confirm()?;

        // If this head is from an older copy, a finished backup that it has not begun may be the only intact one.
        let newest = self.head.bases().next_back().map_or(0, |base| base.backup);
        backups.retain(|number| self.head.bases().all(|base| base.backup != *number));
        for number in backups {
            let is_unfinished =
                || directory.manifest_if_begun(number).is_ok_and(|it| it.is_none_or(|it| !it.is_finished));
            if number < newest || number == self.head.last_backup || is_unfinished() {
                directory.of(number).remove_folder()?;
            }
        }

        let oldest = self.head.bases().next().map_or(self.head.span.next_segment, |base| base.segment);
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
