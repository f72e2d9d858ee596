//! Finds the line of a CSV file that names the columns. A spreadsheet often has a title above it.

use crate::solr::{Dialect, Rows, first_row_bytes, separator_of};

/// How many lines are looked at for the names.
const TITLE_LINES_MAX: usize = 20;

/// What comes before the names of the columns.
pub(super) struct Head {
    pub(super) separator: u8,
    pub(super) skipped_lines: usize,
    pub(super) skipped_bytes: usize,
    pub(super) warning: Option<String>,
}

/// `start` is the beginning of the file. `skip_lines` counts the rows that a spreadsheet shows, so not `sep=;`.
pub(super) fn head_of(start: &[u8], skip_lines: Option<usize>) -> Result<Head, String> {
    let (first_separator, is_named) = separator_of(start);
    let all = rows_of(start);
    let lines = all.get(usize::from(is_named)..).unwrap_or_default();
    let separator_in = |text: &[u8]| if is_named { first_separator } else { separator_of(text).0 };

    let skipped = match skip_lines {
        Some(count) if count > 0 && count >= lines.len() => {
            return Err(format!(
                "--skip-lines {count}: the start of the file has only {} lines",
                lines.len()
            ));
        }
        Some(count) => count,
        None => title_lines(lines, separator_in)?,
    };

    let skipped_bytes = all.iter().take(usize::from(is_named) + skipped).map(|row| row.len()).sum();
    let title = &start[..skipped_bytes];
    let line_ends = memchr::memchr2_iter(b'\r', b'\n', title);
    let skipped_lines = line_ends.filter(|at| !title[*at..].starts_with(b"\r\n")).count();
    let warning = (skip_lines.is_none() && skipped > 0).then(|| {
        format!("the columns are named in line {}, so the title above it is left out", skipped_lines + 1)
    });
    Ok(Head { separator: separator_in(&start[skipped_bytes..]), skipped_lines, skipped_bytes, warning })
}

/// A title has at most one cell in each line. It is certain to be one if a later line has a column `id`.
fn title_lines(lines: &[&[u8]], separator_in: impl Fn(&[u8]) -> u8) -> Result<usize, String> {
    let has_id = |cells: &[String]| cells.iter().any(|cell| cell.eq_ignore_ascii_case("id"));
    let lines = Vec::from_iter(lines.iter().enumerate().filter(|(_, line)| !line.trim_ascii().is_empty()));
    let is_table_from = |at: usize| {
        let separator = separator_in(lines[at].1);
        let width = |at: usize| Some(cells(lines.get(at)?.1, separator)?.len());
        filled_cells(lines[at].1, separator).len() > 1 && width(at) == width(at + 1)
    };

    let Some((_, first)) = lines.first() else { return Ok(0) };
    if cells(first, separator_in(first)).is_none_or(|names| has_id(&names)) || is_table_from(0) {
        return Ok(0);
    }

    let mut likely = None;
    for (at, (number, line)) in lines.iter().enumerate().take(TITLE_LINES_MAX).skip(1) {
        let separator = separator_in(line);
        let names = filled_cells(line, separator);
        if names.len() < 2 || lines[..at].iter().any(|(_, above)| filled_cells(above, separator).len() > 1) {
            continue;
        }
        if has_id(&names) {
            return Ok(*number);
        }
        likely = likely.or(is_table_from(at).then_some(number));
    }

    // A title that is too long to be certain of.
    let has_names = |line: &[u8]| has_id(&filled_cells(line, separator_in(line)));
    let likely = likely.or_else(|| {
        let at = lines
            .iter()
            .position(|(_, line)| filled_cells(line, separator_in(line)).len() > 1 && has_names(line))?;
        (at >= TITLE_LINES_MAX && filled_cells(first, separator_in(first)).len() <= 1).then(|| &lines[at].0)
    });

    likely.map_or(Ok(0), |number| {
        Err(format!(
            "the first line has one value and later ones have more, so it seems to be a title; say how many lines come \
             before the names of the columns, as with --skip-lines {number}, or 0 if there are none"
        ))
    })
}

/// `None` if the line is no whole row.
fn cells(line: &[u8], separator: u8) -> Option<Vec<String>> {
    let (_, cells) = Rows::new(line, Dialect::with_separator(separator), 1).next_row().ok()??;
    Some(cells.iter().map(|cell| cell.text().trim().to_owned()).collect())
}

fn filled_cells(line: &[u8], separator: u8) -> Vec<String> {
    cells(line, separator).into_iter().flatten().filter(|text| !text.is_empty()).collect()
}

/// Each row with its end.
fn rows_of(mut text: &[u8]) -> Vec<&[u8]> {
    let mut rows = Vec::new();
    while !text.is_empty() {
        let end = first_row_bytes(text);
        let end = text.len().min(end + if text[end..].starts_with(b"\r\n") { 2 } else { 1 });
        rows.push(&text[..end]);
        text = &text[end..];
    }
    rows
}
