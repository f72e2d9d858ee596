//! Work beside the steps of an archive. It has a thread, because it waits for files.

use ringwork_platform::spawner::start_thread;
use ringwork_server::command::client::CliError;
use tokio::sync::oneshot::{self, error::TryRecvError};

pub(super) struct Job<T>(oneshot::Receiver<Result<T, CliError>>);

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
            Err(TryRecvError::Closed) => Some(Err(CliError::Failed("its thread has panicked".to_owned()))),
        }
    }

    pub(super) async fn ended(self) {
        let _ = self.0.await;
    }
}
