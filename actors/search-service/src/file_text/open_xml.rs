//! Office Open XML: which parts of `.docx`, `.xlsx` and `.pptx` have text, and in which order. A part can have any
//! name. The relationships of another part lead to it, and say what it is.

use super::archive::{Archive, FILES_MAX};
use super::sheet::Workbook;
use super::xml::{read_metadata, walk};
use super::{FileError, FileText, paragraphs};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const RELATIONSHIPS_MAX: usize = 10 * FILES_MAX;

/// The type of a relationship, and how the names of such parts usually begin after their first folder. The names find
/// the parts of a file that lacks some relationships.
type Kind = (&'static str, &'static [&'static str]);

const MAIN: Kind = ("officeDocument", &["document", "workbook", "presentation"]);
const METADATA: Kind = ("core-properties", &["core"]);
const CELL_TEXTS: Kind = ("sharedStrings", &["sharedStrings"]);
const STYLES: Kind = ("styles", &["styles"]);
/// The other parts with text. Each kind comes after those that lead to it.
const TEXTS: [Kind; 15] = [
    ("numbering", &[]),
    ("header", &["header"]),
    ("footer", &["footer"]),
    ("footnotes", &["footnotes"]),
    ("endnotes", &["endnotes"]),
    ("notesSlide", &["notesSlides/notes"]),
    ("slideLayout", &[]),
    ("slideMaster", &[]),
    ("comments", &["comments"]),
    ("threadedComment", &[]),
    ("drawing", &["drawings/drawing"]),
    ("chart", &["charts/chart"]),
    ("chartEx", &[]),
    ("chartUserShapes", &[]),
    ("diagramData", &["diagrams/data"]),
];
/// The types of relationships to files of any format.
const INSERTED: [&str; 4] = ["aFChunk", "subDocument", "package", "oleObject"];

struct Relationship {
    id: String,
    /// The last word of its type, which is the same in both editions of the standard.
    kind: String,
    /// The place of the part in the archive, or else the link to it.
    target: Result<usize, String>,
}

struct Package<'a, 'z> {
    file: &'a mut FileText,
    archive: &'a mut Archive<'z>,
    /// Those of the parts that were read so far.
    relationships: Vec<Relationship>,
    /// The places of the parts that were found so far.
    found: BTreeSet<usize>,
}

/// Adds the text of a file, and returns its content type.
pub(super) fn read(file: &mut FileText, archive: &mut Archive<'_>) -> Result<String, FileError> {
    let mut package = Package { file, archive, relationships: Vec::new(), found: BTreeSet::new() };
    package.add_relationships("")?;
    let kind = package.read_main_part()?;

    for kind in TEXTS {
        for name in package.find(kind) {
            let known = package.relationships.len();
            package.read_paragraphs(&name)?;

            // The workbook of a chart only repeats the values that the chart has.
            if kind.0.starts_with("chart") {
                let is_workbook = |of: &mut Relationship| INSERTED.contains(&&*of.kind);
                package.relationships.extract_if(known.., is_workbook).for_each(drop);
            }
        }
    }

    for kind in INSERTED {
        for name in package.find((kind, &[])) {
            package.archive.read_file(package.file, &name)?;
        }
    }
    for relationship in &package.relationships {
        match &*relationship.kind {
            "control" | "ctrlProp" => {
                package.file.warn("the labels and values of some form controls are not read")
            }
            "rdRichValue" => package.file.warn("pictures and linked data inside cells are not read"),
            _ => {}
        }
    }

    for name in package.find(METADATA) {
        let part = package.open(&name)?;
        read_metadata(package.file, &part, package.archive.allowance)?;
    }
    Ok(format!("application/vnd.openxmlformats-officedocument.{kind}"))
}

impl Package<'_, '_> {
    /// Reads the document, the sheets or the slides. Returns the end of the content type.
    fn read_main_part(&mut self) -> Result<&'static str, FileError> {
        let other =
            || FileError::Unreadable("it is an office file without a document, sheets or slides".to_owned());
        let name = self.find(MAIN).into_iter().next().ok_or_else(other)?;
        let (known, main) = (self.relationships.len(), self.open(&name)?);
        let (root, listed) = self.root_and_list(&main, &self.relationships[known..])?;

        match &*root {
            "document" => paragraphs::read(self.file, &main, self.archive.allowance)
                .map(|()| "wordprocessingml.document"),
            "workbook" => self.read_sheets(&main, &listed).map(|()| "spreadsheetml.sheet"),
            "presentation" => {
                // Only the masters that the slides lead to are shown.
                self.relationships.truncate(known);
                listed.iter().try_for_each(|slide| self.read_paragraphs(slide))?;
                Ok("presentationml.presentation")
            }
            _ => Err(other()),
        }
    }

    /// The name of the main part's first element, and the names of the sheets or slides that it lists.
    fn root_and_list(
        &self,
        main: &str,
        relationships: &[Relationship],
    ) -> Result<(String, Vec<String>), FileError> {
        let wrong = || FileError::Unreadable("its list of sheets or slides is damaged".to_owned());
        let mut targets: BTreeMap<_, _> = relationships.iter().map(|of| (&of.id, &of.target)).collect();

        let (mut root, mut parts, mut places) = (None, Vec::new(), BTreeSet::new());
        walk(main, true, self.archive.allowance, |tag| {
            root.get_or_insert_with(|| tag.name.to_owned());

            // The sections of a presentation repeat its slides, and sheets of macros can have an empty id.
            if matches!(tag.name, "sheet" | "sldId")
                && let Some(id) = tag.relation().filter(|id| !id.is_empty())
            {
                let Some(Ok(place)) = targets.remove(&id) else { return Err(wrong()) };
                parts.extend(places.insert(place).then(|| self.archive.names[*place].clone()));
            }
            Ok(())
        })?;
        Ok((root.unwrap_or_default(), parts))
    }

    fn read_sheets(&mut self, main: &str, sheets: &[String]) -> Result<(), FileError> {
        let mut workbook = Workbook::default();
        workbook.read_names(self.file, main, self.archive.allowance)?;
        if let Some(name) = self.find(CELL_TEXTS).first() {
            workbook.read_texts(&self.open(name)?, self.archive.allowance)?;
        }
        if let Some(name) = self.find(STYLES).first() {
            workbook.read_styles(&self.open(name)?, self.archive.allowance)?;
        }

        for name in sheets {
            let part = self.open(name)?;
            workbook.read_sheet(self.file, &part, self.archive.allowance)?;
        }
        Ok(())
    }

    fn read_paragraphs(&mut self, name: &str) -> Result<(), FileError> {
        let part = self.open(name)?;
        paragraphs::read(self.file, &part, self.archive.allowance)
    }

    /// The XML of a part. From now on the parts that it leads to are found.
    fn open(&mut self, name: &str) -> Result<String, FileError> {
        self.add_relationships(name)?;
        self.archive.text(self.file, name)
    }

    fn add_relationships(&mut self, source: &str) -> Result<(), FileError> {
        let (folder, name) = source.rsplit_once(['/', '\\']).unwrap_or(("", source));
        let list = format!("{folder}/_rels/{name}.rels");
        if !self.archive.has(&list) {
            return Ok(());
        }

        walk(&self.archive.text(self.file, &list)?, false, self.archive.allowance, |tag| {
            // A sheet can have a hyperlink in each cell.
            let kind =
                tag.attribute("Type").unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned();
            let Some(link) = tag.attribute("Target").filter(|_| kind != "hyperlink") else { return Ok(()) };
            if self.relationships.len() >= RELATIONSHIPS_MAX {
                return Err(FileError::Refused(format!(
                    "it has more than {RELATIONSHIPS_MAX} relationships"
                )));
            }

            let (id, target) =
                (tag.attribute("Id").unwrap_or_default(), self.archive.find(source, &link).ok_or(link));
            self.relationships.push(Relationship { id, kind, target });
            Ok(())
        })
    }

    /// The names of the parts of a kind that were not found before. Notes those that the archive lacks.
    fn find(&mut self, (kind, usual_names): Kind) -> Vec<String> {
        let mut places = Vec::new();
        for relationship in self.relationships.iter().filter(|of| of.kind.eq_ignore_ascii_case(kind)) {
            match &relationship.target {
                Ok(place) => places.push(*place),
                Err(link) => drop(self.file.skipped.insert(link.clone())),
            }
        }

        let names = &self.archive.names;
        let is_usual =
            |rest: &str| rest.ends_with(".xml") && usual_names.iter().any(|start| rest.starts_with(start));
        places.extend(
            (0..names.len())
                .filter(|place| names[*place].split_once('/').is_some_and(|(_, rest)| is_usual(rest))),
        );
        places
            .into_iter()
            .filter(|place| self.found.insert(*place))
            .map(|place| names[place].clone())
            .collect()
    }
}
