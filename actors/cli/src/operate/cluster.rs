//! `ringwork cluster`: stages, plans and commits cluster changes, and lists the members. Each command sends its request
//! to one node, which may forward it, then prints the result and suggests the next command.

use ringwork_cluster::cluster::administration::{ClusterStatus, PlanStatus, SizedPlan, StagedChange};
use ringwork_core::internal::advice::PROGRAM;
pub(crate) use ringwork_server::command::client::understood;
use ringwork_server::command::client::{
    CliError, DEFAULT_NODE_URL, NodeArguments, NodeClient, explanation, json_line, write_line,
};
use ringwork_server::command::table::counted;
use ringwork_server::operate::programs::screen as programs;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

mod members;
mod plan;
#[cfg(test)]
mod tests;
mod violations;

pub(crate) use members::{availability, claimant, members_table, obstacles, ring_line};
pub(crate) use violations::{Alike, violations};

/// Timeout for a request that involves the claimant. It exceeds the node's own deadlines.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const CLUSTER_HELP: &str = "\
Changes are staged, reviewed as a plan, and committed together. Any member accepts these commands.

Example:
  ringwork cluster join 10.0.0.1:8099 --node http://10.0.0.2:8098
  ringwork cluster plan && ringwork cluster commit && ringwork wait settled";

const JOIN_HELP: &str = "\
The node given by --node joins the seed's cluster. SEED is the cluster address of any member, not
its HTTP address. The joining node must not hold data of its own.

Example:
  ringwork cluster join 10.0.0.1:8099 --node http://10.0.0.2:8098";

const LEAVE_HELP: &str = "\
The member hands its partitions to the other members, then leaves the cluster. The default is the
node given by --node.

Example:
  ringwork cluster leave n3";

const REPLACE_HELP: &str = "\
Replaces a machine that is still running: OLD hands all its data to NEW, then leaves the cluster. No
other partition moves. NEW is a node waiting to join (started with a seed of this cluster), or a
member without partitions. Nothing is lost, and both nodes keep serving requests.

If the machine is permanently lost, use force-replace.

Example:
  ringwork cluster replace n1 n4 && ringwork cluster plan && ringwork cluster commit";

const FORCE_REPLACE_HELP: &str = "\
Replaces a machine that is permanently lost, including its disk. OLD is removed. NEW takes over its
partitions immediately and rebuilds their data from the other replicas. NEW is a node waiting to
join, or a member without partitions.

Data that only OLD had is lost: writes that no other replica acknowledged, hints for nodes that were
down, and all keys with a single replica. The plan shows how much has no replica left. OLD must be
down and cannot come back: its id is removed and its data is never read again.

If OLD is running or can be restarted, even for an hour, use replace, which loses nothing. If the
outage is temporary, do nothing, or use down.

Example:
  ringwork cluster force-replace n1 n4 && ringwork cluster plan";

const FORCE_REMOVE_HELP: &str = "\
Removes a machine that is permanently lost, including its disk, and has no replacement. The other
members take over NODE's partitions immediately and rebuild their data from the other replicas.

Data that only NODE had is lost: writes that no other replica acknowledged, hints for nodes that
were down, and all keys with a single replica. The plan shows how much has no replica left. NODE
must be down and cannot come back: its id is removed and its data is never read again.

If NODE is running or can be restarted, use leave, which loses nothing. If there is a replacement
machine, use force-replace, which moves less data.

Example:
  ringwork cluster force-remove n3 && ringwork cluster plan";

const DOWN_HELP: &str = "\
Stops the cluster from waiting for a member that will be unreachable for a while. This takes effect
immediately, without plan and commit. The member keeps its partitions and returns to normal when it
is restarted.

Example:
  ringwork cluster down n3";

const LOCATION_HELP: &str = "\
The replicas of a key are placed at different locations if there are enough. An empty name removes
the location. Without --of, the command applies to the node given by --node.

Examples:
  ringwork cluster location 'rack 1' --of n3
  ringwork cluster location '' --of n3";

const PLAN_HELP: &str = "\
Shows what a commit would do: each member's share of the ring, the partitions that would move, and
any warnings. Nothing is applied. A commit either applies exactly the last plan shown or fails.

Example:
  ringwork cluster plan";

/// Arguments of `ringwork cluster`.
#[derive(Debug, clap::Args)]
#[command(after_help = CLUSTER_HELP)]
pub struct ClusterArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// Subcommands of `ringwork cluster`.
#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Stages a join of the node given by --node to the cluster of a seed.
    Join(JoinArguments),
    /// Stages a leave: the member hands off its partitions and leaves the cluster.
    Leave(LeaveArguments),
    /// Stages the replacement of a running member by another node.
    Replace(ReplaceArguments),
    /// Stages the replacement of a member that is lost with its data.
    ForceReplace(ForceReplaceArguments),
    /// Stages the removal of a member that is lost with its data.
    ForceRemove(ForceRemoveArguments),
    /// Marks an unreachable member as down, with immediate effect.
    Down(DownArguments),
    /// Stages a member's location.
    Location(LocationArguments),
    /// Stages a reassignment of partitions to even out the shares.
    #[command(after_help = "Example:\n  ringwork cluster rebalance && ringwork cluster plan")]
    Rebalance(NodeArguments),
    /// Shows what a commit would do.
    #[command(after_help = PLAN_HELP)]
    Plan(NodeArguments),
    /// Commits the last plan.
    #[command(after_help = "Example:\n  ringwork cluster commit && ringwork wait settled")]
    Commit(NodeArguments),
    /// Discards the staged changes.
    #[command(after_help = "Example:\n  ringwork cluster clear")]
    Clear(NodeArguments),
    /// Shows the members, the state of the ring and the staged changes.
    #[command(after_help = "Example:\n  ringwork cluster status --node http://10.0.0.2:8098")]
    Status(NodeArguments),
}

/// Arguments of `ringwork cluster join`.
#[derive(Debug, clap::Args)]
#[command(after_help = JOIN_HELP)]
pub struct JoinArguments {
    /// The cluster address (host:port) of a member.
    pub seed: String,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork cluster leave`.
#[derive(Debug, clap::Args)]
#[command(after_help = LEAVE_HELP)]
pub struct LeaveArguments {
    /// The member's name or id.
    #[arg(value_name = "NODE")]
    pub member: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork cluster replace`.
#[derive(Debug, clap::Args)]
#[command(after_help = REPLACE_HELP)]
pub struct ReplaceArguments {
    /// The old and the new node.
    #[command(flatten)]
    pub pair: PairArguments,
}

/// Arguments of `ringwork cluster force-replace`.
#[derive(Debug, clap::Args)]
#[command(after_help = FORCE_REPLACE_HELP)]
pub struct ForceReplaceArguments {
    /// The old and the new node.
    #[command(flatten)]
    pub pair: PairArguments,
}

/// A member and its replacement.
#[derive(Debug, clap::Args)]
pub struct PairArguments {
    /// The name or id of the member to replace.
    pub old: String,
    /// The name or id of the node that takes its place.
    pub new: String,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork cluster force-remove`.
#[derive(Debug, clap::Args)]
#[command(after_help = FORCE_REMOVE_HELP)]
pub struct ForceRemoveArguments {
    /// The member's name or id.
    #[arg(value_name = "NODE")]
    pub member: String,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork cluster down`.
#[derive(Debug, clap::Args)]
#[command(after_help = DOWN_HELP)]
pub struct DownArguments {
    /// The member's name or id.
    #[arg(value_name = "NODE")]
    pub member: String,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork cluster location`.
#[derive(Debug, clap::Args)]
#[command(after_help = LOCATION_HELP)]
pub struct LocationArguments {
    /// The location; empty for none.
    pub name: String,
    /// The member's name or id.
    #[arg(long, value_name = "NODE")]
    pub of: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Runs a subcommand.
pub async fn run(arguments: ClusterArguments, output: &mut dyn Write) -> Result<(), CliError> {
    match arguments.command {
        ClusterCommand::Join(JoinArguments { seed, node }) => {
            stage("join", Some(json!({ "seed": seed })), &node, output).await
        }
        ClusterCommand::Leave(LeaveArguments { member, node }) => {
            stage("leave", member.map(|member| json!({ "node": member })), &node, output).await
        }
        ClusterCommand::Location(LocationArguments { name, of, node }) => {
            let location = (!name.trim().is_empty()).then_some(name);
            let mut body = json!({ "location": location });
            if let Some(of) = of {
                body["node"] = json!(of);
            }
            stage("location", Some(body), &node, output).await
        }
        ClusterCommand::Rebalance(node) => stage("rebalance", None, &node, output).await,
        ClusterCommand::Replace(ReplaceArguments { pair }) => stage_pair("replace", pair, output).await,
        ClusterCommand::ForceReplace(ForceReplaceArguments { pair }) => {
            stage_pair("force-replace", pair, output).await
        }
        ClusterCommand::ForceRemove(ForceRemoveArguments { member, node }) => {
            stage("force-remove", Some(json!({ "node": member })), &node, output).await
        }
        ClusterCommand::Down(arguments) => down(arguments, output).await,
        ClusterCommand::Plan(node) => make_plan(&node, output).await,
        ClusterCommand::Commit(node) => commit(&node, output).await,
        ClusterCommand::Clear(node) => {
            let answer = client(&node)?.post("/admin/cluster/clear", None).await?;
            match node.json {
                true => write_line(output, &json_line(&answer)),
                false => write_line(output, "nothing is staged any more"),
            }
        }
        ClusterCommand::Status(node) => status(&node, output).await,
    }
}

fn client(node: &NodeArguments) -> Result<NodeClient, CliError> {
    Ok(node.client()?.with_answer_timeout(ANSWER_TIMEOUT))
}

/// Formats a suggested next command for the same node. `command` is what follows the name of the program.
pub(crate) fn next_command(command: &str, node: &NodeArguments) -> String {
    let url = node.node.trim_end_matches('/');
    if url == DEFAULT_NODE_URL {
        format!("{PROGRAM} {command}")
    } else {
        format!("{PROGRAM} {command} --node {}", explanation(url))
    }
}

async fn stage(
    verb: &str,
    body: Option<Value>,
    node: &NodeArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let client = client(node)?;
    let answer = client.post(&format!("/admin/cluster/{verb}"), body.as_ref()).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let staged: Vec<StagedChange> = understood(answer.get("staged").unwrap_or(&Value::Null), client.url())?;
    write_staged(&staged, output)?;
    if verb == "join" {
        // The joining node is not a member yet, so the next command must go to another node.
        return write_line(
            output,
            &format!("see what a commit would do, at any member: {PROGRAM} cluster plan"),
        );
    }
    write_line(output, &format!("see what a commit would do: {}", next_command("cluster plan", node)))
}

async fn stage_pair(verb: &str, pair: PairArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let PairArguments { old, new, node } = pair;
    stage(verb, Some(json!({ "old": old, "new": new })), &node, output).await
}

fn write_staged(staged: &[StagedChange], output: &mut dyn Write) -> Result<(), CliError> {
    if staged.is_empty() {
        return write_line(output, "nothing is staged");
    }
    write_line(output, "staged:")?;
    staged.iter().try_for_each(|change| write_line(output, &format!("  {}", change_line(change))))
}

/// A staged change as a sentence.
fn change_line(change: &StagedChange) -> String {
    let node = explanation(&change.node);
    let with = explanation(change.with.as_deref().unwrap_or("an unnamed node"));
    match (change.kind.as_str(), &change.location) {
        ("join", _) => format!("{node} joins"),
        ("leave", _) => format!("{node} leaves"),
        ("location", Some(location)) => format!("{node} is at location '{}'", explanation(location)),
        ("location", None) => format!("{node} has no location"),
        ("rebalance", _) => "partitions are rebalanced".to_owned(),
        ("replace", _) => format!("{with} takes the place of {node}, which hands off its data"),
        ("force-replace", _) => format!("{with} takes the place of {node}, which is lost with its data"),
        ("force-remove", _) => format!("{node} is removed, and is lost with its data"),
        (other, _) => format!("{} {node}", explanation(other)).trim_end().to_owned(),
    }
}

async fn down(arguments: DownArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let DownArguments { member, node } = arguments;
    let answer = client(&node)?.post("/admin/cluster/down", Some(&json!({ "node": member }))).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let member = explanation(&member);
    write_line(
        output,
        &format!("{member} is marked down: the cluster no longer waits for it; it keeps its partitions"),
    )
}

async fn make_plan(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = client(node)?;
    let answer = client.post("/admin/cluster/plan", None).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let SizedPlan { plan, disks, .. } = understood(&answer, client.url())?;
    plan::write(&plan, &disks, output)?;
    write_line(output, "")?;
    write_line(output, "nothing is done yet")?;
    if disks.iter().all(|disk| disk.missing_bytes == 0) {
        write_line(output, &format!("apply this plan:        {}", next_command("cluster commit", node)))?;
    }
    write_line(output, &format!("discard staged changes: {}", next_command("cluster clear", node)))
}

async fn commit(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = client(node)?;
    let answer = client.post("/admin/cluster/commit", None).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let plan: PlanStatus = understood(&answer, client.url())?;
    let what = match plan.passed_on() {
        0 => "no partition has to move".to_owned(),
        moving => format!("{} now on the way", counted(moving, "partition is", "partitions are")),
    };
    write_line(output, &format!("committed, epoch {}: {what}", plan.epoch))?;
    let wait = next_command("wait settled", node);
    write_line(output, &format!("wait until the cluster has settled: {wait}"))
}

async fn status(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = client(node)?;
    let mut answer = client.get("/admin/members").await?;
    programs::add_to(&mut answer, &client).await;
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let cluster: ClusterStatus = understood(&answer, client.url())?;
    members_table(&cluster.members).write(output)?;
    write_line(output, "")?;
    for (name, value) in members::cluster_lines(&cluster) {
        write_line(output, &format!("{name:<9}  {}", explanation(&value)))?;
    }
    programs::write(&answer, output)?;

    if !cluster.staged.is_empty() {
        write_line(output, "")?;
        write_staged(&cluster.staged, output)?;
        let plan = next_command("cluster plan", node);
        write_line(output, &format!("see what a commit would do: {plan}"))?;
    }
    Ok(())
}
