//! Finds the rows of a damaged tree that are still right. A table is read from both ends up to its damage. Between
//! these, it may have replaced or removed any row of an older table, so those are left out, too. A table that has lost
//! its index is read block by block.

use super::catalog::DiskTree;
use super::verify::{Layout, Source, TableFile, has_end};
use lsm_tree::coding::Decode;
use lsm_tree::table::Scanner;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, Cache, Checksum, CompressionType, InternalValue, SeqNo, Table, UserKey};
use std::fs::File;
use std::io::BufReader;
use std::iter::Peekable;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

/// Each table that is opened alone gets a cache, because tables in the wrong place can have equal ids.
const CACHE_BYTES: u64 = 1024 * 1024;

type Pieces = Box<dyn Iterator<Item = Piece>>;
/// The pieces of one table. `None` stands for a part of which not even the keys are known.
type TablePieces = Box<dyn Iterator<Item = Option<Piece>>>;

enum Piece {
    Row(InternalValue),
    /// The keys from the previous piece, or from the first of these, through the second are unknown.
    Hole(UserKey, UserKey),
}

impl Piece {
    fn key(&self) -> &UserKey {
        match self {
            Self::Row(row) => &row.key.user_key,
            Self::Hole(first, _) => first,
        }
    }
}

/// `Err` for damage, on some kinds of which the engine panics.
fn read(next: impl FnOnce() -> Option<lsm_tree::Result<InternalValue>>) -> Result<Option<InternalValue>, ()> {
    catch_unwind(AssertUnwindSafe(next)).map_err(drop)?.transpose().map_err(drop)
}

/// Whether no read meets damage. If the file has a wrong checksum all the same, it has the content of another table.
pub(super) fn is_readable(table: &Table) -> bool {
    let is_found = |row: lsm_tree::Result<InternalValue>| {
        row.and_then(|row| table.get(&row.key.user_key, SeqNo::MAX, Filter::get_hash(&row.key.user_key)))
            .is_ok()
    };
    catch_unwind(AssertUnwindSafe(|| table.iter().all(is_found))).unwrap_or(false)
}

fn pieces(table: Table) -> impl Iterator<Item = Piece> {
    let mut forward = Some(table.iter());
    let mut last_key = None;
    let mut rest = Vec::new();

    std::iter::from_fn(move || {
        let Some(rows) = &mut forward else { return rest.pop().map(Piece::Row) };
        if let Ok(row) = read(|| rows.next()) {
            last_key = Some(row.as_ref()?.key.user_key.clone());
            return row.map(Piece::Row);
        }

        forward = None;
        let mut backward = table.iter();
        let is_unread = |row: &InternalValue| last_key.as_ref().is_none_or(|last| row.key.user_key > *last);
        rest.extend(std::iter::from_fn(|| read(|| backward.next_back()).ok()?).take_while(is_unread));

        // The first row behind the damage may be an older version of a key within it.
        let range = &table.metadata.key_range;
        let through = rest.last().map_or(range.max(), |row| &row.key.user_key).clone();
        rest.retain(|row| row.key.user_key != through);
        Some(Piece::Hole(last_key.take().unwrap_or_else(|| range.min().clone()), through))
    })
}

/// Opens a table without its tree.
fn open(path: &Path, checksum: Checksum) -> Option<Table> {
    let cache = Arc::new(Cache::with_capacity_bytes(CACHE_BYTES));
    let recover = || Table::recover(path.to_owned(), checksum, 0, 0, cache, None, false, false).ok();
    has_end(path).ok()?.then(|| catch_unwind(AssertUnwindSafe(recover)).ok()?)?
}

fn is_misplaced(table: &Table) -> bool {
    TableFile::of(table).check(Source::Cache, &mut |_| true).is_err() && is_readable(table)
}

/// Reads the blocks of rows with which a file begins. Each has a checksum of its own.
fn leading_blocks(path: &Path) -> TablePieces {
    let Ok(mut file) = File::open(path).map(BufReader::new) else { return Box::new([None].into_iter()) };

    let mut blocks = 0;
    let mut compression = CompressionType::None;
    let has_all_rows = loop {
        let Ok(header) = Header::decode_from(&mut file) else { break false };
        if header.block_type != BlockType::Data {
            break blocks > 0;
        }
        if header.data_length != header.uncompressed_length {
            compression = CompressionType::Lz4;
        }
        blocks += 1;
        if file.seek_relative(header.data_length.into()).is_err() {
            break false;
        }
    };

    let Ok(Ok(scanner)) = catch_unwind(|| Scanner::new(path, blocks, compression, 0)) else {
        return Box::new([None].into_iter());
    };
    let mut unread = Some(scanner);
    Box::new(std::iter::from_fn(move || {
        let scanner = unread.as_mut()?;
        match read(|| scanner.next()) {
            Ok(Some(row)) => Some(Some(Piece::Row(row))),
            end => {
                unread = None;
                (end.is_err() || !has_all_rows).then_some(None)
            }
        }
    }))
}

/// `checksum` is the one that the tree's list has for the file.
fn pieces_of_file(path: &Path, checksum: Option<u128>) -> TablePieces {
    match open(path, Checksum::from_raw(checksum.unwrap_or_default())) {
        Some(table) if checksum.is_some() && is_misplaced(&table) => Box::new([None].into_iter()),
        Some(table) => Box::new(pieces(table).map(Some)),
        None => leading_blocks(path),
    }
}

/// An open table may still read a file that was removed or replaced under it.
fn pieces_of_open_table(table: Table) -> TablePieces {
    let on_disk = open(&table.path, table.checksum());
    let same_file = on_disk.filter(|found| found.metadata.created_at == table.metadata.created_at);
    match same_file.as_ref().is_some_and(is_misplaced) {
        true => Box::new([None].into_iter()),
        false => Box::new(pieces(table).map(Some)),
    }
}

/// Tables whose keys do not overlap.
struct Run {
    pieces: Peekable<Pieces>,
    unknown_through: Option<UserKey>,
}

impl Run {
    fn of(pieces: impl Iterator<Item = Option<Piece>> + 'static) -> Self {
        // An unknown part lies between its neighbours: the next row ends this hole.
        let mut last_key = UserKey::from(&[][..]);
        let beyond_all_keys = || UserKey::from(vec![u8::MAX; usize::from(u16::MAX)]);
        let pieces: Pieces = Box::new(pieces.map(move |piece| {
            let piece = piece.unwrap_or_else(|| Piece::Hole(last_key.clone(), beyond_all_keys()));
            last_key = piece.key().clone();
            piece
        }));
        Self { pieces: pieces.peekable(), unknown_through: None }
    }

    /// Passes a key. Returns `None` if the run has nothing about it, and `Some(None)` if that is unknown.
    fn pass(&mut self, key: &UserKey) -> Option<Option<InternalValue>> {
        let mut newest = None;
        while let Some(piece) = self.pieces.next_if(|piece| piece.key() == key) {
            match piece {
                Piece::Row(row) => {
                    newest.get_or_insert(row);
                    self.unknown_through = None;
                }
                Piece::Hole(_, through) => self.unknown_through = Some(through),
            }
        }
        let is_unknown = self.unknown_through.as_ref().is_some_and(|through| key <= through);
        (newest.is_some() || is_unknown).then_some(newest)
    }
}

/// The rows whose latest value can be read, in the order of their keys.
pub(super) fn readable_rows(tree: &DiskTree) -> impl Iterator<Item = InternalValue> + use<> {
    let version = tree.tree.current_version();
    let newest_first = version.iter_levels().flat_map(|level| level.iter());
    let tables = newest_first.map(|run| Vec::from_iter(run.iter().cloned()));
    let runs = tables.map(|tables| Run::of(tables.into_iter().flat_map(pieces_of_open_table)));
    merge(runs.collect(), Option::or)
}

/// The same for a tree that the engine cannot open.
pub(super) fn readable_rows_in(folder: &Path, layout: Layout) -> impl Iterator<Item = InternalValue> + use<> {
    let runs = layout.runs.into_iter().map(|run| {
        let tables = folder.join("tables");
        let read = move |(number, checksum): (u64, _)| {
            pieces_of_file(&tables.join(number.to_string()), Some(checksum))
        };
        Run::of(run.into_iter().flat_map(read))
    });
    merge(runs.collect(), Option::or)
}

/// The newest value of each key in any file of a tree. A part that cannot be read may have had a newer one.
pub(super) fn all_rows_in(folder: &Path) -> impl Iterator<Item = InternalValue> + use<> {
    let layout = Layout::of_damaged(folder);
    let files = super::kept::entries(&folder.join("tables")).map(|entry| entry.path());
    let runs = files.filter(|path| path.is_file()).map(|path| {
        let listed =
            layout.iter().flat_map(Layout::tables).find(|(number, _)| path.ends_with(number.to_string()));
        Run::of(pieces_of_file(&path, listed.map(|(_, checksum)| checksum)))
    });

    merge(runs.collect(), |one, other| {
        Some(one.into_iter().chain(other).flatten().max_by_key(|row| row.key.seqno))
    })
}

/// The result of [`Run::pass`].
type Finding = Option<Option<InternalValue>>;

/// `choose` decides between what the earlier runs and the next one have about a key.
fn merge(mut runs: Vec<Run>, choose: fn(Finding, Finding) -> Finding) -> impl Iterator<Item = InternalValue> {
    let keys = std::iter::from_fn(move || {
        let key = runs.iter_mut().filter_map(|run| run.pieces.peek().map(Piece::key)).min()?.clone();
        Some(runs.iter_mut().map(|run| run.pass(&key)).fold(None, choose))
    });
    keys.flatten().flatten().filter(|row| !row.is_tombstone())
}
