//! Reads the journals at a start, and finds out whether commits are missing. It changes nothing. Core's [`Continuity`]
//! decides whether a crash can explain what is missing.

use super::commit_log::{self, EXTENSION, Found, OLDEST_FILE, PastBadPages, SYNCED_FILE, path_of};
use super::format::Format;
use super::journal::numbered_files;
use ringwork_core::internal::integrity::Continuity;
use ringwork_platform::files::{FileError, NumberFile, io_error};
use std::fs::File;
use std::path::{Path, PathBuf};

/// What a start expects of the journals.
#[derive(Clone, Copy)]
pub(super) struct Expectation {
    pub(super) format: Format,
    /// The oldest journal begins with a record.
    pub(super) has_records: bool,
    pub(super) may_have_lost_power: bool,
    /// The last commit that is in a table. It was synced before it went there.
    pub(super) flushed: u64,
}

/// One journal, as far as no record is missing before.
pub(super) struct Extent {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    /// How much of that is known to be synced.
    pub(super) synced_bytes: u64,
    /// Anything other than zeros follows.
    pub(super) is_torn: bool,
    /// Another store has written it, so none of its records is used.
    is_foreign: bool,
}

pub(super) struct Survey {
    /// The number of the first journal that is needed, and whether a file says so.
    pub(super) oldest: u64,
    pub(super) is_oldest_noted: bool,
    /// The oldest first.
    pub(super) journals: Vec<Extent>,
    /// Journals whose removal was interrupted.
    pub(super) obsolete: Vec<PathBuf>,
    /// The highest sequence number that is known to have been used.
    pub(super) last_sequence: u64,
    /// Names the file and the commits, if no crash explains what is missing.
    pub(super) loss: Option<String>,
}

fn number_in(path: &Path) -> Result<Option<u64>, FileError> {
    Ok(if path.exists() { NumberFile::open(path)?.value() } else { None })
}

fn read(path: &Path, format: Format, visit: &mut dyn FnMut(Found<'_>)) -> Result<bool, FileError> {
    File::open(path)
        .and_then(|file| commit_log::read(PastBadPages(file), format.salt(), visit))
        .map_err(io_error(path))
}

/// The numbers of the journals that another store has written. Earlier releases took a new salt after damage to the
/// file `version`, so a journal with another salt is this store's own if its records lead up to one that is.
fn foreign_journals(files: &[(u64, PathBuf)], format: Format) -> Result<Vec<u64>, FileError> {
    let mut foreign = Vec::new();
    let Some(own_salt) = format.salt() else { return Ok(foreign) };

    let mut next_sequence = None;
    for (number, path) in files.iter().rev() {
        let Some((first_sequence, salt)) = commit_log::first_record(path) else { continue };
        let mut is_own = salt == own_salt;
        if !is_own {
            read(path, format, &mut |found| {
                is_own =
                    found.salt() == Some(own_salt) || next_sequence == Some(found.sequence.saturating_add(1));
            })?;
        }

        next_sequence = is_own.then_some(first_sequence);
        foreign.extend((!is_own).then_some(*number));
    }
    Ok(foreign)
}

/// A journal that begins before the first one. Its records would otherwise pass for the garbage of a power loss.
fn exchanged_journal(files: &[(u64, PathBuf)]) -> Option<PathBuf> {
    let mut starts = files.iter().filter_map(|(_, path)| Some((commit_log::first_record(path)?.0, path)));
    let (first_sequence, _) = starts.next()?;
    starts.find(|(sequence, _)| *sequence < first_sequence).map(|(_, path)| path.clone())
}

/// Calls `apply` with the records up to the first one that is missing, each with the number of its journal.
pub(super) fn survey(
    store: &Path,
    expectation: Expectation,
    apply: &mut dyn FnMut(u64, Found<'_>),
) -> Result<Survey, FileError> {
    let mut files = numbered_files(store, EXTENSION).map_err(io_error(store))?;
    let first_file = files.first().map_or(0, |(number, _)| *number);
    let noted = number_in(&store.join(OLDEST_FILE))?;
    let oldest = noted.unwrap_or(first_file);
    let obsolete = files.extract_if(.., |(number, _)| *number < oldest).map(|(_, path)| path).collect();

    let marked = number_in(&store.join(SYNCED_FILE))?.unwrap_or(0);
    let mut last_sequence = marked.max(expectation.flushed);
    let mut continuity = Continuity::default();
    continuity.note_synced(last_sequence);

    let mut journals: Vec<Extent> = Vec::new();
    let mut has_begun = false;
    let foreign = foreign_journals(&files, expectation.format)?;
    let exchanged = exchanged_journal(&files);
    for (number, path) in files {
        let is_foreign = foreign.contains(&number);
        let mut extent =
            Extent { number, path: path.clone(), bytes: 0, synced_bytes: 0, is_torn: false, is_foreign };
        if is_foreign {
            journals.push(extent);
            continue;
        }

        let follows_empty_ones = !expectation.has_records
            && journals.len() as u64 == number - oldest
            && journals.iter().all(|earlier| !earlier.is_torn);

        let has_garbage = read(&path, expectation.format, &mut |found| {
            let is_at_start = found.range.start == 0 && (number == oldest || follows_empty_ones);
            if !std::mem::replace(&mut has_begun, true) && !is_at_start {
                continuity.lack_start();
            }

            // A journal is synced before the next one gets a record.
            if found.range.start == 0 {
                continuity.note_synced(found.sequence.saturating_sub(1));
            }
            // Records after a gap count, too: they can prove that the missing ones were synced.
            continuity.note_synced(found.synced());
            last_sequence = last_sequence.max(found.sequence);

            if !continuity.follows(found.sequence) {
                return extent.is_torn = true;
            }
            extent.bytes = found.range.end;
            if found.sequence <= marked {
                extent.synced_bytes = found.range.end;
            }
            apply(number, found);
        })?;
        extent.is_torn |= has_garbage;
        journals.push(extent);
    }

    let is_oldest_missing = noted.is_some() && journals.first().is_none_or(|first| first.number != oldest);
    if !has_begun && (expectation.has_records || is_oldest_missing) {
        continuity.lack_start();
    }

    let loss = continuity.loss(expectation.may_have_lost_power);
    let loss = loss.map(|what| format!("{}: {what}", suspect(store, oldest, &journals)));
    let loss =
        loss.or(exchanged.map(|path| format!("{} is in the place of a later journal", path.display())));
    // It may have replaced the newest journal, whose loss nothing else would show.
    let misplaced = foreign.first().map(|number| path_of(store, *number));
    let loss = misplaced.map(|path| format!("{} belongs to another store", path.display())).or(loss);
    Ok(Survey { oldest, is_oldest_noted: noted.is_some(), journals, obsolete, last_sequence, loss })
}

/// Names the journal in which the first missing commit probably was.
fn suspect(store: &Path, oldest: u64, journals: &[Extent]) -> String {
    let last_used = journals.iter().rposition(|journal| journal.bytes > 0).unwrap_or(0);
    let missing = (oldest..=oldest + journals.len() as u64)
        .find(|number| journals.iter().all(|journal| journal.number != *number))
        .filter(|number| journals.last().is_none_or(|last| *number < last.number));

    match (missing, &journals[last_used..]) {
        (None, [journal, ..]) if journal.is_torn => format!("{} is damaged", journal.path.display()),
        (None, [journal]) => format!("{} is damaged, or a later journal is missing", journal.path.display()),
        (None, [journal, next, ..]) => {
            format!("{} is damaged, or {} is cut", next.path.display(), journal.path.display())
        }
        (missing, _) => format!("{} is missing", path_of(store, missing.unwrap_or(oldest)).display()),
    }
}

impl Survey {
    /// Calls `apply` with the records that follow the first missing one.
    pub(super) fn read_rest(
        &self,
        format: Format,
        apply: &mut dyn FnMut(u64, Found<'_>),
    ) -> Result<(), FileError> {
        for journal in self.journals.iter().filter(|journal| journal.is_torn) {
            debug_assert!(!journal.is_foreign, "the journal of another store is never read");
            read(&journal.path, format, &mut |found| {
                if found.range.start >= journal.bytes {
                    apply(journal.number, found);
                }
            })?;
        }
        Ok(())
    }
}
