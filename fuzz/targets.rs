//! What is parsed of bytes from outside, for fuzzing: no input may cause a panic, and what was accepted must mean the
//! same when it is written and read again. `cargo fuzz run TARGET` in this directory looks for new inputs;
//! `tests/program/fuzzing.rs` tries some thousands with each test run.

use bytes::{Bytes, BytesMut};
use ringwork::chat::{Cursor, MessageId};
use ringwork::core::cluster::membership::ClusterState;
use ringwork::core::cluster::metadata::MetadataPart;
use ringwork::core::handoff::message::{ForReceiver, ForSender};
use ringwork::core::wire::codec;
use ringwork::core::wire::frame::{FrameDecoder, FrameKind, HEADER_BYTES};
use ringwork::core::wire::handshake::{Hello, Refused, Welcome, greeting};
use ringwork::core::wire::parts::PartedIn;
use ringwork::fuzzing;
use ringwork::kv::datatype::{Change, Update};
use ringwork::kv::{Datatype, ObjectName};
use ringwork::runtime::net::certificates::{Details, Holder};
use ringwork::search::query::parse;
use ringwork::search::schema::Schema;
use ringwork::security::{account, permission};
use ringwork::settings::{Override, Settings, Sources};
use std::time::Duration;

/// A function that parses bytes from outside.
pub(crate) type Target = fn(&[u8]);

/// All targets.
#[allow(dead_code)] // each program of the fuzzer uses one of them
pub(crate) const ALL: [(&str, Target); 7] = [
    ("documents", documents),
    ("erlang", erlang),
    ("node_messages", node_messages),
    ("protobuf", protobuf),
    ("requests", requests),
    ("searches", searches),
    ("settings", settings),
];

/// What other nodes send: frames, greetings, certificates, cluster state, metadata, transfers.
pub(crate) fn node_messages(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 8 {
        0 => {
            let decoder = FrameDecoder::new(64 * 1024);
            let (mut buffer, mut parts) = (BytesMut::from(bytes), PartedIn::default());
            while let Ok(Some(frame)) = decoder.decode(&mut buffer) {
                if PartedIn::is_part(frame.header.kind) && parts.take(frame, Duration::ZERO).is_err() {
                    break;
                }
            }
            assert!(parts.bytes() <= bytes.len().max(HEADER_BYTES) * 2, "no more than what came");
        }
        1 => {
            let _ = greeting(bytes);
            if let Ok(hello) = Hello::read(1, bytes) {
                let mut out = Vec::new();
                hello.append_to(&mut out).expect("what was read can be written");
            }
        }
        2 => {
            let _ = Welcome::read(1, bytes);
            let refused = Refused::read(bytes);
            assert!(!refused.text.contains(char::is_control));
        }
        3 => {
            let _ = codec::decode::<ClusterState>(bytes);
        }
        4 => {
            let _ = codec::decode::<MetadataPart>(bytes);
        }
        5 => {
            if let Ok(message) = ForReceiver::decode(&Bytes::copy_from_slice(bytes)) {
                let mut out = Vec::new();
                message.encode_into(&mut out).expect("what was read can be written");
            }
        }
        6 => {
            let _ = ForSender::decode(bytes);
            let _ = FrameKind::from_number(*kind);
        }
        _ => {
            let _ = (Holder::of(bytes), Details::of_pem(bytes));
            if let Ok(holder) = String::from_utf8_lossy(bytes).parse::<Holder>() {
                assert_eq!(holder.to_string().parse(), Ok(holder));
            }
        }
    }
}

/// What HTTP clients send: heads and bodies in pieces, paths, logins, cursors, causal contexts, grants.
pub(crate) fn requests(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    match kind % 6 {
        0 => fuzzing::read_requests(bytes, usize::from(kind >> 3) + 1),
        1 => fuzzing::read_path(&text),
        2 => fuzzing::read_login(bytes),
        3 => {
            if let Ok(cursor) = text.parse::<Cursor>() {
                assert_eq!(cursor.to_string().parse::<Cursor>().as_ref(), Ok(&cursor));
            }
            if let Ok(id) = text.parse::<MessageId>() {
                assert_eq!(id.to_string().parse(), Ok(id));
            }
        }
        4 => {
            let Ok(name) = ObjectName::new("default", b"b", b"k") else { return };
            if let Ok(context) = ringwork::kv::context::from_text(&text, &name) {
                let written = ringwork::kv::context::to_text(&context, &name);
                assert_eq!(ringwork::kv::context::from_text(&written, &name).as_ref(), Ok(&context));
            }
        }
        _ => {
            if let Ok(permission) = permission::parse(&text) {
                assert_eq!(permission::parse(&permission).as_ref(), Ok(&permission));
            }
            if let Ok(thing) = account::parse_thing(&text) {
                assert_eq!(account::parse_thing(&thing).as_ref(), Ok(&thing));
            }
        }
    }
}

/// What searches say: queries and schemas.
pub(crate) fn searches(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    if kind % 4 == 0 {
        let _ = Schema::from_xml(&text);
    } else {
        let _ = parse(&text, kind % 2 == 0);
        let _ = ringwork_search::query::dismax::Typed::read(&text, |name| name.len() < 3).extended(
            kind % 2 == 0,
            true,
            &|_| kind % 3 == 0,
        );
    }
}

/// Settings of the command line and the environment. Values of a file go through the same checks.
pub(crate) fn settings(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let overrides = text.lines().take(20).filter_map(|line| Override::from_assignment(line).ok()).collect();
    let sources = Sources { file: None, environment: Default::default(), overrides };
    match Settings::load(&sources) {
        Ok(loaded) => {
            for (key, value, _) in loaded.values() {
                assert!(!value.is_null(), "{}", key.name);
            }
        }
        Err(error) => assert!(error.to_string().len() < 100_000),
    }
}

/// What clients of Riak's protocol buffers send: a code and a message. Also updates of data types in JSON.
pub(crate) fn protobuf(data: &[u8]) {
    let Some((code, message)) = data.split_first() else { return };
    fuzzing::read_protobuf(*code, message);

    let Ok(json) = serde_json::from_slice::<serde_json::Value>(message) else { return };
    for datatype in Datatype::ALL {
        let _ =
            Update::from_json(datatype, json.clone()).map(|(update, _)| Change::new(datatype, &update, 14));
    }
}

/// What Riak's Erlang client sends as a MapReduce job, after the byte with the version.
pub(crate) fn erlang(data: &[u8]) {
    fuzzing::read_erlang(&[b"\x83", data].concat());
}

/// Files with documents for search: CSV in several dialects, JSON, XML and javabin.
pub(crate) fn documents(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    ringwork::internal::read_documents(*kind, bytes);
}
