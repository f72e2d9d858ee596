//! Copies the journals before the store is opened. Opening cuts the last journal, in place, at the first commit that
//! cannot be read. Whether that was an incomplete last write or damage in the middle is only detected afterwards (by
//! the last-commit file). The rest of the journal would be lost by then.
//!
//! If the machine was restarted, or may have been, any page of a journal that was not synced may be missing. So the
//! journal is cut here at its first incomplete commit, and the copy is kept. Journals that lack a synced commit are
//! damaged, and are left as they are.

use super::commit_log;
use super::format::Format;
use super::journal::{self, Front, is_zeros, numbered_files};
use super::replay::{self, Expectation};
use crate::engine::disk::way_out;
use ringwork_core::ids::Boot;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::store::StoreError;
use ringwork_platform::ballast::{self, START_BYTES, Volume};
use ringwork_platform::files::{FileError, io_error};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const CHUNK_BYTES: usize = 1024 * 1024;
/// Number of starts whose copies of cut journals are kept. The next such start removes the oldest ones.
const CUTS_KEPT_MAX: usize = 3;

/// Copies of a store's journals, beside the store, until the start has succeeded.
pub struct JournalRescue {
    store: PathBuf,
    copies: PathBuf,
    /// The copies are from an earlier start that failed.
    are_older: bool,
    is_cut: bool,
}

impl JournalRescue {
    /// To be called before the store in `directory` is opened. `restarted` is the number of this start if the machine
    /// may have been restarted since the last write to the store. Without `expected`, the store need not exist.
    pub fn prepare(
        directory: &Path,
        restarted: Option<Boot>,
        expected: bool,
    ) -> Result<Option<Self>, FileError> {
        if !expected && journals(directory).is_empty() && !with_suffix(directory, ".rescue").exists() {
            return Ok(None);
        }
        match Self::begin(directory) {
            Ok(mut rescue) => {
                if let Some(boot) = restarted {
                    rescue.cut_torn(boot)?;
                }
                Ok(Some(rescue))
            }
            Err(error) => {
                let _ = fs::remove_dir_all(with_suffix(directory, UNFINISHED_SUFFIX));
                if let Some(boot) = restarted
                    && !torn_ends(directory)?.is_empty()
                {
                    // A journal is never cut without a copy of what it loses.
                    if !error.is_disk_full() {
                        return Err(error);
                    }
                    let copies = with_suffix(directory, ".rescue");
                    fs::create_dir_all(&copies).map_err(io_error(&copies))?;
                    let mut rescue =
                        Self { store: directory.to_owned(), copies, are_older: false, is_cut: false };
                    return rescue.cut_torn(boot).map(|()| Some(rescue));
                }
                // A full disk must not prevent the start of a node whose journals are intact.
                tracing::warn!(%error, "cannot copy the journals before opening the store");
                Ok(None)
            }
        }
    }

    /// Copies the journals of the store in `directory` to `<directory>.rescue`. Copies of an earlier start are not
    /// replaced, because they were made before that start changed anything.
    pub fn begin(directory: &Path) -> Result<Self, FileError> {
        let copies = with_suffix(directory, ".rescue");
        let are_older = copies.exists();
        if !are_older {
            let unfinished = with_suffix(directory, UNFINISHED_SUFFIX);
            let _ = fs::remove_dir_all(&unfinished);
            if !has_room_for(directory, journals(directory).iter().map(|path| allocated_bytes(path)).sum()) {
                return Err(io_error(&unfinished)(std::io::ErrorKind::StorageFull.into()));
            }
            fs::create_dir_all(&unfinished).map_err(io_error(&unfinished))?;
            for journal in journals(directory) {
                if let Some(name) = journal.file_name() {
                    copy_sparse(&journal, &unfinished.join(name))?;
                }
            }
            fs::rename(&unfinished, &copies).map_err(io_error(&copies))?;
        }
        Ok(Self { store: directory.to_owned(), copies, are_older, is_cut: false })
    }

    /// Cuts every journal at its first incomplete batch, and keeps a copy of it in `<store>.cut-<boot>`.
    fn cut_torn(&mut self, boot: Boot) -> Result<(), FileError> {
        let kept = with_suffix(&self.store, &format!("{CUT_SUFFIX}{}", boot.0));
        if self.are_older && !kept.exists() && are_torn(&self.copies)? {
            // The engine may have cut the journals in a start that failed, and no operator has decided yet what to do
            // about that.
            fs::rename(&self.copies, &kept).map_err(io_error(&kept))?;
            tracing::warn!(
                copies = %kept.display(),
                "a start before the machine was restarted found damaged journals: their copies are kept, \
                 and this node's replicas count as incomplete"
            );
            *self = Self::begin(&self.store)?;
        }

        for (journal, bytes) in torn_ends(&self.store)? {
            let name = journal.file_name().unwrap_or_default();

            // The copy must be on disk before the journal is cut.
            let (copy, kept_copy) = (self.copies.join(name), kept.join(name));
            if !copy.exists() {
                // On a full disk only the end is kept, which is what the journal loses.
                let all_bytes = allocated_bytes(&journal);
                let from = if has_room_for(&self.store, all_bytes) { 0 } else { bytes };
                for directory in self.store.ancestors().take(2) {
                    ballast::make_room(directory, all_bytes.saturating_sub(from) + START_BYTES);
                }
                copy_sparse_from(&journal, from, &copy)?;
            }
            if !kept_copy.exists() {
                fs::create_dir_all(&kept).map_err(io_error(&kept))?;
                File::open(&copy).and_then(|file| file.sync_all()).map_err(io_error(&copy))?;
                fs::hard_link(&copy, &kept_copy).map_err(io_error(&kept_copy))?;
                File::open(&kept).and_then(|folder| folder.sync_all()).map_err(io_error(&kept))?;
            }

            // Our own journals have their full length from the start.
            let length = if is_ours(&journal) { bytes.max(commit_log::JOURNAL_BYTES) } else { bytes };
            let cut = |file: File| {
                file.set_len(bytes).and_then(|()| file.set_len(length)).and_then(|()| file.sync_all())
            };
            File::options().write(true).open(&journal).and_then(cut).map_err(io_error(&journal))?;
            tracing::warn!(
                journal = %journal.display(),
                bytes,
                copy = %kept_copy.display(),
                "the machine went down before this journal was on disk: it was cut at the first incomplete batch, \
                 and this node's replicas count as incomplete. The copy may be deleted"
            );
        }

        // This also covers an earlier attempt of the same boot that has cut them.
        self.is_cut = kept.exists();
        Ok(())
    }

    /// Whether a journal was cut. Writes may then be missing that this node or others have seen.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// The directory of the store.
    pub fn store(&self) -> &Path {
        &self.store
    }

    /// The directory of the copies.
    pub fn path(&self) -> &Path {
        &self.copies
    }

    /// Called when the start has succeeded, which means that the engine has not cut anything that should be there.
    pub fn done(self) {
        if self.is_cut {
            self.forget_old_cuts();
        }
        if let Err(error) = fs::remove_dir_all(&self.copies) {
            tracing::warn!(path = %self.copies.display(), %error, "cannot remove copies of journals");
        }
    }

    /// Keeps the copies for inspection, because the journals have lost acknowledged commits.
    pub fn keep_as_damaged(&self, cause: &str) -> Result<(), FileError> {
        let kept = super::kept::keep(&self.store, "journals", cause, &journals(&self.copies));
        kept.map(drop).map_err(io_error(&self.copies))
    }

    fn forget_old_cuts(&self) {
        let (Some(parent), Some(store)) = (self.store.parent(), self.store.file_name()) else { return };
        let prefix = format!("{}{CUT_SUFFIX}", store.to_string_lossy());
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        let mut cuts: Vec<(u32, PathBuf)> = entries
            .filter_map(|entry| {
                let boot = entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok()?;
                Some((boot, entry.path()))
            })
            .collect();
        cuts.sort();
        for (_, path) in cuts.iter().rev().skip(CUTS_KEPT_MAX) {
            if let Err(error) = fs::remove_dir_all(path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove old copies of journals");
            }
        }
    }
}

const CUT_SUFFIX: &str = ".cut-";
const UNFINISHED_SUFFIX: &str = ".rescue-unfinished";

fn allocated_bytes(file: &Path) -> u64 {
    file.metadata().map_or(0, |file| file.blocks() * 512)
}

fn has_room_for(store: &Path, bytes: u64) -> bool {
    let volume = Volume::of(store.parent().unwrap_or(store)).filter(|volume| volume.size_bytes > 0);
    volume.is_none_or(|volume| volume.free_bytes >= bytes + 2 * CHUNK_BYTES as u64)
}

pub(super) fn with_suffix(store: &Path, suffix: &str) -> PathBuf {
    let mut name = store.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// The journals that a power loss can have torn, each with the length of its whole part.
fn torn_ends(store: &Path) -> Result<Vec<(PathBuf, u64)>, FileError> {
    let (ours, earlier): (Vec<_>, Vec<_>) = journals(store).into_iter().partition(|journal| is_ours(journal));
    let mut torn = Vec::new();
    for journal in earlier {
        if let Front { bytes, torn: true } =
            File::open(&journal).and_then(Front::of).map_err(io_error(&journal))?
        {
            torn.push((journal, bytes));
        }
    }
    if ours.is_empty() {
        return Ok(torn);
    }

    let format = Format::read(store).map_err(io_error(store))?;
    let has_records = format.salt().is_some();
    let expectation = Expectation { format, has_records, may_have_lost_power: true, flushed: 0 };
    let survey = replay::survey(store, expectation, &mut |_, _| {})?;
    let cut = survey.journals.into_iter().filter(|journal| journal.is_torn && survey.loss.is_none());
    torn.extend(cut.map(|journal| (journal.path, journal.bytes)));
    Ok(torn)
}

/// Whether copies of journals have anything besides whole records.
fn are_torn(copies: &Path) -> Result<bool, FileError> {
    for journal in journals(copies) {
        let read = |file| match is_ours(&journal) {
            true => commit_log::read(file, None, &mut |_| {}),
            false => Front::of(file).map(|front| front.torn),
        };
        if File::open(&journal).and_then(read).map_err(io_error(&journal))? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_ours(journal: &Path) -> bool {
    journal.extension().is_some_and(|extension| extension == commit_log::EXTENSION)
}

/// The journal files of the store in `directory`, the oldest first.
pub(crate) fn journals(directory: &Path) -> Vec<PathBuf> {
    let of_kind = |extension| numbered_files(directory, extension).unwrap_or_default();
    [journal::EXTENSION, commit_log::EXTENSION].into_iter().flat_map(of_kind).map(|(_, path)| path).collect()
}

/// Journals are preallocated and contain mostly zeros, which become holes in the copy.
pub(super) fn copy_sparse(from: &Path, to: &Path) -> Result<(), FileError> {
    copy_sparse_from(from, 0, to)
}

fn copy_sparse_from(from: &Path, offset: u64, to: &Path) -> Result<(), FileError> {
    let mut source = commit_log::PastBadPages(File::open(from).map_err(io_error(from))?);
    let mut target = File::create(to).map_err(io_error(to))?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut length = source.seek(SeekFrom::Start(offset)).map_err(io_error(from))?;
    loop {
        let read = source.read(&mut buffer).map_err(io_error(from))?;
        let Some(chunk) = buffer.get(..read).filter(|chunk| !chunk.is_empty()) else { break };
        if !is_zeros(chunk).map_err(io_error(from))? {
            let end = chunk.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            target.seek(SeekFrom::Start(length)).map_err(io_error(to))?;
            target.write_all(&chunk[..end]).map_err(io_error(to))?;
        }
        length += read as u64;
    }
    target.set_len(length).map_err(io_error(to))
}

/// Adds the location of the copied journals to an error about damage, and a way out if the error has none.
pub fn with_rescue(error: StoreError, rescue: Option<&JournalRescue>) -> StoreError {
    let (StoreError::Damaged(text), Some(rescue)) = (&error, rescue) else { return error };
    let store = rescue.store().display().to_string();
    let mut text = text.replace("the journal is damaged", &format!("the journal in {store} is damaged"));
    if !Reason::WayOut.is_quoted_in(&text) {
        text = format!("{text}. {}", way_out(rescue.store()));
    }
    text.push_str(&format!(
        " (the journals as they were before this start are kept in {})",
        rescue.path().display()
    ));
    StoreError::Damaged(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journals_are_set_aside_once_and_removed_when_all_is_well() {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("store");
        fs::create_dir_all(&store).unwrap();
        let mut content = vec![0u8; 3 * CHUNK_BYTES + 17];
        content[5] = 1;
        content[2 * CHUNK_BYTES + 9] = 2;
        fs::write(store.join("4.jnl"), &content).unwrap();
        fs::write(store.join("version"), "x").unwrap();
        let rescue = JournalRescue::begin(&store).unwrap();
        assert_eq!(fs::read(rescue.path().join("4.jnl")).unwrap(), content);
        assert!(!rescue.path().join("version").exists());
        fs::write(store.join("4.jnl"), "cut").unwrap();
        let again = JournalRescue::begin(&store).unwrap();
        assert_eq!(fs::read(again.path().join("4.jnl")).unwrap(), content, "the first copy stays");
        again.done();
        assert!(!rescue.path().exists());
    }
}
