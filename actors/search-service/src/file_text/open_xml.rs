//! Office Open XML: which parts of `.docx`, `.xlsx` and `.pptx` have text, and in which order.

use super::archive::{Archive, FILES_MAX};
use super::sheet::Workbook;
use super::xml::{Words, walk};
use super::{FileError, FileText};
use std::collections::BTreeMap;

const WORKBOOK: &str = "xl/workbook.xml";
const PRESENTATION: &str = "ppt/presentation.xml";
/// How the names of the other parts with text begin, after their first folder.
const TEXTS: [&str; 10] = [
    "document",
    "header",
    "footer",
    "footnotes",
    "endnotes",
    "notesSlides/notes",
    "comments",
    "drawings/drawing",
    "charts/chart",
    "diagrams/data",
];

/// Adds the text of a file with the parts `names`, and returns its content type.
pub(super) fn read(
    file: &mut FileText,
    archive: &mut Archive<'_>,
    names: &[String],
) -> Result<String, FileError> {
    let starting = |start: &'static str| names.iter().filter(move |name| name.starts_with(start));
    let has = |start| starting(start).next().is_some();
    let kind = if has("word/document") {
        "wordprocessingml.document"
    } else if has(WORKBOOK) {
        let (mut workbook, part) = (Workbook::default(), archive.text(file, WORKBOOK)?);
        workbook.read_names(file, &part, archive.allowance)?;
        for name in starting("xl/sharedStrings.xml") {
            workbook.read_texts(&archive.text(file, name)?, archive.allowance)?;
        }
        for name in starting("xl/styles.xml") {
            workbook.read_styles(&archive.text(file, name)?, archive.allowance)?;
        }

        for name in listed(file, archive, WORKBOOK, "sheet")? {
            let part = archive.text(file, &name)?;
            workbook.read_sheet(file, &part, archive.allowance)?;
        }
        "spreadsheetml.sheet"
    } else if has(PRESENTATION) {
        let slides = listed(file, archive, PRESENTATION, "sldId")?;
        archive.read_parts(file, &slides, Words::OfOpenXml)?;
        "presentationml.presentation"
    } else {
        return Err(FileError::Unreadable(
            "it is an office file without a document, sheets or slides".to_owned(),
        ));
    };

    for start in TEXTS {
        let is_such = |name: &&String| {
            name.split_once('/').is_some_and(|(_, rest)| rest.starts_with(start) && rest.ends_with(".xml"))
        };
        archive.read_parts(file, names.iter().filter(is_such), Words::OfOpenXml)?;
    }
    archive.read_parts(file, starting("docProps/core.xml"), Words::AreMetadata)?;
    Ok(format!("application/vnd.openxmlformats-officedocument.{kind}"))
}

/// The names of the parts that the elements called `element` of the part `main` refer to.
fn listed(
    file: &mut FileText,
    archive: &mut Archive<'_>,
    main: &str,
    element: &str,
) -> Result<Vec<String>, FileError> {
    let wrong = || FileError::Unreadable("its list of sheets or slides is damaged".to_owned());
    let (folder, name) = main.split_once('/').unwrap_or_default();

    let mut targets = BTreeMap::new();
    walk(&archive.text(file, &format!("{folder}/_rels/{name}.rels"))?, true, archive.allowance, |tag| {
        targets.extend(tag.attribute("Id").zip(tag.attribute("Target")));
        if targets.len() > FILES_MAX { Err(wrong()) } else { Ok(()) }
    })?;

    let mut parts = Vec::new();
    walk(&archive.text(file, main)?, true, archive.allowance, |tag| {
        // The sections of a presentation repeat its slides, and sheets of macros can have an empty id.
        if let Some(id) = tag.relation().filter(|id| tag.name == element && !id.is_empty()) {
            let target = targets.remove(&id).ok_or_else(wrong)?;
            parts.push(target.strip_prefix('/').map_or_else(|| format!("{folder}/{target}"), str::to_owned));
        }
        Ok(())
    })?;
    Ok(parts)
}
