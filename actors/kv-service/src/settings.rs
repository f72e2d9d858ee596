//! The settings of kv. The comments appear in `config/reference.toml`.

use ringwork_server::modules::Port;
use ringwork_server::settings::shared::SharedSettings;
use ringwork_server::settings::{Kind, Rule, Settings, SettingsOfModule, Size, Span};
use ringwork_server::{declare, section};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};

const KIB: u64 = 1024;

declare!(SettingsOfModule::of::<KvSettings>().with_rule(Rule {
    key: "kv.siblings_warn",
    relation: "less than",
    other: "kv.siblings_max",
    holds: |settings| {
        let kv = settings.section::<KvSettings>();
        kv.siblings_warn < kv.siblings_max
    },
}));

declare!(SettingsOfModule::of::<ProtobufSettings>());

/// How long clients can see the tombstone of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeleteMode {
    /// For `kv.delete_delay`.
    Delayed,
    /// Not at all.
    Immediate,
    /// For `kv.tombstone_keep`.
    Keep,
}

section! {
    /// The kv module: objects under buckets and keys. The same on all nodes.
    KvSettings at "kv" {
        /// Whether the node runs the object store. The same on all nodes of a cluster.
        enabled: bool = true, Kind::Flag;
        /// Maximum size of a write's body, and of all siblings of an object together with their metadata;
        /// larger writes get 413. Every read, write and repair moves the whole object and holds several
        /// copies in memory on each node involved: see *Large objects* in docs/kv.md, and lower it if memory
        /// is scarce. A body must arrive within `http.request_timeout` plus one second per 256 KiB received.
        /// Riak's default.
        object_bytes_max: Size = Size::from_bytes(ringwork_kv::limits::OBJECT_BYTES_DEFAULT as u64),
            Kind::Size {
                min: Size::from_bytes(4 * KIB),
                max: Size::from_bytes(ringwork_kv::limits::OBJECT_BYTES_MAX as u64),
            };
        /// Each write of an object larger than this is logged. Riak's default.
        object_bytes_warn: Size = Size::from_bytes(ringwork_kv::limits::OBJECT_BYTES_WARN_DEFAULT as u64),
            Kind::Size {
                min: Size::from_bytes(KIB),
                max: Size::from_bytes(ringwork_kv::limits::OBJECT_BYTES_MAX as u64),
            };
        /// Maximum siblings of an object; a write that would add more is refused. Siblings pile up when a
        /// client writes without the causal context from its read, and every read returns them all. Must be
        /// larger than `kv.siblings_warn`.
        siblings_max: usize = ringwork_kv::limits::SIBLINGS_MAX_DEFAULT, Kind::Count { min: 2, max: 10_000 };
        /// A write that leaves more siblings than this gets a warning. Must be smaller than
        /// `kv.siblings_max`.
        siblings_warn: usize = ringwork_kv::limits::SIBLINGS_WARN_DEFAULT, Kind::Count { min: 1, max: 10_000 };
        /// How long clients see the tombstone of a deleted object and its causal context. `delayed`: for
        /// `kv.delete_delay`. `immediate`: not at all. `keep`: for `kv.tombstone_keep`. Deleted objects stay
        /// deleted in every mode. The tombstone of a counter, set or map is always kept.
        delete_mode: DeleteMode = DeleteMode::Delayed, Kind::Choice(&["delayed", "immediate", "keep"]);
        /// See `kv.delete_mode`. Make it long enough for a client to rewrite an object that it has just
        /// deleted.
        delete_delay: Span = Span::from_secs(3),
            Kind::Span { min: Span::from_millis(10), max: Span::from_secs(86_400) };
        /// How long nodes keep tombstones at least. They stay longer while a member is away or a transfer waits. A
        /// copy of a data directory that is older cannot be put back. Each tombstone takes a few hundred bytes.
        tombstone_keep: Span = Span::from_secs(10 * 86_400),
            Kind::Span { min: Span::from_secs(60), max: Span::from_secs(3650 * 86_400) };
        /// How often each vnode looks for expired values, and for tombstones older than `kv.tombstone_keep`.
        sweep_interval: Span = Span::from_secs(60),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(86_400) };
    }
}

section! {
    /// Riak's protocol buffers.
    ProtobufSettings at "kv" {
        /// Whether the node speaks Riak's protocol buffers.
        pb_enabled: bool = true, Kind::Flag;
        /// The address for Riak's protocol buffers, for this node alone. If it is empty, a node whose HTTP port is
        /// 8098 takes 127.0.0.1:8087 if that is free, and other nodes do not listen.
        pb_address: String = String::new(), Kind::OptionalAddress;
    }
}

impl ProtobufSettings {
    /// Where the node listens. The default must not take a port from another node on the same machine.
    pub(super) fn port(settings: &Settings) -> Option<Port> {
        let (own, setting) = (settings.section::<Self>(), "kv.pb_address");
        let is_usual = settings.http.address.port() == Settings::default().http.address.port();
        let usual =
            Port { setting, address: SocketAddr::from((Ipv4Addr::LOCALHOST, 8087)), is_optional: true };
        let given = own.pb_address.parse().ok().map(|address| Port { setting, address, is_optional: false });
        given.or(is_usual.then_some(usual)).filter(|_| own.pb_enabled)
    }
}

ringwork_server::declare!(SharedSettings {
    changing_data: &["kv.tombstone_keep"],
    changing_answers: &["kv.delete_mode", "kv.object_bytes_max", "kv.siblings_max"]
});
