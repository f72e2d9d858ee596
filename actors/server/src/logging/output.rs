//! The log destination: standard error, or a file that is rotated by size. These functions may block on a disk or a
//! reader, so only the writer thread calls them. They return errors and never panic.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Delay before retrying a write to a full pipe that another process has made non-blocking.
const FULL_PIPE_PAUSE: Duration = Duration::from_millis(10);

/// The log destination.
pub(super) enum Output {
    StandardError(Lines),
    File(LogFile),
}

impl Output {
    /// Duplicates the descriptor of standard error. The standard library's handle is locked during a write, so a
    /// blocked write would block its other users too.
    pub(super) fn standard_error() -> io::Result<Self> {
        let descriptor = io::stderr().as_fd().try_clone_to_owned()?;
        Ok(Self::StandardError(Lines { file: File::from(descriptor), torn: false }))
    }

    /// Writes a whole line. After an error, all or part of the line is lost.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self {
            Self::StandardError(lines) => lines.write(line),
            Self::File(file) => file.write(line),
        }
    }

    /// Takes the pending warning about the log file, for a problem that does not prevent writing.
    pub(super) fn trouble(&mut self) -> Option<String> {
        match self {
            Self::StandardError(_) => None,
            Self::File(file) => file.trouble.take(),
        }
    }

    /// Reopens the log file after another program has moved it.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        match self {
            Self::StandardError(_) => Ok(()),
            Self::File(file) => file.open_anew(),
        }
    }
}

/// Writes whole lines. After a partial write, it inserts a newline before the next line.
pub(super) struct Lines {
    file: File,
    torn: bool,
}

impl Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.torn {
            self.write_all(b"\n")?;
            self.torn = false;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        let mut rest = line;
        while !rest.is_empty() {
            let error = match self.file.write(rest) {
                Ok(0) => ErrorKind::WriteZero.into(),
                Ok(written) => {
                    rest = &rest[written..];
                    continue;
                }
                Err(error) => error,
            };
            match error.kind() {
                ErrorKind::Interrupted => {}
                ErrorKind::WouldBlock => std::thread::park_timeout(FULL_PIPE_PAUSE),
                _ => {
                    self.torn |= rest.len() < line.len();
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

/// A log file and its rotated predecessors, of which `FILE.1` is the newest.
pub(super) struct LogFile {
    path: PathBuf,
    bytes_max: u64,
    old_max: u64,
    lines: Lines,
    /// The device and inode of the open file.
    identity: (u64, u64),
    /// The size at which to rotate. Raised above `bytes_max` after a failed rotation, to avoid retrying for every line.
    full_at: u64,
    trouble: Option<String>,
}

impl LogFile {
    /// Opens or creates the file and its parent directories. With `old_max` = 0 the file is never rotated.
    pub(super) fn open(path: &Path, bytes_max: u64, old_max: u64) -> io::Result<Self> {
        let (lines, identity) = open(path)?;
        let path = path.to_owned();
        Ok(Self { path, bytes_max, old_max, lines, identity, full_at: bytes_max, trouble: None })
    }

    fn open_anew(&mut self) -> io::Result<()> {
        (self.lines, self.identity) = open(&self.path)?;
        self.full_at = self.bytes_max;
        Ok(())
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let there = fs::metadata(&self.path).ok().filter(|there| identity(there) == self.identity);
        match there {
            Some(there) if self.old_max > 0 && there.len() + line.len() as u64 > self.full_at => {
                if there.len() > 0
                    && let Err(error) = self.rotate().and_then(|()| self.open_anew())
                {
                    self.full_at = there.len() + self.bytes_max;
                    let path = self.path.display();
                    self.trouble = Some(format!("{path} is full, and no new one can be begun: {error}"));
                }
            }
            Some(_) => {}
            // The file was removed or renamed. If reopening fails, keep the open file as long as it has a link; writing
            // to an unlinked file would lose the line silently.
            None => match self.open_anew() {
                Err(error) if self.lines.file.metadata()?.nlink() == 0 => return Err(error),
                _ => {}
            },
        }
        self.lines.write(line)
    }

    /// Renames every file to the next number, replacing the oldest.
    fn rotate(&self) -> io::Result<()> {
        for number in (1..self.old_max).rev() {
            match fs::rename(self.old(number), self.old(number + 1)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::rename(&self.path, self.old(1))
    }

    fn old(&self, number: u64) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Fails unless the file is a regular one, or does not exist yet. Opening a FIFO would block until it has a reader.
pub(super) fn check(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(there) if !there.is_file() => Err(io::Error::other("it is no regular file")),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn open(path: &Path) -> io::Result<(Lines, (u64, u64))> {
    check(path)?;
    if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
        fs::create_dir_all(directory)?;
    }
    let file = File::options().append(true).create(true).open(path)?;
    let identity = identity(&file.metadata()?);
    Ok((Lines { file, torn: false }, identity))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn read(path: &Path) -> String {
        fs::read_to_string(path).unwrap_or_else(|error| format!("{:?}", error.kind()))
    }

    #[test]
    fn a_full_file_is_rotated_and_old_files_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/er/n.log");
        let mut log = LogFile::open(&path, 10, 2).unwrap();
        for line in ["one\n", "two\n", "three\n", "a line that is longer than a file\n", "four\n", "five\n"] {
            log.write(line.as_bytes()).unwrap();
        }
        assert_eq!(read(&path), "four\nfive\n");
        assert_eq!(read(&log.old(1)), "a line that is longer than a file\n");
        assert_eq!(read(&log.old(2)), "three\n");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 3);
        let mut log = LogFile::open(&path, 10, 2).unwrap();
        log.write(b"six\n").unwrap();
        assert_eq!((read(&path), read(&log.old(1))), ("six\n".to_owned(), "four\nfive\n".to_owned()));
    }

    #[test]
    fn a_failed_rotation_keeps_writing_and_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("n.log");
        let mut log = LogFile::open(&path, 10, 1).unwrap();
        fs::create_dir(log.old(1)).unwrap();
        log.write(b"12345\n").unwrap();
        assert_eq!(log.trouble, None);
        (0..3).for_each(|_| log.write(b"12345\n").unwrap());
        assert_eq!(read(&path).len(), 24);
        assert!(log.trouble.take().is_some_and(|trouble| trouble.contains("n.log is full")));
        fs::remove_dir(log.old(1)).unwrap();
        log.write(b"after\n").unwrap();
        assert_eq!((read(&path).as_str(), read(&log.old(1)).len()), ("after\n", 24));
    }

    #[test]
    fn a_removed_or_renamed_file_is_recreated_for_the_next_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("logs/n.log");
        let mut log = LogFile::open(&path, 1000, 0).unwrap();
        log.write(b"one\n").unwrap();
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        log.write(b"two\n").unwrap();
        assert_eq!(read(&path), "two\n");
        let moved = directory.path().join("moved");
        fs::rename(&path, &moved).unwrap();
        log.write(b"three\n").unwrap();
        assert_eq!((read(&path).as_str(), read(&moved).as_str()), ("three\n", "two\n"));
        // The file cannot be recreated. The open file is first renamed, then unlinked.
        fs::rename(&path, &moved).unwrap();
        fs::create_dir(&path).unwrap();
        log.write(b"four\n").unwrap();
        assert_eq!(read(&moved), "three\nfour\n");
        fs::remove_file(&moved).unwrap();
        assert!(log.write(b"five\n").is_err());
        fs::remove_dir(&path).unwrap();
        log.write(b"six\n").unwrap();
        assert_eq!(read(&path), "six\n");
    }

    #[test]
    fn only_regular_files_are_opened() {
        let directory = tempfile::tempdir().unwrap();
        for path in [directory.path(), Path::new("/dev/null"), Path::new("/proc/nothing/n.log")] {
            assert!(LogFile::open(path, 10, 0).is_err(), "{}", path.display());
        }
    }

    #[test]
    fn a_partial_line_is_followed_by_a_newline() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut lines = Lines { file: File::from(std::os::fd::OwnedFd::from(writer)), torn: true };
        lines.write(b"whole\n").unwrap();
        lines.write(b"whole\n").unwrap();
        drop(lines);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "\nwhole\nwhole\n");
    }
}
