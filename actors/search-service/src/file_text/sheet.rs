//! The cells of `.xlsx`. A cell has only the number of its text, and only its format shows that a number is a date.

use super::xml::walk;
use super::{Allowance, FileError, FileText, NO_RESULTS, too_much_text};
use ringwork_search::limits::DOCUMENT_BYTES_MAX;
use ringwork_search::value::date_text;
use std::collections::BTreeMap;

const DAY_SECONDS: f64 = 86_400.0;
/// The number of 1 January 1970, in the two ways that days are counted.
const DAY_OF_1970: f64 = 25_569.0;
const DAY_OF_1970_FROM_1904: f64 = 24_107.0;
/// The days up to the year 9999.
const DAYS: std::ops::Range<f64> = 0.0..2_958_466.0;

/// What the sheets of a file share.
#[derive(Default)]
pub(super) struct Workbook {
    /// All texts of cells, and where each one ends.
    texts: String,
    text_ends: Vec<u32>,
    /// For each style, whether it shows a date or a time of day.
    date_styles: Vec<bool>,
    counts_from_1904: bool,
}

impl Workbook {
    /// Reads `workbook.xml`, and adds the names of the sheets.
    pub(super) fn read_names(
        &mut self,
        file: &mut FileText,
        xml: &str,
        allowance: &Allowance,
    ) -> Result<(), FileError> {
        walk(xml, true, allowance, |tag| {
            self.counts_from_1904 |= matches!(tag.attribute("date1904").as_deref(), Some("1" | "true"));
            tag.attribute("name").filter(|_| tag.name == "sheet").map_or(Ok(()), |name| file.push_line(&name))
        })
    }

    /// Reads `sharedStrings.xml`.
    pub(super) fn read_texts(&mut self, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
        walk(xml, true, allowance, |tag| {
            match (tag.name, tag.is_start()) {
                ("t", false) => self.texts.push_str(&unescaped(tag.text_before)),
                ("si", false) => self.text_ends.push(self.texts.len() as u32),
                _ => {}
            }
            if self.texts.len() > DOCUMENT_BYTES_MAX { Err(too_much_text()) } else { Ok(()) }
        })
    }

    /// Reads `styles.xml`.
    pub(super) fn read_styles(&mut self, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
        let (mut own_formats, mut is_for_cells) = (BTreeMap::new(), false);
        walk(xml, true, allowance, |tag| {
            let format = || tag.attribute("numFmtId").and_then(|id| id.parse::<u16>().ok()).unwrap_or(0);
            match (tag.name, tag.is_start()) {
                ("cellXfs", is_start) => is_for_cells = is_start,
                ("numFmt", true) => {
                    own_formats
                        .insert(format(), shows_date(&tag.attribute("formatCode").unwrap_or_default()));
                }
                ("xf", true) if is_for_cells => {
                    let is_known_date = matches!(format(), 14..=22 | 27..=36 | 45 | 47 | 50..=58);
                    self.date_styles.push(own_formats.get(&format()).copied().unwrap_or(is_known_date));
                }
                _ => {}
            }
            Ok(())
        })
    }

    /// Adds a line for each cell of a sheet, and for what is printed around it.
    pub(super) fn read_sheet(
        &self,
        file: &mut FileText,
        xml: &str,
        allowance: &Allowance,
    ) -> Result<(), FileError> {
        let (mut kind, mut is_date, mut lacks_result) = (String::new(), false, false);
        walk(xml, true, allowance, |tag| {
            match (tag.name, tag.is_start()) {
                ("c", true) => {
                    let style = tag.attribute("s").and_then(|style| style.parse().ok()).unwrap_or(0);
                    is_date = self.date_styles.get(style) == Some(&true);
                    kind = tag.attribute("t").unwrap_or_default();
                    file.end_line();
                }
                ("t", false) => file.push_words(&unescaped(tag.text_before))?,
                ("v", false) => {
                    // Only a text can be an empty result.
                    lacks_result &= tag.text_before.is_empty() && kind != "str";
                    self.push_value(file, tag.text_before.trim(), &kind, is_date)?;
                }

                // Libraries write a formula without computing it.
                ("f", false) => lacks_result = true,
                ("c", false) if std::mem::take(&mut lacks_result) => file.warn(NO_RESULTS),

                ("dataValidation", true) => {
                    tag.push_attributes(file, &["promptTitle", "prompt", "errorTitle", "error"])?;
                }
                (name, false) if name.ends_with("Header") || name.ends_with("Footer") => {
                    file.push_line(&without_codes(&unescaped(tag.text_before)))?;
                }
                _ => {}
            }
            Ok(())
        })?;
        file.end_line();
        Ok(())
    }

    fn push_value(
        &self,
        file: &mut FileText,
        value: &str,
        kind: &str,
        is_date: bool,
    ) -> Result<(), FileError> {
        match kind {
            _ if value.is_empty() => Ok(()),
            "s" => file.push_line(self.text(value).ok_or_else(no_text)?),
            "b" => file.push_line(if value == "0" { "FALSE" } else { "TRUE" }),
            "" | "n" => file.push_line(&self.number_text(value, is_date)),
            _ => file.push_line(&unescaped(value)),
        }
    }

    fn text(&self, number: &str) -> Option<&str> {
        let number: usize = number.parse().ok()?;
        let end = *self.text_ends.get(number)?;
        let start = number.checked_sub(1).map_or(0, |before| self.text_ends[before]);
        Some(&self.texts[start as usize..end as usize])
    }

    fn number_text(&self, value: &str, is_date: bool) -> String {
        // Files have 17 digits, such as 19.989999999999998. Programs show 15 of them.
        let rounded =
            value.parse::<f64>().ok().and_then(|number| format!("{number:.14e}").parse::<f64>().ok());
        let Some(number) = rounded else { return value.to_owned() };
        if !is_date || !DAYS.contains(&number) {
            return number.to_string();
        }

        let first_day = match number {
            _ if self.counts_from_1904 => DAY_OF_1970_FROM_1904,
            // Excel counts a 29 February 1900, which did not exist.
            ..60.0 => DAY_OF_1970 - 1.0,
            _ => DAY_OF_1970,
        };
        let text = date_text(((number - first_day) * DAY_SECONDS).round() as i64 * 1000);
        match text.trim_end_matches('Z').split_once('T') {
            Some((_, time)) if number < 1.0 => time.to_owned(),
            Some((day, "00:00:00")) => day.to_owned(),
            Some((day, time)) => format!("{day} {time}"),
            None => text,
        }
    }
}

fn no_text() -> FileError {
    FileError::Unreadable("a cell refers to a text that the file does not have".to_owned())
}

/// Whether a format has a letter for a part of a date, outside of its literal text. `[h]` counts hours, and is no date.
fn shows_date(format: &str) -> bool {
    let format = format.to_ascii_lowercase();
    let mut letters = format.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '[' if letters.as_str().starts_with(['h', 's']) || letters.as_str().starts_with("mm") => {
                return false;
            }
            '[' => drop(letters.find(|letter| *letter == ']')),
            '"' => drop(letters.find(|letter| *letter == '"')),
            '\\' | '_' | '*' => drop(letters.next()),
            'y' | 'm' | 'd' | 'h' | 's' => return true,
            _ => {}
        }
    }
    false
}

/// The text of a header or footer. An `&` begins the code of a font, a size, a color, a style, a position or a field.
fn without_codes(header: &str) -> String {
    let (mut text, mut letters) = (String::new(), header.chars().peekable());
    while let Some(letter) = letters.next() {
        match letters.next_if(|_| letter == '&') {
            None | Some('&') => text.push(letter),
            Some('"') => drop(letters.find(|letter| *letter == '"')),
            // A size rarely has three digits, but a year can follow it directly.
            Some('0'..='9') => drop(letters.next_if(char::is_ascii_digit)),
            Some('K') => drop(letters.nth("RRGGBB".len() - 1)),
            Some('B' | 'E' | 'H' | 'I' | 'O' | 'S' | 'U' | 'X' | 'Y') => {}
            Some(_) => text.push(' '),
        }
    }
    text
}

/// Control characters are written like `_x000D_`.
fn unescaped(text: &str) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("_x") {
        let digits = after.get(..5).and_then(|code| code.strip_suffix('_'));
        let letter = digits.and_then(|digits| char::from_u32(u32::from_str_radix(digits, 16).ok()?));
        result.push_str(before);
        match letter {
            Some(letter) => result.push(if letter.is_control() { ' ' } else { letter }),
            None => result.push_str("_x"),
        }
        rest = if letter.is_some() { &after[5..] } else { after };
    }
    result + rest
}
