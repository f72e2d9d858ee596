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
//!
//! An upload that has timed out can still arrive, and would replace a later head. So after any failed attempt, a writer
//! gives its heads a new name, which sorts after its earlier ones and before that of any successor.

use super::super::files::random_name;
use super::super::storage::Place;
use ringwork_server::command::client::CliError;

const FOLDER: &str = "control";
const FULL_REQUEST: &str = "full-backup-requested";
pub(super) const DISK_HEADS: [&str; 2] = ["head.json", "head-copy.json"];
const CLAIM: &str = ".claim";
const HEADS: [&str; 2] = [".head.json", ".head-copy.json"];
/// It follows the writer's name in that of a renamed head, and sorts after the dot of the endings.
const RENAMED: char = '_';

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

/// The writer in the name of a head.
pub(super) fn writer_of(head: &str) -> &str {
    head.split(RENAMED).next().unwrap_or(head)
}

/// The name for the heads after this one.
pub(super) fn renamed(head: &str) -> String {
    let count = head.split_once(RENAMED).and_then(|(_, count)| count.parse::<u64>().ok()).unwrap_or(0);
    format!("{}{RENAMED}{:012}", writer_of(head), count + 1)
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

    /// The name of the last head that was stored.
    pub(super) fn newest_head(&self) -> Option<&str> {
        HEADS.iter().filter_map(|ending| self.newest_with(ending)).max()
    }

    pub(super) fn has_successor_of(&self, head: Option<&str>) -> bool {
        self.newest_with(CLAIM).max(self.newest_head()).map(writer_of) > head.map(writer_of)
    }

    pub(super) fn awaits_copy_of(&self, head: &str) -> bool {
        head.contains(RENAMED) && !self.names.contains(&format!("{head}{}", HEADS[1]))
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

    /// Removes the claims and the heads before this head.
    pub(super) fn remove_before(&self, head: &str) -> Result<(), CliError> {
        self.folder
            .remove_files(self.names.iter().filter(|name| number_of(name).is_some() && name.as_str() < head))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_head_counts_until_there_is_a_successor() {
        let first = "000000001-0a";
        let third = renamed(&renamed(first));
        let mut control = Control {
            folder: Place::on_disk("unused".as_ref()),
            names: vec![format!("{third}.head.json"), format!("{first}.head.json"), format!("{first}.claim")],
        };
        assert_eq!(control.newest_head(), Some(third.as_str()));
        assert!(!control.has_successor_of(Some(first)), "it is the same writer");

        control.names.push("000000001-0b.claim".to_owned());
        assert!(control.has_successor_of(Some(&third)));
    }
}
