//! The folder `archive/control`: an operator's request for a full backup, and the writers of an archive in a bucket.
//!
//! A bucket has no locks, and some servers ignore the conditions of a write. So each writer has a name, which is part
//! of all that it writes, and the highest name wins:
//!
//! - A new writer stores its claim, and *then* reads the newest head.
//! - A writer stores its head, and *then* looks for a higher claim. Only without one may the groups drop their logs.
//! - A standby reads the head, and *then* looks for a higher claim. Only without one does it go on.
//!
//! So the next writer sees every head that anybody has relied on.

use super::super::files::random_name;
use super::super::storage::Place;
use ringwork_server::command::client::CliError;

const FOLDER: &str = "control";
const FULL_REQUEST: &str = "full-backup-requested";
pub(super) const DISK_HEADS: [&str; 2] = ["head.json", "head-copy.json"];
const CLAIM: &str = ".claim";
const HEADS: [&str; 2] = [".head.json", ".head-copy.json"];

/// A listing of the folder.
pub(crate) struct Control {
    folder: Place,
    names: Vec<String>,
}

/// The head and its copy. Nothing can be restored without one of them.
pub(super) fn heads(archive: &Place, writer: Option<&str>) -> [Place; 2] {
    match writer {
        Some(writer) => HEADS.map(|ending| archive.join(FOLDER).join(format!("{writer}{ending}"))),
        None => DISK_HEADS.map(|name| archive.join(name)),
    }
}

fn number_of(name: &str) -> Option<u32> {
    name.split_once('-').filter(|(number, _)| number.len() == 9)?.0.parse().ok()
}

impl Control {
    pub(crate) fn read(archive: &Place) -> Result<Self, CliError> {
        let folder = archive.join(FOLDER);
        Ok(Self { names: folder.names()?, folder })
    }

    fn newest_with(&self, ending: &str) -> Option<&str> {
        self.names
            .iter()
            .filter(|name| number_of(name).is_some())
            .filter_map(|name| name.strip_suffix(ending))
            .max()
    }

    /// The last writer that has stored a head.
    pub(super) fn newest_head(&self) -> Option<&str> {
        HEADS.iter().filter_map(|ending| self.newest_with(ending)).max()
    }

    pub(super) fn has_successor_of(&self, writer: Option<&str>) -> bool {
        self.newest_with(CLAIM).max(self.newest_head()) > writer
    }

    /// Returns the name of a new writer.
    pub(super) fn claim(&self) -> Result<String, CliError> {
        if !self.folder.is_in_bucket() {
            // This creates the folder. If a request by root did that, the service could not read it.
            return self.folder.lock().map(|_| random_name());
        }

        let last = self.names.iter().filter_map(|name| number_of(name)).max().unwrap_or(0);
        let name = format!("{:09}-{}", last + 1, random_name());

        self.folder.join(format!("{name}{CLAIM}")).write("")?;
        Ok(name)
    }

    /// Removes the files of the writers before this one.
    pub(super) fn remove_before(&self, writer: &str) -> Result<(), CliError> {
        self.folder.remove_files(
            self.names.iter().filter(|name| number_of(name).is_some() && name.as_str() < writer),
        )
    }

    pub(super) fn remove_writers(&self) -> Result<(), CliError> {
        self.folder.remove_files(self.names.iter().filter(|name| number_of(name).is_some()))
    }

    pub(crate) fn is_full_requested(&self) -> bool {
        self.names.iter().any(|name| name == FULL_REQUEST)
    }

    pub(crate) fn request_full(&self) -> Result<(), CliError> {
        self.folder.join(FULL_REQUEST).write("")
    }

    pub(crate) fn remove_request(&self) -> Result<(), CliError> {
        self.folder.remove_files([FULL_REQUEST])
    }
}
