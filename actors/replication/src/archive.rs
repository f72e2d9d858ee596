//! Gives an archive the changes of all modules that merge. It uses the feeds of links, but the archive's service pulls
//! them, one *step* at a time, and the next step confirms the last one.
//!
//! A link reads one replica, and can compare it with its target. An archive cannot be compared, so it reads all
//! replicas, as a backup does. Then it misses nothing while a minority of them is down, slow or moving.
//!
//! Reading order: `protocol`, `coverage`, `step`, `feeds`, `reading`, this file.

mod coverage;
mod feeds;
mod protocol;
mod reading;
mod step;

pub use protocol::{AGREED, Cursor, DISPUTED, StepOrder, StepOutcome};
pub(crate) use protocol::{Batch, Request};

use crate::{Outcome, Replication, refused};
use feeds::Feeds;
use ringwork_cluster::context::archive::{Follower, Recorded};
use ringwork_cluster::context::metadata;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::refusal::AdministrationRefusal;
use ringwork_core::cluster::metadata::EntryRefusal;
use ringwork_core::replication::directory::FeedId;
use ringwork_core::wire::Wire;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::sync::Mutex;
use std::time::Duration;

const RECEIPT_KEY: &str = "archive-receipt";
/// After a restart, the lag can be so much too high.
const RECEIPT_STORED_EVERY_MS: u64 = 30_000;
/// The segment in a receipt after the archive has gone back. It stays until the archive has stored that it knows.
const GONE_BACK: u64 = u64::MAX;

const MEMBER_ANSWERS_WITHIN: Duration = Duration::from_secs(5);
const LARGE_ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// While the archive is away, only the first replicas keep marks beyond this number.
const MARKS_OF_ALL_REPLICAS_MAX: usize = 1 << 18;
const AWAY_AFTER: Duration = Duration::from_secs(40);

/// What the archive has last confirmed to this node. It is stored in the node's keyspace.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Receipt {
    feed: FeedId,
    segment: u64,
    until_ms: u64,
}

impl Wire for Receipt {}

/// The last order that this node has got.
#[derive(Clone, Copy)]
struct Heard {
    feed: FeedId,
    run: u64,
    /// The run of the service before that one.
    former_run: Option<u64>,
    until_ms: u64,
    at: Moment,
}

/// One node's part in the archive.
#[derive(Default)]
pub(crate) struct Archiving {
    /// Locked during a step, with the receipt that was last stored.
    feeds: tokio::sync::Mutex<(Feeds, Option<Receipt>)>,
    heard: Mutex<Option<Heard>>,
}

impl Request {
    pub(crate) fn answered_within(&self) -> Duration {
        if self.may_exceed { LARGE_ANSWER_WITHIN } else { MEMBER_ANSWERS_WITHIN }
    }
}

fn of_entry(refusal: EntryRefusal) -> AdministrationRefusal {
    AdministrationRefusal::of_entry(&refusal, "bad-request")
}

fn stored_receipt(node: &NodeCore, feed: FeedId) -> Result<Option<Receipt>, String> {
    let receipt = node.read_link_row::<Receipt>(RECEIPT_KEY).map_err(|error| error.to_string())?;
    Ok(receipt.filter(|receipt| receipt.feed == feed))
}

/// Makes an archive the one that follows this cluster, unless another one does.
async fn admit(replication: &Replication, archive: &str) -> Outcome<FeedId> {
    let node = &replication.node;
    let known = Follower::of(&node.metadata.current()).map_err(refused)?;
    if let Some(known) = known.filter(|known| known.archive == archive) {
        return Ok(known.feed);
    }

    let new = Follower { archive: archive.to_owned(), feed: replication.random_id()? };
    let changed =
        metadata::change(node, move |metadata, at| match Follower::of(metadata).map_err(refused)? {
            Some(_) => Ok(()),
            None => new.store(metadata, at).map_err(of_entry),
        });
    let follower = Follower::of(&*changed.await?).map_err(refused)?;

    let why = "another archive follows this cluster; end it, and run 'backup DIR --stop'";
    let feed = follower.filter(|known| known.archive == archive).map(|known| known.feed);
    feed.ok_or_else(|| AdministrationRefusal::new("bad-request", why))
}

/// Takes the next step. Returns its outcome, and for each module a row with rows of keys and items. Each item has
/// [`AGREED`] or [`DISPUTED`] before it.
pub async fn step(replication: &Replication, order: &StepOrder) -> Outcome<(StepOutcome, Vec<u8>)> {
    if replication.services.is_empty() {
        return Ok((StepOutcome { is_complete: true, ..StepOutcome::default() }, Vec::new()));
    }
    let feed = admit(replication, &order.archive).await?;
    Ok(step::run(replication, feed, order).await)
}

/// Lets the vnodes mark no more changes for an archive.
pub async fn stop(replication: &Replication) -> Outcome<()> {
    let removed =
        metadata::change(&replication.node, |metadata, _| Follower::remove(metadata).map_err(of_entry));
    removed.await.map(drop)
}

/// Whether this node has a module that merges.
pub fn has_modules(replication: &Replication) -> bool {
    !replication.services.is_empty()
}

/// Whether more than half of the members are up, as this node sees it.
pub fn sees_majority(replication: &Replication) -> bool {
    replication.sees_majority()
}

/// The age of the last time to which the archive can restore the modules that merge. `None` without an archive.
pub fn lag(replication: &Replication) -> Option<Duration> {
    let node = &replication.node;
    let feed = Follower::of(&node.metadata.current()).ok()?.filter(|_| has_modules(replication))?.feed;

    let heard_ms = locked(&replication.archiving.heard).filter(|it| it.feed == feed).map(|it| it.until_ms);
    let stored_ms = || Some(stored_receipt(node, feed).ok()??.until_ms);
    let until_ms = heard_ms.or_else(stored_ms).unwrap_or_else(|| replication.started_ms());
    Some(Duration::from_millis(node.clock.wall_ms().saturating_sub(until_ms)))
}

/// A member's answer to the node that the archive has asked.
pub(crate) async fn answer(replication: &Replication, request: Request) -> Result<Batch, String> {
    let node = &replication.node;
    let name = &node.name;
    if Follower::of(&node.metadata.current())?.is_none_or(|known| known.feed != request.feed) {
        return Err(format!("node {name} does not know the archive yet"));
    }
    if !node.spawner.complete() || node.is_stopping() {
        return Err(format!("node {name} is starting or stopping"));
    }

    let busy = |_| format!("node {name} is still busy with an earlier step");
    let (feeds, stored) = &mut *replication.archiving.feeds.try_lock().map_err(busy)?;
    if stored.is_none_or(|receipt| receipt.feed != request.feed) {
        *stored = stored_receipt(node, request.feed)?;
    }

    // It is stored before any mark is removed.
    let receipt = next_receipt(replication, *stored, &request, feeds.is_confirmed_by(&request.order))?;
    let is_news = |stored: Receipt| {
        stored.segment != receipt.segment
            || stored.until_ms.abs_diff(receipt.until_ms) >= RECEIPT_STORED_EVERY_MS
    };
    if stored.is_none_or(is_news) {
        node.write_link_row(RECEIPT_KEY, Some(&receipt)).map_err(|error| error.to_string())?;
        *stored = Some(receipt);
    }

    let batch = feeds.answer(replication, request).await?;
    Ok(Batch { has_gone_back: receipt.segment == GONE_BACK, ..batch })
}

/// Tells an archive that has gone back from an order that was only delayed.
fn next_receipt(
    replication: &Replication,
    stored: Option<Receipt>,
    request: &Request,
    confirms_last_answer: bool,
) -> Result<Receipt, String> {
    let Request { feed, order, .. } = request;
    let mut heard = locked(&replication.archiving.heard);
    let is_same_run = heard.is_some_and(|heard| heard.run == order.run);
    let former_run = heard.and_then(|heard| if is_same_run { heard.former_run } else { Some(heard.run) });
    let is_replaced = heard.is_some_and(|heard| heard.former_run == Some(order.run));

    let segment = match stored.map_or(0, |receipt| receipt.segment) {
        GONE_BACK if !confirms_last_answer => GONE_BACK,
        GONE_BACK => order.segment,
        confirmed if confirmed <= order.segment => order.segment,
        _ if is_same_run => return Err("the archive has taken a later step".to_owned()),
        _ if is_replaced => return Err("another service has continued the archive; end this one".to_owned()),
        _ => GONE_BACK,
    };

    let at = replication.node.clock.moment();
    *heard = Some(Heard { feed: *feed, run: order.run, former_run, until_ms: order.until_ms, at });
    Ok(Receipt { feed: *feed, segment, until_ms: order.until_ms })
}

/// Frees the memory of marks that nobody reads. `feed` is that of the present archive. Called every second.
pub(crate) fn limit_marks(replication: &Replication, feed: Option<FeedId>) {
    let node = &replication.node;
    let Some(heard) = *locked(&replication.archiving.heard) else { return };

    let is_away = node.clock.moment() > heard.at + AWAY_AFTER;
    let are_too_many = || is_away && node.modules.links.marked_keys(heard.feed) > MARKS_OF_ALL_REPLICAS_MAX;
    if (feed != Some(heard.feed) || are_too_many())
        && let Ok(mut feeds) = replication.archiving.feeds.try_lock()
    {
        feeds.0.end_further_replicas(replication);
    }
}
