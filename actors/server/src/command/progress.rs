//! Tells the user how far a command is, on standard error, once it has taken more than a second. On a terminal one line
//! is rewritten. Elsewhere a line is added now and then.

use ringwork_platform::time::{Clock, Moment};
use std::io::{IsTerminal, Write, stderr};
use std::time::Duration;

const SHOWN_AFTER: Duration = Duration::from_secs(1);
const REWRITTEN_EVERY: Duration = Duration::from_millis(200);
const ADDED_EVERY: Duration = Duration::from_secs(5);
/// Goes to the start of the line, and erases it.
const ERASE: &str = "\r\x1b[K";

/// The line of progress. Dropping this erases it.
pub struct Progress {
    clock: Clock,
    begun: Moment,
    next: Moment,
    is_on_terminal: bool,
}

impl Default for Progress {
    fn default() -> Self {
        Self::new()
    }
}

impl Progress {
    /// For work that begins now.
    pub fn new() -> Self {
        let clock = Clock::system();
        let begun = clock.moment();
        Self { clock, begun, next: begun + SHOWN_AFTER, is_on_terminal: false }
    }

    /// The time since the work began.
    pub fn elapsed(&self) -> Duration {
        self.clock.moment().saturating_sub(self.begun)
    }

    /// Shows a line if one is due.
    pub fn show(&mut self, line: impl FnOnce() -> String) {
        let now = self.clock.moment();
        if now < self.next {
            return;
        }

        self.is_on_terminal = stderr().is_terminal();
        let (start, end, pause) =
            if self.is_on_terminal { (ERASE, "", REWRITTEN_EVERY) } else { ("", "\n", ADDED_EVERY) };
        self.next = now + pause;
        // The work goes on if nobody reads this.
        let _ = write!(stderr(), "{start}{} ({} s){end}", line(), self.elapsed().as_secs());
    }

    /// Waits for something that cannot tell how far it is. Only a terminal is told.
    pub(crate) async fn during<T>(what: impl Fn() -> String, work: impl Future<Output = T>) -> T {
        let (mut progress, mut work) = (Self::new(), std::pin::pin!(work));
        loop {
            match tokio::time::timeout(SHOWN_AFTER, &mut work).await {
                Ok(result) => return result,
                Err(_) if stderr().is_terminal() => progress.show(&what),
                Err(_) => {}
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_on_terminal {
            let _ = write!(stderr(), "{ERASE}");
        }
    }
}
