//! The table of the methods of `Vnode`. Other tests of this crate cover `fold` (`skipping`, and the unreadable row in
//! `fields`), `is_empty` and `delete` (the laws), `resolve` (read repair) and `again` (`calls`).

use super::*;
use crate::max_register::{Ask, MaxRegister, MaxRegisterReply};
use crate::{get, options, start};
use ringwork_core::module::item::record::Record;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::routing::quorum::Verdict;
use ringwork_runtime::platform::spawner::Placement;
use std::sync::Arc;

fn on_one_node(body: impl AsyncFnOnce(&Service<MaxRegister>)) {
    run(async {
        let (node, register) = start(options(Placement::Own(1), Arc::new(MemoryStore::new()))).await;
        body(&register).await;
        stop(node).await;
    });
}

async fn number(register: &Service<MaxRegister>, command: Ask) -> Result<u64, Verdict> {
    let written = register.key(b"k2").run(command).await.unwrap();
    match (written.verdict, written.reply) {
        (Verdict::Done, Some(MaxRegisterReply::Number(number))) => Ok(number),
        (verdict, _) => Err(verdict),
    }
}

#[test]
fn init_and_offloaded_work_run_on_pool() {
    on_one_node(async |register| assert_eq!(number(register, Ask::OtherThreads).await, Ok(2)));
}

#[test]
fn turn_replicates_up_to_limit() {
    on_one_node(async |register| {
        let all = calls::all_replicas();
        let written = register.key(b"k2").quorum(all).run(Ask::Replicate("k2".into(), 5000)).await.unwrap();
        assert_eq!((written.verdict, written.reply), (Verdict::Done, Some(MaxRegisterReply::Number(4096))));
        assert_eq!(get(register, "k2").await.unwrap().reply, MaxRegisterReply::Number(4096));
    });
}

#[test]
fn caller_learns_of_too_many_timers() {
    on_one_node(async |register| {
        assert_eq!(number(register, Ask::Later(60)).await, Ok(60));
        assert_eq!(number(register, Ask::TryLater(40)).await, Ok(4));
        assert_eq!(number(register, Ask::Later(1)).await, Err(Verdict::Unknown));
    });
}

#[test]
fn absorbed_and_conflicting_writes_are_declined() {
    on_nodes(1, async |cluster| {
        let merge = async |owner: &str| {
            let record = Record::new(Thing { owner: Once(owner.into()), ..thing(0) }, HybridTime::default());
            let request = cluster.services[0].key(KEY.as_bytes()).quorum(calls::all_replicas());
            request.merge(record).await.unwrap().verdict
        };
        assert_eq!([merge("ann").await, merge("ann").await], [Verdict::Done, Verdict::Done]);
        assert_eq!(merge("bob").await, Verdict::Declined);

        cluster.at(0).quorum(calls::all_replicas()).remove(0).await.unwrap();
        assert_eq!(merge("cy").await, Verdict::Declined);
    });
}
