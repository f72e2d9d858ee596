//! PDF is read by Poppler's `pdftotext`. In a process of its own, a hostile file cannot take the node's memory, and its
//! time can be limited.

use super::{Allowance, FileError, FileText, HEAD_BYTES, html, too_much_text, too_slow};
use flate2::bufread::ZlibDecoder;
use memchr::memmem::{find, find_iter};
use ringwork_search::limits::DOCUMENT_BYTES_MAX;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;

const PAGE_END: char = '\x0c';
/// How much of a file's compressed objects is searched for comments and bookmarks.
const OBJECT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Other bytes may come before the header. A text that only mentions the header lacks the objects or the end.
pub(super) fn is_pdf(bytes: &[u8]) -> bool {
    let Some(start) = find(&bytes[..bytes.len().min(HEAD_BYTES)], b"%PDF-") else { return false };
    let tail = &bytes[bytes.len().saturating_sub(HEAD_BYTES)..];
    matches!(bytes[..start].trim_ascii(), b"" | b"\xef\xbb\xbf")
        || find(tail, b"%%EOF").is_some() && find(bytes, b"endobj").is_some()
}

pub(super) fn read(file: &mut FileText, bytes: &[u8], allowance: &Allowance) -> Result<(), FileError> {
    let (text, has_complained) = convert(bytes, &[], allowance)?;
    for page in text.split_terminator(PAGE_END) {
        file.push(page)?;
        if page.trim().is_empty() {
            file.warn("some pages of the PDF have no text; words in images are not read");
        }
    }

    // An attached file is a stream, and the type of a stream is never compressed.
    if find(bytes, b"/EmbeddedFile").is_some() {
        file.warn("the files that are attached to the PDF are not read");
    }

    warn_of_unread_text(file, bytes);
    look_into_object_streams(file, bytes, allowance)?;

    // Many files have harmless faults, so this is no reason to refuse one.
    if has_complained {
        file.warn("the PDF has errors, so some text may be wrong or missing");
    }

    // Only this form has the metadata, but some versions do not escape the text in it.
    let (page, _) = convert(bytes, &["-htmlmeta", "-l", "1"], allowance)?;
    html::read(file, page.split("<body>").next().unwrap_or_default(), allowance)
}

fn warn_of_unread_text(file: &mut FileText, objects: &[u8]) {
    if has_value(objects, b"/Contents", b"(<") {
        file.warn("the comments of the PDF are not read");
    }
    if has_value(objects, b"/Outlines", b"123456789") {
        file.warn("the bookmarks of the PDF are not read");
    }
}

/// Since PDF 1.5, objects can be stored in compressed streams.
fn look_into_object_streams(
    file: &mut FileText,
    bytes: &[u8],
    allowance: &Allowance,
) -> Result<(), FileError> {
    let mut room_bytes = OBJECT_BYTES_MAX;
    for at in find_iter(bytes, b"/ObjStm") {
        allowance.time_left()?;
        let Some(length) = find(&bytes[at..], b"stream") else { break };
        let stream = bytes[at + length + "stream".len()..].trim_ascii_start();

        let mut objects = Vec::new();
        let unpacked = ZlibDecoder::new(stream).take(room_bytes).read_to_end(&mut objects);
        warn_of_unread_text(file, &objects);

        // The stream may be encrypted, or have another filter.
        room_bytes -= objects.len() as u64;
        if unpacked.is_err() || room_bytes == 0 {
            file.warn("if the PDF has comments or bookmarks, they are not read");
            break;
        }
    }
    Ok(())
}

/// Whether the name has a value that begins with one of these bytes: a text with a bracket, a reference with a digit.
fn has_value(bytes: &[u8], name: &[u8], first_bytes: &[u8]) -> bool {
    let mut values = find_iter(bytes, name).map(|at| bytes[at + name.len()..].trim_ascii_start());
    values.any(|value| value.first().is_some_and(|first| first_bytes.contains(first)))
}

/// Returns what the program has written, and whether it has reported an error.
fn convert(bytes: &[u8], options: &[&str], allowance: &Allowance) -> Result<(String, bool), FileError> {
    let within = allowance.time_left()?;
    let mut command = Command::new("pdftotext");
    command.args(["-enc", "UTF-8"]).args(options).args(["-", "-"]);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = started.map_err(|error| match error.kind() {
        ErrorKind::NotFound => FileError::Refused(
            "PDF needs the program pdftotext on the node; install poppler-utils".to_owned(),
        ),
        _ => FileError::Unavailable(format!("pdftotext cannot be started: {error}")),
    })?;
    limit_memory(&child);

    // The program reads all of its input before it writes anything. Its end also ends the threads.
    let (pipes, (sender, receiver)) = (child.stdin.take().zip(child.stdout.take()), channel());
    let exchange = move || {
        let Some((mut input, output)) = pipes else { return };
        let (_, mut text) = (input.write_all(bytes), Vec::new());
        drop(input);
        let _ = sender.send(output.take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut text).map(|_| text));
    };
    let (errors, mut has_complained) = (child.stderr.take(), false);
    let read_errors = || {
        let Some(errors) = errors else { return };
        for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
            has_complained |= line.starts_with(b"Syntax Error");
        }
    };
    let text = std::thread::scope(|scope| {
        let builder = || std::thread::Builder::new().name("ringwork-pdf".to_owned());
        let thread =
            builder().spawn_scoped(scope, read_errors).and_then(|_| builder().spawn_scoped(scope, exchange));
        let text = match thread.map(|_| receiver.recv_timeout(within)) {
            Ok(Ok(Ok(text))) if text.len() <= DOCUMENT_BYTES_MAX => return Ok(text),
            Ok(Ok(Ok(_))) => Err(too_much_text()),
            Ok(Err(_)) => Err(too_slow()),
            Ok(Ok(Err(error))) | Err(error) => {
                Err(FileError::Unavailable(format!("pdftotext has failed: {error}")))
            }
        };
        let _ = child.kill();
        text
    });

    let has_succeeded = child.wait().is_ok_and(|status| status.success());
    let text = String::from_utf8_lossy(&text?).into_owned();
    has_succeeded
        .then_some((text, has_complained))
        .ok_or_else(|| FileError::Unreadable("the PDF is damaged or has a password".to_owned()))
}

#[cfg(target_os = "linux")]
fn limit_memory(child: &Child) {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};
    const MEMORY_BYTES_MAX: Option<u64> = Some(1024 * 1024 * 1024);

    // This fails if the program has ended, or already has a lower limit.
    let limit = Rlimit { current: MEMORY_BYTES_MAX, maximum: MEMORY_BYTES_MAX };
    let _ = prlimit(Some(Pid::from_child(child)), Resource::As, limit);
}

#[cfg(not(target_os = "linux"))]
fn limit_memory(_: &Child) {}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, bufread::ZlibEncoder};
    use ringwork_platform::time::Clock;
    use std::time::Duration;

    fn stream(objects: &[u8]) -> Vec<u8> {
        let mut stream = b"<< /Type /ObjStm /Filter /FlateDecode >> stream\r\n".to_vec();
        ZlibEncoder::new(objects, Compression::fast()).read_to_end(&mut stream).unwrap();
        [&stream[..], b"\nendstream\n"].concat()
    }

    fn warnings(bytes: &[u8]) -> String {
        let mut file = FileText::default();
        let allowance = Allowance::new(Clock::system(), Duration::from_secs(600));
        look_into_object_streams(&mut file, bytes, &allowance).unwrap();
        file.warnings().concat()
    }

    #[test]
    fn compressed_comments_are_noticed() {
        let page = stream(b"<< /Type /Page /Contents 4 0 R >>");
        assert_eq!(warnings(&page), "");
        assert!(warnings(&[page, stream(b"<< /Contents (why?) >>")].concat()).starts_with("the comments"));

        assert!(warnings(b"/ObjStm >> stream\nencrypted").starts_with("if the PDF has"));
        assert!(warnings(&stream(&vec![b' '; 1 << 20]).repeat(17)).starts_with("if the PDF has"));
    }
}
