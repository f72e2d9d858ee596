//! The targets of the fuzzer in `fuzz/` that need this crate's private types. No input may cause a panic.

// A violation is a panic here.
#![allow(clippy::unwrap_used)]

use crate::call::wire::protocol::Frame;
use crate::raft::message::{Message, Record};
use crate::raft::trial::Group;
use crate::service::socket::message;
use crate::store::disk::{Table, entry_key, logs_id, parse};
use bytes::Bytes;
use ringwork_core::module::store::Store;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::wire::codec;
use ringwork_http::front::websocket::{Incoming, Reader};

/// What a socket makes of bytes that come in pieces of this size. An error is `None`, and the end.
pub(crate) fn socket_in_pieces(input: &[u8], piece_bytes: usize) -> Vec<Option<Incoming>> {
    let (mut reader, mut found) = (Reader::new(0), Vec::new());
    for piece in input.chunks(piece_bytes) {
        reader.received.extend_from_slice(piece);
        while let Some(next) = reader.next_message().transpose() {
            found.push(next.ok());
            if found.last() == Some(&None) {
                return found;
            }
        }
    }
    found
}

/// Reads what a visitor sends. It must not matter how the bytes arrive.
pub fn socket(input: &[u8]) {
    let found = socket_in_pieces(input, usize::MAX);
    assert_eq!(found, socket_in_pieces(input, 3));

    let texts = found
        .iter()
        .filter_map(|it| if let Some(Incoming::Text(text)) = it { Some(&text[..]) } else { None });
    texts.chain([input]).for_each(|text| drop(message::Message::parse(text)));
}

/// Reads a frame of another node, and gives its messages to a working group.
pub fn raft_messages(input: &[u8]) {
    if let Ok(frame) = codec::decode::<Frame>(input) {
        let written = codec::encode(&frame).unwrap();
        assert_eq!(codec::encode(&codec::decode::<Frame>(&written).unwrap()).unwrap(), written);
    }

    let mut group = None;
    let mut rest = input;
    while let Ok(((from, to, message), bytes)) = codec::decode_front::<(u8, u8, Message)>(rest) {
        let group = group.get_or_insert_with(|| {
            let mut group = Group::new();
            group.settle();
            group
        });
        group.forge(from.into(), to.into(), &message);
        group.pass(usize::from(from >> 5));
        rest = &rest[bytes..];
    }
    group.into_iter().for_each(|mut group| group.pass(10));
}

/// Reads a stored record and its entries, each after a byte with its length, and lets that replica take part.
pub fn raft_log(mut input: &[u8]) {
    let mut values = std::iter::from_fn(|| {
        let bytes = usize::from(*input.split_off_first()?);
        input.split_off(..bytes.min(input.len()))
    });
    let Some(Ok(record)) = values.next().map(parse::<Record>) else { return };

    let store = MemoryStore::without_crashes();
    let logs = Table::open(&store, &logs_id()).unwrap();
    let write = |(offset, value)| {
        logs.write(entry_key(0, record.base.index.wrapping_add(offset)), Some(Bytes::copy_from_slice(value)))
    };
    store.commit(&mut (1..).zip(values).map(write).collect()).unwrap();

    if record.is_plausible()
        && let (replica, None) = logs.replica(0, record, 0)
    {
        let mut group = Group::new();
        group.forge_log(replica);
        group.pass(20);
    }
}

/// Lets the input choose the faults of a group, which must keep all guarantees of Raft.
pub fn raft_faults(input: &[u8]) {
    let mut group = Group::new();
    group.follow(input);
    group.settle();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::message::{Acknowledgement, Append, Body, Config, Entry, Position};
    use ringwork_core::ids::{Generation, NodeId};
    use ringwork_core::internal::Draw;
    use ringwork_core::wire::stored;

    fn config() -> Config {
        Config {
            voters: (0..3).map(|at| (u64::from(at) + 1, NodeId([at; 16]))).collect(),
            ..Config::default()
        }
    }

    fn entries() -> Vec<Entry> {
        vec![Entry::Term(3), Entry::Config(config()), Entry::Rows(vec![7].into())]
    }

    /// Runs a target with many slightly changed copies of a valid input.
    fn mutate(target: fn(&[u8]), valid: &[u8]) {
        for seed in 0..3000 {
            let (mut input, mut draw) = (valid.to_vec(), Draw::from_seed(seed));
            for _ in 0..=draw.below(3) {
                let most = if draw.one_in(4) { 256 } else { 6 };
                input[draw.below(valid.len() as u64) as usize] = draw.below(most) as u8;
            }
            assert!(std::panic::catch_unwind(|| target(&input)).is_ok(), "seed {seed}: {input:?}");
        }
    }

    #[test]
    fn no_message_causes_a_panic() {
        let last = Position { term: 2, index: 2 };
        let append = Append {
            term: 3,
            sequence: 1,
            previous: last,
            entries: entries(),
            commit: 4,
            trim: 1,
            must_copy: false,
        };
        let bodies = [
            Body::Acknowledge(Acknowledgement { term: 2, sequence: 9, last, may_lead: true }),
            Body::AskVote { term: 3, last },
            Body::Append(append),
            Body::Campaign { term: 3 },
            Body::Vote { term: 4, is_granted: true },
        ];
        let encode = |body| codec::encode(&(1u8, 0u8, Message { from: 2, to: 1, body })).unwrap();
        mutate(raft_messages, &bodies.map(encode).concat());
    }

    #[test]
    fn no_log_causes_a_panic() {
        let record = Record { term: 3, ..Record::first(1, 0, config().voters, Generation(0)) };
        let values = [stored(&record)].into_iter().chain(entries().iter().map(stored).collect::<Vec<_>>());
        let with_length = |value: Vec<u8>| [vec![value.len() as u8], value].concat();
        mutate(raft_log, &Vec::from_iter(values.flat_map(|value| with_length(value.unwrap()))));
    }
}
