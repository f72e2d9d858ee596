//! Each rule of the automation, on a cluster whose nodes are named n1, n2, … in the order of their ids.

use super::*;
use ringwork_core::cluster::membership::{Joiner, Member, Report};
use ringwork_core::ids::{Boot, ClusterId};
use ringwork_core::internal::automation::Presence;

const HOUR: Duration = Duration::from_secs(3600);

fn id(number: u8) -> NodeId {
    NodeId([number; 16])
}

struct Cluster {
    state: ClusterState,
    policy: Policy,
    /// The nodes that do not answer, and for how long the others have seen them as down.
    down_for: Vec<(NodeId, Duration)>,
    unfit: Vec<(Step, Wait)>,
}

impl Cluster {
    fn founded() -> Self {
        let founder = Member::new("n1", "n1:1", Some("zone1"), Status::Valid, id(1)).unwrap();
        Self {
            state: ClusterState::born(ClusterId([7; 16]), 15.try_into().unwrap(), id(1), founder),
            policy: Policy {
                expected_nodes: 3,
                remove_after: Some(HOUR),
                excluded: BTreeSet::new(),
                copies: 3,
                fewest_copies: 3,
            },
            down_for: Vec::new(),
            unfit: Vec::new(),
        }
    }

    fn of(nodes: u8) -> Self {
        let mut cluster = Self::founded();
        (2..=nodes).for_each(|number| cluster.join(number));
        cluster.take_next_step(1);

        for partition in cluster.state.size().partitions() {
            cluster.state.pass_on(id(1), partition);
        }
        cluster.report();
        cluster
    }

    fn join(&mut self, number: u8) {
        let joiner = Joiner {
            node: id(number),
            name: format!("n{number}"),
            address: format!("n{number}:1"),
            location: Some(format!("zone{}", number % 3)),
            ring_size: self.state.size(),
            member_of: None,
            rebuilds: false,
        };
        self.state.admit(&joiner, id(1)).unwrap();
        self.report();
    }

    /// All members report that they have seen the present state.
    fn report(&mut self) {
        let seen = self.state.stamp();
        for member in Vec::from_iter(self.state.members().map(|(member, _)| member)) {
            let sequence = self.state.reports().get(&member).map_or(0, |report| report.sequence) + 1;
            self.state.report(member, Report { seen, sequence, ..Report::first(Boot(1)) });
        }
    }

    fn observations(&self) -> BTreeMap<NodeId, Observation> {
        let members = self.state.members().map(|(member, _)| member);
        let up = Vec::from_iter(members.filter(|member| duration_of(&self.down_for, *member).is_none()));
        let observation = Observation {
            stamp: self.state.stamp(),
            down_for: self.down_for.clone(),
            up_for: up.iter().map(|member| (*member, HOUR)).collect(),
            ..Observation::default()
        };
        up.into_iter().map(|member| (member, observation.clone())).collect()
    }

    /// What a node decides after the observation of one node has been changed.
    fn decide_with(
        &self,
        me: u8,
        of: u8,
        change: impl FnOnce(&mut Observation),
    ) -> Result<Option<Step>, Wait> {
        let mut observations = self.observations();
        change(observations.get_mut(&id(of)).unwrap());
        Situation {
            me: id(me),
            state: &self.state,
            policy: &self.policy,
            observations: &observations,
            unfit: &self.unfit,
        }
        .decide()
    }

    fn decide(&self, me: u8) -> Result<Option<Step>, Wait> {
        self.decide_with(me, me, |_| {})
    }

    fn succession(&self, of: u8) -> Result<(), Wait> {
        let observations = &self.observations();
        Situation { me: id(1), state: &self.state, policy: &self.policy, observations, unfit: &[] }
            .check_succession(id(of))
    }

    fn take_next_step(&mut self, me: u8) {
        let staged = self.state.with_step_staged(&self.decide(me).unwrap().unwrap(), id(me)).unwrap();
        let plan = staged.plan().unwrap();
        self.state = staged.committed_with(&plan, id(me)).unwrap();
    }
}

#[track_caller]
fn assert_waits<T: std::fmt::Debug>(decided: Result<T, Wait>, reason: &str) {
    assert!(decided.as_ref().is_err_and(|why| why.contains(reason)), "{decided:?}");
}

#[test]
fn a_cluster_forms_with_the_expected_nodes_and_forgetting_a_joiner_does_not_form_it() {
    let mut cluster = Cluster::founded();
    cluster.join(2);
    assert_waits(cluster.decide(1), "2 of the 3 nodes");

    cluster.join(3);
    cluster.down_for = vec![(id(3), JOINER_FORGOTTEN_AFTER)];
    assert_eq!(cluster.decide(1), Ok(Some(Step::Forget(id(3)))));
    cluster.state = cluster.state.with_step_staged(&Step::Forget(id(3)), id(1)).unwrap();
    assert!(cluster.state.is_forming(3));

    cluster.join(4);
    assert_eq!(cluster.decide(1), Ok(Some(Step::Admit(vec![id(2), id(4)]))));
}

#[test]
fn one_member_acts_and_takes_one_step_at_a_time() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.decide(1), Ok(None));

    cluster.join(4);
    assert_eq!(cluster.decide(2), Ok(None));
    assert_waits(cluster.decide_with(1, 1, |own| own.up_for[3].1 = Duration::ZERO), "must be up for");
    assert_waits(cluster.decide_with(1, 3, |other| other.is_paused = true), "paused");
    assert_waits(cluster.decide_with(1, 3, |other| other.stamp ^= 1), "do not agree");
    assert_waits(cluster.decide_with(1, 3, |other| other.down_for.push((id(1), HOUR))), "do not agree");

    cluster.take_next_step(1);
    cluster.join(5);
    assert_waits(cluster.decide(1), "still moving");
}

#[test]
fn a_joiner_that_keeps_crashing_holds_up_nobody() {
    let mut cluster = Cluster::of(4);
    let has_just_started = |own: &mut Observation| own.up_for[4].1 = Duration::ZERO;
    cluster.join(5);
    cluster.policy.excluded = ["n4".to_owned()].into();
    assert_eq!(cluster.decide_with(1, 1, has_just_started), Ok(Some(Step::Leave(vec![id(4)]))));

    cluster.join(6);
    assert_eq!(cluster.decide_with(1, 1, has_just_started), Ok(Some(Step::Admit(vec![id(6)]))));
}

#[test]
fn a_replacement_that_dies_before_it_has_its_data_is_removed_too() {
    let mut cluster = Cluster::of(5);
    cluster.down_for = vec![(id(5), HOUR)];
    cluster.join(8);
    cluster.take_next_step(1);

    cluster.down_for = vec![(id(4), HOUR)];
    let fetching = Vec::from_iter(cluster.state.unrepaired());
    assert_waits(cluster.decide_with(1, 8, |new| new.missing = fetching), "last copies");
    cluster.down_for = vec![(id(8), HOUR)];
    assert_eq!(cluster.decide(1), Ok(Some(Step::Remove(vec![(id(8), None)]))));
}

#[test]
fn a_removal_waits_only_for_rebuilds_that_can_end_without_it() {
    let mut cluster = Cluster::of(8);
    cluster.down_for = vec![(id(8), HOUR)];
    cluster.join(11);
    cluster.take_next_step(1);

    let state = &cluster.state;
    let (size, fetching) = (state.size(), Vec::from_iter(state.unrepaired()));
    let is_source_of = |node, partition| {
        [1, 2, 13, 14].into_iter().any(|step| state.holder(size.clockwise(partition, step)) == Some(node))
    };
    let blocks_all = (2..=7).map(|number| (number, fetching.iter().all(|it| is_source_of(id(number), *it))));
    for (number, blocks_all) in Vec::from_iter(blocks_all) {
        cluster.down_for = vec![(id(number), HOUR)];
        let waits = cluster.decide(1).is_err_and(|why| why.contains("still being made"));
        assert_eq!(waits, !blocks_all, "n{number}");
    }
}

#[test]
fn a_lack_of_room_lets_new_nodes_in_out_of_turn() {
    let mut cluster = Cluster::of(3);
    cluster.join(4);
    cluster.take_next_step(1);
    cluster.join(5);
    assert_waits(cluster.decide(1), "still moving");
    assert_eq!(cluster.decide_with(1, 2, |full| full.lacks_room = true), Ok(Some(Step::Admit(vec![id(5)]))));
}

#[test]
fn a_step_that_does_not_fit_gives_way_to_one_that_does() {
    let mut cluster = Cluster::of(4);
    cluster.down_for = vec![(id(4), HOUR)];
    cluster.join(7);
    cluster.join(10);

    let removal = |new: Option<u8>| Step::Remove(vec![(id(4), new.map(id))]);
    let admissions = [vec![id(7), id(10)], vec![id(10)], vec![id(7)]].map(Step::Admit);
    for step in [removal(Some(7)), removal(Some(10)), removal(None)].into_iter().chain(admissions) {
        assert_eq!(cluster.decide(1), Ok(Some(step.clone())));
        cluster.unfit.push((step, "no room".to_owned()));
    }
    assert_waits(cluster.decide(1), "no room");
}

#[test]
fn two_lost_members_are_replaced_together_if_every_quorum_has_survived() {
    let mut cluster = Cluster::of(5);
    cluster.down_for = vec![(id(4), HOUR), (id(5), HOUR)];
    cluster.join(7);
    cluster.join(8);
    assert_waits(cluster.decide(1), "ranges of keys have lost a majority");
    assert_waits(cluster.decide(1), "cluster force-replace n5 n8', then 'plan'");

    cluster.policy.copies = 5;
    assert_eq!(cluster.decide(1), Ok(Some(Step::Remove(vec![(id(4), Some(id(7))), (id(5), Some(id(8)))]))));
}

#[test]
fn changes_that_an_operator_has_staged_are_left_alone() {
    let mut cluster = Cluster::of(3);
    cluster.state.stage_rebalance(id(1));
    cluster.join(4);
    assert_waits(cluster.decide(1), "an operator has staged");
}

#[test]
fn a_dead_claimant_is_removed_when_all_have_seen_it_down_for_long_enough() {
    let mut cluster = Cluster::of(5);
    cluster.down_for = vec![(id(1), HOUR)];
    assert_waits(cluster.decide_with(2, 5, |other| other.down_for[0].1 = HOUR / 2), "not yet");
    assert_waits(cluster.decide_with(2, 5, |other| other.down_for.clear()), "not down");

    cluster.policy.remove_after = None;
    assert_waits(cluster.decide(2), "is not set");

    cluster.policy.remove_after = Some(HOUR);
    cluster.take_next_step(2);
    assert_eq!(cluster.state.status(id(1)), Some(Status::Removed));
    assert!(cluster.state.staging().changes.is_empty());
}

#[test]
fn nothing_is_given_up_without_a_majority_or_with_the_last_copies() {
    let mut cluster = Cluster::of(5);
    cluster.down_for = vec![(id(3), HOUR), (id(4), HOUR), (id(5), HOUR)];
    assert_waits(cluster.decide(1), "no majority");
    assert_waits(cluster.succession(5), "no majority");

    cluster.down_for.remove(0);
    assert_waits(cluster.decide(1), "last copies");
    assert_waits(cluster.succession(5), "last copies");

    cluster.down_for.remove(0);
    assert_eq!(cluster.succession(5), Ok(()));
    assert_waits(cluster.succession(4), "is running");
    assert_waits(cluster.decide_with(1, 2, |other| other.groups = 1), "groups of entities");

    let all = Vec::from_iter(cluster.state.size().partitions());
    assert_waits(cluster.decide_with(1, 4, |other| other.missing = all), "last copies");

    cluster.policy.fewest_copies = 1;
    assert_waits(cluster.succession(5), "last copies");
}

#[test]
fn the_only_node_of_a_location_waits_for_a_replacement_there() {
    let mut cluster = Cluster::of(5);
    cluster.down_for = vec![(id(3), HOUR)];
    cluster.join(7);
    assert_waits(cluster.decide(1), "too few locations");

    cluster.join(9);
    assert_eq!(cluster.decide(1), Ok(Some(Step::Remove(vec![(id(3), Some(id(9)))]))));
}

#[test]
fn excluded_members_leave_if_enough_remain() {
    let mut cluster = Cluster::of(5);
    cluster.policy.excluded = ["n4", "n5"].map(str::to_owned).into();
    assert_eq!(cluster.decide(1), Ok(Some(Step::Leave(vec![id(4), id(5)]))));

    cluster.policy.excluded.insert("n1".to_owned());
    assert_waits(cluster.decide(1), "too few nodes");
}

#[test]
fn a_restart_between_two_updates_begins_the_absence_again() {
    let mut cluster = Cluster::of(3);
    let mut presence = Presence::default();
    presence.update(&cluster.state, |member| member == id(3), Duration::ZERO);
    presence.update(&cluster.state, |member| member == id(3), HOUR);
    assert_eq!(presence.durations(true, HOUR), [(id(3), HOUR)]);

    cluster.state.report(id(3), Report::first(Boot(2)));
    presence.update(&cluster.state, |member| member == id(3), 2 * HOUR);
    assert_eq!(presence.durations(true, 2 * HOUR), [(id(3), Duration::ZERO)]);
}

#[test]
fn a_member_that_has_just_started_advises_no_removal() {
    let mut cluster = Cluster::of(3);
    cluster.down_for = vec![(id(1), Duration::from_secs(1)), (id(2), Duration::from_secs(1))];
    assert_waits(cluster.decide(3), "n3 is trying to reach a majority");

    cluster.down_for = vec![(id(1), HOUR), (id(2), HOUR)];
    assert_waits(cluster.decide(3), "force-remove n1");
}
