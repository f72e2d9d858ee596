//! Requests of clients, and the messages between nodes except for transfers: reads and writes by quorum over preference
//! lists, with fallbacks and relocation, questions about hinted data, ownership notices, and requests for repairs. They
//! behave like the runtime's coordinator, vnode and ring manager, but are as simple as possible.

use super::node::Node;
use super::step::Omission;
use super::{SERVICE, Token, World, hash_of_key, id, number};
use crate::cluster::membership::{Ownership, Section, StatePart};
use crate::gossip::detector::Availability;
use crate::handoff::RepairAnswer;
use crate::handoff::repair::may_be_asked;
use crate::handoff::schedule::Repair;
use crate::ids::{NodeId, Partition};
use crate::limits::N_VAL_DEFAULT;
use crate::routing::preflist::{Judgement, Preflist, PreflistEntry, Role};
use crate::routing::quorum::{
    Answer, ReadAnswer, ReadQuorum, ReadStep, Refusal, Rules, Verdict, WriteQuorum,
};
use std::collections::BTreeSet;

/// How often a replica is relocated.
const RELOCATIONS_MAX: u8 = 3;
/// The maximum number of concurrent reads.
const READS_MAX: usize = 8;

/// A message between two nodes, or from a node to itself.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) says: MessageBody,
}

#[derive(Clone, Debug)]
pub(super) enum MessageBody {
    Write {
        write: usize,
        replica: usize,
        partition: Partition,
        role: Role,
        ownership: Ownership,
    },
    Wrote {
        write: usize,
        replica: usize,
        moved: Option<Ownership>,
    },
    Read {
        read: usize,
        replica: Option<usize>,
        partition: Partition,
        role: Role,
        ownership: Ownership,
    },
    Showed {
        read: usize,
        replica: Option<usize>,
        bits: u64,
        complete: bool,
    },
    ReadMoved {
        read: usize,
        replica: Option<usize>,
        ownership: Ownership,
    },
    AskHinted {
        round: u64,
        life: u64,
    },
    Hinted {
        round: u64,
        part: StatePart,
    },
    OwnershipNotice {
        life: u64,
        partition: Partition,
        ownership: Ownership,
    },
    AskRepairs(Vec<Repair>),
    /// `None` means that the source is lost and will send nothing. Only used if a rule is left out.
    RepairAnswers(Vec<(Repair, Option<RepairAnswer>)>),
}

/// A write of one bit of a key's item.
pub(super) struct Write {
    pub(super) key: u8,
    pub(super) bit: u8,
    via: usize,
    quorum: WriteQuorum,
    partitions: Vec<Partition>,
    relocations: Vec<u8>,
    /// The nodes that have confirmed it, whether or not the coordinator knows.
    pub(super) confirmed_at: BTreeSet<usize>,
    pub(super) ended: bool,
}

/// A read.
pub(super) struct Read {
    key: u8,
    pub(super) via: usize,
    quorum: ReadQuorum,
    entries: Preflist,
    relocations: Vec<u8>,
    /// The writes that the replicas have returned.
    seen: u64,
    /// The writes acknowledged before the read began. Empty if a node was seen as down without knowing it.
    due: u64,
    pub(super) ended: bool,
    description: String,
}

fn rules(durable: bool) -> Rules {
    let dw = if durable { 2 } else { 0 };
    Rules { n: N_VAL_DEFAULT, r: 2, w: 2, dw, pr: 0, pw: 0, node_confirms: None, sloppy: true }
}

impl World {
    pub(super) fn send(&mut self, from: usize, to: usize, says: MessageBody) {
        if from == to || self.reach(from, to) {
            self.messages.push(Message { from, to, says });
        }
    }

    fn coordinates(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.up && node.is_member()
    }

    pub(super) fn write(&mut self, via: usize, key: u8) {
        let bit = self.next_bit[usize::from(key)];
        if !self.coordinates(via) || bit >= 64 {
            return;
        }
        let list = self.nodes[via].view().preflist(SERVICE, &hash_of_key(key), N_VAL_DEFAULT);
        let Ok(quorum) = WriteQuorum::new(rules(self.scenario.durable), &list) else { return };
        self.next_bit[usize::from(key)] += 1;
        let write = self.writes.len();
        let partitions = list.iter().map(|entry| entry.partition).collect();
        self.note(|| format!("n{via} writes {bit} of key {key} at {}", describe(&list)));
        self.writes.push(Write {
            key,
            bit,
            via,
            quorum,
            partitions,
            relocations: vec![0; list.len()],
            confirmed_at: BTreeSet::new(),
            ended: false,
        });
        for (replica, entry) in list.into_iter().enumerate() {
            let PreflistEntry { partition, node, role, possession: ownership } = entry;
            self.send(via, number(node), MessageBody::Write { write, replica, partition, role, ownership });
        }
    }

    pub(super) fn read(&mut self, via: usize, key: u8) {
        self.reads.retain(|_, read| !read.ended);
        if !self.coordinates(via) || self.reads.len() >= READS_MAX {
            return;
        }
        let list = self.nodes[via].view().preflist(SERVICE, &hash_of_key(key), N_VAL_DEFAULT);
        let Ok(quorum) = ReadQuorum::new(rules(false), &list, id(via)) else { return };
        let due = if self.unaware.is_empty() { self.acknowledged[usize::from(key)] } else { 0 };
        let description = format!("n{via} reads key {key} at {}", describe(&list));
        self.note(|| description.clone());
        let read = self.next_read;
        self.next_read += 1;
        let relocations = vec![0; list.len()];
        let begun =
            Read { key, via, quorum, entries: list, relocations, seen: 0, due, ended: false, description };
        self.reads.insert(read, begun);
        self.advance_read(read);
    }

    /// Takes the next steps of a read.
    fn advance_read(&mut self, at: usize) {
        while let Some(read) = self.reads.get_mut(&at).filter(|read| !read.ended) {
            let via = read.via;

            match read.quorum.step() {
                ReadStep::Ask(replica) => {
                    let PreflistEntry { partition, node, role, possession: ownership } =
                        read.entries[replica];
                    let says =
                        MessageBody::Read { read: at, replica: Some(replica), partition, role, ownership };
                    self.send(via, number(node), says);
                }
                ReadStep::AskHinted => {
                    let partitions: Vec<Partition> =
                        read.entries.iter().map(|entry| entry.partition).collect();
                    let hinted = self.nodes[via].view().hinted_of(SERVICE, &partitions);
                    read.quorum.hinted_asked(hinted.len());
                    for PreflistEntry { partition, node, role, possession: ownership } in hinted {
                        let says = MessageBody::Read { read: at, replica: None, partition, role, ownership };
                        self.send(via, number(node), says);
                    }
                }
                ReadStep::Wait => return,
                ReadStep::Done { degraded } => {
                    read.ended = true;
                    let (key, seen, due) = (read.key, read.seen, read.due);
                    let description = std::mem::take(&mut read.description);

                    if degraded {
                        self.counts.degraded += 1;
                    } else {
                        self.counts.complete += 1;
                        self.check_read(key, due & !seen, &description);
                    }
                }
                ReadStep::Ended(_) => read.ended = true,
            }
        }
    }

    /// A read stops waiting: it asks another replica, or ends with the answers so far.
    pub(super) fn hurry(&mut self, chosen: usize) {
        let waiting: Vec<usize> =
            self.reads.iter().filter(|(_, read)| !read.ended).map(|(at, _)| *at).collect();
        let Some(at) = waiting.get(chosen % waiting.len().max(1)).copied() else { return };
        let Some(read) = self.reads.get_mut(&at) else { return };
        if let Some(replica) = read.quorum.hedge() {
            let via = read.via;
            let PreflistEntry { partition, node, role, possession: ownership } = read.entries[replica];
            let says = MessageBody::Read { read: at, replica: Some(replica), partition, role, ownership };
            self.send(via, number(node), says);
        } else if read.quorum.give_up_on_the_rest() {
            read.ended = true;
            self.counts.degraded += 1;
        }
        self.advance_read(at);
    }

    /// Delivers a message.
    pub(super) fn deliver(&mut self, chosen: usize) {
        if self.messages.is_empty() {
            return;
        }

        let at = chosen % self.messages.len();
        let Message { from, to, says } = self.messages.swap_remove(at);
        if !self.nodes[to].up || (from != to && !self.reach(from, to)) {
            return;
        }

        match says {
            MessageBody::Write { write, replica, partition, role, ownership } => {
                let frozen = self.nodes[to].frozen.contains(&partition);
                match self.nodes[to].view().judge(SERVICE, partition, role, ownership) {
                    Judgement::Moved(ownership) => {
                        self.send(to, from, MessageBody::Wrote { write, replica, moved: Some(ownership) });
                    }
                    Judgement::Serve { .. } if frozen => {
                        let says = MessageBody::Write { write, replica, partition, role, ownership };
                        self.messages.push(Message { from, to, says });
                    }
                    Judgement::Serve { .. } => self.take_in(to, write, replica, partition),
                }
            }
            MessageBody::Wrote { write, replica, moved } => self.on_write_reply(write, replica, moved),
            MessageBody::Read { read, replica, partition, role, ownership } => {
                let Some(key) = self.reads.get(&read).map(|read| read.key) else { return };
                let says = match self.nodes[to].view().judge(SERVICE, partition, role, ownership) {
                    Judgement::Moved(ownership) => MessageBody::ReadMoved { read, replica, ownership },
                    Judgement::Serve { complete } => {
                        let bits = self.nodes[to].disk.at(partition).served(key);
                        MessageBody::Showed { read, replica, bits, complete }
                    }
                };
                self.send(to, from, says);
            }
            MessageBody::Showed { read: at, replica, bits, complete } => {
                let Some(read) = self.reads.get_mut(&at).filter(|read| !read.ended) else { return };
                read.seen |= bits;
                let what = if complete { "complete" } else { "incomplete" };
                read.description.push_str(&format!("; n{from} as {replica:?}, {what}, shows {bits:b}"));
                match replica {
                    Some(replica) if complete => read.quorum.answer(replica, ReadAnswer::Complete),
                    Some(replica) => read.quorum.answer(replica, ReadAnswer::Incomplete),
                    None => read.quorum.hinted_answered(),
                }
                self.advance_read(at);
            }
            MessageBody::ReadMoved { read: at, replica, ownership } => {
                self.read_moved(at, replica, ownership)
            }
            MessageBody::AskHinted { round, life } => self.tell_hinted(to, from, round, life),
            MessageBody::Hinted { round, part } => {
                let node = &mut self.nodes[to];
                node.state.merge_part(&part).unwrap();
                node.completeness.answered(id(from), round);
                self.settle(to);
            }
            MessageBody::OwnershipNotice { life, partition, ownership } => {
                let node = &mut self.nodes[to];
                let before = node.ownership(partition);
                let known = before.holder == id(from) || before == ownership;
                if life == node.life && ownership.holder == node.id && known {
                    node.inherited.insert(partition, life);
                    self.settle(to);
                }
            }
            MessageBody::AskRepairs(repairs) => {
                let refuses = self.without(Omission::LostSource);
                let node = &mut self.nodes[to];
                let answers =
                    repairs.into_iter().map(|repair| (repair, answer_repair(node, repair, refuses)));
                let answers = answers.collect();
                self.send(to, from, MessageBody::RepairAnswers(answers));
            }
            MessageBody::RepairAnswers(answers) => {
                for (repair, answer) in answers {
                    let now_ms = self.now_ms;
                    let repairs = &mut self.nodes[to].repairs;
                    match answer {
                        Some(answer) => repairs.answered(now_ms, repair.partition, repair.source, answer),
                        None => repairs.received(repair.partition, repair.source),
                    }
                }
            }
        }
    }

    /// A vnode merges a write.
    fn take_in(&mut self, n: usize, write: usize, replica: usize, partition: Partition) {
        let (key, bit) = (self.writes[write].key, self.writes[write].bit);
        let node = &mut self.nodes[n];
        node.merge(partition, key, 1 << bit);
        node.unsynced.insert(Token { partition, key, bit });
        // The node marks its hinted data before it confirms the write.
        node.report();
        self.note(|| format!("n{n} takes in {bit} of key {key} for {partition:?}"));
        if self.scenario.durable {
            self.nodes[n].to_confirm.push((write, replica, partition));
        } else {
            self.confirm(n, write, replica, partition);
        }
    }

    fn confirm(&mut self, n: usize, at: usize, replica: usize, partition: Partition) {
        let write = &mut self.writes[at];
        write.confirmed_at.insert(n);
        let (via, key, bit) = (write.via, write.key, write.bit);
        self.confirmed.insert(Token { partition, key, bit });
        self.send(n, via, MessageBody::Wrote { write: at, replica, moved: None });
    }

    /// Confirms the writes that are synced.
    pub(super) fn confirm_synced(&mut self) {
        for n in 0..self.nodes.len() {
            for (write, replica, partition) in std::mem::take(&mut self.nodes[n].synced) {
                self.confirm(n, write, replica, partition);
            }
        }
    }

    fn on_write_reply(&mut self, at: usize, replica: usize, moved: Option<Ownership>) {
        let durable = self.scenario.durable;
        let write = &mut self.writes[at];
        if write.ended {
            return;
        }
        let (key, bit, via) = (write.key, write.bit, write.via);
        match moved {
            None => {
                if write.quorum.answer(replica, Answer::Done { durable }) == Some(Verdict::Done) {
                    write.ended = true;
                    self.acknowledged[usize::from(key)] |= 1 << bit;
                    self.note(|| format!("{bit} of key {key} is acknowledged"));
                }
            }
            Some(ownership) if write.relocations[replica] < RELOCATIONS_MAX => {
                write.relocations[replica] += 1;
                write.quorum.relocate(replica, ownership.holder, true);
                let partition = write.partitions[replica];
                let says =
                    MessageBody::Write { write: at, replica, partition, role: Role::Primary, ownership };
                self.send(via, number(ownership.holder), says);
            }
            Some(_) => {
                let refused = Answer::Refused(Refusal::Unavailable("it moves".to_owned()));
                write.ended |= write.quorum.answer(replica, refused).is_some();
            }
        }
    }

    fn read_moved(&mut self, at: usize, replica: Option<usize>, ownership: Ownership) {
        let Some(read) = self.reads.get_mut(&at).filter(|read| !read.ended) else { return };
        let Some(replica) = replica else { return };
        if read.relocations[replica] >= RELOCATIONS_MAX {
            read.quorum.answer(replica, ReadAnswer::Refused(Refusal::Unavailable("it moves".to_owned())));
            return self.advance_read(at);
        }
        read.relocations[replica] += 1;
        read.quorum.relocate(replica, ownership.holder, true);
        let via = read.via;
        let partition = read.entries[replica].partition;
        let says =
            MessageBody::Read { read: at, replica: Some(replica), partition, role: Role::Primary, ownership };
        self.send(via, number(ownership.holder), says);
    }

    /// A member reports its hinted data, but only when it is no longer a fallback for the node that asks.
    fn tell_hinted(&mut self, n: usize, asker: usize, round: u64, life: u64) {
        self.settle(n);
        let node = &self.nodes[n];
        let sees = node.seen.get(&id(asker));
        if !sees.is_some_and(|(known, seen)| *known >= life && *seen == Availability::Up) {
            return;
        }
        let reports = Section::all().filter(|section| matches!(section, Section::Reports(_)));
        let part = node.state.part(reports);
        self.send(n, asker, MessageBody::Hinted { round, part });
    }

    /// Sends the questions and requests that are due: about the hinted data of members, and for repairs.
    pub(super) fn ask(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let up = node.up();
        let asks: Vec<NodeId> =
            node.completeness.to_ask(&node.state).into_iter().filter(|member| up.contains(member)).collect();
        let round = node.completeness.round();
        let life = node.life;

        let lacking = node.lacking();
        node.repairs.observe(&node.state, node.id, &lacking, N_VAL_DEFAULT);
        if self.scenario.without == Some(Omission::AllSources) {
            node.ask_neighbours_only();
        }
        let maybe_hinted = node.maybe_hinted();
        let at_once = self.scenario.without == Some(Omission::WordsFirst);
        let may = |repair| at_once || may_be_asked(&node.state, &maybe_hinted, repair);
        let wanted = node.repairs.to_ask(self.now_ms, &node.state, node.id, &up, may);

        for member in asks {
            let says = MessageBody::AskHinted { round, life };
            let asked = |message: &Message| {
                message.from == n
                    && message.to == number(member)
                    && matches!(message.says, MessageBody::AskHinted { round: r, .. } if r == round)
            };
            if !self.messages.iter().any(asked) {
                self.send(n, number(member), says);
            }
        }
        for (holder, repairs) in wanted {
            self.send(n, number(holder), MessageBody::AskRepairs(repairs));
        }
    }

    /// Ends requests that this node has confirmed and whose data it has lost. They would end without an answer before
    /// the node is back.
    pub(super) fn give_up_requests_of(&mut self, n: usize) {
        for write in self.writes.iter_mut().filter(|write| write.confirmed_at.contains(&n)) {
            write.ended = true;
        }
    }
}

fn answer_repair(node: &mut Node, repair: Repair, refuses_lost: bool) -> Option<RepairAnswer> {
    if node.ownership(repair.partition).holder != repair.to || !node.holds(repair.source) {
        return Some(RepairAnswer::NotHeld);
    }
    if refuses_lost && node.lacking().contains(&repair.source) {
        return None;
    }
    node.asked.insert(repair);
    Some(RepairAnswer::Taken)
}

fn describe(list: &[PreflistEntry]) -> String {
    let each =
        list.iter().map(|entry| format!("{:?}@n{} {:?}", entry.partition, number(entry.node), entry.role));
    each.collect::<Vec<_>>().join(", ")
}
