//! What a module gets from its node during a turn: time, stamps and dots. It also admits, marks and measures the
//! commands of the module's author.

use crate::context::node_core::NodeCore;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::Dot;
use ringwork_core::internal::Horizon;
use ringwork_core::internal::quarantine::{MethodCall, NamedCall};
use ringwork_core::module::vnode::Host;
use ringwork_platform::activity::{Kind, Measurement, Outcome, Subject};
use ringwork_platform::marks::{Mark, Patience};
use ringwork_platform::time::Moment;
use ringwork_store::incarnation::Incarnation;
use smallvec::SmallVec;

pub(super) struct TurnHost<'a> {
    node: &'a NodeCore,
    incarnation: &'a mut Incarnation,
    service: &'static str,
    /// Whether the incarnation has changed, and has to be stored.
    pub(super) minted: bool,
    command: Option<Box<RunningCommand>>,
}

/// A command of a module of items.
struct RunningCommand {
    mark: Mark,
    name: SmallVec<[u8; 32]>,
    key: SmallVec<[u8; 64]>,
    begun: Moment,
}

impl<'a> TurnHost<'a> {
    #[inline]
    pub(super) fn new(node: &'a NodeCore, incarnation: &'a mut Incarnation, service: &'static str) -> Self {
        Self { node, incarnation, service, minted: false, command: None }
    }

    /// Counts the command of this turn, if it had one. Returns one that is about all keys, and so goes on in the pool.
    #[inline]
    pub(super) fn end(self, is_ok: bool) -> Option<Box<NamedCall>> {
        let RunningCommand { mark, name, key, begun } = *self.command?;
        count_command(self.node, (self.service, &String::from_utf8_lossy(&name), &key), begun, is_ok);
        key.is_empty().then(|| mark.into_call().map(Box::new))?
    }
}

/// Adds a command that ends now to the metrics by method.
pub(super) fn count_command(
    node: &NodeCore,
    (module, name, key): (&str, &str, &[u8]),
    begun: Moment,
    is_ok: bool,
) {
    let subject = Subject { kind: Kind::Method, module, name, key };
    let outcome = if is_ok { Outcome::Ok } else { Outcome::Failed };
    node.modules.activity.record(
        subject,
        Measurement::begin(begun, begun, None),
        outcome,
        node.clock.moment(),
    );
}

impl Host for TurnHost<'_> {
    fn begin_command(&mut self, key: &[u8], name: &str, arguments: &[u8]) -> Result<(), String> {
        let call = MethodCall::new(self.service, key, name, MethodCall::digest(arguments));
        self.node.admit(call).map_err(|barred| barred.why)?;

        self.command = Some(Box::new(RunningCommand {
            mark: Mark::set(call, Patience::Replicated),
            name: SmallVec::from_slice(name.as_bytes()),
            key: SmallVec::from_slice(key),
            begun: self.node.clock.moment(),
        }));
        Ok(())
    }

    fn stamp_above(&mut self, above: HybridTime) -> Stamp {
        self.node.stamp_above(above)
    }

    fn horizon(&self) -> Option<Horizon> {
        Some(self.node.horizon())
    }

    fn retention_of_cluster(&self, setting: &str) -> u64 {
        self.node.record().current().retention.get(setting).copied().unwrap_or(u64::MAX)
    }

    fn is_linked(&self) -> bool {
        let directory = self.node.link_directory();
        !directory.links.is_empty() || !directory.sources.is_empty()
    }

    fn earlier_run_ms(&self) -> u64 {
        self.node.modules.times.earlier_run_ms()
    }

    fn dot(&mut self) -> Dot {
        self.minted = true;
        self.incarnation.renew_if_alone(&self.node.old_data, &self.node.randomness);
        self.incarnation.counter += 1;
        Dot { actor: self.incarnation.actor, counter: self.incarnation.counter }
    }

    fn renew_actor(&mut self) -> bool {
        let was = self.incarnation.actor;
        if self.incarnation.renew(&self.node.randomness).is_err() {
            return false;
        }
        tracing::warn!(
            ?was,
            is = ?self.incarnation.actor,
            "other nodes have seen later writes of a vnode than its store has: the store is an old copy. The vnode \
             takes a new replica id"
        );
        self.minted = true;
        true
    }
}
