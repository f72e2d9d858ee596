//! Green means that it works (P14). Links break one way, between one pair, or for large packets only; a node takes no
//! connections; name servers fall silent; rollouts add, drop or break a module; disks fill. At random moments `oracle`
//! tests what the verdicts predict. That a plan fits is tested by `capacity`.
//!
//! `VERDICT_SEEDS=1000..1500` chooses other seeds.

mod oracle;
mod release;

use crate::automation::{Orchestrator, run_program};
use crate::client::Kind;
use oracle::Oracle;
use release::{ARCHIVE, CACHE, Defect, LEDGER, RELEASE, Release};
use ringwork_cluster::context::automation::{AUTOMATIC, EXCLUDED, NOBODY};
use ringwork_core::mutant::{Mutant, plant};
use std::time::Duration;
use tokio::time::sleep;

const EPISODES: u64 = 13;
/// How long a rollout waits for a node before it gives up.
const ROLLOUT_PATIENCE: Duration = Duration::from_secs(40);
const BEYOND_LATE_COPIES: Duration = Duration::from_secs(25);
const DISK_BYTES: u64 = 64 << 20;
const RESERVE_BYTES: u64 = 64 << 10;

const ROLLOUT_STALLS: &str = "a sound rollout stalls";
const ROLLOUT_GOES_ON: &str = "a broken rollout goes on";

struct Story<'a> {
    cluster: &'a Orchestrator,
    oracle: Oracle<'a>,
}

impl Story<'_> {
    fn note(&self, what: &str) {
        self.cluster.history.note(what);
    }

    fn one_in(&self, count: usize) -> bool {
        self.cluster.history.below(count) == 0
    }

    async fn restart(&self, node: u16) {
        self.note(&format!("n{node} restarts"));
        self.cluster.kill(node).await;
        self.cluster.history.pause_up_to(3000).await;
        self.cluster.start(node);
    }

    async fn test_at_random_moments(&self) {
        for _ in 0..2 {
            self.cluster.history.pause_up_to(12_000).await;
            self.oracle.test_verdicts().await;
        }
    }

    /// One link fails, in one direction or both. Everything goes round it, also after a restart.
    async fn broken_link(&self, loses_only_large: bool) {
        let [one, other] = self.cluster.any(2)[..] else { unreachable!() };
        let directions = [(one, other), (other, one)];
        let directions = &directions[..1 + self.cluster.history.below(2)];
        self.note(&format!("{directions:?} is broken; only for large packets: {loses_only_large}"));

        let network = self.cluster.fleet().network();
        for (from, to) in directions.iter().map(|(from, to)| (*from as u8, *to as u8)) {
            if loses_only_large { network.narrow(from, to) } else { network.cut(from, to) }
        }
        self.oracle.assert_all_is_served(oracle::NOT_ROUTED_ROUND).await;

        self.restart(self.cluster.any(1)[0]).await;
        self.oracle.assert_all_is_served(oracle::NOT_ROUTED_ROUND).await;

        let problems = self.oracle.doctor(self.cluster.any(1)[0]).await.unwrap_err();
        let names_link = |text: &str| [one, other].iter().all(|node| text.contains(&format!("n{node}")));
        assert!(problems.split("; ").any(names_link), "doctor does not name the link: {problems}");
        self.test_at_random_moments().await;

        for relay in self.cluster.running().into_iter().filter(|node| ![one, other].contains(node)) {
            self.oracle.test_spared(relay).await;
        }
    }

    /// One node has a wrong MTU towards all others, so no relay can help.
    async fn narrow_node(&self) {
        let mut others = self.cluster.any(self.cluster.running().len());
        let node = others.pop().unwrap();
        self.note(&format!("n{node} loses all large packets"));

        // It may come to serve alone, and then has writes that the others cannot read yet.
        self.cluster.history.avoid(&[node]).await;
        let network = self.cluster.fleet().network();
        for other in &others {
            network.narrow(node as u8, *other as u8);
            network.narrow(*other as u8, node as u8);
        }
        self.test_at_random_moments().await;

        // What it has missed before it was seen as down is in no hints, and the late copies have been given up.
        sleep(BEYOND_LATE_COPIES).await;
        if self.one_in(2) {
            self.cluster.stop_supervising(node);
            self.cluster.fleet().stop(node).await;
            self.cluster.start(node);
        }
        self.note("the MTU is corrected");
        network.mend_all();
        for at in others.iter().cycle().take(100) {
            // A list may fail, but it must not lack a key.
            let _ = self.cluster.history.list(*at, Kind::Kv).await;
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// No side has a majority: two halves lose each other's large packets, or all nodes do. Each side has to serve.
    async fn narrow_everywhere(&self) {
        let nodes = self.cluster.running();
        let sides = if nodes.len().is_multiple_of(2) { 2 } else { nodes.len() };
        self.note(&format!("{sides} sides lose each other's large packets"));

        // No side can read what the others write meanwhile.
        self.cluster.history.avoid(&nodes).await;
        for (place, from) in nodes.iter().enumerate() {
            for (_, to) in nodes.iter().enumerate().filter(|(other, _)| other % sides != place % sides) {
                self.cluster.fleet().network().narrow(*from as u8, *to as u8);
            }
        }

        let serve = async || self.oracle.all_are_ready_and_serve().await;
        for _ in 0..2 {
            let served = self.oracle.within(ROLLOUT_PATIENCE, serve).await;
            assert!(served.is_ok(), "a side does not serve: {served:?}");
            sleep(Duration::from_secs(20)).await;
        }
    }

    /// One node takes no connections, so it has to open all of them, whichever id it has.
    async fn firewalled_node(&self) {
        let [node, other] = self.cluster.any(2)[..] else { unreachable!() };
        self.note(&format!("n{node} takes no connections"));
        self.cluster.fleet().network().firewall(node as u8);

        // It would serve alone until it is connected, and have writes that the others cannot read yet.
        self.cluster.history.avoid(&[node]).await;
        self.restart(node).await;
        sleep(Duration::from_secs(10)).await;
        self.oracle.assert_all_is_served(oracle::NOT_ROUTED_ROUND).await;

        let problems = self.oracle.doctor(other).await.unwrap_err();
        assert!(problems.contains(&format!("cannot connect to n{node}")), "doctor says: {problems}");
        self.test_at_random_moments().await;
    }

    async fn silent_name_server(&self) {
        let [one, other] = self.cluster.any(2)[..] else { unreachable!() };
        self.note(&format!("the name server is silent, and the connections of n{one} and n{other} break"));
        let network = self.cluster.fleet().network();
        self.cluster.running().into_iter().for_each(|node| network.silence_name_server(node as u8));
        network.reset_between(one as u8, other as u8);
        self.test_at_random_moments().await;

        // A tunnel has to wait for the name server at both of its first two nodes.
        if self.one_in(2) {
            network.cut(one as u8, other as u8);
            let has_tunnel = async || self.oracle.has_tunnel(one);
            let opened = self.oracle.within(ROLLOUT_PATIENCE, has_tunnel).await;
            assert!(opened.is_ok(), "{}: {opened:?}", oracle::NOT_ROUTED_ROUND);
            return;
        }

        // A node that restarts has forgotten all addresses, and learns them from those that connect to it.
        if self.one_in(2) {
            self.cluster.history.avoid(&[one]).await;
            self.restart(one).await;
            self.oracle.assert_all_is_served("a node stays out without a name server").await;
            self.test_at_random_moments().await;
        }
    }

    /// Waits for a restarted node as the manual says.
    async fn assert_may_go_on(&self, node: u16) {
        let may_go_on = async || {
            self.oracle.is_back(node).await?;
            self.oracle.safe(node).await
        };
        let waited = self.oracle.within(ROLLOUT_PATIENCE, may_go_on).await;
        assert!(waited.is_ok(), "{ROLLOUT_STALLS} at n{node}: {waited:?}");
    }

    async fn roll_out(&self, release: Release, after_each: impl AsyncFn(u16)) {
        self.note(&format!("{release:?} is rolled out"));
        RELEASE.set(release);
        for node in self.cluster.any(self.cluster.running().len()) {
            self.oracle.test_stop(node).await;
            self.assert_may_go_on(node).await;
            after_each(node).await;
            self.assert_may_go_on(node).await;
        }
    }

    /// Clients may use the new module at once, at the nodes that have it.
    async fn add_module<const MODULE: usize>(&self, release: Release) {
        let is_used_early = self.one_in(2);
        let written = std::cell::RefCell::new(Vec::new());
        let write = async |node| {
            for key in (0..if is_used_early { 4 } else { 0 }).map(|_| self.oracle.new_key()) {
                let call = self.oracle.call::<MODULE>(node, key.clone(), Some(key.clone())).await;
                written.borrow_mut().extend(call.ok().map(|_| key));
            }
        };
        self.roll_out(release, write).await;

        for key in written.take() {
            let read = async || self.oracle.call::<MODULE>(self.cluster.any(1)[0], key.clone(), None).await;
            assert_eq!(self.cluster.history.until(read).await, Some(key.clone()), "a write is lost");
        }
    }

    async fn break_module(&self) {
        let (sound, node) = (RELEASE.get(), self.cluster.any(1)[0]);
        let defect = [Defect::Panics, Defect::PanicsLater, Defect::Waits][self.cluster.history.below(3)];
        self.note(&format!("a release with an actor that {defect:?} is rolled out"));
        RELEASE.set(Release { defect: Some(defect), ..sound });
        self.restart(node).await;
        RELEASE.set(sound);

        let may_go_on = async || self.oracle.is_back(node).await.or(self.oracle.safe(node).await);
        assert!(self.oracle.within(ROLLOUT_PATIENCE, may_go_on).await.is_err(), "{ROLLOUT_GOES_ON}");
        assert!(self.oracle.doctor(node).await.is_err_and(|problems| problems.contains("the module ledger")));
        self.oracle.test_verdicts().await;

        // The probe stops waiting for a node to catch up while another member is down, but not for its program.
        let others = Vec::from_iter(self.cluster.running().into_iter().filter(|other| *other != node));
        if others.len() > 2 {
            self.cluster.kill(others[0]).await;
            let is_back = self.oracle.within(ROLLOUT_PATIENCE, async || self.oracle.is_back(node).await);
            assert!(is_back.await.is_err(), "{ROLLOUT_GOES_ON} while a member is down");
            self.cluster.start(others[0]);
        }
        self.restart(node).await;
    }

    /// A module is added to all nodes but one, and rolled back. Clients write to it while each node is away.
    async fn roll_back_module(&self, without: Release) {
        if without.has_archive {
            return;
        }
        let mut nodes = self.cluster.any(self.cluster.running().len());
        nodes.pop();
        RELEASE.set(Release { has_archive: true, ..without });
        for node in &nodes {
            self.restart(*node).await;
            self.assert_may_go_on(*node).await;
        }

        RELEASE.set(without);
        while let Some(node) = nodes.pop() {
            self.note(&format!("n{node} is rolled back"));
            self.cluster.kill(node).await;
            self.cluster.history.pause_up_to(3000).await;
            for at in nodes.repeat(3) {
                let _ = self.oracle.call::<ARCHIVE>(at, self.oracle.new_key(), Some(String::new())).await;
            }
            self.cluster.start(node);
            self.assert_may_go_on(node).await;
        }
    }

    /// No write can get its quorum, and that must not cost the reads theirs.
    async fn full_disks(&self) {
        let keys = [(); 8].map(|()| self.oracle.new_key());
        let mut full = self.cluster.any(self.cluster.running().len());
        let roomy = full.pop().unwrap();
        for key in &keys {
            let write = async || self.oracle.call::<LEDGER>(roomy, key.clone(), Some(key.clone())).await;
            self.cluster.history.until(write).await;
        }

        self.note(&format!("the disks of {full:?} are full"));
        let leave_free = |bytes| {
            for disk in full.iter().map(|node| self.cluster.fleet().disk(*node)) {
                disk.capacity().set_size(DISK_BYTES, RESERVE_BYTES);
                disk.capacity().leave_free(bytes);
            }
        };
        // A write that is under way may still be refused by a replica.
        self.cluster.history.avoid(&self.cluster.running()).await;
        sleep(Duration::from_secs(2)).await;
        leave_free(Some(RESERVE_BYTES / 2));
        sleep(Duration::from_secs(2)).await;

        for key in &keys {
            let refused = self.oracle.call::<LEDGER>(roomy, self.oracle.new_key(), Some(String::new())).await;
            assert!(refused.as_ref().is_err_and(|why| why.contains("disk")), "{refused:?}");
            assert_eq!(self.oracle.call::<LEDGER>(roomy, key.clone(), None).await, Ok(Some(key.clone())));
        }
        // Full nodes stay ready, because they serve reads.
        assert!(self.oracle.doctor(roomy).await.is_err() && self.oracle.safe(roomy).await.is_err());
        leave_free(None);
    }

    async fn grow_and_shrink(&self) {
        self.cluster.set(AUTOMATIC, true.to_string()).await;
        self.cluster.grow_to(self.cluster.running().len() + 1).await;

        let mut staying = self.cluster.running();
        let leaver = staying.pop().unwrap();
        self.cluster.stop_supervising(leaver);
        self.cluster.set(EXCLUDED, format!("n{leaver}")).await;
        self.cluster.wait_for_members(&staying).await;

        self.cluster.kill(leaver).await;
        self.cluster.set(EXCLUDED, NOBODY.to_owned()).await;
        self.cluster.set(AUTOMATIC, false.to_string()).await;
    }

    async fn play(&self, seed: u64) {
        self.cluster.grow_to(3 + (seed / EPISODES % 3) as usize).await;
        // The automation would remove a node that is cut off.
        self.cluster.set(AUTOMATIC, false.to_string()).await;

        for episode in [seed % EPISODES, self.cluster.history.below(EPISODES as usize) as u64] {
            self.oracle.assert_all_turn_green().await;
            let release = RELEASE.get();
            match episode {
                0 => self.broken_link(false).await,
                1 => self.broken_link(true).await,
                2 => self.narrow_node().await,
                3 => self.silent_name_server().await,
                4 => self.add_module::<CACHE>(Release { has_cache: true, ..release }).await,
                5 => self.add_module::<ARCHIVE>(Release { has_archive: true, ..release }).await,
                6 => self.roll_out(Release { lacks_drafts: true, ..release }, async |_| {}).await,
                7 => self.break_module().await,
                8 => self.grow_and_shrink().await,
                9 => self.full_disks().await,
                10 => self.firewalled_node().await,
                11 => self.narrow_everywhere().await,
                _ => self.roll_back_module(release).await,
            }

            self.note("all faults end");
            self.cluster.fleet().network().mend_all();
            self.oracle.assert_all_turn_green().await;
            self.cluster.history.avoid(&[]).await;
            // The data of a module that no longer runs would keep partitions from moving.
            if episode == EPISODES - 1 {
                break;
            }
        }

        self.oracle.test_verdicts().await;
        self.cluster.history.check_all(self.cluster.any(1)[0]).await;
    }
}

fn run(seed: u64) -> Result<(), String> {
    RELEASE.take();
    run_program(seed, release::modules, async |cluster| {
        let story = Story { cluster, oracle: Oracle::new(cluster) };
        tokio::select! {
            biased;
            () = story.oracle.watch_settled() => {}
            () = story.play(seed) => {}
        }
    })
}

#[test]
fn seeds_pass() {
    crate::assert_seeds_pass("VERDICT_SEEDS", 0..2 * EPISODES, run);
}

#[test]
fn seeds_find_the_planted_bugs() {
    for (episode, mutant, violation) in [
        (0, Mutant::NeverTunnel, oracle::NOT_ROUTED_ROUND),
        (0, Mutant::StopOnlyRelay, oracle::SAFE_IS_WRONG),
        (0, Mutant::SpareOnlyRelay, oracle::SPARED_IS_WRONG),
        (2, Mutant::ReadyWithoutConnections, oracle::READY_IS_WRONG),
        (7, Mutant::HideFailingActors, ROLLOUT_GOES_ON),
        (8, Mutant::SettleBeforeDeparture, oracle::SETTLED_IS_WRONG),
    ] {
        plant(Some(mutant));
        // These seeds have three nodes.
        let mut seeds = (episode..).step_by(3 * EPISODES as usize).take(6);
        assert!(
            seeds.any(|seed| run(seed).is_err_and(|why| why.contains(violation))),
            "{mutant:?} is not found"
        );
    }
}
