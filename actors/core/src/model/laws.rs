//! The properties that must hold in the model, and what a failure may destroy. Confirmed copies disappear only with a
//! machine's unsynced data or with a disk. A read from two complete replicas returns all writes that were acknowledged
//! before it began. After all failures have ended, all data is where it belongs and nowhere else.

use super::disk::Vault;
use super::step::Omission;
use super::{FIRST, Token, World, hash_of_key, id, number};
use crate::cluster::membership::Status;
use crate::handoff::{Inbound, Kind};
use crate::ids::Partition;
use crate::limits::N_VAL_DEFAULT;
use std::collections::BTreeSet;

impl World {
    /// The vault to check: if replicas confirm only synced writes, only synced data counts.
    fn vault_to_check(&self, n: usize, partition: Partition) -> &Vault {
        let disk = &self.nodes[n].disk;
        if self.scenario.durable { disk.certain(partition) } else { disk.at(partition) }
    }

    fn lasts(&self, n: usize, token: Token) -> bool {
        self.vault_to_check(n, token.partition).anywhere(token.key) >> token.bit & 1 == 1
    }

    fn is_somewhere(&self, token: Token) -> bool {
        (0..self.nodes.len()).any(|n| self.lasts(n, token))
    }

    /// The writes of a key that any partition on any node returns.
    fn served(&self, key: u8) -> u64 {
        let vaults = self.nodes.iter().flat_map(|node| node.disk.vaults());
        vaults.fold(0, |all, (_, vault)| all | vault.served(key))
    }

    /// Checks that no confirmed copy has disappeared.
    pub(super) fn check(&mut self) {
        let missing =
            self.confirmed.iter().find(|token| !self.gone.contains(token) && !self.is_somewhere(**token));
        if let Some(Token { partition, key, bit }) = missing.copied() {
            self.complain(format!("the copy in {partition:?} of {bit} of key {key} is nowhere for certain"));
        }
    }

    /// Reports a complete read that did not return writes which were acknowledged before it began.
    pub(super) fn check_read(&mut self, key: u8, missing: u64, description: &str) {
        let missing = missing & !self.hurt[usize::from(key)];
        if missing != 0 {
            self.complain(format!("a complete read of key {key} does not show {missing:b}: {description}"));
        }
    }

    /// The holder of a partition according to the latest ownership known to any node.
    fn holder(&self, partition: Partition) -> usize {
        let known = self.nodes.iter().filter(|node| !node.outside).map(|node| node.ownership(partition));
        number(known.max().unwrap().holder)
    }

    /// Records a loss at node `n`: confirmed copies count as lost if they are nowhere else and this node may have had
    /// the only one.
    fn account(&mut self, n: usize, before: &[Vault], might: impl Fn(Token) -> bool) {
        let had = |token: &Token| {
            let vault = &before[usize::from(token.partition.0)];
            vault.anywhere(token.key) >> token.bit & 1 == 1
        };
        let lost: Vec<Token> = self
            .confirmed
            .iter()
            .copied()
            .filter(|token| {
                had(token) && !self.lasts(n, *token) && !self.lasts(self.holder(token.partition), *token)
            })
            .collect();
        for token in lost {
            if !self.nodes[n].holds(token.partition) {
                self.hurt[usize::from(token.key)] |= 1 << token.bit;
            }
            // A node that is about to drop its copy may still have it.
            if might(token) {
                self.gone.insert(token);
            }
        }
        // Writes that no vnode returns any more are lost, even if a new owner has some of the data that it was being
        // sent.
        for key in 0..FIRST.len() as u8 {
            self.hurt[usize::from(key)] |= self.acknowledged[usize::from(key)] & !self.served(key);
        }
        self.give_up_requests_of(n);
    }

    fn has(&self, n: usize, token: Token) -> bool {
        self.nodes[n].disk.at(token.partition).anywhere(token.key) >> token.bit & 1 == 1
    }

    /// A machine crashes and may lose its unsynced data.
    pub(super) fn stop(&mut self, n: usize, choice: usize) {
        if !self.nodes[n].up {
            return;
        }
        self.note(|| format!("n{n} loses what it has not synced"));
        let before: Vec<Vault> = self.nodes[n].disk.vaults().map(|(_, vault)| vault.clone()).collect();
        self.end(n);
        self.nodes[n].disk.lose_unsynced(choice);
        let unsynced = std::mem::take(&mut self.nodes[n].unsynced);
        self.account(n, &before, |token| unsynced.contains(&token));
        if !self.scenario.durable && !self.without(Omission::UncleanIsLost) {
            self.lose_held(n);
        }
    }

    /// If confirmed writes may have been lost in a crash, all partitions of the node count as lost.
    fn lose_held(&mut self, n: usize) {
        let held: Vec<Partition> = self.nodes[n].state.held_by(id(n)).collect();
        for partition in held {
            self.nodes[n].disk.write(partition, |vault| vault.lost = true);
            if !self.without(Omission::RepairAnew) {
                let is_repair = |record: &Inbound| matches!(record.kind, Kind::Repair { .. });
                self.nodes[n]
                    .disk
                    .write(partition, |vault| vault.records.retain(|_, record| !is_repair(record)));
            }
        }
        self.nodes[n].disk.sync();
    }

    /// A disk is lost, provided that a copy of every acknowledged write remains.
    pub(super) fn wipe(&mut self, n: usize, ring_too: bool) {
        let partitions: Vec<Partition> = self.nodes[n].state.size().partitions().collect();
        // Partitions that this node holds are not considered, because another node may be about to drop its last copy
        // after this node's confirmation.
        let others: Vec<Partition> =
            partitions.into_iter().filter(|partition| self.holder(*partition) != n).collect();
        let certain = |key: u8| {
            let nodes = self.nodes.iter().filter(|node| node.id != id(n));
            let vaults = nodes.flat_map(|node| others.iter().map(|partition| node.disk.certain(*partition)));
            vaults.fold(0, |all, vault| all | vault.served(key))
        };
        let all_is_elsewhere = (0..FIRST.len() as u8).all(|key| {
            self.acknowledged[usize::from(key)] & !self.hurt[usize::from(key)] & !certain(key) == 0
        });
        if !self.nodes[n].up || !all_is_elsewhere {
            return;
        }
        self.note(|| format!("n{n} loses its disk, the ring too: {ring_too}"));
        let before: Vec<Vault> = self.nodes[n].disk.vaults().map(|(_, vault)| vault.clone()).collect();
        self.end(n);
        self.nodes[n].disk.wipe();
        self.nodes[n].unsynced.clear();
        // Some other node must still know the cluster state.
        let known = self.nodes.iter().any(|node| node.id != id(n) && !node.outside && !node.ring_lost);
        self.nodes[n].ring_lost |= ring_too && known;
        self.counts.wiped += 1;
        self.account(n, &before, |_| true);
    }

    /// What is not yet in its final state, after all failures have ended.
    pub(super) fn pending_work(&self) -> Option<String> {
        let members = || {
            let inside = self.nodes.iter().filter(|node| !node.outside && node.is_member());
            inside.map(|node| (number(node.id), node))
        };
        let (_, first) = members().next()?;

        for (n, node) in members() {
            if node.state.ownership() != first.state.ownership() || node.state.stamp() != first.state.stamp()
            {
                return Some(format!("n{n} knows another state"));
            }
            if let Some(status @ (Status::Leaving | Status::Exiting | Status::Down(_))) =
                node.state.status(node.id)
            {
                return Some(format!("n{n} is still {}", status.word()));
            }
            if let Some((other, _)) =
                members().find(|(_, other)| other.id != node.id && !node.up().contains(&other.id))
            {
                return Some(format!("n{n} has not met n{other}"));
            }

            // A target that was marked as down while it waited to join needs another commit.
            let can = |partition: &Partition| {
                let owner = node.state.target().owners()[usize::from(partition.0)];
                node.state.status(owner).is_some_and(Status::can_own)
            };
            if let Some(partition) = node.state.pending().find(can) {
                return Some(format!("{partition:?} is not where it is to be"));
            }

            if !node.sending.is_empty() || !node.receiving.is_empty() || !node.frozen.is_empty() {
                return Some(format!("n{n} has transfers that run"));
            }
            if !node.lacking().is_empty() || !node.incomplete().is_empty() {
                return Some(format!("n{n} is incomplete: {:?}", node.incomplete()));
            }
        }

        let hinted =
            self.nodes.iter().flat_map(|node| node.disk.vaults().map(move |at| (number(node.id), at)));
        for (n, (partition, vault)) in hinted {
            let holds = self.holder(partition) == n;
            if vault.generations.len() > 1 || (!holds && vault.is_filled(vault.live)) {
                return Some(format!("n{n} has something of {partition:?} that belongs elsewhere"));
            }
            if vault.outbound.is_some() || !vault.dirty_keys.is_empty() {
                return Some(format!("n{n} has marks of a transfer of {partition:?}"));
            }
        }

        None
    }

    /// Checks the final state: every confirmed copy is where it belongs, whatever was lost, as long as any copy of the
    /// write remained, and all reads return all writes.
    pub(super) fn read_everything(&mut self) {
        if self.broken.is_some() {
            return;
        }
        for token in self.confirmed.clone() {
            let Token { partition, key, bit } = token;
            let left = self.acknowledged[usize::from(key)] & !self.hurt[usize::from(key)];
            let left = left >> bit & 1 == 1;
            if left && !self.has(self.holder(partition), token) {
                self.complain(format!("in the end {partition:?} lacks {bit} of key {key}"));
            }
        }
        let nodes: BTreeSet<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].up).collect();
        for (n, key) in nodes.iter().flat_map(|n| (0..FIRST.len() as u8).map(|key| (*n, key))) {
            let list = self.nodes[n].view().primary_preflist(&hash_of_key(key), N_VAL_DEFAULT);
            let holders: Vec<usize> = list.iter().map(|entry| number(entry.node)).collect();
            let due = self.acknowledged[usize::from(key)];
            for (skipped, entry) in list.iter().enumerate() {
                let two = list.iter().enumerate().filter(|(at, _)| *at != skipped);
                let seen = two.fold(0, |seen, (_, other)| {
                    seen | self.nodes[number(other.node)].disk.at(other.partition).served(key)
                });
                let without = entry.partition;
                let description = format!("in the end, by n{n}, of {holders:?} without {without:?}");
                self.check_read(key, due & !seen, &description);
            }
        }
    }
}
