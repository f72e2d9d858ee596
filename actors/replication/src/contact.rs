//! A sender's regular contact with its target. It finds errors before there is anything to send, and exchanges the
//! job owner. It also shows whether either side has lost what was confirmed, and tells the target how complete it is.

use super::Replication;
use super::limits::Limit;
use super::notes::{self, OwnWrites, Pair, Received};
use super::peer::{Peer, RequestFailure};
use super::protocol::{Check, Checked, Operation, from_json, json_row};
use super::sender::Sender;
use super::stream::Renderings;
use bytes::Bytes;
use futures_util::future::join_all;
use ringwork_cluster::context::links::Ticket;
use ringwork_cluster::context::metadata::catch_up;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::module::store::{Direction, Flow, KeyRange, OpenTree, StoreError};
use ringwork_core::replication::directory::{FeedId, Link, LinkedModule};
use ringwork_core::wire::Wire;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

const CONTACT_EVERY: Duration = Duration::from_secs(5);
/// A reply can bring news that the target should hear at once.
const CONTACTS_IN_A_ROW_MAX: usize = 3;
const TOLD_WITHIN: Duration = Duration::from_secs(5);
const RECORD_PREFIX: &str = "link-sender.";
/// More than a cluster has members.
pub(super) const RECEIPTS_MAX: usize = 4096;
/// The warnings that a target stores for a module.
pub(super) const WARNINGS_MAX: usize = 8;

/// What a sender keeps in the node's keyspace.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SenderRecord {
    /// The count for each node and run of the target.
    receipts: BTreeMap<(NodeId, u64), u64>,
    /// See [`Checked::fences`].
    fences: Option<u64>,
    /// What the receiver of a stream has got. An empty text says that its lines are mixed.
    pub(super) renderings: Option<Renderings>,
}

impl Wire for SenderRecord {}

impl SenderRecord {
    fn add(&mut self, receipt: &Receipt) {
        let count = self.receipts.entry((receipt.node, receipt.run)).or_default();
        *count = receipt.count.max(*count);
    }
}

fn record_key(feed: FeedId) -> String {
    format!("{RECORD_PREFIX}{feed:016x}")
}

/// Removes the records of all other feeds.
pub(super) fn remove_records(
    node: &NodeCore,
    own: &OpenTree,
    feeds: &BTreeSet<FeedId>,
) -> Result<(), StoreError> {
    let mut keys = BTreeSet::new();
    own.tree.scan(&KeyRange::prefix(RECORD_PREFIX.as_bytes()), Direction::Ascending, &mut |key, _| {
        keys.insert(String::from_utf8_lossy(key).into_owned());
        Flow::Continue(())
    })?;
    feeds.iter().for_each(|feed| _ = keys.remove(&record_key(*feed)));
    keys.iter().try_for_each(|key| node.write_link_row::<SenderRecord>(key, None))
}

/// The part of the metadata that concerns the target.
#[derive(Clone, Default, PartialEq)]
struct Shared {
    definitions: u64,
    mark: u64,
    has_stricter_limits: bool,
    went_back: bool,
    recoveries: BTreeMap<String, Value>,
}

/// If any of this changes, the next contact is made at once.
#[derive(PartialEq)]
struct News {
    owner: Option<JobOwner>,
    wanted: Ticket,
    is_complete: bool,
    definitions: Option<Vec<String>>,
    limits: Vec<String>,
    shared: Arc<Shared>,
}

#[derive(Default)]
pub(super) struct Contact {
    last: Option<(Moment, News)>,
    /// The target had everything after an operator has begun to wait with this ticket.
    pub(super) checked_for: Ticket,
    shared: Arc<Shared>,
    shared_of: Weak<Metadata>,
    /// The digests of both sides' definitions when they were last compared.
    compared: Option<(u64, u64)>,
}

impl Contact {
    pub(super) fn break_off(&mut self) {
        self.last = None;
    }
}

impl Sender {
    pub(super) async fn load_record(&self) -> Result<(), String> {
        if self.record.borrow().is_none() {
            // An earlier sender may just have written it.
            self.node().storage.barrier(false).await.map_err(|error| error.to_string())?;
            let record = self.node().read_link_row(&record_key(self.linked.feed));
            self.record.replace(Some(record.map_err(|error| error.to_string())?.unwrap_or_default()));
        }
        Ok(())
    }

    pub(super) fn change_record(&self, change: impl FnOnce(&mut SenderRecord)) -> Result<(), String> {
        let mut record = self.record.borrow().clone().ok_or("the record of the link is not read yet")?;
        change(&mut record);
        if record.receipts.len() > RECEIPTS_MAX {
            return Err(format!("the target has given more than {RECEIPTS_MAX} receipts"));
        }

        if self.record.borrow().as_ref() != Some(&record) {
            let written = self.node().write_link_row(&record_key(self.linked.feed), Some(&record));
            written.map_err(|error| error.to_string())?;
            self.record.replace(Some(record));
        }
        Ok(())
    }

    /// Sends items or fingerprints. The receipts are stored before any mark is removed.
    pub(super) async fn exchange(&self, operation: Operation, rows: &[u8]) -> Result<Bytes, RequestFailure> {
        let mut receipts = Vec::new();
        let reply = self.peer.exchange_for_receipts(self.facts, operation, rows, &mut receipts).await;
        self.change_record(|record| receipts.iter().for_each(|receipt| record.add(receipt)))?;
        Ok(reply?.result?.0)
    }

    pub(super) async fn check_target(&self) -> Result<(), String> {
        let Some(target) = self.peer.link.target else {
            self.contact.borrow_mut().checked_for = Ticket::MAX;
            self.progress(|feed| feed.stored_at_target_ms = u64::MAX);
            return Ok(());
        };

        for _ in 0..CONTACTS_IN_A_ROW_MAX {
            let (now, mut news) = (self.node().clock.moment(), self.news(target));
            let last = self.contact.borrow_mut().last.take();
            if last.as_ref().is_some_and(|(at, told)| now < *at + CONTACT_EVERY && *told == news) {
                self.contact.borrow_mut().last = last;
                break;
            }

            if last.is_none() || !self.peer.has_checks.get() {
                self.peer.ask(self.facts, Operation::Merge, &[]).await?;
            }
            let is_certain = if self.peer.has_checks.get() {
                let has_recoveries =
                    last.is_some_and(|(_, told)| told.shared.recoveries == news.shared.recoveries);
                Box::pin(self.check(target, &news.shared, has_recoveries)).await?
            } else {
                self.progress(|feed| feed.stored_at_target_ms = u64::MAX);
                true
            };

            self.node().modules.links.of(self.facts.name, |links| links.contacts.insert(target, now));

            // Without certainty, the next round asks again for the operator who waits.
            let mut contact = self.contact.borrow_mut();
            contact.checked_for = if is_certain { news.wanted } else { contact.checked_for };
            news.wanted = contact.checked_for;
            contact.last = Some((now, news));
            if !is_certain {
                break;
            }
        }
        Ok(())
    }

    fn news(&self, target: ClusterId) -> News {
        let (replication, module) = (self.replication(), self.facts.name);
        let metadata = self.node().metadata.current();
        let mut contact = self.contact.borrow_mut();
        if contact.shared_of.as_ptr() != Arc::as_ptr(&metadata) {
            contact.shared_of = Arc::downgrade(&metadata);
            contact.shared = Arc::new(Shared {
                definitions: replication.digest_of_definitions(module),
                mark: notes::mark(&metadata, target),
                has_stricter_limits: !notes::limits(&metadata, Pair(target, module)).stricter.is_empty(),
                went_back: notes::went_back_to_ms(&metadata, &self.link_name).is_some(),
                recoveries: notes::recoveries(&metadata, module),
            });
        }

        let (through_ms, definitions, limits) =
            self.progress(|feed| (feed.through_ms, feed.definitions.clone(), feed.limits.clone()));
        News {
            owner: replication.job_owner(module),
            wanted: self.node().modules.links.of(module, |links| links.repair_wanted),
            is_complete: through_ms > self.linked.since_ms,
            definitions,
            limits,
            shared: contact.shared.clone(),
        }
    }

    /// Returns whether all members of the target have answered.
    async fn check(&self, target: ClusterId, shared: &Shared, has_recoveries: bool) -> Result<bool, String> {
        let replication = self.replication();
        let pair = Pair(target, self.facts.name);
        let SenderRecord { receipts, fences, .. } = self.record.borrow().clone().unwrap_or_default();
        // A member of an earlier release stores progress without asking the target.
        let is_asked = self.node().metadata.is_active(LINK_CHECKS);
        let check = Check {
            fences,
            receipts: receipts.into_iter().map(|((node, run), count)| Receipt { node, run, count }).collect(),
            confirmed_ms: replication
                .directory()?
                .confirmed_ms
                .get(&self.linked.feed)
                .copied()
                .filter(|_| is_asked),
            recoveries: if has_recoveries { BTreeMap::new() } else { shared.recoveries.clone() },
            ..check_for(replication, &self.link_name, pair, self.linked)
        };
        let checked: Checked =
            from_json(&self.peer.ask(self.facts, Operation::Check, &json_row(&check)?).await?)?;

        let stored = checked.received;
        let received = stored.clone().unwrap_or_default();
        self.verify_own_state(target, received.mark).await?;
        let is_outdated = received.begun_ms > self.linked.begun_ms;
        if let Some(why) = checked
            .loss
            .or(is_outdated.then(|| "it was upgraded, or knows a later state of the link".to_owned()))
        {
            replication
                .copy_again(&self.link_name, self.facts.name, self.linked, stored.as_ref(), &why)
                .await?;
            return Err(format!("all items are compared again, because the target may lack some: {why}"));
        }

        self.change_record(|record| {
            record.fences = record.fences.max(Some(checked.fences));
            record.receipts.retain(|(node, _), _| !checked.departed.contains(node));
            for new in &checked.receipts {
                record.receipts.retain(|(node, run), _| *node != new.node || *run == new.run);
                record.add(new);
            }
        })?;
        let mut limits = crate::limits::differing_limits(replication, pair.1, &checked.limits);
        limits.extend(checked.stricter_limits.iter().map(Limit::loss_at_target));
        self.progress(|feed| (feed.stored_at_target_ms, feed.limits) = (received.through_ms, limits));

        note_writes_at_target(replication, pair, checked.own_writes).await?;
        crate::limits::remember_limits(replication, pair, &checked.limits).await?;
        crate::limits::check_limits(replication, pair, &checked.limits)?;
        self.compare_definitions((shared.definitions, checked.definitions)).await?;
        Ok(checked.is_certain)
    }

    /// Finds out once whether this cluster has gone back. Then it raises its mark, so that the same shows if it goes
    /// back to before this start.
    async fn verify_own_state(&self, target: ClusterId, mark_there: u64) -> Result<(), String> {
        let replication = self.replication();
        if self.progress(|feed| feed.is_verified) || !replication.sees_majority() {
            return Ok(());
        }

        catch_up(self.node()).await;
        let mark = notes::mark(&self.node().metadata.current(), target);
        if mark < mark_there || mark < replication.started_ms() {
            replication.raise_mark(&self.link_name, target, mark_there).await?;
        }
        self.progress(|feed| feed.is_verified = true);
        Ok(())
    }

    async fn compare_definitions(&self, digests: (u64, u64)) -> Result<(), String> {
        if self.contact.borrow().compared != Some(digests) {
            let are_equal = digests.0 == digests.1;
            let lines =
                if are_equal { Vec::new() } else { self.peer.compare_definitions(self.facts).await?.lines() };
            self.progress(|feed| feed.definitions = Some(lines));
            self.contact.borrow_mut().compared = Some(digests);
        }
        Ok(())
    }
}

/// Tells the target at once what an operator has waited for. The source may be switched off next.
pub(super) async fn tell_target(replication: &Replication, name: &str, link: &Link) {
    let Some((this, target)) = replication.this.upgrade().zip(link.target) else { return };
    let peer = Peer::new(&this, link.clone());
    let tell = async |facts: ModuleFacts, linked| {
        peer.ask_any(facts, Operation::Merge, &[]).await?;
        if peer.has_checks.get() {
            let check = check_for(replication, name, Pair(target, facts.name), linked);
            let checked: Checked = from_json(&peer.ask(facts, Operation::Check, &json_row(&check)?).await?)?;
            note_writes_at_target(replication, Pair(target, facts.name), checked.own_writes).await?;
        }
        Ok::<_, String>(())
    };

    let told = async {
        replication.collect().await;
        let is_verified =
            link.modules.values().any(|linked| replication.progress.of(linked.feed, |its| its.is_verified));
        if is_verified && replication.sees_majority() {
            let _ = replication.raise_mark(name, target, 0).await;
        }
        let modules = link
            .modules
            .iter()
            .filter_map(|(module, linked)| Some((replication.service(module).ok()?, *linked)));
        join_all(modules.map(|(service, linked)| tell(service.facts(), linked))).await
    };
    // If this fails, the senders tell it within seconds.
    let _ = tokio::time::timeout(TOLD_WITHIN, Box::pin(told)).await;
}

/// A check that only tells the target what this node knows.
fn check_for(replication: &Replication, link: &str, target: Pair, linked: LinkedModule) -> Check {
    let metadata = replication.node.metadata.current();
    let (through_ms, partitions_complete, definitions, mut warnings) =
        replication.progress.of(linked.feed, |feed| {
            (feed.through_ms, feed.partitions_complete, feed.definitions.clone(), feed.limits.clone())
        });
    let through_ms = through_ms.max(replication.node.link_directory().through_ms(linked));

    if notes::went_back_to_ms(&metadata, link).is_some() {
        warnings.push(
            "the source has gone back to an older state, and lacks writes that this cluster has".into(),
        );
    }
    let from_there = |line: &String| format!("the definition {}here", line.trim_end_matches("there"));
    warnings.extend(definitions.iter().flatten().map(from_there));
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX - 1).len();
        warnings.push(format!("there are {more} more warnings; see the source"));
    }

    let received = Received {
        begun_ms: linked.begun_ms,
        through_ms,
        is_complete: through_ms > linked.since_ms,
        partitions: replication.node.ring.load().size().count(),
        partitions_complete,
        mark: notes::mark(&metadata, target.0),
        heard_ms: 0,
        // A sender that has just started does not know them yet.
        warned_ms: if definitions.is_some() { replication.node.clock.wall_ms() } else { 0 },
        warnings,
    };
    Check { received, limits: replication.host.limits(target.1), ..Check::default() }
}

async fn note_writes_at_target(
    replication: &Replication,
    target: Pair,
    writes: Option<OwnWrites>,
) -> Result<(), String> {
    if writes == notes::writes_at_target(&replication.node.metadata.current(), target) {
        return Ok(());
    }
    let noted = replication.change_with_notes(move |_, notes| notes.set_writes_at_target(target, writes));
    noted.await.map_err(|refusal| refusal.detail)
}
