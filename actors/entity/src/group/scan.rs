//! One node's part of a query. Each leader confirms that it still leads, and adds a snapshot of its rows. When the last
//! one has done so or failed, the snapshots are read on the worker pool.

use crate::call::wire::protocol::{Answer, Fault, ReplyTo, Scan, Scanned, encoded};
use crate::store::disk::{GroupId, Table};
use crate::store::indexes;
use crate::store::rows::{self, join};
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_runtime::node::NodeCore;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct Parts {
    snapshots: Vec<(GroupId, Table)>,
    unbuilt: Option<String>,
    may_lack_keys: bool,
    reply: ReplyTo,
}

/// It is answered when it is dropped. The caller asks again for the groups that have added nothing.
pub(crate) struct SharedScan {
    node: Arc<NodeCore>,
    pub(crate) scan: Scan,
    pub(crate) groups: Vec<GroupId>,
    parts: Mutex<Parts>,
}

impl SharedScan {
    pub(crate) fn new(node: Arc<NodeCore>, scan: Scan, groups: Vec<GroupId>, reply: ReplyTo) -> Arc<Self> {
        Arc::new(Self { node, scan, groups, parts: Mutex::new(Parts { reply, ..Parts::default() }) })
    }

    pub(crate) fn add(&self, group: GroupId, snapshot: Table, may_lack_keys: bool) {
        let mut parts = locked(&self.parts);
        parts.snapshots.push((group, snapshot));
        parts.may_lack_keys |= may_lack_keys && self.scan.index.is_some();
    }

    pub(crate) fn refuse(&self, why: String) {
        locked(&self.parts).unbuilt = Some(why);
    }
}

impl Drop for SharedScan {
    fn drop(&mut self) {
        let Parts { snapshots, unbuilt, may_lack_keys, reply } = std::mem::take(&mut *locked(&self.parts));
        if snapshots.is_empty() {
            return reply.send(encoded(&Scanned { unbuilt, ..Scanned::default() }));
        }

        // If the pool is full, the reply is dropped, and the caller asks again.
        let scan = std::mem::take(&mut self.scan);
        let _ = self.node.spawner.on_pool(move || reply.send(read(&scan, snapshots, unbuilt, may_lack_keys)));
    }
}

fn read(
    scan: &Scan,
    snapshots: Vec<(GroupId, Table)>,
    unbuilt: Option<String>,
    may_lack_keys: bool,
) -> Answer {
    let prefix = match &scan.index {
        Some(index) => indexes::entries(&scan.entity, &indexes::label(&index.name, index.definition)),
        None => rows::states(&scan.entity, ""),
    };
    let end = scan.end.as_ref().map(|end| Bound::Excluded(join(&[&prefix, end])));
    let range = KeyRange {
        start: Bound::Included(join(&[&prefix, &scan.first])),
        end: end.unwrap_or_else(|| KeyRange::prefix(&prefix).end),
    };
    let direction = if scan.is_reversed { Direction::Descending } else { Direction::Ascending };

    // A group is left at its first row that is not among the best so far, so later groups read few.
    let mut rows = Vec::<Blob>::new();
    let mut offer = |row: &[u8], _: &[u8]| {
        let row = &row[prefix.len()..];
        let precedes = |known: &Blob| (**known < *row) != scan.is_reversed;
        if rows.len() >= scan.most && rows.pop_if(|last| !precedes(last)).is_none() {
            return Flow::Break(());
        }
        rows.insert(rows.partition_point(precedes), row.into());
        Flow::Continue(())
    };
    let mut unindexed = Vec::new();
    for (_, table) in &snapshots {
        // The next leader can read damaged rows.
        let fault = |error| if table.is_damaged() { Fault::Busy } else { Fault::from(error) };
        table.scan_in(&range, direction, &mut offer).map_err(fault)?;

        if may_lack_keys && unindexed.len() <= indexes::UNINDEXED_MAX {
            let prefix = indexes::entries(&scan.entity, indexes::UNINDEXED);
            let rows = table.keys(&KeyRange::prefix(&prefix), indexes::UNINDEXED_MAX + 1).map_err(fault)?;
            unindexed
                .extend(rows.iter().map(|row| String::from_utf8_lossy(&row[prefix.len()..]).into_owned()));
        }
    }
    Scanned { groups: snapshots.iter().map(|(group, _)| *group).collect(), rows, unbuilt, unindexed }.encode()
}
