//! Prints tables with aligned columns. Every cell is one line and is escaped for the terminal.

use crate::command::client::{CliError, explanation, write_line};
use std::io::Write;

/// The alignment of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Align {
    /// For text.
    Left,
    /// For numbers.
    Right,
}

/// A table with a header row.
#[derive(Debug)]
pub struct Table {
    aligns: Vec<Align>,
    /// The first row is the header.
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with these columns.
    pub fn new(columns: &[(&str, Align)]) -> Self {
        let head = columns.iter().map(|(title, _)| (*title).to_owned()).collect();
        Self { aligns: columns.iter().map(|(_, align)| *align).collect(), rows: vec![head] }
    }

    /// Adds a row; an empty cell is shown as a dash. Cells beyond the columns are left out.
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        let shown = |cell: &String| if cell.is_empty() { "-".to_owned() } else { explanation(cell) };
        self.rows.push(cells.iter().map(shown).collect());
    }

    /// Writes the table with two spaces between columns.
    pub fn write(&self, output: &mut dyn Write) -> Result<(), CliError> {
        let mut widths = vec![0; self.aligns.len()];
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }
        for row in &self.rows {
            let mut line = String::new();
            for ((cell, width), align) in row.iter().zip(&widths).zip(&self.aligns) {
                match align {
                    Align::Left => line.push_str(&format!("{cell:<width$}  ")),
                    Align::Right => line.push_str(&format!("{cell:>width$}  ")),
                }
            }
            write_line(output, line.trim_end())?;
        }
        Ok(())
    }
}

/// Formats a share of the ring as a percentage.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Formats a byte count with a binary unit.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let (mut value, mut unit) = (bytes as f64, "B");
    for next in UNITS {
        // A value that would round to 1024 uses the next unit.
        if value < 1023.95 {
            break;
        }
        (value, unit) = (value / 1024.0, next);
    }
    format!("{value:.1} {unit}")
}

/// Formats a count with the singular or plural noun.
pub fn counted(count: usize, one: &str, many: &str) -> String {
    if count == 1 { format!("1 {one}") } else { format!("{count} {many}") }
}

/// Small numbers in words.
pub fn in_words(number: usize) -> String {
    const WORDS: [&str; 13] = [
        "no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven",
        "twelve",
    ];
    WORDS.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

/// Maximum number of members listed by name in one line.
const NAMED_MAX: usize = 8;

/// Joins up to `NAMED_MAX` names and counts the rest.
pub fn named(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMED_MAX).map(String::as_str).collect();
    let rest = names.len().saturating_sub(NAMED_MAX);
    if rest == 0 { shown.join(", ") } else { format!("{} and {rest} more", shown.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_cells_are_escaped() {
        let mut table = Table::new(&[("node", Align::Left), ("share", Align::Right), ("at", Align::Left)]);
        table.row(["n1".to_owned(), percent(1.0 / 3.0), "Zürich".to_owned()]);
        table.row(["n\u{1b}[2J".to_owned(), percent(0.05), String::new()]);
        let mut output = Vec::new();
        table.write(&mut output).unwrap();
        assert_eq!(
            String::from_utf8(output).unwrap(),
            "node         share  at\nn1          33.3 %  Zürich\nn\\u{1b}[2J   5.0 %  -\n"
        );
        for (number, shown) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1_048_500, "1023.9 KiB"),
            (1_048_575, "1.0 MiB"),
            (50_000_000, "47.7 MiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(bytes(number), shown);
        }
        assert_eq!((in_words(3), in_words(40)), ("three".to_owned(), "40".to_owned()));
        assert_eq!(
            (counted(1, "move", "moves"), counted(0, "move", "moves")),
            ("1 move".into(), "0 moves".into())
        );
    }
}
