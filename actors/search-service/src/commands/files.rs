//! Cuts a file of any size into its documents, each with its line. The node reads the documents themselves.

mod titles;

use crate::solr::{Dialect, Rows, declared_encoding};
use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;
use quick_xml::events::Event;
use ringwork_server::command::client::printable;
use ringwork_server::command::source::{STANDARD_INPUT, standard_input};
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

/// What is looked at to find the encoding and the format.
const START_BYTES: u64 = 64 * 1024;
/// The most that is read for one document, or for one object with commands.
const PART_BYTES_MAX: usize = 30 * 1024 * 1024;

/// How a batch is sent.
pub(super) struct Syntax {
    pub(super) kind: &'static str,
    pub(super) head: Vec<u8>,
    pub(super) tail: &'static [u8],
    /// Says what is left out of the file.
    pub(super) warning: Option<String>,
}

/// A document or a command.
#[derive(PartialEq, Debug)]
pub(super) struct Part {
    pub(super) line: usize,
    pub(super) text: Vec<u8>,
}

/// A file in UTF-8 that keeps what was read since the last part.
struct Recorded {
    file: Box<dyn BufRead>,
    kept: Vec<u8>,
    /// The line at which that begins.
    line: usize,
}

impl Read for Recorded {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(to)?;
        self.consume(count);
        Ok(count)
    }
}

impl BufRead for Recorded {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.kept.len() > PART_BYTES_MAX {
            return Err(io::Error::other("a document is too large, or a quote or a bracket is not closed"));
        }
        self.file.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        // These bytes are in the buffer already.
        self.kept.extend(self.file.fill_buf().unwrap_or_default().iter().take(count));
        self.file.consume(count);
    }
}

impl Recorded {
    /// The first bytes that were read, without the empty lines around them.
    fn take_part(&mut self, bytes: usize) -> Result<Part, String> {
        let text: Vec<u8> = self.kept.drain(..bytes).collect();
        let (first, lines) = (self.line, |bytes: &[u8]| memchr::memchr_iter(b'\n', bytes).count());
        self.line += lines(&text);

        let text = String::from_utf8(text).map_err(|error| {
            let line = first + lines(&error.as_bytes()[..error.utf8_error().valid_up_to()]);
            format!("line {line}: the file is not UTF-8; save it as UTF-8")
        })?;
        let trimmed = text.trim_start_matches(['\r', '\n']);
        let line = first + lines(&text.as_bytes()[..text.len() - trimmed.len()]);
        Ok(Part { line, text: trimmed.trim_end_matches(['\r', '\n']).into() })
    }

    fn take_all(&mut self) -> Result<Part, String> {
        self.take_part(self.kept.len())
    }

    fn failed(&self, error: impl std::fmt::Display) -> String {
        let blank = self.kept.len() - self.kept.trim_ascii_start().len();
        format!("line {}: {error}", self.line + memchr::memchr_iter(b'\n', &self.kept[..blank]).count())
    }
}

/// The parts of a file.
pub(super) struct Parts(Splitter);

enum Splitter {
    /// Also whether a list is open.
    Json(Recorded, bool),
    Csv(Rows<Recorded>),
    /// Also the start tag of the open `<add>` or `<delete>`, and its name.
    Xml(Box<quick_xml::Reader<Recorded>>, Option<(Vec<u8>, String)>),
}

/// `skip_lines` is the option for CSV.
pub(super) fn open(file: &Path, skip_lines: Option<usize>) -> Result<(Syntax, Parts), String> {
    let cannot =
        |error: io::Error| format!("cannot read {}: {error}", printable(&file.display().to_string()));
    match file == Path::new(STANDARD_INPUT) {
        true => split(standard_input(), skip_lines),
        false => split(Box::new(std::fs::File::open(file).map_err(cannot)?), skip_lines),
    }
    .map_err(cannot)?
}

/// The start of a file, and a reader for all of it.
fn peek(mut file: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut start = Vec::new();
    file.by_ref().take(START_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(file))))
}

fn split(file: Box<dyn Read>, skip_lines: Option<usize>) -> io::Result<Result<(Syntax, Parts), String>> {
    let (start, file) = peek(file)?;
    let declared = declared_encoding(&start).and_then(|label| Encoding::for_label(label.as_bytes()));
    let mut decoding = DecodeReaderBytesBuilder::new();
    decoding
        .encoding(declared.filter(|encoding| *encoding != encoding_rs::UTF_8))
        .utf8_passthru(true)
        .strip_bom(true);
    let (start, file) = peek(Box::new(decoding.build(file)))?;

    let file = Recorded { file: Box::new(BufReader::new(file)), kept: Vec::new(), line: 1 };
    let syntax = |kind, head: &[u8], tail| Syntax { kind, head: head.to_vec(), tail, warning: None };
    let has_bracketed_title = matches!(start.trim_ascii_start(), [b'[', b'A'..=b'Z' | 0x80.., ..]);
    Ok(Ok(match start.trim_ascii_start().first() {
        // A title may begin with a bracket.
        Some(_) if has_bracketed_title || skip_lines.is_some_and(|lines| lines > 0) => {
            return split_csv(file, &start, skip_lines);
        }
        None | Some(b'[' | b'{') => {
            (syntax("application/json", b"", b""), Parts(Splitter::Json(file, false)))
        }
        Some(b'<') => {
            let reader = Box::new(quick_xml::Reader::from_reader(file));
            (syntax("text/xml", b"<update>\n", b"</update>"), Parts(Splitter::Xml(reader, None)))
        }
        Some(_) => return split_csv(file, &start, skip_lines),
    }))
}

/// `start` is the beginning of the file.
fn split_csv(
    mut file: Recorded,
    start: &[u8],
    skip_lines: Option<usize>,
) -> io::Result<Result<(Syntax, Parts), String>> {
    let head = match titles::head_of(start, skip_lines) {
        Ok(head) => head,
        Err(why) => return Ok(Err(why)),
    };
    file.read_exact(&mut vec![0; head.skipped_bytes])?;
    file.kept.clear();

    let rows = Rows::new(file, Dialect::with_separator(head.separator), 1 + head.skipped_lines);
    let mut parts = Parts(Splitter::Csv(rows));
    Ok(parts.next_part().map(|names| {
        let names = names.map(|names| names.text).unwrap_or_default();
        let first_lines = [b"sep=", &[head.separator][..], b"\n", &names, b"\n"].concat();
        (Syntax { kind: "text/csv", head: first_lines, tail: b"", warning: head.warning }, parts)
    }))
}

impl Parts {
    pub(super) fn is_csv(&self) -> bool {
        matches!(self.0, Splitter::Csv(_))
    }

    /// `None` at the end of the file.
    pub(super) fn next_part(&mut self) -> Result<Option<Part>, String> {
        match &mut self.0 {
            Splitter::Json(file, is_in_list) => next_json(file, is_in_list),
            Splitter::Xml(reader, command) => next_xml(reader, command),
            Splitter::Csv(rows) => {
                // The reader's lines also count those that end with a carriage return alone.
                let Some((line, _)) = rows.next_row()? else { return Ok(None) };
                let line_ends = rows.input.kept.iter().take_while(|byte| b"\r\n".contains(byte)).count();
                rows.input.kept.drain(..line_ends);
                rows.input.line = line;
                rows.input.take_all().map(Some)
            }
        }
    }
}

/// The next object, alone or in a list.
fn next_json(file: &mut Recorded, is_in_list: &mut bool) -> Result<Option<Part>, String> {
    let (mut depth, mut is_in_text, mut is_escaped) = (0_usize, false, false);
    loop {
        let byte =
            match file.fill_buf().map(|bytes| bytes.first().copied()).map_err(|error| file.failed(error))? {
                Some(byte) => byte,
                None if depth == 0 && !*is_in_list => return Ok(None),
                None => return Err(file.failed("the file ends before a quote or a bracket is closed")),
            };
        file.consume(1);

        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_in_text => is_escaped = true,
            b'"' if depth > 0 => is_in_text = !is_in_text,
            _ if is_in_text => {}
            b'{' => depth += 1,
            // Alone, an object whose first field is named `add` or `commit` would be taken for a command.
            b'}' if depth == 1 && *is_in_list => {
                return file
                    .take_all()
                    .map(|part| Some(Part { text: [b"[", &part.text[..], b"]"].concat(), ..part }));
            }
            b'}' if depth == 1 => return file.take_all().map(Some),
            b'}' if depth > 1 => depth -= 1,
            _ if depth > 0 => {}
            b'[' | b']' if *is_in_list == (byte == b']') => *is_in_list = !*is_in_list,
            b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
            _ => return Err(file.failed("a document is a JSON object, which begins with {")),
        }
        if depth == 0 {
            file.take_all()?;
        }
    }
}

/// The next element within `<add>` or `<delete>`, in a command of its own.
fn next_xml(
    reader: &mut quick_xml::Reader<Recorded>,
    command: &mut Option<(Vec<u8>, String)>,
) -> Result<Option<Part>, String> {
    let (mut depth, mut buffer) = (0_usize, Vec::new());
    loop {
        buffer.clear();
        match reader.read_event_into(&mut buffer).map_err(|error| reader.get_ref().failed(error))? {
            Event::Start(tag) if depth == 0 && command.is_none() => {
                let name = tag.name().as_ref().to_owned();
                let start = format!("<{}>", tag.replace(['\r', '\n'], " ")).into_bytes();
                *command = (name != "update").then_some((start, name));
            }
            Event::Start(_) => depth += 1,
            Event::End(_) if depth == 0 => *command = None,
            Event::End(_) if depth > 1 => depth -= 1,
            Event::End(_) => break,
            Event::Empty(_) if depth == 0 => break,
            Event::Eof if depth == 0 && command.is_none() => return Ok(None),
            Event::Eof => return Err(reader.get_ref().failed("the file ends before an element is closed")),
            _ => {}
        }

        // After a text, the reader may have taken the `<` of the next element.
        let file = reader.get_mut();
        if depth == 0 {
            file.take_part(file.kept.len() - usize::from(file.kept.ends_with(b"<")))?;
        }
    }

    let mut part = reader.get_mut().take_all()?;
    if let Some((start, name)) = command {
        part.text = [&start[..], &part.text, format!("</{name}>").as_bytes()].concat();
    }
    Ok(Some(part))
}

/// Cuts a file into its parts, and discards them. For fuzzing.
pub fn read_file(bytes: &[u8]) {
    if let Ok(Ok((_, mut parts))) = split(Box::new(Cursor::new(bytes.to_vec())), None) {
        while let Ok(Some(_)) = parts.next_part() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each part with its line before it.
    fn parts(bytes: &[u8]) -> Result<Vec<String>, String> {
        let (_, mut parts) = split(Box::new(Cursor::new(bytes.to_vec())), None).unwrap()?;
        let all = std::iter::from_fn(|| parts.next_part().transpose());
        all.map(|part| part.map(|part| format!("{} {}", part.line, String::from_utf8_lossy(&part.text))))
            .collect()
    }

    #[test]
    fn files_are_cut_into_documents() {
        assert_eq!(
            parts(b"[{\"a\": \"}\\\"\"},\r\n\r\n {\"b\":\n{}}]").unwrap(),
            ["1 [{\"a\": \"}\\\"\"}]", "3 [{\"b\":\n{}}]"]
        );
        assert_eq!(
            parts(b"\xef\xbb\xbfsep=;\r\nid;t\r\n1;\"a\nb\"\r\n\r\n2;c").unwrap(),
            ["3 1;\"a\nb\"", "6 2;c"]
        );
        assert_eq!(parts(b"\xff\xfei\0d\0\n\0\xe9\0").unwrap(), ["2 é"]);

        let xml = b"<?xml version='1.0' encoding='latin1'?><update>\n\
                    <add a='b'>\n<doc><doc/>\xe9</doc></add><commit/></update>";
        assert_eq!(parts(xml).unwrap(), ["3 <add a='b'><doc><doc/>é</doc></add>", "3 <commit/>"]);
    }

    #[test]
    fn a_title_is_skipped_only_if_the_names_of_the_columns_are_certain() {
        assert_eq!(parts(b"Prices, March;;\r\n;;\r\n\r\nID;a;b\r\n1;2;3").unwrap(), ["5 1;2;3"]);
        assert_eq!(parts(b"sep=;\nPrices\n\"id\";a\n1;2").unwrap(), ["4 1;2"]);
        assert_eq!(parts(b"sku,name\nid,a\n").unwrap(), ["2 id,a"]);
        assert_eq!(parts(b"sku;city\n1;Reno\n2;Boise, ID").unwrap(), ["2 1;Reno", "3 2;Boise, ID"]);
        assert_eq!(parts(b"id,\"a\n(b)\"\n1,2\n3,4").unwrap(), ["3 1,2", "4 3,4"]);
        assert_eq!(parts(b"word\na; b\nc").unwrap(), ["2 a; b", "3 c"]);
        assert_eq!(parts(b"\"Prices\r\nof March\";\r\n\"a\n(b)\";id\n1;2").unwrap(), ["5 1;2"]);
        assert_eq!(parts(b"id,,\n1,2,3").unwrap(), ["2 1,2,3"]);

        let titled = b"[Draft];\n\nsku;a\n1;2";
        assert!(parts(titled).unwrap_err().contains("--skip-lines 2"));
        let (_, mut rest) = split(Box::new(Cursor::new(titled)), Some(2)).unwrap().unwrap();
        assert_eq!(rest.next_part().unwrap(), Some(Part { line: 4, text: b"1;2".into() }));
        assert!(split(Box::new(Cursor::new(titled)), Some(4)).unwrap().is_err());
    }

    #[test]
    fn a_title_that_is_too_long_to_be_certain_of_needs_the_option() {
        let titled = |rows: usize| parts(("title;\n".repeat(rows) + "id;a\n1;2").as_bytes());
        assert_eq!(titled(19).unwrap(), ["21 1;2"]);
        assert!(titled(20).unwrap_err().contains("--skip-lines 20"));
    }

    #[test]
    fn an_error_names_its_line() {
        for (bytes, line) in [
            (&b"{}\n{\"a\n"[..], 2),
            (b"[{},\n\n7]", 3),
            (b"id\n1\n\xe9\n", 3),
            (b"<add>\n<doc>", 2),
            (b"id\r1\r\"2\r3\r", 3),
        ] {
            assert!(parts(bytes).unwrap_err().starts_with(&format!("line {line}: ")), "{:?}", parts(bytes));
        }
    }
}
