//! What a target knows of its sources: when it has last heard of them, how complete it is, and whether it has writes
//! that they never get. After the loss of a source, nobody else can say that.

use super::Replication;
use super::collector::stored_every_ms;
use super::contact::{RECEIPTS_MAX, WARNINGS_MAX};
use super::limits::Limit;
use super::members::Question;
use super::notes::{self, OwnWrites, Pair, Received};
use super::protocol::{Check, Checked, Head, Row, from_json_row, to_json};
use super::status::SourceStatus;
use futures_util::future::join_all;
use ringwork_cluster::context::metadata::catch_up;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::cluster::membership::Status;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::replication::directory::Directory;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A source makes contact every five seconds.
const SILENT_AFTER_MS: u64 = 15_000;
const USUAL_LAG_MS_MAX: u64 = 30_000;
pub(super) const OWN_WRITES_EVERY: Duration = Duration::from_secs(1);
const WARNING_CHARS_MAX: usize = 300;

/// What one node has heard of a source since its start: when, and the reports.
type HeardOf = (u64, Option<Received>);

#[derive(Default)]
pub(super) struct Heard(Mutex<BTreeMap<Pair, HeardOf>>);

fn join((one_ms, one): HeardOf, (other_ms, other): HeardOf) -> HeardOf {
    (one_ms.max(other_ms), one.into_iter().chain(other).reduce(Received::join))
}

impl Heard {
    /// Returns all reports together.
    pub(super) fn note(&self, source: Pair, now_ms: u64, report: Option<Received>) -> Option<Received> {
        let mut all = locked(&self.0);
        let known = all.entry(source).or_default();
        *known = join(std::mem::take(known), (now_ms, report));
        known.1.clone()
    }

    fn by_name(&self) -> BTreeMap<String, HeardOf> {
        let all = locked(&self.0);
        all.iter().map(|(source, heard)| (source.to_string(), heard.clone())).collect()
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::json!(self.by_name()).to_string()
    }
}

impl Replication {
    /// The sources of the modules that this node has.
    pub(super) fn sources(&self, directory: &Directory) -> Vec<Pair> {
        let pair =
            |(source, module): &(_, String)| Some(Pair(*source, self.service(module).ok()?.facts().name));
        directory.sources.iter().filter_map(pair).collect()
    }
}

fn status_of_source(replication: &Replication, source: Pair, heard: HeardOf) -> SourceStatus {
    let (metadata, now_ms) = (replication.node.metadata.current(), replication.node.clock.wall_ms());
    let stored = notes::received(&metadata, source);
    let (heard_ms, received) = join(heard, (stored.as_ref().map_or(0, |stored| stored.heard_ms), stored));

    let silent_ms = (heard_ms > 0).then(|| now_ms.saturating_sub(heard_ms));
    let lag_ms =
        received.as_ref().filter(|its| its.is_complete).map(|its| now_ms.saturating_sub(its.through_ms));
    // What is stored can be a minute old, so a node that has just started waits for the next contact.
    let has_waited = now_ms.saturating_sub(replication.started_ms()) > SILENT_AFTER_MS;
    let state = match &received {
        Some(received) if !received.is_complete => "incomplete",
        _ if has_waited && silent_ms.is_none_or(|ms| ms > SILENT_AFTER_MS) => "silent",
        _ if has_waited && lag_ms.is_some_and(|ms| ms > USUAL_LAG_MS_MAX) => "lagging",
        Some(_) => "running",
        None => "unknown",
    };

    let Received { partitions, partitions_complete, is_complete, mut warnings, .. } =
        received.unwrap_or_default();
    warnings.extend(notes::limits(&metadata, source).losses().iter().map(Limit::loss_at_target));
    warnings.sort();
    warnings.dedup();

    let own_writes = notes::own_writes(&metadata, source);
    SourceStatus {
        state: state.to_owned(),
        silent_ms,
        lag_ms,
        partitions,
        partitions_complete: if is_complete { partitions } else { partitions_complete },
        own_writes_for_ms: own_writes.map(|own| now_ms.saturating_sub(own.since_ms)),
        is_taken_over: own_writes.is_some_and(|own| own.is_taken_over),
        warnings,
    }
}

/// What this node knows of each source without asking.
pub(super) fn own_status_of_sources(replication: &Replication) -> Vec<(Pair, SourceStatus)> {
    let mut heard = replication.heard.by_name();
    let status = |source: Pair| {
        (source, status_of_source(replication, source, heard.remove(&source.to_string()).unwrap_or_default()))
    };
    replication.sources(&replication.node.link_directory()).into_iter().map(status).collect()
}

/// By the id of the source, and by module. Asks the other members, because any of them may have heard last.
pub(super) async fn status_of_sources(
    replication: &Replication,
) -> BTreeMap<String, BTreeMap<String, SourceStatus>> {
    let sources = replication.sources(&replication.node.link_directory());
    let mut heard = replication.heard.by_name();
    if !sources.is_empty() && replication.node.metadata.is_active(LINK_CHECKS) {
        let answers = replication.ask_up::<String>(&Question::Heard).await;
        let answers =
            answers.iter().filter_map(|json| serde_json::from_str::<BTreeMap<String, HeardOf>>(json).ok());
        for (source, theirs) in answers.flatten() {
            let known = heard.entry(source).or_default();
            *known = join(std::mem::take(known), theirs);
        }
    }

    let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
    for source in sources {
        let status =
            status_of_source(replication, source, heard.remove(&source.to_string()).unwrap_or_default());
        all.entry(source.0.to_string()).or_default().insert(source.1.to_owned(), status);
    }
    all
}

/// Stores when the first write was made that a source does not get. A later link back has to bring all deletions
/// since then. Runs until it is dropped.
pub(super) async fn note_own_writes(replication: Arc<Replication>) {
    let mut looked_ms = replication.started_ms();
    let mut written_since_ms = BTreeMap::new();
    loop {
        let now_ms = replication.node.clock.wall_ms();
        for (module, service) in &replication.services {
            if service.take_was_written() | replication.node.modules.links.take_was_restored(module) {
                written_since_ms.entry(*module).or_insert(looked_ms);
            }
        }
        looked_ms = now_ms;

        let metadata = replication.node.metadata.current();
        let new = Vec::from_iter(
            sources_without_link_back(&replication, &replication.node.link_directory())
                .into_iter()
                .filter_map(|source| {
                    let since_ms = *written_since_ms.get(source.1)?;
                    let is_new = notes::admitted_ms(&metadata, source) <= since_ms
                        && notes::own_writes(&metadata, source).is_none();
                    is_new.then_some((source, OwnWrites { since_ms, is_taken_over: false }))
                }),
        );
        let is_stored = new.is_empty() || {
            let stored = replication.change_with_notes(move |directory, notes| {
                let mut new =
                    new.into_iter().filter(|(source, _)| directory.link_to(source.0, source.1).is_none());
                new.try_for_each(|(source, writes)| notes.note_own_writes(source, writes))
            });
            stored.await.is_ok()
        };
        if is_stored {
            written_since_ms.clear();
        }
        tokio::time::sleep(replication.node.ticker.until_next(OWN_WRITES_EVERY)).await;
    }
}

/// The sources that do not get what is written here.
pub(super) fn sources_without_link_back(replication: &Replication, directory: &Directory) -> Vec<Pair> {
    let mut sources = replication.sources(directory);
    sources.retain(|source| directory.link_to(source.0, source.1).is_none());
    sources
}

async fn note_report(
    replication: &Replication,
    source: Pair,
    facts: ModuleFacts,
    mut report: Received,
) -> Result<(), String> {
    // A link of an earlier release has no receipts for what it has sent. So it has to compare all items once.
    if notes::received(&replication.node.metadata.current(), source).is_none() {
        catch_up(&replication.node).await;
    }
    if notes::received(&replication.node.metadata.current(), source).is_none() {
        let begun_ms = report.begun_ms.saturating_add(1);
        report = Received { begun_ms, is_complete: false, partitions_complete: 0, ..report };
    }

    report.heard_ms = replication.node.clock.wall_ms();
    report.warnings.truncate(WARNINGS_MAX);
    report.warnings.iter_mut().for_each(|line| *line = line.chars().take(WARNING_CHARS_MAX).collect());
    let Some(report) = replication.heard.note(source, report.heard_ms, Some(report)) else { return Ok(()) };

    let is_news = || {
        notes::received(&replication.node.metadata.current(), source).is_none_or(|stored| {
            stored.clone().join(report.clone()).is_news(&stored, stored_every_ms(facts.deletions_kept_ms))
        })
    };
    if !is_news() {
        return Ok(());
    }

    // All senders bring the same news, and one of them stores it.
    let _alone = replication.adopting.lock().await;
    if !is_news() {
        return Ok(());
    }
    let stored = replication.change_with_notes(move |directory, notes| {
        match directory.sources.contains(&(source.0, source.1.to_owned())) {
            true => notes.note_received(source, report),
            false => Ok(()),
        }
    });
    stored.await.map_err(|refusal| refusal.detail)
}

/// Whether this cluster has once stored more progress than it has now. A report must not hide how old it is.
async fn is_behind(
    replication: &Replication,
    source: Pair,
    facts: ModuleFacts,
    confirmed_ms: Option<u64>,
) -> bool {
    // A source that was just upgraded can be a little ahead.
    let margin_ms = 2 * stored_every_ms(facts.deletions_kept_ms);
    let is_behind = || {
        let stored = notes::received(&replication.node.metadata.current(), source);
        stored.zip(confirmed_ms).is_some_and(|(stored, ms)| stored.through_ms.saturating_add(margin_ms) < ms)
    };
    if !is_behind() || !replication.sees_majority() {
        return false;
    }
    catch_up(&replication.node).await;
    is_behind()
}

/// Asks each member whether it knows its receipts. One that is down is asked when it is back.
async fn verify(
    replication: &Replication,
    receipts: &[Receipt],
    known_fences: Option<u64>,
    facts: ModuleFacts,
) -> Checked {
    let view = replication.node.ring.load_full();
    let ask = async |member| {
        let receipts = receipts.iter().filter(|receipt| receipt.node == member).copied().collect();
        let question = Question::Receipts { receipts, is_in_memory: facts.is_in_memory };
        replication.ask::<(bool, Receipt)>(member, &question).await.ok()
    };
    let answers = join_all(replication.members_up().into_iter().map(ask)).await;

    let state = view.state();
    let ownerships = || view.size().partitions().filter_map(|partition| view.ownership(partition));
    let fences = ownerships().map(|ownership| u64::from(ownership.fence)).sum();
    let is_removed = |node| state.status(node) == Some(Status::Removed);
    let was_forced = known_fences.is_some_and(|known| known < fences)
        || ownerships()
            .any(|its| is_removed(its.holder) && receipts.iter().any(|receipt| receipt.node == its.holder));

    let loss = match answers.iter().flatten().find(|(has_all, _)| !has_all) {
        Some((_, receipt)) => Some(format!("its node {} has lost data", view.name(receipt.node))),
        None if was_forced => Some("one of its nodes was removed by force".to_owned()),
        None if receipts.iter().any(|receipt| state.status(receipt.node).is_none()) => {
            Some("it does not know one of its nodes any more".to_owned())
        }
        None => None,
    };
    let departed = receipts.iter().map(|receipt| receipt.node).filter(|node| is_removed(*node)).collect();
    let is_certain = answers.iter().all(Option::is_some);
    let receipts = answers.into_iter().flatten().map(|(_, receipt)| receipt).collect();
    Checked { loss, receipts, departed, fences, is_certain, ..Checked::default() }
}

pub(super) async fn serve_check(
    replication: &Replication,
    head: &Head,
    facts: ModuleFacts,
    rows: &[Row],
) -> Result<Vec<u8>, String> {
    let Check { receipts, fences, confirmed_ms, received, limits, recoveries } = from_json_row(rows)?;
    if receipts.len() > RECEIPTS_MAX || !head.has_checks() {
        return Err(format!(
            "a check names the feature {LINK_CHECKS}, and has up to {RECEIPTS_MAX} receipts"
        ));
    }

    let source = Pair(head.source, facts.name);
    let mut checked = verify(replication, &receipts, fences, facts).await;
    if checked.loss.is_none() && is_behind(replication, source, facts, confirmed_ms).await {
        checked.loss = Some("it has gone back to an older state".to_owned());
    }
    if checked.loss.is_none() {
        note_report(replication, source, facts, received).await?;
    }

    crate::limits::remember_limits(replication, source, &limits).await?;
    if !notes::later_recoveries(&replication.node.metadata.current(), facts.name, recoveries.clone())?
        .is_empty()
    {
        let added =
            replication.change_with_notes(move |_, notes| notes.add_recoveries(facts.name, recoveries));
        added.await.map_err(|refusal| refusal.detail)?;
    }

    let metadata = replication.node.metadata.current();
    to_json(&Checked {
        received: notes::received(&metadata, source),
        limits: replication.host.limits(facts.name),
        definitions: replication.digest_of_definitions(facts.name),
        stricter_limits: notes::limits(&metadata, source).losses(),
        own_writes: notes::own_writes(&metadata, source),
        ..checked
    })
}
