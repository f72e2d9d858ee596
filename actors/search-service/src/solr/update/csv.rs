//! Makes documents of CSV: the first line names the fields, and each further one is a document.

use super::super::Parameters;
use super::notation::Notation;
use super::rows::{Cell, Dialect, Rows, after_lines, separator_of};
use super::{Command, Sink};
use ringwork_core::internal::reason::at_line;
use ringwork_http::front::Problem;
use ringwork_search::document::append;
use ringwork_search::document::block::Nested;
use ringwork_search::limits::VALUES_MAX;
use ringwork_search::schema::Schema;
use ringwork_search::value::shown;

/// What becomes of the cells of a column.
struct Column {
    /// Empty if they are left out.
    name: String,
    /// Whether the request has asked for that.
    is_skipped: bool,
    trims: bool,
    /// Whether spaces surround its name, as in `id, name`. They are then no part of its cells either.
    is_padded: bool,
    keeps_empty: bool,
    /// How several values are written in one cell.
    split: Option<Dialect>,
}

fn detail(problem: Problem) -> String {
    problem.detail().to_owned()
}

pub(super) fn read(
    text: &str,
    parameters: &Parameters,
    schema: &Schema,
    sink: Sink<'_>,
) -> Result<(), String> {
    let skipped = parameters.count("skipLines", 0).map_err(detail)?;
    let text = after_lines(text, skipped);
    let (usual, is_named) = separator_of(text.as_bytes());
    let (text, line) =
        (after_lines(text, is_named.into()), skipped.saturating_add(1 + usize::from(is_named)));

    let mut rows = Rows::new(text.as_bytes(), dialect_of_rows(usual, parameters)?.for_text(text), line);
    let has_header = parameters.flag_or("header", parameters.get("fieldnames").is_none());
    let header = if has_header { rows.next_row()? } else { None }.map(|(_, cells)| cells).unwrap_or_default();
    let columns = columns(&header, parameters)?;
    let literals: Vec<_> = parameters
        .0
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("literal.")?, value)))
        .collect();

    let definitions = Vec::from_iter(columns.iter().map(|column| schema.definition(&column.name)));
    let mut notation = Notation::of(parameters)?;
    let mut has_warned = false;
    while let Some((line, row)) = rows.next_row()? {
        let (at, is_blank) = (|why: String| at_line(line, why), |cell: &Cell| cell.text().trim().is_empty());
        if row.iter().all(is_blank) {
            continue;
        }
        if row.len() != columns.len() {
            return Err(at(format!("{} values, and there are {} columns", row.len(), columns.len())));
        }

        if repeats(&header, &row) {
            sink(Command::Warn("a row that repeats the names of the columns is left out".to_owned()))?;
            continue;
        }

        let mut document = Nested::default();
        for (number, (column, cell)) in (1..).zip(columns.iter().zip(&row)) {
            if !column.name.is_empty() {
                for value in column.values(cell).map_err(at)? {
                    let value = notation.converted(value, definitions[number - 1]);
                    let value = value.map_err(|why| at(format!("field {:?}: {why}", shown(&column.name))))?;
                    append(&mut document.fields, column.name.clone(), value.into());
                }
            } else if !column.is_skipped && !is_blank(cell) && !std::mem::replace(&mut has_warned, true) {
                sink(Command::Warn(format!("column {number} has no name, so its values are left out")))?;
            }
        }
        literals.iter().for_each(|(name, value)| {
            append(&mut document.fields, (*name).to_owned(), value.as_str().into())
        });
        sink(Command::Add { document, edits: Vec::new(), overwrite: None }).map_err(at)?;
    }
    notation.assumed_separator().map_or(Ok(()), |separator| sink(Command::AssumedSeparator(separator)))
}

/// Files that were joined have their header again, perhaps after a byte order mark.
fn repeats(header: &[Cell], row: &[Cell]) -> bool {
    let is_same = |(name, cell): (&Cell, &Cell)| {
        let text = cell.text();
        // Reading the name as a text would take its whole length for each row.
        name.bytes == text.strip_prefix('\u{feff}').map_or(&*text, |rest| rest.trim_matches('"')).as_bytes()
    };
    header.len() == row.len() && header.iter().zip(row).all(is_same)
}

fn dialect_of_rows(usual_separator: u8, parameters: &Parameters) -> Result<Dialect, String> {
    let mut dialect = dialect(usual_separator, |name| parameters.letter(name))?;
    // As in Solr, an escape replaces the quotes unless both are named.
    if parameters.get("escape").is_none_or(|escape| escape == "\"") {
        dialect.quote.get_or_insert(b'"');
    }

    let (skips_spaces, has_rows) = (parameters.flag_or("trim", true), true);
    checked(Dialect { skips_spaces, has_rows, ..dialect })
}

/// A dialect for one cell, with only the characters that are named.
fn dialect(
    usual_separator: u8,
    letter: impl Fn(&str) -> Result<Option<u8>, Problem>,
) -> Result<Dialect, String> {
    let letter = |name| letter(name).map_err(detail);
    let (quote, escape) = (letter("encapsulator")?, letter("escape")?);
    let separator = letter("separator")?.unwrap_or(usual_separator);
    Ok(Dialect { separator, quote, escape, skips_spaces: false, has_rows: false, has_bare_returns: false })
}

fn checked(dialect: Dialect) -> Result<Dialect, String> {
    let others = [dialect.quote, dialect.escape];
    let is_line_end = |letter: u8| dialect.has_rows && matches!(letter, b'\r' | b'\n');
    if others.contains(&Some(dialect.separator))
        || others.into_iter().flatten().chain([dialect.separator]).any(is_line_end)
    {
        return Err(
            "separator differs from encapsulator and escape, and none of them is a line end".to_owned()
        );
    }

    // Such a quote is doubled, as always.
    Ok(Dialect { escape: dialect.escape.filter(|escape| Some(*escape) != dialect.quote), ..dialect })
}

fn columns(header: &[Cell], parameters: &Parameters) -> Result<Vec<Column>, String> {
    let given = parameters.get("fieldnames");

    // Each name, and whether spaces surround it.
    let padded = |name: &str| (name.trim().to_owned(), name.trim() != name);
    let of_cell = |cell: &Cell| {
        let (name, is_padded) = padded(&cell.text());
        (name, cell.is_spaced || is_padded && !cell.is_quoted)
    };
    let names: Vec<(String, bool)> = match given {
        Some(names) => names.split(',').map(padded).collect(),
        None => header.iter().map(of_cell).collect(),
    };
    if !(1..=VALUES_MAX).contains(&names.len()) {
        return Err(format!("the first line or fieldnames names 1 to {VALUES_MAX} fields"));
    }

    let column = |(name, is_padded): (String, bool)| {
        let own = |option: &str| format!("f.{name}.{option}");
        let flag = |option, usual| parameters.flag_or(&own(option), parameters.flag_or(option, usual));
        let letter = |option: &str| Ok(parameters.letter(&own(option))?.or(parameters.letter(option)?));
        let is_skipped = name.is_empty() && given.is_some()
            || parameters
                .all("skip")
                .flat_map(|names| names.split(','))
                .any(|skipped| skipped.trim() == name);
        Ok(Column {
            trims: flag("trim", false),
            is_padded: is_padded && flag("trim", true),
            keeps_empty: flag("keepEmpty", false),
            split: flag("split", false).then(|| checked(dialect(b',', letter)?)).transpose()?,
            name: if is_skipped { String::new() } else { name },
            is_skipped,
        })
    };
    names.into_iter().map(column).collect()
}

impl Column {
    fn values(&self, cell: &Cell) -> Result<Vec<String>, String> {
        let text = cell.text();
        let text = if self.is_padded && !cell.is_quoted { text.trim() } else { &text };
        let mut values = match self.split {
            _ if cell.is_null => Vec::new(),
            Some(dialect) if !text.is_empty() => {
                let row = Rows::new(text.as_bytes(), dialect, 1).next_row();
                let row = row.map_err(|wrong| {
                    format!("field {:?} cannot be split: {}", shown(&self.name), wrong.why)
                })?;
                row.iter().flat_map(|(_, values)| values).map(|value| value.text().into_owned()).collect()
            }
            _ => vec![text.to_owned()],
        };

        if self.trims {
            values.iter_mut().for_each(|value| *value = value.trim().to_owned());
        }
        values.retain(|value| self.keeps_empty || !value.is_empty());
        Ok(values)
    }
}
