//! The items of the modules that merge, as a backup or an archive has them at the chosen time.
//!
//! An archive has a copy of an item for each second in which it changed. They are sorted in temporary files, so that
//! all readers get the copies of a key together. A deletion then arrives with the value that it deletes, and a timer
//! with the record that it has run.

use super::archive::{Chosen, Segment};
use super::extract::{Extract, Reader};
use super::files::{Copies, Directory, Layers, Manifest};
use bytes::{Buf, Bytes};
use ringwork_cluster::backup::rows;
use ringwork_replication::archive::AGREED;
use ringwork_server::command::client::{CliError, printable};
use ringwork_server::command::progress::Progress;

/// A key has many copies only if its replicas have not been equal for a long time. A restore takes them in parts.
const PART_BYTES: usize = 64 << 20;
const COPIES_BYTES_MAX: usize = 1 << 30;

/// The place of the copy that all replicas had. Each later one replaces it, and it sorts before the others of its key.
const SLOT_OF_AGREED: u64 = 0;
const SLOT_BYTES: usize = size_of::<u64>();
const END_OF_KEY: [u8; 2] = [0, 0];

/// Bytes that sort as the module and the key do, whatever follows [`END_OF_KEY`].
fn sortable(module: &str, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(module.len() + key.len() + 24);
    bytes.extend(module.bytes().chain([0]));
    for &byte in key {
        bytes.push(byte);
        bytes.extend((byte == 0).then_some(1));
    }
    bytes
}

/// Reverses [`sortable`], without the module.
fn key_in(escaped: &[u8]) -> Bytes {
    let mut follows_zero = false;
    escaped.iter().copied().filter(|byte| !std::mem::replace(&mut follows_zero, *byte == 0)).collect()
}

/// The backups that a state needs, and the later changes of some parts of its modules.
pub(super) struct Saved<'a> {
    directory: &'a Directory,
    chain: Vec<Manifest>,
    changes: Option<Extract>,
    /// The copies up to this number were read before the backup had ended.
    last_during_backup: u64,
}

impl<'a> Saved<'a> {
    /// Checks the files of these modules, and reads the changes of their keys with these prefixes.
    pub(super) fn of(
        chosen: &'a Chosen,
        parts: &[(&str, &[u8])],
        progress: &mut Progress,
    ) -> Result<Self, CliError> {
        let directory = &chosen.directory;
        let chain = directory.chain(chosen.manifest.number)?;
        let is_needed = |module: &str| parts.iter().any(|(needed, _)| *needed == module);
        chain.iter().try_for_each(|one| directory.verify(one, is_needed, progress))?;

        let has_changes = |(module, _): &(&str, _)| super::snapshots::SnapshotModule::of(module).is_none();
        let Some((archive, point)) = chosen.later.as_ref().filter(|_| parts.iter().any(has_changes)) else {
            return Ok(Self { directory, chain, changes: None, last_during_backup: 0 });
        };

        let mut changes = Extract::empty()?;
        let mut copies = 0;
        let mut last_during_backup = 0;
        for segment in archive.segments(point.base.segment..point.items_end_segment) {
            let segment = segment?;
            add_segment(&mut changes, &segment, parts, &mut copies)?;
            if point.base.link.as_ref().is_none_or(|link| segment.number < link.next_segment) {
                last_during_backup = copies;
            }
            progress.show(|| format!("reading the archive: {copies} changes so far"));
        }
        changes.flush()?;
        Ok(Self { directory, chain, changes: Some(changes), last_during_backup })
    }

    /// The items of a module from a key on.
    pub(super) fn items(&self, module: &str, from: &[u8]) -> Result<SavedItems, CliError> {
        let mut base = self.directory.items(&self.chain, module, from)?;
        let changes =
            self.changes.as_ref().map(|changes| changes.read(&sortable(module, from))).transpose()?;

        let mut items = SavedItems {
            next_of_base: base.next()?,
            base,
            changes,
            module: sortable(module, &[]),
            next_change: None,
            agreed: None,
            last_during_backup: self.last_during_backup,
        };
        items.read_change()?;
        Ok(items)
    }

    pub(super) fn has_items(&self, module: &str, prefix: &[u8]) -> Result<bool, CliError> {
        Ok(self.items(module, prefix)?.next_part()?.is_some_and(|(key, _)| key.starts_with(prefix)))
    }
}

/// `copies` numbers them in the order of the archive.
fn add_segment(
    changes: &mut Extract,
    segment: &Segment,
    parts: &[(&str, &[u8])],
    copies: &mut u64,
) -> Result<(), CliError> {
    let unreadable = || segment.unreadable("items");
    let mut modules = segment.items()?;
    while !modules.is_empty() {
        let (name, mut items) = rows::take(&mut modules).ok_or_else(unreadable)?;
        let parts = Vec::from_iter(parts.iter().filter(|(module, _)| name == *module));

        while !parts.is_empty() && !items.is_empty() {
            let (key, mut item) = rows::take(&mut items).ok_or_else(unreadable)?;
            let is_agreed = item.try_get_u8().map_err(|_| unreadable())? == AGREED;
            let Some((module, _)) = parts.iter().find(|(_, prefix)| key.starts_with(prefix)) else {
                continue;
            };

            *copies += 1;
            let mut place = sortable(module, &key);
            place.extend(END_OF_KEY);
            place.extend(if is_agreed { SLOT_OF_AGREED } else { *copies }.to_be_bytes());
            changes.put(&place, &[&copies.to_be_bytes(), &item[..]].concat())?;
        }
    }
    Ok(())
}

/// The items of one module, in the order of their keys.
pub(super) struct SavedItems {
    base: Layers,
    next_of_base: Option<Copies>,
    changes: Option<Reader>,
    /// How the places of its changes begin.
    module: Vec<u8>,
    next_change: Option<(Bytes, Bytes)>,
    /// The key and the number of the last copy that all replicas had.
    agreed: Option<(Bytes, u64)>,
    last_during_backup: u64,
}

impl SavedItems {
    /// Moves on to the next copy that no later one includes.
    fn read_change(&mut self) -> Result<(), CliError> {
        self.next_change = None;
        let Some(changes) = &mut self.changes else { return Ok(()) };

        while let Some((place, mut item)) = changes.next_row_if(|place| place.starts_with(&self.module))? {
            let (escaped, slot) =
                place[self.module.len()..].split_at(place.len() - self.module.len() - SLOT_BYTES);
            let key = key_in(&escaped[..escaped.len() - END_OF_KEY.len()]);
            let number = item.get_u64();

            if slot == SLOT_OF_AGREED.to_be_bytes() {
                self.agreed = Some((key.clone(), number));
            }
            if self.agreed.as_ref().is_none_or(|(its_key, agreed)| *its_key != key || *agreed <= number) {
                self.next_change = Some((key, item));
                break;
            }
        }
        Ok(())
    }

    fn next_key(&self) -> Option<&Bytes> {
        let of_base = self.next_of_base.as_ref().map(|(key, _)| key);
        of_base.into_iter().chain(self.next_change.as_ref().map(|(key, _)| key)).min()
    }

    /// The next copies of one key, the oldest first. If they are very many, the next call has the same key.
    pub(super) fn next_part(&mut self) -> Result<Option<Copies>, CliError> {
        let Some(key) = self.next_key().cloned() else { return Ok(None) };

        let mut copies = Vec::new();
        if let Some((_, of_base)) = self.next_of_base.take_if(|(next, _)| *next == key) {
            // A later state replaces the backup's. A merge would be wrong if the key has been deleted in between, and
            // the replicas have forgotten that.
            let is_replaced =
                |(its_key, number): &(Bytes, u64)| *its_key == key && *number > self.last_during_backup;
            if !self.agreed.as_ref().is_some_and(is_replaced) {
                copies = of_base;
            }
            self.next_of_base = self.base.next()?;
        }

        let mut bytes = 0;
        while let Some((_, copy)) = self.next_change.take_if(|(next, _)| *next == key && bytes < PART_BYTES) {
            bytes += copy.len();
            copies.push(copy);
            self.read_change()?;
        }

        copies.dedup();
        Ok(Some((key, copies)))
    }

    /// All copies of the next key.
    pub(super) fn next(&mut self) -> Result<Option<Copies>, CliError> {
        let Some((key, mut copies)) = self.next_part()? else { return Ok(None) };

        while self.next_key() == Some(&key) {
            if copies.iter().map(Bytes::len).sum::<usize>() > COPIES_BYTES_MAX {
                return Err(CliError::Failed(format!(
                    "the key {} has more than 1 GiB of versions since the full backup; choose that with --number",
                    printable(&String::from_utf8_lossy(&key))
                )));
            }
            copies.extend(self.next_part()?.into_iter().flat_map(|(_, further)| further));
        }

        copies.sort();
        copies.dedup();
        Ok(Some((key, copies)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn places_sort_as_their_keys(keys in proptest::array::uniform2(proptest::collection::vec(0..3u8, 0..4))) {
            let [one, other] = keys.each_ref().map(|key| [&sortable("kv", key), &END_OF_KEY[..]].concat());
            prop_assert_eq!(key_in(&sortable("", &keys[0])[1..]), &keys[0]);
            prop_assert_eq!(one.cmp(&other), keys[0].cmp(&keys[1]));
            prop_assert!(one == other || !other.starts_with(&one));
        }
    }
}
