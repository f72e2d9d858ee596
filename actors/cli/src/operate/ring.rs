//! `ringwork ring`: shows partition ownership, pending moves and preference lists.

use crate::operate::cluster::{self, Alike, claimant, ring_line, violations};
use ringwork_cluster::cluster::administration::{PartitionStatus, PreflistStatus, RingStatus};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::N_VAL_MAX;
use ringwork_server::command::client::{
    CliError, NodeArguments, explanation, json_line, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table, counted};
use serde_json::Value;
use std::io::Write;

pub mod simulate;
#[cfg(test)]
mod tests;

/// Maximum lines per list in `ring status`. `ring partitions` shows all.
const LISTED_MAX: usize = 20;

const STATUS_HELP: &str = "\
Pending partitions have yet to move; those with data are waiting for handoff.

Example:
  ringwork ring status";

const PARTITIONS_HELP: &str = "\
Examples:
  ringwork ring partitions --of n2
  ringwork ring partitions --json | jq -r '.partitions[] | select(.holder != .target) | .partition'";

const PREFLIST_HELP: &str = "\
Primaries hold the key's partitions; a fallback stands in for one that does not answer.

Example:
  ringwork ring preflist MODULE ann -n 3";

/// Arguments of `ringwork ring`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  ringwork ring status && ringwork ring preflist MODULE ann")]
pub struct RingArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: RingCommand,
}

/// Subcommands of `ringwork ring`.
#[derive(Debug, clap::Subcommand)]
pub enum RingCommand {
    /// Shows pending moves and how well replicas are spread.
    #[command(after_help = STATUS_HELP)]
    Status(NodeArguments),
    /// Shows every partition with its current and its target owner.
    Partitions(PartitionsArguments),
    /// Shows the preference list of a key.
    Preflist(PreflistArguments),
    /// Simulates the assignment of partitions, without a cluster.
    Simulate(simulate::SimulateArguments),
}

/// Arguments of `ringwork ring partitions`.
#[derive(Debug, clap::Args)]
#[command(after_help = PARTITIONS_HELP)]
pub struct PartitionsArguments {
    /// Only partitions that this member holds or will hold; its name or id.
    #[arg(long, value_name = "NODE")]
    pub of: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork ring preflist`.
#[derive(Debug, clap::Args)]
#[command(after_help = PREFLIST_HELP)]
pub struct PreflistArguments {
    /// The module.
    pub service: String,
    /// The key.
    pub key: String,
    /// The bucket, for a module with buckets.
    #[arg(long, value_name = "BUCKET", hide = true)]
    pub bucket: Option<String>,
    /// The bucket type, if any.
    #[arg(long = "type", value_name = "TYPE", requires = "bucket", hide = true)]
    pub bucket_type: Option<String>,
    /// Length of the list; by default the service's number of replicas.
    #[arg(short, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=N_VAL_MAX as i64))]
    pub n: Option<u16>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Runs a subcommand.
pub async fn run(arguments: RingArguments, output: &mut dyn Write) -> Result<(), CliError> {
    match arguments.command {
        RingCommand::Status(node) => status(&node, output).await,
        RingCommand::Partitions(arguments) => partitions(arguments, output).await,
        RingCommand::Preflist(arguments) => preflist(arguments, output).await,
        RingCommand::Simulate(arguments) => simulate::run(arguments, output),
    }
}

async fn status(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = node.client()?;
    let answer = client.get("/admin/ring").await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let ring: RingStatus = cluster::understood(&answer, client.url())?;
    let none = || "none".to_owned();
    let incomplete = match ring.incomplete.len() {
        0 => "yes".to_owned(),
        count => {
            let what = counted(count, "partition waits", "partitions wait");
            format!("no: {what} for members to confirm that they hold no hinted data")
        }
    };
    for (name, value) in [
        ("partitions", ring.ring_size.to_string()),
        ("epoch", ring.epoch.to_string()),
        ("claimant", claimant(ring.claimant.as_deref())),
        ("ring", ring_line(ring.ring_ready, &ring.waiting_for)),
        ("settled", if ring.settled { "yes" } else { "no" }.to_owned()),
        ("to move", if ring.pending.is_empty() { none() } else { ring.pending.len().to_string() }),
        ("misplaced", if ring.strays.is_empty() { none() } else { ring.strays.len().to_string() }),
        ("complete", incomplete),
    ] {
        write_line(output, &format!("{name:<10}  {}", explanation(&value)))?;
    }

    // The response does not include the number of nodes, so no violation is marked as unavoidable.
    let alike = Alike::Node { nodes: usize::MAX };
    for sentence in [
        violations(&ring.node_violations, ring.ring_size, alike),
        violations(&ring.location_violations, ring.ring_size, Alike::Location),
    ]
    .into_iter()
    .flatten()
    {
        write_line(output, &sentence)?;
    }

    let more = |count: usize| count.saturating_sub(LISTED_MAX);
    if !ring.pending.is_empty() {
        write_line(output, "\npartitions that are to move:")?;
        for pending in ring.pending.iter().take(LISTED_MAX) {
            let (holder, target) = (explanation(&pending.holder), explanation(&pending.target));
            write_line(output, &format!("  {}: {holder} → {target}", pending.partition))?;
        }
        if more(ring.pending.len()) > 0 {
            write_line(
                output,
                &format!("  and {} more; see {PROGRAM} ring partitions", more(ring.pending.len())),
            )?;
        }
    }

    if !ring.strays.is_empty() {
        write_line(output, "\ndata in the wrong place:")?;
        for hinted in ring.strays.iter().take(LISTED_MAX) {
            let (node, holder) = (explanation(&hinted.node), explanation(&hinted.holder));
            write_line(
                output,
                &format!("  {node} has data of partition {}, which belongs to {holder}", hinted.partition),
            )?;
        }
        if more(ring.strays.len()) > 0 {
            write_line(output, &format!("  and {} more; see --json", more(ring.strays.len())))?;
        }
    }
    Ok(())
}

async fn partitions(arguments: PartitionsArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let PartitionsArguments { of, node } = arguments;
    let client = node.client()?;
    let parameters: Vec<_> = of.into_iter().map(|of| ("of", of)).collect();
    let answer = client.get(&format!("/admin/ring/partitions{}", query_string(&parameters))).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let listed = answer.get("partitions").unwrap_or(&Value::Null);
    let partitions: Vec<PartitionStatus> = cluster::understood(listed, client.url())?;
    let mut table = Table::new(&[
        ("partition", Align::Right),
        ("holder", Align::Left),
        ("to be held by", Align::Left),
        ("fence", Align::Right),
        ("hop", Align::Right),
        ("index", Align::Right),
    ]);

    let count = partitions.len();
    for partition in partitions {
        let moves = partition.holder != partition.target;
        table.row([
            partition.partition.to_string(),
            partition.holder,
            if moves { partition.target } else { String::new() },
            partition.fence.to_string(),
            partition.hop.to_string(),
            partition.index,
        ]);
    }

    table.write(output)?;
    write_line(output, &counted(count, "partition", "partitions"))
}

async fn preflist(arguments: PreflistArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let PreflistArguments { service, key, bucket, bucket_type, n, node } = arguments;
    let client = node.client()?;
    let mut parameters = vec![("service", service), ("key", key)];
    parameters.extend(bucket.map(|bucket| ("bucket", bucket)));
    parameters.extend(bucket_type.map(|bucket_type| ("type", bucket_type)));
    parameters.extend(n.map(|n| ("n", n.to_string())));
    let answer = client.get(&format!("/admin/ring/preflist{}", query_string(&parameters))).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let preflist: PreflistStatus = cluster::understood(&answer, client.url())?;
    let mut table = Table::new(&[
        ("partition", Align::Right),
        ("node", Align::Left),
        ("role", Align::Left),
        ("seen", Align::Left),
        ("address", Align::Left),
    ]);
    for place in preflist.places {
        let role = match place.stands_in_for {
            Some(holder) => format!("{} for {holder}", place.role),
            None => place.role,
        };
        let seen = cluster::availability(place.available).to_owned();
        table.row([place.partition.to_string(), place.node, role, seen, place.address]);
    }
    table.write(output)
}
