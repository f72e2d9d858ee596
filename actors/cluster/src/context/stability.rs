//! The confirmed and the stable time of this node, which vnodes read before they destroy data. Core has the rules for
//! both. This module stores them in the node's keyspace, so they go back in time when the data does. The rounds that
//! advance the stable time are in `crate::cluster::stabilizing`.

use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::{Before, ClusterState, Status};
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::internal::Horizon;
use ringwork_core::internal::confirmed::{ConfirmedClock, JUMP_MS_MAX, MajorityTime};
use ringwork_core::internal::copies::Step;
use ringwork_core::internal::features::{LATE_MESSAGES, STABLE_TIME};
use ringwork_core::internal::stability::{Stability, round_interval_ms};
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, read_stored};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::replication::directory::Directory;
use ringwork_core::wire::Wire;
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const KEY: &str = "stability";
/// How often the confirmed time is stored. After a crash it goes on from there, so this is well below a jump.
const STORE_EVERY_MS: u64 = 15 * 60_000;
/// The pace of rounds on a node whose modules keep their tombstones for ever.
const DEFAULT_KEEP: Duration = Duration::from_secs(10 * 86_400);

/// How long the modules of a node keep their tombstones. Each is the shortest time of its kind.
#[derive(Clone, Copy, Default)]
pub struct TombstonesKept {
    /// By any module.
    pub any: Option<Duration>,
    /// By a module that stores its data.
    pub on_disk: Option<Duration>,
    /// By a hand-written module that expires them by its clock.
    pub by_clock: Option<Duration>,
}

/// What a member tells the others first on each connection.
#[derive(Serialize, Deserialize)]
pub struct Forgotten {
    confirmed_ms: u64,
    era: u32,
    forgotten_ms: u64,
    clock_expiry_ms: Option<u64>,
    /// The sender's run. After a rollback, its next one says nothing.
    pub run: Boot,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Row {
    stability: Stability,
    confirmed_ms: Option<u64>,
    /// The modules for which the stable time holds.
    modules: BTreeSet<String>,
    /// The last end of an earlier release on this store that was taken into account.
    earlier_release_ms: u64,
}

impl Wire for Row {}

struct State {
    kept: TombstonesKept,
    clock: ConfirmedClock,
    row: Row,
    stored: Option<Row>,
}

impl State {
    fn round_interval_ms(&self) -> u64 {
        round_interval_ms(milliseconds(self.kept.any.unwrap_or(DEFAULT_KEEP)))
    }
}

/// The comparisons of replicas that a round waits for.
#[derive(Default)]
pub(crate) struct Comparisons {
    /// The time and the stamp of the round.
    pub(crate) round: Option<(u64, u64)>,
    /// Counts the rounds that have asked.
    pub(crate) wanted: u64,
    /// The last count for which each service has compared all its pairs.
    pub(crate) done: BTreeMap<&'static str, u64>,
}

/// The times by which this node may destroy data.
#[derive(Default)]
pub struct Times {
    confirmed_ms: AtomicU64,
    stable_ms: AtomicU64,
    earlier_run_ms: AtomicU64,
    had_earlier_release: AtomicBool,
    linked_cluster: AtomicU64,
    /// How far this node's clock is ahead of the other members, if that is more than a jump.
    lead_ms: AtomicU64,
    /// `None` until the node has opened its store.
    state: Mutex<Option<State>>,
    pub(crate) comparisons: Mutex<Comparisons>,
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The members that may have data. One that waits to join has none, and no say about the time.
pub(crate) fn admitted(state: &ClusterState) -> impl Iterator<Item = NodeId> {
    let is_waiting = |status| matches!(status, Status::Joining | Status::Down(Before::Joining));
    state.members().filter(move |(_, member)| !is_waiting(member.status())).map(|(member, _)| member)
}

pub(crate) fn has_hints(node: &NodeCore) -> bool {
    !node.strays.marked().is_empty() || !node.generations.with_sealed().is_empty()
}

/// Why this node holds the stable time back, if it does.
pub(crate) fn obstacle(node: &NodeCore) -> Option<&'static str> {
    let view = node.ring.load();
    let generations = &node.generations;
    let is_moving = view.state().pending().next().is_some()
        || !generations.with_inbound().is_empty()
        || !generations.outbound().is_empty();

    Some(match () {
        () if has_hints(node) => "it has hints to deliver",
        () if is_moving => "partitions have yet to move",
        () if !view.incomplete().is_empty() || node.has_damage() => "its partitions may still lack writes",
        () if node.record().copies().step != Step::Done => "the number of copies is being raised",
        () if view.state().was_ever_shared() && !node.repair.settings().compares() => {
            "anti-entropy is switched off"
        }
        () => return None,
    })
}

impl Times {
    /// Reads what the last run has stored. `knows_uptime` is false for a new data directory, and if an operator has
    /// removed the file `uptime` to use old data all the same. `earlier_release_ms` is when a release without the
    /// stable time has last written to the store; 0 if none has.
    pub fn open(
        node: &NodeCore,
        kept: TombstonesKept,
        knows_uptime: bool,
        earlier_release_ms: u64,
    ) -> Result<(), StoreError> {
        let times = &node.modules.times;
        times.earlier_run_ms.store(ringwork_store::last_commit_ms(&*node.store)?, Ordering::Relaxed);

        let stored: Option<Row> = match node.read_link_row(KEY) {
            // The damage of the node's keyspace makes it rebuild all partitions.
            Err(StoreError::Damaged(_)) => None,
            read => read?,
        };
        let cluster = node.ring.load().state().cluster();
        let mut row = stored.clone().unwrap_or(Row {
            stability: Stability::new(cluster),
            confirmed_ms: None,
            modules: BTreeSet::new(),
            earlier_release_ms: 0,
        });
        if std::mem::replace(&mut row.earlier_release_ms, earlier_release_ms) != earlier_release_ms {
            row.stability.note_clock_expiry(Some(earlier_release_ms));
        }

        // The rounds have not covered a module that was switched off.
        let modules = BTreeSet::from_iter(node.record().own.program.modules.iter().cloned());
        if !modules.is_subset(&row.modules) {
            row.stability.stable_ms = 0;
        }
        row.modules = modules;

        // The last run may have kept its tombstones for longer.
        row.stability.stabilize(row.stability.stable_ms, kept.on_disk.map(milliseconds));
        row.stability.own_ms.take_if(|_| !knows_uptime);

        let clock = ConfirmedClock::resume(row.confirmed_ms, milliseconds(node.clock.moment()));
        *locked(&times.state) = Some(State { kept, clock, row, stored });
        Self::advance(node);
        Ok(())
    }

    /// Brings the confirmed time up to date. Called every second.
    pub(crate) fn advance(node: &NodeCore) {
        let view = node.ring.load_full();
        let members = Vec::from_iter(admitted(view.state()));
        let majority = node.cluster_clock.majority_time(&members, node.id);
        let metadata = node.metadata.current();
        let has_earlier_release = metadata.is_known_to_lack(STABLE_TIME, &members);

        let cluster = view.state().cluster().0.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let linked_cluster = if Directory::exists(&metadata) { cluster } else { 0 };
        node.modules.times.linked_cluster.store(linked_cluster, Ordering::Relaxed);

        Self::change(node, |state| {
            let was_waiting = state.clock.is_waiting();
            let before_ms = state.row.confirmed_ms;
            state.row.confirmed_ms = state.clock.advance(majority, milliseconds(node.clock.moment()));
            if state.clock.is_waiting() && !was_waiting {
                tracing::warn!(
                    "the clock is more than an hour ahead of the last confirmed time, as after a long downtime. In \
                     case it is wrong, retention and expiry follow it only in an hour"
                );
            }

            let stability = &mut state.row.stability;
            stability.note_clock_expiry(has_earlier_release.then_some(0));
            let Some(confirmed_ms) = state.row.confirmed_ms else { return };
            Self::adjust_clocks(node, majority, before_ms, confirmed_ms);

            if !members.contains(&node.id) || node.is_outside() {
                stability.own_ms = None;
            } else if stability.own_ms.is_none() && majority.is_some() {
                stability.confirm(confirmed_ms);
            }
        });
    }

    /// Brings the node's other clocks in line with the confirmed time, which was `before_ms` a moment ago.
    fn adjust_clocks(
        node: &NodeCore,
        majority: Option<MajorityTime>,
        before_ms: Option<u64>,
        confirmed_ms: u64,
    ) {
        if confirmed_ms > node.clock.wall_ms() + JUMP_MS_MAX {
            node.hybrid.expect_leap();
        }
        node.cluster_clock.set_floor(confirmed_ms);
        if before_ms > Some(confirmed_ms + JUMP_MS_MAX) {
            node.hybrid.go_back();
        }

        let reached_ms = majority.map_or(u64::MAX, |majority| majority.reached_ms.max(confirmed_ms));
        let lead_ms = node.clock.wall_ms().saturating_sub(reached_ms);
        node.modules.times.lead_ms.store(if lead_ms > JUMP_MS_MAX { lead_ms } else { 0 }, Ordering::Relaxed);
    }

    /// Changes the state, publishes its times, and submits it to the store if that is due.
    fn change<T>(node: &NodeCore, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let times = &node.modules.times;
        let mut state = locked(&times.state);
        let state = state.as_mut()?;

        let cluster = node.ring.load().state().cluster();
        if state.row.stability.cluster != cluster {
            // The time that this node has confirmed alone does not count among others.
            state.row.stability = Stability::new(cluster);
            state.row.confirmed_ms = None;
            state.clock = ConfirmedClock::default();
        }
        let result = change(state);
        if let Some(confirmed_ms) = state.row.confirmed_ms {
            // After a long downtime the confirmed time lags, and the times of the others are not from the future.
            state.row.stability.follow_clock(confirmed_ms.max(node.clock.wall_ms()));
        }

        let State { row, stored, .. } = state;
        let is_due = stored.as_ref().is_none_or(|stored| {
            let passed_ms = stored.confirmed_ms.unwrap_or(0).abs_diff(row.confirmed_ms.unwrap_or(0));
            stored.stability != row.stability || passed_ms >= STORE_EVERY_MS
        });
        // It is submitted before the vnodes see the times, so it is on disk before anything that they forget.
        if is_due && !node.is_stopping() {
            match node.write_link_row(KEY, Some(row)) {
                Ok(()) => *stored = Some(row.clone()),
                Err(error) => tracing::warn!(%error, "cannot store the confirmed time"),
            }
        }

        times.confirmed_ms.store(row.confirmed_ms.unwrap_or(0), Ordering::Relaxed);
        times.stable_ms.store(row.stability.stable_ms, Ordering::Relaxed);
        times.had_earlier_release.store(row.stability.clock_expiry_ms.is_some(), Ordering::Relaxed);
        Some(result)
    }

    /// Notes that this node's data has all deletions before this time. Returns whether that is on its way to the disk.
    pub(crate) fn confirm(node: &NodeCore, time_ms: u64) -> bool {
        Self::change(node, |state| state.row.stability.confirm(time_ms));
        let is_stored = |state: &mut State| {
            state.stored.as_ref().is_some_and(|stored| stored.stability.own_ms >= Some(time_ms))
        };
        Self::change(node, is_stored) == Some(true)
    }

    /// Takes the result of a round.
    pub(crate) fn stabilize(node: &NodeCore, stable_ms: u64) {
        // A link can deliver a deletion after nine tenths of that time, and its tombstone lasts only for the rest.
        let share = if node.link_directory().sources.is_empty() { 1 } else { 10 };

        Self::change(node, |state| {
            state
                .row
                .stability
                .stabilize(stable_ms, state.kept.on_disk.map(|kept| milliseconds(kept / share)));
            state.row.stability.clock_expiry_ms = None;
        });
    }

    /// What to tell another member.
    pub fn forgotten(node: &NodeCore) -> Option<Forgotten> {
        Self::change(node, |state| Forgotten {
            confirmed_ms: state.row.confirmed_ms.unwrap_or(0),
            era: state.row.stability.era,
            forgotten_ms: state.row.stability.forgotten_ms,
            clock_expiry_ms: state.row.stability.clock_expiry_ms,
            run: node.boot,
        })
    }

    /// Takes in what another member has told. If this node's data is older than the tombstones there, the error has
    /// its age.
    pub fn hear(node: &NodeCore, theirs: &Forgotten) -> Result<(), Duration> {
        let heard = Self::change(node, |state| {
            state.clock.hear(theirs.confirmed_ms, milliseconds(node.clock.moment()));
            state.row.stability.note_clock_expiry(theirs.clock_expiry_ms);
            state.row.stability.hear(theirs.era, theirs.forgotten_ms)
        });
        heard
            .unwrap_or(Ok(()))
            .map_err(|own_ms| Duration::from_millis(theirs.confirmed_ms.saturating_sub(own_ms)))
    }

    /// Refuses the store of a node that was removed if merging its data could bring back what was deleted since. The
    /// rounds have not waited for that node, so its age decides.
    pub(crate) fn check_former(node: &NodeCore, former: &dyn Store) -> Result<(), String> {
        let read = || {
            let value = former.open(&KeyspaceId::Node)?.tree.get(KEY.as_bytes())?;
            value.map_or(Ok(None), |value| read_stored::<Row>("the stable time", &value))
        };
        let theirs = read().map_err(|error: StoreError| error.to_string())?.map(|row| row.stability);
        let cluster = node.ring.load().state().cluster();
        let theirs = theirs
            .filter(|theirs| theirs.cluster == cluster)
            .ok_or("it is not known to be of this cluster")?;

        if theirs.own_ms.is_none() {
            return Err("it does not say how old it is, so deleted data could return".to_owned());
        }

        let tenths = if node.link_directory().sources.is_empty() { 9 } else { 1 };
        let is_young = Self::change(node, |state| {
            let Some(kept) = state.kept.on_disk else { return true };
            let oldest_ms = node.majority_ms().saturating_sub(milliseconds(kept / 10 * tenths));
            let ours = &state.row.stability;
            theirs.era == ours.era && theirs.own_ms >= Some(oldest_ms.max(ours.forgotten_ms))
        });
        let why = "it is older than the tombstones, so deleted data could return";
        if is_young == Some(true) { Ok(()) } else { Err(why.to_owned()) }
    }

    /// Notes that a member runs a release that expires tombstones by its clock.
    pub fn note_earlier_release(node: &NodeCore) {
        Self::change(node, |state| {
            // The time is rounded up, so that the row is not written each time.
            let until_ms = node.clock.wall_ms().next_multiple_of(state.round_interval_ms().max(1));
            state.row.stability.note_clock_expiry(Some(until_ms));
        });
    }

    /// Until when members may have expired tombstones by their clocks, without waiting for this node. `has_told` is
    /// whether the member in question has sent [`Forgotten`], which an earlier release does not.
    pub fn clock_expiry_ms(&self, has_told: bool) -> u64 {
        match locked(&self.state).as_ref() {
            Some(State { kept, .. }) if kept.on_disk.is_none() => 0,
            Some(State { kept, .. }) if kept.by_clock.is_some() || !has_told => u64::MAX,
            state => state.and_then(|state| state.row.stability.clock_expiry_ms).unwrap_or(0),
        }
    }

    /// How long ago the last round began, and the usual time between two rounds.
    pub(crate) fn age_and_interval(&self) -> (Duration, Duration) {
        let state = locked(&self.state);
        let Some(state) = state.as_ref() else { return (Duration::ZERO, DEFAULT_KEEP) };
        let age_ms =
            state.row.confirmed_ms.map_or(0, |confirmed_ms| state.row.stability.age_ms(confirmed_ms));
        (Duration::from_millis(age_ms), Duration::from_millis(state.round_interval_ms()))
    }

    /// Whether an earlier release has run in the cluster since the last round.
    pub(crate) fn had_earlier_release(&self) -> bool {
        self.had_earlier_release.load(Ordering::Relaxed)
    }

    /// How much longer than their modules ask for tombstones are kept at present.
    pub fn tombstones_held(&self) -> Duration {
        self.age_and_interval().0
    }

    /// The time of the last commit before this start.
    pub(crate) fn earlier_run_ms(&self) -> u64 {
        self.earlier_run_ms.load(Ordering::Relaxed)
    }
}

impl NodeCore {
    /// The wall clock, unless the other members show that it is far ahead. Unlike the confirmed time, this does not lag
    /// after a long downtime.
    #[doc(hidden)]
    pub fn majority_ms(&self) -> u64 {
        self.clock.wall_ms().saturating_sub(self.modules.times.lead_ms.load(Ordering::Relaxed))
    }

    /// The latest time that a majority of the members is known to have reached. On a node that has started while it was
    /// cut off, this is the time at which it stopped.
    #[doc(hidden)]
    pub fn reached_ms(&self) -> u64 {
        let members = Vec::from_iter(admitted(self.ring.load().state()));
        let reached_ms =
            self.cluster_clock.majority_time(&members, self.id).map_or(0, |time| time.reached_ms);
        reached_ms.max(self.modules.times.confirmed_ms.load(Ordering::Relaxed))
    }

    /// A part of the cluster's id, if it has ever had a link. Readers can then come with positions of another cluster.
    #[doc(hidden)]
    pub fn linked_cluster(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.modules.times.linked_cluster.load(Ordering::Relaxed))
    }

    /// Whether all members record late chat messages.
    #[doc(hidden)]
    pub fn records_late_messages(&self) -> bool {
        self.are_all_past_0_3()
    }

    /// Whether no member runs release 0.3.0 or an earlier one. A node that has just started does not know the features
    /// of those that are down, so it goes by what it has stored.
    pub(crate) fn are_all_past_0_3(&self) -> bool {
        !self.modules.times.had_earlier_release() || self.metadata.is_active(LATE_MESSAGES)
    }

    /// The times by which this node may destroy data. They are up to a second old.
    #[doc(hidden)]
    pub fn horizon(&self) -> Horizon {
        if planted(Mutant::ExpireByOwnClock) {
            return Horizon::at(self.clock.wall_ms());
        }

        let times = &self.modules.times;
        let confirmed_ms = times.confirmed_ms.load(Ordering::Relaxed);
        let stable_ms = times.stable_ms.load(Ordering::Relaxed);
        Horizon {
            confirmed_ms,
            stable_ms: if planted(Mutant::ReapByClock) { confirmed_ms } else { stable_ms },
        }
    }
}
