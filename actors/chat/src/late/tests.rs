//! Three replicas and a reader, without a network.

use super::poll::{Poll, Polled, Quorum, Reader, Wanted};
use super::progress::SHOWN_MAX;
use crate::chat::{Chat, ChatCommand, ChatConfig, ChatReply};
use crate::cursor::Cursor;
use crate::digest::PageDigest;
use crate::harness::{Harness, id_at, mark, message};
use crate::id::MessageId;
use crate::limits::VOUCHING_ROWS_MAX;
use proptest::prelude::*;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::{Boot, NodeId, Partition};
use ringwork_core::module::keyspace::Keyspace;
use ringwork_core::module::store::{Flow, KeyRange, KeyspaceId, Store};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::wire::codec;
use std::collections::BTreeSet;

const USER: &str = "alice";
const PARTITIONS: [Partition; 3] = [Partition(0), Partition(1), Partition(2)];

struct Replicas {
    all: [Harness; 3],
    now_ms: u64,
}

/// Starts the vnode again on the same rows.
fn restart(replica: &mut Harness, partition: Partition) {
    let (keyspace, host) = Keyspace::new(replica.store.open(&KeyspaceId::Node).unwrap());
    replica.vnode = Chat::init(partition, &ChatConfig::default(), keyspace).unwrap();
    replica.keyspace = host;
    replica.start();
}

impl Replicas {
    fn new() -> Self {
        let all = PARTITIONS.map(|partition| {
            let mut replica = Harness::new();
            restart(&mut replica, partition);
            replica
        });
        Self { now_ms: all[0].host.now_ms, all }
    }

    fn at(&mut self, replica: usize) -> &mut Harness {
        let replica = &mut self.all[replica];
        replica.host.now_ms = self.now_ms;
        replica.vnode.note_time(self.now_ms);
        replica
    }

    fn store(&mut self, id: MessageId, replicas: &[usize]) {
        for replica in replicas {
            self.at(*replica).merge(message(USER, id, "text"));
        }
    }

    /// Sends a message on time, and waits until readers pass it.
    fn send(&mut self, replicas: &[usize]) -> MessageId {
        let id = id_at(self.now_ms);
        self.store(id, replicas);
        self.now_ms += 5_000;
        id
    }

    /// One step of a reader who reaches only these replicas. Its position goes through the text of a cursor.
    fn poll(&mut self, reader: &mut Reader, reached: &[usize], limit: u16) -> Polled {
        let wanted = Wanted::at(self.now_ms, limit, true);
        let command = ChatCommand::Page(wanted.query(reader, USER));
        let replies = Vec::from_iter(reached.iter().map(|replica| self.at(*replica).run(command.clone())));
        let Some(ChatReply::Page(page)) = Chat::resolve(&command, &replies).map(|it| it.reply) else {
            panic!()
        };

        let quorum = if reached.len() > 1 { Quorum::Majority } else { Quorum::Minority };
        let mut poll = Poll::new(reader.clone(), wanted, page, quorum, || PARTITIONS.to_vec());
        while let Some(commands) = poll.questions(USER) {
            let ask = |(replica, command)| reached.contains(&replica).then(|| self.at(replica).run(command));
            poll.take_replies(&Vec::from_iter(commands.into_iter().enumerate().map(ask)));
        }

        let polled = poll.finish(|_| true);
        let text = Cursor::Forward(polled.reader.position().clone()).to_string();
        let Ok(Cursor::Forward(position)) = text.parse() else { panic!("{text}") };
        *reader = Reader::resumed(position);
        polled
    }

    fn ids(&mut self, reader: &mut Reader, reached: &[usize]) -> Vec<MessageId> {
        self.poll(reader, reached, 100).items.iter().map(|item| item.id()).collect()
    }
}

#[test]
fn a_send_that_is_on_time_writes_one_row_while_a_reader_follows() {
    let mut replicas = Replicas::new();
    let mut reader = Reader::at_start();
    for count in 1..=5 {
        let id = replicas.send(&[0, 1, 2]);
        assert_eq!(replicas.ids(&mut reader, &[0, 1]), [id]);
        assert_eq!(replicas.at(0).rows().len(), count);
    }
}

#[test]
fn a_late_message_comes_once_whichever_replicas_are_asked() {
    let mut replicas = Replicas::new();
    let mut reader = Reader::at_start();
    let first = replicas.send(&[0, 1, 2]);
    assert_eq!(replicas.ids(&mut reader, &[0, 1]), [first]);

    let late = id_at(first.time_ms() - 60_000);
    replicas.store(late, &[1, 2]);
    let polled = replicas.poll(&mut reader, &[0, 2], 100);
    assert_eq!((polled.items[0].id(), polled.late_count), (late, 1));

    replicas.store(late, &[0]);
    for reached in [[0, 1], [1, 2], [0, 2]] {
        assert_eq!(replicas.ids(&mut reader, &reached), []);
    }
}

#[test]
fn a_repair_is_no_news_and_nor_is_what_was_late_before_the_reader_began() {
    let mut replicas = Replicas::new();
    let early = id_at(1);
    replicas.store(early, &[0, 1, 2]);
    let missed = replicas.send(&[0, 1]);

    let mut reader = Reader::at_start();
    assert_eq!(replicas.ids(&mut reader, &[0, 1]), [early, missed]);
    replicas.store(missed, &[2]);
    assert_eq!(replicas.ids(&mut reader, &[0, 1, 2]), []);
}

#[test]
fn beyond_the_bounds_a_reader_gets_repeats_or_further_pages_but_misses_nothing() {
    // The first case overflows what a cursor remembers, and the second what a request asks and a replica vouches for.
    for (count, holders) in [(SHOWN_MAX + 10, &[0][..]), (VOUCHING_ROWS_MAX + 10, &[0, 1])] {
        let mut replicas = Replicas::new();
        let mut reader = Reader::at_start();
        replicas.send(&[0, 1, 2]);
        replicas.ids(&mut reader, &[0, 1]);

        let late = BTreeSet::from_iter((1..=count as u64).map(id_at));
        late.iter().for_each(|id| replicas.store(*id, holders));
        let mut read = |replicas: &mut Replicas, reached: &[usize]| {
            let mut ids = Vec::new();
            loop {
                let polled = replicas.poll(&mut reader, reached, 1000);
                ids.extend(polled.items.iter().map(|item| item.id()));
                if !polled.more {
                    return ids;
                }
            }
        };
        assert_eq!(BTreeSet::from_iter(read(&mut replicas, &[0, 1])), late);

        late.iter().for_each(|id| replicas.store(*id, &[1, 2]));
        assert!(read(&mut replicas, &[0, 1, 2]).iter().all(|id| late.contains(id)));
        assert_eq!(read(&mut replicas, &[0, 1, 2]), []);
    }
}

#[test]
fn a_promise_outlasts_a_restart() {
    let mut replicas = Replicas::new();
    let ahead = id_at(replicas.now_ms + 60_000);
    replicas.store(ahead, &[0, 1, 2]);
    let mut reader = Reader::resumed_after(ahead, 3);
    assert_eq!(replicas.ids(&mut reader, &[0, 1]), []);

    (0..3).for_each(|replica| restart(replicas.at(replica), PARTITIONS[replica]));
    let id = replicas.send(&[0, 1, 2]);
    assert_eq!(replicas.ids(&mut reader, &[1, 2]), [id]);
}

#[test]
fn a_reader_behind_the_mark_is_told_once_and_late_rows_go_with_their_messages() {
    let mut replicas = Replicas::new();
    let mut reader = Reader::at_start();
    replicas.send(&[0, 1, 2]);
    replicas.ids(&mut reader, &[0, 1]);
    (1..4).for_each(|time_ms| replicas.store(id_at(time_ms), &[0, 1, 2]));

    let unseen = replicas.send(&[0, 1, 2]);
    (0..3).for_each(|replica| _ = replicas.at(replica).merge(mark(USER, unseen)));
    assert_eq!(replicas.poll(&mut reader, &[0, 1], 100).deleted_through, Some(unseen));
    assert_eq!(replicas.poll(&mut reader, &[0, 1], 100).deleted_through, None);
    assert_eq!(replicas.at(0).rows().len(), 2, "only the mark and the last late row are left");
}

#[test]
fn a_reader_beyond_the_mark_is_told_of_a_late_message_that_was_deleted_unread() {
    // A row at one replica, which the other two contradict, is that of a repair.
    for (holders, is_read, is_gap) in
        [(&[0, 1][..], false, true), (&[0, 1], true, false), (&[0], false, false)]
    {
        let mut replicas = Replicas::new();
        let mut reader = Reader::at_start();
        replicas.send(&[0, 1, 2]);
        replicas.ids(&mut reader, &[0, 1]);

        (1..4).for_each(|time_ms| replicas.store(id_at(time_ms), holders));
        if is_read {
            assert_eq!(replicas.ids(&mut reader, &[0, 1, 2]).len(), 3);
        }
        (0..3).for_each(|replica| _ = replicas.at(replica).merge(mark(USER, id_at(4))));

        let told = [(); 2].map(|()| replicas.poll(&mut reader, &[0, 1, 2], 100).deleted_through);
        assert_eq!(told, [is_gap.then(|| id_at(4)), None], "{holders:?}, {is_read}");
    }
}

#[test]
fn a_mark_at_a_message_that_was_read_is_a_gap_only_if_that_was_from_the_future() {
    for (ahead_ms, is_gap) in [(0, false), (60_000, true)] {
        let mut replicas = Replicas::new();
        let mut reader = Reader::at_start();
        let read = id_at(replicas.now_ms + ahead_ms);
        replicas.store(read, &[0, 1, 2]);
        assert_eq!(replicas.ids(&mut reader, &[0, 1]), [read]);

        (0..3).for_each(|replica| _ = replicas.at(replica).merge(mark(USER, read)));
        assert_eq!(replicas.poll(&mut reader, &[0, 1], 100).deleted_through.is_some(), is_gap);
    }
}

#[test]
fn a_reader_that_comes_from_a_linked_cluster_begins_again() {
    let mut replicas = Replicas::new();
    let id = replicas.send(&[0, 1, 2]);
    let mut reader = Reader::at_start();

    for (cluster, expected) in [(1, vec![id]), (1, vec![]), (0, vec![]), (2, vec![id])] {
        reader.enter(std::num::NonZeroU64::new(cluster));
        assert_eq!(replicas.ids(&mut reader, &[0, 1]), expected);
    }
}

#[test]
fn late_rows_move_to_the_next_owner_but_to_no_other_replica() {
    let mut replicas = Replicas::new();
    replicas.store(id_at(1), &[0]);
    let snapshot = replicas.at(0).keyspace.snapshot();

    let mut heir = Harness::new();
    let moved = Chat::fold_for_new_owner(&snapshot, &KeyRange::all(), &mut |item| {
        heir.merge(item);
        Flow::Continue(())
    });
    assert!(moved.is_ok());
    assert_eq!(heir.rows(), replicas.at(0).rows());
    assert_eq!((heir.rows().len(), heir.fold().len()), (2, 1));
}

#[test]
fn a_digest_without_a_note_has_its_released_encoding() {
    for released in [None, Some(7_u128)] {
        let bytes = codec::encode(&released).unwrap();
        assert_eq!(codec::encode(&codec::decode::<PageDigest>(&bytes).unwrap()).unwrap(), bytes);
    }
}

#[test]
fn a_message_above_an_id_from_the_future_keeps_its_time_and_moves_no_clock() {
    let now_ms = 1_000_000;
    let stamp_above = |above: HybridTime| {
        assert!(above.milliseconds() <= now_ms);
        Stamp { time: above.next(now_ms), node: NodeId::from_random([1; 16]), boot: Boot(1) }
    };

    let future = id_at(now_ms + 240_000);
    let first = MessageId::above(future, now_ms, stamp_above);
    let second = MessageId::above(first, now_ms, stamp_above);
    assert!(future < first && first < second);
    assert_eq!([first.sent_ms(), second.sent_ms()], [now_ms; 2]);
}

#[derive(Clone, Debug)]
enum Happening {
    /// A message of this age reaches all replicas but one.
    Send {
        age_ms: u64,
        missed_by: usize,
    },
    Repair(prop::sample::Index),
    Restart(usize),
    Poll {
        without: usize,
        limit: u16,
    },
    Wait(u64),
}

fn happening() -> impl Strategy<Value = Happening> {
    let age_ms = prop_oneof![Just(0), 0..3_000_u64, 0..60_000_u64];
    prop_oneof![
        4 => (age_ms, 0..4_usize).prop_map(|(age_ms, missed_by)| Happening::Send { age_ms, missed_by }),
        2 => any::<prop::sample::Index>().prop_map(Happening::Repair),
        1 => (0..3_usize).prop_map(Happening::Restart),
        4 => (0..3_usize, 1..4_u16).prop_map(|(without, limit)| Happening::Poll { without, limit }),
        3 => (1..4_000_u64).prop_map(Happening::Wait),
    ]
}

proptest! {
    #[test]
    fn a_reader_of_any_majorities_misses_nothing(happenings in prop::collection::vec(happening(), 1..60)) {
        let all_but = |replica| Vec::from_iter((0..3).filter(|other| *other != replica));
        let mut replicas = Replicas::new();
        let mut reader = Reader::at_start();
        let mut sent = Vec::new();
        let mut read = BTreeSet::new();

        for happening in happenings {
            replicas.now_ms += 1;
            match happening {
                Happening::Send { age_ms, missed_by } => {
                    sent.push(id_at(replicas.now_ms - age_ms));
                    replicas.store(id_at(replicas.now_ms - age_ms), &all_but(missed_by));
                }
                Happening::Repair(which) if !sent.is_empty() => replicas.store(*which.get(&sent), &[0, 1, 2]),
                Happening::Repair(_) => {}
                Happening::Restart(replica) => restart(replicas.at(replica), PARTITIONS[replica]),
                Happening::Poll { without, limit } => {
                    let polled = replicas.poll(&mut reader, &all_but(without), limit);
                    read.extend(polled.items.iter().map(|item| item.id()));
                }
                Happening::Wait(time_ms) => replicas.now_ms += time_ms,
            }
        }

        read.extend(replicas.ids(&mut reader, &[0, 1]));
        prop_assert_eq!(read, BTreeSet::from_iter(sent));
    }
}
