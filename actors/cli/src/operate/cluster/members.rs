//! Formats the cluster status: the member table, the summary below it, and the reasons why the cluster is not settled.

use ringwork_cluster::cluster::administration::{Availability, ClusterStatus, MemberStatus};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::table::{Align, Table, counted, named, percent};

/// A member's availability as a word.
pub(crate) fn availability(available: Availability) -> &'static str {
    match available {
        Availability::Up => "up",
        Availability::Suspect => "suspect",
        Availability::Down => "down",
    }
}

/// The table of members, in the given order.
pub(crate) fn members_table(members: &[MemberStatus]) -> Table {
    let mut table = Table::new(&[
        ("node", Align::Left),
        ("status", Align::Left),
        ("seen", Align::Left),
        ("share", Align::Right),
        ("to be", Align::Right),
        ("location", Align::Left),
        ("address", Align::Left),
        ("services", Align::Left),
    ]);
    for member in members {
        table.row([
            member.name.clone(),
            member.status.clone(),
            availability(member.available).to_owned(),
            percent(member.share),
            percent(member.pending_share),
            member.location.clone().unwrap_or_default(),
            member.address.clone(),
            member.services.join(", "),
        ]);
    }
    table
}

/// Describes whether all members have the latest cluster state.
pub(crate) fn ring_line(ring_ready: bool, waiting_for: &[String]) -> String {
    match (ring_ready, waiting_for) {
        (true, _) => "ready".to_owned(),
        (false, []) => "not ready".to_owned(),
        (false, waiting_for) => format!("waiting for {}", named(waiting_for)),
    }
}

/// The lines below the table: name and value.
pub(super) fn cluster_lines(cluster: &ClusterStatus) -> Vec<(&'static str, String)> {
    let settled = match cluster.settled {
        true => "yes".to_owned(),
        false => format!("no: {}", obstacles(&cluster.members, cluster.ring_ready, &cluster.waiting_for)),
    };
    vec![
        ("cluster", cluster.cluster.clone()),
        ("seen by", cluster.node.clone()),
        ("claimant", claimant(cluster.claimant.as_deref())),
        ("epoch", cluster.epoch.to_string()),
        ("ring", ring_line(cluster.ring_ready, &cluster.waiting_for)),
        ("settled", settled),
    ]
}

/// The claimant's name, or the reason why there is none.
pub(crate) fn claimant(claimant: Option<&str>) -> String {
    claimant.map_or_else(|| "none: every member is marked down".to_owned(), str::to_owned)
}

/// Describes why the cluster is not settled.
pub(crate) fn obstacles(members: &[MemberStatus], ring_ready: bool, waiting_for: &[String]) -> String {
    let mut found = Vec::new();

    let due = |member: &MemberStatus| member.pending_partitions.saturating_sub(member.partitions);
    let pending: usize = members.iter().map(due).sum();
    if pending > 0 {
        let to: Vec<String> = members
            .iter()
            .filter(|member| due(member) > 0)
            .map(|member| format!("{} to {}", due(member), member.name))
            .collect();
        let what = counted(pending, "partition has", "partitions have");
        found.push(format!("{what} yet to move ({})", named(&to)));
    }

    if !ring_ready && !waiting_for.is_empty() {
        let have = if waiting_for.len() == 1 { "has" } else { "have" };
        found.push(format!(
            "{} {have} not caught up with the newest state of the cluster",
            named(waiting_for)
        ));
    }

    let unreached: Vec<String> = members
        .iter()
        .filter(|member| member.available != Availability::Up)
        .filter(|member| member.status != "down" || member.partitions != member.pending_partitions)
        .map(|member| format!("{} ({})", member.name, availability(member.available)))
        .collect();
    if !unreached.is_empty() {
        found.push(format!("not answering: {}", named(&unreached)));
    }

    if found.is_empty() {
        found.push(format!("a node still holds data of another; `{PROGRAM} ring status` shows it"));
    }
    found.join("; ")
}
