//! A hand-written vnode that hangs or returns errors costs only itself, and is reported.

use crate::harness::{Machine, become_one, settle, simulate};
use crate::max_register::{Ask, FAILS, HANGING, Highest, MAY_OPEN, MaxRegister, MaxRegisterReply};
use crate::{complete, eventually, get, item, options, run, stop};
use ringwork_cluster::context::troubles;
use ringwork_core::cluster::metadata::features;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_runtime::node::Node;
use ringwork_runtime::platform::spawner::Placement;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

fn reports(node: &Node, words: &str) -> bool {
    troubles::of(node.core())
        .iter()
        .any(|trouble| trouble.effect.is_problem() && trouble.text.contains(words))
}

#[test]
fn an_init_that_hangs_is_named_and_leaves_the_pool_free() {
    run(async {
        let builder = Node::builder(options(Placement::Own(1), Arc::new(MemoryStore::new())));
        let node = builder.service::<MaxRegister<HANGING>>(()).start().await.unwrap();
        for name in (0..32).map(|number| format!("k{number}")) {
            let register = node.service::<MaxRegister<HANGING>>().unwrap();
            actix_rt::spawn(async move {
                register.key(name.as_bytes()).merge(Highest { name: name.clone(), number: 1 }).await
            });
        }

        let words = "the module register cannot be started: its `init` of partition";
        eventually("it is named", async || reports(&node, words)).await;
        assert!(node.core().spawner.on_pool_for(|| ()).await.is_ok());
        assert!(reports(&node, words), "the pool has not waited for the vnodes");

        MAY_OPEN.store(true, Ordering::SeqCst);
        eventually("it has started", async || !reports(&node, words)).await;
        stop(node).await;
    });
}

#[test]
fn periodic_work_outlasts_an_error() {
    simulate(async {
        let node = Machine::new(1).start(None, features::own()).await;
        let register = node.service::<MaxRegister>().unwrap();
        register.key(b"ann").run(Ask::RaiseTo("ann".into(), 1000)).await.unwrap();

        FAILS.set(true);
        sleep(Duration::from_secs(25)).await;
        FAILS.set(false);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(get(&register, "ann").await, Ok(complete(MaxRegisterReply::Number(1000))));
    });
}

#[test]
fn a_transfer_that_keeps_failing_is_reported_until_it_works() {
    simulate(async {
        let mut machines = [Machine::new(1), Machine::new(2)];
        let first = machines[0].start(None, features::own()).await;
        let register = first.service::<MaxRegister>().unwrap();
        for name in (0..64).map(|number| format!("k{number}")) {
            register.key(name.as_bytes()).merge(item(&name, 1)).await.unwrap();
        }

        FAILS.set(true);
        let seed = Some(machines[0].listen);
        let nodes = [first, machines[1].start(seed, features::own()).await];
        become_one(&nodes).await;
        sleep(Duration::from_secs(60)).await;
        assert!(reports(&nodes[0], "keeps failing") && reports(&nodes[0], "the test's row"));

        FAILS.set(false);
        sleep(Duration::from_secs(120)).await;
        settle(&nodes).await;
        assert!(!reports(&nodes[0], "keeps failing"));
    });
}
