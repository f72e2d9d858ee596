//! The calls that may not run here, because they have ended a node or keep one busy now. Core decides what a report
//! refuses ([`ringwork_core::internal::quarantine`]), and the runtime's `node::watchdog` makes this node's reports.
//!
//! Reports are kept in the metadata. That is too slow to stop a repeat, so a node that crashes or hangs also sends a
//! notice to each member, which counts at once.

use crate::context::metadata;
use crate::context::node_calls::Sent;
use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use ringwork_core::cluster::metadata::{Metadata, NamespaceName};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::quarantine::{self, MethodCall, NamedCall, Report};
use ringwork_core::wire::codec;
use ringwork_net::{Channel, families};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// The reports, by the ids of their calls.
pub const NAMESPACE: &str = "quarantine";
/// The name under which nodes tell each other. No service can have it.
const NAME: &str = "\0quarantine";

/// How long a notice of a slow call counts unless it is repeated.
const SLOW_COUNTS_FOR: Duration = Duration::from_secs(3);
/// If its node is gone, a call that took much memory waits until the node has started and reported it.
const GROWING_COUNTS_FOR: Duration = Duration::from_secs(60);
/// How long a report counts that could not be stored.
const UNSTORED_COUNTS_FOR: Duration = Duration::from_secs(600);
/// A thread is also held up when the machine is busy, but seldom for so long.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// A call that crashes its node at once has been reported after this time. Until then it goes to no other replica.
pub(crate) const CRASH_KNOWN_AFTER: Duration = Duration::from_millis(50);
pub const NOTICE_WITHIN: Duration = Duration::from_secs(1);

/// A call that keeps its thread.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct SlowCall {
    pub call: NamedCall,
    pub running_for: Duration,
    /// The process has taken much memory meanwhile.
    pub is_growing: bool,
}

#[derive(Serialize, Deserialize)]
pub enum Notice {
    /// Replaces the slow calls of this node.
    Slow(NodeId, Vec<SlowCall>),
    /// A report as JSON. It is answered once the report is stored.
    Ending(Vec<u8>),
}

/// Why a call may not run.
#[non_exhaustive]
pub struct Barred {
    /// In words.
    pub why: String,
    /// The same call has only just become slow at another node, so it may be worth a wait.
    pub is_brief: bool,
}

#[derive(Default)]
struct Known {
    stored: Vec<Report>,
    /// Reports that are not in the metadata yet, and until when they count.
    unstored: Vec<(Report, Moment)>,
    /// With the time of the notice.
    slow: BTreeMap<NodeId, (Vec<SlowCall>, Moment)>,
}

#[derive(Default)]
pub struct Quarantine {
    /// Whether `known` has anything. Each call reads it.
    is_in_use: AtomicBool,
    /// Whether this node reports the call that ends it.
    pub is_watched: AtomicBool,
    known: Mutex<Known>,
    /// Whether a call keeps one of this node's workers.
    pub has_stuck_worker: watch::Sender<bool>,
}

fn namespace() -> Result<NamespaceName, AdministrationRefusal> {
    NAMESPACE.try_into().map_err(not_stored)
}

fn not_stored(why: impl ToString) -> AdministrationRefusal {
    AdministrationRefusal::new("metadata-full", why.to_string())
}

fn reports_in(metadata: &Metadata) -> Vec<Report> {
    let Some(entries) = namespace().ok().and_then(|name| metadata.namespace(&name)) else {
        return Vec::new();
    };
    let read = |id| {
        let report = Report::from_json(entries.value(id)?);
        report.inspect_err(|why| tracing::error!(id, why, "a report of the quarantine cannot be read")).ok()
    };
    entries.keys().filter_map(read).collect()
}

impl Known {
    fn reports(&self, now_ms: u64) -> impl Iterator<Item = &Report> {
        let unstored = self.unstored.iter().map(|(report, _)| report);
        self.stored.iter().chain(unstored).filter(move |report| report.counts(now_ms))
    }
}

impl Quarantine {
    fn known(&self) -> MutexGuard<'_, Known> {
        locked(&self.known)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Known) -> T) -> T {
        let mut known = self.known();
        let result = change(&mut known);
        let is_empty = known.stored.is_empty() && known.unstored.is_empty() && known.slow.is_empty();
        self.is_in_use.store(!is_empty, Ordering::Release);
        result
    }

    /// Takes the reports of new metadata.
    pub(crate) fn follow(&self, metadata: &Metadata) {
        let stored = reports_in(metadata);
        self.change(|known| {
            // Several nodes may have reported the same call, and only the last report is kept.
            let covers = |stored: &Report, report: &Report| {
                stored.call == report.call
                    && stored.until_ms.unwrap_or(u64::MAX) >= report.until_ms.unwrap_or(u64::MAX)
            };
            known.unstored.retain(|(report, _)| !stored.iter().any(|stored| covers(stored, report)));
            known.stored = stored;
        });
    }
}

impl NodeCore {
    /// Looks at what is known, without that which has expired.
    fn with_quarantine<T>(&self, look: impl FnOnce(&Known) -> T) -> T {
        let now = self.clock.moment();
        // A node that was killed must not delay its successor.
        let is_there = |node| {
            node == self.id || self.network().is_some_and(|it| it.is_connected(node, Channel::Control))
        };

        self.modules.quarantine.change(|known| {
            known.unstored.retain(|(_, until)| now < *until);
            known.slow.retain(|node, (calls, told_at)| {
                let is_current = now < *told_at + SLOW_COUNTS_FOR && is_there(*node);
                calls.retain(|slow| is_current || slow.is_growing && now < *told_at + GROWING_COUNTS_FOR);
                !calls.is_empty()
            });
            look(known)
        })
    }

    /// Says whether a call may run.
    #[doc(hidden)]
    pub fn admit(&self, call: MethodCall) -> Result<(), Barred> {
        if !self.modules.quarantine.is_in_use.load(Ordering::Acquire) {
            return Ok(());
        }

        self.with_quarantine(|known| {
            if let Some(why) = quarantine::refusal(known.reports(self.clock.wall_ms()), call) {
                return Err(Barred { why, is_brief: false });
            }
            for (node, (calls, _)) in known.slow.iter().filter(|(node, _)| **node != self.id) {
                if let Some(slow) = calls.iter().find(|slow| slow.call.is(call)) {
                    let why = format!("the same call is held back: {}", self.describe(*node, slow));
                    return Err(Barred {
                        why,
                        is_brief: slow.running_for < BLOCKED_AFTER && !slow.is_growing,
                    });
                }
            }
            Ok(())
        })
    }

    fn describe(&self, node: NodeId, slow: &SlowCall) -> String {
        let (name, seconds) = (self.name_of(node), slow.running_for.as_secs_f32());
        format!("{} has blocked a thread of node {name} for {seconds:.1} s", slow.call)
    }

    /// The reports that count now, the oldest one first.
    #[doc(hidden)]
    pub fn quarantined(&self) -> Vec<Report> {
        let by_id = |known: &Known| {
            BTreeMap::from_iter(known.reports(self.clock.wall_ms()).map(|it| (it.call.id(), it.clone())))
        };
        let mut reports = Vec::from_iter(self.with_quarantine(by_id).into_values());
        reports.sort_by_key(|report| report.at_ms);
        reports
    }

    /// The calls that have blocked a thread of any member for seconds, in words.
    #[doc(hidden)]
    pub fn blocking_calls(&self) -> Vec<String> {
        self.with_quarantine(|known| {
            let calls =
                known.slow.iter().flat_map(|(node, (calls, _))| calls.iter().map(move |it| (*node, it)));
            let blocking = calls.filter(|(_, slow)| slow.running_for >= BLOCKED_AFTER);
            blocking.map(|(node, slow)| self.describe(node, slow)).collect()
        })
    }

    /// Whether a call keeps a thread of a member now.
    pub(crate) fn is_blocked(&self, node: NodeId) -> bool {
        self.with_quarantine(|known| known.slow.contains_key(&node))
    }

    /// Whether a call has blocked a worker of this node for seconds.
    #[doc(hidden)]
    pub fn has_blocked_worker(&self) -> bool {
        let is_long =
            |(calls, _): &(Vec<SlowCall>, _)| calls.iter().any(|it| it.running_for >= BLOCKED_AFTER);
        *self.modules.quarantine.has_stuck_worker.borrow()
            && self.with_quarantine(|known| known.slow.get(&self.id).is_some_and(is_long))
    }

    /// Is true from a fraction of a second after a call has begun to keep a worker, until it has ended.
    #[doc(hidden)]
    pub fn watch_workers(&self) -> watch::Receiver<bool> {
        self.modules.quarantine.has_stuck_worker.subscribe()
    }

    pub fn note_slow_calls(&self, node: NodeId, calls: Vec<SlowCall>) {
        self.modules.quarantine.change(|known| known.slow.insert(node, (calls, self.clock.moment())));
    }

    /// Lets a report count here for a while, although it is not stored.
    pub fn note_report(&self, report: Report, counts_for: Duration) {
        let until = self.clock.moment() + counts_for;
        self.modules.quarantine.change(|known| known.unstored.push((report, until)));
    }

    /// Sends a notice to all members, from any thread. `on_answer` learns of each whether it has taken the notice.
    pub fn send_notice(&self, notice: &Notice, on_answer: impl Fn(bool) + Clone + Send + 'static) {
        let (Some(network), Ok(notice)) = (self.network(), codec::encode(notice)) else { return };
        let sent: Sent = (NAME.to_owned(), notice.into());

        // The request connections run on the workers, and one of those is stuck.
        for (member, _) in self.ring.load().state().members().filter(|(member, _)| *member != self.id) {
            let on_answer = on_answer.clone();
            let encode = |out: &mut Vec<u8>| codec::encode_into(&sent, out);
            let (channel, family, version) = (Channel::Control, families::MODULE, families::VERSION);
            let on_reply = move |reply: Result<_, _>| on_answer(reply.is_ok());
            let _ = network.request(member, channel, family, version, NOTICE_WITHIN, encode, on_reply);
        }
    }
}

/// Has this node take the notices of the other members.
pub fn answer(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(NAME, move |notice, answer| {
        let (Some(node), Ok(notice)) = (weak.upgrade(), codec::decode(&notice)) else { return };
        match notice {
            Notice::Slow(from, calls) => {
                node.note_slow_calls(from, calls);
                answer(Vec::new());
            }
            Notice::Ending(json) => {
                let Ok(report) = Report::from_json(&json) else { return };
                let stored = keep(node, report);
                spawn(async move {
                    if stored.await {
                        answer(Vec::new());
                    }
                });
            }
        }
    });
}

/// Lets a report count from now on. The future stores it, and returns whether that has worked.
pub fn keep(node: Arc<NodeCore>, report: Report) -> impl Future<Output = bool> {
    node.note_report(report.clone(), UNSTORED_COUNTS_FOR);
    log(&report);

    async move {
        let now_ms = node.clock.wall_ms();
        let stored = metadata::change_here(&node, move |metadata, at| {
            let name = namespace()?;
            for expired in reports_in(metadata).iter().filter(|report| !report.counts(now_ms)) {
                metadata.remove(&name, &expired.call.id());
            }
            metadata.put(&name, &report.call.id(), report.to_json(), at).map_err(not_stored)
        });
        let failed = |refusal: &AdministrationRefusal| {
            tracing::error!(why = refusal.detail, "a report of the quarantine cannot be stored");
        };
        stored.await.inspect_err(failed).is_ok()
    }
}

pub fn log(report: &Report) {
    let Report { call, node, cause, .. } = report;
    let (id, key) = (call.id(), quarantine::shown_key(&call.key));
    tracing::error!(
        id,
        module = call.module,
        key,
        method = call.method,
        ended = node,
        cause,
        "a call has ended a node, and is in quarantine; see the command 'quarantine list'"
    );
}

/// Lets the call with this id run again, or all calls. Returns their reports.
pub async fn release(node: &NodeCore, id: Option<String>) -> Result<Vec<Report>, AdministrationRefusal> {
    metadata::catch_up(node).await;
    let mut released = node.quarantined();
    released.retain(|report| id.as_ref().is_none_or(|id| *id == report.call.id()));
    if released.is_empty() {
        return Ok(released);
    }

    let ids = Vec::from_iter(released.iter().map(|report| report.call.id()));
    node.modules.quarantine.change(|known| known.unstored.retain(|(it, _)| !ids.contains(&it.call.id())));
    let remove = metadata::change(node, move |metadata, _| {
        let name = namespace()?;
        ids.iter().for_each(|id| _ = metadata.remove(&name, id));
        Ok(())
    });
    remove.await.map(|_| released)
}
