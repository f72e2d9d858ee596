//! What the listings of one service on a node share: the slots in which they run, and the nodes that were late for
//! them.
//!
//! A running listing may buffer some megabytes, so only a few run at a time and the others wait in order. Each begins
//! in a slot for short listings, and must leave it if it turns out to be long. So long ones do not block short ones.

use ringwork_core::ids::NodeId;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permit, Permits};
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Each listing asks for many pages at once, so these few keep the worker pools busy. More would overflow their queues.
const SHORT_SLOTS: usize = 8;
const LONG_SLOTS: usize = 32;
/// The listings that run or wait.
const LISTINGS_MAX: usize = 4096;
/// A listing that has run for this long is no short one.
const SHORT_FOR: Duration = Duration::from_millis(500);
/// If all slots for long ones are taken, it gets that time again this often. It may only be held up by a late node.
const EXTENSIONS_MAX: u8 = 10;
/// How long new listings avoid a node that was late.
const AVOIDED_FOR: Duration = Duration::from_secs(2);

/// The listings of one service on this node.
pub(crate) struct Listings {
    permits: Arc<Permits>,
    short: Arc<Semaphore>,
    long: Arc<Semaphore>,
    begun: AtomicU64,
    avoided_until: Mutex<BTreeMap<NodeId, Moment>>,
}

type Acquiring = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send + Sync>>;

/// The right of one listing to run, or its place in a queue for that.
pub(crate) struct Slot {
    acquiring: Option<Acquiring>,
    held: Option<OwnedSemaphorePermit>,
    is_long: bool,
    since: Moment,
    extensions: u8,
    _permit: Permit,
}

impl Default for Listings {
    fn default() -> Self {
        Self {
            permits: Permits::new(LISTINGS_MAX),
            short: Arc::new(Semaphore::new(SHORT_SLOTS)),
            long: Arc::new(Semaphore::new(LONG_SLOTS)),
            begun: AtomicU64::new(0),
            avoided_until: Mutex::default(),
        }
    }
}

impl Listings {
    /// The slot of one more listing, and the number of listings begun before; `None` if too many wait.
    pub(crate) fn begin(&self) -> Option<(Slot, u64)> {
        let slot = Slot {
            _permit: self.permits.take()?,
            acquiring: Some(Box::pin(self.short.clone().acquire_owned())),
            held: None,
            is_long: false,
            since: Moment::ZERO,
            extensions: 0,
        };
        Some((slot, self.begun.fetch_add(1, Ordering::Relaxed)))
    }

    /// Changes a slot into one for a long listing. The listing may have to wait again.
    pub(crate) fn prolong(&self, slot: &mut Slot) {
        if !std::mem::replace(&mut slot.is_long, true) {
            slot.held = self.long.clone().try_acquire_owned().ok();
            if slot.held.is_none() {
                slot.acquiring = Some(Box::pin(self.long.clone().acquire_owned()));
            }
        }
    }

    /// Whether a listing has had its slot for short ones for too long.
    pub(crate) fn is_overdue(&self, slot: &mut Slot, now: Moment) -> bool {
        let is_overdue = slot.short_until().is_some_and(|until| until <= now);
        if is_overdue && self.long.available_permits() == 0 && slot.extensions < EXTENSIONS_MAX {
            slot.extensions += 1;
            slot.since = now;
            return false;
        }
        is_overdue
    }

    pub(crate) fn note_late(&self, nodes: &BTreeSet<NodeId>, now: Moment) {
        let mut all = locked(&self.avoided_until);
        all.extend(nodes.iter().map(|node| (*node, now + AVOIDED_FOR)));
    }

    /// The nodes that were late a short time ago.
    pub(crate) fn avoided(&self, now: Moment) -> BTreeSet<NodeId> {
        let mut all = locked(&self.avoided_until);
        all.retain(|_, until| *until > now);
        all.keys().copied().collect()
    }
}

impl Slot {
    pub(crate) fn is_waiting(&self) -> bool {
        self.acquiring.is_some()
    }

    /// Ready when the listing may run.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, now: Moment) -> Poll<()> {
        if let Some(acquiring) = &mut self.acquiring {
            // The semaphores are never closed.
            self.held = std::task::ready!(acquiring.as_mut().poll(cx)).ok();
            self.acquiring = None;
            self.since = now;
        }
        Poll::Ready(())
    }

    /// When the listing must leave its slot, if that is one for short listings.
    pub(crate) fn short_until(&self) -> Option<Moment> {
        (!self.is_long && self.held.is_some()).then(|| self.since + SHORT_FOR)
    }

    /// Frees the slot of a listing that asks for no more pages.
    pub(crate) fn release(&mut self) {
        self.acquiring = None;
        self.held = None;
    }
}
