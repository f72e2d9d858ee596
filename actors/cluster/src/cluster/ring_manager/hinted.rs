//! Members tell each other which hinted partitions they have. A node is complete only when it knows that of all.

use super::RingManager;
use actix::Context;
use ringwork_core::cluster::membership::{Section, StatePart};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_net::{Responder, families};

impl RingManager {
    pub(super) fn answer_hint_questions(&mut self) {
        for (node, (generation, respond)) in std::mem::take(&mut self.hint_questions) {
            self.report_hinted(node, generation, respond);
        }
    }

    /// Tells a member which hinted partitions this node has, once no further ones can arise for it.
    fn report_hinted(&mut self, node: NodeId, generation: u64, respond: Responder) {
        // Requests must also see the member as up, because only then this node is no longer a fallback for it.
        let published = self.node.ring.load().availability(node) == Availability::Up;
        let seen = self.availability.get(&node).is_some_and(|(known, _)| *known >= generation);
        let asked = self.asks_for_all_its_services(node, generation);
        let settled = published && !self.is_unsettled() && self.report.strays == self.node.strays.marked();
        let is_final = settled && asked && seen && self.is_up(node);
        if !asked || !self.is_up(node) {
            self.delayed_reports.remove(&node);
        }

        let part = (is_final && !self.waits_for_late_copies(node, generation)).then(|| {
            let state = self.node.ring.load().state().clone();
            if self.is_large() {
                // The member asks all others, too, and would get every report from each of them.
                return state.part_with_report_of(self.node.id);
            }
            state.part(Section::all().filter(|section| matches!(section, Section::Reports(_))))
        });
        let _ = respond.reply(families::VERSION, |out| codec::encode_into(&part, out));
    }

    /// Whether a member still lacks late copies from before it asked. Later ones do not count, or a node under load
    /// might never become complete.
    fn waits_for_late_copies(&mut self, node: NodeId, generation: u64) -> bool {
        let since = match self.delayed_reports.remove(&node) {
            Some((asked_in, since)) if asked_in == generation => since,
            _ => self.node.clock.moment(),
        };

        let waits = self.services.iter().any(|service| service.has_late_copies(node, since));
        if waits {
            self.delayed_reports.insert(node, (generation, since));
        }
        waits && !planted(Mutant::IgnoreLateCopies)
    }

    pub(super) fn merge_hinted(
        &mut self,
        node: NodeId,
        round: u64,
        part: Option<StatePart>,
        ctx: &mut Context<Self>,
    ) {
        self.asking_hinted.remove(&node);
        if let Some(part) = part {
            match self.state.merge_part(&part) {
                Ok(_) => self.completeness.answered(node, round),
                Err(error) => {
                    tracing::warn!(%error, "a member sent invalid hinted partitions; asking it again")
                }
            }
            self.settle_soon(ctx);
        }
    }
}
