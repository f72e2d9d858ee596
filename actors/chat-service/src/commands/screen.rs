//! The screen of `ringwork chat open`: a line editor in the last row, with the messages above it.

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::{Cmd, ConditionalEventHandler, DefaultEditor, Event, EventContext, EventHandler};
use rustyline::{ExternalPrinter, KeyCode, KeyEvent, Modifiers, RepeatCount};
use std::cell::RefCell;
use std::io::{self, IsTerminal, Write, stdin, stdout};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

const PROMPT: &str = "> ";
const ERASE_ROW: &str = "\r\x1b[K";
const END_BRACKETED_PASTE: &str = "\x1b[?2004l";
/// The entered lines that may wait to be sent. The editor must never wait, because it also prints the messages.
const LINES_MAX: usize = 10_000;

/// The lines that were entered.
pub(super) type Lines = mpsc::Receiver<io::Result<String>>;

/// While an entered line is erased, the messages that have to wait for that.
#[derive(Clone, Default)]
struct Held {
    messages: Arc<Mutex<Option<String>>>,
    /// Whether they do. The editor can ask this without the lock.
    is_holding: Arc<AtomicBool>,
}

/// Runs when a line is entered.
impl ConditionalEventHandler for Held {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, _: &EventContext<'_>) -> Option<Cmd> {
        // Whoever has the lock may be waiting for the editor. The line then stays on the screen.
        if let Ok(mut messages) = self.messages.try_lock() {
            messages.get_or_insert_default();
            self.is_holding.store(true, Ordering::Relaxed);
        }
        None
    }
}

pub(super) struct Screen {
    printer: RefCell<Box<dyn ExternalPrinter>>,
    held: Held,
    before: Termios,
}

fn print(text: &str) -> io::Result<()> {
    stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush())
}

fn restore(before: &Termios) {
    // Nothing can be done about a terminal that has gone.
    let _ = tcsetattr(stdin(), OptionalActions::Now, before);
    let _ = print(&[ERASE_ROW, END_BRACKETED_PASTE].concat());
}

/// Ends the program at once, with the exit code that a shell shows for this signal.
fn end_by(signal: SignalKind, before: &Termios) -> ! {
    restore(before);
    std::process::exit(128 + signal.as_raw_value())
}

impl Screen {
    /// Whether input and output are a terminal that can move its cursor.
    pub(super) fn is_there() -> bool {
        let is_plain = |name: String| ["dumb", "cons25", "emacs"].contains(&&*name.to_lowercase());
        stdin().is_terminal() && stdout().is_terminal() && !std::env::var("TERM").map_or(true, is_plain)
    }

    pub(super) fn open() -> io::Result<(Self, Lines)> {
        let (mut editor, held) = (DefaultEditor::new().map_err(io::Error::other)?, Held::default());
        editor.bind_sequence(KeyEvent(KeyCode::Tab, Modifiers::NONE), Cmd::SelfInsert(1, '\t'));
        for key in [KeyEvent(KeyCode::Enter, Modifiers::NONE), KeyEvent::ctrl('J')] {
            editor.bind_sequence(key, EventHandler::Conditional(Box::new(held.clone())));
        }
        let printer = Box::new(editor.create_external_printer().map_err(io::Error::other)?);
        let screen = Self { printer: RefCell::new(printer), held: held.clone(), before: tcgetattr(stdin())? };

        let (mut terminations, before) = (signal(SignalKind::terminate())?, screen.before.clone());
        tokio::spawn(
            async move { terminations.recv().await.map(|()| end_by(SignalKind::terminate(), &before)) },
        );

        // Between two lines the editor returns to this mode. In the usual one, the terminal would cut pasted lines.
        let mut between = screen.before.clone();
        between.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        tcsetattr(stdin(), OptionalActions::Now, &between)?;
        print(&"\n".repeat(tcgetwinsize(stdout())?.ws_row.into()))?;

        let ((sender, lines), before) = (mpsc::channel(LINES_MAX), screen.before.clone());
        std::thread::Builder::new().spawn(move || match edit_lines(editor, &held, &sender) {
            ReadlineError::Eof => {}
            ReadlineError::Interrupted => end_by(SignalKind::interrupt(), &before),
            error => drop(sender.blocking_send(Err(io::Error::other(error)))),
        })?;
        Ok((screen, lines))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore(&self.before);
    }
}

/// Returns why the input has ended.
fn edit_lines(
    mut editor: DefaultEditor,
    held: &Held,
    lines: &mpsc::Sender<io::Result<String>>,
) -> ReadlineError {
    let mut unsent = 0;
    loop {
        let line = match editor.readline(PROMPT) {
            Ok(line) => line,
            Err(ReadlineError::Eof) if unsent > 0 => {
                return io::Error::other(format!("{unsent} of the lines were not sent")).into();
            }
            Err(error) => return error,
        };
        let _ = editor.add_history_entry(&line);

        // The line returns as a message, so it is erased.
        let rows = editor.dimensions().and_then(|(columns, _)| rows_of(&line, columns.into()));
        let is_queued = lines.try_send(Ok(line)).is_ok();
        if held.is_holding.swap(false, Ordering::Relaxed) {
            let mut messages = held.messages.lock().unwrap_or_else(PoisonError::into_inner);
            let erase = rows.filter(|_| is_queued).map(|rows| format!("\x1b[{rows}A\x1b[J"));
            let _ = print(&(erase.unwrap_or_default() + &messages.take().unwrap_or_default()));
        }
        if !is_queued {
            unsent += 1;
            let _ = print(&format!("not sent: {LINES_MAX} lines are waiting already\n"));
        }
    }
}

/// The rows that an entered line takes, if that is easy to tell.
fn rows_of(line: &str, columns: usize) -> Option<usize> {
    // No printable character is wider than it has bytes.
    let rows = (PROMPT.len() + line.len()).checked_div(columns)? + 1;
    (!line.contains(char::is_control) && (rows == 1 || line.is_ascii())).then_some(rows)
}

/// Takes whole lines.
impl Write for &Screen {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(lines);
        match &mut *self.held.messages.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(held) => held.push_str(&text),
            // The printer fails if the editor has just ended.
            None => self.printer.borrow_mut().print(text.to_string()).or_else(|_| print(&text))?,
        }
        Ok(lines.len())
    }

    fn write_fmt(&mut self, line: std::fmt::Arguments<'_>) -> io::Result<()> {
        self.write_all(line.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
