//! The times and counts of a detector, and the configuration of foca that follows from them. This module decides which
//! features of foca are used. It does not know the members.

use crate::gossip::datagram;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// Times and counts of a detector. `docs/internals/protocols-network.md` describes the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DetectorConfig {
    /// The interval between probes. Each probe is for one member in turn.
    pub probe_interval_ms: u64,
    /// The time limit for a direct answer, before other nodes are asked to probe. It must be well below the interval.
    pub probe_timeout_ms: u64,
    /// The number of nodes that are asked.
    pub indirect_probes: usize,
    /// The time from suspect to down. It must be long enough for the suspicion and the objection to cross the cluster.
    pub suspicion_ms: u64,
    /// The interval between rounds of gossip about changes, as long as there are any.
    pub news_interval_ms: u64,
    /// The interval between rounds of announcements to members that are down or unknown, so that a network split heals.
    pub announce_interval_ms: u64,
    /// The number of announcements in a round.
    pub announces_max: usize,
    /// The maximum by which one tick advances the detector's time. It should be twice the interval between ticks: with
    /// less, the detector's time would fall behind on a busy machine. It must be below `probe_interval_ms` minus
    /// `probe_timeout_ms`: if the process is suspended just after an indirect probe, the first tick afterwards must not
    /// end that probe before the answer is read.
    pub clock_step_ms_max: u64,
}

impl Default for DetectorConfig {
    fn default() -> Self {
        Self {
            probe_interval_ms: 500,
            probe_timeout_ms: 200,
            indirect_probes: 3,
            suspicion_ms: 2000,
            news_interval_ms: 200,
            announce_interval_ms: 1000,
            announces_max: 3,
            clock_step_ms_max: 200,
        }
    }
}

/// foca's configuration for a cluster of this size.
pub(super) fn of_foca(config: &DetectorConfig, nodes: usize) -> foca::Config {
    let count = |number: usize| NonZeroUsize::new(number).unwrap_or(NonZeroUsize::MIN);
    let milliseconds = |number: u64| Duration::from_millis(number.max(1));
    // How often each node passes on a change. With t transmissions about n·e^-t of n nodes miss it, and each of these
    // finds out only by its own probes, n intervals later. With t = 8 for a hundred nodes, of which ten failed at once,
    // that happened every second time.
    let transmissions = (8 * (nodes as u64 + 2).ilog2() / 3).clamp(12, 60) as u8;
    foca::Config {
        probe_period: milliseconds(config.probe_interval_ms.max(2)),
        probe_rtt: milliseconds(config.probe_timeout_ms.min(config.probe_interval_ms.saturating_sub(1))),
        num_indirect_probes: count(config.indirect_probes),
        max_transmissions: NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: milliseconds(config.suspicion_ms),
        // A generation that was down stays down. Its node returns with a higher one.
        remove_down_after: None,
        max_packet_size: count(datagram::FOCA_PACKET_BYTES_MAX),
        notify_down_members: true,
        // Announcements are sent by the detector, because foca sends them only while it knows a node that is up.
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: Some(foca::PeriodicParams {
            frequency: milliseconds(config.news_interval_ms),
            num_members: count(config.indirect_probes),
        }),
    }
}
