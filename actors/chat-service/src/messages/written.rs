//! Serializes messages as JSON for clients. The serializer is specialized because encoding a page of twenty is most of
//! the cost of a read served from memory. Field names, ids and times need no escaping, and text without special
//! characters is copied directly. Property tests compare the output with that of general libraries.

use ringwork_chat::{ChatItem, MessageId};
use std::io::Write;
use std::time::Duration;

/// The estimated size of a serialized message, excluding its texts and their escapes.
pub(super) const WRITTEN_BYTES: usize = 128;

/// The last time with a four-digit year. The 48 bits of an id can hold later times, but no node generates them.
const WRITABLE_MS_MAX: u64 = 253_402_300_799_999;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// `1970-01-01T`.
const DATE_BYTES: usize = 11;

/// Formats timestamps. It caches the last date, because the messages of a page are usually from one day.
pub(crate) struct Calendar {
    day: u64,
    date: [u8; DATE_BYTES],
}

impl Calendar {
    pub(crate) fn new() -> Self {
        Self { day: 0, date: *b"1970-01-01T" }
    }

    /// Formats milliseconds since 1970 as RFC 3339.
    fn write(&mut self, time_ms: u64) -> [u8; 24] {
        let time_ms = time_ms.min(WRITABLE_MS_MAX);
        let (day, of_day) = (time_ms / DAY_MS, time_ms % DAY_MS);
        if day != self.day {
            let at = std::time::UNIX_EPOCH + Duration::from_millis(day * DAY_MS);
            // The buffer holds only the date, so the error from the truncated write is expected.
            let _ = write!(self.date.as_mut_slice(), "{}", humantime::format_rfc3339_seconds(at));
            self.day = day;
        }
        let mut text = *b"1970-01-01T00:00:00.000Z";
        text[..DATE_BYTES].copy_from_slice(&self.date);
        let (seconds, ms) = (of_day / 1000, of_day % 1000);
        for (at, number) in [(11, seconds / 3600), (14, seconds / 60 % 60), (17, seconds % 60), (20, ms / 10)]
        {
            text[at] = b'0' + (number / 10) as u8;
            text[at + 1] = b'0' + (number % 10) as u8;
        }
        text[22] = b'0' + (ms % 10) as u8;
        text
    }
}

/// Appends the item's message. For delete marks and deleted messages, appends nothing and returns false.
pub(crate) fn push_message(out: &mut Vec<u8>, item: &ChatItem, calendar: &mut Calendar) -> bool {
    let Some(content) = item.content() else { return false };
    let id: MessageId = item.id();
    out.extend_from_slice(b"{\"id\":\"");
    out.extend_from_slice(&id.characters());
    out.extend_from_slice(b"\",\"text\":");
    push_text(out, &content.text);
    if let Some(from) = &content.from {
        out.extend_from_slice(b",\"from\":");
        push_text(out, from);
    }
    out.extend_from_slice(b",\"sent_at\":\"");
    out.extend_from_slice(&calendar.write(id.sent_ms()));
    out.extend_from_slice(b"\"}");
    true
}

/// Marks the message that was appended last as late.
pub(crate) fn mark_late(out: &mut Vec<u8>) {
    debug_assert_eq!(out.last(), Some(&b'}'), "a message was appended");
    out.pop();
    out.extend_from_slice(b",\"late\":true}");
}

/// Appends the answer to a send, as [`Sent`](super::Sent) describes it.
pub(super) fn push_sent(
    out: &mut Vec<u8>,
    id: MessageId,
    user: &str,
    acks: usize,
    nodes: impl Iterator<Item: AsRef<str>>,
    is_alone: bool,
) {
    out.extend_from_slice(b"{\"id\":\"");
    out.extend_from_slice(&id.characters());
    out.extend_from_slice(b"\",\"user\":");
    push_text(out, user);
    out.extend_from_slice(b",\"acks\":");
    let _ = serde_json::to_writer(&mut *out, &acks);

    out.extend_from_slice(b",\"nodes\":[");
    for (number, node) in nodes.enumerate() {
        out.extend((number > 0).then_some(b','));
        push_text(out, node.as_ref());
    }
    out.push(b']');

    if is_alone {
        out.extend_from_slice(b",\"alone\":true");
    }
    out.push(b'}');
}

/// Appends a text as a JSON string.
pub(super) fn push_text(out: &mut Vec<u8>, text: &str) {
    let needs_escape = |byte: u8| byte < 0x20 || byte == b'"' || byte == b'\\';
    // Without an early exit, the compiler can vectorize this loop.
    if text.bytes().fold(false, |any, byte| any | needs_escape(byte)) {
        // Serializing a string into a `Vec` cannot fail.
        let _ = serde_json::to_writer(&mut *out, text);
        return;
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringwork_chat::Content;
    use ringwork_core::clock::hybrid::{HybridTime, Stamp};
    use ringwork_core::ids::{Boot, NodeId};
    use serde_json::{Value, json};

    fn time(ms: u64, calendar: &mut Calendar) -> String {
        String::from_utf8(calendar.write(ms).to_vec()).unwrap()
    }

    proptest! {
        #[test]
        fn the_answer_to_a_send_is_what_a_library_writes(
            user: String, acks in 0..20usize, nodes in prop::collection::vec(any::<String>(), 0..4), alone: bool,
        ) {
            let id = MessageId::from_stamp(Stamp { time: HybridTime::at_ms(9), node: NodeId([7; 16]), boot: Boot(1) });
            let mut out = Vec::new();
            push_sent(&mut out, id, &user, acks, nodes.iter(), alone);

            let nodes = nodes.iter().map(String::as_str).collect();
            let sent = crate::messages::Sent { id: id.to_string(), user: &user, acks, nodes, alone };
            prop_assert_eq!(out, serde_json::to_vec(&sent).unwrap());
        }

        #[test]
        fn a_message_is_what_a_library_reads_back(
            messages in prop::collection::vec((any::<String>(), prop::option::of("\\PC{0,20}"), 0..1u64 << 48), 0..5),
        ) {
            let (mut out, mut calendar) = (Vec::new(), Calendar::new());
            for (text, from, ms) in messages {
                let stamp = Stamp { time: HybridTime::at_ms(ms), node: NodeId([7; 16]), boot: Boot(1) };
                let id = MessageId::from_stamp(stamp);
                let content = Content { text: text.clone(), from: from.clone() };
                out.clear();
                let item = ChatItem::Message { user: "ann".into(), id, content };
                prop_assert!(push_message(&mut out, &item, &mut calendar));
                let sent_at = time(id.sent_ms(), &mut Calendar::new());
                let mut expected = json!({"id": id.to_string(), "text": text, "sent_at": sent_at});
                if let Some(from) = from {
                    expected["from"] = json!(from);
                }
                prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
            }
        }

        #[test]
        fn a_text_is_written_as_the_library_writes_it(text in any::<String>(), plain in "[ -~äö😀]{0,40}") {
            for text in [text, plain] {
                let mut out = Vec::new();
                push_text(&mut out, &text);
                prop_assert_eq!(out, serde_json::to_vec(&text).unwrap());
            }
        }

        #[test]
        fn a_time_is_written_as_the_library_writes_it(times in prop::collection::vec(0..=WRITABLE_MS_MAX, 1..8)) {
            let mut calendar = Calendar::new();
            for ms in times {
                let at = std::time::UNIX_EPOCH + Duration::from_millis(ms);
                prop_assert_eq!(time(ms, &mut calendar), humantime::format_rfc3339_millis(at).to_string());
            }
        }
    }

    #[test]
    fn a_time_beyond_four_digits_of_a_year_is_the_last_that_has_four() {
        let mut calendar = Calendar::new();
        assert_eq!(time(u64::MAX, &mut calendar), "9999-12-31T23:59:59.999Z");
        assert_eq!(time(0, &mut calendar), "1970-01-01T00:00:00.000Z");
    }

    #[test]
    fn every_character_that_json_escapes_is_escaped() {
        for byte in 0..0x80u8 {
            let text = char::from(byte).to_string();
            let mut out = Vec::new();
            push_text(&mut out, &text);
            assert_eq!(out, serde_json::to_vec(&text).unwrap(), "{byte}");
        }
    }
}
