//! Decides whether the cluster can spare this node, which is about to stop. Unlike [`super::safety`], which speaks for
//! any node, it lets a broken release be replaced, and keeps two nodes from going at once.

use crate::context::condition::{self, Condition};
use crate::context::draining::Intent;
use crate::context::node_core::NodeCore;
use crate::context::stability::admitted;
use crate::context::troubles::{self, Effect};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What is known of another admitted member.
enum Other {
    /// It is down, or does not answer.
    Absent,
    /// Its release cannot be asked, and gossip says that it is up.
    Up,
    Answered(Box<Condition>),
}

/// What matters of this node.
#[derive(Clone, Copy, Default)]
struct Own {
    is_deleted: bool,
    /// Its program is wrong, or its disk is full. It still votes, and serves all else.
    is_failing: bool,
    /// At any time since its start.
    has_caught_up: bool,
}

/// Why this node should not stop yet. If there is no reason, other nodes have to wait for the next seconds.
/// `is_deleted` says that it will stop in any case, like a pod that waits in its hook.
pub async fn obstacle(node: &NodeCore, is_deleted: bool) -> Option<String> {
    let draining = &node.modules.draining;
    let view = node.ring.load_full();
    let members = Vec::from_iter(admitted(view.state()));

    let troubles = troubles::of(node);
    if troubles.iter().any(|it| it.effect == Effect::NotServing) || !members.contains(&node.id) {
        return None;
    }
    let own = Own {
        is_deleted,
        is_failing: troubles::is_program_wrong(node)
            || troubles.iter().any(|it| it.effect == Effect::Failing),
        has_caught_up: troubles::has_caught_up(node),
    };

    // It claims its turn before it asks. So of two nodes that ask together, at least one sees the other's claim.
    draining.note_intent(Some(Intent::Goes), node.clock.moment());
    let mut conditions = condition::survey(node).await;

    let others = Vec::from_iter(members.into_iter().filter(|member| *member != node.id).map(|member| {
        let is_up = view.availability(member) == Availability::Up;
        let other = match conditions.remove(&member) {
            Some(condition) => Other::Answered(condition.into()),
            None if is_up && condition::is_of_earlier_release(node, member) => Other::Up,
            None => Other::Absent,
        };
        (member, view.name(member), other)
    }));

    let obstacle = judge(&others, own);
    let intent = if obstacle.is_some() { is_deleted.then_some(Intent::Waits) } else { Some(Intent::Goes) };
    draining.note_intent(intent, node.clock.moment());
    obstacle
}

/// Two other members that would lose each other, because only this node can carry their tunnel. Pods that were replaced
/// in a row need one for as long as their old addresses are cached.
fn needs_as_relay(others: &[(NodeId, Arc<str>, Other)]) -> Option<String> {
    let mut tunnels = BTreeSet::new();
    for (member, _, other) in others {
        if let Other::Answered(condition) = other {
            tunnels.extend(condition.tunnelled.iter().flat_map(|end| [(*member, *end), (*end, *member)]));
        }
    }

    let reaches = |relay: NodeId, end: NodeId| relay != end && !tunnels.contains(&(relay, end));
    let name_of = |end: NodeId| others.iter().find(|(member, ..)| *member == end).map(|(_, name, _)| name);
    tunnels.iter().find_map(|&(one, other)| {
        let (one_name, other_name) = (name_of(one)?, name_of(other)?);
        let has_relay = others.iter().any(|(relay, ..)| reaches(*relay, one) && reaches(*relay, other));
        (!has_relay && !planted(Mutant::SpareOnlyRelay))
            .then(|| format!("{one_name} and {other_name} reach each other only through this node"))
    })
}

fn judge(others: &[(NodeId, Arc<str>, Other)], own: Own) -> Option<String> {
    let running = Vec::from_iter(others.iter().map(|(.., it)| it).filter(|it| !matches!(it, Other::Absent)));

    // Its release may be what cuts it off, such as by another secret. The last survivor of a cluster has to wait.
    let has_never_joined = running.is_empty() && !own.has_caught_up;
    // Such as when a release is uninstalled. The nodes must not wait for each other then.
    let is_shut_down = own.is_deleted
        && !running.is_empty()
        && running.iter().all(|other| matches!(other, Other::Answered(it) if it.stop_intent.is_some()));
    if has_never_joined || is_shut_down {
        return None;
    }

    let obstacle_of = |(_, name, other): &(NodeId, Arc<str>, Other)| match other {
        Other::Absent => Some(format!("{name} is down, or does not answer")),
        Other::Up => None,
        Other::Answered(condition) if condition.stop_intent == Some(Intent::Goes) => {
            Some(format!("{name} is about to stop"))
        }
        Other::Answered(condition) => {
            // Nodes that all need a correction must not wait for each other's.
            let fails_too = !condition.lacks_nothing_needed
                || condition.troubles.iter().flatten().any(|it| it.effect == Effect::Failing);
            let counts = |effect: Effect| match own.is_failing && fails_too {
                true => effect == Effect::NotServing,
                false => effect.delays_return(),
            };

            let of_release = condition.obstacles.first().filter(|_| condition.troubles.is_none());
            let trouble = condition.troubles.iter().flatten().find(|it| counts(it.effect));
            trouble.map(|it| &it.text).or(of_release).map(|why| format!("at {name}, {why}"))
        }
    };
    others.iter().find_map(obstacle_of).or_else(|| needs_as_relay(others))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::troubles::{Part, Trouble};

    const THIS_NODE: u8 = 9;
    const SOUND: Own = Own { is_deleted: false, is_failing: false, has_caught_up: true };

    fn answered(stop_intent: Option<Intent>, effect: Option<Effect>) -> Other {
        let trouble = effect.map(|effect| Trouble { part: Part::Node, effect, text: "a trouble".to_owned() });
        let troubles = Some(Vec::from_iter(trouble));
        Other::Answered(
            Condition { stop_intent, troubles, lacks_nothing_needed: true, ..Condition::default() }.into(),
        )
    }

    fn named(others: Vec<Other>) -> Vec<(NodeId, Arc<str>, Other)> {
        (0..)
            .zip(others)
            .map(|(number, it)| (NodeId([number; 16]), format!("n{number}").into(), it))
            .collect()
    }

    #[test]
    fn a_node_waits_for_all_others_unless_they_all_stop() {
        let well = || answered(None, None);
        let waits = || answered(Some(Intent::Waits), None);
        let goes = || answered(Some(Intent::Goes), None);
        let tunnels_to = |end| {
            Other::Answered(Condition { tunnelled: vec![NodeId([end; 16])], ..Condition::default() }.into())
        };

        for (others, expected) in [
            (vec![], None),
            (vec![well(), Other::Up], None),
            (vec![well(), waits()], None),
            (vec![well(), answered(None, Some(Effect::WithoutSpare))], None),
            (vec![well(), goes()], Some("n1 is about to stop")),
            (vec![well(), answered(None, Some(Effect::CatchingUp))], Some("at n1, a trouble")),
            (vec![Other::Absent, well()], Some("n0 is down, or does not answer")),
            (vec![Other::Absent, Other::Absent], Some("n0 is down, or does not answer")),
            (vec![well(), tunnels_to(0)], Some("n0 and n1 reach each other only through this node")),
            (vec![well(), tunnels_to(0), well()], None),
            (vec![well(), tunnels_to(THIS_NODE)], None),
            (vec![goes(), waits()], None),
            (vec![Other::Absent, waits()], None),
        ] {
            assert_eq!(judge(&named(others), Own { is_deleted: true, ..SOUND }).as_deref(), expected);
        }
        assert!(judge(&named(vec![Other::Absent, waits()]), SOUND).is_some());
    }

    #[test]
    fn a_broken_release_can_be_replaced_but_costs_no_majority() {
        let failing = Own { is_failing: true, ..SOUND };
        let with = |effect| answered(None, Some(effect));
        let lacks_module = || {
            let Other::Answered(condition) = with(Effect::CatchingUp) else { unreachable!() };
            Other::Answered(Condition { lacks_nothing_needed: false, ..*condition }.into())
        };

        for (own, others, is_spared) in [
            (failing, vec![with(Effect::Failing), lacks_module()], true),
            (SOUND, vec![with(Effect::Failing)], false),
            (SOUND, vec![lacks_module()], false),
            (failing, vec![with(Effect::CatchingUp)], false),
            (failing, vec![answered(None, None), Other::Absent], false),
            (failing, vec![answered(Some(Intent::Goes), Some(Effect::Failing))], false),
            (Own::default(), vec![Other::Absent, Other::Absent], true),
            (Own::default(), vec![Other::Absent, answered(None, None)], false),
        ] {
            let obstacle = judge(&named(others), own);
            assert_eq!(obstacle.is_none(), is_spared, "{obstacle:?}");
        }
    }
}
