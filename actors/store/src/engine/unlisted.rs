//! Files in the directory of a tree that its list does not name. The engine refuses to open a tree with a file such
//! as `.keep` among its tables. And it deletes unlisted tables, although it may be the list that is wrong. So these
//! files are hidden while it opens the tree.

use super::journal::number_in;
use super::kept::entries;
use super::verify::Layout;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

/// The directories of a tree that the engine reads, each with the hiding place of its unlisted files.
const PLACES: [(&str, &str); 2] = [("tables", "unlisted-tables"), ("", "unlisted-lists")];

/// Moves the unlisted files out of the engine's sight.
pub(super) fn hide(tree: &Path, layout: &Layout) -> io::Result<()> {
    let tables = layout.tables().map(|(number, _)| tree.join(format!("tables/{number}")));
    let listed = BTreeSet::from_iter(tables.chain([tree.join(format!("v{}", layout.version))]));

    for (place, hiding_place) in PLACES {
        for entry in entries(&tree.join(place)).filter(|entry| !listed.contains(&entry.path())) {
            let name = entry.file_name();
            if place.is_empty() && !name.as_encoded_bytes().starts_with(b"v") && name != "blobs" {
                continue;
            }
            fs::create_dir_all(tree.join(hiding_place))?;
            fs::rename(entry.path(), tree.join(hiding_place).join(name))?;
        }
    }
    Ok(())
}

/// Puts them back, for a start that has not decided yet whether the list is right.
pub(super) fn restore(tree: &Path) -> io::Result<()> {
    for (place, hiding_place) in PLACES {
        for entry in entries(&tree.join(hiding_place)) {
            // A directory with the name of a future table would make that flush fail.
            let is_in_the_way = is_of_engine(&entry.file_name()) && entry.path().is_dir();
            let home = tree.join(place).join(entry.file_name());
            if !is_in_the_way && !home.exists() && tree.join(place).is_dir() {
                fs::rename(entry.path(), home)?;
            }
        }
        // It stays if it is not empty.
        let _ = fs::remove_dir(tree.join(hiding_place));
    }
    Ok(())
}

/// Removes what interrupted flushes and merges have left, once the list is trusted. Files of other programs stay.
pub(super) fn remove_leftovers(tree: &Path) -> io::Result<()> {
    let Some(layout) = Layout::of_damaged(tree) else { return Ok(()) };
    hide(tree, &layout)?;

    for entry in PLACES.iter().flat_map(|(_, hiding_place)| entries(&tree.join(hiding_place))) {
        if is_of_engine(&entry.file_name()) && entry.path().is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    restore(tree)
}

/// Whether the engine gives such names to its tables or lists.
fn is_of_engine(name: &OsStr) -> bool {
    name.to_str().and_then(|name| number_in(name.strip_prefix('v').unwrap_or(name))).is_some()
}
