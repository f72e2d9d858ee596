//! ZIP archives. Office files and books are archives of which only some parts have text.

use super::encoding::decoded;
use super::{Allowance, FileError, FileText, epub, open_document, open_xml};
use ringwork_http::percent;
use ringwork_search::value::shown;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use zip::ZipArchive;

/// The most that the archives of one request may unpack to.
pub(super) const UNPACKED_BYTES_MAX: usize = 64 * 1024 * 1024;
pub(super) const FILES_MAX: usize = 10_000;
/// The name of a part is read again for each link in it.
pub(super) const NAME_BYTES_MAX: usize = 4096;
/// An archive may contain office files, which are archives themselves.
const DEPTH_MAX: usize = 2;

pub(super) struct Archive<'a> {
    zip: ZipArchive<Cursor<&'a [u8]>>,
    /// The names of its files. The tenth chapter comes after the ninth.
    pub(super) names: Vec<String>,
    /// The place of each in `names`, by its [`normalized`] name.
    places: BTreeMap<String, usize>,
    /// The number of archives around it.
    depth: usize,
    pub(super) allowance: &'a mut Allowance,
}

fn damaged(error: impl std::fmt::Display) -> FileError {
    FileError::Unreadable(format!("the archive cannot be read: {error}"))
}

/// Adds the text of an archive, and returns its content type.
pub(super) fn read(
    file: &mut FileText,
    bytes: &[u8],
    allowance: &mut Allowance,
    depth: usize,
) -> Result<String, FileError> {
    let mut archive = Archive::open(bytes, allowance, depth)?;
    if archive.zip.file_names().flatten().count() < archive.zip.len() {
        file.warn("some files in the archive have a damaged name and are not read");
    }
    if archive.has("[Content_Types].xml") {
        return open_xml::read(file, &mut archive);
    }

    let named = if archive.has("mimetype") { archive.unpack("mimetype")? } else { Vec::new() };
    let named = String::from_utf8_lossy(&named[..named.len().min(100)]);
    let named = named.trim_start_matches('\u{feff}').trim().to_owned();
    if named.starts_with("application/vnd.oasis.opendocument.") {
        return open_document::read(file, &mut archive).map(|()| named);
    }
    if named == "application/epub+zip" {
        return epub::read(file, &mut archive).map(|()| named);
    }

    for name in archive.names.clone() {
        file.push_line(&name)?;
        archive.read_file(file, &name)?;
    }
    Ok("application/zip".to_owned())
}

/// The form in which the names of parts are compared. Programs differ in case, slashes and percent-encoding.
fn normalized(name: &str) -> String {
    let (name, mut steps) =
        (String::from_utf8_lossy(&percent::decode(name, false)).to_lowercase(), Vec::new());
    for step in name.split(['/', '\\']) {
        match step {
            "" | "." => {}
            ".." => drop(steps.pop()),
            _ => steps.push(step),
        }
    }
    steps.join("/")
}

impl<'a> Archive<'a> {
    fn open(bytes: &'a [u8], allowance: &'a mut Allowance, depth: usize) -> Result<Self, FileError> {
        if depth >= DEPTH_MAX {
            return Err(FileError::Unreadable("archives are nested too deeply".to_owned()));
        }
        let zip = ZipArchive::new(Cursor::new(bytes)).map_err(damaged)?;
        if zip.len() > FILES_MAX {
            return Err(FileError::Refused(format!("it contains more than {FILES_MAX} files")));
        }
        if zip.file_names().flatten().any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(FileError::Refused(format!(
                "the name of a file in it has more than {NAME_BYTES_MAX} bytes"
            )));
        }

        let names = zip.file_names().flatten().filter(|name| !name.ends_with(['/', '\\']));
        let mut names: Vec<String> = names.map(Into::into).collect();
        names.sort_by_cached_key(|name| {
            (name.replace(|letter: char| letter.is_ascii_digit(), ""), name.len(), name.clone())
        });
        let places = names.iter().map(|name| normalized(name)).zip(0..).collect();
        Ok(Self { zip, names, places, depth, allowance })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.find("", name).is_some()
    }

    /// The place in `names` of the part that a link in the part `source` leads to.
    pub(super) fn find(&self, source: &str, link: &str) -> Option<usize> {
        let name = if link.starts_with('/') { link.to_owned() } else { format!("{source}/../{link}") };
        self.places.get(&normalized(&name)).copied()
    }

    /// The size that an archive states is not trusted.
    fn unpack(&mut self, name: &str) -> Result<Vec<u8>, FileError> {
        self.allowance.time_left()?;
        let spelled = self.find("", name).filter(|_| self.zip.index_for_name(name).is_none());
        let name = spelled.map_or(name, |place| &self.names[place]);

        let (left, mut bytes) = (&mut self.allowance.unpacked_bytes, Vec::new());
        let part = self.zip.by_name(name).map_err(|error| damaged(format!("{:?}: {error}", shown(name))))?;
        let result = part.take(*left as u64 + 1).read_to_end(&mut bytes);

        let too_large = || FileError::Refused(format!("it unpacks to more than {UNPACKED_BYTES_MAX} bytes"));
        *left = left.checked_sub(bytes.len()).ok_or_else(too_large)?;
        result.map(|_| bytes).map_err(damaged)
    }

    pub(super) fn text(&mut self, file: &mut FileText, name: &str) -> Result<String, FileError> {
        Ok(decoded(file, &self.unpack(name)?, "")?.into_owned())
    }

    /// Adds the text of a file of any kind, or notes that it cannot be read. Its metadata is not that of the archive.
    pub(super) fn read_file(&mut self, file: &mut FileText, name: &str) -> Result<(), FileError> {
        // A piece of a page need not look like HTML.
        let announced = if is_page(name) { "text/html" } else { "" };
        let metadata = std::mem::take(&mut file.metadata);
        file.end_line();
        let read =
            self.unpack(name).and_then(|bytes| file.add(&bytes, announced, self.allowance, self.depth + 1));
        file.end_line();
        file.metadata = metadata;

        if let Err(FileError::Unreadable(_)) = read {
            file.skipped.insert(name.to_owned());
            return Ok(());
        }
        read.map(drop)
    }
}

pub(super) fn is_page(name: &str) -> bool {
    [".html", ".xhtml", ".htm"].iter().any(|end| name.to_lowercase().ends_with(end))
}
