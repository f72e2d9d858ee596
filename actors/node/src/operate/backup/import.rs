//! `ringwork import`: writes the lines of an export as any client would, so they are new writes. This module decides
//! which requests are under way at the same time.

use super::{ANSWER_TIMEOUT, Patience, Portable, warn};
use crate::command::client::{CliError, NodeArguments, NodeClient, json_line, printable, write_line};
use crate::command::progress::Progress;
use crate::command::source::STANDARD_INPUT;
use crate::command::table::counted;
use awc::http::Method;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

const HELP: &str = "\
Reads lines as 'ringwork export' prints them. It stops at the first line that is refused, and names
it; some lines after that one may have been imported.

Example:
  ringwork import items.jsonl";

/// The lines that are read at a time, and their size.
const GROUP_LINES_MAX: usize = 1024;
const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;
const REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// The lines of one batch, and the size of each. Larger lines gain nothing from a batch.
const BATCH_LINES_MAX: usize = 256;
const BATCH_LINE_BYTES_MAX: usize = 8 * 1024;

/// Arguments of `ringwork import`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct ImportArguments {
    /// A file of JSON Lines; - is the standard input.
    file: PathBuf,
    #[command(flatten)]
    node: NodeArguments,
}

/// The request that writes one line.
pub struct ImportRequest {
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: Bytes,
    /// Requests with the same path and the same value here are sent in the order of their lines.
    item: String,
    /// The route that takes many lines, and this line as its entry.
    in_batch: Option<(BatchRoute, String)>,
}

/// A path, and the name of the list in its body.
type BatchRoute = (String, Option<&'static str>);

impl ImportRequest {
    /// `item` tells apart the items that are written through one path.
    pub fn new((method, path): (Method, String), item: String, content_type: &str, body: Bytes) -> Self {
        Self {
            method,
            path,
            headers: vec![("content-type".to_owned(), content_type.to_owned())],
            body,
            item,
            in_batch: None,
        }
    }

    /// Lets the line be posted to `path` together with others. The body is an object with the entries in `list`, and
    /// the answer has their `results`. Without `list` the body is the list itself, and may be sent twice.
    pub fn allow_batch(&mut self, path: impl Into<String>, list: Option<&'static str>, entry: &Value) {
        let entry = Some(entry.to_string()).filter(|entry| entry.len() <= BATCH_LINE_BYTES_MAX);
        self.in_batch = entry.map(|entry| ((path.into(), list), entry));
    }

    /// Adds a header.
    pub fn add_header(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.headers.push((name.into(), value.into()));
    }

    /// Returns false if the item was deleted for good.
    async fn send(&self, client: &NodeClient) -> Result<bool, CliError> {
        let headers: Vec<(&str, &str)> =
            self.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let (mut patience, mut progress) = (Patience::new(), Progress::new());
        loop {
            let answer = client
                .request_with(self.method.clone(), &self.path, &headers, Some(self.body.clone()))
                .await?;
            let is_refused = answer.status == 503 && answer.header("x-ringwork-outcome") != Some("unknown");
            match answer.is_success().then_some(()).ok_or_else(|| client.refusal(&answer)) {
                Ok(()) => return Ok(true),
                Err(CliError::Refused { code: Some(code), .. }) if code == "deleted" => return Ok(false),
                Err(error) if is_refused => patience.wait(error, &mut progress).await?,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The requests for one item, with the numbers of their lines.
type Writes = Vec<(u64, ImportRequest)>;

fn at_line(number: u64, error: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!("line {number}: {error}. Other lines may have been imported"))
}

fn request_of(line: &[u8]) -> Result<ImportRequest, String> {
    let mut fields: serde_json::Map<String, Value> =
        serde_json::from_slice(line).map_err(|error| format!("it is no JSON object ({error})"))?;
    let module = fields.remove("module").ok_or("it has no field \"module\"")?;
    let portable = inventory::iter::<Portable>().find(|portable| module == portable.service);
    (portable.ok_or_else(|| format!("the module {module} cannot be imported"))?.request)(fields.into())
}

/// Opens a file in UTF-8, or in the encoding of its byte order mark.
fn open(file: &Path) -> Result<impl BufRead, CliError> {
    let cannot = |error| CliError::Failed(format!("cannot read {}: {error}", file.display()));
    let bytes: Box<dyn Read> = match file.to_str() {
        Some(STANDARD_INPUT) => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(file).map_err(cannot)?),
    };
    Ok(BufReader::new(
        encoding_rs_io::DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes),
    ))
}

/// The next lines with their numbers, by the item that they write. `None` at the end of the file.
fn next_group(file: &mut impl BufRead, number: &mut u64) -> Result<Option<Vec<Writes>>, CliError> {
    let (mut items, mut bytes, mut line) = (BTreeMap::<_, Vec<_>>::new(), 0, Vec::new());
    for _ in 0..GROUP_LINES_MAX {
        line.clear();
        let read = file.take(MESSAGE_BYTES_MAX as u64).read_until(b'\n', &mut line);
        if read.map_err(|error| at_line(*number + 1, error))? == 0 {
            break;
        }

        (*number, bytes) = (*number + 1, bytes + line.len());
        if !line.trim_ascii().is_empty() {
            let request = request_of(&line).map_err(|why| at_line(*number, printable(&why)))?;
            items.entry((request.path.clone(), request.item.clone())).or_default().push((*number, request));
        }
        if bytes > GROUP_BYTES_MAX {
            break;
        }
    }
    Ok((bytes > 0).then(|| items.into_values().collect()))
}

/// Sends lines as one batch. Returns those that were not written: sent alone, they are retried or get their error.
async fn send_batch(
    client: &NodeClient,
    (path, list): &BatchRoute,
    lines: Writes,
) -> Result<Writes, CliError> {
    let entries = lines.iter().filter_map(|(_, request)| Some(request.in_batch.as_ref()?.1.as_str()));
    let entries = format!("[{}]", entries.collect::<Vec<_>>().join(","));
    let body = list.map(|list| format!("{{\"{list}\":{entries}}}")).unwrap_or(entries);

    let first = lines.first().map_or(0, |(number, _)| *number);
    let headers = [("content-type", "application/json")];
    let answer = client.request_with(Method::POST, path, &headers, Some(body.into())).await;
    let answer = answer.map_err(|error| at_line(first, error))?;
    match (answer.status, list) {
        (200..300, None) => return Ok(Vec::new()),
        (200..300, Some(_)) => {}
        // A node of an earlier release has no such route.
        (400..500 | 503, _) | (_, None) => return Ok(lines),
        _ => return Err(at_line(first, client.refusal(&answer))),
    }

    let outcomes: Value = serde_json::from_slice(&answer.body).map_err(|error| at_line(first, error))?;
    let mut unwritten = Vec::new();
    for (position, (number, request)) in lines.into_iter().enumerate() {
        let result = &outcomes["results"][position];
        match result["status"].as_u64() {
            Some(200..300) => {}
            Some(400..500 | 503) if result["outcome"] != "unknown" => unwritten.push((number, request)),
            _ => return Err(at_line(number, "too few replicas confirmed it; it may have been written")),
        }
    }
    Ok(unwritten)
}

/// Sends what can go into batches. Returns the number of lines that are written, and the rest.
async fn send_batches(client: &NodeClient, group: Vec<Writes>) -> Result<(usize, Vec<Writes>), CliError> {
    // Several lines of one item are sent alone, so that a retry cannot change their order.
    let (mut rest, mut by_route) = (Vec::new(), BTreeMap::<BatchRoute, Vec<Writes>>::new());
    for lines in group {
        let [(_, ImportRequest { in_batch: Some((route, _)), .. })] = lines.as_slice() else {
            rest.push(lines);
            continue;
        };
        let batches = by_route.entry(route.clone()).or_default();
        match batches.last_mut().filter(|last| last.len() < BATCH_LINES_MAX) {
            Some(last) => last.extend(lines),
            None => batches.push(lines),
        }
    }

    let batches =
        by_route.into_iter().flat_map(|(route, all)| all.into_iter().map(move |one| (route.clone(), one)));
    let sent = stream::iter(batches).map(async |(route, lines)| {
        Ok::<_, CliError>((lines.len(), send_batch(client, &route, lines).await?))
    });
    let mut written = 0;
    for (lines, unwritten) in sent.buffer_unordered(REQUESTS_IN_FLIGHT_MAX).try_collect::<Vec<_>>().await? {
        written += lines - unwritten.len();
        rest.extend(unwritten.into_iter().map(|line| vec![line]));
    }
    Ok((written, rest))
}

/// Runs `ringwork import`.
pub(crate) async fn import(arguments: ImportArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?.with_answer_timeout(2 * ANSWER_TIMEOUT);
    let (mut file, mut progress) = (open(&arguments.file)?, Progress::new());
    let in_order = async |requests: Writes| {
        let mut are_stored = Vec::new();
        for (number, request) in requests {
            are_stored.push(request.send(&client).await.map_err(|error| at_line(number, error))?);
        }
        Ok::<_, CliError>(are_stored)
    };

    let (mut number, mut imported, mut deleted) = (0, 0, 0);
    while let Some(group) = next_group(&mut file, &mut number)? {
        let (written, rest) = send_batches(&client, group).await?;
        imported += written;

        let sent = stream::iter(rest).map(&in_order).buffer_unordered(REQUESTS_IN_FLIGHT_MAX);
        for is_stored in sent.try_concat().await? {
            *(if is_stored { &mut imported } else { &mut deleted }) += 1;
        }
        progress.show(|| format!("imported {imported} lines so far"));
    }
    drop(progress);

    if arguments.node.json {
        return write_line(output, &json_line(&json!({ "imported": imported, "deleted": deleted })));
    }
    if deleted > 0 {
        warn(&format!(
            "{deleted} of the lines were deleted here, and stay so; without their ids they are written anew"
        ));
    }
    write_line(output, &format!("imported {}", counted(imported, "line", "lines")))
}
