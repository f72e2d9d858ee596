//! The screen of `ringwork chat open`. The terminal itself edits the input in the last row, and lines are added above.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write, stdin, stdout};
use std::process::{Command, Stdio};

const PROMPT: &str = "\r\x1b[K> ";
/// Goes to the first row, and one further up.
const SCROLL_BACK: &str = "\x1b[H\x1bM";
const SAVE_CURSOR: &str = "\x1b7";
const SCROLL_ALL_ROWS: &str = "\x1b[r";
const RESTORE_CURSOR: &str = "\x1b8";

pub(super) struct Screen {
    rows: Cell<usize>,
}

fn rows() -> Option<usize> {
    let size = Command::new("stty").arg("size").stdin(Stdio::inherit()).output().ok()?.stdout;
    str::from_utf8(&size).ok()?.split_whitespace().next()?.parse().ok().filter(|rows| *rows > 2)
}

fn print(text: &str) -> io::Result<()> {
    stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush())
}

impl Screen {
    /// `None` unless input and output are a terminal that can move its cursor.
    pub(super) fn open() -> Option<Self> {
        let is_dumb = std::env::var_os("TERM").is_none_or(|name| name == "dumb");
        let rows = (stdin().is_terminal() && stdout().is_terminal() && !is_dumb).then(rows)??;
        print(&("\n".repeat(rows) + PROMPT)).ok().map(|()| Self { rows: rows.into() })
    }

    pub(super) fn resize(&self) -> io::Result<()> {
        let rows = rows().unwrap_or(self.rows.get());
        // The cursor keeps its column.
        if self.rows.replace(rows) == rows { Ok(()) } else { print(&format!("\x1b[{rows}d")) }
    }

    /// Erases the line that was entered. It returns as a message.
    pub(super) fn prompt(&self) -> io::Result<()> {
        print(&[SAVE_CURSOR, SCROLL_BACK, RESTORE_CURSOR, PROMPT].concat())
    }
}

/// Takes whole lines. The last row is kept from scrolling only meanwhile, so Ctrl-C leaves nothing to reset.
impl Write for &Screen {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let (row, text) = (self.rows.get() - 1, String::from_utf8_lossy(lines));
        let text = text.trim_end_matches('\n');
        print(&format!("{SAVE_CURSOR}\x1b[1;{row}r\x1b[{row}H\n{text}{SCROLL_ALL_ROWS}{RESTORE_CURSOR}"))?;
        Ok(lines.len())
    }

    fn write_fmt(&mut self, line: std::fmt::Arguments<'_>) -> io::Result<()> {
        self.write_all(line.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
