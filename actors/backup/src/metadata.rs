//! The users, settings and definitions of a cluster: how an archive follows them, and which of them a restore gets.

use super::archive::Chosen;
use super::entries::is_removed_account;
use super::nodes::contents;
use super::warn;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::operate::backup::ACCOUNTS;
use ringwork_server::operate::backup::routes::{Contents, Entry};
use std::time::Duration;

const READ_WITHIN: Duration = Duration::from_secs(3);
const NAMES_SHOWN_MAX: usize = 10;

/// Reads them when a step has reported a change, and keeps them until a segment has them. Each read is a line in the
/// audit log, so they are not polled.
#[derive(Default)]
pub(super) struct FollowedMetadata {
    reported_digest: Option<u64>,
    read_digest: Option<u64>,
    entries: Option<Vec<Entry>>,
    is_archived: bool,
    is_failing: bool,
}

impl FollowedMetadata {
    /// `None` if the step has failed, or its node is cut off and may have missed changes.
    pub(super) fn note_digest(&mut self, digest: Option<u64>) {
        self.reported_digest = digest;
    }

    /// Whether the archive has them as they were at the last step.
    pub(super) fn is_archived(&self) -> bool {
        self.is_archived && self.reported_digest.is_some() && self.reported_digest == self.read_digest
    }

    /// To be called before a step, so that a segment has no later entries than its time. The other changes go on if
    /// this fails.
    pub(super) async fn read_if_changed(&mut self, client: &NodeClient, cluster: &str) {
        if self.reported_digest.is_none() || self.reported_digest == self.read_digest {
            return;
        }

        let answer = tokio::time::timeout(READ_WITHIN, contents(client)).await;
        let late = |_| Err(CliError::Failed(format!("{} does not answer", client.url())));
        let (entries, digest) = match answer.unwrap_or_else(late) {
            Ok(Contents { metadata, metadata_digest: Some(digest), cluster: its, .. }) if its == cluster => {
                (metadata, digest)
            }
            // A node that has been away must not bring back a removed user. The step refuses one of another cluster.
            Ok(_) => return,
            Err(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    warn(&format!(
                        "users, settings and definitions cannot be read, which is tried again: {error}"
                    ));
                }
                return;
            }
        };

        self.is_archived &= self.entries.as_ref() == Some(&entries);
        self.entries = Some(entries);
        // The node may be behind the one that has reported the change.
        self.read_digest = Some(digest);
        self.is_failing = false;
    }

    /// After a gap, the next segment has to have them again.
    pub(super) fn forget_segments(&mut self) {
        self.is_archived = false;
    }

    /// The entries, unless a segment has them. The caller has to store them.
    pub(super) fn take_unarchived(&mut self) -> Option<Vec<Entry>> {
        let was_archived = std::mem::replace(&mut self.is_archived, true);
        self.entries.as_ref().filter(|_| !was_archived).cloned()
    }
}

impl Chosen {
    /// The metadata of the chosen time.
    pub(super) fn metadata(&self) -> Result<Vec<Entry>, CliError> {
        // The backup has what an earlier segment has, which may have expired.
        if let Some((archive, point)) = &self.later
            && let Some(number) = point.metadata_segment.filter(|number| *number >= point.base.segment)
        {
            return archive.segment(number)?.metadata();
        }
        self.directory.metadata(&self.manifest)
    }

    /// Names the users and roles that a restore adds, although they may have been removed or changed since.
    pub(super) fn warn_of_outdated_users(&self, written: &[&Entry], cluster: &Contents) {
        let is_added = |entry: &&&Entry| {
            entry.namespace == ACCOUNTS && !is_removed_account(entry) && !cluster.metadata.contains(entry)
        };
        let names = Vec::from_iter(written.iter().filter(is_added).map(|entry| entry.key.as_str()));
        if names.is_empty() {
            return;
        }

        let at = self.time_of_metadata();
        let (shown, others) = names.split_at(names.len().min(NAMES_SHOWN_MAX));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        warn(&printable(&format!(
            "these accounts return as they were at {at}: {}{more}. Any user, token or permission that was withdrawn \
             since then is valid again; check them with '{PROGRAM} user list'",
            shown.join(", ")
        )));
    }
}
