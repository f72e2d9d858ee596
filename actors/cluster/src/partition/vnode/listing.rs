//! Tasks of a vnode for listings: it takes a snapshot in its turn, and a page is read from that on the pool. This
//! module decides that only a replica with complete data answers. Core decides the content of a page.

use super::{RunningVnode, panic_text, take};
use crate::context::losses;
use crate::partition::messages::{PageAsk, ReplyTo, VnodeAnswer};
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::keyspace::Sequence;
use ringwork_core::module::page::read_page;
use ringwork_core::module::question::Question;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::time::Moment;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

impl<V: Vnode> RunningVnode<V> {
    pub(super) fn show_page(&self, ask: PageAsk<V>, reply: ReplyTo<V>, deadline: Moment) {
        let service = self.service.clone();
        let partition = self.partition;
        let node = service.node.clone();
        // Data in sealed generations was acknowledged as well, and will soon be merged into the live one.
        let is_whole = node.generations.sealed(partition).is_empty();
        if !is_whole && !planted(Mutant::ListIncomplete) {
            return reply.answer(VnodeAnswer::Refused(Refusal::Incomplete));
        }
        // The listing may have begun before the loss was known.
        if let Some(refusal) = losses::refusal(&node, V::SERVICE, &|_| true) {
            return reply.answer(VnodeAnswer::Refused(refusal));
        }
        if !reply.is_compared && ask.question.waits_for_repair() && service.is_catching_up(partition) {
            return reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(Reason::CatchingUp.to_string())));
        }

        let Some(state) = &self.state else { return };
        state.host.committed(Sequence(self.committed.load(Ordering::Acquire)));
        let snapshot = state.host.snapshot();
        let size = node.ring.load().size();

        self.after_what_is_seen(move |result| {
            if let Err(error) = result {
                return reply.answer(VnodeAnswer::Failed(error.to_string()));
            }

            let holder = Arc::new(Mutex::new(Some(reply)));
            let inner = holder.clone();
            let spawner = node.spawner.clone();
            let queued = spawner.on_pool(move || {
                let Some(reply) = take(&inner) else { return };
                if node.clock.moment() > deadline {
                    node.telemetry.requests_expired.increment();
                    return reply.answer(VnodeAnswer::Refused(Refusal::Expired));
                }

                let PageAsk { question, bounds } = ask;
                let is_summed = reply.is_summed;
                let read = || {
                    let page = read_page::<V>(&snapshot, &question, &bounds, partition, size);
                    page.map(|page| if is_summed { page.summed() } else { page })
                };
                reply.answer(match catch_unwind(AssertUnwindSafe(read)) {
                    Ok(Ok(page)) => VnodeAnswer::Page(page),
                    Ok(Err(error)) => VnodeAnswer::Refused(Refusal::Unavailable(error.to_string())),
                    Err(payload) => {
                        node.telemetry.vnode_panics.increment();
                        let text = panic_text(&*payload);
                        tracing::error!(service = V::SERVICE, panic = text, "a listing panicked on the pool");
                        VnodeAnswer::Refused(Refusal::Unavailable(text))
                    }
                });
            });

            if queued.is_err()
                && let Some(reply) = take(&holder)
            {
                reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
            }
        });
    }
}
