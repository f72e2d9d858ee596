//! A read for which one replica on this node is enough. If that answers at once, nothing has to be gathered. Otherwise
//! the usual read takes over, and gets the answer as that of its first replica.

use super::Service;
use crate::partition::messages::{ReplyTo, Sink, VnodeAnswer};
use crate::partition::remote::Ask;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::routing::preflist::{Preflist, PreflistEntry, Role};
use ringwork_core::routing::quorum::Rules;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::sync::{Arc, Mutex, MutexGuard};

pub(super) struct LocalRead<V: Vnode> {
    pub(super) entry: PreflistEntry,
    state: Mutex<State<V>>,
}

/// Whichever comes first waits here for the other.
struct State<V: Vnode> {
    answer: Option<VnodeAnswer<V>>,
    receiver: Option<ReplyTo<V>>,
}

impl<V: Vnode> LocalRead<V> {
    /// Asks the first primary on this node, if its answer can be enough.
    pub(super) fn begin(
        service: &Service<V>,
        rules: &Rules,
        preflist: &Preflist,
        command: &V::Command,
        deadline: Moment,
    ) -> Option<Arc<Self>> {
        if rules.r > 1 || rules.pr > 1 || rules.node_confirms > Some(1) {
            return None;
        }
        let entry =
            preflist.iter().find(|entry| entry.role == Role::Primary && entry.node == service.0.node.id)?;

        let read =
            Arc::new(Self { entry: *entry, state: Mutex::new(State { answer: None, receiver: None }) });
        service.0.ask(
            entry,
            entry.into(),
            &Ask::Read(command),
            ReplyTo::new(read.clone(), 0),
            deadline,
            false,
        );
        Some(read)
    }

    fn state(&self) -> MutexGuard<'_, State<V>> {
        locked(&self.state)
    }

    /// The reply, if it is there and the replica is complete.
    pub(super) fn take_complete(&self) -> Option<(PreflistEntry, V::Reply)> {
        let is_complete =
            |answer: &mut VnodeAnswer<V>| matches!(answer, VnodeAnswer::Reply { complete: true, .. });
        match self.state().answer.take_if(is_complete)? {
            VnodeAnswer::Reply { reply, .. } => Some((self.entry, reply)),
            _ => None,
        }
    }

    /// Passes the answer on, now or when it comes.
    pub(super) fn forward(&self, receiver: ReplyTo<V>) {
        let mut state = self.state();
        let Some(answer) = state.answer.take() else {
            state.receiver = Some(receiver);
            return;
        };
        drop(state);
        receiver.answer(answer);
    }
}

impl<V: Vnode> Sink<V> for LocalRead<V> {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let mut state = self.state();
        let Some(receiver) = state.receiver.take() else {
            state.answer = Some(answer);
            return;
        };
        drop(state);
        receiver.answer(answer);
    }
}
