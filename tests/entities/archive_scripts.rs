//! The archive in the simulator: each of its cuts keeps the sum, and the last one has all acknowledged calls.

use crate::probe::{Also, Probe};
use crate::scripts::{Cluster, heal, kill, pause};
use crate::seeds::{chosen, host};
use crate::trip::Trip;
use crate::trip_scripts;
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::simulation::{Client, run_script, simulate_with};
use std::collections::BTreeSet;

const KEYS: [&str; 6] = ["ann", "bob", "eve", "joe", "sue", "tom"];

async fn transfer(client: &Client<impl Entity>) {
    let (token, also) =
        (client.below(1 << 50), vec![Also::Transfer(client.pick(&KEYS).into(), 1 + client.below(80) as i64)]);
    if let Ok(Ok(_)) = client.entities::<Probe>().at(client.pick(&KEYS)).change(token, also).await {
        client.notes::<BTreeSet<u64>>().borrow_mut().insert(token);
    }
}

/// Returns the number of cuts.
async fn follow(client: &Client<impl Entity>) -> Result<usize, EntityError> {
    let acknowledged = client.notes::<BTreeSet<u64>>().borrow().clone();
    let cuts = client.archive().await?;
    for rows in &cuts {
        assert_eq!(
            rows.iter().filter_map(|(_, row)| row["cents"].as_i64()).sum::<i64>(),
            0,
            "the sum at a cut"
        );
    }

    if let Some(last) = cuts.last() {
        let tokens = last.iter().filter_map(|(_, row)| row["tokens"].as_array()).flatten();
        assert!(
            acknowledged.is_subset(&tokens.filter_map(|token| token.as_u64()).collect()),
            "a call is missing"
        );
    }
    Ok(cuts.len())
}

#[test]
fn cuts_and_runs_hold_under_faults() {
    let step = async |client: Client<Trip>| {
        match client.below(12) {
            0 => drop(follow(&client).await),
            1..4 => trip_scripts::step(&client).await,
            _ => transfer(&client).await,
        }
        pause(client.below(400)).await;
    };
    let check = async |client: Client<Trip>| {
        // A gap takes one of these, and the snapshot another.
        drop((follow(&client).await, follow(&client).await));
        assert!(follow(&client).await.unwrap() > 0);
        trip_scripts::check(client).await;
    };
    simulate_with(|node| node.entity::<Probe>(), chosen(0..6), step, check);
}

/// The clock of one node is ahead, so its replies are the first to have a new cut.
async fn transfers_with_a_fast_clock(cluster: Cluster) {
    pause(4000).await;
    for round in 1..60 {
        let work = cluster.at(1, async |client| {
            transfer(&client).await;
            pause(100).await;
            follow(&client).await.unwrap();
        });
        cluster.world().machine(1 + round as u8 % 3).clock.set_skew_ms(round * 1000);
        work.await;
    }
}

#[test]
fn planted_bugs_are_found() {
    assert_eq!(run_script(host, 3, transfers_with_a_fast_clock), [""; 0]);
    for mutant in [Mutant::ReplyWithoutCut, Mutant::ApplyPartialCut] {
        plant(Some(mutant));
        assert_ne!(run_script(host, 3, transfers_with_a_fast_clock), [""; 0], "{mutant:?} is not found");
    }
}

#[test]
fn logs_wait_within_their_limit() {
    let script = async |cluster: Cluster| {
        let write = async |client: Client<Probe>| {
            for _ in 0..400 {
                transfer(&client).await
            }
        };
        let archive = async || cluster.at(1, async |client| follow(&client).await).await.unwrap();
        pause(4000).await;
        assert_eq!([archive().await, archive().await], [Ok(0), Ok(1)]);

        for node in [2, 3] {
            kill(&cluster, node).await;
            cluster.at(1, write).await;
            heal(&cluster).await;
        }
        assert!(archive().await.unwrap() > 2);

        crate::scripts::shrink("KiB of a log");
        cluster.at(1, write).await;
        assert_eq!(
            [archive().await, archive().await, archive().await],
            [Err(EntityError::Conflict), Ok(0), Ok(1)]
        );
    };
    assert_eq!(run_script(host, 3, script), [""; 0]);
}
