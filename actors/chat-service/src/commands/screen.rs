//! The screen of `ringwork chat open`: a line editor in the last row, with the messages above it.

use ringwork_platform::locks::locked;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::{Cmd, ConditionalEventHandler, DefaultEditor, Event, EventContext, EventHandler};
use rustyline::{ExternalPrinter, KeyCode, KeyEvent, Modifiers, RepeatCount};
use std::cell::RefCell;
use std::io::{self, IsTerminal, Write, stdin, stdout};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

const PROMPT: &str = "> ";
const ERASE_ROW: &str = "\r\x1b[K";
const BEGIN_BRACKETED_PASTE: &str = "\x1b[?2004h";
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

/// What is needed to leave the terminal.
#[derive(Clone)]
struct Session {
    /// The mode of the terminal before.
    before: Termios,
    /// The lines that were entered, and have no outcome yet.
    pending: Arc<AtomicUsize>,
}

impl Session {
    fn restore(&self) {
        // Nothing can be done about a terminal that has gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.before);
        let _ = print(&[ERASE_ROW, END_BRACKETED_PASTE].concat());
    }

    /// Ends the program at once, with the exit code that a shell shows for this signal.
    fn end_by(&self, signal: SignalKind) -> ! {
        self.restore();
        match self.pending.load(Ordering::Relaxed) {
            0 => {}
            pending => drop(print(&format!("not confirmed: the last {pending} of the lines\n"))),
        }
        std::process::exit(128 + signal.as_raw_value())
    }
}

/// Ctrl-Z. The editor would signal the process, and draw its line again before that has stopped.
impl ConditionalEventHandler for Session {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, _: &EventContext<'_>) -> Option<Cmd> {
        let editing = tcgetattr(stdin()).ok()?;
        self.restore();
        let _ = nix::sys::signal::raise(nix::sys::signal::SIGTSTP);

        let _ = tcsetattr(stdin(), OptionalActions::Now, &editing);
        let _ = print(BEGIN_BRACKETED_PASTE);
        Some(Cmd::Repaint)
    }
}

pub(super) struct Screen {
    printer: RefCell<Box<dyn ExternalPrinter>>,
    held: Held,
    session: Session,
}

fn print(text: &str) -> io::Result<()> {
    stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush())
}

impl Screen {
    /// Whether input and output are a terminal that can move its cursor.
    pub(super) fn is_there() -> bool {
        let is_plain = |name: String| ["dumb", "cons25", "emacs"].contains(&&*name.to_lowercase());
        stdin().is_terminal() && stdout().is_terminal() && !std::env::var("TERM").map_or(true, is_plain)
    }

    pub(super) fn open() -> io::Result<(Self, Lines)> {
        let (mut editor, held) = (DefaultEditor::new().map_err(io::Error::other)?, Held::default());
        editor.bind_sequence(KeyEvent(KeyCode::Tab, Modifiers::NONE), Cmd::Insert(1, "\t".into()));
        for key in [KeyEvent(KeyCode::Enter, Modifiers::NONE), KeyEvent::ctrl('J')] {
            editor.bind_sequence(key, EventHandler::Conditional(Box::new(held.clone())));
        }
        let session = Session { before: tcgetattr(stdin())?, pending: Arc::default() };
        editor.bind_sequence(KeyEvent::ctrl('Z'), EventHandler::Conditional(Box::new(session.clone())));
        let printer = Box::new(editor.create_external_printer().map_err(io::Error::other)?);
        let screen = Self { printer: RefCell::new(printer), held: held.clone(), session: session.clone() };

        let (mut terminations, ended) = (signal(SignalKind::terminate())?, session.clone());
        tokio::spawn(
            async move { terminations.recv().await.map(|()| ended.end_by(SignalKind::terminate())) },
        );

        // Between two lines the editor returns to this mode. In the usual one, the terminal would cut pasted lines.
        let mut between = session.before.clone();
        between.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        tcsetattr(stdin(), OptionalActions::Now, &between)?;
        print(&"\n".repeat(tcgetwinsize(stdout())?.ws_row.into()))?;

        let (sender, lines) = mpsc::channel(LINES_MAX);
        std::thread::Builder::new().spawn(move || {
            match edit_lines(editor, &held, &sender, &session.pending) {
                ReadlineError::Eof => {}
                ReadlineError::Interrupted => session.end_by(SignalKind::interrupt()),
                ReadlineError::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
                    drop(sender.blocking_send(Err(io::Error::other("a line is not UTF-8"))));
                }
                error => drop(sender.blocking_send(Err(io::Error::other(error)))),
            }
        })?;
        Ok((screen, lines))
    }

    /// A line was stored, or the user has been told otherwise.
    pub(super) fn note_outcome(&self) {
        self.session.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.session.restore();
    }
}

/// Returns why the input has ended.
fn edit_lines(
    mut editor: DefaultEditor,
    held: &Held,
    lines: &mpsc::Sender<io::Result<String>>,
    pending: &AtomicUsize,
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
        pending.fetch_add(usize::from(!line.is_empty()), Ordering::Relaxed);
        let is_queued = line.is_empty() || lines.try_send(Ok(line)).is_ok();
        if held.is_holding.swap(false, Ordering::Relaxed) {
            let mut messages = locked(&held.messages);
            let erase = rows.filter(|_| is_queued).map(|rows| format!("\x1b[{rows}A\x1b[J"));
            let _ = print(&(erase.unwrap_or_default() + &messages.take().unwrap_or_default()));
        }
        if !is_queued {
            unsent += 1;
            pending.fetch_sub(1, Ordering::Relaxed);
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
        match &mut *locked(&self.held.messages) {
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
