//! Forwards suspicions. A suspect must learn of one in time to object, and the objection must reach the members that
//! hold the suspicion. foca spreads both in rounds; these messages are sent at once.

use super::{Availability, DetectorEffect, FailureDetector};
use crate::gossip::datagram::{self, Identity};
use crate::ids::NodeId;
use foca::{Header, Member, Message, State, Timer};

impl FailureDetector {
    /// A member that does not reach another one suspects it, and has only a short time for the objection if requests
    /// wait. So this node tells the suspect at once, and passes the objection on to the member that it heard of it
    /// from.
    pub(super) fn pass_on(&mut self, from: NodeId, effects: &mut Vec<DetectorEffect>) {
        let mut further = Vec::new();
        for effect in effects.iter() {
            let DetectorEffect::Changed { node, availability, .. } = effect else { continue };
            match availability {
                Availability::Suspect if *node != from => {
                    self.suspected_by.insert(*node, from);
                    further.extend(self.accusation(*node));
                }
                Availability::Suspect => {}
                Availability::Up => {
                    let reporter = self.suspected_by.remove(node).filter(|reporter| *reporter != *node);
                    further.extend(reporter.and_then(|reporter| self.objection(*node, reporter)));
                }
                Availability::Down => drop(self.suspected_by.remove(node)),
            }
        }
        effects.extend(further);
    }

    /// A message that tells `to` that `node` is up.
    fn objection(&self, node: NodeId, to: NodeId) -> Option<DetectorEffect> {
        let found = self.foca.iter_members().find(|member| member.id().node == node)?.clone();
        let generation = self.members.get(&to)?.generation;
        let dst = Identity { node: to, generation };
        Some(self.news(dst, found))
    }

    /// foca's entry for `node` if it is suspect.
    pub(super) fn suspicion(&self, node: NodeId) -> Option<Member<Identity>> {
        let held = |member: &&Member<Identity>| member.id().node == node && member.state() == State::Suspect;
        self.foca.iter_members().find(held).cloned()
    }

    /// A message that tells a node that it is suspect. If the node is alive, it objects at once.
    pub(super) fn accusation(&self, node: NodeId) -> Option<DetectorEffect> {
        let suspect = self.suspicion(node)?;
        Some(self.news(*suspect.id(), suspect))
    }

    /// A message with one entry.
    fn news(&self, dst: Identity, member: Member<Identity>) -> DetectorEffect {
        let header = Header {
            src: *self.foca.identity(),
            src_incarnation: 0, // ignored, because a lower incarnation changes nothing
            dst,
            message: Message::Gossip,
        };
        DetectorEffect::Send { to: dst.node, datagram: datagram::gossip(&header, &[member]) }
    }

    /// foca drops the timers of a former life, which would make suspicions last forever. So each suspicion is started
    /// again.
    pub(super) fn suspect_anew(&mut self, effects: &mut Vec<DetectorEffect>) {
        let suspects: Vec<Member<Identity>> =
            self.foca.iter_members().filter(|member| member.state() == State::Suspect).cloned().collect();
        for suspect in suspects {
            effects.extend(self.accusation(suspect.id().node));
            let member_id = *suspect.id();
            let incarnation = suspect.incarnation();
            let timer = Timer::ChangeSuspectToDown { member_id, incarnation, token: self.epoch };
            self.set_timer(timer, self.config.suspicion_ms);
        }
    }
}
