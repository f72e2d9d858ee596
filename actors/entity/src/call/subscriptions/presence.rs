//! Tells the leader of a group which visitors subscribe to its keys at this node. The reports form a session, which
//! ends when they stop. So an idle visitor costs nothing, and those of a dead node go.

use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::PresenceReport;
use crate::call::wire::requests::ReportPresence;
use crate::store::disk::GroupId;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const REPORT_EVERY: Duration = Duration::from_secs(3);
const REPORT_ROWS_MAX: usize = 256;
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A visitor is present at a key while any of these exists.
pub(crate) struct Presence {
    caller: Arc<Caller>,
    group: GroupId,
    row: Bytes,
}

impl Presence {
    pub(crate) fn begin(caller: &Arc<Caller>, group: GroupId, row: Bytes) -> Self {
        let own = caller.topics(group);
        let mut present = locked(&own.present);
        if *present.subscriptions.entry(row.clone()).and_modify(|count| *count += 1).or_insert(1) == 1 {
            present.unreported.insert(row.clone());
            own.presence_changed.notify_one();
        }

        present.has_reporter =
            present.has_reporter || (caller.spawn)(group, Box::pin(report(caller.clone(), group)));
        Self { caller: caller.clone(), group, row }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let own = self.caller.topics(self.group);
        let mut present = locked(&own.present);
        if let Entry::Occupied(count) =
            present.subscriptions.entry(self.row.clone()).and_modify(|count| *count -= 1)
            && *count.get() == 0
        {
            count.remove();
            present.unreported.insert(self.row.clone());
            own.presence_changed.notify_one();
        }
    }
}

/// `None` if nobody is left, which ends the reporter.
fn take_changes(caller: &Caller, group: GroupId) -> Option<Vec<(Blob, bool)>> {
    let present = &mut *locked(&caller.topics(group).present);
    present.has_reporter = !present.subscriptions.is_empty() || !present.unreported.is_empty();

    let rows = std::iter::from_fn(|| present.unreported.pop_first())
        .take(knobs::bound("rows in a report of presence", REPORT_ROWS_MAX));
    let changes = rows.map(|row| (Blob(row.clone()), present.subscriptions.contains_key(&row)));
    present.has_reporter.then(|| changes.collect())
}

async fn report(caller: Arc<Caller>, group: GroupId) {
    let (own, mut session, mut number) = (caller.topics(group), caller.new_id(), 0);

    while let Some(changes) = take_changes(&caller, group) {
        if caller.ask(group, ReportPresence { report: PresenceReport { session, number, changes } }).await
            == Ok(true)
        {
            number += 1;
        } else {
            (session, number) = (caller.new_id(), 0);
            sleep(RETRY_AFTER).await;
            let mut present = locked(&own.present);
            present.unreported = present.subscriptions.keys().cloned().collect();
        }

        if locked(&own.present).unreported.is_empty() {
            let _ = timeout(REPORT_EVERY, own.presence_changed.notified()).await;
        }
    }
}
