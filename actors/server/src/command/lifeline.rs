//! A pipe that ties a node to its parent process. When the parent closes the pipe or exits, even by kill -9, the node
//! shuts down gracefully.

use std::io;
use std::os::fd::AsFd;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// The flag of `start` that makes a node stop when its standard input closes.
pub const LIFELINE_FLAG: &str = "until-stdin-closes";

/// Standard input, as a lifeline.
pub struct Lifeline(Receiver);

impl Lifeline {
    /// Takes standard input, which must be a pipe. Must be called in a runtime.
    pub fn stdin() -> io::Result<Self> {
        let descriptor = io::stdin().as_fd().try_clone_to_owned()?;
        Receiver::from_owned_fd(descriptor).map(Self)
    }

    /// Waits until the other end is closed. Data written to the pipe is discarded.
    pub async fn cut(&mut self) {
        let mut thrown_away = [0; 64];
        while let Ok(1..) = self.0.read(&mut thrown_away).await {}
    }
}
