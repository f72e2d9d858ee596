//! Empty files beside the indexes of a source. They are to inodes what the ballast is to bytes: if another program uses
//! up the inodes, the indexes can still commit the writes that the node had accepted until then.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A commit creates about a dozen files. Releasing these must not make the node take writes again.
const COUNT: usize = 48;

pub(super) struct SpareInodes {
    /// `None` for indexes in memory.
    directory: Option<PathBuf>,
    are_held: bool,
}

impl SpareInodes {
    pub(super) fn beside(indexes: Option<&Path>) -> Self {
        Self { directory: indexes.map(|indexes| indexes.with_extension("spare")), are_held: false }
    }

    /// Creates the files unless they exist. If that fails, the next call tries it again.
    pub(super) fn hold(&mut self) {
        if let Some(directory) = self.directory.as_ref().filter(|_| !self.are_held) {
            let create = |number: usize| File::create(directory.join(number.to_string())).map(drop);
            self.are_held =
                fs::create_dir_all(directory).and_then(|()| (0..COUNT).try_for_each(create)).is_ok();
        }
    }

    pub(super) fn release(&mut self) {
        self.are_held = false;
        self.directory.iter().for_each(|directory| _ = fs::remove_dir_all(directory));
    }
}
