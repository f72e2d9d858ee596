//! Removes old files in the background. A day of segments takes minutes to delete, and a storage may refuse it, while
//! the changes have to be archived each second.

use super::super::archive::Archive;
use super::super::files::Directory;
use super::super::storage::Place;
use super::super::warn;
use super::job::Job;
use ringwork_server::command::client::CliError;
use std::time::Duration;

/// Old heads are small, so several are removed together.
const OLD_HEADS_KEPT_FOR: Duration = Duration::from_secs(10);
const FAILURE_PAUSE: Duration = Duration::from_secs(600);

/// A file that cannot be removed only costs space, so the archive goes on.
pub(super) fn warn_of_failure(error: &CliError) {
    warn(&format!("old files cannot be removed: {error}"));
}

/// Its times count from the start of the service.
#[derive(Default)]
pub(super) struct Pruning {
    job: Option<Job<()>>,
    due_at: Option<Duration>,
}

impl Pruning {
    pub(super) fn plan(&mut self, at: Duration) {
        self.due_at = Some(self.due_at.map_or(at, |due_at| due_at.min(at)));
    }

    /// Starts a run if one is due. The head must be stored. The backups from `spared_from` on may be under way.
    pub(super) fn poll(
        &mut self,
        root: &Place,
        archive: &mut Archive,
        spared_from: u32,
        now: Duration,
    ) -> Result<(), CliError> {
        if std::mem::take(&mut archive.has_renamed_head) {
            self.plan(now + OLD_HEADS_KEPT_FOR);
        }

        if let Some(result) = self.job.as_mut().and_then(Job::take_result) {
            self.job = None;
            if let Err(error) = result {
                warn_of_failure(&error);
                self.plan(now + FAILURE_PAUSE);
            }
        }

        if self.job.is_none() && self.due_at.take_if(|due_at| *due_at <= now).is_some() {
            let archive = archive.clone();
            let root = root.clone();

            // Either kind of file may be the only one that is protected.
            let remove = move || {
                let heads = archive.remove_old_heads();
                archive.remove_unused(&Directory::unchecked(&root), spared_from).and(heads)
            };
            self.job = Some(Job::start("prune", remove)?);
        }
        Ok(())
    }

    /// Waits for a run that is under way, for a caller that needs the room. Returns whether there was one.
    pub(super) async fn ends_within(&mut self, patience: Duration) -> bool {
        let Some(job) = &mut self.job else { return false };
        let Some(result) = job.result_within(patience).await else { return false };

        self.job = None;
        if let Err(error) = result {
            warn_of_failure(&error);
            self.plan(Duration::ZERO);
        }
        true
    }
}
