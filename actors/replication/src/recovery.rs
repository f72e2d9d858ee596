//! Links and the ways to recover. A target that has lost items gets them again. A source that has lost writes gets them
//! from the link back, or says so. An undelete or a rollback waits until both clusters have the same.

use super::members::Question;
use super::notes::{self, Notes, Pair, Received};
use super::peer::Peer;
use super::progress::Goal;
use super::protocol::{Head, Operation, Row, from_json, from_json_row, json_row, to_json};
use super::sources::OWN_WRITES_EVERY;
use super::status::Awaited;
use super::{Outcome, Replication, refused};
use futures_util::future::join_all;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_core::ids::ClusterId;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::replication::directory::{Directory, Link, LinkedModule};
use std::sync::Arc;
use std::time::Duration;

/// A sender makes contact every five seconds.
const CONTACT_LASTS: Duration = Duration::from_secs(7);

/// Whether all items of a removed definition may be deleted. Not if a standby has taken the module over, because the
/// link would delete them there. `None` until all standbys have been heard.
pub fn may_delete_all(node: &NodeCore, module: &'static str) -> Option<bool> {
    let directory = node.link_directory();
    let mut are_heard = true;
    for link in directory.links.values().filter(|link| link.modules.contains_key(module)) {
        let is_standby = |target: &ClusterId| !directory.sources.contains(&(*target, module.to_owned()));
        let Some(target) = link.target.filter(is_standby) else { continue };

        // The note is stored before the contact counts.
        let heard_at = node.modules.links.of(module, |links| links.contacts.get(&target).copied());
        are_heard &= !link.is_paused && heard_at.is_some_and(|at| node.clock.moment() < at + CONTACT_LASTS);
        if notes::writes_at_target(&node.metadata.current(), Pair(target, module))
            .is_some_and(|its| its.is_taken_over)
        {
            return Some(false);
        }
    }
    are_heard.then_some(true)
}

/// Notes that this cluster lacks writes that the target of a link has. Returns whether a link back can bring some.
fn note_going_back(directory: &Directory, notes: &mut Notes<'_>, name: &str) -> Outcome<bool> {
    let Some(link) = directory.links.get(name) else { return Ok(false) };
    let comes_back = |module: &String| {
        link.target.is_some_and(|target| directory.sources.contains(&(target, module.clone())))
    };

    let lost = link.modules.iter().filter(|(module, _)| !comes_back(module));
    if let Some(to_ms) = lost.map(|(_, linked)| directory.through_ms(*linked)).min() {
        tracing::warn!(
            link = name,
            "this cluster has gone back to an older state, and lacks writes that it has sent"
        );
        notes.note_going_back(name, to_ms)?;
    }
    Ok(link.modules.keys().any(comes_back))
}

impl Replication {
    /// Gives a module of a link a new feed, so that all nodes compare their items with the target. The link counts as
    /// behind since the state that the target has, because that lacks all later deletions.
    pub(super) async fn copy_again(
        &self,
        name: &str,
        module: &'static str,
        linked: LinkedModule,
        received: Option<&Received>,
        why: &str,
    ) -> Result<(), String> {
        // A minority might bring back a link that the others have removed.
        if !self.sees_majority() {
            return Err(format!(
                "the target may lack items: {why}. They are sent when most members here are up"
            ));
        }

        let feed = self.random_id().map_err(|refusal| refusal.detail)?;
        let now_ms = self.node.clock.wall_ms().max(received.map_or(0, |its| its.begun_ms.saturating_add(1)));
        let there_ms = match received {
            // It has no report yet, and was empty when it accepted this cluster.
            Some(received) if received.through_ms == 0 => received.heard_ms,
            Some(received) => received.through_ms,
            // It is a copy from before its upgrade, of any age.
            None => linked.since_ms,
        };
        let (name, why) = (name.to_owned(), why.to_owned());
        let renewed = self.change(move |directory| {
            let since_ms = directory.through_ms(linked).min(there_ms);
            let current = directory.links.get_mut(&name).and_then(|link| link.modules.get_mut(module));
            if let Some(current) = current.filter(|current| current.feed == linked.feed) {
                tracing::warn!(
                    link = name,
                    service = module,
                    why,
                    "the target may lack items; all are compared"
                );
                *current = linked.renewed(feed, since_ms, now_ms);
            }
            Ok(())
        });
        renewed.await.map_err(|refusal| refusal.detail)
    }

    /// Raises this cluster's mark. If the target has a greater one, this cluster has gone back.
    pub(super) async fn raise_mark(
        &self,
        name: &str,
        target: ClusterId,
        mark_there: u64,
    ) -> Result<(), String> {
        let (name, node) = (name.to_owned(), self.node.clone());
        let raised = self.change_with_notes(move |directory, notes| {
            if notes.mark(target) < mark_there && note_going_back(directory, notes, &name)? {
                node.forget_receipts();
            }
            notes.raise_mark(target, node.clock.wall_ms().max(mark_there.saturating_add(1)))
        });
        raised.await.map_err(|refusal| refusal.detail)
    }

    /// If all members have started with old data, the cluster has lost writes. The receiver of a stream cannot tell
    /// that, and neither can the target of a link after damage. If only this node has, its versions may have gone back.
    pub(super) async fn settle_old_data(&self) -> Result<(), String> {
        let old_data = self.node.modules.links.old_data();
        let Some(old_data) = old_data.filter(|_| self.node.metadata.is_active(LINK_CHECKS)) else {
            return Ok(());
        };

        let have_all = !self.ask_all::<bool>(&Question::HasOldData).await?.contains(&false);
        let is_concerned = move |link: &Link| {
            let is_unnoticed = if link.target.is_none() {
                have_all || old_data.is_copy
            } else {
                have_all && !old_data.is_copy
            };
            is_unnoticed && link.modules.values().any(|linked| linked.begun_ms < old_data.found_ms)
        };

        if self.directory()?.links.values().any(is_concerned) {
            let now_ms = self.node.clock.wall_ms();
            let mut feeds = self.random_id().map_err(|refusal| refusal.detail)?..;
            let noted = self.change_with_notes(move |directory, notes| {
                for (name, mut link) in
                    directory.links.clone().into_iter().filter(|(_, link)| is_concerned(link))
                {
                    if have_all {
                        note_going_back(directory, notes, &name)?;
                    }
                    for (linked, feed) in link.modules.values_mut().zip(&mut feeds) {
                        *linked = linked.renewed(feed, directory.through_ms(*linked), now_ms);
                    }
                    directory.links.insert(name, link);
                }
                Ok(())
            });
            noted.await.map_err(|refusal| refusal.detail)?;
        }

        self.node.forget_old_data();
        Ok(())
    }

    /// For an undelete or a rollback: says how far the clusters that write these modules are from having the same. With
    /// `is_both_ways`, this cluster also needs what the others have written until they had its writes. Obstacles that
    /// may pass are warnings. It is called as [`Self::poll`] is.
    #[doc(hidden)]
    pub async fn poll_for_recovery(
        self: &Arc<Self>,
        modules: &[String],
        is_both_ways: bool,
        id: Option<u64>,
    ) -> Outcome<Awaited> {
        let directory = self.directory().map_err(refused)?;
        if is_both_ways {
            if id.is_none() {
                self.ask_standbys(&directory).await;
            }
            self.check_may_recover(&directory, modules).map_err(refused)?;
        }

        let mut awaited = Awaited { id: id.map_or_else(|| self.random_id(), Ok)?, ..Awaited::default() };
        for Pair(other, module) in self.sources(&directory) {
            let Some((name, linked)) =
                directory.link_to(other, module).filter(|_| modules.iter().any(|it| it == module))
            else {
                continue;
            };
            let (link, facts) = (self.link(name)?, self.service(module).map_err(refused)?.facts());
            self.check_runs(name, &link, module, linked)?;

            let left_before = awaited.partitions_left;
            self.poll_module(Goal::Sent, module, linked.feed, &mut awaited).await;
            if awaited.partitions_left > left_before {
                let activity = self.progress.of(linked.feed, |its| its.activity.clone());
                let error = activity.last_error.filter(|_| activity.is_failing);
                awaited
                    .warnings
                    .extend(error.map(|error| format!("the link {name} fails: {}", error.message)));
            } else if is_both_ways {
                let peer = Peer::new(self, link);
                let back = async {
                    peer.ask_any(facts, Operation::Merge, &[]).await?;
                    peer.has_checks.get().then_some(()).ok_or("the target runs an earlier release")?;
                    from_json::<usize>(&peer.ask(facts, Operation::AwaitBack, &json_row(&awaited.id)?).await?)
                };
                let left = back.await;
                awaited.partitions_left += left.clone().unwrap_or(1);
                awaited.warnings.extend(left.err().map(|why| format!("the link back from {name}: {why}")));
            }
        }
        Ok(awaited)
    }

    /// Learns whether the standbys that answer have writes of their own.
    async fn ask_standbys(&self, directory: &Directory) {
        let is_standby = |pair: &Pair| !directory.sources.contains(&(pair.0, pair.1.to_owned()));
        let links = Vec::from_iter(
            directory.links.iter().filter(|(_, link)| self.pairs_of(link).iter().any(is_standby)),
        );
        if !links.is_empty() {
            // They need this long to note a first write.
            tokio::time::sleep(OWN_WRITES_EVERY * 3 / 2).await;
            join_all(links.into_iter().map(|(name, link)| crate::contact::tell_target(self, name, link)))
                .await;
        }
    }

    /// A recovery must not be made in a cluster whose writes do not reach the clients of the other one, or in one that
    /// does not get their writes.
    fn check_may_recover(&self, directory: &Directory, modules: &[String]) -> Result<(), String> {
        let metadata = self.node.metadata.current();
        let is_wanted = |module: &str| modules.iter().any(|wanted| wanted == module);
        for source in crate::sources::sources_without_link_back(self, directory) {
            if is_wanted(source.1)
                && notes::own_writes(&metadata, source).is_none_or(|own| !own.is_taken_over)
            {
                return Err(format!(
                    "{} comes from the cluster {}, and no link leads back. Run the command there. If this cluster has \
                     taken over, run '{PROGRAM} replication take-jobs --force' here first",
                    source.1, source.0
                ));
            }
        }

        for (name, link) in &directory.links {
            let pairs = link
                .target
                .into_iter()
                .flat_map(|target| self.services.keys().map(move |module| Pair(target, module)));
            if pairs
                .filter(|pair| is_wanted(pair.1))
                .any(|pair| notes::writes_at_target(&metadata, pair).is_some())
            {
                return Err(format!(
                    "clients write at the target of the link {name}, and no link leads back; add that first"
                ));
            }
        }
        Ok(())
    }

    /// The target's side: the partitions that its link back has yet to send.
    pub(super) async fn await_back(&self, head: &Head, rows: &[Row]) -> Result<Vec<u8>, String> {
        let directory = self.directory()?;
        let (name, linked) =
            directory.link_to(head.source, &head.module).ok_or("it has no link to this cluster")?;
        let runs = self.link(name).and_then(|link| self.check_runs(name, &link, &head.module, linked));
        runs.map_err(|refusal| format!("there, {}", refusal.detail))?;

        let mut awaited = Awaited { id: from_json_row(rows)?, ..Awaited::default() };
        self.poll_module(Goal::Sent, &head.module, linked.feed, &mut awaited).await;
        let activity = self.progress.of(linked.feed, |its| its.activity.clone());
        match activity.last_error.filter(|_| activity.is_failing && awaited.partitions_left > 0) {
            Some(error) => Err(format!("it fails: {}", error.message)),
            None => to_json(&awaited.partitions_left),
        }
    }
}
