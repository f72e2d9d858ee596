//! `ringwork handoff`: shows the progress of a node's transfers, limits or pauses them, and requests rebuilds.

use crate::operate::cluster::{next_command, understood};
use awc::http::Method;
use ringwork_cluster::cluster::administration::HandoffStatus;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::{HANDOFF_BYTES_PER_SECOND_MAX, HANDOFF_BYTES_PER_SECOND_MIN, HANDOFF_LIMIT_MAX};
use ringwork_server::command::client::{CliError, NodeArguments, NodeClient, json_line, write_line};
use ringwork_server::command::table::{bytes, counted};
use ringwork_server::settings::Rate;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

mod screen;
#[cfg(test)]
mod tests;

/// The polling interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one request of `--watch`, so that a hung node is reported.
const WATCH_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Moves the cursor to the top and clears the screen.
const CLEAR: &str = "\u{1b}[H\u{1b}[J";
/// Maximum number of partitions listed in the output of `repair`.
const NAMED_MAX: usize = 20;

const HANDOFF_HELP: &str = "\
Transfers and their limits are per node: select the node with --node.

Example:
  ringwork handoff status --watch --node http://10.0.0.2:8098";

const STATUS_HELP: &str = "\
Shows the node's incoming and outgoing transfers, its pending outgoing transfers and why they wait,
and recently finished transfers. --watch refreshes every second until Ctrl-C.

Examples:
  ringwork handoff status --watch
  ringwork handoff status --json | jq '.running[] | select(.idle_s > 30)'";

const LIMIT_HELP: &str = "\
Allows N incoming and N outgoing transfers at a time on the node. Lowering the limit stops the
newest transfers, which resume later. The rate is per transfer and applies to transfers started from
now on. At the next restart both revert to handoff.limit and handoff.bytes_per_second. Without
arguments, shows the current values.

Examples:
  ringwork handoff limit 8
  ringwork handoff limit --bytes-per-second 64MiB";

const PAUSE_HELP: &str = "\
The node stops starting and accepting transfers. Outgoing transfers stop shortly and later resume
where they left off; incoming transfers finish. Restarting the node ends the pause.

Example:
  ringwork handoff pause && ringwork handoff status";

const REPAIR_HELP: &str = "\
Rebuilds the node's replica of a partition from the neighbouring replicas. Use it after data was
lost on disk. It is safe if the node still has some of the items. --all means all partitions of this
node, not of the whole cluster.

Examples:
  ringwork handoff repair 17
  ringwork handoff repair --all --node http://10.0.0.3:8098";

/// Arguments of `ringwork handoff`.
#[derive(Debug, clap::Args)]
#[command(after_help = HANDOFF_HELP)]
pub struct HandoffArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: HandoffCommand,
}

/// Subcommands of `ringwork handoff`.
#[derive(Debug, clap::Subcommand)]
pub enum HandoffCommand {
    /// Shows the transfers of a node.
    Status(StatusArguments),
    /// Sets or shows the number of concurrent transfers and their rate limit.
    Limit(LimitArguments),
    /// Pauses transfers.
    #[command(after_help = PAUSE_HELP)]
    Pause(NodeArguments),
    /// Resumes transfers.
    #[command(after_help = "Example:\n  ringwork handoff resume && ringwork handoff status --watch")]
    Resume(NodeArguments),
    /// Rebuilds a node's partitions from the other replicas.
    Repair(RepairArguments),
}

/// Arguments of `ringwork handoff status`.
#[derive(Debug, clap::Args)]
#[command(after_help = STATUS_HELP)]
pub struct StatusArguments {
    /// Refresh every second.
    #[arg(long)]
    pub watch: bool,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork handoff limit`.
#[derive(Debug, clap::Args)]
#[command(after_help = LIMIT_HELP)]
pub struct LimitArguments {
    /// Concurrent transfers, 1 to 64.
    #[arg(value_name = "N", value_parser = limit)]
    pub limit: Option<u32>,
    /// Rate limit of each outgoing transfer in bytes per second, such as 64MiB; or none.
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub bytes_per_second: Option<Rate>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork handoff repair`.
#[derive(Debug, clap::Args)]
#[command(after_help = REPAIR_HELP, group(clap::ArgGroup::new("which").required(true)))]
pub struct RepairArguments {
    /// The partitions' numbers.
    #[arg(value_name = "PARTITION", group = "which")]
    pub partitions: Vec<u16>,
    /// All partitions that the node holds.
    #[arg(long, group = "which")]
    pub all: bool,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

fn limit(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) => Err(format!("0 would block all transfers; pause them instead: {PROGRAM} handoff pause")),
        Ok(limit) if limit <= HANDOFF_LIMIT_MAX => Ok(limit),
        _ => Err(format!("it takes a whole number from 1 to {HANDOFF_LIMIT_MAX}")),
    }
}

fn rate(text: &str) -> Result<Rate, String> {
    let range = HANDOFF_BYTES_PER_SECOND_MIN..=HANDOFF_BYTES_PER_SECOND_MAX;
    let rate = text.parse::<Rate>().ok();
    rate.filter(|rate| rate.bytes_per_second().is_none_or(|bytes| range.contains(&bytes))).ok_or_else(|| {
        let (min, max) = (bytes(*range.start()), bytes(*range.end()));
        format!("it takes none, or a size per second from {min} to {max}, such as 64MiB")
    })
}

/// Runs a subcommand. `terminal` says whether `output` is a terminal that can be redrawn.
pub async fn run(
    arguments: HandoffArguments,
    terminal: bool,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    match arguments.command {
        HandoffCommand::Status(StatusArguments { watch: false, node }) => status(&node, output).await,
        HandoffCommand::Status(StatusArguments { watch: true, node }) => {
            watch(&node, terminal, WATCH_INTERVAL, output, errors).await
        }
        HandoffCommand::Limit(arguments) => set_limit(arguments, output).await,
        HandoffCommand::Pause(node) => {
            let resume = next_command("handoff resume", &node);
            let text = format!("transfers paused: none are started or accepted; resume with: {resume}");
            post("pause", &node, &text, output).await
        }
        HandoffCommand::Resume(node) => post("resume", &node, "transfers resumed", output).await,
        HandoffCommand::Repair(arguments) => repair(arguments, output).await,
    }
}

/// Formats a status response as text or JSON.
fn shown(answer: &Value, node: &NodeArguments, client: &NodeClient) -> Result<String, CliError> {
    if node.json {
        return Ok(format!("{}\n", json_line(answer)));
    }
    let status: HandoffStatus = understood(answer, client.url())?;
    let mut screen = Vec::new();
    screen::write(&status, node, &mut screen)?;
    Ok(String::from_utf8_lossy(&screen).into_owned())
}

async fn status(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = node.client()?;
    let answer = client.get("/admin/handoff").await?;
    output.write_all(shown(&answer, node, &client)?.as_bytes()).map_err(CliError::writing)
}

/// Prints the status repeatedly. A failure of the first request is fatal; later failures are reported and retried.
async fn watch(
    node: &NodeArguments,
    terminal: bool,
    interval: Duration,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    let client = node.client()?.with_answer_timeout(WATCH_ANSWER_TIMEOUT);
    let mut before = false;

    loop {
        let answer = client.get("/admin/handoff").await;
        match answer.and_then(|answer| shown(&answer, node, &client)) {
            Ok(screen) => {
                let (above, below) = match (terminal, node.json) {
                    (_, true) => ("", ""),
                    (true, false) => (CLEAR, ""),
                    (false, false) => ("", "\n"),
                };

                // Use a single write, so that the screen is never half drawn.
                let screen = format!("{above}{screen}{below}");
                output
                    .write_all(screen.as_bytes())
                    .and_then(|()| output.flush())
                    .map_err(CliError::writing)?;
                before = true;
            }
            Err(error) if !before => return Err(error),
            Err(error) => drop(writeln!(errors, "{error}; retrying in {} ms", interval.as_millis())),
        }

        tokio::time::sleep(interval).await;
    }
}

async fn set_limit(arguments: LimitArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let LimitArguments { limit, bytes_per_second, node } = arguments;
    let client = node.client()?;
    let mut body = json!({});
    if let Some(limit) = limit {
        body["limit"] = json!(limit);
    }
    if let Some(rate) = bytes_per_second {
        body["bytes_per_second"] = json!(rate.bytes_per_second());
    }
    let answer = match body.as_object().is_some_and(|body| body.is_empty()) {
        true => client.get("/admin/handoff").await?,
        false => client.ask(Method::PUT, "/admin/handoff/limit", &[], Some(&body)).await?,
    };
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let status: HandoffStatus = understood(&answer, client.url())?;
    write_line(output, &screen::limit_line(&status))
}

async fn post(verb: &str, node: &NodeArguments, text: &str, output: &mut dyn Write) -> Result<(), CliError> {
    let answer = node.client()?.post(&format!("/admin/handoff/{verb}"), None).await?;
    write_line(output, &if node.json { json_line(&answer) } else { text.to_owned() })
}

async fn repair(arguments: RepairArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let RepairArguments { partitions, all, node } = arguments;
    let body = if all { json!({ "all": true }) } else { json!({ "partitions": partitions }) };
    let client = node.client()?;
    let answer = client.post("/admin/handoff/repair", Some(&body)).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let repaired: Vec<u16> = understood(answer.get("partitions").unwrap_or(&Value::Null), client.url())?;
    if repaired.is_empty() {
        return write_line(output, "this node holds no partition: there is nothing to repair");
    }
    let numbers: Vec<String> = repaired.iter().take(NAMED_MAX).map(u16::to_string).collect();
    let rest = repaired.len().saturating_sub(NAMED_MAX);
    let rest = if rest > 0 { format!(" and {rest} more") } else { String::new() };
    let what = counted(repaired.len(), "partition", "partitions");
    let whose = if all { ", all that this node holds" } else { "" };
    write_line(output, &format!("to be repaired: {what}{whose} ({}{rest})", numbers.join(", ")))?;
    let watch = next_command("handoff status --watch", &node);
    write_line(output, &format!("watch the progress: {watch}"))
}
