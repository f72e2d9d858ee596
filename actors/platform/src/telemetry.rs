//! Counters of a node: plain atomics with one relaxed addition each. This module only decides the names and
//! descriptions under which they are exported. It does not know who reads them.

use super::metrics::Metrics;
use std::sync::atomic::{AtomicU64, Ordering};

/// A number that only increases.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// A counter at zero.
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The present value.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// All counters of a node's runtime. The comments of the fields are exported as descriptions of the metrics.
        #[derive(Default)]
        pub struct Telemetry {
            $($(#[doc = $doc])+ pub $name: Counter,)+
        }

        impl Telemetry {
            /// Name, description and value of each counter.
            pub fn read(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![$((stringify!($name), concat!($($doc),+), self.$name.value()),)+]
            }
        }
    };
}

counters! {
    /// Vnodes that were started.
    vnode_starts,
    /// Vnode callbacks that panicked; each crashed its vnode.
    vnode_panics,
    /// Vnodes that were restarted after a panic.
    vnode_restarts,
    /// Vnodes that could not be opened.
    vnode_start_failures,
    /// Vnode callbacks that returned a module's error.
    vnode_errors,
    /// Requests refused because a vnode's or the store's queue was full.
    requests_overloaded,
    /// Requests whose deadline had passed before their turn came.
    requests_expired,
    /// Requests whose outcome was unknown to the client.
    requests_unknown,
    /// Commands for which a further replica was asked because one was late.
    commands_repeated,
    /// Merges of an item whose identity exists with other content.
    merge_conflicts,
    /// Items sent to a replica that lacked them, as found by a read.
    read_repairs,
    /// Reads that asked a further replica because one was late.
    reads_hedged,
    /// Reads that asked a replica for its full reply, because its digest showed more than the full replies contained.
    reads_asked_whole,
    /// Reads for which fewer than r complete replicas could be asked.
    reads_degraded,
    /// Requests that this node passed on to another node, because their sender cannot reach it.
    requests_relayed,
    /// Requests answered with the new holder of the partition.
    requests_moved,
    /// Requests from other nodes that could not be decoded.
    requests_unreadable,
    /// Listings over all vnodes that were started.
    listings,
    /// Listings that ended with an error instead of a complete list.
    listings_failed,
    /// Vnodes that were asked for a part of a listing, replacements included.
    listing_parts,
    /// Parts of listings that another vnode took over.
    listing_parts_replaced,
    /// Rows returned by listings.
    listing_rows,
    /// Times that other nodes had seen this node as down although it was running.
    taken_for_down,
    /// Parts of the cluster state or metadata that were not valid and were ignored.
    states_refused,
    /// Datagrams and gossip messages that could not be decoded, or came from unknown nodes.
    datagrams_refused,
    /// Datagrams and gossip messages dropped because too many were waiting.
    datagrams_dropped,
    /// Group commits: batches of writes committed together.
    storage_commits,
    /// Writes in group commits.
    storage_writes,
    /// Times the store was synced to disk.
    storage_syncs,
    /// Connections to other members that were opened.
    links_opened,
    /// Connections to other members that ended.
    links_lost,
    /// Messages written to other nodes.
    frames_sent,
    /// Messages read from other nodes.
    frames_received,
    /// Messages read from other nodes that belong to transfers.
    transfer_frames_received,
    /// Messages from other nodes that were damaged, too large or out of place; each closed its connection.
    frames_refused,
    /// Bytes written to other nodes.
    link_bytes_sent,
    /// Bytes read from other nodes.
    link_bytes_received,
    /// Write calls on connections to other nodes.
    link_writes,
    /// Messages to other nodes refused because too many were waiting.
    sends_refused,
    /// Requests to other nodes that got no reply within their deadline.
    replies_missed,
    /// Connections from other nodes that were refused.
    handshakes_refused,
}

impl Telemetry {
    /// All counters in the Prometheus text format.
    pub fn prometheus(&self) -> String {
        Metrics::text_of(|metrics| self.add_metrics(metrics))
    }

    /// Adds all counters.
    #[doc(hidden)]
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        self.read().into_iter().for_each(|(name, help, value)| metrics.counter(name, help).set(value));
    }
}
