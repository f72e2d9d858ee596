//! `ringwork import`: writes the lines of an export as any client would, so they are new writes. This module decides
//! which requests are under way at the same time.

use super::distinct::DistinctNames;
use super::{ANSWER_TIMEOUT, Patience, warn};
use awc::http::Method;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use ringwork_http::front::numbers::with_all_digits;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, printable, write_line,
};
use ringwork_server::command::progress::Progress;
use ringwork_server::command::source::STANDARD_INPUT;
use ringwork_server::command::table::counted;
use ringwork_server::operate::backup::{BatchRoute, ImportRequest, Kind, Portable};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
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
/// The lines of one batch.
const BATCH_LINES_MAX: usize = 256;
/// The number of different updates whose repeats are counted.
const UPDATES_MAX: usize = 3_500_000;

/// Arguments of `ringwork import`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct ImportArguments {
    /// A file of JSON Lines; - is the standard input.
    file: PathBuf,
    /// Also apply the updates that an earlier import has applied, such as those of a deleted item.
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    node: NodeArguments,
}

/// What became of a line.
#[derive(PartialEq, Eq)]
enum Outcome {
    Stored,
    /// It is stored, and the line before it was not found beside it.
    Replaced,
    /// Its item was deleted for good.
    Deleted,
}

async fn has_siblings(request: &ImportRequest, client: &NodeClient) -> bool {
    let answer = client.request_with(Method::GET, &request.path, &[("accept", "text/plain")], None).await;
    answer.is_ok_and(|answer| answer.status == 300)
}

async fn send(request: &ImportRequest, client: &NodeClient) -> Result<Outcome, CliError> {
    let headers: Vec<(&str, &str)> =
        request.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
    let (mut patience, mut progress) = (Patience::new(), Progress::new());
    loop {
        let answer = client
            .request_with(request.method.clone(), &request.path, &headers, Some(request.body.clone()))
            .await?;
        let is_refused = answer.status == 503 && answer.header("x-ringwork-outcome") != Some("unknown");
        match answer.is_success().then_some(()).ok_or_else(|| client.refusal(&answer)) {
            Ok(()) if request.kind == Kind::Sibling && !has_siblings(request, client).await => {
                return Ok(Outcome::Replaced);
            }
            Ok(()) => return Ok(Outcome::Stored),
            Err(CliError::Refused { code: Some(code), .. }) if code == "deleted" => {
                return Ok(Outcome::Deleted);
            }
            Err(error) if is_refused => patience.wait(error, &mut progress).await?,
            Err(error) => return Err(error),
        }
    }
}

/// What is remembered of the lines so far.
#[derive(Default)]
struct Earlier {
    lines: u64,
    last_path: String,
    /// How often each update has come, by a hash of its path and key.
    updates: HashMap<u64, u64>,
    updates_max: usize,
    /// Makes the idempotency keys differ from those of earlier imports.
    suffix: String,
}

impl Earlier {
    fn complete(&mut self, request: &mut ImportRequest) {
        match &request.kind {
            Kind::Value if request.path == self.last_path => {
                request.kind = Kind::Sibling;
                request.in_batch = None;
            }
            Kind::Update(key) => {
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((&request.path, key));
                let key = match self.count(hash) {
                    1 => key.clone(),
                    count => format!("{key}-{count}"),
                };
                request.add_header("idempotency-key", key + &self.suffix);
            }
            _ => {}
        }
        self.last_path.clone_from(&request.path);
    }

    /// A number that tells equal updates apart. The count of repeats also holds if other lines of the file change.
    /// Without room for a count, it is the number of the line.
    fn count(&mut self, hash: u64) -> u64 {
        if self.updates.len() >= self.updates_max && !self.updates.contains_key(&hash) {
            return self.lines;
        }
        *self.updates.entry(hash).and_modify(|count| *count += 1).or_insert(1)
    }
}

/// The requests for one item, with the numbers of their lines.
type Writes = Vec<(u64, ImportRequest)>;

fn at_line(number: u64, error: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!("line {number}: {error}. Other lines may have been imported"))
}

fn request_of(line: &[u8]) -> Result<ImportRequest, String> {
    let parse = |line: &[u8]| {
        let fields = serde_json::from_slice::<serde_json::Map<String, Value>>(line);
        fields.map_err(|error| format!("it is no JSON object ({error})"))
    };
    let mut fields = parse(line)?;
    serde_json::from_slice::<DistinctNames>(line)
        .map_err(|error| error.to_string().replace(" at line 1 ", " at "))?;
    let module = fields.remove("module").ok_or("it has no field \"module\"")?;
    let portable = inventory::iter::<Portable>().find(|portable| module == portable.service);
    let portable = portable.ok_or_else(|| format!("the module {module} cannot be imported"))?;

    // The types of the fields are not known here. One for integers would take 1e3 or 1.00, but not as a text.
    let may_be_whole = |number: &[u8]| {
        number.iter().rfind(|digit| **digit != b'0') == Some(&b'.')
            || number.iter().any(|byte| b"eE".contains(byte))
    };
    if portable.takes_numbers_as_text
        && let Cow::Owned(exact) =
            with_all_digits(line, &[], |name, number| name == "id" || !may_be_whole(number))
    {
        fields = parse(&exact)?;
        fields.remove("module");
    }
    (portable.request)(fields.into())
}

/// Opens a file in UTF-8, or in the encoding of its byte order mark.
fn open(file: &Path) -> Result<impl BufRead, CliError> {
    let cannot = |error| CliError::Failed(format!("cannot read {}: {error}", file.display()));
    let bytes: Box<dyn Read> = match file.to_str() {
        Some(STANDARD_INPUT) => ringwork_server::command::source::standard_input(),
        _ => Box::new(std::fs::File::open(file).map_err(cannot)?),
    };
    Ok(BufReader::new(
        encoding_rs_io::DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes),
    ))
}

/// The next lines with their numbers, by the item that they write. `None` at the end of the file.
fn next_group(file: &mut impl BufRead, earlier: &mut Earlier) -> Result<Option<Vec<Writes>>, CliError> {
    let (mut items, mut bytes, mut line) = (BTreeMap::<_, Vec<_>>::new(), 0, Vec::new());
    for _ in 0..GROUP_LINES_MAX {
        line.clear();
        let read = file.take(MESSAGE_BYTES_MAX as u64).read_until(b'\n', &mut line);
        if read.map_err(|error| at_line(earlier.lines + 1, error))? == 0 {
            break;
        }

        earlier.lines += 1;
        bytes += line.len();
        let number = earlier.lines;
        if line.len() == MESSAGE_BYTES_MAX {
            return Err(at_line(
                number,
                format!("it is too long; a line has less than {MESSAGE_BYTES_MAX} bytes"),
            ));
        }

        if !line.trim_ascii().is_empty() {
            let mut request = request_of(&line).map_err(|why| at_line(number, printable(&why)))?;
            earlier.complete(&mut request);
            items.entry((request.path.clone(), request.item.clone())).or_default().push((number, request));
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
pub async fn import(arguments: ImportArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?.with_answer_timeout(2 * ANSWER_TIMEOUT);
    let (mut file, mut progress) = (open(&arguments.file)?, Progress::new());
    let in_order = async |requests: Writes| {
        let mut outcomes = Vec::new();
        for (number, request) in requests {
            outcomes.push((number, send(&request, &client).await.map_err(|error| at_line(number, error))?));
        }
        Ok::<_, CliError>(outcomes)
    };

    let suffix = if arguments.again { format!("-at-{}", Clock::system().wall_ms()) } else { String::new() };
    let mut earlier = Earlier { suffix, updates_max: UPDATES_MAX, ..Earlier::default() };
    let (mut imported, mut deleted, mut replaced) = (0, 0, 0);
    while let Some(group) = next_group(&mut file, &mut earlier)? {
        let (written, rest) = send_batches(&client, group).await?;
        imported += written;

        let sent = stream::iter(rest).map(&in_order).buffer_unordered(REQUESTS_IN_FLIGHT_MAX);
        for (number, outcome) in sent.try_concat().await? {
            *(if outcome == Outcome::Deleted { &mut deleted } else { &mut imported }) += 1;
            replaced += usize::from(outcome == Outcome::Replaced);
            if outcome == Outcome::Replaced && replaced == 1 {
                warn(&format!(
                    "line {number} is a sibling of the line before it, and a read does not show both"
                ));
            }
        }
        progress.show(|| format!("imported {imported} lines so far"));
    }
    drop(progress);

    if !earlier.updates.is_empty() && !arguments.again {
        warn("if an earlier import had the same updates, they were skipped now; --again applies them");
    }
    if arguments.node.json {
        return write_line(
            output,
            &json_line(&json!({ "imported": imported, "deleted": deleted, "replaced": replaced })),
        );
    }
    if deleted > 0 {
        warn(&format!(
            "{deleted} of the lines were deleted here, and stay so; without their ids they are written anew"
        ));
    }
    if replaced > 0 {
        let siblings = counted(replaced, "sibling was", "siblings were");
        warn(&format!(
            "{siblings} replaced, or could not be read back. Only a bucket with allow_mult=true keeps them"
        ));
    }
    write_line(output, &format!("imported {}", counted(imported, "line", "lines")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_differ_beyond_the_bound() {
        let mut earlier = Earlier { updates_max: 2, ..Earlier::default() };
        let numbers = [7, 8, 7, 9, 9, 7].map(|hash| {
            earlier.lines += 1;
            earlier.count(hash)
        });
        assert_eq!(numbers, [1, 1, 2, 4, 5, 3]);
        assert_eq!(earlier.updates.len(), 2);
    }
}
