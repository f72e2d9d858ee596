//! Change feeds and node-level calls, on which search indexes are built.

use super::max_register::{Highest, MaxRegister};
use super::{on_each_placement, options, start, stop};
use ringwork_core::module::page::KeyPartitions;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_runtime::request::Service;
use ringwork_runtime::request::feed::{FeedChanges, item_in, items_in};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "ann";

async fn merge(register: &Service<MaxRegister>, name: &str, number: u64) {
    let item = Highest { name: name.to_owned(), number };
    register.key(name.as_bytes()).merge(item).await.unwrap();
}

fn keys(changes: &FeedChanges) -> Vec<String> {
    changes.keys.iter().map(|(key, _)| String::from_utf8(key.clone()).unwrap()).collect()
}

fn number(changes: &FeedChanges, name: &str) -> Option<u64> {
    item_in::<MaxRegister>(&changes.items, name.as_bytes()).unwrap().map(|item| item.number)
}

#[test]
fn a_feed_has_every_change_until_it_is_taken_also_after_a_restart() {
    on_each_placement(async |placement| {
        let store = MemoryStore::new();
        let (node, register) = start(options(placement, Arc::new(store.clone()))).await;
        merge(&register, NAME, 1).await;
        let size = RingSize::try_from(8).unwrap();
        let first = size.partition_of(&KeyHash::of(<MaxRegister>::SERVICE, NAME.as_bytes()));
        let feed = register.feed(first);
        assert_eq!(feed.resume().await, Some(None));
        let begun = feed.begin(KeyPartitions::one(0)).await.unwrap();
        let changes = feed.changes(10).await.unwrap();
        assert_eq!((changes.id, keys(&changes).len(), changes.waiting), (begun.id, 0, 0));
        let all = items_in::<MaxRegister>(&changes.items, None, 10).unwrap();
        assert_eq!(all, [Highest { name: NAME.to_owned(), number: 1 }]);

        merge(&register, NAME, 2).await;
        assert!(register.changed_feeds().await.contains(&first));
        let changes = feed.changes(10).await.unwrap();
        assert_eq!((keys(&changes), number(&changes, NAME)), (vec![NAME.to_owned()], Some(2)));
        // A change that comes between reading and taking is not lost.
        merge(&register, NAME, 3).await;
        feed.taken(changes.keys);
        let changes = feed.changes(10).await.unwrap();
        assert_eq!((keys(&changes), number(&changes, NAME)), (vec![NAME.to_owned()], Some(3)));
        stop(node).await;

        let (node, register) = start(options(placement, Arc::new(store.clone()))).await;
        let feed = register.feed(first);
        assert_eq!(feed.resume().await, Some(Some(begun)));
        let changes = feed.changes(10).await.unwrap();
        assert_eq!((keys(&changes), number(&changes, NAME)), (vec![NAME.to_owned()], Some(3)));
        feed.taken(changes.keys);
        assert!(keys(&feed.changes(10).await.unwrap()).is_empty());
        stop(node).await;

        let (node, register) = start(options(placement, Arc::new(store.clone()))).await;
        let feed = register.feed(first);
        assert_eq!(feed.resume().await, Some(Some(begun)));
        assert!(keys(&feed.changes(10).await.unwrap()).is_empty());
        feed.end();
        assert_eq!(feed.resume().await, Some(None));
        assert!(feed.changes(10).await.is_none());
        stop(node).await;
    });
}

#[test]
fn a_module_asks_the_same_module_of_a_node() {
    on_each_placement(async |placement| {
        let (node, _summit) = start(options(placement, Arc::new(MemoryStore::new()))).await;
        let core = node.core().clone();
        let ask = |service| {
            let core = core.clone();
            async move {
                let question = Highest::<2> { name: NAME.to_owned(), number: 7 };
                core.ask_node::<_, Highest>(core.id, service, &question, Duration::from_secs(5)).await
            }
        };
        core.calls.answer("echo", |question, answer| answer(question.to_vec()));
        core.calls.answer("silent", |_, answer| drop(answer));
        assert_eq!(ask("echo").await.unwrap().number, 7);
        for nobody in ["silent", "missing"] {
            let error = ask(nobody).await.unwrap_err();
            assert!(error.to_string().contains("n1 has not answered"), "{error}");
        }
        stop(node).await;
    });
}
