//! Replaces the program of a simulated cluster node by node.

use super::Rehearsal;
use super::{Client, run_with_faults};
use crate::service::registration::HostEntities;
use crate::service::routes::Registered;
use ringwork_runtime::node::NodeBuilder;
use ringwork_sim::internal::replace_nodes;
use ringwork_sim::world::World;
use std::cell::Cell;
use std::rc::Rc;

pub(super) struct Rollout {
    pub(super) host: Box<dyn Fn(NodeBuilder) -> NodeBuilder>,
    /// From now on, each node that starts has the new program, also after a fault.
    pub(super) has_begun: Cell<bool>,
    has_ended: Cell<bool>,
    /// What the cluster begins with.
    pub(super) rehearsal: Option<Rehearsal>,
}

impl Rollout {
    pub(super) fn of<New: Registered>(
        new: fn(NodeBuilder) -> NodeBuilder,
        rehearsal: Option<Rehearsal>,
    ) -> Rc<Self> {
        let host = Box::new(move |node: NodeBuilder| new(node.entity::<New>()));
        Rc::new(Self { host, has_begun: Cell::new(false), has_ended: Cell::new(false), rehearsal })
    }

    pub(super) async fn run(self: Rc<Self>, world: Rc<World>) {
        replace_nodes(&world, || self.has_begun.set(true)).await;
        self.has_ended.set(true);
    }
}

impl<E> Client<E> {
    /// Whether [`simulate_upgrade`] has replaced all nodes, so that a step may use what only the new program has.
    pub fn is_upgraded(&self) -> bool {
        self.run.rollout.as_ref().is_some_and(|rollout| rollout.has_ended.get())
    }
}

/// As [`simulate_with`](super::simulate_with), with a deploy in the middle of the faults. The nodes begin with `Old`
/// and what `old` adds. One after the other they restart with `New` and what `new` adds.
///
/// The steps go on as clients of the old program, and `check` is one of the new. It runs when all indexes are built.
/// To begin with the keys of a real backup, see [`Rehearsal`].
pub fn simulate_upgrade<Old: Registered, New: Registered>(
    old: fn(NodeBuilder) -> NodeBuilder,
    new: fn(NodeBuilder) -> NodeBuilder,
    seeds: impl IntoIterator<Item = u64>,
    step: impl AsyncFn(Client<Old>) + Copy + Sync + 'static,
    check: impl AsyncFn(Client<New>) + Copy + Sync + 'static,
) {
    assert_eq!(Old::NAME, New::NAME, "the new entity needs the name of the old one, or `formerly`");
    ringwork_sim::workload::run_seeds(seeds, &|seed, is_readable| {
        run_with_faults(old, Some(Rollout::of::<New>(new, None)), seed, is_readable, step, check)
    });
}
