//! Disks have sizes, and other programs fill them (P20). The cluster meets joins, leaves, removals, hints, rebuilds and
//! a raise of the number of copies without room: in even seeds with the automation, in odd ones with an operator. No
//! node ends or digs into its reserve, no change begins that does not fit, and with room every wait ends.
//!
//! `CAPACITY_SEEDS=1000..1500` chooses other seeds.

use crate::automation::{BEYOND_REMOVAL, MACHINES, Orchestrator, run_with};
use crate::client::{KINDS, Kind};
use ringwork_cluster::cluster::administration::{Administration, AdministrationRefusal, Change};
use ringwork_cluster::context::automation::{AUTOMATIC, EXCLUDED, NOBODY};
use ringwork_core::cluster::membership::Status;
use ringwork_core::module::store::Space;
use ringwork_core::mutant::{Mutant, plant};
use ringwork_runtime::node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const EPISODES: u64 = 6;
const DISK_BYTES: u64 = 64 << 20;
const RESERVE_BYTES: u64 = 64 << 10;
/// Room for the light load, but for no partition.
const SCARCE_BYTES: u64 = RESERVE_BYTES + RESERVE_BYTES / 8 + 4000;
const VALUE_BYTES: usize = 3000;
/// What was under way when a disk became full may still arrive. That is less than a node's share.
const OVERRUN_BYTES_MAX: u64 = 100_000;
const A_WHILE: Duration = Duration::from_secs(20);

const OVERRUN: &str = "digs into its reserve";
const BEGUN: &str = "a change that does not fit was begun";

struct Story<'a> {
    cluster: &'a Orchestrator,
    has_operator: bool,
}

impl Story<'_> {
    fn leave_free(&self, machines: &[u16], free_bytes: Option<u64>) {
        self.cluster.history.note(&format!("{machines:?} have {free_bytes:?} bytes free"));
        machines
            .iter()
            .for_each(|machine| self.cluster.fleet().disk(*machine).capacity().leave_free(free_bytes));
    }

    /// Down to a part of the reserve, or to the last byte.
    fn fill(&self, machines: &[u16]) {
        self.leave_free(machines, Some([0, RESERVE_BYTES / 2][self.cluster.history.below(2)]));
    }

    fn add_room(&self) {
        self.leave_free(&Vec::from_iter(0..MACHINES), None);
    }

    async fn watch_reserves(&self) {
        loop {
            sleep(Duration::from_millis(100)).await;
            for machine in 0..MACHINES {
                let bytes = self.cluster.fleet().disk(machine).capacity().overrun_bytes();
                assert!(bytes <= OVERRUN_BYTES_MAX, "n{machine} {OVERRUN}: {bytes} bytes");
            }
        }
    }

    async fn operate<T: 'static>(
        &self,
        command: impl AsyncFnOnce(Arc<dyn Administration>) -> Result<T, AdministrationRefusal> + 'static,
    ) -> Result<T, String> {
        let (fleet, machine) = (self.cluster.fleet(), self.cluster.running()[0]);
        let operator = fleet.with(machine, Node::administration).ok_or("the node does not serve")?;
        let answer = fleet.inside(machine, async move { command(operator).await }).await;
        answer.ok_or("the node has ended")?.map_err(|refusal| refusal.code)
    }

    /// Returns whether the disks have had room for it. Without a change it commits the joins.
    async fn commit(&self, change: Option<Change>) -> bool {
        let attempt = async || {
            let change = change.clone();
            let committed = self.operate(async move |operator| {
                if let Some(change) = change {
                    operator.stage(change).await?;
                }
                operator.plan().await?;
                operator.commit().await
            });
            match committed.await {
                Err(code) if code == "no-room" => Ok(false),
                other => other.map(|_| true),
            }
        };
        self.cluster.history.until(attempt).await
    }

    /// Starts a node on an empty disk. An operator admits it if its disk has room.
    async fn add_node(&self, is_paused: bool) -> u16 {
        let machine = self.cluster.spare();
        self.cluster.empty_volume(machine);
        self.cluster.start(machine);
        let has_joined =
            async || self.cluster.state(machine).map(drop).ok_or(format!("n{machine} is outside"));
        self.cluster.history.until(has_joined).await;
        self.pause_transfers(machine, is_paused);
        if self.has_operator {
            sleep(Duration::from_secs(3)).await;
            assert!(self.commit(None).await, "n{machine} is refused although it has room");
        }
        machine
    }

    /// Transfers are so quick here that no disk would fill up during one.
    fn pause_transfers(&self, machine: u16, is_paused: bool) {
        let operator = self.cluster.fleet().with(machine, Node::administration).unwrap();
        drop(if is_paused { operator.pause_handoff() } else { operator.resume_handoff() });
    }

    async fn wait_for_commit(&self, epoch: u64) {
        let has_begun = async || (self.epoch() > epoch).then_some(()).ok_or("no change begins".to_owned());
        self.cluster.history.until(has_begun).await;
    }

    async fn settle(&self) {
        self.cluster.wait_for_members(&self.cluster.running()).await;
    }

    async fn grow_to_four(&self) {
        if self.cluster.running().len() < 4 {
            self.add_node(false).await;
            self.settle().await;
        }
    }

    fn epoch(&self) -> u64 {
        self.cluster.state(self.cluster.running()[0]).unwrap().target().key().epoch
    }

    /// The last of the machines that share their zone with another, so that every zone keeps a node.
    fn dispensable(&self) -> u16 {
        *self.cluster.running().iter().rfind(|machine| **machine >= 3).unwrap()
    }

    async fn removal_without_room(&self) {
        self.grow_to_four().await;
        let (lost, epoch) = (self.dispensable(), self.epoch());
        self.cluster.kill(lost).await;
        self.leave_free(&self.cluster.running(), Some(SCARCE_BYTES));

        sleep(BEYOND_REMOVAL).await;
        let removal = || Some(Change::ForceRemove { node: format!("n{lost}") });
        if self.has_operator {
            let down = async || self.operate(async move |it| it.mark_down(&format!("n{lost}")).await).await;
            self.cluster.history.until(down).await;
            self.commit(removal()).await;
        }
        assert!(self.epoch() == epoch, "{BEGUN}");

        self.add_room();
        assert!(!self.has_operator || self.commit(removal()).await);
    }

    async fn leave_without_room(&self) {
        self.grow_to_four().await;
        let (leaver, epoch) = (self.dispensable(), self.epoch());
        let staying = Vec::from_iter(self.cluster.running().into_iter().filter(|machine| *machine != leaver));
        self.leave_free(&staying, Some(SCARCE_BYTES));

        let leave = || Some(Change::Leave { node: Some(format!("n{leaver}")) });
        match self.has_operator {
            true => _ = self.commit(leave()).await,
            false => self.cluster.set(EXCLUDED, format!("n{leaver}")).await,
        }
        sleep(A_WHILE).await;
        assert!(self.epoch() == epoch, "{BEGUN}");

        // The leave begins, and some disks fill up under it.
        self.pause_transfers(leaver, true);
        self.add_room();
        assert!(!self.has_operator || self.commit(leave()).await);
        self.wait_for_commit(epoch).await;
        self.fill(&staying[self.cluster.history.below(3)..]);
        self.pause_transfers(leaver, false);
        self.cluster.history.pause_up_to(15_000).await;

        let id = self.cluster.id(leaver).unwrap();
        let is_leaving = self.cluster.state(staying[0]).unwrap().status(id) == Some(Status::Leaving);
        if self.has_operator && is_leaving && self.cluster.history.below(2) == 0 {
            self.cluster.history.note("the leave is called off");
            self.cluster.history.until(async || self.operate(async |it| it.cancel().await).await).await;
            self.add_room();
            self.settle().await;
            assert!(self.commit(Some(Change::Rebalance)).await);
            return;
        }

        self.cluster.stop_supervising(leaver);
        self.add_room();
        self.settle().await;
        self.cluster.kill(leaver).await;
        self.cluster.set(EXCLUDED, NOBODY.to_owned()).await;
    }

    /// All disks are full, and one node has missed writes. Only a new node can help.
    async fn growth_of_full_disks(&self) {
        let (full, epoch) = (self.cluster.running(), self.epoch());
        for machine in self.cluster.any(full.len()) {
            self.leave_free(&[machine], Some(RESERVE_BYTES - 1));
            self.cluster.history.pause_up_to(8000).await;
        }

        // Each node has refused other writes, and after a restart none knows which. Lists need a complete replica.
        for machine in &full {
            self.cluster.kill(*machine).await;
        }
        full.iter().for_each(|machine| self.cluster.start(*machine));
        self.cluster.history.until(async || self.cluster.history.list(full[0], Kind::Kv).await).await;

        let away = self.cluster.any(1)[0];
        self.cluster.kill(away).await;
        self.add_room();
        sleep(A_WHILE / 2).await;
        self.leave_free(&full, Some(RESERVE_BYTES / 2));
        self.cluster.start(away);

        let before_bytes = |machine: &u16| self.cluster.fleet().disk(*machine).capacity().usage().data_bytes;
        let all_bytes: u64 = full.iter().map(before_bytes).sum();
        let new = self.add_node(true).await;
        self.wait_for_commit(epoch).await;
        self.fill(&[new]);
        self.pause_transfers(new, false);
        sleep(A_WHILE).await;
        self.leave_free(&[new], None);

        let is_relieved = async || {
            let has_shrunk =
                self.epoch() > epoch && full.iter().map(before_bytes).sum::<u64>() < all_bytes / 10 * 9;
            has_shrunk
                .then_some(())
                .ok_or(format!("the full nodes give nothing away: {:?}", self.cluster.reasons()))
        };
        self.cluster.history.until(is_relieved).await;
    }

    async fn hints_for_a_full_disk(&self) {
        let away = self.cluster.any(1)[0];
        self.cluster.kill(away).await;
        self.write_much(self.cluster.running()[0], 15).await;
        self.fill(&[away]);
        self.cluster.start(away);
        sleep(A_WHILE).await;
    }

    async fn rebuild_on_a_full_disk(&self) {
        // Only the automation lets a node with an empty volume take its place.
        self.cluster.set(AUTOMATIC, true.to_string()).await;
        let emptied = self.cluster.any(1)[0];
        self.cluster.kill(emptied).await;
        self.cluster.empty_volume(emptied);
        self.fill(&[emptied]);
        self.cluster.start(emptied);
        sleep(BEYOND_REMOVAL).await;

        self.add_room();
        self.settle().await;
        self.cluster.set(AUTOMATIC, (!self.has_operator).to_string()).await;
    }

    async fn raise_without_room(&self) {
        self.grow_to_four().await;
        let (fleet, running) = (self.cluster.fleet(), self.cluster.running());
        let is_early = self.cluster.history.below(2) == 0;
        fleet.set_copies(4);
        for machine in &running {
            self.cluster.history.wait_safe_at(&running).await;
            if is_early && running.last() == Some(machine) {
                self.leave_free(&running, Some(SCARCE_BYTES));
            }
            self.cluster.kill(*machine).await;
            self.cluster.start(*machine);
        }

        let copies = || fleet.with(running[0], |node| node.core().copies_written());
        if !is_early {
            let has_begun = async || (copies() == Some(4)).then_some(()).ok_or("no raise begins".to_owned());
            self.cluster.history.until(has_begun).await;
            self.fill(&self.cluster.any(2));
        }
        sleep(A_WHILE).await;
        assert!(!is_early || copies() == Some(3), "{BEGUN}");

        self.add_room();
        let is_raised = async || {
            let is_raised = fleet.with(running[0], |node| node.core().copies()) == Some(4);
            is_raised.then_some(()).ok_or("the raise does not end".to_owned())
        };
        self.cluster.history.until(is_raised).await;
    }

    async fn write_much(&self, machine: u16, count: usize) {
        let history = &self.cluster.history;
        for kind in KINDS.into_iter().cycle().take(count) {
            history.until(async || history.write_bytes(machine, kind, VALUE_BYTES).await).await;
        }
    }

    async fn play(&self, seed: u64) {
        self.write_much(0, 90).await;
        self.cluster.set(AUTOMATIC, (!self.has_operator).to_string()).await;

        // With four copies on four nodes, none could be removed afterwards. So a raise comes last.
        let first = seed / 2 % EPISODES;
        let other = self.cluster.history.below(EPISODES as usize - 1) as u64;
        for episode in if first == EPISODES - 1 { [other, first] } else { [first, other] } {
            self.cluster.history.note(&format!("episode {episode}"));
            match episode {
                0 => self.removal_without_room().await,
                1 => self.rebuild_on_a_full_disk().await,
                2 => self.leave_without_room().await,
                3 => self.growth_of_full_disks().await,
                4 => self.hints_for_a_full_disk().await,
                _ => self.raise_without_room().await,
            }
            self.add_room();
            self.settle().await;
        }

        let [lost, asked] = self.cluster.any(2)[..] else { unreachable!() };
        self.cluster.kill(lost).await;
        self.cluster.history.check_all(asked).await;
    }
}

fn run(seed: u64) -> Result<(), String> {
    run_with(seed, async |cluster| {
        (0..MACHINES)
            .for_each(|machine| cluster.fleet().disk(machine).capacity().set_size(DISK_BYTES, RESERVE_BYTES));
        let story = Story { cluster, has_operator: seed % 2 == 1 };
        tokio::select! {
            biased;
            () = story.watch_reserves() => {}
            () = story.play(seed) => {}
        }
    })
}

#[test]
fn seeds_pass() {
    crate::assert_seeds_pass("CAPACITY_SEEDS", 0..2 * EPISODES, run);
}

#[test]
fn seeds_find_the_planted_bugs() {
    // These seeds begin with a removal, and with a join.
    for (seed, mutant, violation) in
        [(0, Mutant::PlanWithoutBytes, BEGUN), (6, Mutant::TransferWithoutRoom, OVERRUN)]
    {
        plant(Some(mutant));
        let found = run(seed);
        assert!(found.as_ref().is_err_and(|why| why.contains(violation)), "{mutant:?} gives {found:?}");
    }
}
