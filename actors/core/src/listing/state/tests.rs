//! Properties of a listing: it has all rows in order and each once, whichever nodes fail, or it reports that it is
//! incomplete.

use super::*;
use crate::listing::harness::{Harness, Name, id};
use proptest::prelude::*;

fn whole(harness: &Harness) -> Vec<Name> {
    harness.names.iter().cloned().collect()
}

proptest! {
    #[test]
    fn a_list_is_whole_and_in_order_whatever_fails_on_the_way(
        seed: u64, q in 8u32..=64, n in 1usize..=5, nodes in 1usize..=6, names in 0usize..800,
        trouble in prop::option::weighted(0.7, 2u64..20),
    ) {
        let mut harness = Harness::new(seed, q, n, nodes, names);
        harness.trouble = trouble;
        let options = harness.options();
        let (shown, end) = harness.run(options);
        match end {
            Ok(()) => prop_assert_eq!(shown, whole(&harness)),
            Err(failure) => {
                prop_assert!(trouble.is_some_and(|times| times < 8), "little trouble is overcome: {failure:?}");
                prop_assert!(whole(&harness).starts_with(&shown), "what was shown is a beginning");
            }
        }
    }

    #[test]
    fn a_node_that_dies_in_the_middle_leaves_a_whole_list_or_an_error(
        seed: u64, q in 8u32..=64, n in 1usize..=4, nodes in 2usize..=6, dead in 0usize..6,
        after_ms in 0u64..60,
    ) {
        let mut harness = Harness::new(seed, q, n, nodes, 600);
        let dies = harness.now + Duration::from_millis(after_ms);
        harness.dies.insert(dead % nodes, dies);
        let options = harness.options();
        let (shown, end) = harness.run(options);
        // Partitions are distributed in turn, so n neighbouring ones are on min(n, nodes) nodes, except where the ring
        // closes.
        match end {
            Ok(()) => prop_assert_eq!(shown, whole(&harness)),
            Err(CoverageFailure::Uncovered { partitions, .. }) => {
                prop_assert!(!partitions.is_empty() && n <= 2, "with three copies one is left");
                prop_assert!(whole(&harness).starts_with(&shown));
            }
            Err(CoverageFailure::Deadline) => prop_assert!(false, "it does not take ten minutes"),
        }
    }

    #[test]
    fn a_list_goes_on_behind_a_key_and_ends_after_so_many_rows(
        seed: u64, n in 1usize..=4, nodes in 1usize..=5, names in 0usize..300, skip in 0usize..300, max in 0usize..200,
    ) {
        let mut harness = Harness::new(seed, 16, n, nodes, names);
        let all = whole(&harness);
        let after = all.get(skip).map(|name| name.key().to_vec());
        let from = if after.is_some() { skip + 1 } else { 0 };
        let options = ListingOptions { after, rows_max: Some(max), ..harness.options() };
        let (shown, end) = harness.run(options);
        prop_assert_eq!(end, Ok(()));
        prop_assert_eq!(shown, all.iter().skip(from).take(max).cloned().collect::<Vec<_>>());
    }

    /// Keys may have fewer replicas than the number of partitions of which a vnode has keys. A plan may rely only on
    /// these replicas.
    #[test]
    fn a_list_of_keys_with_fewer_replicas_is_whole(
        seed: u64, n in 1usize..=3, more in 1usize..=3, nodes in 1usize..=5, names in 0usize..300,
    ) {
        let mut harness = Harness::new(seed, 16, n + more, nodes, names);
        harness.replicas = n;
        let options = ListingOptions { n, held: n + more, ..harness.options() };
        let (shown, end) = harness.run(options);
        prop_assert_eq!((shown, end), (whole(&harness), Ok(())));
    }
}

#[test]
fn what_waits_is_bounded_and_no_node_is_asked_for_everything_at_once() {
    let mut harness = Harness::new(1, 1024, 3, 5, 20_000);
    let options = harness.options();
    let (shown, end) = harness.run(options);
    assert_eq!((shown.len(), end), (harness.names.len(), Ok(())));
    assert!(harness.most_waiting <= LISTING_BYTES_MAX, "{} bytes waited", harness.most_waiting);
    assert!(harness.most_busy <= LISTING_PAGES_PER_NODE_MAX, "{} pages at a time", harness.most_busy);
}

#[test]
fn a_reader_that_takes_no_rows_is_not_read_ahead_for() {
    let mut harness = Harness::new(1, 8, 1, 1, 0);
    let mut state: ListingState<Name> = ListingState::begin(harness.size, harness.options(), harness.now);
    let holders = || Holders::new(harness.size, vec![Some(id(0)); 8], BTreeSet::new());
    let mut asked = BTreeMap::new();
    let mut pages = 0;
    // The answer of the last part never comes, so no row can be returned.
    loop {
        match state.step(harness.now, &holders) {
            Step::Ask(request) if request.partition == Partition(7) => {}
            Step::Ask(request) => {
                asked.insert(request.ask, request);
            }
            Step::Wait(_) => {
                let Some((ask, request)) = asked.pop_first() else { break };
                pages += 1;
                let from = request
                    .bounds
                    .after
                    .map_or(0, |key| String::from_utf8(key).unwrap().split_off(4).parse::<usize>().unwrap());
                let rows: Vec<Name> = (from + 1..=from + 1000).map(|n| Name(format!("user{n:08}"))).collect();
                let through = Some(rows.last().unwrap().key().to_vec());
                let rows = rows.into_iter().take(request.bounds.rows_max as usize).collect();
                state.answered(harness.now, ask, Ok(Page { rows, through }));
            }
            other => panic!("{other:?}"),
        }
        assert!(pages < 100, "it reads on and on");
    }
    assert_eq!(pages, 7, "a page of each");
}

#[test]
fn a_silent_node_delays_a_list_only_briefly() {
    let mut harness = Harness::new(1, 60, 3, 3, 500);
    for node in 0..3 {
        let began = harness.now;
        harness.dies = [(node, began)].into();
        let options = ListingOptions { rotation: 0, ..harness.options() };
        assert_eq!(harness.run(options), (whole(&harness), Ok(())));
        assert!(harness.now < began + 2 * LATE_AFTER, "{:?}", harness.now - began);
    }
}

#[test]
fn what_nobody_has_is_said_at_once() {
    let harness = &mut Harness::new(1, 8, 1, 2, 50);
    harness.dies.insert(1, Duration::ZERO);
    let options = harness.options();
    let began = harness.now;
    let (shown, end) = harness.run(options);
    let partitions = [1, 3, 5, 7].map(Partition).to_vec();
    let failure = CoverageFailure::Uncovered { partitions, why: None };
    assert_eq!((shown, end.unwrap_err(), harness.now), (Vec::new(), failure.clone(), began));
    assert_eq!(failure.to_string(), "no complete replica of partition 1, 3, 5, 7 can be asked");
}

#[test]
fn a_replica_that_is_not_complete_yet_is_asked_again_until_it_is() {
    let harness = &mut Harness::new(1, 8, 1, 1, 0);
    let mut state: ListingState<Name> = ListingState::begin(harness.size, harness.options(), harness.now);
    let complete_at = harness.now + Duration::from_secs(3);
    let size = harness.size;
    let holders = || Holders::new(size, vec![Some(id(0)); 8], BTreeSet::new());
    loop {
        match state.step(harness.now, &holders) {
            Step::Ask(request) if harness.now < complete_at => {
                let why = PageFailure::Unavailable("not complete".to_owned());
                state.answered(harness.now, request.ask, Err(why));
            }
            Step::Ask(request) => {
                state.answered(harness.now, request.ask, Ok(Page { rows: Vec::new(), through: None }));
            }
            Step::Wait(until) => harness.now = until,
            Step::Done => break,
            other => panic!("{other:?}"),
        }
    }
    assert!(harness.now < complete_at + Duration::from_secs(2));
    harness.now += Duration::from_secs(1);
    let mut state: ListingState<Name> = ListingState::begin(harness.size, harness.options(), harness.now);
    let failure = loop {
        match state.step(harness.now, &holders) {
            Step::Ask(request) => {
                let why = PageFailure::Unavailable("not complete".to_owned());
                state.answered(harness.now, request.ask, Err(why));
            }
            Step::Wait(until) => harness.now = until,
            Step::Failed(failure) => break failure,
            other => panic!("{other:?}"),
        }
    };
    let CoverageFailure::Uncovered { why, .. } = failure else { panic!("{failure:?}") };
    assert_eq!(why.as_deref(), Some("not complete"));
}

#[test]
fn an_answer_that_comes_too_late_changes_nothing() {
    let harness = &mut Harness::new(1, 8, 8, 1, 0);
    let options = ListingOptions { rotation: 0, ..harness.options() };
    let mut state: ListingState<Name> = ListingState::begin(harness.size, options, harness.now);
    let holders = || Holders::new(harness.size, vec![Some(id(0)); 8], BTreeSet::new());
    let Step::Ask(first) = state.step(harness.now, &holders) else { panic!() };
    harness.now = first.until;
    let Step::Ask(second) = state.step(harness.now, &holders) else { panic!() };
    assert_ne!(first.partition, second.partition, "another vnode has the keys, too");
    let page = |name: &str| Page { rows: vec![Name(name.to_owned())], through: None };
    state.answered(harness.now, first.ask, Ok(page("late")));
    state.answered(harness.now, second.ask, Ok(page("well")));
    assert_eq!(state.step(harness.now, &holders), Step::Rows(vec![Name("well".to_owned())]));
    assert_eq!(state.step(harness.now, &holders), Step::Done);
    assert_eq!(state.counts(), ListingCounts { parts: 2, replaced: 1, rows: 1 });
}

#[test]
fn a_page_that_is_none_costs_its_vnode_the_part() {
    let bounds = PageBounds { filter: None, after: Some(b"m".to_vec()), rows_max: 2, bytes_max: 1000 };
    let page = |rows: &[&str], through: Option<&str>| {
        let rows = rows.iter().map(|row| Name((*row).to_owned())).collect();
        Page { rows, through: through.map(|key| key.as_bytes().to_vec()) }.check(&bounds)
    };
    use crate::module::page::PageError;
    assert_eq!(page(&["n", "o"], Some("p")), Ok(()));
    assert_eq!(page(&[], None), Ok(()));
    assert_eq!(page(&["m"], None), Err(PageError::Order));
    assert_eq!(page(&["o", "n"], None), Err(PageError::Order));
    assert_eq!(page(&["o", "o"], None), Err(PageError::Order));
    assert_eq!(page(&["n", "o"], Some("n")), Err(PageError::Order));
    assert_eq!(page(&[], Some("m")), Err(PageError::NoProgress));
    assert_eq!(page(&["n", "o", "p"], None), Err(PageError::TooLarge));
}
