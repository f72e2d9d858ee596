//! A second server for the time in which a method keeps a worker. The usual one hands connections to its workers in
//! turn, also to one that hangs, so operators could not ask what is wrong.

use actix_server::{Server, ServerHandle};
use std::io;
use tokio::sync::watch;

/// Has new connections served by the spare server while `is_stuck` is true. It starts that server when it is needed.
pub async fn take_over_when_stuck(
    mut is_stuck: watch::Receiver<bool>,
    usual: ServerHandle,
    start_spare: impl FnOnce() -> io::Result<Server>,
) -> Option<()> {
    is_stuck.wait_for(|is_stuck| *is_stuck).await.ok()?;
    let server =
        start_spare().inspect_err(|error| tracing::error!(%error, "cannot start a spare worker")).ok()?;
    let spare = server.handle();
    actix_rt::spawn(server);

    loop {
        usual.pause().await;
        is_stuck.wait_for(|is_stuck| !is_stuck).await.ok()?;
        usual.resume().await;

        spare.pause().await;
        is_stuck.wait_for(|is_stuck| *is_stuck).await.ok()?;
        spare.resume().await;
    }
}
