//! The chain of segments. All readers go through [`Segments`], which checks that each is of the head's history.

use super::super::files::sha256;
use super::super::storage::{Place, is_unavailable};
use super::{Archive, Known, Link, Reach, damaged};
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use ringwork_server::command::client::CliError;
use ringwork_server::operate::backup::protocol::encode;
use ringwork_server::operate::backup::routes::Entry;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;

pub(super) const SEGMENTS_IN_A_FOLDER: u64 = 1000;
const CHECKSUM_BYTES: usize = 64;
/// The keys of the optional further rows, which earlier releases skip.
const METADATA: &[u8] = b"metadata";
const ITEMS: &[u8] = b"items";

/// A bucket is asked for about so much at once, so that a day of segments does not wait for each round trip.
const READ_AHEAD_BYTES: usize = 8 * 1024 * 1024;
const READ_AHEAD_MAX: usize = 32;

/// Release 0.2.0 has written only `reach`.
#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(flatten)]
    reach: Reach,
    writer: Option<String>,
    previous: Option<Link>,
    metadata_segment: Option<u64>,
    #[serde(default)]
    known_before: Known,
    uncut_ms: Option<u64>,
}

/// What a step adds to an archive.
#[derive(Default)]
pub(crate) struct Contribution {
    /// Rows whose keys are cuts, and whose values are rows of a backup.
    pub(crate) changes: Bytes,
    /// For each module that merges, a row with the rows of its items.
    pub(crate) items: Bytes,
    /// All users, settings and definitions, if any has changed.
    pub(crate) metadata: Option<Vec<Entry>>,
    /// See [`Segment::known_before`].
    pub(crate) known_before: Known,
    /// See [`Segment::uncut_ms`].
    pub(crate) uncut_ms: Option<u64>,
}

pub(crate) struct Segment {
    pub(crate) number: u64,
    /// How far the archive reached with it.
    pub(crate) reach: Reach,
    pub(crate) link: Link,
    /// The last segment up to this one that has the metadata.
    pub(crate) metadata_segment: Option<u64>,
    /// What the archive had without this segment. Steps without changes have none, so only the next one can say that.
    pub(crate) known_before: Known,
    /// The end of its step, if that has completed no cut. Its items and metadata are then later than `reach`.
    pub(crate) uncut_ms: Option<u64>,
    previous: Option<Link>,
    compressed: Bytes,
    further_rows: Bytes,
}

/// The rows of a segment that have some cuts. A row without a value is removed.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    /// Whether the segment also has rows of later cuts.
    pub(crate) has_later: bool,
}

fn decompress(compressed: &[u8]) -> Option<Bytes> {
    let sized = lz4_flex::block::uncompressed_size(compressed).ok();
    let (plain_bytes, block) = sized.filter(|(plain_bytes, _)| *plain_bytes <= MESSAGE_BYTES_MAX)?;
    lz4_flex::block::decompress(block, plain_bytes).ok().map(Bytes::from)
}

impl Segment {
    pub(crate) fn unreadable(&self, part: &str) -> CliError {
        CliError::Failed(format!("the {part} of segment {} cannot be read", self.number))
    }

    fn further_row(&self, wanted: &[u8]) -> Option<Bytes> {
        let mut rest = self.further_rows.clone();
        std::iter::from_fn(|| rows::take(&mut rest)).find_map(|(key, value)| (key == wanted).then_some(value))
    }

    /// All users, settings and definitions of the cluster, for a segment that has them.
    pub(crate) fn metadata(&self) -> Result<Vec<Entry>, CliError> {
        let text = self.further_row(METADATA).as_deref().and_then(decompress);
        text.and_then(|text| serde_json::from_slice(&text).ok()).ok_or_else(|| self.unreadable("metadata"))
    }

    /// See [`Contribution::items`].
    pub(crate) fn items(&self) -> Result<Bytes, CliError> {
        let items = self.further_row(ITEMS).map_or(Some(Bytes::new()), |compressed| decompress(&compressed));
        items.ok_or_else(|| self.unreadable("items"))
    }

    pub(crate) fn changes(&self, cuts: &Range<u64>) -> Result<Changes, CliError> {
        self.decode(cuts).ok_or_else(|| self.unreadable("rows"))
    }

    fn decode(&self, cuts: &Range<u64>) -> Option<Changes> {
        let mut rest = decompress(&self.compressed)?;

        let mut found = Changes::default();
        while !rest.is_empty() {
            let (cut, mut changes) = rows::take(&mut rest)?;
            let cut = u64::from_be_bytes(*cut.first_chunk()?);
            found.has_later |= cut >= cuts.end;
            while cuts.contains(&cut) && !changes.is_empty() {
                found.rows.push(rows::take(&mut changes)?);
            }
        }
        Some(found)
    }

    fn contradicts(&self, known: &Link) -> bool {
        self.previous
            .iter()
            .chain([&self.link])
            .any(|own| own.next_segment == known.next_segment && own != known)
    }
}

/// Reads segments in their order.
pub(crate) struct Segments<'a> {
    archive: &'a Archive,
    numbers: Range<u64>,
    ahead: VecDeque<Result<Bytes, CliError>>,
    read_at_once: usize,
    last_link: Option<Link>,
}

impl Iterator for Segments<'_> {
    type Item = Result<Segment, CliError>;

    fn next(&mut self) -> Option<Self::Item> {
        let archive = self.archive;
        if self.ahead.is_empty() {
            let files = self.numbers.clone().take(self.read_at_once).map(|number| archive.file_of(number));
            self.ahead = archive.folder.read_each(&Vec::from_iter(files)).into();

            if archive.folder.is_in_bucket() {
                let largest_bytes = self.ahead.iter().flatten().map(Bytes::len).fold(1, usize::max);
                self.read_at_once = (READ_AHEAD_BYTES / largest_bytes).clamp(1, READ_AHEAD_MAX);
            }
        }

        let number = self.numbers.next()?;
        let content = self
            .ahead
            .pop_front()?
            .map_err(|error| if is_unavailable(&error) { error } else { damaged(&archive.folder, error) });
        let segment = content.and_then(|content| archive.check(number, content, self.last_link.as_ref()));
        Some(segment.inspect(|segment| self.last_link = Some(segment.link.clone())))
    }
}

impl Archive {
    pub(super) fn folder_of(&self, segment: u64) -> Place {
        self.folder.join(format!("{:06}", segment / SEGMENTS_IN_A_FOLDER))
    }

    pub(super) fn name_of(&self, segment: u64) -> String {
        match self.head.writer_of(segment).filter(|writer| writer.is_in_file_names) {
            Some(writer) => format!("{segment:09}-{}.lz4", writer.name.replace('/', "")),
            None => format!("{segment:09}.lz4"),
        }
    }

    fn file_of(&self, segment: u64) -> Place {
        self.folder_of(segment).join(self.name_of(segment))
    }

    /// The checksum also covers the number of the segment, so no other one passes for it.
    fn link_of(&self, number: u64, content: &[u8]) -> Link {
        let checksum = sha256(format!("{} {number} {}", self.head.id, sha256(content)).as_bytes());
        Link { next_segment: number + 1, checksum }
    }

    pub(crate) fn append(&mut self, contribution: &Contribution) -> Result<(), CliError> {
        let Contribution { changes, items, metadata, known_before, uncut_ms } = contribution;
        let number = self.head.span.next_segment;
        let writer = self.head.writer_of(number).map(|writer| writer.name.clone());
        let metadata_segment = metadata.as_ref().map(|_| number).or(self.head.metadata_segment);
        let header = Header {
            reach: self.head.span.reach,
            writer,
            previous: self.head.last_link.clone(),
            metadata_segment,
            known_before: *known_before,
            uncut_ms: *uncut_ms,
        };

        let mut content = Vec::new();
        rows::put(&mut content, &encode(&header), &lz4_flex::block::compress_prepend_size(changes));
        if let Some(metadata) = metadata {
            rows::put(&mut content, METADATA, &lz4_flex::block::compress_prepend_size(&encode(metadata)));
        }
        if !items.is_empty() {
            rows::put(&mut content, ITEMS, &lz4_flex::block::compress_prepend_size(items));
        }

        let link = self.link_of(number, &content);
        content.extend(link.checksum.bytes());
        self.file_of(number).write(content)?;

        self.head.span.next_segment += 1;
        self.head.last_link = Some(link);
        self.head.metadata_segment = metadata_segment;
        Ok(())
    }

    pub(crate) fn segments(&self, numbers: Range<u64>) -> Segments<'_> {
        let read_at_once = if self.folder.is_in_bucket() { 2 } else { 1 };
        Segments { archive: self, numbers, ahead: VecDeque::new(), read_at_once, last_link: None }
    }

    pub(crate) fn segment(&self, number: u64) -> Result<Segment, CliError> {
        Vec::from_iter(self.segments(number..number + 1)).remove(0)
    }

    fn check(&self, number: u64, mut content: Bytes, before: Option<&Link>) -> Result<Segment, CliError> {
        let checksum = content.split_off(content.len().saturating_sub(CHECKSUM_BYTES));
        let link = self.link_of(number, &content);
        let row = (checksum == link.checksum).then(|| rows::take(&mut content)).flatten();
        let (header, compressed) =
            row.ok_or_else(|| damaged(&self.file_of(number), "it does not have its checksum"))?;

        let Header { reach, writer, previous, metadata_segment, known_before, uncut_ms } =
            serde_json::from_slice(&header).map_err(|error| damaged(&self.file_of(number), error))?;
        let segment = Segment {
            number,
            reach,
            link,
            metadata_segment,
            known_before,
            uncut_ms,
            previous,
            compressed,
            further_rows: content,
        };

        let is_of_other_writer =
            self.head.writer_of(number).is_some_and(|own| Some(&own.name) != writer.as_ref());
        let mut known =
            self.head.bases().flat_map(|base| &base.link).chain(&self.head.last_link).chain(before);
        if is_of_other_writer || known.any(|link| segment.contradicts(link)) {
            return Err(damaged(
                &self.file_of(number),
                "it is from another copy of this archive, with another history",
            ));
        }
        Ok(segment)
    }

    /// Whether this archive goes on from the history that a reader has seen.
    pub(crate) fn continues(&self, seen: &Link) -> Result<bool, CliError> {
        match &self.head.last_link {
            _ if seen.next_segment > self.head.span.next_segment => Ok(false),
            Some(last) if last.next_segment == seen.next_segment => Ok(last == seen),
            _ if seen.next_segment == self.head.span.next_segment => Ok(true),
            _ => Ok(!self.segment(seen.next_segment)?.contradicts(seen)),
        }
    }
}
