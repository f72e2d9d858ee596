//! `ringwork search schema put`: sends a schema as one text, with the files that it includes and its word lists.

use super::checked;
use crate::schema_text::{LeftOut, UPLOAD_BYTES_MAX, compacted, with_files, with_includes};
use awc::http::Method;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, write_line,
};
use ringwork_server::command::source;
use serde_json::Value;
use std::cell::RefCell;
use std::io::Write;
use std::path::{Component, Path};

pub(super) async fn run(
    name: &str,
    file: &Path,
    node: &NodeArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let (text, own_notes) = read_schema(file)?;

    let client = node.client()?;
    let path = format!("/search/schema/{}?report=true", percent_encode(name));
    let headers = [("content-type", "application/xml")];
    let answer = client.request_with(Method::PUT, &path, &headers, Some(compacted(text).into())).await?;
    let mut report = checked(&client, answer)?;

    if let Some(notes) = report["notes"].as_array_mut() {
        notes.extend(own_notes.into_iter().map(Value::from));
    }
    if node.json {
        return write_line(output, &json_line(&report));
    }
    let mut notes = report["notes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    notes.try_for_each(|note| write_line(output, &format!("note: {}", printable(note))))
}

/// Also returns notes on the lists that are left out.
fn read_schema(file: &Path) -> Result<(String, Vec<String>), CliError> {
    let read = |file: &Path| source::read_text(file, UPLOAD_BYTES_MAX as u64);
    let directory = file.parent().unwrap_or(Path::new(""));
    let included = |path: &Path| {
        let path = directory.join(path);
        let may_exist = path.try_exists().unwrap_or(true);
        may_exist.then(|| read(&path)).transpose().map_err(|error| error.to_string())
    };
    let text = with_includes(&read(file)?, &included).map_err(CliError::Failed)?;

    // Solr looks for lists in the directory of its configuration, which may have a directory for each schema.
    let own_name = directory.join(".").canonicalize().ok().and_then(|own| Some(own.file_name()?.to_owned()));
    let unreadable = RefCell::new(Vec::new());
    let list = |name: &str| {
        let path = Path::new(name);
        if name == source::STANDARD_INPUT
            || !path.components().all(|part| matches!(part, Component::Normal(_)))
        {
            return None;
        }
        let from_above = own_name.as_ref().and_then(|own| path.strip_prefix(own).ok());
        let found = [Some(path), from_above]
            .into_iter()
            .flatten()
            .map(|path| directory.join(".").join(path))
            .find(|path| path.is_file())?;
        read(&found).map_err(|error| unreadable.borrow_mut().push(format!("{name}: {error}"))).ok()
    };

    let (text, left_out) = with_files(&text, list);
    let unreadable = unreadable.into_inner().into_iter().map(|why| format!("a list is left out: {why}"));
    Ok((text, notes_on(&left_out).chain(unreadable).collect()))
}

fn notes_on(left_out: &LeftOut) -> impl Iterator<Item = String> {
    let of_languages = "the schema has no room for these lists, so built-in ones are used where they exist. If you \
                        have edited one, move it out of lang/";
    let largest = "the schema has no room for its largest lists, so they are left out. To keep one, shorten it, or \
                   remove the types that you do not use";
    [(of_languages, &left_out.of_languages), (largest, &left_out.largest)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(note, names)| format!("{note}: {}", names.join(", ")))
}
