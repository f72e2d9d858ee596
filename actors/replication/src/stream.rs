//! What only streams need. Their receivers cannot merge, so each line has a version. And a line depends on definitions,
//! so items are sent again when one of those changes.

use super::batch::Key;
use super::sender::{Group, Sender};
use ringwork_cluster::context::links::Ticket;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Mutex;

const SECONDS_KEY: &str = "link-version";

/// By the prefix of their keys, what the lines of items depend on.
pub(super) type Renderings = BTreeMap<Blob, String>;

/// The latest time in a version of this node, in seconds. It is stored, in case the clock is set back. The clock in
/// turn covers a lost or old disk.
#[derive(Default)]
pub(super) struct Versions(Mutex<Option<u64>>);

impl Versions {
    fn seconds(&self, node: &NodeCore) -> Result<u64, StoreError> {
        let mut latest = locked(&self.0);
        let least = match *latest {
            Some(seconds) => seconds,
            // The tickets have begun anew.
            None => node.read_link_row::<u64>(SECONDS_KEY)?.unwrap_or(0) + 1,
        };

        let seconds = least.max(node.clock.wall_ms() / 1000);
        if *latest != Some(seconds) {
            node.write_link_row(SECONDS_KEY, Some(&seconds))?;
            *latest = Some(seconds);
        }
        Ok(seconds)
    }
}

/// The prefixes whose lines have changed, until all groups have sent them again.
#[derive(Default)]
pub(super) struct Outdated {
    prefixes: BTreeSet<Blob>,
    changed_at: Ticket,
    renderings: Option<Renderings>,
}

/// What a group has yet to send of them.
#[derive(Clone, Default)]
pub(super) struct Resend {
    ranges: Vec<KeyRange>,
    planned_for: Ticket,
}

impl Outdated {
    pub(super) fn is_sent(&self, resend: &Resend) -> bool {
        self.prefixes.is_empty() || resend.planned_for == self.changed_at && resend.ranges.is_empty()
    }
}

impl Sender {
    /// A text that sorts after those of all earlier snapshots of the group, on any node. Empty for a link.
    pub(super) fn version(&self, group: &Group) -> Result<String, String> {
        if !self.is_stream() {
            return Ok(String::new());
        }
        let node = self.node();
        let ownership = group.name.ownership;
        let begun_ms = self.linked.begun_ms.max(self.linked.since_ms);
        let seconds = self.replication().versions.seconds(node).map_err(|error| error.to_string())?;
        Ok(format!(
            "{begun_ms:012x}{:08x}{:08x}{seconds:08x}{:014x}",
            ownership.fence,
            ownership.hop,
            node.ticket()
        ))
    }

    /// Notes the prefixes whose lines change with this metadata. To be called before any is rendered with it.
    pub(super) fn follow_renderings(&self, metadata: &Metadata) -> Result<(), String> {
        let renderings = self.replication().host.renderings(self.facts.name, metadata);
        let renderings =
            Renderings::from_iter(renderings.into_iter().map(|(prefix, text)| (prefix.into(), text)));
        let mut outdated = self.outdated.borrow_mut();
        if outdated.renderings.as_ref() == Some(&renderings) {
            return Ok(());
        }

        self.change_record(|record| {
            let sent = record.renderings.get_or_insert_with(|| renderings.clone());
            let changed = sent.keys().chain(renderings.keys());
            outdated.prefixes =
                changed.filter(|prefix| sent.get(*prefix) != renderings.get(*prefix)).cloned().collect();

            // The receiver gets lines of both kinds now. That stays so if the definition is changed back.
            sent.extend(outdated.prefixes.iter().map(|prefix| (prefix.clone(), String::new())));
        })?;
        outdated.changed_at = self.node().ticket();
        outdated.renderings = Some(renderings);
        self.refused.borrow_mut().retry_now();
        Ok(())
    }

    /// Tells the groups what they have to send again, and records when all have done that.
    pub(super) fn plan_resending(&self, groups: &mut BTreeMap<Partition, Group>) -> Result<(), String> {
        let mut outdated = self.outdated.borrow_mut();
        if outdated.prefixes.is_empty() {
            return Ok(());
        }

        for group in groups.values_mut().filter(|group| group.resend.planned_for != outdated.changed_at) {
            let ranges = outdated.prefixes.iter().map(|prefix| KeyRange::prefix(prefix)).collect();
            group.resend = Resend { ranges, planned_for: outdated.changed_at };
        }

        let node = self.node();
        let is_sent = |partition| {
            let is_refused = self.refused.borrow().has_any(partition);
            groups.get(&partition).is_some_and(|group| outdated.is_sent(&group.resend) && !is_refused)
        };
        if node.ring.load().state().held_by(node.id).all(is_sent) {
            self.change_record(|record| record.renderings.clone_from(&outdated.renderings))?;
            outdated.prefixes.clear();
        }
        Ok(())
    }

    /// The next keys that a group sends again, and what remains after them.
    pub(super) fn page_to_resend(
        &self,
        group: &Group,
        items: &Snapshot,
    ) -> Result<Option<(Vec<Key>, Resend)>, String> {
        let mut next = group.resend.clone();
        let Some(range) = next.ranges.pop() else { return Ok(None) };

        let page = self.read_page(group, items, &range, &|_| true)?;
        next.ranges.extend(page.last.map(|last| KeyRange { start: Bound::Excluded(last.0), ..range }));
        Ok(Some((page.keys, next)))
    }
}
