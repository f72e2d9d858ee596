//! Replica ids: when a vnode keeps its id, and when it must take a new one.

use super::max_register::{Ask, MaxRegister, MaxRegisterReply};
use super::{options, run, start, stop};
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_runtime::node::{DataLocation, NodeOptions};
use ringwork_runtime::platform::randomness::Randomness;
use ringwork_runtime::platform::spawner::Placement;
use ringwork_runtime::request::Service;
use std::sync::Arc;

#[test]
fn a_vnode_whose_counter_is_behind_its_seen_dots_takes_a_new_replica_id_and_keeps_it() {
    run(async {
        let store = MemoryStore::new();
        let (node, register) = start(options(Placement::Here, Arc::new(store.clone()))).await;
        let raise = async |register: &Service<MaxRegister>, ask: Ask| match register
            .key(b"k2")
            .run(ask)
            .await
            .unwrap()
            .reply
        {
            Some(MaxRegisterReply::Dot(replica_id, counter)) => (replica_id, counter),
            other => panic!("{other:?}"),
        };
        let (before, _) = raise(&register, Ask::Raise("k2".into())).await;
        let (known, counted) = raise(&register, Ask::RaiseUnseen("k2".into(), before, 1)).await;
        assert_eq!((known, counted), (before, 2), "its own dots are no reason");
        let (after, counted) = raise(&register, Ask::RaiseUnseen("k2".into(), before, 9)).await;
        assert!(after != before && counted == 1);
        stop(node).await;
        let (node, register) = start(options(Placement::Here, Arc::new(store))).await;
        assert_eq!(raise(&register, Ask::Raise("k2".into())).await, (after, 2), "and keeps it");
        stop(node).await;
    });
}

#[test]
fn a_vnode_whose_rows_are_gone_takes_a_new_replica_id() {
    run(async {
        let store = MemoryStore::new();
        let mut replica_ids = Vec::new();
        for life in 0..2 {
            let randomness = Randomness::seeded(100 + life);
            let options = NodeOptions { randomness, ..options(Placement::Here, Arc::new(store.clone())) };
            let (node, register) = start(options).await;
            let written = register.key(b"k2").run(Ask::Raise("k2".into())).await.unwrap();
            replica_ids.push(written.reply);
            stop(node).await;
            for keyspace in store.keyspaces().unwrap() {
                // The replica ids are stored in the node's keyspace, which is kept.
                if keyspace != KeyspaceId::Node {
                    store.drop_keyspace(&keyspace).unwrap();
                }
            }
        }
        let [Some(MaxRegisterReply::Dot(before, 1)), Some(MaxRegisterReply::Dot(after, 1))] = replica_ids[..]
        else {
            panic!("{replica_ids:?}")
        };
        assert_ne!(before, after);
    });
}

/// Changes the data directory between starts, and checks whether vnodes keep their replica ids.
#[test]
fn an_inconsistent_data_directory_makes_vnodes_take_new_replica_ids() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let mut replica_ids = Vec::new();
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let keep = || DataLocation::Given {
            store: store.clone(),
            directory: Some(path.clone()),
            machine_boot: None,
        };
        let file = |name: &str| path.join(name);
        for start_number in 0..5 {
            match start_number {
                // An operator has accepted the loss from a damaged journal, or has restored a full copy.
                2 => std::fs::remove_file(file("commit-mark")).unwrap(),
                // The identity file was restored without the store.
                4 => std::fs::copy(file("identity.of-before"), file("identity")).map(|_| ()).unwrap(),
                _ => {}
            }
            // As in production, each start gets different random numbers.
            let randomness = Randomness::seeded(100 + start_number);
            let other = options(Placement::Here, Arc::new(MemoryStore::new()));
            let options = NodeOptions { keep: keep(), randomness, ..other };
            let (node, register) = start(options).await;
            let Some(MaxRegisterReply::Dot(replica_id, _)) =
                register.key(b"k2").run(Ask::Raise("k2".into())).await.unwrap().reply
            else {
                panic!()
            };
            replica_ids.push(replica_id);
            stop(node).await;
            if start_number == 2 {
                std::fs::copy(file("identity"), file("identity.of-before")).unwrap();
            }
        }
        assert_eq!(replica_ids[0], replica_ids[1], "a stop in peace");
        assert_ne!(replica_ids[1], replica_ids[2], "no mark");
        assert_eq!(replica_ids[2], replica_ids[3]);
        assert_ne!(replica_ids[3], replica_ids[4], "an identity of another moment");
    });
}
