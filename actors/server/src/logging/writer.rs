//! The writer thread, the only one that blocks on a disk or a reader. It counts the lines that it cannot write and
//! reports the count as soon as writing works again.

use super::grouping::Grouping;
use super::output::Output;
use super::queue::{Entry, Queue};
use super::style::Style;
use std::sync::Arc;
use tracing::Level;

/// The target of the logger's own lines.
const TARGET: &str = "ringwork::logging";

pub(super) struct Writer {
    pub(super) queue: Arc<Queue>,
    pub(super) grouping: Arc<Grouping>,
    pub(super) output: Output,
    pub(super) style: Style,
    pub(super) lost: Lost,
}

/// Lost lines that have not been reported yet.
#[derive(Default)]
pub(super) struct Lost {
    lines: u64,
    why: String,
}

impl Writer {
    /// Runs until the process exits.
    pub(super) fn run(mut self) {
        loop {
            match self.queue.next(self.grouping.due_in()) {
                Some(Entry::Line(line)) => self.write(&line),
                Some(Entry::Dropped(lines)) => {
                    self.lost.lines += lines;
                    "more was logged than could be written".clone_into(&mut self.lost.why);
                    self.report_lost();
                }
                Some(Entry::Reopen) => {
                    if let Err(error) = self.output.reopen() {
                        self.warn(&format!("the log file cannot be opened anew: {error}"));
                    }
                }
                None => {}
            }
            for line in self.grouping.due() {
                self.write(&line);
            }
        }
    }

    fn write(&mut self, line: &[u8]) {
        if !self.report_lost() {
            return self.lose(None);
        }
        if let Err(error) = self.output.write(line) {
            return self.lose(Some(error));
        }
        if let Some(trouble) = self.output.trouble() {
            self.warn(&trouble);
        }
    }

    fn lose(&mut self, why: Option<std::io::Error>) {
        super::count_dropped(true);
        self.lost.lines += 1;
        if let Some(why) = why {
            self.lost.why = format!("the log could not be written: {why}");
        }
    }

    /// Logs the number of lost lines, if any. Returns false if that write fails too.
    fn report_lost(&mut self) -> bool {
        let Lost { lines, why } = &self.lost;
        if *lines == 0 {
            return true;
        }
        let were = if *lines == 1 { "line was" } else { "lines were" };
        let message = format!("{lines} {were} dropped here: {why}");
        let line = self.style.line(Level::WARN, TARGET, &message, Some(("dropped", *lines)));
        let is_written = self.output.write(&line).is_ok();
        if is_written {
            self.lost = Lost::default();
        }
        is_written
    }

    fn warn(&mut self, message: &str) {
        let line = self.style.line(Level::WARN, TARGET, message, None);
        if let Err(error) = self.output.write(&line) {
            self.lose(Some(error));
        }
    }
}
