//! `ringwork replication`: its arguments, and the requests that it makes to a node.

mod screen;

use crate::operate::cluster::understood;
use awc::http::Method;
use clap::{Args, Subcommand};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_replication::Copied;
use ringwork_replication::status::{Awaited, ReplicationStatus};
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, percent_encode, printable, write_line,
};
use ringwork_server::command::progress::Progress;
use ringwork_server::command::table::counted;
use ringwork_server::operate::replication::routes::STATUS;
use ringwork_server::operate::replication::{findings, host};
use ringwork_server::settings::Rate;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

/// A change makes several requests to the other cluster.
const CHANGE_WITHIN: Duration = Duration::from_secs(300);
const POLL_PAUSE: Duration = Duration::from_millis(300);
const AUTHORITY_BYTES_MAX: u64 = 24 * 1024;

const HELP: &str = "\
A link sends the items of modules to another cluster, which merges them. One link makes a standby,
and two let both sides write. No client waits for the other cluster. Entities are not linked.
docs/replication.md has the steps for a failover, and for the move to a larger ring.

Examples:
  ringwork replication add west https://10.1.0.1:8098 https://10.1.0.2:8098 \\
    --authority west.pem --token-file /etc/ringwork/west.token
  ringwork replication wait west";

/// Arguments of `ringwork replication`.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct ReplicationArguments {
    #[command(subcommand)]
    command: ReplicationCommand,
}

#[derive(Subcommand)]
enum ReplicationCommand {
    /// Adds a link or a stream, or replaces the settings of one.
    Add(AddArguments),
    /// Shows the state, the lag and the last error of each link.
    Status(NodeArguments),
    /// Waits until the target has all earlier writes.
    Wait(PollArguments),
    /// Compares all items with the target, and counts and sends those that differ.
    Compare(PollArguments),
    /// Stops sending. Changes are sent later.
    Pause(LinkArguments),
    /// Resumes sending.
    Resume {
        #[command(flatten)]
        link: LinkArguments,
        /// Resume even if the link has expired, or the two clusters have diverged. Deleted data may then
        /// stay, or come back.
        #[arg(long)]
        accept_old_data: bool,
    },
    /// Removes a link. Given a cluster's id, stops accepting the link from that cluster. All data stays.
    Remove(LinkArguments),
    /// Copies the definitions of the modules that the target lacks.
    CopyDefinitions {
        #[command(flatten)]
        link: LinkArguments,
        /// Also users and roles. The link's user needs admin.users at the target for this.
        #[arg(long)]
        users: bool,
        /// Also overwrite the target's definitions where they differ. This loses no data, and changes no user.
        #[arg(long)]
        replace: bool,
    },
    /// Makes this cluster the one that runs timers, messages and effects.
    TakeJobs {
        /// Do not wait for the other cluster, which must be off. Its last jobs may run again.
        #[arg(long)]
        force: bool,
        /// How long to wait. The move goes on afterwards.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
        timeout: Duration,
        #[command(flatten)]
        node: NodeArguments,
    },
}

#[derive(Args)]
struct LinkArguments {
    /// The name of the link.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args)]
struct PollArguments {
    #[command(flatten)]
    link: LinkArguments,
    /// How long to wait. The link goes on afterwards.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

#[derive(Args)]
struct AddArguments {
    #[command(flatten)]
    link: LinkArguments,
    /// Nodes of the other cluster. If one fails, the next one is used.
    #[arg(value_name = "URL", required = true)]
    urls: Vec<String>,
    /// Send only this module. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    module: Vec<String>,
    /// Change data capture: post changes as JSON Lines to a webhook at the URL, instead of to a cluster.
    #[arg(long)]
    stream: bool,
    /// A file NAME.token with the token for the target. Each node needs it at this path.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The certificate of the target's certificate authority (CA), if the system does not trust it.
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// The rate limit for all nodes together, in bytes per second, such as 10MiB.
    #[arg(long, value_name = "RATE", value_parser = rate)]
    bytes_per_second: Option<Rate>,
    /// Allow http:// to other machines, in a network that you trust.
    #[arg(long)]
    allow_http: bool,
    /// Allow a target that has data, or an expired link. Deleted data may then stay, or come back.
    #[arg(long)]
    accept_old_data: bool,
    /// Overwrite the target's definitions where they differ. This loses no data.
    #[arg(long, conflicts_with = "stream")]
    replace_definitions: bool,
}

fn rate(text: &str) -> Result<Rate, &'static str> {
    text.parse().map_err(|_| "it takes none, or a size of at least 16KiB, such as 10MiB")
}

/// Runs `ringwork replication`.
pub(crate) async fn run(arguments: ReplicationArguments, output: &mut dyn Write) -> Result<(), CliError> {
    match arguments.command {
        ReplicationCommand::Add(arguments) => add(&arguments, output).await,
        ReplicationCommand::Status(node) => {
            let status = node.client()?.get(STATUS).await?;
            match node.json {
                true => write_line(output, &json_line(&status)),
                false => screen::write(&understood(&status, &node.node)?, output),
            }
        }

        ReplicationCommand::Wait(arguments) => {
            let awaited = arguments.poll("/wait").await?;
            arguments.report(&awaited, "the target has all earlier writes", output)
        }
        ReplicationCommand::Compare(arguments) => {
            let awaited = arguments.poll("/compare").await?;
            let text = match awaited.differences {
                0 => "the target has all items of this cluster".to_owned(),
                count => format!(
                    "sent {} that the target did not show in this state",
                    counted(count as usize, "item", "items")
                ),
            };
            arguments.report(&awaited, &text, output)
        }

        ReplicationCommand::Pause(link) => {
            link.report(&link.ask(Method::POST, "/pause", json!({})).await?, "paused", output)
        }
        ReplicationCommand::Resume { link, accept_old_data } => {
            let body = json!({ "accept_old_data": accept_old_data });
            link.report(&link.ask(Method::POST, "/resume", body).await?, "resumed", output)
        }
        ReplicationCommand::Remove(link) => {
            let status = link.ask(Method::DELETE, "", json!({})).await?;
            link.report(&status, "removed", output)?;
            write_notes(&link.node, &status, output)
        }

        ReplicationCommand::CopyDefinitions { link, users, replace } => {
            copy_definitions(&link, users, replace, output).await
        }
        ReplicationCommand::TakeJobs { force, timeout, node } => {
            take_jobs(&node, force, timeout, output).await
        }
    }
}

fn write_notes(node: &NodeArguments, status: &Value, output: &mut dyn Write) -> Result<(), CliError> {
    if node.json { Ok(()) } else { screen::write_notes(&understood(status, &node.node)?, output) }
}

/// The JSON has the same facts.
fn warn(
    node: &NodeArguments,
    lines: impl IntoIterator<Item: Display>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let mut lines = lines.into_iter().filter(|_| !node.json);
    lines.try_for_each(|line| write_line(output, &printable(&format!("warning: {line}"))))
}

impl LinkArguments {
    fn path(&self, action: &str) -> String {
        format!("{STATUS}/links/{}{action}", percent_encode(&self.name))
    }

    async fn ask(&self, method: Method, action: &str, body: Value) -> Result<Value, CliError> {
        let client = self.node.client()?.with_answer_timeout(CHANGE_WITHIN);
        client.ask(method, &self.path(action), &[], Some(&body)).await
    }

    fn report(&self, answer: &Value, text: &str, output: &mut dyn Write) -> Result<(), CliError> {
        match self.node.json {
            true => write_line(output, &json_line(answer)),
            false => write_line(output, &printable(&format!("{}: {text}", self.name))),
        }
    }
}

async fn add(arguments: &AddArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let unusable = |flag| move |error| CliError::Failed(format!("cannot use the file of {flag}: {error}"));
    let authority =
        arguments.authority.as_ref().map(|file| host::read_text(file, AUTHORITY_BYTES_MAX)).transpose();
    let token_file = arguments.token_file.as_ref().map(std::path::absolute).transpose();
    let mut body = json!({
        "urls": arguments.urls,
        "modules": Vec::from_iter(arguments.module.iter().map(|module| module.trim())),
        "stream": arguments.stream,
        "token_file": token_file.map_err(unusable("--token-file"))?.map(|file| file.display().to_string()),
        "authority": authority.map_err(unusable("--authority"))?,
        "bytes_per_second": arguments.bytes_per_second.and_then(|rate| rate.bytes_per_second()),
        "allow_http": arguments.allow_http,
        "accept_old_data": arguments.accept_old_data,
    });
    // Earlier releases refuse a field that they do not know.
    if arguments.replace_definitions {
        body["replace_definitions"] = true.into();
    }

    let link = &arguments.link;
    let status = link.ask(Method::PUT, "", body).await?;
    let modules = status["links"][&link.name]["modules"].as_object().into_iter().flatten();
    let is_paused = modules.clone().any(|(_, its)| its["state"] == "paused");
    let modules = Vec::from_iter(modules.map(|(module, _)| module.as_str())).join(", ");
    let next = if is_paused {
        " once it is resumed".to_owned()
    } else {
        format!("; '{PROGRAM} replication status' shows the progress")
    };
    link.report(&status, &format!("sends {modules}{next}"), output)?;
    let warnings = status["links"][&link.name]["warnings"].as_array().into_iter().flatten();
    warn(&link.node, warnings.filter_map(Value::as_str), output)?;
    write_notes(&link.node, &status, output)
}

impl PollArguments {
    fn report(&self, awaited: &Awaited, text: &str, output: &mut dyn Write) -> Result<(), CliError> {
        self.link.report(&json!(awaited), text, output)?;
        let definitions = awaited.definitions.iter().flatten().map(|line| format!("the definition {line}"));
        warn(&self.link.node, definitions.chain(awaited.warnings.clone()), output)
    }

    async fn poll(&self, action: &str) -> Result<Awaited, CliError> {
        let client = self.link.node.client()?;
        let mut progress = Progress::new();
        let mut id = None;
        let polling = async {
            loop {
                match client.post(&self.link.path(action), Some(&json!({ "id": id }))).await {
                    Ok(answer) => {
                        let awaited: Awaited = understood(&answer, client.url())?;
                        if awaited.partitions_left == 0 {
                            return Ok(awaited);
                        }
                        id = Some(awaited.id);
                        progress.show(|| {
                            format!("{} left", counted(awaited.partitions_left, "partition", "partitions"))
                        });
                    }
                    // The node may be restarting.
                    Err(error @ (CliError::Failed(_) | CliError::Refused { status: 503, .. }))
                        if id.is_some() =>
                    {
                        progress.show(|| error.to_string());
                        tokio::time::sleep(POLL_PAUSE).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        };

        match tokio::time::timeout(self.timeout, polling).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let why = obstacle(&client, &self.link.name)
                    .await
                    .unwrap_or_else(|| format!("see '{PROGRAM} replication status'"));
                Err(CliError::Failed(format!(
                    "not done within {}; {why}",
                    humantime::format_duration(self.timeout)
                )))
            }
        }
    }
}

async fn obstacle(client: &NodeClient, name: &str) -> Option<String> {
    let status: ReplicationStatus = understood(&client.get(STATUS).await.ok()?, client.url()).ok()?;
    let failing = status.links.get(name)?.modules.values().find(|module| module.state == "failing");
    let error = failing.and_then(|module| Some(module.last_error.as_ref()?.message.clone()));
    Some(printable(&error.or_else(|| screen::delay_by_members(&status))?).into_owned())
}

async fn copy_definitions(
    link: &LinkArguments,
    users: bool,
    replace: bool,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let body = if replace { json!({ "users": users, "replace": true }) } else { json!({ "users": users }) };
    let answer = link.ask(Method::POST, "/copy-definitions", body).await?;
    let Copied { copied, replaced, different, kept, .. } = understood(&answer, &link.node.node)?;

    let mut text = if copied.is_empty() {
        "nothing was missing".to_owned()
    } else {
        format!("copied {}", copied.join(", "))
    };
    if !replaced.is_empty() {
        text += &format!("; replaced {}", replaced.join(", "));
    }
    if !kept.is_empty() {
        text += &format!("; the target keeps its own {}", kept.join(", "));
    }
    link.report(&answer, &text, output)?;

    if different.is_empty() {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "these differ at the target: {}. If this cluster's are right, add --replace, which loses no data",
        printable(&different.join(", "))
    )))
}

async fn take_jobs(
    node: &NodeArguments,
    force: bool,
    timeout: Duration,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let client = node.client()?;
    let mut progress = Progress::new();
    let mut answer = client.post(&format!("{STATUS}/take-jobs"), Some(&json!({ "force": force }))).await?;
    loop {
        let status: ReplicationStatus = understood(&answer, client.url())?;
        let Some(jobs) = status.jobs.values().find(|jobs| !jobs.run_here) else { break };
        let holder = printable(&jobs.cluster);
        if jobs.moving_to.as_ref() != Some(&status.cluster) {
            return Err(CliError::Failed(format!(
                "the move is cancelled: {holder} has no link to here, or another cluster has asked"
            )));
        }
        if progress.elapsed() >= timeout {
            return Err(CliError::Failed(format!(
                "the cluster {holder} has not handed the jobs over yet; it does when all its nodes are up and its \
                 link, which must not be paused, has sent everything. If it is off, use --force"
            )));
        }

        progress.show(|| format!("waiting for the cluster {holder}; if it is off, use --force"));
        tokio::time::sleep(POLL_PAUSE).await;
        answer = client.get(STATUS).await?;
    }

    drop(progress);
    let status: ReplicationStatus = understood(&answer, client.url())?;
    let sources =
        findings::sources(&status).into_iter().filter(|source| force || source.is_problem.is_some());
    warn(node, sources.map(|source| source.completeness), output)?;
    warn(node, status.received.values().flat_map(BTreeMap::values).flat_map(|its| &its.warnings), output)?;
    write_line(
        output,
        &if node.json { json_line(&answer) } else { "timers, messages and effects run here".to_owned() },
    )
}
