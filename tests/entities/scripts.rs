//! One script for each planted bug. It must pass without the bug, and fail with it.

use crate::probe::{Also, Probe};
use crate::seeds::{RUNG, check_backup, host};
use bytes::Bytes;
use ringwork::core::knobs;
use ringwork::core::module::store::{KeyspaceId, Store};
use ringwork::core::mutant::{Mutant as DiskMutant, plant as plant_in_disks};
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::simulation::run_script;
use ringwork_sim::host::Pace;
use ringwork_sim::internal::JournalDamage;
use ringwork_sim::network::LinkQuality;
use ringwork_sim::service::Later;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) type Cluster = ringwork::simulation::Cluster<Probe>;
type Changed = Option<Result<Result<usize, String>, EntityError>>;

const KEY: &str = "ann";

fn passes(nodes: u8, script: impl AsyncFn(Cluster) + Copy + 'static) {
    RUNG.take();
    assert_eq!(run_script(host, nodes, script), [""; 0]);
}

fn finds(mutant: Mutant, nodes: u8, script: impl AsyncFn(Cluster) + Copy + 'static) {
    passes(nodes, script);
    RUNG.take();
    plant(Some(mutant));
    assert_ne!(run_script(host, nodes, script), [""; 0], "{mutant:?} is not found");
}

/// Makes a limit 3 or less.
pub(crate) fn shrink(limit: &str) {
    assert!((0..100).inspect(|seed| knobs::shrink(Some(*seed))).any(|_| knobs::bound(limit, 4) < 4));
}

pub(crate) async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// The leader first.
async fn voters_of(cluster: &Cluster, key: &str) -> [u8; 3] {
    let key = key.to_owned();
    let names = cluster.at(1, async move |client| client.voters(&key).await).await.flatten().unwrap();
    Vec::from_iter(names.iter().map(|name| name[1..].parse().unwrap())).try_into().unwrap()
}

/// Waits until the preferred node leads, and all nodes know it.
async fn voters(cluster: &Cluster) -> [u8; 3] {
    pause(4000).await;
    for node in cluster.world().serving() {
        tokens(cluster, node).await.unwrap();
    }
    voters_of(cluster, KEY).await
}

fn change_within(cluster: &Cluster, node: u8, token: u64, also: Vec<Also>, ms: u64) -> Later<Changed> {
    cluster.at(node, async move |client| {
        client.at(KEY).change(token, also).within(Duration::from_millis(ms)).await
    })
}

async fn change(cluster: &Cluster, node: u8, token: u64) {
    change_within(cluster, node, token, Vec::new(), 10_000).await.unwrap().unwrap().unwrap();
}

async fn tokens(cluster: &Cluster, node: u8) -> Result<Vec<u64>, EntityError> {
    cluster.at(node, async |client| client.at(KEY).show().await).await.unwrap().map(|probe| probe.tokens)
}

pub(crate) fn cut(cluster: &Cluster, node: u8, others: &[u8]) {
    for other in others {
        cluster.world().around.network.cut(node, *other);
        cluster.world().around.network.cut(*other, node);
    }
}

pub(crate) async fn kill(cluster: &Cluster, node: u8) {
    cluster.world().machine(node).kill(&cluster.world().around).await;
}

pub(crate) async fn heal(cluster: &Cluster) {
    let world = cluster.world();
    world.around.network.mend_all();
    (1..=world.plan().nodes()).for_each(|node| world.start(node));
    pause(6000).await;
    cluster.quiet().await;
}

fn slow_disks(cluster: &Cluster, nodes: &[u8], ms: u64) {
    nodes.iter().for_each(|node| cluster.world().machine(*node).disk.faults.delay_ms.store(ms, Relaxed));
}

#[test]
fn all_lose_power() {
    finds(Mutant::SkipSync, 3, async |cluster| {
        change(&cluster, 1, 7).await;
        for node in 1..=3 {
            cluster.world().lose_power(node, 0).await;
        }
        heal(&cluster).await;
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![7]));
    });
}

#[test]
fn followers_lose_power_during_their_syncs() {
    finds(Mutant::AcknowledgeBeforeSync, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        slow_disks(&cluster, &[second, third], 80);
        change(&cluster, leader, 7).await;

        kill(&cluster, leader).await;
        for node in [second, third] {
            cluster.world().lose_power(node, 0).await;
        }
        slow_disks(&cluster, &[second, third], 0);
        for node in [second, third] {
            cluster.world().start(node);
        }
        pause(40_000).await;

        assert_eq!(tokens(&cluster, second).await, Ok(vec![7]));
        heal(&cluster).await;
    });
}

#[test]
fn a_read_waits_only_for_the_writes_of_its_key() {
    finds(Mutant::ReadPastOwnWrites, 3, async |cluster| {
        let [leader, ..] = voters(&cluster).await;
        slow_disks(&cluster, &[1, 2, 3], 240);
        let written = change_within(&cluster, leader, 7, Vec::new(), 5000);
        pause(5).await;

        // Some of these keys share the group of the written one.
        let is_read_quickly = |key: String| {
            cluster.at(leader, async move |client| {
                client.at(&key).show().within(Duration::from_millis(180)).await.is_ok()
            })
        };
        let own = is_read_quickly(KEY.to_owned());
        for other in Vec::from_iter((0..60).map(|number| is_read_quickly(number.to_string()))) {
            assert_eq!(other.await, Some(true));
        }
        assert_eq!(own.await, Some(false));

        written.await.unwrap().unwrap().unwrap();
        slow_disks(&cluster, &[1, 2, 3], 0);
    });
}

/// Its rounds go on during a sync, but not for ever. Otherwise it would keep answering the pings of its followers.
#[test]
fn a_leader_whose_sync_hangs_is_replaced() {
    passes(3, async |cluster| {
        let [leader, second, _] = voters(&cluster).await;
        slow_disks(&cluster, &[leader], 240);
        change(&cluster, leader, 6).await;

        // A simulated commit takes an eighth of this time, and its sync all of it.
        slow_disks(&cluster, &[leader], 8000);
        assert!(matches!(change_within(&cluster, second, 7, Vec::new(), 6000).await, Some(Ok(Ok(2)))));

        slow_disks(&cluster, &[leader], 0);
        pause(10_000).await;
        heal(&cluster).await;
        assert_eq!(tokens(&cluster, leader).await, Ok(vec![6, 7]));
    });
}

#[test]
fn a_rebuilt_node_waits_for_its_seeds() {
    passes(3, async |cluster| {
        change(&cluster, 1, 7).await;
        cluster.world().machine(3).wipe(&cluster.world().around, false).await;
        cut(&cluster, 3, &[1, 2]);
        cluster.world().start(3);
        pause(5000).await;
        heal(&cluster).await;

        kill(&cluster, 1).await;
        assert_eq!(tokens(&cluster, 3).await, Ok(vec![7]));
        heal(&cluster).await;
    });
}

#[test]
fn a_late_call_is_unknown() {
    finds(Mutant::RefuseAfterProposal, 3, async |cluster| {
        voters(&cluster).await;
        slow_disks(&cluster, &[1, 2, 3], 200);
        assert_eq!(change_within(&cluster, 1, 7, Vec::new(), 100).await, Some(Err(EntityError::Unknown)));
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![7]));
    });
}

#[test]
fn a_deposed_leader_reads_nothing() {
    finds(Mutant::ReadWithoutMajority, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        cut(&cluster, leader, &[second, third]);
        change(&cluster, second, 7).await;

        let Err(EntityError::Refused(why)) = tokens(&cluster, leader).await else { panic!("a stale read") };
        assert!(why.contains("has no majority"), "{why}");
        heal(&cluster).await;
    });
}

#[test]
fn a_new_leader_has_all_calls() {
    finds(Mutant::ServeBeforeFirstEntry, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        change(&cluster, leader, 7).await;
        kill(&cluster, leader).await;
        slow_disks(&cluster, &[third], 80);

        assert_eq!(tokens(&cluster, second).await, Ok(vec![7]));
        heal(&cluster).await;
    });
}

#[test]
fn a_key_waits_for_its_method() {
    finds(Mutant::UnlockEarly, 3, async |cluster| {
        voters(&cluster).await;
        let slow = cluster.at(1, async |client| client.at(KEY).slowly(7, 2000).await);
        pause(100).await;
        assert_eq!(tokens(&cluster, 2).await, Ok(vec![]));
        change(&cluster, 2, 8).await;
        slow.await;
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![7, 8]));
    });
}

#[test]
fn a_rejected_call_leaves_nothing() {
    finds(Mutant::KeepRejectedRows, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        cut(&cluster, leader, &[second, third]);
        change_within(&cluster, leader, 7, Vec::new(), 500).await;
        change(&cluster, second, 8).await;

        heal(&cluster).await;
        assert_eq!(voters(&cluster).await[0], leader);
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![8]));
    });
}

#[test]
fn a_method_ends_with_its_leadership() {
    finds(Mutant::ProposeUnderLaterLeadership, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        cluster
            .at(leader, async |client| client.at(KEY).slowly(7, 15_000).within(Duration::from_secs(1)).await)
            .await;
        cut(&cluster, leader, &[second, third]);
        change(&cluster, second, 8).await;

        heal(&cluster).await;
        pause(10_000).await;
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![8]));
    });
}

/// How a node loses the last call.
enum Loss {
    Disk,
    Rollback,
    Journal(JournalDamage),
}

/// The third voter lacks a call, the second one loses it, and the first one is down.
async fn lose_a_call(cluster: Cluster, loss: Loss) {
    let world = cluster.world();
    let [leader, second, third] = voters(&cluster).await;
    let snapshot = world.machine(second).disk.copy();
    // Only a witness can notice a rollback. It must do so even if the snapshot is less than a second old.
    for key in 0..8 {
        cluster.at(third, async move |client| client.at(key.to_string()).put("x".into()).await).await;
    }
    cut(&cluster, third, &[leader, second]);
    let commits = world.machine(second).disk.commits();
    change(&cluster, leader, 7).await;

    kill(&cluster, leader).await;
    let machine = world.machine(second);
    match loss {
        Loss::Disk => machine.wipe(&world.around, true).await,
        Loss::Rollback => machine.set_back(&world.around, &snapshot, true).await,
        Loss::Journal(how) => {
            let back = machine.disk.commits() - commits - 1;
            machine.damage_journal(&world.around, back as usize, how, true).await;
        }
    }
    pause(6000).await;
    world.around.network.mend_all();
    world.start(second);
    pause(12_000).await;
    for node in [second, third] {
        assert!(matches!(tokens(&cluster, node).await, Err(EntityError::Refused(_))));
    }

    heal(&cluster).await;
    assert_eq!(tokens(&cluster, second).await, Ok(vec![7]));
}

#[test]
fn an_emptied_disk_has_no_vote() {
    finds(Mutant::KeepReplicaId, 3, async |cluster| lose_a_call(cluster, Loss::Disk).await);
}

#[test]
fn a_rolled_back_disk_has_no_vote() {
    finds(Mutant::KeepReplicaId, 3, async |cluster| lose_a_call(cluster, Loss::Rollback).await);
}

#[test]
fn a_missing_group_stays_missing() {
    finds(Mutant::CreateMissingGroup, 3, async |cluster| lose_a_call(cluster, Loss::Disk).await);
}

#[test]
fn a_cut_journal_has_no_vote() {
    for mutant in [DiskMutant::TrustCutJournal, DiskMutant::ForgetSyncedCommits] {
        let script = async |cluster| lose_a_call(cluster, Loss::Journal(JournalDamage::Cut)).await;
        passes(3, script);
        plant_in_disks(Some(mutant));
        assert_ne!(run_script(host, 3, script), [""; 0], "{mutant:?} is not found");
        plant_in_disks(None);
    }
}

/// The keyspace with the rows of `KEY` on a node, and the keys of these rows.
fn rows_of_key(cluster: &Cluster, node: u8) -> (KeyspaceId, Vec<Bytes>) {
    let disk = &cluster.world().machine(node).disk;
    let has_key = |row: &Bytes| row.windows(KEY.len()).any(|part| part == KEY.as_bytes());
    let rows = |keyspace| Vec::from_iter(disk.keys(&keyspace).into_iter().filter(has_key));
    let all = disk.memory.keyspaces().unwrap().into_iter().map(|keyspace| (keyspace.clone(), rows(keyspace)));
    all.into_iter().find(|(_, rows)| !rows.is_empty()).unwrap()
}

#[test]
fn two_damaged_replicas_heal_from_the_third() {
    // The good one may be the last choice for a leader.
    for good in 1..=2 {
        passes(3, async move |cluster| {
            let voters = voters(&cluster).await;
            let leader = voters[0];
            change(&cluster, leader, 7).await;
            pause(1000).await;
            for node in [leader, voters[3 - good]] {
                let (keyspace, rows) = rows_of_key(&cluster, node);
                cluster.world().machine(node).disk.damage_rows(&keyspace, rows);
            }

            assert_eq!(tokens(&cluster, leader).await, Ok(vec![7]));
            heal(&cluster).await;
            kill(&cluster, voters[good]).await;
            assert_eq!(tokens(&cluster, leader).await, Ok(vec![7]));
            heal(&cluster).await;
        });
    }
}

#[test]
fn a_replica_that_differs_is_replaced() {
    let comparing = |node| host(node).scrub_every(Duration::from_secs(10), u64::MAX);
    for place in 0..2 {
        let violations = run_script(comparing, 3, async move |cluster: Cluster| {
            let voters = voters(&cluster).await;
            change(&cluster, 1, 7).await;
            pause(1000).await;
            let (keyspace, rows) = rows_of_key(&cluster, voters[place]);
            let disk = &cluster.world().machine(voters[place]).disk;
            rows.iter().for_each(|row| disk.falsify(&keyspace, row.clone(), None));

            pause(40_000).await;
            cluster.quiet().await;
            assert_eq!(rows_of_key(&cluster, voters[place]).1, rows_of_key(&cluster, voters[2]).1);
            assert_eq!(tokens(&cluster, 1).await, Ok(vec![7]));
        });
        assert_eq!(violations, [""; 0]);
    }
}

/// A call takes effect, its answer is lost, and its node is paused before it can repeat it.
async fn lose_an_answer(cluster: &Cluster) -> (u8, u8, Later<Changed>) {
    let voters = voters(cluster).await;
    let caller = (1..=4).find(|node| !voters.contains(node)).unwrap();
    cluster.world().around.network.cut(voters[0], caller);
    let call = change_within(cluster, caller, 7, Vec::new(), 90_000);

    pause(100).await;
    cluster.world().machine(caller).set_pace(Pace::Stopped);
    cluster.world().around.network.reset_between(voters[0], caller);
    assert_eq!(tokens(cluster, voters[0]).await, Ok(vec![7]));
    (voters[0], caller, call)
}

/// The caller must see the reset before the link is back, or it would still get the answer.
async fn resume(cluster: &Cluster, caller: u8) {
    cluster.world().machine(caller).set_pace(Pace::Running);
    pause(10).await;
    cluster.world().around.network.mend_all();
}

#[test]
fn a_copy_has_the_receipts() {
    finds(Mutant::CopyWithoutReceipts, 4, async |cluster| {
        let world = cluster.world();
        let (leader, caller, call) = lose_an_answer(&cluster).await;
        world.machine(leader).wipe(&world.around, true).await;
        world.start(leader);
        pause(30_000).await;
        let names = cluster.at(leader, async |client| client.voters(KEY).await).await.flatten().unwrap();
        assert_eq!(names[0], format!("n{leader}"));

        resume(&cluster, caller).await;
        assert_eq!(call.await, Some(Ok(Ok(1))));
        heal(&cluster).await;
    });
}

#[test]
fn a_forgotten_call_does_not_run() {
    shrink("seconds of a receipt");
    finds(Mutant::RunForgottenCall, 4, async |cluster| {
        let (_, caller, call) = lose_an_answer(&cluster).await;
        pause(10_000).await;
        resume(&cluster, caller).await;

        assert_eq!(call.await, Some(Err(EntityError::Unknown)));
        assert_eq!(tokens(&cluster, caller).await, Ok(vec![7]));
    });
}

#[test]
fn timers_that_find_the_budget_used_up_fire_later() {
    let has_no_budget_or_credit =
        |_| ["seconds with a budget", "credit for jobs"].map(|it| knobs::bound(it, 4)) == [1; 2];
    assert!((0..1000).inspect(|seed| knobs::shrink(Some(*seed))).any(has_no_budget_or_credit));

    finds(Mutant::ForgetPausedJobs, 3, async |cluster| {
        let [leader, ..] = voters(&cluster).await;
        let keys = || (0..120).map(|number| (format!("k{number}"), 5000 + number % 2 * 2000));
        let set_timers = cluster.at(leader, async move |client| {
            try_join_all(keys().map(|(key, ms)| client.at(key).change(7, vec![Also::Timer(ms)]))).await
        });
        set_timers.await.unwrap().unwrap();

        pause(15_000).await;
        let shown = cluster
            .at(leader, async move |client| try_join_all(keys().map(|(key, _)| client.at(key).show())).await);
        assert!(shown.await.unwrap().unwrap().iter().all(|probe| probe.tokens == [7, 8]));
    });
}

#[test]
fn a_timer_runs_once() {
    finds(Mutant::RemoveTimerSeparately, 3, async |cluster| {
        let [leader, second, _] = voters(&cluster).await;

        // With quick syncs, the leader sends one entry at a time.
        cluster.world().machine(leader).disk.faults.usual_ms.store(0, Relaxed);
        for token in 1..=3 {
            change(&cluster, leader, token).await;
        }

        change_within(&cluster, leader, 7, vec![Also::Timer(1000)], 1000).await;
        pause(900).await;
        slow_disks(&cluster, &[leader], 400);
        pause(300).await;
        kill(&cluster, leader).await;
        slow_disks(&cluster, &[leader], 0);

        heal(&cluster).await;
        assert_eq!(tokens(&cluster, second).await, Ok(vec![1, 2, 3, 7, 8]));
    });
}

#[test]
fn an_effect_waits_for_the_commit() {
    finds(Mutant::SendBeforeCommit, 3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        cut(&cluster, leader, &[second, third]);
        change_within(&cluster, leader, 7, vec![Also::Ring], 500).await;
        change(&cluster, second, 8).await;

        heal(&cluster).await;
        assert!(RUNG.take().is_empty());
    });
}

#[test]
fn a_backup_has_the_sum() {
    finds(Mutant::SendDuringBackup, 3, async |cluster| {
        // So n3 takes its snapshots long after n2.
        let latency = Duration::from_millis(80);
        let slow = LinkQuality { latency_min: latency, latency_max: latency, lost_per_thousand: 0 };
        cluster.world().around.network.set_local_weather(1, 3, Some(slow));
        let payers = [2, 3, 2, 3, 2, 3].map(|node| {
            cluster.at(node, async |client| {
                for _ in 0..60 {
                    let transfer = Also::Transfer(client.below(20).to_string(), 1);
                    client.at(client.below(20).to_string()).change(0, vec![transfer]).await.unwrap().unwrap();
                }
            })
        });
        for _ in 0..10 {
            cluster.at(1, async |client| check_backup(&client).await).await;
        }
        futures_util::future::join_all(payers).await;
    });
}

#[test]
fn an_idle_group_runs_its_timer() {
    finds(Mutant::NeverCampaignWhenIdle, 3, async |cluster| {
        let [leader, ..] = voters(&cluster).await;
        change_within(&cluster, leader, 7, vec![Also::Timer(3000)], 1000).await;
        pause(1000).await;
        kill(&cluster, leader).await;

        pause(3000).await;
        assert!(RUNG.take().contains(&8));
        heal(&cluster).await;
    });
}

#[test]
fn a_second_run_repeats_no_inner_call() {
    passes(3, async |cluster| {
        let [leader, second, _] = voters(&cluster).await;
        let call = cluster.at(second, async |client| client.at(KEY).forward("bob".into()).await);
        pause(1000).await;
        kill(&cluster, leader).await;

        assert_eq!(call.await, Some(Ok(Ok(()))));
        assert_eq!(cluster.at(second, async |client| client.at("bob").count().await).await, Some(Ok(2)));
        heal(&cluster).await;
    });
}

#[test]
fn the_majority_may_need_a_copy() {
    shrink("KiB of a log");
    passes(3, async |cluster| {
        let [leader, second, third] = voters(&cluster).await;
        kill(&cluster, third).await;
        for token in 0..200 {
            change(&cluster, leader, token).await;
        }
        kill(&cluster, leader).await;
        cluster.world().start(third);

        pause(10_000).await;
        change(&cluster, second, 200).await;
        heal(&cluster).await;
    });
}

#[test]
fn idle_groups_are_silent() {
    passes(3, async |cluster| {
        let sent = || {
            let metrics = |node| {
                let hooks = cluster.world().machine(node).core().unwrap().entity_hooks().unwrap();
                ringwork::runtime::platform::metrics::Metrics::text_of(|metrics| {
                    hooks.health.add_metrics(metrics)
                })
            };
            [1, 2, 3].map(metrics)
        };
        change(&cluster, 1, 7).await;
        pause(6000).await;

        let before = sent();
        pause(30_000).await;
        assert!(before[0].contains("raft_messages"));
        assert_eq!(sent(), before);
    });
}

#[test]
fn a_call_goes_round_a_broken_link() {
    passes(3, async |cluster| {
        let [leader, second, _] = voters(&cluster).await;
        cut(&cluster, leader, &[second]);
        change(&cluster, second, 7).await;
        assert_eq!(tokens(&cluster, second).await, Ok(vec![7]));
        heal(&cluster).await;
    });
}

#[test]
fn too_many_calls_are_refused() {
    passes(1, async |cluster| {
        let outcomes = cluster.at(1, async |client| {
            client.at(KEY).count().await.unwrap();
            let endless = client.at(KEY).slowly(7, 100_000).within(Duration::from_secs(90));
            let put = |_| client.at(KEY).put("x".into()).within(Duration::from_secs(1)).into_future();
            tokio::join!(biased; endless.into_future(), futures_util::future::join_all((0..1030).map(put)))
        });

        let (endless, puts) = outcomes.await.unwrap();
        assert!(matches!(endless, Err(EntityError::Failed(why)) if why.contains("more than 60s")));
        assert_eq!(puts.iter().filter(|put| matches!(put, Err(EntityError::Refused(_)))).count(), 6);
        change(&cluster, 1, 8).await;
        assert_eq!(tokens(&cluster, 1).await, Ok(vec![8]));
    });
}

#[test]
fn an_effect_waits_for_no_clock() {
    // In a larger cluster the others would correct the clock.
    passes(1, async |cluster| {
        slow_disks(&cluster, &[1], 100);
        let call = change_within(&cluster, 1, 7, vec![Also::Ring], 10_000);
        pause(20).await;
        cluster.world().machine(1).clock.set_skew_ms(-3_600_000);

        assert_eq!(call.await, Some(Ok(Ok(1))));
        pause(5000).await;
        assert!(RUNG.take().contains(&7));
    });
}

#[test]
fn past_a_limit_nothing_changes() {
    passes(1, async |cluster| {
        let calls = cluster.at(1, async |client| {
            let change = |also| client.at(KEY).change(99, vec![also]);
            for token in 0..11 {
                client.at(KEY).change(token, vec![Also::Timers(990)]).await.unwrap().unwrap();
            }
            let before = client.at(KEY).show().await.unwrap();

            for (error, text) in [
                (client.at(KEY).put(" ".repeat(1 << 20)).await.err(), "bytes of arguments"),
                (client.at(KEY).reply_with(2 << 20).await.err(), "bytes in a reply"),
                (change(Also::Ring).once("k".repeat(129)).await.err(), "128"),
                (change(Also::Ring).within(Duration::from_secs(91)).await.err(), "90"),
                (change(Also::PublishLarge(1, 1 << 16)).await.err(), "bytes in an event"),
                (change(Also::PublishLarge(70, 60_000)).await.err(), "bytes of events"),
                (change(Also::Delete).await.err(), "timers of a key"),
                (client.at(KEY).slowly(99, 61_000).within(Duration::from_secs(90)).await.err(), "60"),
            ] {
                assert!(
                    error.as_ref().is_some_and(|error| error.to_string().contains(text)),
                    "{text}: {error:?}"
                );
            }
            assert_eq!(client.at(KEY).show().await, Ok(before));
        });
        calls.await.unwrap();
    });
}

#[test]
fn a_key_that_is_created_again_has_no_old_events() {
    passes(1, async |cluster| {
        let calls = cluster.at(1, async |client| {
            for (token, also) in [(1, vec![]), (2, vec![Also::Delete]), (3, vec![])] {
                client.at(KEY).change(token, also).await.unwrap().unwrap();
            }

            let first_after = async |id| client.entities::<Probe>().follow(KEY, Some(id)).await?.next().await;
            for id in [0, 1] {
                assert!(matches!(first_after(id).await, Err(EntityError::Behind { newest: 3, .. })));
            }
            assert_eq!(first_after(2).await.unwrap().parse::<u64>().unwrap(), 3);
        });
        calls.await.unwrap();
    });
}

#[test]
fn too_many_followers_are_refused() {
    passes(1, async |cluster| {
        let calls = cluster.at(1, async |client| {
            let probes = client.entities::<Probe>();
            let mut followers = Vec::new();
            for _ in 0..1024 {
                followers.push(probes.follow(KEY, None).await.unwrap());
            }
            assert!(matches!(probes.follow(KEY, None).await, Err(EntityError::Refused(_))));

            followers.pop();
            assert!(probes.follow(KEY, None).await.is_ok());
        });
        calls.await.unwrap();
    });
}
