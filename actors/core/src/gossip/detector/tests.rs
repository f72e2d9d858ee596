//! Tests with a few detectors that exchange messages tick by tick, and which conclusions they must not draw.

use super::*;
use crate::gossip::datagram::tests::{datagrams, node};
use crate::gossip::datagram::{GENERATION_MAX, first_generation};
use crate::ids::Boot;
use Availability::{Down, Suspect, Up};
use proptest::prelude::*;
use std::collections::VecDeque;

const TICK_MS: u64 = 50;

/// Detectors 0, 1, … with corresponding node ids, and all their effects.
struct Cluster {
    detectors: Vec<FailureDetector>,
    /// Nodes without any connection.
    cut_off: Vec<usize>,
    /// Nodes whose process is suspended: without connections and ticks.
    stopped: Vec<usize>,
    /// Pairs of nodes that do not reach each other.
    broken: Vec<(usize, usize)>,
    now_ms: u64,
    /// All effects in order, each with the number of its node.
    effects: Vec<(usize, DetectorEffect)>,
}

fn detector(number: usize, generation: u64) -> FailureDetector {
    FailureDetector::new(node(number as u8), generation, number as u64, 0, DetectorConfig::default())
}

fn ids(count: usize) -> Vec<NodeId> {
    (0..count).map(|number| node(number as u8)).collect()
}

impl Cluster {
    fn new(count: usize) -> Self {
        let detectors = (0..count).map(|number| detector(number, 1)).collect();
        let mut cluster = Self {
            detectors,
            cut_off: Vec::new(),
            stopped: Vec::new(),
            broken: Vec::new(),
            now_ms: 0,
            effects: Vec::new(),
        };
        for number in 0..count {
            let first = cluster.detectors[number].set_members(&ids(count));
            cluster.carry_out(number, first);
        }
        cluster.run(2000);
        cluster.effects.clear();
        cluster
    }

    fn carry_out(&mut self, number: usize, effects: Vec<DetectorEffect>) {
        let mut waiting = VecDeque::from([(number, effects)]);
        let mut answers = 0;
        while let Some((from, effects)) = waiting.pop_front() {
            answers += 1;
            assert!(answers < 10_000, "they answer each other without end");
            for effect in effects {
                self.effects.push((from, effect.clone()));
                let DetectorEffect::Send { to, datagram } = effect else { continue };
                let to = usize::from(to.0[0]);
                if !self.silent(from)
                    && !self.silent(to)
                    && !self.broken.contains(&(from.min(to), from.max(to)))
                    && let Ok(answer) = self.detectors[to].datagram(node(from as u8), &datagram)
                {
                    waiting.push_back((to, answer));
                }
            }
        }
    }

    fn silent(&self, number: usize) -> bool {
        self.cut_off.contains(&number) || self.stopped.contains(&number)
    }

    fn run(&mut self, milliseconds: u64) {
        let until_ms = self.now_ms + milliseconds;
        while self.now_ms < until_ms {
            self.now_ms += TICK_MS;
            for number in
                (0..self.detectors.len()).filter(|number| !self.stopped.contains(number)).collect::<Vec<_>>()
            {
                let effects = self.detectors[number].tick(self.now_ms);
                self.carry_out(number, effects);
            }
        }
        for detector in &self.detectors {
            assert_eq!(detector.irregularities(), 0);
            assert_eq!(said(detector), held(detector));
        }
    }

    /// Runs while requests at `observer` wait for `of`.
    fn run_awaiting(&mut self, observer: usize, of: &[usize], milliseconds: u64) {
        for _ in 0..milliseconds / 100 {
            for of in of {
                let effects = self.detectors[observer].awaited(node(*of as u8));
                self.carry_out(observer, effects);
            }
            self.run(100);
        }
    }

    fn views(&self, of: usize) -> Vec<Availability> {
        self.detectors.iter().map(|detector| detector.availability(node(of as u8))).collect()
    }

    /// The states of `of` that `observer` reported, in order.
    fn changes(&self, observer: usize, of: usize) -> Vec<Availability> {
        let changes = self.effects.iter().filter_map(|(number, effect)| match effect {
            DetectorEffect::Changed { node: subject, availability, .. }
                if *number == observer && *subject == node(of as u8) =>
            {
                Some(*availability)
            }
            _ => None,
        });
        changes.collect()
    }
}

/// What a detector has reported of the nodes that it has heard of, to be compared with foca's entries.
fn said(detector: &FailureDetector) -> BTreeMap<NodeId, (u64, Availability)> {
    let heard = detector.members().filter(|(_, generation, _)| *generation > 0);
    heard.map(|(node, generation, availability)| (node, (generation, availability))).collect()
}

fn held(detector: &FailureDetector) -> BTreeMap<NodeId, (u64, Availability)> {
    let held = detector.foca.iter_membership_state().map(|member| {
        let availability = match member.state() {
            State::Alive => Up,
            State::Suspect => Suspect,
            State::Down => Down,
        };
        (member.id().node, (member.id().generation, availability))
    });
    held.filter(|(_, (generation, _))| *generation > 0).collect()
}

#[test]
fn nobody_is_up_before_being_heard_of() {
    let mut alone = detector(0, 1);
    alone.set_members(&ids(3));
    assert_eq!(alone.availability(node(0)), Up);
    assert_eq!(alone.availability(node(1)), Down);
    let cluster = Cluster::new(3);
    for of in 0..3 {
        assert_eq!(cluster.views(of), [Up; 3]);
    }
}

#[test]
fn a_silent_node_becomes_suspect_and_then_down_for_all() {
    let mut cluster = Cluster::new(4);
    cluster.cut_off = vec![3];
    cluster.run(6000);
    for observer in 0..3 {
        assert_eq!(cluster.changes(observer, 3), [Suspect, Down], "observer {observer}");
    }
    assert_eq!(cluster.views(3), [Down, Down, Down, Up]);
    assert_eq!(cluster.views(0)[1..3], [Up, Up]);
}

#[test]
fn a_lost_connection_makes_suspect_at_once_and_down_after_the_suspicion() {
    let mut cluster = Cluster::new(3);
    cluster.cut_off = vec![2];
    let effects = cluster.detectors[0].connection_lost(node(2));
    assert_eq!(effects[0], DetectorEffect::Changed { node: node(2), generation: 1, availability: Suspect });
    cluster.carry_out(0, effects);
    assert_eq!(cluster.views(2)[..2], [Suspect, Suspect], "the other was told");
    cluster.run(1900);
    assert_eq!(cluster.views(2)[..2], [Suspect, Suspect]);
    cluster.run(400);
    assert_eq!(cluster.views(2)[..2], [Down, Down]);
    assert_eq!(cluster.detectors[0].connection_lost(node(2)), [], "it is down already");
}

#[test]
fn silent_nodes_that_requests_wait_for_are_down_within_a_second() {
    let mut cluster = Cluster::new(5);
    cluster.broken = (0..3).flat_map(|one| [(one, 3), (one, 4)]).collect();
    cluster.run_awaiting(0, &[3, 4], 700);
    for of in [3, 4] {
        assert_eq!(cluster.views(of)[..3], [Down; 3], "{of}: the others were told");
    }
    cluster.run_awaiting(4, &[0], 900);
    for of in 0..3 {
        assert_eq!(cluster.views(of)[3..], [Down, Down], "{of}: it was asked for a sign as well");
    }
}

#[test]
fn a_node_that_answers_others_is_not_down_however_long_requests_wait_for_it() {
    for count in [3, 5, 20] {
        let mut cluster = Cluster::new(count);
        cluster.broken = vec![(0, 1)];
        cluster.run_awaiting(0, &[1], 10_000);
        assert!(!cluster.changes(0, 1).contains(&Down), "{count} nodes");
        assert_eq!(cluster.detectors[0].heard_by_others().collect::<Vec<_>>(), [node(1)]);
        cluster.broken.clear();
        cluster.run_awaiting(0, &[1], 2000);
        assert_eq!(cluster.views(1), vec![Up; count]);
        assert_eq!(cluster.detectors[0].heard_by_others().count(), 0);
        cluster.stopped = vec![1];
        cluster.run_awaiting(0, &[1], 700);
        assert_eq!(cluster.views(1)[0], Down, "{count} nodes: it was heard again, so this silence counts");
    }
}

#[test]
fn who_stood_still_blames_nobody_for_the_requests_that_wait() {
    // The pause begins while the node was asked, while it is late, and while it is suspected and its objection is on
    // the way.
    for before_ms in (0..=500).step_by(50) {
        let mut cluster = Cluster::new(3);
        cluster.broken = vec![(0, 1), (0, 2)];
        cluster.run_awaiting(0, &[1], before_ms / 100 * 100);
        cluster.run(before_ms % 100);
        cluster.broken.clear();
        let effects = cluster.detectors[0].tick(cluster.now_ms + 5000);
        cluster.now_ms += 5000;
        cluster.carry_out(0, effects);
        cluster.run_awaiting(0, &[1], 1000);
        assert!(!cluster.changes(0, 1).contains(&Down), "{before_ms} ms");
        assert_eq!(cluster.views(1), [Up; 3]);
    }
}

#[test]
fn a_path_that_is_whole_again_is_noticed_within_seconds_without_a_request() {
    let mut cluster = Cluster::new(20);
    cluster.broken = vec![(0, 1)];
    cluster.run_awaiting(0, &[1], 3000);
    assert_eq!(cluster.detectors[0].heard_by_others().collect::<Vec<_>>(), [node(1)]);
    cluster.broken.clear();
    cluster.run(1200);
    assert_eq!(cluster.detectors[0].heard_by_others().count(), 0);
}

#[test]
fn ended_process_is_marked_down_at_once_and_gossiped() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.detectors[0].process_ended(node(2)), [], "its connection stands");
    cluster.cut_off = vec![2];
    let effects = cluster.detectors[0].connection_lost(node(2));
    cluster.carry_out(0, effects);
    let effects = cluster.detectors[0].process_ended(node(2));
    assert_eq!(effects[0], DetectorEffect::Changed { node: node(2), generation: 1, availability: Down });
    cluster.carry_out(0, effects);
    assert_eq!(cluster.views(2)[..2], [Down, Down]);
}

#[test]
fn who_only_lost_a_connection_objects_and_is_never_down() {
    let mut cluster = Cluster::new(2);
    for _ in 0..50 {
        let effects = cluster.detectors[0].connection_lost(node(1));
        cluster.carry_out(0, effects);
        cluster.run(700);
        assert_eq!(cluster.views(1), [Up, Up]);
    }
    assert_eq!(cluster.changes(0, 1), [Suspect, Up].repeat(50));
    // foca alone would send it a `Down` at the end of each suspicion.
    assert!(cluster.effects.iter().all(|(_, effect)| !matches!(effect, DetectorEffect::Renewed { .. })));
}

/// A process is suspended until the others see it as down. When it resumes, all its connections are broken, so its
/// suspicions reach nobody. Then it learns that it was down. foca drops the timers of its suspicions with the former
/// life, and has already sent each suspicion as often as it ever will.
fn wakes_with_all_connections_broken(cut_off: Vec<usize>) -> Cluster {
    let mut cluster = Cluster::new(5);
    cluster.stopped = vec![0];
    cluster.run(8000);
    assert_eq!(cluster.views(0), [Up, Down, Down, Down, Down]);
    assert_eq!(cluster.detectors[0].availability(node(1)), Up, "it stood still, so it missed nobody");
    cluster.stopped.clear();
    cluster.cut_off = cut_off;
    for _ in 0..10 {
        for lost in 1..5 {
            cluster.detectors[0].connection_lost(node(lost)); // the messages about it are lost
        }
    }
    let renewal = cluster.detectors[0].datagram(node(2), &word_of_death(0, 1, 1)).unwrap();
    assert!(renewal.contains(&DetectorEffect::Renewed { generation: 2 }));
    cluster.carry_out(0, renewal);
    cluster.run(8000);
    cluster
}

#[test]
fn a_suspicion_from_a_former_life_is_reported_and_refuted() {
    let cluster = wakes_with_all_connections_broken(Vec::new());
    for of in 0..5 {
        assert_eq!(cluster.views(of), [Up; 5], "{of}");
        assert!(!cluster.changes(0, of).contains(&Down), "{of}");
    }
}

#[test]
fn a_suspicion_from_a_former_life_of_one_that_is_really_gone_ends() {
    let cluster = wakes_with_all_connections_broken(vec![1]);
    assert_eq!(cluster.views(1), [Down, Up, Down, Down, Down]);
    assert_eq!(cluster.views(2)[2..], [Up, Up, Up]);
}

#[test]
fn a_node_seen_as_down_is_notified_before_any_member_sees_it_up() {
    for count in [2, 3, 5] {
        let mut cluster = Cluster::new(count);
        cluster.cut_off = vec![0];
        cluster.run(8000);
        assert_eq!(cluster.views(0)[1], Down);
        assert_eq!(cluster.views(1)[0], Down, "and it takes them for down, being cut off");
        cluster.cut_off.clear();
        cluster.effects.clear();
        cluster.run(4000);
        for of in 0..count {
            assert_eq!(cluster.views(of), vec![Up; count]);
        }
        let mut renewed_to = vec![1; count];
        for (number, effect) in &cluster.effects {
            match effect {
                DetectorEffect::Renewed { generation } => renewed_to[*number] = *generation,
                DetectorEffect::Changed { node, generation, availability: Up } => {
                    let of = usize::from(node.0[0]);
                    assert!(renewed_to[of] >= *generation, "{of} was seen up before it knew");
                    assert!(*generation > 1, "it came back in the life in which it was down");
                }
                _ => {}
            }
        }
        assert!(renewed_to[0] > 1);
        assert_eq!(cluster.detectors[0].generation(), renewed_to[0]);
    }
}

/// Node 1 tells node `to` that it is down in `generation`, and that it knows generation `known`.
fn word_of_death(to: u8, generation: u64, known: u64) -> Vec<u8> {
    let header = foca::Header {
        src: Identity { node: node(1), generation: 1 },
        src_incarnation: 0,
        dst: Identity { node: node(to), generation },
        message: Message::TurnUndead,
    };
    let crafted = Datagram { header, remark: known, members: Vec::new() };
    datagram::from_foca(&crafted.for_foca(), 0, known, 0)
}

#[test]
fn the_news_of_a_new_life_stands_before_what_is_sent_in_it() {
    let mut cluster = Cluster::new(3);
    for known in [1, 100] {
        let now = cluster.detectors[0].generation();
        let bytes = word_of_death(0, now, known);
        let effects = cluster.detectors[0].datagram(node(1), &bytes).unwrap();
        let generation = now.max(known) + 1;
        assert_eq!(effects[0], DetectorEffect::Renewed { generation });
        assert!(effects.iter().any(|effect| matches!(effect, DetectorEffect::Send { .. })));
        let renewals = effects.iter().filter(|effect| matches!(effect, DetectorEffect::Renewed { .. }));
        assert_eq!(renewals.count(), 1);
    }
    // It goes on probing, although it receives nothing.
    cluster.cut_off = vec![0];
    cluster.run(8000);
    assert_eq!((cluster.views(1)[0], cluster.views(2)[0]), (Down, Down));
}

#[test]
fn a_restart_is_a_greater_generation_even_when_nobody_missed_the_node() {
    let mut cluster = Cluster::new(3);
    let generation = first_generation(Boot(9));
    cluster.detectors[2] = detector(2, generation);
    let first = cluster.detectors[2].set_members(&ids(3));
    cluster.carry_out(2, first);
    cluster.run(1000);
    let seen = DetectorEffect::Changed { node: node(2), generation, availability: Up };
    for observer in 0..2 {
        assert!(cluster.effects.contains(&(observer, seen.clone())), "observer {observer}");
        assert_eq!(cluster.views(2)[observer], Up);
    }
}

#[test]
fn a_node_that_addresses_a_former_life_learns_the_present_one() {
    let mut cluster = Cluster::new(2);
    let generation = first_generation(Boot(9));
    cluster.detectors[1] = detector(1, generation);
    let _lost = cluster.detectors[1].set_members(&ids(2));
    cluster.run(800); // its own next announcement is due after a second
    assert_eq!(cluster.detectors[0].members().next(), Some((node(1), generation, Up)));
    assert!(!cluster.changes(0, 1).contains(&Suspect), "it was found silent");
}

#[test]
fn a_node_whose_directory_was_set_back_overtakes_its_former_life() {
    let mut cluster = Cluster::new(3);
    for boot in [700, 3] {
        cluster.detectors[2] = detector(2, first_generation(Boot(boot)));
        let first = cluster.detectors[2].set_members(&ids(3));
        cluster.carry_out(2, first);
        cluster.run(3000);
        assert_eq!(cluster.views(2), [Up, Up, Up], "boot {boot}");
    }
    assert_eq!(cluster.detectors[2].generation(), first_generation(Boot(700)) + 1);
}

#[test]
fn who_is_no_longer_a_member_is_forgotten_and_refused() {
    let mut cluster = Cluster::new(3);
    for number in 0..2 {
        let effects = cluster.detectors[number].set_members(&ids(2));
        assert_eq!(effects, [DetectorEffect::Changed { node: node(2), generation: 1, availability: Down }]);
    }
    cluster.run(5000);
    let to_it = cluster.effects.iter().filter(|(number, effect)| {
        *number < 2 && matches!(effect, DetectorEffect::Send { to, .. } if *to == node(2))
    });
    assert_eq!(to_it.count(), 0);
    assert_eq!(cluster.views(1), [Up, Up, Down], "to the one that is ignored the others are down");
    assert_eq!(cluster.detectors[0].datagram(node(2), &[1, 2, 3]), Err(DetectorError::Stranger(node(2))));
    // It may return, and the nodes that have added it again find it.
    for number in 0..2 {
        let effects = cluster.detectors[number].set_members(&ids(3));
        cluster.carry_out(number, effects);
    }
    cluster.run(3000);
    assert_eq!(cluster.views(2), [Up, Up, Up]);
}

#[test]
fn who_leaves_is_down_at_once_and_falls_silent() {
    let mut cluster = Cluster::new(3);
    let effects = cluster.detectors[2].leave();
    cluster.carry_out(2, effects);
    assert_eq!(cluster.views(2)[..2], [Down, Down]);
    assert!(!cluster.changes(0, 2).contains(&Suspect));
    cluster.effects.clear();
    cluster.run(3000);
    assert!(cluster.effects.iter().all(|(number, _)| *number != 2));
    let mut crafted = Datagram::read(node(1), node(2), &word_of_death(2, 1, 1)).unwrap();
    crafted.header.message = Message::Gossip;
    crafted.members = vec![Member::down(Identity { node: node(2), generation: 1 })];
    let bytes = datagram::from_foca(&crafted.for_foca(), 0, 0, 0);
    assert_eq!(cluster.detectors[2].datagram(node(1), &bytes), Ok(Vec::new()));
    assert_eq!(cluster.detectors[2].generation(), 1, "it does not come back for that");
    assert_eq!(cluster.views(2)[..2], [Down, Down]);
}

#[test]
fn however_long_it_slept_a_tick_moves_time_by_one_step() {
    let mut cluster = Cluster::new(3);
    cluster.detectors[0].tick(cluster.now_ms + 3_600_000);
    assert_eq!(cluster.views(1)[0], Up);
    let woken_ms = cluster.now_ms + 3_600_000;
    for late_ms in 0..10 {
        cluster.detectors[0].tick(woken_ms + late_ms);
        assert!(cluster.detectors[0].next_wakeup_ms() > woken_ms + late_ms);
    }
    cluster.detectors[0].tick(5); // a clock that goes back has no effect
    for of in 1..3 {
        assert_eq!(cluster.views(of)[0], Up, "nothing was heard, but hardly any time has passed");
    }
}

#[test]
fn an_answer_to_an_announcement_names_few_unless_its_sender_lacks_many() {
    let mut one = detector(0, 1);
    one.set_members(&ids(200));
    one.assume_up();
    let mut feed_bytes = |lacking: usize| {
        let header = foca::Header {
            src: Identity { node: node(1), generation: 1 },
            src_incarnation: 0,
            dst: Identity { node: node(0), generation: 0 },
            message: Message::Announce,
        };
        let announce = Datagram { header, remark: 0, members: Vec::new() };
        let bytes = datagram::from_foca(&announce.for_foca(), lacking, 0, 0);
        match &one.datagram(node(1), &bytes).unwrap()[..] {
            [DetectorEffect::Send { datagram, .. }] => datagram.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(feed_bytes(0), 16 + 8 * 24);
    assert_eq!(feed_bytes(100), 16 + 100 * 24);
    assert_eq!(feed_bytes(60_000), 16 + 198 * 24);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever members send, even forged messages: no panic (foca has many assertions in this build), no change
    /// without an effect, no effects about strangers, and no messages to itself.
    #[test]
    fn any_datagrams_leave_the_detector_consistent(
        steps in prop::collection::vec((datagrams(), 1u8..4, any::<bool>(), 0u64..400), 1..60)
    ) {
        let mut one = detector(2, first_generation(Boot(1)));
        one.set_members(&ids(3)); // 3 is no member
        let mut now_ms = 0;
        for (mut sent, from, to_this_life, pause_ms) in steps {
            if to_this_life {
                sent.header.dst.generation = one.generation();
            }
            let bytes = datagram::from_foca(&sent.for_foca(), sent.remark as usize, sent.remark, usize::MAX);
            let mut effects = one.datagram(node(from), &bytes).unwrap_or_default();
            now_ms += pause_ms;
            effects.extend(one.tick(now_ms));
            if pause_ms == 7 {
                effects.extend(one.connection_lost(node(1)));
            }
            for effect in effects {
                match effect {
                    DetectorEffect::Send { to, datagram } => {
                        prop_assert!(one.members.contains_key(&to));
                        prop_assert!(Datagram::read(node(2), to, &datagram).is_ok());
                    }
                    DetectorEffect::Changed { node, .. } => prop_assert!(one.members.contains_key(&node)),
                    DetectorEffect::Renewed { generation } => prop_assert!(generation <= GENERATION_MAX),
                }
            }
            let said: BTreeMap<_, _> = one.members().map(|(n, g, a)| (n, (g, a))).collect();
            for (node, state) in held(&one) {
                prop_assert_eq!(said.get(&node), Some(&state));
            }
            let down = one.members().filter(|(_, _, availability)| *availability == Down).count();
            prop_assert_eq!(one.lacking, down);
        }
    }

    #[test]
    fn any_bytes_are_refused_or_taken(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut one = detector(0, 1);
        one.set_members(&ids(3));
        let before = held(&one);
        if one.datagram(node(1), &bytes).is_err() {
            prop_assert_eq!(held(&one), before);
        }
    }
}
