//! A watcher of a key is notified of a change, however the change reached the local replica.

use crate::harness::{simulate, two_that_are_equal};
use crate::max_register::{Ask, MaxRegister};
use crate::{eventually, stop};
use ringwork_runtime::partition::watch::WatchEvent;
use std::time::Duration;

/// Far longer than an exchange takes; the test does not check the duration.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn a_watcher_is_notified_of_items_from_anti_entropy() {
    simulate(async {
        let (_machines, nodes) = two_that_are_equal(2).await;

        let (name, register) = ("peak".to_owned(), nodes[1].service::<MaxRegister>().unwrap());
        let mut watch = nodes[0].service::<MaxRegister>().unwrap().watch(name.as_bytes()).unwrap();
        // Write to one replica directly, so that no coordinator replicates it. Partitions may still be moving.
        eventually("it is written", async || {
            let places = register.preflist(name.as_bytes(), nodes[1].core().quorum.n_val);
            let Some(own) = places.iter().find(|place| place.node == nodes[1].core().id) else {
                return false;
            };
            register.sync_command(own, &Ask::Raise(name.clone()), PATIENCE).await.is_ok()
        })
        .await;
        let heard = tokio::time::timeout(PATIENCE, watch.next()).await.expect("it is heard");
        assert!(matches!(heard, WatchEvent::Item(item) if item.name == name && item.number >= 1));
        for node in nodes {
            stop(node).await;
        }
    });
}
