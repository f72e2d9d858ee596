//! The number of the last commit, stored beside the database. This module decides whether a store has lost commits that
//! it cannot have lost by a crash. It does not know when commits are made.

use ringwork_core::internal::reason::Reason;
use ringwork_core::module::store::StoreError;

/// A file beside the database with the number of the last commit of this process. It is not synced: it survives the end
/// of the process just like the unsynced end of the journal. After a power loss it may contain an older number, which
/// only makes the check weaker. [`ringwork_platform::files`] has the format.
pub struct LastCommitFile {
    file: ringwork_platform::files::NumberFile,
    boot_unchanged: bool,
}

impl LastCommitFile {
    /// The recorded number in `file`. `boot_unchanged` means that the machine has not been restarted since the file was
    /// written, so that even commits without a sync must exist.
    pub fn new(file: ringwork_platform::files::NumberFile, boot_unchanged: bool) -> Self {
        Self { file, boot_unchanged }
    }

    /// Whether the recorded number does not belong to the last run of a store whose last commit has this number: the
    /// store lacks recorded commits, or it has commits although no number was ever written.
    pub fn is_not_of(&self, number: u64) -> bool {
        self.file.value().map_or(number > 0, |marked| number < marked)
    }

    /// Describes the loss, if a store whose last commit has this number lacks some that no power loss can have taken.
    pub fn loss(&self, number: u64) -> Option<String> {
        let marked = self.file.value().filter(|marked| self.boot_unchanged && number < *marked)?;
        Some(format!("the store ends at commit {number}, but commit {marked} was acknowledged"))
    }

    /// The directory of the store, which is beside this file.
    pub fn store(&self) -> std::path::PathBuf {
        self.file.path().with_file_name("store")
    }

    /// The caller has dealt with the commits that the store lacks.
    pub fn accept_loss(&mut self) {
        self.boot_unchanged = false;
    }

    pub(super) fn check(&mut self, number: u64) -> Result<(), StoreError> {
        match self.file.value() {
            // After a restart of the machine, commits that were not synced may be lost for good. The recorded number is
            // set back, so that the next start does not miss them, even if this run ends before its first commit.
            //
            // The store itself knows whether it has lost commits that were synced.
            Some(marked) if !self.boot_unchanged && number < marked => {
                tracing::warn!(
                    commit = number,
                    marked,
                    "the store ends at an earlier commit than in its last run"
                );
                self.file.set(number).map_err(|e| StoreError::Broken(e.to_string()))
            }

            Some(marked) if self.boot_unchanged && number < marked => {
                let commit_file = self.file.path();
                let data = commit_file.parent().unwrap_or(commit_file).display();
                let way_out = Reason::WayOut;
                Err(StoreError::Damaged(format!(
                    "the journal is damaged: the store ends at commit {number}, but commit {marked} was \
                     acknowledged. {way_out}: restore {data} from a backup; or, when other nodes hold replicas of \
                     its data, move {data}/store away and start the node with --rebuild, which fetches its data \
                     from them; or go on without what was written after the damage: remove {}",
                    commit_file.display()
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn advance(&mut self, number: u64) -> Result<(), StoreError> {
        self.file.set(number).map_err(|e| StoreError::Broken(e.to_string()))
    }
}

/// Whether the machine has certainly not been restarted between two starts of a node, given its boot ids at both
/// starts.
pub fn machine_went_on(before: &str, now: &str) -> bool {
    !now.is_empty() && before == now
}
