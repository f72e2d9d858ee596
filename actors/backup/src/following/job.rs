//! Work beside the steps of an archive. It has a thread, because it waits for files.

use ringwork_platform::spawner::start_thread;
use ringwork_server::command::client::CliError;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

pub(super) struct Job<T>(oneshot::Receiver<Result<T, CliError>>);

fn panicked() -> CliError {
    CliError::Failed("its thread has panicked".to_owned())
}

impl<T: Send + 'static> Job<T> {
    pub(super) fn start(
        name: &str,
        work: impl FnOnce() -> Result<T, CliError> + Send + 'static,
    ) -> Result<Self, CliError> {
        let (sender, receiver) = oneshot::channel();
        start_thread(name, move || drop(sender.send(work())))
            .map_err(|error| CliError::Failed(format!("cannot start a thread: {error}")))?;
        Ok(Self(receiver))
    }

    /// `None` while it runs. The result can be taken once.
    pub(super) fn take_result(&mut self) -> Option<Result<T, CliError>> {
        match self.0.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(panicked())),
        }
    }

    /// The same after a wait for its end.
    pub(super) async fn result_within(&mut self, patience: Duration) -> Option<Result<T, CliError>> {
        Some(tokio::time::timeout(patience, &mut self.0).await.ok()?.unwrap_or_else(|_| Err(panicked())))
    }

    pub(super) async fn ended(self) {
        let _ = self.0.await;
    }
}
