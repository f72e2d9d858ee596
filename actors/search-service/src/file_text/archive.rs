//! ZIP archives. Office files and books are archives of which only some parts have text.

use super::encoding::decoded;
use super::xml::{self, Words};
use super::{Allowance, FileError, FileText, html, open_xml};
use ringwork_search::value::shown;
use std::io::{Cursor, Read};
use zip::ZipArchive;

/// The most that the archives of one request may unpack to.
pub(super) const UNPACKED_BYTES_MAX: usize = 64 * 1024 * 1024;
pub(super) const FILES_MAX: usize = 10_000;
/// An archive may contain office files, which are archives themselves.
const DEPTH_MAX: usize = 2;

pub(super) struct Archive<'a> {
    zip: ZipArchive<Cursor<&'a [u8]>>,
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
    if depth >= DEPTH_MAX {
        return Err(FileError::Unreadable("archives are nested too deeply".to_owned()));
    }
    let zip = ZipArchive::new(Cursor::new(bytes)).map_err(damaged)?;
    if zip.len() > FILES_MAX {
        return Err(FileError::Refused(format!("it contains more than {FILES_MAX} files")));
    }

    // The tenth chapter comes after the ninth.
    let names = zip.file_names().flatten().filter(|name| !name.ends_with('/'));
    let mut names: Vec<String> = names.map(Into::into).collect();
    names.sort_by_cached_key(|name| {
        (name.replace(|letter: char| letter.is_ascii_digit(), ""), name.len(), name.clone())
    });
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let mut archive = Archive { zip, allowance };

    if has("[Content_Types].xml") {
        return open_xml::read(file, &mut archive, &names);
    }

    let named = if has("mimetype") { archive.unpack("mimetype")? } else { Vec::new() };
    let named = String::from_utf8_lossy(&named[..named.len().min(100)]).trim().to_owned();
    if named.starts_with("application/vnd.oasis.opendocument.") {
        archive.read_parts(file, [&"content.xml".to_owned()], Words::OfOpenDocument)?;
        archive.read_parts(file, names.iter().filter(|name| *name == "meta.xml"), Words::AreMetadata)?;
        return Ok(named);
    }
    if named == "application/epub+zip" {
        archive.read_parts(file, names.iter().filter(|name| name.ends_with(".opf")), Words::AreMetadata)?;
        for name in names.iter().filter(|name| name.ends_with("html") || name.ends_with(".htm")) {
            let page = archive.text(file, name)?;
            html::read(file, &page, archive.allowance)?;
        }
        return Ok(named);
    }

    archive.read_files(file, names, depth)?;
    Ok("application/zip".to_owned())
}

impl Archive<'_> {
    /// The size that an archive states is not trusted.
    fn unpack(&mut self, name: &str) -> Result<Vec<u8>, FileError> {
        self.allowance.time_left()?;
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

    pub(super) fn read_parts<'n>(
        &mut self,
        file: &mut FileText,
        names: impl IntoIterator<Item = &'n String>,
        words: Words,
    ) -> Result<(), FileError> {
        for name in names {
            let part = self.text(file, name)?;
            xml::read(file, &part, words, self.allowance)?;
            file.end_line();
        }
        Ok(())
    }

    /// Adds the name and the text of each file. Their metadata is not that of the archive.
    fn read_files(&mut self, file: &mut FileText, names: Vec<String>, depth: usize) -> Result<(), FileError> {
        for name in names {
            file.push_line(&name)?;
            match self.unpack(&name).and_then(|bytes| file.add(&bytes, "", self.allowance, depth + 1)) {
                Ok(_) => {}
                Err(FileError::Unreadable(_)) => file.skipped.push(name),
                Err(refused) => return Err(refused),
            }
        }
        file.metadata.clear();
        Ok(())
    }
}
