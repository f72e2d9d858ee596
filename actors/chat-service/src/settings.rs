//! The settings of chat. The comments appear in `config/reference.toml`.

use ringwork_server::settings::shared::SharedSettings;
use ringwork_server::settings::{Kind, RetentionAge, Rule, SettingsOfModule, Size, Span};
use ringwork_server::{declare, section};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

declare!(SettingsOfModule::of::<RetentionSettings>());
declare!(SettingsOfModule::of::<ChatSettings>().with_rule(Rule {
    key: "chat.text_bytes_max",
    relation: "less than",
    other: "http.body_bytes_max",
    holds: |settings| settings.section::<ChatSettings>().text_bytes_max < settings.http.body_bytes_max,
}));

section! {
    /// The chat module.
    ChatSettings at "chat" {
        /// Whether the node runs the chat module. The same on all nodes of a cluster.
        enabled: bool = true, Kind::Flag;
        /// Maximum size of a message's text in bytes of UTF-8; a longer one gets 413. Must be smaller than
        /// `http.body_bytes_max`. The default allows several pages. Store longer content elsewhere and link
        /// to it, because every reader of the conversation fetches the text.
        text_bytes_max: Size = Size::from_bytes(16 * KIB),
            Kind::Size { min: Size::from_bytes(1), max: Size::from_bytes(MIB) };
    }
    with { retention: RetentionSettings }
}

section! {
    /// How long messages are kept. Both limits apply, whichever is reached first. Use the same values on all
    /// nodes. While they differ, the value that keeps most holds for the whole cluster.
    RetentionSettings at "chat.retention" {
        /// Messages older than this are eventually dropped. `forever` disables the limit. Use values below an
        /// hour only for tests, because clocks differ and nodes may be down for a while.
        age: RetentionAge = RetentionAge::Forever,
            Kind::Age { min: Span::from_secs(1), max: Span::from_secs(36_500 * 86_400) };
        /// Each user keeps this many of their newest messages; 0 keeps all. It bounds the disk space of one
        /// busy user.
        count: u64 = 0, Kind::Count { min: 0, max: 1_000_000_000 };
    }
}

ringwork_server::declare!(SharedSettings {
    changing_data: &["chat.retention.age", "chat.retention.count"],
    changing_answers: &["chat.text_bytes_max", "chat.visitors"]
});
