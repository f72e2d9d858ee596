//! `ringwork cluster keep`: tells the automation which members are to stay, and waits until the others have left.

use super::cluster::understood;
use awc::http::Method;
use ringwork_cluster::cluster::administration::{ClusterSetting, ClusterStatus, MemberStatus};
use ringwork_cluster::context::automation::{EXCLUDED, NOBODY, parse_names};
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, printable, write_line,
};
use ringwork_server::operate::overview::Overview;
use ringwork_server::operate::programs::screen::overview;
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

const HELP: &str = "\
Needs cluster.automatic. All other members hand over their data and leave, and are not admitted
again until a later 'keep' names them. The command returns when they have left; then you can stop
their machines. If it times out, they go on leaving; naming them in another 'keep' calls that off.
It changes the setting cluster.excluded.

Example:
  ringwork cluster keep n1 n2 n3";

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const OTHER_NODES_MAX: usize = 3;
const CANCEL_ATTEMPTS_MAX: usize = 15;
/// How long no node may answer. A load balancer may still send requests to a node that has just left.
const UNANSWERED_MAX: Duration = Duration::from_secs(60);

/// Arguments of `ringwork cluster keep`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct KeepArguments {
    /// The names of the nodes that stay. If no member is to leave, they need not be members yet.
    #[arg(value_name = "NODE", required = true)]
    names: Vec<String>,
    /// How long to wait.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs `ringwork cluster keep`.
pub(crate) async fn run(arguments: KeepArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let KeepArguments { names, timeout, node } = arguments;
    let kept = parse_names(&names.join(",")).map_err(CliError::Usage)?;
    let excluded = exclude_others(&node.client()?, &kept).await?;

    let clock = Clock::system();
    let begun = clock.moment();
    let mut answered_at = begun;
    let mut shown = String::new();
    call_off_leaves(&node.client()?, &kept).await?;

    let mut urls = vec![node.node.clone()];
    let mut own_cluster = None;
    loop {
        // Each attempt has a new connection, which may reach another node.
        let obstacle = match overview(&NodeClient::new(&urls[0])?).await {
            // It cannot report its own end, so the next attempt goes to a node that stays.
            Ok(overview) if excluded.contains(&overview.cluster.node) && urls.len() == 1 => {
                urls.splice(..0, urls_of(&overview, &kept, &node.node));
                urls.push(node.node.clone());
                own_cluster = Some(overview.cluster.cluster);
                continue;
            }
            // The loopback address of another machine can be that of a stranger here.
            Ok(overview) if own_cluster.as_ref().is_some_and(|own| *own != overview.cluster.cluster) => {
                let obstacle = format!("{} belongs to another cluster", urls[0]);
                urls.rotate_left(1);
                obstacle
            }
            Ok(overview) => {
                answered_at = clock.moment();
                let Some(obstacle) = obstacle(&overview, &excluded) else { break };
                obstacle
            }
            Err(error) if clock.moment() > answered_at + UNANSWERED_MAX && urls.len() > 1 => {
                return Err(CliError::Failed(format!("{error}. Run the command again at a node that stays")));
            }
            Err(error) if clock.moment() > answered_at + UNANSWERED_MAX => return Err(error),
            Err(error) => {
                urls.rotate_left(1);
                error.to_string()
            }
        };

        if obstacle != shown && !node.json {
            write_line(output, &printable(&obstacle))?;
            shown.clone_from(&obstacle);
        }
        if clock.moment() - begun >= timeout {
            let timeout = humantime::format_duration(timeout);
            return Err(CliError::Failed(format!(
                "after {timeout}, {}. The nodes still leave once they can; to call that off, keep all members",
                printable(&obstacle)
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    match node.json {
        true => write_line(output, &json_line(&json!({ "excluded": excluded }))),
        false => write_line(
            output,
            &format!("there are no members other than {}", Vec::from_iter(kept).join(", ")),
        ),
    }
}

/// Where these members probably serve HTTP: where they listen, or else at the hosts that they advertise.
fn urls_of(overview: &Overview, names: &BTreeSet<String>, given: &str) -> Vec<String> {
    let scheme = given.split_once("://").map_or("http", |(scheme, _)| scheme);
    let url_of = |member: &MemberStatus| {
        let http: SocketAddr = overview.reports.get(&member.name)?.http_address.parse().ok()?;
        let url = match http.ip().is_unspecified() {
            true => format!("{scheme}://{}:{}", member.address.rsplit_once(':')?.0, http.port()),
            false => format!("{scheme}://{http}"),
        };
        NodeClient::new(&url).is_ok().then_some(url)
    };
    let members = overview.cluster.members.iter().filter(|member| names.contains(&member.name));
    members.filter_map(url_of).take(OTHER_NODES_MAX).collect()
}

/// Changes the setting, and returns its new value.
async fn exclude_others(client: &NodeClient, kept: &BTreeSet<String>) -> Result<BTreeSet<String>, CliError> {
    let overview = overview(client).await?;
    if overview.reports.get(&overview.cluster.node).is_none_or(|report| report.automation.is_none()) {
        return Err(CliError::Failed(
            "the node lacks cluster.automatic; see 'cluster leave' instead".to_owned(),
        ));
    }

    let members = BTreeSet::from_iter(overview.cluster.members.into_iter().map(|member| member.name));
    if members.is_disjoint(kept) {
        let members = printable(&Vec::from_iter(members).join(", ")).into_owned();
        return Err(CliError::Usage(format!("none of these nodes is a member; the members are {members}")));
    }

    // A misspelt name would let the member leave that it was meant to keep.
    let leaving = &members - kept;
    if let Some(unknown) = kept.difference(&members).next().filter(|_| !leaving.is_empty()) {
        let leaving = printable(&Vec::from_iter(leaving).join(", ")).into_owned();
        return Err(CliError::Usage(format!(
            "{unknown} is no member, and {leaving} would leave; correct the name, or wait until it has joined"
        )));
    }

    let path = format!("/admin/settings/{EXCLUDED}");
    let before: ClusterSetting = understood(&client.get(&path).await?, client.url())?;
    let before = parse_names(&before.value).map_err(CliError::Failed)?;

    let excluded = &(&before | &members) - kept;
    if excluded != before {
        let value = Vec::from_iter(excluded.iter().map(String::as_str)).join(",");
        let body = json!({ "value": if value.is_empty() { NOBODY } else { &value } });
        client.ask(Method::PUT, &path, &[], Some(&body)).await?;
    }
    Ok(excluded)
}

/// Lets the kept members stay that have begun to leave, and gives them their share of the ring again.
async fn call_off_leaves(client: &NodeClient, kept: &BTreeSet<String>) -> Result<(), CliError> {
    let members = async || {
        let cluster: ClusterStatus = understood(&client.get("/admin/members").await?, client.url())?;
        Ok::<_, CliError>(Vec::from_iter(cluster.members.into_iter().filter(|it| kept.contains(&it.name))))
    };
    // The status of a member that is marked as down does not show that it leaves.
    let is_leaving =
        |it: &MemberStatus| it.status == "leaving" || it.status == "down" && it.pending_partitions == 0;

    // The claimant refuses until it has the new setting.
    let (mut attempts_left, mut is_called_off) = (CANCEL_ATTEMPTS_MAX, false);
    while !is_called_off && members().await?.iter().any(is_leaving) {
        attempts_left -= 1;
        match client.post("/admin/cluster/cancel", None).await {
            Ok(_) => is_called_off = true,
            Err(CliError::Refused { code: Some(code), .. }) if code == "nothing-to-cancel" => break,
            Err(error) if attempts_left == 0 => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }

    if let Some(gone) = members().await?.iter().find(|it| it.status == "exiting") {
        let name = printable(&gone.name);
        return Err(CliError::Failed(format!(
            "it is too late to keep {name}; start it again, and it joins anew"
        )));
    }
    for step in ["rebalance", "plan", "commit"].into_iter().filter(|_| is_called_off) {
        if let Err(error) = client.post(&format!("/admin/cluster/{step}"), None).await {
            // The automation would wait for a change that stays staged.
            client.post("/admin/cluster/clear", None).await?;
            return Err(CliError::Failed(format!(
                "the members stay, but the ring is not evened out: {error}"
            )));
        }
    }
    Ok(())
}

/// Why the machines of the excluded nodes must not stop yet.
fn obstacle(overview: &Overview, excluded: &BTreeSet<String>) -> Option<String> {
    let cluster = &overview.cluster;
    // A node that has left may start again, and is then the only member of its own state.
    if overview.reports.get(&cluster.node).is_none_or(|report| !report.ready) {
        return Some(format!("{} does not serve", cluster.node));
    }

    let member = cluster.members.iter().find(|member| excluded.contains(&member.name))?;
    let reason =
        overview.reports.values().find_map(|report| report.automation.as_ref()?.waits_because.as_ref());
    let reason = reason.map(|reason| format!("; the automation waits: {reason}")).unwrap_or_default();
    Some(format!("{} is still a member, and is {}{reason}", member.name, member.status))
}
