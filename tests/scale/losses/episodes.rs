//! What happens to the cluster. Each episode ends with all nodes up, and all data on all its replicas.

use crate::NODES_MAX;
use crate::client::KINDS;
use crate::history::History;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_runtime::node::Node;
use ringwork_sim::disk::Disk;
use ringwork_sim::internal::JournalDamage;
use std::time::Duration;
use tokio::time::sleep;

const COPIES_MAX: usize = 5;

pub(crate) async fn play(history: &History, seed: u64) {
    let first = seed as usize % 3;
    let (nodes, copies) = match first {
        2 => [(1, 1), (1, 1), (3, 1), (3, 2), (5, 3)][history.below(5)],
        _ => (3 + history.below(3) as u16, 3),
    };
    history.fleet.set_copies(copies);
    history.copies.set(copies);
    history.fleet.start(0);
    history.nodes.set(1);
    for kind in KINDS.into_iter().cycle().take(60) {
        history.until(async || history.write(0, kind).await).await;
    }
    grow_to(history, nodes).await;

    for episode in [first, history.below(3)] {
        history.pause_up_to(2000).await;
        match episode {
            0 => damage_all_replicas(history).await,
            1 => empty_the_founder(history).await,
            _ => change_copies(history).await,
        }
        history.wait_safe().await;
    }
    lose_a_minority(history).await;
}

async fn grow_to(history: &History, nodes: u16) {
    let fleet = &history.fleet;
    let joiners = history.nodes.get()..nodes;
    let joins = joiners.len();
    if joins == 0 {
        return;
    }
    history.note(&format!("{joins} nodes join"));
    joiners.for_each(|node| fleet.start(node));
    history.nodes.set(nodes);

    let commit = async || {
        let operator = fleet.with(0, Node::administration)?;
        let commit = async move {
            operator.plan().await.ok().filter(|plan| plan.changes.len() == joins)?;
            operator.commit().await.ok()
        };
        fleet.inside(0, commit).await?
    };
    history.until(async || commit().await.ok_or("the joins are not committed".to_owned())).await;
    settle(history).await;
}

async fn settle(history: &History) {
    sleep(Duration::from_secs(1)).await;
    for node in 0..history.nodes.get() {
        let is_settled =
            || history.fleet.with(node, |node| node.administration().ring_status().settled) == Some(true);
        history.until(async || is_settled().then_some(()).ok_or(format!("n{node} is not settled"))).await;
    }
    history.wait_safe().await;
}

async fn kill_all(history: &History) {
    futures_util::future::join_all((0..history.nodes.get()).map(|node| history.fleet.kill(node))).await;
}

async fn start_all(history: &History) {
    let first = history.any_node();
    for offset in 0..history.nodes.get() {
        history.fleet.start((first + offset) % history.nodes.get());
        history.pause_up_to([10, 500, 4000][history.below(3)]).await;
    }
}

async fn damage_all_replicas(history: &History) {
    let fleet = &history.fleet;
    let how = ["some rows", "all rows", "the store", "the journal", "rows while it runs"][history.below(5)];
    history.note(&format!("each node loses {how}"));
    let is_stopped = how != "rows while it runs";
    if is_stopped {
        kill_all(history).await;
    }

    let spared = history.below(4) as u16;
    for node in 0..history.nodes.get() {
        let disk = fleet.disk(node);
        match how {
            "the store" => disk.memory.lose_everything(),
            "the journal" => {
                let damage = [JournalDamage::Cut, JournalDamage::WideHole][history.below(2)];
                fleet.damage_journal(node, history.below(disk.journal_records()), damage);
            }
            "all rows" => damage_rows(disk, 1, |_| true),
            _ => damage_rows(disk, 2, |partition| partition / 5 != spared),
        }
    }
    if is_stopped {
        start_all(history).await;
    }

    // Reads find some of the damage, and the check in the background finds the rest.
    history.pause_up_to(3000).await;
    (0..history.nodes.get()).for_each(|node| fleet.disk(node).verify_tables());
    if history.below(2) == 0 {
        history.pause_up_to(3000).await;
        history.note("all nodes crash while they heal");
        kill_all(history).await;
        start_all(history).await;
    }
    sleep(Duration::from_secs(6)).await;
    history.accept_loss().await;
}

fn damage_rows(disk: &Disk, step: usize, is_hit: impl Fn(u16) -> bool) {
    for keyspace in disk.memory.keyspaces().unwrap() {
        if matches!(keyspace, KeyspaceId::Vnode { partition, .. } if is_hit(partition.0)) {
            disk.damage_rows(&keyspace, disk.keys(&keyspace).into_iter().step_by(step).collect());
        }
    }
}

/// Starts a node that must end, with a reason that contains `expected`.
async fn start_in_vain(history: &History, node: u16, expected: &str) {
    history.fleet.start(node);
    let why =
        history.until(async || history.fleet.ending(node).ok_or(format!("n{node} keeps running"))).await;
    assert!(why.contains(expected), "n{node} has ended: {why}");
    history.fleet.kill(node).await;
}

async fn empty_the_founder(history: &History) {
    history.note("the founder starts with an empty volume");
    let fleet = &history.fleet;
    fleet.kill(0).await;
    let volume = fleet.disk(0).copy();
    fleet.disk(0).put_back(&Disk::default().copy(), false);

    for _ in 0..=history.below(2) {
        history.pause_up_to([100, 10_000][history.below(2)]).await;
        start_in_vain(history, 0, "has lost its data directory").await;
    }
    fleet.disk(0).put_back(&volume, false);
    fleet.start(0);
}

async fn change_copies(history: &History) {
    let fleet = &history.fleet;
    let before = history.copies.get();
    let copies = (before + 1 + history.below(3)).clamp(3, COPIES_MAX);
    let nodes = if copies > 3 { NODES_MAX } else { 3 };
    if history.below(2) == 0 {
        grow_to(history, nodes).await;
    }

    history.note(&format!("a rolling restart asks for {copies} copies"));
    fleet.set_copies(copies);
    for node in 0..history.nodes.get() {
        history.wait_safe().await;
        fleet.stop(node).await;
        fleet.start(node);
    }
    if history.below(2) == 0 {
        history.pause_up_to(4000).await;
        let node = history.any_node();
        history.note(&format!("n{node} crashes"));
        fleet.kill(node).await;
        history.pause_up_to(4000).await;
        fleet.start(node);
    }
    history.copies.set(copies);
    settle(history).await;
    grow_to(history, nodes).await;

    let node = history.any_node();
    history.note(&format!("n{node} starts with fewer copies"));
    fleet.stop(node).await;
    fleet.set_copies(1 + history.below(copies - 1));
    start_in_vain(history, node, "quorum.n_val").await;
    fleet.set_copies(copies);
    fleet.start(node);
}

async fn lose_a_minority(history: &History) {
    let mut nodes = Vec::from_iter(0..history.nodes.get());
    for _ in 0..(history.copies.get() - 1) / 2 {
        let node = nodes.swap_remove(history.below(nodes.len()));
        history.note(&format!("n{node} fails"));
        history.fleet.kill(node).await;
    }
    history.check_all(nodes[0]).await;
}
