//! Finds the entries of some members in the stored parts of a large value. Entries are in the order of their paths, and
//! those of one path are in one slice. So a binary search over the slices finds them.

use super::{take_entry, take_head, take_slice};
use crate::Blob;
use crate::kv::KvError;
use crate::parts::StoredPart;
use ringwork_core::ids::Dot;
use std::collections::BTreeSet;

/// Cuts a part into its head and slices, of which only the last has less than `bytes_min`. `None` if it is damaged.
pub(crate) fn cut_part(part: &[u8], bytes_min: usize) -> Option<Vec<&[u8]>> {
    let mut rest = part;
    let context = take_head(&mut rest)?;
    let mut start = part.len() - rest.len();
    let mut pieces = vec![&part[..start]];

    let mut path_before: &[u8] = &[];
    while !rest.is_empty() {
        let offset = part.len() - rest.len();
        let path = take_entry(&mut rest, &context)?.path;
        debug_assert!(path_before <= path, "a lookup would miss this entry");
        if offset - start >= bytes_min && path != path_before {
            pieces.push(&part[start..offset]);
            start = offset;
        }
        path_before = path;
    }
    pieces.push(&part[start..]);
    Some(pieces)
}

/// The parts that have entries with these paths, each with only those.
pub(in crate::datatype) fn find(parts: &[StoredPart<'_>], paths: &[Blob]) -> Result<Vec<Vec<u8>>, KvError> {
    let mut paths: Vec<&[u8]> = paths.iter().map(|path| &**path).collect();
    paths.sort_unstable();

    let mut found = Vec::new();
    for part in parts {
        let mut unsliced = &*part.head;
        let context = take_head(&mut unsliced).ok_or_else(damaged)?;
        let mut entries = Vec::new();
        copy_entries(unsliced, &context, &paths, &mut entries)?;

        let slices = paths.iter().map(|path| slice_of(part, path)).collect::<Result<BTreeSet<_>, _>>()?;
        for number in slices.into_iter().flatten() {
            copy_entries(&part.slice(number)?, &context, &paths, &mut entries)?;
        }
        if !entries.is_empty() {
            found.push([&part.head[..part.head.len() - unsliced.len()], &entries].concat());
        }
    }
    Ok(found)
}

/// The last slice that does not begin after the path.
fn slice_of(part: &StoredPart<'_>, path: &[u8]) -> Result<Option<u8>, KvError> {
    let (mut low, mut high) = (0, part.slices);
    while low < high {
        let middle = u8::midpoint(low, high);
        if take_slice(&mut &*part.slice(middle)?).ok_or_else(damaged)? <= path {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low.checked_sub(1))
}

/// Appends the bytes of the entries that have one of the sorted paths.
fn copy_entries(
    mut bytes: &[u8],
    context: &[Dot],
    mut paths: &[&[u8]],
    out: &mut Vec<u8>,
) -> Result<(), KvError> {
    while !bytes.is_empty() && !paths.is_empty() {
        let from = bytes;
        let entry = take_entry(&mut bytes, context).ok_or_else(damaged)?;
        paths = &paths[paths.partition_point(|path| *path < entry.path)..];
        if paths.first() == Some(&entry.path) {
            out.extend(&from[..from.len() - bytes.len()]);
        }
    }
    Ok(())
}

fn damaged() -> KvError {
    KvError::Unreadable("a part of the stored value is damaged".to_owned())
}
