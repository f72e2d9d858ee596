//! EPUB. The package document lists the chapters in their order, and they can have any names.

use super::archive::{Archive, FILES_MAX, is_page};
use super::xml::{read_metadata, walk};
use super::{FileError, FileText, html};
use std::collections::{BTreeMap, BTreeSet};

const CONTAINER: &str = "META-INF/container.xml";

pub(super) fn read(file: &mut FileText, archive: &mut Archive<'_>) -> Result<(), FileError> {
    let mut package = None;
    if archive.has(CONTAINER) {
        walk(&archive.text(file, CONTAINER)?, false, archive.allowance, |tag| {
            package = package.or_else(|| archive.find("", &tag.attribute("full-path")?));
            Ok(())
        })?;
    }
    let package = package.or_else(|| archive.names.iter().position(|name| name.ends_with(".opf")));

    // The table of contents need not be a chapter.
    let mut pages = package.map(|place| chapters(file, archive, place)).transpose()?.unwrap_or_default();
    pages.extend((0..archive.names.len()).filter(|place| is_page(&archive.names[*place])));

    let mut done = BTreeSet::new();
    for place in pages.into_iter().filter(|place| done.insert(*place)) {
        let name = archive.names[place].clone();
        match archive.text(file, &name) {
            Ok(page) => html::read(file, &page, archive.allowance)?,
            // A chapter can be a picture. A page that is no text is encrypted.
            Err(FileError::Unreadable(_)) if !is_page(&name) => drop(file.skipped.insert(name)),
            Err(error) => return Err(error),
        }
        file.end_line();
    }
    Ok(())
}

/// Reads the package document, and returns the places of the chapters in the archive.
fn chapters(file: &mut FileText, archive: &mut Archive<'_>, package: usize) -> Result<Vec<usize>, FileError> {
    let package = archive.names[package].clone();
    let xml = archive.text(file, &package)?;
    read_metadata(file, &xml, archive.allowance)?;

    let (mut links, mut listed, mut chapters) = (BTreeMap::new(), 0, Vec::new());
    walk(&xml, false, archive.allowance, |tag| {
        links.extend(tag.attribute("id").zip(tag.attribute("href")).inspect(|_| listed += 1));
        if listed > FILES_MAX {
            return Err(FileError::Refused(format!("it lists more than {FILES_MAX} files")));
        }

        if let Some(link) = tag.attribute("idref").and_then(|id| links.remove(&id)) {
            match archive.find(&package, &link) {
                Some(place) => chapters.push(place),
                None => drop(file.skipped.insert(link)),
            }
        }
        Ok(())
    })?;
    Ok(chapters)
}
