//! Progress of a node's search for a cluster. The search itself is in `cluster::founding`.

use crate::context::automation::Automation;
use arc_swap::ArcSwap;
use ringwork_platform::locks::locked;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// How many founders of other clusters a node remembers, and the maximum length of their addresses.
const INVITED_MAX: usize = 32;
pub(crate) const ADDRESS_BYTES_MAX: usize = 300;

/// Progress of a node's search for a cluster.
#[derive(Default)]
pub struct Founding {
    /// It has created a cluster and looks for seeds that are not members of it.
    seeks: AtomicBool,
    /// Addresses of nodes that have created other clusters and look for seeds, too.
    invited: Mutex<BTreeSet<String>>,
    /// What the node waits for, as text.
    waits_for: ArcSwap<String>,
    /// It has joined its present cluster and brought its data with it.
    join_data: AtomicBool,
    /// Set at the start of a node with `cluster.automatic`.
    pub(super) automation: OnceLock<Arc<Automation>>,
}

impl Founding {
    /// What the node waits for while it serves no requests.
    pub fn waits_for(&self) -> Arc<String> {
        self.waits_for.load_full()
    }

    pub(crate) fn set_waits_for(&self, what: String) {
        self.waits_for.store(Arc::new(what));
    }

    /// Whether it has created a cluster and looks for seeds that are not members of it.
    pub fn seeks(&self) -> bool {
        self.seeks.load(Ordering::Relaxed)
    }

    pub(crate) fn set_seeks(&self, seeks: bool) {
        self.seeks.store(seeks, Ordering::Relaxed);
    }

    /// Whether it has joined its present cluster and brought its data with it.
    pub(crate) fn join_data(&self) -> bool {
        self.join_data.load(Ordering::SeqCst)
    }

    /// Must be set before the node joins.
    pub(crate) fn set_brings(&self, join_data: bool) {
        self.join_data.store(join_data, Ordering::SeqCst);
    }

    /// Makes the search ask this address, too.
    pub fn invite(&self, address: String) {
        let mut invited = locked(&self.invited);
        if address.len() <= ADDRESS_BYTES_MAX && invited.len() < INVITED_MAX {
            invited.insert(address);
        }
    }

    pub(crate) fn invited(&self) -> Vec<String> {
        locked(&self.invited).iter().cloned().collect()
    }
}
