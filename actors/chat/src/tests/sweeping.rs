//! Tests of expiry by age and by number, and of the removal of rows below delete marks.

use crate::chat::{ChatCommand, ChatConfig};
use crate::harness::{Harness, first_user, id_at, keyed, mark, message};
use crate::item::ChatItem;
use crate::sweep::{ScanPosition, find_expired};
use std::collections::BTreeMap;
use std::time::Duration;

fn config(age_ms: Option<u64>, count: Option<u64>) -> ChatConfig {
    ChatConfig {
        retention_age: age_ms.map(Duration::from_millis),
        retention_count: count,
        ..ChatConfig::default()
    }
}

fn left(harness: &Harness, user: &str) -> usize {
    harness.fold().iter().filter(|item| item.user() == user && item.content().is_some()).count()
}

#[test]
fn messages_expire_by_age_and_the_expiry_is_replicated() {
    let user = first_user(true);
    let mut harness = Harness::with(config(Some(10_000), None), 1);
    harness.start();
    let now = harness.host.now_ms;
    for n in 0..10 {
        harness.merge(message(&user, id_at(now + n * 10_000), "x"));
    }
    harness.merge(keyed(&user, "k", id_at(now + 1), Some("y")));
    harness.pass(59_999);
    assert_eq!(left(&harness, &user), 11);
    harness.pass(2);
    assert_eq!(harness.replicated, [mark(&user, id_at(now + 40_000))]);
    assert_eq!(left(&harness, &user), 5);
    harness.pass(600_000);
    assert_eq!(left(&harness, &user), 0);
    let kept_for_good = keyed(&user, "k", id_at(now + 1), None);
    assert_eq!(harness.fold(), [mark(&user, id_at(now + 90_000)), kept_for_good]);
    assert_eq!(harness.rows().len(), 2);
}

#[test]
fn messages_expire_by_count() {
    let user = first_user(true);
    let mut harness = Harness::with(config(None, Some(3)), 1);
    harness.start();
    for n in 1..=8 {
        harness.merge(message(&user, id_at(n), "x"));
    }
    harness.pass(61_000);
    assert_eq!(harness.replicated, [mark(&user, id_at(5))]);
    assert_eq!(left(&harness, &user), 3);
    harness.pass(600_000);
    assert_eq!(harness.replicated.len(), 1, "what has been said is not said again");
}

#[test]
fn a_partition_that_is_not_the_first_expires_nothing() {
    let user = first_user(false);
    let mut harness = Harness::with(config(Some(1), Some(1)), 1);
    harness.start();
    for n in 1..=8 {
        harness.merge(message(&user, id_at(n), "x"));
    }
    harness.pass(600_000);
    assert_eq!(left(&harness, &user), 8);
    assert_eq!(harness.replicated, []);
}

#[test]
fn without_retention_nothing_expires_and_the_sweep_goes_on() {
    let user = first_user(true);
    let mut harness = Harness::new();
    harness.start();
    harness.merge(message(&user, id_at(1), "x"));
    harness.pass(3_600_000);
    assert_eq!((left(&harness, &user), harness.later.len()), (1, 1));
    assert!(matches!(harness.later[0], (_, ChatCommand::Sweep)));
}

#[test]
fn a_long_log_is_deleted_at_once_and_its_rows_bit_by_bit() {
    let mut harness = Harness::new();
    harness.start();
    let total = 3_500;
    for n in 1..=total {
        harness.merge(message("u", id_at(n), "x"));
    }
    harness.merge(mark("u", id_at(total - 1)));
    assert_eq!(left(&harness, "u"), 1);
    assert_eq!(harness.fold().len(), 2);
    let rows = harness.rows().len();
    assert!(rows > 2_400, "{rows} rows");
    harness.merge(mark("u", id_at(total)));
    assert_eq!(harness.fold(), [mark("u", id_at(total))]);
    harness.pass(60_500);
    assert_eq!(harness.rows().len(), 1);
}

#[test]
fn a_lost_scan_is_followed_by_another() {
    let user = first_user(true);
    let mut harness = Harness::with(config(Some(1), None), 1);
    harness.start();
    harness.merge(message(&user, id_at(1), "x"));
    harness.pass(60_000 - 1);
    harness.host.now_ms += 1;
    let at = harness.later.iter().position(|(_, command)| *command == ChatCommand::Sweep).unwrap();
    let (_, sweep) = harness.later.remove(at).unwrap();
    harness.try_run(sweep).unwrap();
    harness.later.retain(|(_, command)| !matches!(command, ChatCommand::Scan(_)));
    harness.pass(8 * 60_000);
    assert_eq!(left(&harness, &user), 1);
    harness.pass(5 * 60_000);
    assert_eq!(left(&harness, &user), 0);
}

#[test]
fn a_scan_in_small_steps_finds_what_one_great_scan_finds() {
    let config = config(Some(500_000), Some(5));
    let mut harness = Harness::with(config.clone(), 1);
    let users: Vec<String> = (0..40).map(|n| format!("user{n}\0")).collect();
    for (n, user) in users.iter().enumerate() {
        for ms in 1..=n as u64 {
            harness.merge(message(user, id_at(400_000 + 5_000 * ms), "x"));
        }
    }
    harness.vnode.store.put(&b"\x00garbage"[..], &b""[..]);
    harness.vnode.store.put(&b"user7"[..], &b""[..]);
    harness.merge(mark("user9\0", id_at(430_000)));
    let place = harness.place();
    let scan =
        |position, rows| find_expired(&harness.keyspace.snapshot(), &config, place, position, rows).unwrap();
    let (whole, end) = scan(ScanPosition::default(), u64::MAX);
    assert_eq!(end, None);
    assert!(whole.len() > 2, "{whole:?}");
    for rows in 1..12 {
        let (mut position, mut marks, mut steps) = (Some(ScanPosition::default()), BTreeMap::new(), 0);
        while let Some(from) = position {
            let (found, next) = scan(from, rows);
            for (user, through) in found {
                let known = marks.entry(user).or_insert(through);
                *known = through.max(*known);
            }
            position = next;
            steps += 1;
            assert!(steps < 1_000, "with {rows} rows at a time");
        }
        assert_eq!(marks.into_iter().collect::<Vec<_>>(), whole, "with {rows} rows at a time");
    }
}

#[test]
fn a_scan_of_long_messages_ends_sooner() {
    let ends_at_once = |text: &str| {
        let config = config(None, Some(100));
        let mut harness = Harness::with(config.clone(), 1);
        for n in 1..=20 {
            harness.merge(message(&first_user(true), id_at(n), text));
        }
        let snapshot = harness.keyspace.snapshot();
        let (_, next) =
            find_expired(&snapshot, &config, harness.place(), ScanPosition::default(), 200).unwrap();
        next.is_none()
    };
    assert!(ends_at_once("x") && !ends_at_once(&"x".repeat(8000)));
}

#[test]
fn a_log_longer_than_a_scan_expires_by_count() {
    let user = first_user(true);
    let mut harness = Harness::with(config(None, Some(25_000)), 1);
    harness.start();
    for n in 1..=25_500 {
        harness.merge(message(&user, id_at(n), "x"));
    }
    harness.pass(61_000);
    assert_eq!(harness.replicated, [mark(&user, id_at(500))]);
    assert_eq!(left(&harness, &user), 25_000);
    let other = ChatItem::Mark { user: "other".into(), through: id_at(1) };
    harness.merge(other);
    harness.pass(61_000);
    assert_eq!(harness.replicated.len(), 1);
}
