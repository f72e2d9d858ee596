//! `ringwork kv`: gets, puts and deletes objects; its other subcommands are in the files below. It uses the same
//! routes as Riak's clients and formats the responses. Storage and sibling handling are up to the node.

use awc::http::Method;
use bytes::Bytes;
use ringwork_server::command::client::{
    Answer, CliError, NodeArguments, NodeClient, json_line, percent_encode, printable, query_string,
    write_line,
};
use ringwork_server::command::source::{self, STANDARD_INPUT};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

mod buckets;
mod datatypes;
mod keys;
mod queries;
#[cfg(test)]
mod tests;

/// How long the client waits beyond the node's deadline, so that the node's own response arrives first.
const GRACE: Duration = Duration::from_secs(5);
/// Maximum size of a value read from a file. The node's limit is lower unless it is set to its maximum.
const VALUE_BYTES_MAX: u64 = ringwork_kv::limits::OBJECT_BYTES_MAX as u64;
/// The header that marks a write whose copies are all on one node.
const ALONE: &str = "x-ringwork-alone";
const DEGRADED: &str = "x-ringwork-degraded";
const SIBLINGS: &str = "x-ringwork-siblings";
/// The header with the causal context.
const CONTEXT: &str = "x-riak-vclock";
const ANY: (&str, &str) = ("accept", "text/plain, */*;q=0.5");

const GET_HELP: &str = "\
Prints only the value; on a terminal, control characters are escaped. If the object has siblings,
the command fails and lists them. Show one with --vtag or all with --json, then resolve them by
writing one value with the causal context that --json shows.

Examples:
  ringwork kv get fruit apple
  ringwork kv get fruit apple --json | jq -r .context";

const PUT_HELP: &str = "\
In a bucket that keeps siblings, pass the causal context of your last read with --context. Otherwise
the new value becomes a sibling of the stored one.

Examples:
  ringwork kv put fruit apple red
  ringwork kv put sessions ann token --ttl 30m
  tar c apples | ringwork kv put fruit apples -
  ringwork kv put fruit apple --file apple.json --content-type application/json --w all";

const DELETE_HELP: &str = "\
Deletes the values that a read returns now or, with --context, those of an earlier read. Fails if
the object does not exist.

Example:
  ringwork kv delete fruit apple";

const KEYS_HELP: &str = "\
Prints one key per line, in ascending order. Fails if the list is incomplete, even if part of it was
printed.

Example:
  ringwork kv keys fruit --type carts";

/// Arguments of `ringwork kv`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  ringwork kv put fruit apple red && ringwork kv get fruit apple")]
pub struct KvArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: KvCommand,
}

/// The subcommands of `ringwork kv`.
#[derive(Debug, clap::Subcommand)]
pub enum KvCommand {
    /// Read an object.
    Get(GetArguments),
    /// Write an object.
    Put(PutArguments),
    /// Delete an object.
    Delete(DeleteArguments),
    /// List the keys of a bucket.
    Keys(KeysArguments),
}

/// All subcommands of `ringwork kv`. [`KvCommand`] is released, so it cannot gain any.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  ringwork kv put fruit apple red && ringwork kv get fruit apple")]
pub(crate) struct AllArguments {
    #[command(subcommand)]
    command: AnyCommand,
}

/// [`PutArguments`] is released, too.
#[derive(clap::Args)]
#[command(after_help = PUT_HELP)]
struct IndexedPut {
    #[command(flatten)]
    put: PutArguments,
    /// An entry of a secondary index, as in age_int=42 or city_bin=Oslo; may be repeated.
    #[arg(long = "index", value_name = "NAME=TERM")]
    entries: Vec<String>,
    /// The time to live, as in 90s or 12h; 0 for none. By default that of the bucket.
    #[arg(long, value_name = "DURATION", value_parser = ttl_seconds)]
    ttl: Option<u64>,
}

/// A number without a unit counts seconds, as the property of buckets does.
fn ttl_seconds(text: &str) -> Result<u64, String> {
    let duration = text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text));
    let whole = duration.ok().filter(|duration| duration.subsec_nanos() == 0);
    whole
        .map(|duration| duration.as_secs())
        .ok_or_else(|| "expected whole seconds, as in 90s or 12h".to_owned())
}

#[derive(clap::Subcommand)]
enum AnyCommand {
    /// Read an object.
    Get(GetArguments),
    /// Write an object.
    Put(IndexedPut),
    /// Delete an object.
    Delete(DeleteArguments),
    /// List the keys of a bucket.
    Keys(KeysArguments),
    /// List the buckets that have objects.
    Buckets(buckets::BucketsArguments),
    /// Show, change or reset the properties of a bucket.
    Props(buckets::PropsArguments),
    /// Find keys by a secondary index.
    Query(queries::QueryArguments),
    /// Read a CRDT: a counter, set, map or HyperLogLog.
    Fetch(datatypes::FetchArguments),
    /// Change a CRDT: a counter, set, map or HyperLogLog.
    Update(datatypes::UpdateArguments),
    /// Run a MapReduce job.
    Mapreduce(queries::JobArguments),
    /// Show the figures of Riak's /stats.
    Stats(queries::StatsArguments),
}

pub(crate) async fn run_any(arguments: AllArguments) -> Result<(), CliError> {
    let mut output = std::io::stdout();
    match arguments.command {
        AnyCommand::Get(arguments) => {
            super::run_command(KvArguments { command: KvCommand::Get(arguments) }).await
        }
        AnyCommand::Put(arguments) => {
            put(arguments.put, &arguments.entries, arguments.ttl, &mut output, &mut std::io::stderr()).await
        }
        AnyCommand::Delete(arguments) => delete(arguments, &mut output).await,
        AnyCommand::Keys(arguments) => keys::run(arguments, &mut output).await,
        AnyCommand::Buckets(arguments) => buckets::list(arguments, &mut output).await,
        AnyCommand::Props(arguments) => buckets::props(arguments, &mut output).await,
        AnyCommand::Query(arguments) => queries::query(arguments, &mut output).await,
        AnyCommand::Fetch(arguments) => datatypes::fetch(arguments, &mut output).await,
        AnyCommand::Update(arguments) => datatypes::update(arguments, &mut output).await,
        AnyCommand::Mapreduce(arguments) => queries::job(arguments, &mut output).await,
        AnyCommand::Stats(arguments) => queries::stats(arguments, &mut output).await,
    }
}

/// Arguments that identify an object.
#[derive(Debug, clap::Args)]
pub struct ObjectArguments {
    /// The bucket.
    pub bucket: String,
    /// The key.
    #[arg(allow_negative_numbers = true)]
    pub key: String,
    /// The bucket's type.
    #[arg(long = "type", value_name = "TYPE")]
    pub bucket_type: Option<String>,
    /// How long the node may take, as in 500ms.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork kv get`.
#[derive(Debug, clap::Args)]
#[command(after_help = GET_HELP)]
pub struct GetArguments {
    /// The object.
    #[command(flatten)]
    pub object: ObjectArguments,
    /// The sibling to show.
    #[arg(long, value_name = "VTAG")]
    pub vtag: Option<String>,
    /// Replicas that have to answer: a number, `one`, `quorum` or `all`.
    #[arg(long, value_name = "N")]
    pub r: Option<String>,
    /// Replicas that have to be primaries, not fallbacks.
    #[arg(long, value_name = "N")]
    pub pr: Option<String>,
}

/// Arguments of `ringwork kv put`.
#[derive(Debug, clap::Args)]
#[command(after_help = PUT_HELP)]
pub struct PutArguments {
    /// The object.
    #[command(flatten)]
    pub object: ObjectArguments,
    /// The value; - is the standard input.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_hyphen_values = true)]
    pub value: Option<String>,
    /// A file with the value; - is the standard input.
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// The media type; by default text/plain, or application/octet-stream for a file.
    #[arg(long, value_name = "TYPE/SUBTYPE")]
    pub content_type: Option<String>,
    /// The causal context of an earlier read, as shown by 'get --json'.
    #[arg(long, value_name = "CONTEXT")]
    pub context: Option<String>,
    /// Replicas that have to confirm: a number, `one`, `quorum` or `all`.
    #[arg(long, value_name = "N")]
    pub w: Option<String>,
    /// Replicas that have to be primaries, not fallbacks.
    #[arg(long, value_name = "N")]
    pub pw: Option<String>,
}

/// Arguments of `ringwork kv delete`.
#[derive(Debug, clap::Args)]
#[command(after_help = DELETE_HELP)]
pub struct DeleteArguments {
    /// The object.
    #[command(flatten)]
    pub object: ObjectArguments,
    /// The causal context of an earlier read, as shown by 'get --json'.
    #[arg(long, value_name = "CONTEXT")]
    pub context: Option<String>,
    /// Replicas that have to confirm: a number, `one`, `quorum` or `all`.
    #[arg(long, value_name = "N")]
    pub w: Option<String>,
}

/// Arguments of `ringwork kv keys`.
#[derive(Debug, clap::Args)]
#[command(after_help = KEYS_HELP)]
pub struct KeysArguments {
    /// The bucket.
    pub bucket: String,
    /// The bucket's type.
    #[arg(long = "type", value_name = "TYPE")]
    pub bucket_type: Option<String>,
    /// How long the node may take, as in 30s.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

fn bucket_path(bucket_type: Option<&str>, bucket: &str) -> Result<String, CliError> {
    if bucket.is_empty() || bucket_type == Some("") {
        return Err(CliError::Usage("the name of a bucket or a type is empty".to_owned()));
    }
    let typed = bucket_type.map(|of| format!("/types/{}", percent_encode(of))).unwrap_or_default();
    Ok(format!("{typed}/buckets/{}", percent_encode(bucket)))
}

impl ObjectArguments {
    fn path(&self, own: &[(&'static str, &Option<String>)]) -> Result<String, CliError> {
        self.path_below("keys", own)
    }

    fn path_below(&self, route: &str, own: &[(&'static str, &Option<String>)]) -> Result<String, CliError> {
        if self.key.is_empty() {
            return Err(CliError::Usage("the key is empty".to_owned()));
        }
        let timeout = self.timeout.map(|timeout| timeout.as_millis().to_string());
        let all = own.iter().copied().chain([("timeout", &timeout)]);
        let given: Vec<(&str, String)> =
            all.filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        let bucket = bucket_path(self.bucket_type.as_deref(), &self.bucket)?;
        Ok(format!("{bucket}/{route}/{}{}", percent_encode(&self.key), query_string(&given)))
    }

    /// A client whose timeout is longer than the node's deadline.
    fn client(&self) -> Result<NodeClient, CliError> {
        let client = self.node.client()?;
        // The default is one minute, as in Riak.
        let patience = self.timeout.unwrap_or(crate::store::WITHIN_DEFAULT);
        Ok(client.with_answer_timeout(patience.saturating_add(GRACE)))
    }

    /// The object's name for messages.
    fn shown(&self) -> String {
        let typed = self.bucket_type.as_ref().map(|of| format!("{of}/")).unwrap_or_default();
        printable(&format!("{typed}{}/{}", self.bucket, self.key)).into_owned()
    }
}

/// Runs a command. If the output is a `terminal`, values are escaped instead of written as raw bytes.
pub async fn run(
    arguments: KvArguments,
    terminal: bool,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    match arguments.command {
        KvCommand::Get(arguments) => get(arguments, terminal, output, errors).await,
        KvCommand::Put(arguments) => put(arguments, &[], None, output, errors).await,
        KvCommand::Delete(arguments) => delete(arguments, output).await,
        KvCommand::Keys(arguments) => keys::run(arguments, output).await,
    }
}

/// Writes a warning to `errors` if the read was degraded.
fn note_degraded(degraded: bool, errors: &mut dyn Write) {
    if degraded {
        let _ = writeln!(
            errors,
            "fewer complete replicas than asked for could answer, so something that was written may be missing"
        );
    }
}

async fn get(
    arguments: GetArguments,
    terminal: bool,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    let GetArguments { object, vtag, r, pr } = arguments;
    let client = object.client()?;
    let quorums = [("r", &r), ("pr", &pr)];
    let of_tag = |vtag: &Option<String>| object.path(&[quorums[0], quorums[1], ("vtag", vtag)]);
    let answer = client.request(Method::GET, &of_tag(&vtag)?, &[ANY], None).await?;

    let degraded = answer.header(DEGRADED).is_some();
    let shown = |siblings: Vec<Value>| {
        let mut shown = json!({ "context": answer.header(CONTEXT), "siblings": siblings });
        if degraded {
            shown["degraded"] = json!(true);
        }
        json_line(&shown)
    };
    if !object.node.json && answer.status != 404 {
        note_degraded(degraded, errors);
    }

    match answer.status {
        200 if object.node.json => write_line(output, &shown(vec![sibling(&answer)])),
        200 if terminal => write_line(output, &printable(&String::from_utf8_lossy(&answer.body))),
        200 => output.write_all(&answer.body).and_then(|()| output.flush()).map_err(CliError::writing),
        300 => {
            let text = String::from_utf8_lossy(&answer.body).into_owned();
            let tags: Vec<&str> = text.lines().skip(1).filter(|line| !line.is_empty()).collect();
            if !object.node.json {
                let tags: Vec<String> = tags.iter().map(|tag| printable(tag).into_owned()).collect();
                return Err(CliError::Failed(format!(
                    "{} has {} siblings; show one with --vtag ({}) or all with --json, and write one value under \
                     their context",
                    object.shown(),
                    tags.len(),
                    tags.join(", ")
                )));
            }

            let mut siblings = Vec::new();
            for tag in &tags {
                let one =
                    client.request(Method::GET, &of_tag(&Some((*tag).to_owned()))?, &[ANY], None).await?;
                match one.status {
                    200 => siblings.push(sibling(&one)),
                    // The sibling is a tombstone, or has just been replaced.
                    404 => siblings.push(json!({ "vtag": tag, "deleted": true })),
                    _ => return Err(client.refusal(&one)),
                }
            }
            write_line(output, &shown(siblings))
        }
        404 => Err(not_found(&object, &answer)),
        _ => Err(client.refusal(&answer)),
    }
}

fn not_found(object: &ObjectArguments, answer: &Answer) -> CliError {
    let text = String::from_utf8_lossy(&answer.body);
    let said = text.trim();
    let message = match said {
        "not found" if answer.header(DEGRADED).is_some() => format!(
            "no {} was found, but fewer complete replicas than asked for could answer: it may be there",
            object.shown()
        ),
        "not found" => format!("there is no {}", object.shown()),
        other => printable(&other.chars().take(200).collect::<String>()).into_owned(),
    };
    CliError::Refused { status: 404, code: None, message }
}

/// Converts a sibling to JSON. A value that is not UTF-8 is encoded in base 64.
fn sibling(answer: &Answer) -> Value {
    let mut shown = json!({
        "vtag": answer.header("etag").map(|tag| tag.trim_matches('"')),
        "content_type": answer.header("content-type"),
        "last_modified": answer.header("last-modified"),
    });
    if let Some(end) = answer.header(crate::ttl::EXPIRES_AT) {
        shown["expires_at"] = json!(end);
    }
    match std::str::from_utf8(&answer.body) {
        Ok(text) => shown["value"] = json!(text),
        Err(_) => shown["value_base64"] = json!(crate::store::context::to_base64(&answer.body)),
    }
    shown
}

async fn put(
    arguments: PutArguments,
    entries: &[String],
    ttl_seconds: Option<u64>,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    let PutArguments { object, value, file, content_type, context, w, pw } = arguments;
    let file = file.or_else(|| value.as_deref().filter(|value| *value == STANDARD_INPUT).map(PathBuf::from));
    let (value, usual) = match (value, file) {
        (_, Some(file)) => (source::read(&file, VALUE_BYTES_MAX)?, "application/octet-stream"),
        (Some(value), None) => (Bytes::from(value), "text/plain"),
        (None, None) => return Err(CliError::Usage("give a value, or a file with --file".to_owned())),
    };

    let kind = content_type.unwrap_or_else(|| usual.to_owned());
    let mut headers = vec![("content-type", header("--content-type", &kind)?)];
    if let Some(context) = &context {
        headers.push((CONTEXT, header("--context", context)?));
    }
    let indexes = index_headers(entries)?;
    headers.extend(indexes.iter().map(|(name, terms)| (name.as_str(), terms.as_str())));

    let path = object.path(&[("w", &w), ("pw", &pw), ("ttl", &ttl_seconds.map(|it| it.to_string()))])?;
    let client = object.client()?;
    let answer = client.request_with(Method::PUT, &path, &headers, Some(value)).await?;
    if !answer.is_success() {
        return Err(client.refusal(&answer));
    }

    if let Some(siblings) = answer.header(SIBLINGS) {
        let (shown, siblings) = (object.shown(), printable(siblings));
        let _ = writeln!(
            errors,
            "{shown} has {siblings} siblings now: write one value under their context, which a read with --json shows"
        );
    }
    let alone = answer.header(ALONE).is_some();
    done("stored", &object, alone, output)
}

/// The headers for the entries of `--index`.
fn index_headers(entries: &[String]) -> Result<BTreeMap<String, String>, CliError> {
    let mut headers = BTreeMap::<String, String>::new();
    for entry in entries {
        let is_name =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        let is_term = |term: &str| !term.is_empty() && term.trim() == term && !term.contains(", ");
        let parts = entry.split_once('=').filter(|_| !entry.contains(char::is_control));
        let Some((name, term)) = parts.filter(|(name, term)| is_name(name) && is_term(term)) else {
            let why = "--index takes NAME=TERM; the term has no space at its ends, and none after a comma";
            return Err(CliError::Usage(why.to_owned()));
        };

        let terms = headers.entry(format!("x-riak-index-{}", name.to_lowercase())).or_default();
        terms.push_str(if terms.is_empty() { "" } else { ", " });
        terms.push_str(term);
    }
    Ok(headers)
}

/// Prints a line that confirms a write. `alone` means that several copies were requested, but all are on one node.
fn done(what: &str, object: &ObjectArguments, alone: bool, output: &mut dyn Write) -> Result<(), CliError> {
    if object.node.json {
        let ObjectArguments { bucket, key, bucket_type, .. } = object;
        let mut shown = json!({ "done": what, "type": bucket_type, "bucket": bucket, "key": key });
        if alone {
            shown["alone"] = json!(true);
        }
        return write_line(output, &json_line(&shown));
    }
    let where_to = if alone { ", on one node alone" } else { "" };
    write_line(output, &format!("{what} {}{where_to}", object.shown()))
}

/// Checks that `text` is a valid header value, to give a clearer error than the HTTP library would.
fn header<'a>(flag: &str, text: &'a str) -> Result<&'a str, CliError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
        return Err(CliError::Usage(format!("{flag} takes visible ASCII characters")));
    }
    Ok(text)
}

async fn delete(arguments: DeleteArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let DeleteArguments { object, context, w } = arguments;
    let path = object.path(&[("w", &w)])?;
    let mut headers = Vec::new();
    if let Some(context) = &context {
        headers.push((CONTEXT, header("--context", context)?));
    }
    let client = object.client()?;
    let answer = client.request(Method::DELETE, &path, &headers, None).await?;
    match answer.status {
        404 => Err(not_found(&object, &answer)),
        _ if answer.is_success() => done("deleted", &object, answer.header(ALONE).is_some(), output),
        _ => Err(client.refusal(&answer)),
    }
}
