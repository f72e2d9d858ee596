//! Finds out from the other members that this node's data is older than it looks.
//!
//! - Members tell each other the number of their last acknowledged commit. If one has heard a later number than the
//!   store has, the disk was rolled back, and the node fetches its data again.
//! - If the data is older than the tombstones of another member, the node ends. The messages that show this are the
//!   first ones on each connection, so the node has not exchanged any data by then. Tombstones wait for absent members
//!   ([`Times`]), so this needs an old copy of the disk, or a release or module that expires them by its clock
//!   ([`Uptime`]).

use ringwork_cluster::context::node_core::{Ending, NodeCore, RingNotice};
use ringwork_cluster::context::stability::{Forgotten, Times};
use ringwork_core::cluster::uptime::{Retention, Uptime};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::internal::features::STABLE_TIME;
use ringwork_core::internal::scale::{FAN_OUT_MAX, successors};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::{Kind, codec};
use ringwork_net::{Channel, families};
use ringwork_platform::files::{self, FileError};
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

const FILE_VERSION: u16 = 1;
/// How often a node that commits tells the others. A rollback by less is left to the comparison of replicas.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// The retention on a node whose modules never forget a deletion. It still forwards the uptime of other members.
const DEFAULT_RETENTION: Duration = Duration::from_secs(10 * 86_400);

/// A run of a node, and the number of its last commit.
pub(super) type Position = (Boot, u64);

#[derive(Serialize, Deserialize)]
struct Progress {
    uptime: Uptime,
    now_ms: u64,
    own: Position,
    /// What the sender has heard from the last two runs of the receiver.
    yours: [Option<Position>; 2],
}

struct ClusterProgress {
    uptime: Uptime,
    heard: BTreeMap<NodeId, [Option<Position>; 2]>,
    /// The runs of members whose tombstones wait for this node. An earlier release says nothing about that.
    waiting_runs: BTreeMap<NodeId, Boot>,
}

/// Exchanges progress with the other members to detect a rollback, or an absence that was too long.
pub(super) struct OldDataCheck {
    /// The lock keeps the last write of a run apart from one that is still under way.
    file: Mutex<Option<PathBuf>>,
    /// The shortest time for which a module remembers deletions.
    keep: Option<Duration>,
    /// Where the last run ended; `None` if it is known already that writes may be missing.
    last_run: Option<Position>,
    known: Mutex<ClusterProgress>,
    is_outdated: AtomicBool,
}

/// Whether this node sees more than half of the members, or half of them and the first one.
fn sees_majority(node: &NodeCore) -> bool {
    let view = node.ring.load();
    let members = view.state().members().filter(|(_, member)| member.status().is_waited_for());
    let seen: Vec<bool> =
        members.map(|(id, _)| id == node.id || view.availability(id) != Availability::Down).collect();
    2 * seen.iter().filter(|seen| **seen).count() + usize::from(seen.first() == Some(&true)) > seen.len()
}

/// The members that hear of each commit. One of them is enough to show a rollback.
fn witnesses(node: &NodeCore) -> Vec<NodeId> {
    let Some(network) = node.network() else { return Vec::new() };
    let members = Vec::from_iter(node.ring.load().state().members().map(|(id, _)| id));
    let connected = successors(&members, node.id).filter(|id| network.is_connected(*id, Channel::Control));
    connected.take(FAN_OUT_MAX).collect()
}

impl OldDataCheck {
    /// Reads the file. Without one, the node's data counts as current.
    pub(super) fn open(
        node: &NodeCore,
        file: Option<PathBuf>,
        keep: Option<Duration>,
        last_run: Option<Position>,
    ) -> Result<Arc<Self>, FileError> {
        let stored =
            file.as_deref().map(|file| files::read_whole(file, Kind::Directory, FILE_VERSION)).transpose()?;
        let cluster = node.ring.load().state().cluster();
        let uptime = stored.flatten().map(|stored: Uptime| stored.at_start_in(cluster));
        let uptime = uptime.unwrap_or_else(|| Uptime::new(cluster, node.clock.wall_ms()));
        let known =
            Mutex::new(ClusterProgress { uptime, heard: BTreeMap::new(), waiting_runs: BTreeMap::new() });
        Ok(Arc::new(Self {
            file: Mutex::new(file),
            keep,
            last_run,
            known,
            is_outdated: AtomicBool::new(false),
        }))
    }

    fn known(&self) -> MutexGuard<'_, ClusterProgress> {
        locked(&self.known)
    }

    fn retention(&self) -> Retention {
        Retention::of(u64::try_from(self.keep.unwrap_or(DEFAULT_RETENTION).as_millis()).unwrap_or(u64::MAX))
    }

    /// Whether the node is ending because it was away for too long. It must not talk to others any more.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed)
    }

    /// Records and spreads the node's progress until it stops.
    pub(super) async fn run(self: Arc<Self>, node: Weak<NodeCore>) {
        let mut told = 0;
        let mut stored = None;
        let mut stored_ms = 0;
        while let Some(node) = node.upgrade().filter(|node| !node.is_stopping()) {
            let cluster = node.ring.load().state().cluster();
            let now_ms = node.clock.wall_ms();
            let sees_majority = sees_majority(&node);
            // Serving alone is not recorded: members of earlier releases would exit for having missed it.
            self.known().uptime.note_running(cluster, now_ms, (sees_majority, false), self.retention());

            let situation = Some((cluster, sees_majority));
            let is_due =
                stored != situation || now_ms.abs_diff(stored_ms) >= self.retention().store_every_ms();
            if is_due && self.store(&node).await {
                (stored, stored_ms) = (situation, now_ms);
            }

            let commit = node.storage.last_acknowledged();
            if std::mem::replace(&mut told, commit) != commit || is_due {
                for id in witnesses(&node) {
                    let greets = is_due && !node.metadata.current().is_known_to_lack(STABLE_TIME, &[id]);
                    (if greets { Self::greet } else { Self::tell })(&self, &node, id, Channel::Control);
                }
            }

            let pause = node.ticker.until_next(TELL_EVERY);
            drop(node);
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the file was written.
    async fn store(self: &Arc<Self>, node: &NodeCore) -> bool {
        if locked(&self.file).is_none() {
            return true;
        }
        let this = self.clone();
        node.spawner.on_pool_for(move || this.write(locked(&this.file).as_deref())).await.unwrap_or(false)
    }

    /// Records the end of this run. Otherwise the time since the last write would count as an absence, and a shorter
    /// retention at the next start could make that too long.
    pub(super) fn store_at_stop(&self) {
        self.write(locked(&self.file).take().as_deref());
    }

    fn write(&self, file: Option<&Path>) -> bool {
        let Some(file) = file else { return true };
        let uptime = self.known().uptime.clone();
        let written = files::write_whole(file, Kind::Directory, FILE_VERSION, &uptime);
        written.inspect_err(|error| tracing::warn!(%error, "cannot record that the node runs")).is_ok()
    }

    /// Sends a member all that shows old data. This must come first on a new connection, also to a member that had an
    /// earlier release: it may have been upgraded since.
    pub(super) fn greet(&self, node: &NodeCore, to: NodeId, channel: Channel) {
        if node.metadata.own().contains(STABLE_TIME)
            && let Some((network, forgotten)) = node.network().zip(Times::forgotten(node))
        {
            let encode = |out: &mut Vec<u8>| codec::encode_into(&forgotten, out);
            let _ = network.send(to, channel, families::FORGOTTEN, families::VERSION, encode);
        }
        self.tell(node, to, channel);
    }

    /// Takes in which deletions a member may have forgotten.
    pub(super) fn hear_forgotten(&self, node: &NodeCore, from: NodeId, body: &[u8]) {
        let Ok(forgotten) = codec::decode::<Forgotten>(body) else {
            return node.telemetry.requests_unreadable.increment();
        };
        self.known().waiting_runs.insert(from, forgotten.run);

        if let (Err(ago), Some(_)) = (Times::hear(node, &forgotten), self.keep)
            && !planted(Mutant::IgnoreAbsence)
        {
            self.end(node, from, ago);
        }
    }

    /// Sends this node's progress to a member. Without a connection it is sent when there is one.
    fn tell(&self, node: &NodeCore, to: NodeId, channel: Channel) {
        let Some(network) = node.network() else { return };
        let own = (node.boot, node.storage.last_acknowledged());
        let progress = {
            let known = self.known();
            Progress {
                uptime: known.uptime.clone(),
                now_ms: node.clock.wall_ms(),
                own,
                yours: known.heard.get(&to).copied().unwrap_or_default(),
            }
        };
        let _ = network.send(to, channel, families::PROGRESS, families::VERSION, |out| {
            codec::encode_into(&progress, out)
        });
    }

    /// Takes in the progress of a member.
    pub(super) fn hear(&self, node: &NodeCore, from: NodeId, body: &[u8]) {
        let Ok(Progress { uptime, now_ms, own, yours }) = codec::decode(body) else {
            return node.telemetry.requests_unreadable.increment();
        };

        let has_told = self.known().waiting_runs.get(&from) == Some(&own.0);
        if !has_told && node.metadata.current().is_known_to_lack(STABLE_TIME, &[from]) {
            Times::note_earlier_release(node);
        }

        // One clock that is far ahead must not end a node. An absence counts only while tombstones did not wait.
        let now_ms = now_ms.min(node.clock.wall_ms());
        let until_ms = now_ms.min(node.modules.times.clock_expiry_ms(has_told));
        let merged = {
            let mut known = self.known();
            let [latest, previous] = known.heard.entry(from).or_default();
            *previous = latest.replace(own).filter(|(boot, _)| *boot != own.0).or(*previous);
            known.uptime.merge_majority(&uptime, until_ms, self.retention())
        };
        if let Err(absent_ms) = merged
            && !planted(Mutant::IgnoreAbsence)
        {
            return self.end(node, from, Duration::from_millis(absent_ms + (now_ms - until_ms)));
        }

        // The present run can be rolled back, too: with a snapshot that includes the memory of the machine.
        let ours = [self.last_run, Some((node.boot, node.storage.last_acknowledged()))];
        let is_ahead =
            |heard: &Position| ours.iter().flatten().any(|ours| ours.0 == heard.0 && ours.1 < heard.1);
        if yours.iter().flatten().any(is_ahead)
            && !planted(Mutant::IgnoreSnapshot)
            && !node.old_data.set_back.load(Ordering::Relaxed)
            && let Some(started) = node.started.load().as_ref()
        {
            started.ring.post_control(RingNotice::RolledBack);
        }
    }

    fn end(&self, node: &NodeCore, witness: NodeId, ago: Duration) {
        self.is_outdated.store(true, Ordering::Relaxed);
        node.stopping.store(true, Ordering::Relaxed);

        let ago = match ago.as_secs() {
            seconds @ ..86_400 => format!("{seconds} s"),
            seconds => format!("{:.1} days", seconds as f64 / 86_400.0),
        };
        node.end(Ending::Failed(format!(
            "this node was away for too long, or has an old copy of its data: that is {ago} old, and node {} \
             keeps its tombstones for less time, so deleted data would come back. Way out: move 'store' out of its \
             data directory and start it with --rebuild. If several nodes say this, read docs/failures.md first: they \
             may have the only copies of some data. To use its data all the same, remove the file 'uptime' there",
            node.name_of(witness)
        )));
    }
}
