//! `ringwork kv query`, `ringwork kv mapreduce` and `ringwork kv stats`.

use super::{GRACE, bucket_path};
use awc::http::Method;
use ringwork_kv::mapreduce::JOB_BYTES_MAX;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, query_string, write_line,
};
use ringwork_server::command::source;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

/// The entries that one request asks for.
const PAGE_ENTRIES: usize = 2000;
const PAGE_WITHIN: Duration = Duration::from_secs(60);
/// No job takes longer.
const JOB_WITHIN: Duration = Duration::from_secs(3600);

const QUERY_HELP: &str = "\
Prints one key per line, in the order of the terms. Fails if the list is incomplete, even if part of
it was printed.

Examples:
  ringwork kv query users city_bin Oslo
  ringwork kv query users age_int 18 30 --terms";

const JOB_HELP: &str = r#"Prints the results as JSON.

Example:
  echo '{"inputs": "fruit", "query": [{"map": {"name": "Riak.mapValues"}}]}' | ringwork kv mapreduce -"#;

#[derive(clap::Args)]
#[command(after_help = QUERY_HELP)]
pub(super) struct QueryArguments {
    /// The bucket.
    bucket: String,
    /// The index: a name that ends in _bin or _int, or $key.
    index: String,
    /// The term, or the first term of a range.
    #[arg(allow_negative_numbers = true)]
    term: String,
    /// The last term of the range.
    #[arg(allow_negative_numbers = true)]
    last: Option<String>,
    /// Print the term before each key.
    #[arg(long)]
    terms: bool,
    /// Only terms in which this regular expression finds a match.
    #[arg(long, value_name = "REGEX")]
    matching: Option<String>,
    /// Print at most this many.
    #[arg(long, value_name = "N")]
    limit: Option<std::num::NonZeroUsize>,
    /// The bucket's type.
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
#[command(after_help = JOB_HELP)]
pub(super) struct JobArguments {
    /// A file with the job as JSON; - is the standard input.
    file: PathBuf,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
#[command(after_help = "Example:\n  ringwork kv stats | grep node_get_fsm_time")]
pub(super) struct StatsArguments {
    #[command(flatten)]
    node: NodeArguments,
}

pub(super) async fn query(arguments: QueryArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let QueryArguments { bucket, index, term, last, terms, matching, limit, bucket_type, node } = arguments;
    let client = node.client()?.for_large_items().with_answer_timeout(PAGE_WITHIN + GRACE);
    let range = [&index, &term, last.as_ref().unwrap_or(&term)].map(|part| percent_encode(part)).join("/");
    let path = format!("{}/index/{range}/", bucket_path(bucket_type.as_deref(), &bucket)?);

    let (mut left, mut continuation) = (limit.map_or(usize::MAX, usize::from), None);
    while left > 0 {
        let mut parameters =
            vec![("return_terms", "true".to_owned()), ("timeout", PAGE_WITHIN.as_millis().to_string())];
        parameters.push(("max_results", left.min(PAGE_ENTRIES).to_string()));
        parameters.extend(matching.clone().map(|pattern| ("term_regex", pattern)));
        parameters.extend(continuation.map(|text| ("continuation", text)));
        let page = client.get(&format!("{path}{}", query_string(&parameters))).await?;

        for (term, key) in
            page["results"].as_array().into_iter().flatten().filter_map(Value::as_object).flatten()
        {
            let key = key.as_str().unwrap_or_default();
            let line = match (node.json, terms) {
                (true, _) => json_line(&json!({ "key": key, "term": term })),
                (false, true) => format!("{}\t{}", printable(term), printable(key)),
                (false, false) => printable(key).into_owned(),
            };
            write_line(output, &line)?;
            left = left.saturating_sub(1);
        }
        continuation = page["continuation"].as_str().map(str::to_owned);
        if continuation.is_none() {
            break;
        }
    }
    output.flush().map_err(CliError::writing)
}

pub(super) async fn job(
    JobArguments { file, node }: JobArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let (job, client) = (source::read(&file, JOB_BYTES_MAX as u64)?, node.client()?);
    let client = client.for_large_items().with_answer_timeout(JOB_WITHIN + GRACE);
    let answer = client
        .request_with(Method::POST, "/mapred", &[("content-type", "application/json")], Some(job))
        .await?;
    match serde_json::from_slice::<Value>(&answer.body) {
        Ok(results) if answer.is_success() => write_line(output, &json_line(&results)),
        _ => Err(client.refusal(&answer)),
    }
}

pub(super) async fn stats(
    StatsArguments { node }: StatsArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let stats = node.client()?.get("/stats").await?;
    if node.json {
        return write_line(output, &json_line(&stats));
    }
    let mut lines = stats.as_object().into_iter().flatten().map(|(name, value)| format!("{name}: {value}"));
    lines.try_for_each(|line| write_line(output, &printable(&line)))
}
