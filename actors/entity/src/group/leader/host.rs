//! What the parts of a leader need from their node. Unit tests supply it without a cluster, and with a clock of
//! their own.

use crate::call::api::method::Kind;
use crate::call::routing::caller::NodeCut;
use crate::error::EntityError;
use crate::group::node_state::{Counters, NodeState};
use crate::group::notices::Notices;
use crate::store::placement::HISTORY_FEATURE;
use ringwork_cluster::context::entity_hooks;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::NodeId;
use ringwork_core::module::call_id::CallId;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The node on which a group is led.
pub(super) trait Host {
    fn now(&self) -> Moment;

    /// The wall clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// The latest time that the clocks of the other members have confirmed.
    fn confirmed_ms(&self) -> u64;

    /// Makes an id for a call or a job that is later than `time`.
    fn id_above(&self, time: HybridTime) -> CallId;

    fn name(&self) -> String;

    fn names(&self, nodes: &[NodeId]) -> String;

    /// The entities of this program, by their names.
    fn entities(&self) -> &BTreeMap<&'static str, Kind>;

    /// The error names the members whose release knows no collections and indexes.
    fn upgrade(&self) -> Result<(), String>;

    /// Whether all members know the rows of the history.
    fn has_history(&self) -> bool;

    fn require_workflows(&self) -> Result<(), EntityError>;

    fn require_migrations(&self) -> Result<(), EntityError>;

    /// Why this node takes only reads and deletes, if it does.
    fn lack_of_space(&self) -> Option<String>;

    /// Whether the node was started only to read out its data. It then runs no jobs.
    fn is_salvage(&self) -> bool;

    fn cut(&self) -> &NodeCut;

    /// How long ended runs are kept.
    fn history_keep(&self) -> Duration;

    fn counters(&self) -> &Counters;

    fn notices(&self) -> &Mutex<Notices>;

    /// See [`NodeState::stuck_build`].
    fn stuck_build(&self) -> &Mutex<Option<(String, Moment)>>;

    /// See [`NodeState::migration_step_at`].
    fn migration_step_at(&self) -> &Mutex<Moment>;
}

impl Host for NodeState {
    fn now(&self) -> Moment {
        self.node.clock.moment()
    }

    fn now_ms(&self) -> u64 {
        self.node.clock.wall_ms()
    }

    fn confirmed_ms(&self) -> u64 {
        self.node.horizon().confirmed_ms
    }

    fn id_above(&self, time: HybridTime) -> CallId {
        CallId::of(self.node.stamp_above(time))
    }

    fn name(&self) -> String {
        self.node.name.to_string()
    }

    fn names(&self, nodes: &[NodeId]) -> String {
        self.caller.names(nodes)
    }

    fn entities(&self) -> &BTreeMap<&'static str, Kind> {
        &self.entities
    }

    fn upgrade(&self) -> Result<(), String> {
        self.caller.upgrade()
    }

    fn has_history(&self) -> bool {
        self.caller.support(HISTORY_FEATURE).is_ok()
    }

    fn require_workflows(&self) -> Result<(), EntityError> {
        self.caller.require_workflows()
    }

    fn require_migrations(&self) -> Result<(), EntityError> {
        self.caller.require_migrations()
    }

    fn lack_of_space(&self) -> Option<String> {
        entity_hooks::without_space(&self.node).map(|refusal| refusal.to_string())
    }

    fn is_salvage(&self) -> bool {
        self.node.record().own.is_salvage
    }

    fn cut(&self) -> &NodeCut {
        &self.caller.cut
    }

    fn history_keep(&self) -> Duration {
        self.history_keep
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn notices(&self) -> &Mutex<Notices> {
        &self.notices
    }

    fn stuck_build(&self) -> &Mutex<Option<(String, Moment)>> {
        &self.stuck_build
    }

    fn migration_step_at(&self) -> &Mutex<Moment> {
        &self.migration_step_at
    }
}
