//! Messages to the first replica at a busy node, which sends them without a probe.

use super::probe::{Do, Everywhere, First, Probe};
use super::{Cluster, on_nodes, set};
use crate::harness::{network, settle};
use crate::stop;
use ringwork::prelude::*;
use ringwork_core::module::entries::{self, CallHead, EntriesCommand, Mode};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Sends a message each millisecond through the first node, whatever has become of the earlier ones.
struct Load {
    sender: tokio::task::JoinHandle<Vec<CallError>>,
    has_ended: Rc<Cell<bool>>,
}

impl Load {
    async fn on(probe: Service<OfActor<Probe<false>>>) -> Self {
        let has_ended = Rc::new(Cell::new(false));
        let shared = has_ended.clone();

        let sender = actix_rt::spawn(async move {
            let mut calls = JoinSet::new();
            for number in (0..).take_while(|_| !shared.get()) {
                let probe = probe.clone();
                calls.spawn_local(async move { probe.at(format!("k{number}")).send(First(Do::Count)).await });
                sleep(Duration::from_millis(1)).await;
            }
            calls.join_all().await.into_iter().filter_map(Result::err).collect()
        });
        sleep(Duration::from_millis(200)).await;
        Self { sender, has_ended }
    }

    async fn end(self) -> Vec<CallError> {
        self.has_ended.set(true);
        self.sender.await.unwrap()
    }
}

/// A write with a quorum that the first replica has missed.
async fn set_behind_the_first(cluster: &Cluster, key: &str, what: Do) {
    let core = cluster.nodes[0].core();
    let message = ("all".to_owned(), entries::encode(&Everywhere(what)).unwrap().into());
    let id = CallId::of(core.stamp_above(Default::default()));
    let head = CallHead::new(key.as_bytes(), message, Mode::All, id, core.clock.wall_ms());

    let probe = cluster.probe(0);
    for entry in &probe.preflist(key.as_bytes(), 3)[1..] {
        let command = EntriesCommand::Call(Box::new(head.clone()));
        assert!(probe.sync_command(entry, &command, Duration::from_secs(5)).await.is_ok());
    }
}

#[test]
fn a_first_replica_that_has_missed_a_write_gets_it_before_the_message() {
    on_nodes::<false>(3, async |cluster| {
        let load = Load::on(cluster.probe(0)).await;
        for key in (0..12).map(|number| format!("stale{number}")) {
            set_behind_the_first(cluster, &key, set("count", 100)).await;
            assert_eq!(cluster.probe(0).at(key).send(First(Do::Count)).await, Ok(101));
        }
        assert_eq!(load.end().await, []);
    });
}

#[test]
fn a_graceful_stop_leaves_no_outcome_unknown() {
    on_nodes::<false>(3, async |cluster| {
        for number in [1, 2, 1, 2] {
            let load = Load::on(cluster.probe(0)).await;
            stop(cluster.nodes.remove(number)).await;
            sleep(Duration::from_millis(100)).await;
            assert_eq!(load.end().await, []);

            let node = cluster.start_node(number).await;
            cluster.nodes.insert(number, node);
            settle(&cluster.nodes).await;
        }
    });
}

#[test]
fn a_node_that_hangs_costs_only_the_messages_of_a_moment() {
    on_nodes::<false>(3, async |cluster| {
        let load = Load::on(cluster.probe(0)).await;
        for other in [1, 2] {
            network().cut(3, other);
            network().cut(other, 3);
        }
        sleep(Duration::from_millis(500)).await;

        // A third of the 500 messages are for that node.
        let errors = load.end().await;
        assert!(errors.len() <= 10, "{errors:?}");
        network().mend_all();
    });
}
