//! `ringwork status` prints an overview of the cluster and one node. `ringwork wait` blocks until the node is ready,
//! the cluster is settled, or a node may stop. Unknown fields in a node's status are printed like the known ones.

use crate::operate::cluster::{claimant, members_table, obstacles, ring_line, understood};
use awc::http::Method;
use deploy_steps::{Archiving, Sparing};
use futures_util::future::select_all;
use ringwork_cluster::cluster::administration::{Availability, MemberStatus};
use ringwork_cluster::operator::safety::Safety;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::backoff::Backoff;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, explanation, json_line, printable, write_line,
};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::programs::screen as programs;
use ringwork_server::operate::safety;
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::Write;
use std::time::Duration;

mod deploy_steps;
#[cfg(test)]
mod tests;

/// Fields printed first, in this order. The rest follow sorted by name.
const FIRST: [&str; 11] = [
    "node",
    "id",
    "program",
    "version",
    "pid",
    "ready",
    "settled",
    "uptime_ms",
    "http_address",
    "ring_size",
    "vnodes_running",
];
/// Fields that the cluster summary covers, and that the generic list omits.
const CLUSTER_FIELDS: [&str; 8] =
    ["unsettled_by", "members", "claimant", "ring_ready", "waiting_for", "handoff", "links", "programs"];
/// Maximum number of fields printed, whatever the node sends.
const LINES_MAX: usize = 200;
/// Maximum depth to which nested objects are flattened.
const DEPTH_MAX: usize = 4;
/// The polling interval of `wait`. It starts short, because most waits are short.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_millis(500);
/// Each request of `wait spared` is a line in the audit log.
const SPARED_POLL: Duration = Duration::from_secs(2);
/// Timeout for one request of `wait`, so that a request to a hung node is retried.
const POLL_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for `wait safe`, for which the node tries the network.
const SAFETY_ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Most waits are shorter, and say nothing.
const REASON_SHOWN_AFTER: Duration = Duration::from_secs(10);

const WAIT_HELP: &str = "\
Also waits for a node that is not reachable yet. On timeout, prints the last reason for waiting and
exits with code 1. For 'archived', name the same nodes as for the backup service.

Example:
  ringwork start & ringwork wait ready --timeout 10s && ringwork status";

/// Arguments of `ringwork status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  ringwork status --node http://127.0.0.1:8110")]
pub struct StatusArguments {
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork wait`.
#[derive(Debug, clap::Args)]
#[command(after_help = WAIT_HELP)]
pub struct WaitArguments {
    /// What to wait for.
    #[arg(value_enum)]
    pub until: WaitFor,
    /// How long to wait.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// The conditions of `ringwork wait`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum WaitFor {
    /// The node serves requests.
    Ready,
    /// The node serves requests, and sees no pending transfer in the cluster.
    Settled,
}

/// The same with all conditions. [`WaitArguments`] and [`WaitFor`] are released, and cannot gain any.
#[derive(clap::Args)]
#[command(after_help = WAIT_HELP)]
pub(crate) struct WaitCommand {
    /// What to wait for.
    #[arg(value_enum)]
    until: Goal,
    /// How long to wait.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// With 'spared', for the hook of a pod: the node stops in any case. If all nodes that run say so, none waits.
    #[arg(long)]
    deleted: bool,
    /// With 'spared': also pass if the node is on this machine and has not answered for 10 s. --deleted implies it.
    #[arg(long)]
    or_dead: bool,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Goal {
    /// The node serves requests.
    Ready,
    /// The node serves requests, and sees no pending transfer in the cluster. Members may be down.
    Settled,
    /// All members are up and have caught up, so any one of them may stop.
    Safe,
    /// The cluster can do without this node, so stop it now. No other node is spared meanwhile.
    Spared,
    /// The cluster's archive advances.
    Archived,
}

impl Goal {
    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Settled => "settled",
            Self::Safe => "safe",
            Self::Spared => "spared",
            Self::Archived => "archived",
        }
    }
}

/// The transfer fields of a node's status. Other fields are ignored.
#[derive(Deserialize)]
struct HandoffPart {
    running_in: usize,
    running_out: usize,
    waiting: usize,
    paused: bool,
}

/// The cluster fields of a node's status. Other fields are ignored.
#[derive(Deserialize)]
struct ClusterPart {
    members: Vec<MemberStatus>,
    claimant: Option<String>,
    ring_ready: bool,
    waiting_for: Vec<String>,
    settled: bool,
    /// Absent in earlier releases.
    handoff: Option<HandoffPart>,
    #[serde(default)]
    links: Vec<String>,
    unsettled_by: Option<String>,
}

impl ClusterPart {
    fn why_unsettled(&self) -> String {
        self.unsettled_by
            .clone()
            .unwrap_or_else(|| obstacles(&self.members, self.ring_ready, &self.waiting_for))
    }
}

/// Prints a node's view of the cluster and its own status.
pub async fn status(arguments: StatusArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let mut answer = client.get("/admin/status").await?;
    if answer.get("program").is_some() {
        programs::add_to(&mut answer, &client).await;
    }

    if arguments.node.json {
        return write_line(output, &json_line(&answer));
    }

    // Another release may use a different format. In that case these fields go in the generic list.
    if let Ok(cluster) = ClusterPart::deserialize(&answer) {
        write_cluster(&cluster, output)?;
        programs::write(&answer, output)?;
        write_line(output, "")?;

        if let Value::Object(fields) = &mut answer {
            CLUSTER_FIELDS.iter().for_each(|name| drop(fields.remove(*name)));
        }
    }
    let lines = lines(&answer);
    let width = lines.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
    for (name, value) in lines.iter().take(LINES_MAX) {
        write_line(output, &format!("{name:<width$}  {value}"))?;
    }
    if lines.len() > LINES_MAX {
        write_line(output, &format!("and {} more; see --json", lines.len() - LINES_MAX))?;
    }
    Ok(())
}

fn write_cluster(cluster: &ClusterPart, output: &mut dyn Write) -> Result<(), CliError> {
    members_table(&cluster.members).write(output)?;
    write_line(output, "")?;
    let claimant = claimant(cluster.claimant.as_deref());
    write_line(output, &format!("claimant   {}", explanation(&claimant)))?;
    let ring = ring_line(cluster.ring_ready, &cluster.waiting_for);
    write_line(output, &format!("ring       {}", explanation(&ring)))?;
    if !cluster.settled {
        write_line(output, &format!("unsettled  {}", explanation(&cluster.why_unsettled())))?;
    }
    if let Some(HandoffPart { running_in, running_out, waiting, paused }) = cluster.handoff {
        let rest =
            if paused { format!("; paused, resume with '{PROGRAM} handoff resume'") } else { String::new() };
        let line = format!("{running_in} in, {running_out} out, {waiting} waiting{rest}");
        write_line(output, &format!("transfers  {line}"))?;
    }
    cluster
        .links
        .iter()
        .try_for_each(|found| write_line(output, &format!("links      {}", explanation(found))))
}

/// Blocks until the condition holds or the timeout expires.
pub async fn wait(arguments: WaitArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let until = match arguments.until {
        WaitFor::Ready => Goal::Ready,
        WaitFor::Settled => Goal::Settled,
    };
    wait_for(
        WaitCommand {
            until,
            timeout: arguments.timeout,
            deleted: false,
            or_dead: false,
            node: arguments.node,
        },
        output,
    )
    .await
}

/// Runs `ringwork wait`.
pub(crate) async fn wait_for(arguments: WaitCommand, output: &mut dyn Write) -> Result<(), CliError> {
    let what = arguments.until;
    if (arguments.deleted || arguments.or_dead) && !matches!(what, Goal::Spared) {
        return Err(CliError::Usage("--deleted and --or-dead are only for 'wait spared'".to_owned()));
    }

    let answer_timeout =
        if matches!(what, Goal::Safe | Goal::Spared) { SAFETY_ANSWER_TIMEOUT } else { POLL_ANSWER_TIMEOUT };
    let urls = match what {
        Goal::Archived => Vec::from_iter(arguments.node.node.split(',').map(str::trim)),
        _ => vec![arguments.node.node.as_str()],
    };
    let client_of = |url| NodeClient::new(url).map(|client| client.with_answer_timeout(answer_timeout));
    let clients = urls.into_iter().map(client_of).collect::<Result<Vec<_>, _>>()?;
    let client = &clients[0];

    // The nodes are asked side by side, so that one that hangs does not hide the answers of the others.
    let obstacle = RefCell::new(String::from("it has not answered yet"));
    let progress = RefCell::new(Progress::new());
    let polls = clients.iter().map(|client| Box::pin(poll(client, &arguments, &obstacle, &progress)));
    let polling = async { select_all(polls).await.0 };
    match tokio::time::timeout(arguments.timeout, polling).await {
        Ok(Reached { down, warning }) if arguments.node.json => {
            let mut answer = json!({ "node": client.url(), what.name(): true });
            if !down.is_empty() {
                answer["down"] = json!(down);
            }
            if let Some(warning) = warning {
                answer["warning"] = json!(warning);
            }
            write_line(output, &json_line(&answer))
        }
        Ok(Reached { down, warning }) => {
            write_line(output, &format!("{} is {}", client.url(), what.name()))?;
            let of_down = (!down.is_empty()).then(|| {
                let down = explanation(&down.join(", "));
                format!("no answer from {down}. Before you stop a node, use '{PROGRAM} wait safe'")
            });
            let mut warnings = of_down.into_iter().chain(warning.as_deref().map(explanation));
            warnings.try_for_each(|warning| write_line(output, &format!("warning: {warning}")))
        }
        Err(_) => {
            let (url, name) = (client.url(), what.name());
            let waited = humantime::format_duration(arguments.timeout);
            Err(CliError::Failed(format!("{url} is not {name} after {waited}: {}", obstacle.borrow())))
        }
    }
}

/// What there is to say although the condition holds.
#[derive(Default)]
struct Reached {
    /// The members that do not answer.
    down: Vec<String>,
    warning: Option<String>,
}

async fn poll(
    client: &NodeClient,
    arguments: &WaitCommand,
    obstacle: &RefCell<String>,
    progress: &RefCell<Progress>,
) -> Reached {
    let what = arguments.until;
    let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
    let clock = Clock::system();
    let (mut sparing, mut archiving) =
        (Sparing::new(arguments.deleted, arguments.or_dead), Archiving::new(clock.moment()));
    let with_warning = |warning| Reached { down: Vec::new(), warning };

    loop {
        let checked = match what {
            Goal::Ready => check_ready(client).await.map(|()| Reached::default()),
            Goal::Settled => check_settled(client).await.map(|down| Reached { down, warning: None }),
            Goal::Safe => check_safe(client).await.map(with_warning),
            Goal::Spared => sparing.check(client, &clock).await.map(with_warning),
            Goal::Archived => archiving.check(client, clock.moment()).await.map(with_warning),
        };
        let found = match checked {
            Ok(reached) => return reached,
            Err(found) => found,
        };

        if !arguments.node.json && progress.borrow().elapsed() >= REASON_SHOWN_AFTER {
            progress.borrow_mut().show(|| format!("{} is not {} yet: {found}", client.url(), what.name()));
        }
        obstacle.replace(found);

        let pause = if matches!(what, Goal::Spared) { SPARED_POLL } else { backoff.next_pause() };
        tokio::time::sleep(pause).await;
    }
}

async fn check_ready(client: &NodeClient) -> Result<(), String> {
    let answer =
        client.request(Method::GET, "/health/ready", &[], None).await.map_err(|error| error.to_string())?;
    if answer.is_success() {
        return Ok(());
    }
    Err(match serde_json::from_slice::<Value>(&answer.body).unwrap_or_default().get("why") {
        Some(Value::String(why)) => format!("it says that it is {}", explanation(why)),
        _ => client.refusal(&answer).to_string(),
    })
}

/// Returns the members that do not answer.
async fn check_settled(client: &NodeClient) -> Result<Vec<String>, String> {
    let status = client.get("/admin/status").await.map_err(|error| error.to_string())?;
    let cluster = ClusterPart::deserialize(&status);

    match (status.get("settled"), cluster) {
        // A node that has just started can know the cluster before it takes requests.
        (Some(Value::Bool(true)), _) if status["ready"] == false => {
            Err("it does not serve requests yet".to_owned())
        }
        (Some(Value::Bool(true)), cluster) => {
            let members = cluster.into_iter().flat_map(|cluster| cluster.members);
            Ok(members
                .filter(|member| member.available != Availability::Up)
                .map(|member| member.name)
                .collect())
        }
        (Some(_), Ok(cluster)) => Err(explanation(&cluster.why_unsettled())),
        (Some(_), Err(_)) => Err(format!("transfers are pending; `{PROGRAM} status` shows the node")),
        (None, _) => {
            Err("its status does not say whether it is settled; is this a ringwork node?".to_owned())
        }
    }
}

/// Returns what a stop costs all the same.
async fn check_safe(client: &NodeClient) -> Result<Option<String>, String> {
    check_ready(client).await?;
    match safety_of(client).await.map_err(|error| error.to_string())? {
        Some(safety) if safety.safe => Ok(safety.cost_of_stop),
        Some(safety) => Err(explanation(&safety.obstacles.join("; "))),
        None => Err("its release does not have this check; ask a node that is upgraded".to_owned()),
    }
}

/// `None` for a node of an earlier release.
pub(crate) async fn safety_of(client: &NodeClient) -> Result<Option<Safety>, CliError> {
    let answer = client.request(Method::GET, safety::PATH, &[], None).await?;
    if answer.status == 404 {
        return Ok(None);
    }
    if !answer.is_success() {
        return Err(client.refusal(&answer));
    }
    understood(&serde_json::from_slice(&answer.body).unwrap_or_default(), client.url()).map(Some)
}

/// Name and value of every line of the screen.
fn lines(status: &Value) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let Value::Object(fields) = status else {
        return vec![("status".to_owned(), explanation(&json_line(status)))];
    };
    for name in FIRST {
        if let Some(value) = fields.get(name) {
            unfold(name, value, 1, &mut lines);
        }
    }
    for (name, value) in fields {
        if !FIRST.contains(&name.as_str()) {
            unfold(name, value, 1, &mut lines);
        }
    }
    lines
}

fn unfold(name: &str, value: &Value, depth: usize, lines: &mut Vec<(String, String)>) {
    if let Value::Object(fields) = value
        && depth < DEPTH_MAX
        && !fields.is_empty()
    {
        for (inner, value) in fields {
            unfold(&format!("{name}.{inner}"), value, depth + 1, lines);
        }
        return;
    }

    if let Value::Array(items) = value
        && !items.is_empty()
        && items.iter().all(Value::is_object)
    {
        for item in items.iter().filter_map(Value::as_object) {
            let parts: Vec<String> = item
                .iter()
                .map(|(name, value)| format!("{} {}", name.replace('_', " "), shown(value)))
                .collect();
            lines.push((explanation(&name.replace('_', " ")), explanation(&parts.join(", "))));
        }
        return;
    }

    let (name, value) = match (name.strip_suffix("_ms"), value.as_u64()) {
        (Some(name), Some(milliseconds)) => {
            (name, humantime::format_duration(Duration::from_millis(milliseconds)).to_string())
        }
        _ => (name, shown(value)),
    };
    lines.push((explanation(&name.replace('_', " ")), value));
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => explanation(text),
        Value::Array(items) if items.is_empty() => "none".to_owned(),
        Value::Array(items) if items.iter().all(|item| !item.is_array() && !item.is_object()) => {
            let items: Vec<String> = items.iter().map(shown).collect();
            explanation(&items.join(", "))
        }
        Value::Array(_) | Value::Object(_) => explanation(&printable(&json_line(value))),
    }
}
