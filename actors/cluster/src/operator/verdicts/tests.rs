//! The findings for given reports.

use super::*;
use ringwork_core::cluster::membership::{Joiner, Member};
use ringwork_core::ids::ClusterId;

fn id(number: u8) -> NodeId {
    NodeId([number; 16])
}

/// A cluster without any trouble, whose members are numbered from 1.
fn healthy(members: u8) -> Facts {
    let first = Member::new("n1", "127.0.0.1:1", None, Status::Valid, id(1)).unwrap();
    let mut state = ClusterState::born(ClusterId([7; 16]), 12.try_into().unwrap(), id(1), first);
    for number in 2..=members {
        let joiner = Joiner {
            node: id(number),
            name: format!("n{number}"),
            address: format!("127.0.0.1:{number}"),
            location: None,
            ring_size: state.size(),
            member_of: None,
            rebuilds: false,
        };
        state.admit(&joiner, id(1)).unwrap();
    }
    let plan = state.plan().unwrap();
    state.show_plan(&plan, id(1));
    state.commit(&plan, id(1)).unwrap();
    for partition in state.size().partitions() {
        state.pass_on(id(1), partition);
    }

    let copies = Copies::of(3);
    let condition = || Condition {
        configured_copies: 3,
        copies: Some(copies),
        troubles: Some(Vec::new()),
        ..Condition::default()
    };
    Facts {
        state: Arc::new(state),
        record: Arc::default(),
        copies,
        fewest_copies: 3,
        needing_all_replicas: None,
        conditions: (1..=members).map(|number| (id(number), condition())).collect(),
        absences: BTreeMap::new(),
        broken_routes: Vec::new(),
        lost: LostRanges::new(),
        tombstones_held_for: None,
    }
}

/// Whether `doctor` finds a problem, and whether a stop is forbidden.
fn verdicts(facts: &Facts) -> (bool, bool) {
    let findings = facts.findings();
    (findings.iter().any(|it| it.is_problem), findings.iter().any(|it| it.forbids_stop))
}

#[test]
fn a_broken_route_forbids_a_stop_unless_two_relays_can_go_round_it() {
    for (members, forbids_stop) in [(3, true), (4, false)] {
        let mut facts = healthy(members);
        assert_eq!(verdicts(&facts), (false, false));

        facts.conditions.get_mut(&id(2)).unwrap().tunnelled = vec![id(1)];
        assert_eq!(verdicts(&facts), (true, forbids_stop));
        assert_eq!(facts.findings()[0].text, "n1 and n2 reach each other only through a third node");

        facts.conditions.get_mut(&id(3)).unwrap().troubles = None;
        assert_eq!(verdicts(&facts), (true, true), "an earlier release is no relay");
    }
}

#[test]
fn a_bucket_with_one_copy_forbids_a_stop() {
    assert_eq!(verdicts(&Facts { fewest_copies: 2, ..healthy(3) }), (false, false));

    let findings = Facts { fewest_copies: 1, ..healthy(3) }.findings();
    assert!(
        findings[0].forbids_stop && findings[0].text.contains("raise the n_val of the buckets"),
        "{findings:?}"
    );
}

#[test]
fn incomplete_replicas_are_a_problem_once_reads_lack_a_quorum() {
    let mut facts = healthy(3);
    for (number, is_problem) in [(1, false), (2, true)] {
        facts.conditions.get_mut(&id(number)).unwrap().incomplete = facts.state.held_set(id(number));
        assert_eq!(verdicts(&facts).0, is_problem);
    }
}

#[test]
fn a_trouble_of_a_later_release_is_a_problem() {
    let mut facts = healthy(3);
    let later = r#"[{"part": "antenna", "effect": "bent", "text": "its antenna is bent"}]"#;
    facts.conditions.get_mut(&id(3)).unwrap().troubles = serde_json::from_str(later).unwrap();

    assert_eq!(verdicts(&facts), (true, true));
    assert_eq!(facts.findings()[0].text, "at n3, its antenna is bent");
}

#[test]
fn a_module_that_is_being_added_is_named_and_forbids_no_stop() {
    let mut facts = healthy(3);
    for (number, is_problem) in [(1, true), (2, false)] {
        facts.conditions.get_mut(&id(number)).unwrap().program.modules.insert("lists".to_owned());
        assert_eq!(verdicts(&facts), (is_problem, false));
        assert!(
            facts.findings()[0].text.starts_with(&format!("n{} does not run the module lists", number + 1))
        );
    }
}

#[test]
fn a_member_that_answers_is_not_to_be_replaced() {
    let mut facts = healthy(3);
    facts.conditions.remove(&id(3));
    facts.absences.insert(id(3), Absence::Down);
    assert!(facts.findings()[0].advice.contains("force-replace"));

    facts.conditions.get_mut(&id(2)).unwrap().route_faults =
        vec![(id(3), true, "large messages are lost".to_owned())];
    assert_eq!(facts.findings()[0].text, "n3 is down; for n2, large messages are lost");
    assert!(facts.findings()[0].advice.contains("do not replace it"));
}

#[test]
fn a_stop_has_a_cost_if_one_node_has_half_of_the_copies() {
    assert!(healthy(3).cost_of_stop().is_none());
    assert!(
        healthy(2).cost_of_stop().is_some()
            && Facts { fewest_copies: 2, ..healthy(3) }.cost_of_stop().is_some()
    );
}
