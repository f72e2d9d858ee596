//! Reads a command's input, up to a size limit, from a file or from standard input (`-`).

use super::client::{CliError, printable};
use bytes::Bytes;
use ringwork_platform::files::is_url;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

/// The name of the standard input.
pub const STANDARD_INPUT: &str = "-";

/// A terminal passes on this many bytes of a line, and drops the rest.
const TERMINAL_LINE_BYTES_MAX: usize = if cfg!(target_os = "linux") { 4095 } else { 1023 };

/// The standard input. If that is a terminal, a line that it may have cut is an error.
#[doc(hidden)]
pub fn standard_input() -> Box<dyn Read> {
    match io::stdin() {
        terminal if terminal.is_terminal() => Box::new(Typed { terminal, line_bytes: 0 }),
        other => Box::new(other),
    }
}

struct Typed<R> {
    terminal: R,
    line_bytes: usize,
}

impl<R: Read> Read for Typed<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.terminal.read(to)?;
        for byte in &to[..count] {
            self.line_bytes = if *byte == b'\n' { 0 } else { self.line_bytes + 1 };
            if self.line_bytes >= TERMINAL_LINE_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a line is too long: the terminal cuts it at {TERMINAL_LINE_BYTES_MAX} bytes; use a file or a pipe"
                )));
            }
        }
        Ok(count)
    }
}

/// Refuses a URL that was given in place of a path.
pub fn refuse_url(path: &Path) -> Result<(), CliError> {
    if !is_url(path) {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "{} is a URL, but a path on this machine is needed. Use a local or mounted path, and copy the files with \
         another tool",
        printable(&path.to_string_lossy())
    )))
}

/// Reads a whole file. Fails if it is larger than `bytes_max`.
pub fn read(file: &Path, bytes_max: u64) -> Result<Bytes, CliError> {
    refuse_url(file)?;
    let is_input = file == Path::new(STANDARD_INPUT);
    let shown = match is_input {
        true => "the standard input".to_owned(),
        false => printable(&file.display().to_string()).into_owned(),
    };
    let cannot = |error: io::Error| CliError::Failed(format!("cannot read {shown}: {error}"));
    let mut bytes = Vec::new();
    let source: Box<dyn Read> = match is_input {
        true => standard_input(),
        false => Box::new(std::fs::File::open(file).map_err(cannot)?),
    };
    source.take(bytes_max + 1).read_to_end(&mut bytes).map_err(cannot)?;
    if bytes.len() as u64 > bytes_max {
        return Err(CliError::Failed(format!("{shown} is too large: it has more than {bytes_max} bytes")));
    }
    Ok(bytes.into())
}

/// Reads a file as UTF-8 and strips one trailing line ending.
pub fn read_text(file: &Path, bytes_max: u64) -> Result<String, CliError> {
    let bytes = read(file, bytes_max)?;
    let text = std::str::from_utf8(&bytes).map_err(|error| {
        let at = error.valid_up_to();
        CliError::Failed(format!("the input is not text: invalid UTF-8 at byte {at}"))
    })?;
    let text = text.strip_suffix('\n').unwrap_or(text);
    Ok(text.strip_suffix('\r').unwrap_or(text).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_a_terminal_has_cut_is_refused() {
        let read = |bytes: usize| {
            let lines = ("x".repeat(bytes) + "\n").repeat(3);
            io::read_to_string(Typed { terminal: lines.as_bytes(), line_bytes: 0 })
        };
        assert!(read(TERMINAL_LINE_BYTES_MAX - 1).is_ok());
        assert!(read(TERMINAL_LINE_BYTES_MAX).unwrap_err().to_string().contains("too long"));
    }

    #[test]
    fn a_text_is_read_without_its_last_line_end_and_bounded() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("text");
        for (written, read) in [("a\nb\n", "a\nb"), ("a\r\n", "a"), ("a\n\n", "a\n"), ("", "")] {
            std::fs::write(&file, written).unwrap();
            assert_eq!(read_text(&file, 4).unwrap(), read);
        }
        std::fs::write(&file, "12345").unwrap();
        assert!(read(&file, 4).unwrap_err().to_string().contains("more than 4 bytes"));
        std::fs::write(&file, b"gr\xfcn").unwrap();
        assert!(read_text(&file, 4).unwrap_err().to_string().contains("byte 2"));
        assert!(read(&directory.path().join("none"), 4).unwrap_err().to_string().starts_with("cannot read"));
    }
}
