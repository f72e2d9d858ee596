//! Tests that turns report all changes, over sequences of merges, commands and pauses. They also check that replicas
//! show the same, whether or not they have removed the rows below a mark.

use crate::chat::{ChatCommand, ChatConfig};
use crate::harness::{Harness, content, first_user, id_at, keyed, mark, message};
use crate::limits::REMOVED_ROWS_MAX;
use ringwork_core::module::testing::Draw;
use std::time::Duration;

#[test]
fn a_mark_over_more_rows_than_a_turn_removes_is_reported_in_full() {
    let (mut swept, mut unswept) = (Harness::new(), Harness::with(ChatConfig::default(), 2));
    swept.start();
    let rows = REMOVED_ROWS_MAX as u64 + 50;
    for harness in [&mut swept, &mut unswept] {
        for ms in 1..=rows {
            harness.merge(message("u", id_at(ms), "x"));
            harness.merge(keyed("u", &format!("k{}", ms % 300), id_at(ms), Some("y")));
        }
        harness.merge(message("u", id_at(rows + 1), "stays"));
        harness.merge(message("v", id_at(1), "stays, too"));
        harness.merge(mark("u", id_at(rows)));
        harness.fold();
    }
    swept.pass(120_000);
    assert!(
        swept.rows().len() < unswept.rows().len(),
        "{} rows and {}",
        swept.rows().len(),
        unswept.rows().len()
    );
    assert_eq!(swept.fold(), unswept.fold());
    // Messages that are hidden but not yet removed arrive again.
    for harness in [&mut swept, &mut unswept] {
        harness.merge(keyed("u", "k7", id_at(rows - 1), Some("y")));
        harness.merge(keyed("u", "k8", id_at(0), Some("y")));
        harness.merge(message("u", id_at(rows), "x"));
    }
    assert_eq!(swept.fold(), unswept.fold());
}

#[test]
fn every_sequence_of_merges_and_commands_reports_its_changes() {
    let config = ChatConfig {
        retention_age: Some(Duration::from_millis(400_000)),
        retention_count: Some(6),
        ..ChatConfig::default()
    };
    let users = [first_user(true), first_user(false)];
    for seed in 0..150 {
        let mut draw = Draw::from_seed(seed);
        let mut harness = Harness::with(config.clone(), 1);
        harness.start();
        for _ in 0..60 {
            let user = users[draw.below(2) as usize].clone();
            let id = id_at(harness.host.now_ms - 5 + draw.below(10));
            let key = ["k", "kk", "kkk"][draw.below(3) as usize];
            let text = ["x", "y"][draw.below(2) as usize];
            match draw.below(12) {
                0..=3 => drop(harness.merge(message(&user, id, text))),
                4..=6 => drop(harness.merge(keyed(&user, key, id, Some(text).filter(|_| !draw.one_in(5))))),
                7..=8 => {
                    let content = content(text);
                    let _ = harness.try_run(ChatCommand::SendKeyed { user, key: key.into(), content });
                }
                9 => drop(harness.merge(mark(&user, id))),
                _ => harness.pass(1 + draw.below(90_000)),
            }
            harness.fold();
        }
    }
}
