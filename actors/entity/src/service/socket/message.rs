//! Reads what a client sends on the socket: the JSON of its messages.

use ringwork_http::front::Problem;
use ringwork_http::front::input::without_bom;
use ringwork_http::front::problem::quoted;
use ringwork_http::front::websocket::wrong;
use serde::Deserialize;
use serde_json::{Map, Value};

#[derive(Deserialize, Debug)]
#[serde(tag = "type", rename_all = "lowercase", deny_unknown_fields)]
pub(crate) enum Message {
    Login { id: u64, token: Option<String> },
    Hello { id: u64, interface: String },
    Call(Invocation),
    Watch(Invocation),
    Follow { id: u64, entity: String, key: String, after: Option<u64> },
    Cancel { id: u64 },
    Ping { id: u64 },
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Invocation {
    pub(super) id: u64,
    pub(super) entity: String,
    pub(super) key: String,
    pub(super) method: String,
    pub(super) arguments: Option<Map<String, Value>>,
    pub(super) idempotency_key: Option<String>,
    /// As the header of that name.
    pub(super) traceparent: Option<String>,
    /// The deadline, in place of the node's setting.
    pub(super) timeout_ms: Option<u64>,
    /// The client has no answer yet to an earlier call of this key.
    #[serde(default)]
    pub(super) pipelined: bool,
}

#[derive(Deserialize)]
struct OnlyId {
    id: u64,
}

impl Message {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Problem> {
        let text = without_bom(text);
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err(wrong("a message is a JSON object with a `type` and an `id`"));
        }
        serde_json::from_slice(text).map_err(|error| wrong(quoted(&error.to_string())))
    }

    /// The id of a wrong message. With it, that one need not end the socket.
    pub(super) fn id_in(text: &[u8]) -> Option<u64> {
        serde_json::from_slice(without_bom(text)).ok().map(|OnlyId { id }| id)
    }

    pub(super) fn id(&self) -> u64 {
        match self {
            Self::Call(invocation) | Self::Watch(invocation) => invocation.id,
            Self::Login { id, .. }
            | Self::Hello { id, .. }
            | Self::Follow { id, .. }
            | Self::Cancel { id }
            | Self::Ping { id } => *id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzzing::{socket, socket_in_pieces};
    use actix_http::ws::{OpCode, Parser};
    use bytes::BytesMut;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use ringwork_http::front::websocket::{ENVELOPE_BYTES, FRAGMENTS_MAX, Incoming};

    fn frames(text: &[u8], fragment_bytes: usize) -> BytesMut {
        let (mut bytes, count) = (BytesMut::new(), text.len().div_ceil(fragment_bytes));
        for (number, part) in text.chunks(fragment_bytes).enumerate() {
            let code = if number == 0 { OpCode::Text } else { OpCode::Continue };
            Parser::write_message(&mut bytes, part, code, number + 1 == count, true);
        }
        bytes
    }

    #[test]
    fn a_message_has_limits() {
        for (bytes, fragment_bytes, is_read) in [
            (ENVELOPE_BYTES, usize::MAX, true),
            (ENVELOPE_BYTES + 1, usize::MAX, false),
            (ENVELOPE_BYTES + 1, 100, false),
            (FRAGMENTS_MAX + 1, 1, false),
        ] {
            assert_eq!(
                socket_in_pieces(&frames(&vec![b' '; bytes], fragment_bytes), 999)[0].is_some(),
                is_read
            );
        }
        assert_eq!(
            socket_in_pieces(&frames(&[0; 1 << 20], usize::MAX)[..30_000], 999),
            [None],
            "before its end"
        );
    }

    proptest! {
        #[test]
        fn cuts_change_no_message(keys in vec(".*", 1..5), fragment_bytes in 1..200usize, piece in 1..300usize) {
            let text = |key| serde_json::json!({ "type": "follow", "id": 1, "entity": "a", "key": key }).to_string();
            let bytes = Vec::from_iter(keys.iter().flat_map(|key| frames(text(key).as_bytes(), fragment_bytes)));

            let read = socket_in_pieces(&bytes, piece).into_iter().map(|incoming| {
                let Some(Incoming::Text(text)) = incoming else { panic!("{incoming:?}") };
                let Ok(Message::Follow { key, .. }) = Message::parse(&text) else { panic!("{text:?}") };
                key
            });
            prop_assert_eq!(Vec::from_iter(read), keys);
        }

        #[test]
        fn damage_causes_no_panic(changes in vec(any::<(usize, u8)>(), 1..6), fragment_bytes in 1..200usize) {
            let text = br#"{"type":"call","id":1,"entity":"a","key":"b","method":"c","arguments":{"d":[1e9]}}"#;
            let mut bytes = frames(text, fragment_bytes).repeat(2);
            let length = bytes.len();
            changes.into_iter().for_each(|(at, byte)| bytes[at % length] ^= byte);
            socket(&bytes);
        }
    }
}
