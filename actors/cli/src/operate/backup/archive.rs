//! The files of a continuous backup. They lie in `archive` beside its full backups, the *bases*.
//!
//! Each numbered *segment* has the next changes of a module, each with its *cut*: the changes below a cut are a
//! consistent state. The *head* is replaced after each segment, and names only files that are synced.

use super::files::{Directory, Manifest, read_whole, sha256, unusable, write_whole};
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use ringwork_server::command::client::CliError;
use ringwork_server::command::progress::Progress;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const FORMAT: u32 = 1;
/// Nothing can be restored without the head, so it has a copy.
const HEADS: [&str; 2] = ["head.json", "head-copy.json"];
const SEGMENTS_IN_A_FOLDER: u64 = 1000;
const CHECKSUM_BYTES: usize = 64;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) id: String,
    pub(super) cluster: String,
    pub(super) module: String,
    pub(super) begun_ms: u64,
    /// Where the nodes go on; null before the first step of a span.
    pub(super) cursor: Value,
    /// When the cut was asked for that is being read.
    pub(super) asked_ms: u64,
    /// Those that have ended with a gap, and the one that grows.
    pub(super) earlier: Vec<Span>,
    pub(super) span: Span,
}

/// A time without a gap.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) number: u64,
    pub(super) bases: Vec<Base>,
    pub(super) next_segment: u64,
    pub(super) reach: Reach,
    /// The source was closed before the last cut.
    pub(super) is_final: bool,
}

/// The last complete cut. It has every call that ended before `until_ms`, and none that began after `ended_ms`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Reach {
    pub(super) cut: u64,
    pub(super) until_ms: u64,
    pub(super) ended_ms: u64,
}

/// With the segments from `segment` on, the backup gives each cut from `cut` on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Base {
    pub(super) backup: u32,
    pub(super) sha256: String,
    pub(super) segment: u64,
    pub(super) cut: u64,
    pub(super) from_ms: u64,
}

/// One state that an archive has.
pub(super) struct Point {
    pub(super) span: u64,
    pub(super) base: Base,
    pub(super) end_segment: u64,
    pub(super) cut: u64,
    pub(super) at_ms: u64,
    /// Whether the operator has named that time.
    pub(super) is_chosen: bool,
    pub(super) is_final: bool,
}

pub(super) fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// A fraction of a second is dropped.
pub(super) fn parse_time(text: &str) -> Result<u64, String> {
    let time = humantime::parse_rfc3339(&text.trim().to_ascii_uppercase().replace(' ', "T")).ok();
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since
        .map(|since| since.as_secs() * 1000)
        .ok_or_else(|| "write a time in UTC, such as 2027-01-05T09:30:00Z".to_owned())
}

fn damaged(path: &Path, how: impl Display) -> CliError {
    CliError::Failed(format!(
        "{} is damaged: {how}. Choose another time with --at, or a full backup with --number; a standby takes \
         '--finish --as-is'",
        path.display()
    ))
}

fn sync_folder(path: &Path) -> Result<(), CliError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(unusable(path))
}

impl Span {
    /// Its newest state; `None` before its first base.
    pub(super) fn last(&self) -> Option<Point> {
        let (base, Reach { cut, until_ms, .. }) = (self.bases.last()?.clone(), self.reach);
        Some(Point {
            span: self.number,
            base,
            end_segment: self.next_segment,
            cut,
            at_ms: until_ms,
            is_chosen: false,
            is_final: self.is_final,
        })
    }
}

impl Head {
    pub(super) fn spans(&self) -> impl DoubleEndedIterator<Item = &Span> {
        self.earlier.iter().chain([&self.span])
    }

    /// The first and the last second of each span.
    pub(super) fn covered(&self) -> Vec<[String; 2]> {
        let ends = self.spans().filter_map(|span| {
            Some([span.bases.first()?.from_ms.next_multiple_of(1000), span.reach.until_ms])
        });
        ends.filter(|ends| ends.is_sorted()).map(|ends| ends.map(time)).collect()
    }

    pub(super) fn describe(&self) -> String {
        match Vec::from_iter(self.covered().iter().map(|ends| ends.join(" to "))).join(", and after a gap ") {
            spans if spans.is_empty() => "the archive covers no time yet".to_owned(),
            spans => format!("the archive covers {spans}"),
        }
    }
}

impl Base {
    pub(super) fn manifest(&self, directory: &Directory) -> Result<Manifest, CliError> {
        let manifest = Some(directory.finished(Some(self.backup))?).filter(|it| it.sha256() == self.sha256);
        manifest.ok_or_else(|| damaged(&directory.of(self.backup), "the archive is based on another backup"))
    }
}

#[derive(Clone)]
pub(super) struct Archive {
    path: PathBuf,
    pub(super) head: Head,
}

impl Archive {
    pub(super) fn folder(directory: &Path) -> PathBuf {
        directory.join("archive")
    }

    pub(super) fn new(directory: &Path, head: Head) -> Self {
        Self { path: Self::folder(directory), head }
    }

    /// `None` if the directory has none.
    pub(super) fn open(directory: &Path) -> Result<Option<Self>, CliError> {
        let folder = Self::folder(directory);
        let is_of_segments =
            |name: &str| name.len() == 6 && name.starts_with('0') && name.parse::<u32>().is_ok();
        let has_begun = match fs::read_dir(&folder) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => false,
            entries => entries
                .map_err(unusable(&folder))?
                .flatten()
                .any(|it| it.file_name() == HEADS[0] || it.file_name().to_str().is_some_and(is_of_segments)),
        };
        let mut archive = Self::new(directory, Head::default());
        has_begun.then(|| archive.refresh().map(|()| archive)).transpose()
    }

    pub(super) fn refresh(&mut self) -> Result<(), CliError> {
        self.head = self.read_head(HEADS[0]).or_else(|error| self.read_head(HEADS[1]).map_err(|_| error))?;
        Ok(())
    }

    fn read_head(&self, name: &str) -> Result<Head, CliError> {
        let path = self.path.join(name);
        let whole: Value =
            serde_json::from_slice(&read_whole(&path)?).map_err(|error| damaged(&path, error))?;
        if whole["sha256"] != sha256(whole["archive"].to_string().as_bytes()) {
            return Err(damaged(&path, "it does not have its checksum"));
        }
        if whole["format"] != FORMAT {
            return Err(unusable(&path)("a later release has written it; use that one"));
        }
        Head::deserialize(&whole["archive"]).map_err(|error| damaged(&path, error))
    }

    pub(super) fn save(&self) -> Result<(), CliError> {
        let (head, new) = (json!(self.head), self.path.join("head.new"));
        let whole =
            json!({ "format": FORMAT, "sha256": sha256(head.to_string().as_bytes()), "archive": head });
        for name in HEADS {
            write_whole(&new, format!("{whole}\n").as_bytes())?;
            fs::rename(&new, self.path.join(name)).map_err(unusable(&new))?;
        }
        sync_folder(&self.path)
    }

    /// The folder and the file of a segment.
    fn paths(&self, number: u64) -> [PathBuf; 2] {
        let folder = self.path.join(format!("{:06}", number / SEGMENTS_IN_A_FOLDER));
        [folder.clone(), folder.join(format!("{number:09}.lz4"))]
    }

    /// It also covers the name of the segment, so no other one passes for it.
    fn checksum(&self, number: u64, content: &[u8]) -> String {
        sha256(format!("{} {number} {}", self.head.id, sha256(content)).as_bytes())
    }

    /// `changes` are rows whose keys are cuts, and whose values are rows of a backup.
    pub(super) fn append(&mut self, changes: &[u8]) -> Result<(), CliError> {
        let (number, mut content) = (self.head.span.next_segment, Vec::new());
        rows::put(
            &mut content,
            json!(self.head.span.reach).to_string().as_bytes(),
            &lz4_flex::block::compress_prepend_size(changes),
        );
        content.extend(self.checksum(number, &content).bytes());

        let [folder, file] = self.paths(number);
        if !folder.exists() {
            fs::create_dir(&folder).map_err(unusable(&folder))?;
            sync_folder(&self.path)?;
        }
        write_whole(&file, &content)?;
        self.head.span.next_segment += 1;
        sync_folder(&folder)
    }

    /// Checks a segment. Returns how far the archive reached with it, and its compressed changes.
    pub(super) fn segment(&self, number: u64) -> Result<(Reach, Bytes), CliError> {
        let [_, path] = self.paths(number);
        let mut content = Bytes::from(read_whole(&path).map_err(|error| damaged(&self.path, error))?);
        let checksum = content.split_off(content.len().saturating_sub(CHECKSUM_BYTES));

        let row = (checksum == self.checksum(number, &content)).then(|| rows::take(&mut content)).flatten();
        let (reach, changes) = row.ok_or_else(|| damaged(&path, "it does not have its checksum"))?;
        Ok((serde_json::from_slice(&reach).map_err(|error| damaged(&path, error))?, changes))
    }

    /// The rows of a segment that have these cuts, and whether it has later ones. A row without a value is removed.
    pub(super) fn changes(
        &self,
        number: u64,
        cuts: &Range<u64>,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), CliError> {
        let (_, compressed) = self.segment(number)?;
        let read = || {
            let (bytes, block) = lz4_flex::block::uncompressed_size(&compressed)
                .ok()
                .filter(|it| it.0 <= MESSAGE_BYTES_MAX)?;
            let (mut rest, mut found, mut has_later) =
                (Bytes::from(lz4_flex::block::decompress(block, bytes).ok()?), Vec::new(), false);
            while !rest.is_empty() {
                let (cut, mut changes) = rows::take(&mut rest)?;
                let cut = u64::from_be_bytes(*cut.first_chunk()?);
                has_later |= cut >= cuts.end;
                while cuts.contains(&cut) && !changes.is_empty() {
                    found.push(rows::take(&mut changes)?);
                }
            }
            Some((found, has_later))
        };
        read().ok_or_else(|| damaged(&self.paths(number)[1], "its rows cannot be read"))
    }

    /// The state at a time, or the newest one. The segments that it needs are checked.
    pub(super) fn point(&self, at_ms: Option<u64>) -> Result<Point, CliError> {
        let within = |span: &Span| {
            let Some(at_ms) = at_ms else { return span.last() };
            let base =
                span.bases.iter().rfind(|base| (base.from_ms..=span.reach.until_ms).contains(&at_ms))?;
            Some(Point { base: base.clone(), at_ms, is_chosen: true, is_final: false, ..span.last()? })
        };
        let uncovered =
            || CliError::Failed(format!("that time cannot be restored: {}", self.head.describe()));
        let mut point = self.head.spans().rev().find_map(within).ok_or_else(uncovered)?;

        // Cuts follow the fastest clock of any node. The archive's own times keep the error within one step.
        let mut least = point.base.cut.max(at_ms.unwrap_or(point.cut));
        for number in point.base.segment..point.end_segment {
            let (reach, _) = self.segment(number)?;
            if reach.ended_ms <= point.at_ms {
                least = least.max(reach.cut);
            } else if at_ms.is_some_and(|at_ms| reach.until_ms >= at_ms) && reach.cut >= point.base.cut {
                (point.cut, point.end_segment) = (reach.cut, number + 1);
                break;
            }
        }
        Ok(Point { cut: point.cut.min(least), ..point })
    }

    /// The base of a point, or an earlier one if that is damaged. The oldest one is left to its reader to check.
    pub(super) fn intact_base(&self, directory: &Directory, point: &Point) -> Base {
        let bases = self.head.spans().filter(|span| span.number == point.span).flat_map(|span| &span.bases);
        let mut chosen = &point.base;
        for earlier in bases.rev().filter(|base| base.backup < point.base.backup) {
            match chosen
                .manifest(directory)
                .and_then(|it| directory.verify(&it, |_| true, &mut Progress::new()))
            {
                Ok(()) => break,
                Err(error) => {
                    super::warn(&format!("beginning with backup {} instead: {error}", earlier.backup))
                }
            }
            chosen = earlier;
        }
        chosen.clone()
    }

    /// Names the first damaged or missing file after each base.
    pub(super) fn damage(&self, directory: &Directory) -> Vec<String> {
        let mut found =
            Vec::from_iter(HEADS.iter().filter_map(|name| Some(self.read_head(name).err()?.to_string())));
        for span in self.head.spans() {
            let ends = span.bases.iter().skip(1).map(|base| base.segment).chain([span.next_segment]);
            for (base, end) in span.bases.iter().zip(ends) {
                found.extend(base.manifest(directory).err().map(|error| error.to_string()));

                let mut intact_ms = base.from_ms;
                let read = (base.segment..end).try_for_each(|number| {
                    self.segment(number).map(|(reach, _)| intact_ms = reach.until_ms.max(intact_ms))
                });
                found.extend(read.err().map(|error| {
                    format!("backup {} can only be continued until {}: {error}", base.backup, time(intact_ms))
                }));
            }
        }
        found
    }

    /// Removes the files that the head no longer names. No backup may be under way.
    pub(super) fn remove_unused(&self, directory: &Directory) -> Result<(), CliError> {
        let bases = Vec::from_iter(self.head.spans().flat_map(|span| &span.bases));
        let oldest = bases.first().map_or(self.head.span.next_segment, |base| base.segment);
        let unused =
            directory.numbers()?.into_iter().filter(|number| bases.iter().all(|base| base.backup != *number));

        let [folder, _] = self.paths(oldest);
        let below = |folder: &Path, end: u64| {
            let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
            paths.filter(move |path| {
                path.file_stem().and_then(|name| name.to_str()?.parse().ok()).is_some_and(|it: u64| it < end)
            })
        };
        for path in
            unused.map(|number| directory.of(number)).chain(below(&self.path, oldest / SEGMENTS_IN_A_FOLDER))
        {
            fs::remove_dir_all(&path).map_err(unusable(&path))?;
        }
        below(&folder, oldest).try_for_each(|path| fs::remove_file(&path).map_err(unusable(&path)))
    }
}

/// What `--number` or `--at` chooses. Without them it is the newest state.
pub(super) struct Chosen {
    pub(super) directory: Directory,
    pub(super) manifest: Manifest,
    /// With the changes since that backup.
    pub(super) later: Option<(Archive, Point)>,
}

pub(super) fn lacks_archive(path: &Path) -> CliError {
    unusable(path)("it has no archive; 'backup DIR --follow' writes one")
}

impl Chosen {
    pub(super) fn of(path: &Path, number: Option<u32>, at_ms: Option<u64>) -> Result<Self, CliError> {
        let directory = Directory::open(path)?;
        match if number.is_some() { None } else { Archive::open(path)? } {
            None if at_ms.is_some() => Err(lacks_archive(path)),
            None => Ok(Self { manifest: directory.finished(number)?, directory, later: None }),
            Some(archive) => {
                let mut point = archive.point(at_ms)?;
                point.base = archive.intact_base(&directory, &point);
                Ok(Self {
                    manifest: point.base.manifest(&directory)?,
                    directory,
                    later: Some((archive, point)),
                })
            }
        }
    }

    /// For the modules that merge.
    pub(super) fn warn_of_earlier(&self, modules: &[&str]) {
        if self.later.is_some() && !modules.is_empty() {
            let Manifest { number, begun, .. } = &self.manifest;
            super::warn(&format!(
                "the archive has {} only as of backup {number} of {begun}",
                modules.join(", ")
            ));
        }
    }
}
