//! The text in a part of Office Open XML: paragraphs, formulas, drawings and charts. Most elements hold settings, and
//! tags can be inside a word.

use super::xml::{Tag, walk};
use super::{Allowance, FileError, FileText};

/// The elements that end a word: paragraphs, spaces, notes, pictures, values of charts, and the parts of formulas.
const ENDING_WORDS: [&str; 24] = [
    "p",
    "br",
    "cr",
    "tab",
    "ptab",
    "rt",
    "comment",
    "cm",
    "text",
    "pt",
    "v",
    "oMath",
    "num",
    "den",
    "e",
    "sub",
    "sup",
    "deg",
    "fName",
    "lim",
    "footnoteReference",
    "endnoteReference",
    "inline",
    "name",
];
/// What these letters mean depends on the font.
const PRIVATE_LETTERS: std::ops::RangeInclusive<char> = '\u{e000}'..='\u{f8ff}';

pub(super) fn read(file: &mut FileText, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
    let (mut is_template, mut is_placeholder, mut reader) = (false, false, Reader::default());
    walk(xml, true, allowance, |tag| {
        // A slide shows the shapes of its layout and its master, except for those like "Click to add a title".
        match tag.name {
            "sldLayout" | "sldMaster" => is_template = true,
            "ph" => is_placeholder = is_template,
            "sp" => is_placeholder = false,
            _ if is_placeholder => {}
            _ => reader.read_tag(file, &tag)?,
        }
        Ok(())
    })?;
    file.end_line();
    Ok(())
}

#[derive(Default)]
struct Reader {
    /// In a drop-down list: how many entries still come before the chosen one.
    entries_before: Option<usize>,
    /// Whether the current drawing has a description. The picture in it repeats that.
    is_described: bool,
    /// Such a field can have a sample, such as `<number>`.
    is_in_slide_number: bool,
    /// Hidden text is read, but is no part of the words around it.
    is_in_hidden_run: bool,
}

impl Reader {
    fn read_tag(&mut self, file: &mut FileText, tag: &Tag<'_>) -> Result<(), FileError> {
        match (tag.name, tag.is_start()) {
            ("fld", _) => {
                self.is_in_slide_number = tag.attribute("type").is_some_and(|kind| kind == "slidenum")
            }
            _ if self.is_in_slide_number => {}
            ("t" | "text" | "v" | "pt" | "name", false) => file.push_words(tag.text_before)?,
            ("r", true) => self.is_in_hidden_run = false,
            ("vanish", true) if !matches!(tag.attribute("val").as_deref(), Some("0" | "false" | "off")) => {
                self.is_in_hidden_run = true;
                file.end_line();
            }
            ("r", false) if self.is_in_hidden_run => file.end_line(),
            ("noBreakHyphen", true) => file.push("-")?,
            ("sym" | "symEx", true) => {
                tag.attribute("char").map_or(Ok(()), |code| push_symbol(file, &code))?
            }
            // Watermarks, WordArt and older pictures.
            ("textpath" | "shape", true) => tag.push_attributes(file, &["string", "alt"])?,
            ("cNvPr", true) if std::mem::take(&mut self.is_described) => {}
            ("docPr" | "cNvPr", true) => {
                self.is_described = tag.name == "docPr" && tag.attribute("descr").is_some();
                tag.push_attributes(file, &["title", "descr"])?;
            }
            ("lvlText", true) => tag.check_list_label(file, &["val"]),
            ("ddList", true) => self.entries_before = Some(0),
            ("result", true) => {
                self.entries_before = tag.attribute("val").and_then(|number| number.parse().ok())
            }
            ("listEntry", true) => {
                if self.entries_before == Some(0) {
                    tag.push_attributes(file, &["val"])?;
                }
                self.entries_before = self.entries_before.and_then(|count| count.checked_sub(1));
            }
            _ => {}
        }

        if ENDING_WORDS.contains(&tag.name) {
            file.end_line();
        }
        Ok(())
    }
}

fn push_symbol(file: &mut FileText, hexadecimal: &str) -> Result<(), FileError> {
    let letter = u32::from_str_radix(hexadecimal, 16).ok().and_then(char::from_u32);
    let letter = letter.filter(|letter| !letter.is_control() && !PRIVATE_LETTERS.contains(letter));
    if letter.is_none() {
        file.warn("some symbols have a meaning only in their font and were replaced");
    }
    file.push(&letter.unwrap_or(char::REPLACEMENT_CHARACTER).to_string())
}
