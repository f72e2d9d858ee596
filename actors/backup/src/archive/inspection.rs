//! Looks for damage in a base and its segments.

use super::super::files::Directory;
use super::super::storage::is_unavailable;
use super::head::{Break, Damage};
use super::segments::SEGMENTS_IN_A_FOLDER;
use super::{Archive, Base};
use ringwork_server::command::client::CliError;
use ringwork_server::command::progress::Progress;
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Depth {
    /// Reads every byte.
    Contents,
    /// Lists the files, and reads only the segments from this one on.
    Listing { read_from: u64 },
}

pub(crate) struct Inspection {
    pub(crate) backup: u32,
    pub(crate) damage: Damage,
    pub(crate) causes: Vec<String>,
    pub(crate) end_segment: u64,
}

/// Separates damage, the inner error, from a storage that cannot be asked.
fn judged<T>(result: Result<T, CliError>) -> Result<Result<T, CliError>, CliError> {
    match result {
        Err(error) if is_unavailable(&error) => Err(error),
        result => Ok(result),
    }
}

impl Archive {
    /// It fails only if the storage is unavailable.
    pub(crate) fn inspect(
        &self,
        directory: &Directory,
        base: &Base,
        depth: Depth,
    ) -> Result<Inspection, CliError> {
        let backup = judged(base.manifest(directory).and_then(|manifest| match depth {
            Depth::Contents => directory.verify(&manifest, |_| true, &mut Progress::new()),
            Depth::Listing { .. } => directory.check_sizes(&manifest),
        }))?;

        let Range { start, end } = self.head.segments_of(base);
        let first_read = match depth {
            Depth::Contents => start,
            Depth::Listing { read_from } => self.first_missing(start..read_from.min(end).max(start))?,
        };
        let (in_segments, cause) = self.first_break(first_read..end)?.unzip();

        let damage = Damage { in_backup: backup.is_err(), in_segments };
        let causes = backup.err().iter().chain(&cause).map(ToString::to_string).collect();
        Ok(Inspection { backup: base.backup, damage, causes, end_segment: end })
    }

    /// Returns the end of the range if none is missing.
    fn first_missing(&self, segments: Range<u64>) -> Result<u64, CliError> {
        let mut present = BTreeSet::new();
        for number in segments.clone() {
            if number == segments.start || number.is_multiple_of(SEGMENTS_IN_A_FOLDER) {
                let files = judged(self.folder_of(number).list())?.unwrap_or_default();
                present = files.into_iter().filter(|file| file.bytes > 0).map(|file| file.name).collect();
            }
            if !present.contains(&self.name_of(number)) {
                return Ok(number);
            }
        }
        Ok(segments.end)
    }

    fn first_break(&self, segments: Range<u64>) -> Result<Option<(Break, CliError)>, CliError> {
        for (number, segment) in segments.clone().zip(self.segments(segments)) {
            if let Err(cause) = judged(segment)? {
                let before = judged(self.segment(number.saturating_sub(1)))?;
                let intact_until = before.map(|segment| segment.reach.until()).unwrap_or_default();
                return Ok(Some((Break { segment: number, intact_until }, cause)));
            }
        }
        Ok(None)
    }

    /// The last second that can be restored from this base or an earlier one, as the files are now.
    pub(super) fn last_intact_second(
        &self,
        directory: &Directory,
        from: &Base,
    ) -> Result<Option<String>, CliError> {
        // A base counts as damaged until it has been read.
        let mut head = self.head.clone();
        let unread = Damage {
            in_backup: true,
            in_segments: Some(Break { segment: 0, intact_until: Default::default() }),
        };
        for base in head.earlier.iter_mut().chain([&mut head.span]).flat_map(|span| &mut span.bases) {
            base.damage = unread;
        }

        for base in self.head.bases().rev().filter(|base| base.backup <= from.backup) {
            let found = self.inspect(directory, base, Depth::Contents)?;
            head.base_mut(base.backup).into_iter().for_each(|base| base.damage = found.damage);
            if let Some([_, last]) = head.covered().pop() {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }
}
