//! Reads CSV: the first line names the fields, and each further one is a document.

use super::super::Parameters;
use super::{Command, Sink};
use csv::{ReaderBuilder, StringRecord};
use ringwork_node::front::Problem;
use ringwork_search::document::append;
use ringwork_search::document::block::Nested;
use ringwork_search::limits::VALUES_MAX;
use std::borrow::Cow;

/// What becomes of the cells of a column.
struct Column {
    /// Empty if they are left out.
    name: String,
    trims: bool,
    /// Whether spaces surround its name, as in `id, name`. They are then no part of its cells either.
    is_padded: bool,
    keeps_empty: bool,
    /// What is between several values in one cell.
    separator: Option<u8>,
}

/// The separator that a spreadsheet has used, going by the first line. Also returns whether that line only names it.
pub(in super::super::super) fn separator_of(line: &[u8]) -> (u8, bool) {
    match line.strip_suffix(b"\r").unwrap_or(line) {
        [b's', b'e', b'p', b'=', separator] => (*separator, true),
        line => (
            *b",;\t"
                .iter()
                .rev()
                .max_by_key(|one| line.iter().filter(|byte| byte == one).count())
                .unwrap_or(&b','),
            false,
        ),
    }
}

pub(super) fn read(text: &str, parameters: &Parameters, sink: Sink<'_>) -> Result<(), String> {
    let detail = |problem: Problem| problem.detail().to_owned();
    let mut skipped = parameters.count("skipLines", 0).map_err(detail)?;
    let (usual, is_named) = separator_of(text.lines().nth(skipped).unwrap_or_default().as_bytes());
    skipped += usize::from(is_named);
    let text = text.splitn(skipped.saturating_add(1), '\n').nth(skipped).unwrap_or_default();

    let letter = |name| parameters.letter(name).map_err(detail);
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(letter("separator")?.unwrap_or(usual));
    let quote = letter("encapsulator")?.unwrap_or(b'"');
    builder.quote(quote).escape(letter("escape")?);
    let mut rows = builder.from_reader(text.as_bytes()).into_records();

    let mut names = parameters.get("fieldnames").map(|names| StringRecord::from_iter(names.split(',')));
    if parameters.flag_or("header", names.is_none()) {
        names = names.or(rows.next().transpose().map_err(|error| error.to_string())?);
    }
    let names = names.filter(|names| names.len() <= VALUES_MAX);
    let names = names.ok_or(format!("the first line or fieldnames names 1 to {VALUES_MAX} fields"))?;
    let columns: Vec<Column> =
        names.iter().map(|name| column(name, quote, parameters)).collect::<Result<_, _>>().map_err(detail)?;
    let literals: Vec<_> = parameters
        .0
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("literal.")?, value)))
        .collect();

    for row in rows {
        let row = row.map_err(|error| error.to_string())?;
        let at = |why: String| {
            format!("line {}: {why}", skipped as u64 + row.position().map_or(0, csv::Position::line))
        };
        if row.iter().all(|cell| cell.trim().is_empty()) {
            continue;
        }
        if row.len() != columns.len() {
            return Err(at(format!("{} values, and there are {} columns", row.len(), columns.len())));
        }

        let mut document = Nested::default();
        for (column, cell) in columns.iter().zip(&row).filter(|(column, _)| !column.name.is_empty()) {
            let cell = if column.is_padded { unpadded(cell, quote) } else { cell.into() };
            let values = values(&cell, column.separator).into_iter();
            let values = values.map(|value| if column.trims { value.trim().to_owned() } else { value });
            let values = values.filter(|value| column.keeps_empty || !value.is_empty());
            values.for_each(|value| append(&mut document.fields, column.name.clone(), value.into()));
        }
        literals.iter().for_each(|(name, value)| {
            append(&mut document.fields, (*name).to_owned(), value.as_str().into())
        });
        sink(Command::Add { document, edits: Vec::new(), overwrite: None }).map_err(at)?;
    }
    Ok(())
}

/// Removes the spaces around a cell. The reader takes quotes after a space for text, so they are removed here.
fn unpadded(cell: &str, quote: u8) -> Cow<'_, str> {
    let quote = char::from(quote).to_string();
    let quoted = cell.trim().strip_prefix(&quote).and_then(|rest| rest.strip_suffix(&quote));
    match quoted.filter(|_| !cell.starts_with(&quote)) {
        Some(text) => text.replace(&quote.repeat(2), &quote).into(),
        None => cell.trim().into(),
    }
}

fn column(heading: &str, quote: u8, parameters: &Parameters) -> Result<Column, Problem> {
    let name = &*unpadded(heading, quote);
    let own = |option: &str| format!("f.{name}.{option}");
    let flag = |option| parameters.flag_or(&own(option), parameters.flag(option));
    let is_skipped = parameters.all("skip").flat_map(|names| names.split(',')).any(|skipped| skipped == name);
    Ok(Column {
        name: if is_skipped { String::new() } else { name.to_owned() },
        trims: flag("trim"),
        is_padded: name != heading && parameters.flag_or(&own("trim"), parameters.flag_or("trim", true)),
        keeps_empty: flag("keepEmpty"),
        separator: Some(parameters.letter(&own("separator"))?.unwrap_or(b',')).filter(|_| flag("split")),
    })
}

/// The values of a cell. One more than a document may have is enough to refuse it.
fn values(cell: &str, separator: Option<u8>) -> Vec<String> {
    match separator {
        Some(separator) => cell.splitn(VALUES_MAX + 1, char::from(separator)).map(str::to_owned).collect(),
        None => vec![cell.to_owned()],
    }
}
