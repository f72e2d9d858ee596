//! Finds the text in a file. The content decides what kind of file it is, because uploads often have the wrong type.
//! `archive` reads ZIP, which contains `epub`, `open_document` and `open_xml`. The last has its cells in `sheet`, and
//! its other text in `paragraphs`. `pdf` calls `pdftotext`.

mod archive;
mod encoding;
mod epub;
mod html;
mod open_document;
mod open_xml;
mod paragraphs;
mod pdf;
mod sheet;
#[cfg(test)]
mod tests;
mod xml;

use ringwork_platform::time::{Clock, Moment};
use ringwork_search::limits::DOCUMENT_BYTES_MAX;
use ringwork_search::value::shown;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a file says about its kind and its encoding is within so many bytes of its start.
const HEAD_BYTES: usize = 1024;
/// A value of the metadata is cut after this size.
const METADATA_BYTES_MAX: usize = 4096;
/// The clock is read once for so many tags.
const TAGS_BETWEEN_CHECKS: usize = 1024;
/// A warning names so many of the files that were not read.
const NAMED_FILES_MAX: usize = 10;
/// It only marks where a line may end, and would keep its word from being found.
const SOFT_HYPHEN: char = '\u{ad}';
const NO_RESULTS: &str = "some formulas have no stored result; save the file with a spreadsheet program";
/// Markup that has one of these near its start is HTML.
const SIGNS_OF_HTML: [&str; 12] = [
    "<!doctype html",
    "<html",
    "<head>",
    "<body",
    "<title>",
    "<div",
    "<p>",
    "<p ",
    "<h1",
    "<br",
    "<a href",
    "<ul>",
];

/// What a file contains.
#[derive(Default, Debug)]
pub(super) struct FileText {
    pub(super) text: String,
    /// By the names that the fields have in Solr's sample schema.
    pub(super) metadata: BTreeMap<&'static str, String>,
    /// The files in an archive that have no text that can be read.
    skipped: BTreeSet<String>,
    /// Why the text may be wrong or incomplete.
    doubts: BTreeSet<String>,
}

/// Why a file has no [`FileText`].
#[derive(PartialEq, Debug)]
pub(super) enum FileError {
    /// It is damaged, encrypted, or of another kind.
    Unreadable(String),
    /// It is beyond a limit, or the node lacks something.
    Refused(String),
    /// The node has no time or no resources for it now.
    Unavailable(String),
}

/// What the files of one request may still take.
pub(super) struct Allowance {
    clock: Clock,
    ends: Moment,
    unpacked_bytes: usize,
}

impl Allowance {
    pub(super) fn new(clock: Clock, within: Duration) -> Self {
        Self { ends: clock.moment() + within, clock, unpacked_bytes: archive::UNPACKED_BYTES_MAX }
    }

    fn time_left(&self) -> Result<Duration, FileError> {
        Some(self.ends.saturating_sub(self.clock.moment()))
            .filter(|left| !left.is_zero())
            .ok_or_else(too_slow)
    }

    /// Call this for each tag, with its number.
    fn check_time(&self, tag: usize) -> Result<(), FileError> {
        if tag.is_multiple_of(TAGS_BETWEEN_CHECKS) { self.time_left().map(drop) } else { Ok(()) }
    }
}

fn too_slow() -> FileError {
    FileError::Unavailable("the file was not read within the timeout".to_owned())
}

fn unsupported(kind: &str) -> FileError {
    let supported = "text, HTML, XML, PDF, .docx, .xlsx, .pptx, OpenDocument, EPUB or ZIP";
    FileError::Unreadable(format!("it is {kind}; send {supported}"))
}

fn too_much_text() -> FileError {
    FileError::Refused(format!("it has more than {DOCUMENT_BYTES_MAX} bytes of text; split it"))
}

impl FileText {
    /// Reads a file. `announced` is its content type according to the sender, in lower case.
    pub(super) fn of(bytes: &[u8], announced: &str, allowance: &mut Allowance) -> Result<Self, FileError> {
        if bytes.is_empty() {
            return Err(FileError::Unreadable("it is empty".to_owned()));
        }

        let mut file = Self::default();
        let content_type = file.add(bytes, announced, allowance, 0)?;
        file.metadata.insert("content_type", content_type);
        file.text = file.text.trim().to_owned();
        if file.text.is_empty() {
            file.warn("the file has no text; words in images are not read");
        }
        Ok(file)
    }

    /// What was not read, and what may be wrong.
    pub(super) fn warnings(&self) -> Vec<String> {
        let names = self.skipped.iter().take(NAMED_FILES_MAX).map(|name| format!("{:?}", shown(name)));
        let (count, names) = (self.skipped.len(), names.collect::<Vec<_>>().join(", "));
        let skipped = format!("{count} of the files in the archive cannot be read, such as {names}");
        (count > 0).then_some(skipped).into_iter().chain(self.doubts.iter().cloned()).collect()
    }

    fn warn(&mut self, why: &str) {
        self.doubts.insert(why.to_owned());
    }

    /// Adds the text of a file that is within `depth` archives. Returns its content type.
    fn add(
        &mut self,
        bytes: &[u8],
        announced: &str,
        allowance: &mut Allowance,
        depth: usize,
    ) -> Result<String, FileError> {
        if bytes.starts_with(b"PK\x03\x04") {
            return archive::read(self, bytes, allowance, depth);
        }
        if pdf::is_pdf(bytes) {
            return pdf::read(self, bytes, allowance).map(|()| "application/pdf".to_owned());
        }

        if bytes.starts_with(b"\xd0\xcf\x11\xe0") {
            return Err(unsupported("an office file in an old format or with a password"));
        }

        let text = encoding::decoded(self, bytes, announced)?;
        let head = text[..text.floor_char_boundary(HEAD_BYTES)].trim_start().to_ascii_lowercase();
        if head.starts_with("{\\rtf") || head.starts_with("%!ps") {
            return Err(unsupported("RTF or PostScript"));
        }
        if is_mail(&text) {
            return Err(unsupported("a mail with encoded parts"));
        }

        let is_xml = head.starts_with("<?xml") || head.starts_with('<') && announced.contains("xml");
        let signs = if is_xml { &SIGNS_OF_HTML[..2] } else { &SIGNS_OF_HTML };
        let is_html = head.starts_with('<') && signs.iter().any(|sign| head.contains(sign));
        let content_type = if is_html || announced.contains("html") {
            html::read(self, &text, allowance).map(|()| "text/html")
        } else if is_xml && head.contains("<office:document ") {
            open_document::read_flat(self, &text, allowance).map(|()| "application/xml")
        } else if is_xml {
            xml::read(self, &text, allowance).map(|()| "application/xml")
        } else {
            self.push(&text).map(|()| "text/plain")
        };
        content_type.map(str::to_owned)
    }

    /// Adds text with each run of white space as one space.
    fn push_words(&mut self, text: &str) -> Result<(), FileError> {
        for (number, word) in text.split(|letter: char| letter.is_ascii_whitespace()).enumerate() {
            if number > 0 && !self.text.ends_with([' ', '\n']) {
                self.push(" ")?;
            }
            self.push(word)?;
        }
        Ok(())
    }

    fn push_line(&mut self, text: &str) -> Result<(), FileError> {
        self.end_line();
        self.push_words(text.trim())?;
        self.end_line();
        Ok(())
    }

    fn push(&mut self, text: &str) -> Result<(), FileError> {
        if self.text.len() + text.len() > DOCUMENT_BYTES_MAX {
            return Err(too_much_text());
        }
        self.text.extend(text.split(SOFT_HYPHEN));
        Ok(())
    }

    fn end_line(&mut self) {
        self.text.truncate(self.text.trim_end_matches(' ').len());
        if !self.text.ends_with('\n') {
            self.text.push('\n');
        }
    }

    /// Keeps the first value of a name that is known.
    fn note(&mut self, name: &str, value: &str) {
        let is_named = |known: &&str| known.eq_ignore_ascii_case(name);
        let field = ["title", "author", "subject", "description", "keywords"].into_iter().find(is_named);
        let value = value[..value.floor_char_boundary(METADATA_BYTES_MAX)].trim();
        if let Some(field) = field.filter(|_| !value.is_empty()) {
            self.metadata.entry(field).or_insert_with(|| value.to_owned());
        }
    }
}

/// Whether a text starts with the headers of a MIME message. Its words may be in base64.
fn is_mail(text: &str) -> bool {
    let is_header = |line: &&str| {
        line.starts_with([' ', '\t']) || line.split_once(':').is_some_and(|(name, _)| !name.contains(' '))
    };
    let is_version =
        |line: &str| line.get(..13).is_some_and(|name| name.eq_ignore_ascii_case("mime-version:"));
    text.lines().take_while(is_header).any(is_version)
}
