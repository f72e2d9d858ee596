//! Updates that arrive through a node of an earlier release. Such a coordinator returns the copy of one replica as the
//! value, and asks further replicas if that one is late. An upgraded replica makes up for both.

use super::{Conflicts, Kv, KvCommand, KvReply, KvStore, PutReply, Request};
use ringwork_cluster::partition::messages::VnodeAnswer;
use ringwork_cluster::request::Service;
use ringwork_core::routing::quorum::Refusal;
use std::time::Duration;

/// The time limit for the read after an update.
const READ_WITHIN: Duration = Duration::from_secs(3);
/// Vnodes of earlier releases refuse to repeat an update after 5 s. The rest is for its size, and for clocks.
const REPEATED_WITHIN_MS: u64 = 6_000;

impl KvStore {
    /// Amends the answers of this node's vnodes from now on.
    pub(crate) fn help_old_coordinators(&self) {
        self.calls.amend_for_old_coordinators(amend);
    }
}

async fn amend(calls: Service<Kv>, command: KvCommand, mut answer: VnodeAnswer<Kv>) -> VnodeAnswer<Kv> {
    let (name, operation, is_addition) = match command {
        KvCommand::Add(add) => (add.name, add.operation, true),
        KvCommand::Write(write) => (write.put.name, write.operation, false),
        _ => return answer,
    };
    let store = KvStore::new(calls);
    let props = store.bucket_props(name.bucket_type(), &name.bucket()).ok();
    let Some(props) = props.filter(|props| is_addition || props.datatype.is_some()) else { return answer };

    match &mut answer {
        VnodeAnswer::Ran { reply: KvReply::Put(PutReply::Stored(stored)), .. } => {
            if let Some(own) = stored.object.take() {
                let request = Request { within: READ_WITHIN, ..Request::new(&name, &props) };
                let (object, _) = store.with_earlier_writes(&request, own, store.now()).await;
                stored.object = Some(if is_addition { object.shown(Conflicts::Siblings) } else { object });
            }
        }
        // Once all replicas have refused, the coordinator turns to a fallback, which may be old enough to do the
        // update a second time. It does not wait for this answer if the first replica gives one.
        VnodeAnswer::Refused(Refusal::Unavailable(_)) if operation.again => {
            let age_ms = store.calls.core().node.clock.wall_ms().saturating_sub(operation.at.milliseconds());
            tokio::time::sleep(Duration::from_millis(REPEATED_WITHIN_MS.saturating_sub(age_ms))).await;
        }
        _ => {}
    }
    answer
}
