//! The settings of a node without modules, with type, default, range and documentation. The comments appear in
//! `config/reference.toml`; after changing one, run `cargo run -- config reference > config/reference.toml`.
//!
//! These structs are released, and get no new field. A new setting is declared as in `methods.rs`.

use super::keys::{Section, SectionValues};
use super::kind::Kind;
use super::values::{Durability, Engine, LogFormat, QuorumSetting, Rate, Size, Span, TransferPriority};
use crate::section;
use ringwork_core::limits;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

/// Maximum number of seeds. One that responds suffices, and each that does not adds a delay.
const SEEDS_MAX: usize = 32;
/// Maximum number of allowed web origins.
const ORIGINS_MAX: usize = 32;
const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;
const TIB: u64 = 1024 * GIB;

/// The node's own sections, in the order in which the reference file shows them.
pub(super) const SECTIONS: &[Section] = &[
    NodeSettings::SECTION,
    HttpSettings::SECTION,
    ClusterSettings::SECTION,
    SecuritySettings::SECTION,
    StoreSettings::SECTION,
    QuorumSettings::SECTION,
    HandoffSettings::SECTION,
    RepairSettings::SECTION,
    RuntimeSettings::SECTION,
    LogSettings::SECTION,
];

section! {
    /// The node's name, data directory and location.
    NodeSettings at "node" {
        /// The node's name in logs and on the command line. It may change between runs, because other nodes
        /// identify this one by the identity in its data directory. Give each node of a cluster a unique
        /// name, so that log lines are unambiguous.
        name: String = "node1".to_owned(), Kind::Name;
        /// The directory with this node's identity and state, created if missing. A relative path starts at
        /// the working directory. Only one running node may use it, and it must persist: deleting it gives a
        /// new, empty node under the old name. Use a local disk, because requests wait for it.
        data_dir: PathBuf = PathBuf::from("./data"), Kind::Path;
        /// The node's failure domain, such as a rack or a room. Replicas are placed in different locations if
        /// there are enough. Empty for none. It applies when the node joins; `ringwork cluster location`
        /// changes it later.
        location: String = String::new(), Kind::Location;
    }
}

section! {
    /// The HTTP interface for clients and operators, and its resource limits.
    HttpSettings at "http" {
        /// The address to listen on. The default is reachable from this machine only. Set `security.required`
        /// before exposing it, or clients are not authenticated. The port accepts HTTP and, if the node has a
        /// certificate, HTTPS. Port 0 picks a free port, which is logged.
        address: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8098)), Kind::Address;
        /// Threads that parse requests and write responses. 0 means the number of cores minus one, but at
        /// least one, which leaves a core for storage. More threads than cores do not help.
        workers: usize = 0, Kind::Count { min: 0, max: 1024 };
        /// Maximum open connections over all workers; more wait to be accepted. An idle connection costs a
        /// few KiB and one open file. The limit is lowered if the system allows fewer open files than this
        /// plus 2048 for the store and the other nodes.
        connections_max: usize = 16_384, Kind::Count { min: 1, max: 1_048_576 };
        /// Maximum concurrent requests; further ones get 503 and change nothing. Together with
        /// `http.body_bytes_max` it bounds the memory for requests: the defaults allow 256 MiB. A value far
        /// above what the disk can handle within `http.request_timeout` only adds latency.
        requests_in_flight_max: usize = 4096, Kind::Count { min: 1, max: 1_048_576 };
        /// Maximum size of a request body; a larger one gets 413. Leave room for text to grow in JSON: a
        /// quotation mark takes two bytes, a control character six.
        body_bytes_max: Size = Size::from_bytes(64 * KIB),
            Kind::Size { min: Size::from_bytes(32 * KIB), max: Size::from_bytes(16 * MIB) };
        /// How long a client may take to send the head of a request. A shorter timeout rejects slow networks;
        /// a longer one lets a client hold a connection by sending an occasional byte.
        head_timeout: Span = Span::from_secs(5),
            Kind::Span { min: Span::from_millis(100), max: Span::from_secs(60) };
        /// How long a request without `?timeout=` may take. After that it gets 504 and its outcome is
        /// unknown: a write may still take effect. Below about 100ms, a busy disk is enough to cause
        /// timeouts.
        request_timeout: Span = Span::from_secs(10),
            Kind::Span { min: Span::from_millis(10), max: Span::from_secs(600) };
        /// How long an idle connection stays open. Keep it above the 60s of common proxies: the proxy should
        /// close first, because only it knows whether a request is in transit.
        keep_alive: Span = Span::from_secs(75),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(3600) };
        /// How long a stopping node waits for requests in progress. After that it aborts them, and their
        /// clients do not learn the outcome. Set it above `http.request_timeout` and below the service
        /// manager's kill timeout.
        shutdown_timeout: Span = Span::from_secs(30),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(600) };
        /// A separate IP address and port for operators: `/admin/…` and `/metrics` are served there instead
        /// of at `http.address`. Empty to use one address.
        operators_address: String = String::new(), Kind::OptionalAddress;
        /// The CORS allowlist: origins whose pages may send requests from browsers, such as
        /// `https://shop.example` or `capacitor://localhost`. Browsers block all others.
        allowed_origins: Vec<String> = Vec::new(), Kind::Origins { max: ORIGINS_MAX };
    }
}

section! {
    /// Encryption, authentication and permissions: see docs/security.md.
    SecuritySettings at "security" {
        /// Accept only TLS connections, from nodes with a certificate of the cluster (mutual TLS) and from clients
        /// that log in. The node then needs a certificate to start. Clients on the same machine may log in
        /// without encryption. Use `ringwork set` to enable it on a running cluster.
        required: bool = false, Kind::Flag;
        /// The directory with this node's certificates, as created by `ringwork cert create`. They are
        /// reloaded when they change. Empty for `certificates` in `node.data_dir`.
        certificates: PathBuf = PathBuf::new(), Kind::OptionalPath;
    }
}

section! {
    /// The node's cluster address, its seeds, and the size of the ring.
    ClusterSettings at "cluster" {
        /// The address to listen on for other nodes. Without `security.required` it accepts any peer that
        /// speaks the protocol, so make it reachable only for the cluster's nodes. Port 0 picks a free port;
        /// use that only for experiments, because other nodes remember the address.
        address: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8099)), Kind::Address;
        /// The address at which other nodes reach this one, if it differs from the listening address: behind
        /// NAT, or when listening on all addresses (0.0.0.0). Empty for `cluster.address`.
        advertise: String = String::new(), Kind::Endpoint;
        /// Cluster addresses of members (their `cluster.advertise` or `cluster.address`). A node that is not
        /// a member yet tries them in order and stages its join; it becomes a member with the next `ringwork
        /// cluster plan` and `commit`. A member uses them only if it reaches no node at the addresses it
        /// knows. Two or three suffice. A host name may resolve to several addresses. All nodes may have the
        /// same list: the first seed creates the cluster if no other seed belongs to one. It waits at most 10
        /// s for unresponsive seeds; if they turn out to have a cluster, it joins that cluster with all its
        /// data. In the environment and in flags, separate seeds with commas.
        seeds: Vec<String> = Vec::new(), Kind::Endpoints { max: SEEDS_MAX };
        /// The number of partitions, fixed when the cluster is created. With 0 the node uses the size of its
        /// existing ring or of the cluster it joins; a new cluster gets 60 partitions, which three to six
        /// nodes share equally and which suits up to 20. For a larger cluster, set it on the founder: about
        /// ten partitions per node at the largest expected size, preferably a multiple of the number of
        /// nodes, and at least `quorum.n_val`. Each partition costs every node some memory and files. If it
        /// is not 0, the node refuses to start with or join a ring of another size.
        ring_size: u32 = 0,
            Kind::CountOrZero { min: limits::RING_SIZE_MIN as u64, max: limits::RING_SIZE_MAX as u64 };
    }
}

section! {
    /// How this node keeps its share of the data.
    StoreSettings at "store" {
        /// `disk` keeps the data in files below `node.data_dir`. `memory` loses all data when the process
        /// exits; use it only for tests and experiments.
        engine: Engine = Engine::Disk, Kind::Choice(&["disk", "memory"]);
        /// When this node acknowledges a write. `sync`: after a flush to disk (fsync); this survives power loss and
        /// costs the time of the flush. `interval`: once the operating system has it, with a flush every
        /// `store.sync_interval`; a crash of the node loses nothing, and power loss up to one interval of
        /// this node's copy. `os`: the operating system decides when to flush, often after half a minute. Use
        /// `sync` if even the last second must survive: on a single node, one power failure hits all copies.
        durability: Durability = Durability::Interval, Kind::Choice(&["sync", "interval", "os"]);
        /// How often data is flushed to disk if `store.durability` is `interval`; ignored otherwise. A power
        /// failure loses at most this much. Below about 100ms, `sync` costs hardly more.
        sync_interval: Span = Span::from_secs(1),
            Kind::Span { min: Span::from_millis(10), max: Span::from_secs(60) };
        /// Size of the block cache, shared by all partitions. Make it large enough for frequently read data.
        /// The operating system caches the files too, so more than a quarter of the machine's memory rarely
        /// helps. Recently read items and pages are cached besides, in up to three quarters of this size.
        cache_bytes: Size = Size::from_bytes(64 * MIB),
            Kind::Size { min: Size::from_bytes(MIB), max: Size::from_bytes(TIB) };
        /// Maximum writes queued for the storage thread; further ones are refused as overload. The default is
        /// about one second of work for a fast disk. A longer queue adds latency, not throughput.
        queue_writes_max: usize = 65_536, Kind::Count { min: 1, max: 1_048_576 };
        /// Maximum bytes queued for the storage thread. Writes are refused once this or
        /// `store.queue_writes_max` is reached. A write of any size is accepted while the queue is below the
        /// limit, so the queue can exceed it by one large object per worker.
        queue_bytes_max: Size = Size::from_bytes(64 * MIB),
            Kind::Size {
                min: Size::from_bytes(8 * MIB),
                max: Size::from_bytes(16 * GIB),
            };
    }
}

section! {
    /// The number of replicas, and how many of them a request waits for. A request may override these
    /// numbers.
    QuorumSettings at "quorum" {
        /// The replication factor: the number of vnodes that store each item, on distinct nodes if there are
        /// enough; a single node stores all replicas. 1 means no redundancy; each further replica costs disk
        /// space and time. At most `cluster.ring_size`. It belongs to the cluster: a higher value takes
        /// effect when all members have it, and a lower one is refused.
        n_val: usize = limits::N_VAL_DEFAULT, Kind::Count { min: 1, max: limits::N_VAL_MAX as u64 };
        /// How many replicas a read waits for: a number up to `quorum.n_val`, or `one`, `quorum` (more than
        /// half) or `all`. If `quorum.r` plus `quorum.w` exceeds `quorum.n_val`, a read sees the latest write
        /// as long as both use the same nodes. Lower values are faster but may return stale data.
        r: QuorumSetting = QuorumSetting::Quorum, Kind::Quorum { max: limits::N_VAL_MAX as u64 };
        /// How many replicas a write waits for, with the same values as `quorum.r`. The write is always sent
        /// to all replicas; this is how many are guaranteed to have it when it is acknowledged. With `all`,
        /// one slow node slows every write.
        w: QuorumSetting = QuorumSetting::Quorum, Kind::Quorum { max: limits::N_VAL_MAX as u64 };
    }
}

section! {
    /// Transfers of partitions between this node and others. `ringwork set` changes all these settings while
    /// the node runs, and overrides the values given here.
    HandoffSettings at "handoff" {
        /// Maximum concurrent transfers in each direction; the others wait. Transfers compete with requests
        /// for the disk: more of them settle a cluster sooner, until disk or network is saturated, but slow
        /// down requests. Use `ringwork handoff pause` to stop transfers temporarily.
        limit: u32 = limits::HANDOFF_LIMIT_DEFAULT,
            Kind::Count { min: 1, max: limits::HANDOFF_LIMIT_MAX as u64 };
        /// The rate limit of each outgoing transfer; the total may be `handoff.limit` times as much. `none`
        /// sends as fast as the slower of the two disks allows. Set it if transfers leave too little
        /// bandwidth for clients.
        bytes_per_second: Rate = Rate::Unlimited,
            Kind::Rate {
                min: Size::from_bytes(limits::HANDOFF_BYTES_PER_SECOND_MIN),
                max: Size::from_bytes(limits::HANDOFF_BYTES_PER_SECOND_MAX),
            };
        /// The priority of transfers relative to requests. `balanced`: the more requests this node serves,
        /// the longer transfers pause. `requests`: transfers get a fortieth of the machine as soon as there
        /// are requests. `transfers`: transfers never pause, and requests wait longer.
        priority: TransferPriority = TransferPriority::Balanced,
            Kind::Choice(&["balanced", "requests", "transfers"]);
    }
}

section! {
    /// Anti-entropy: replicas compare their data in the background and exchange the differences.
    RepairSettings at "repair" {
        /// Maximum concurrent exchanges per service on this node. An exchange is the detailed comparison of
        /// two replicas whose hash (Merkle) tree roots differ. 0 turns anti-entropy off on this node: it keeps no
        /// trees, and other nodes cannot compare with it. Only read repair then fixes differences.
        exchanges: u32 = 2, Kind::Count { min: 0, max: limits::REPAIR_EXCHANGES_MAX as u64 };
        /// How often each pair of replicas is compared, load permitting. Comparing equal replicas costs about
        /// thirty bytes; a shorter interval finds differences sooner.
        interval: Span = Span::from_secs(15), Kind::Span {
                min: Span::from_millis(limits::REPAIR_INTERVAL_MS_MIN),
                max: Span::from_millis(limits::REPAIR_INTERVAL_MS_MAX),
            };
        /// Maximum items per second that one exchange sends. A higher rate makes replicas converge sooner but
        /// slows down requests meanwhile.
        items_per_second: u32 = 5000, Kind::Count { min: 1, max: limits::REPAIRS_EXCHANGE_MAX };
        /// Maximum age of a hash tree. It is rebuilt from the stored data after between half and all of this
        /// time. That detects silent changes on disk and costs one scan.
        rebuild_interval: Span = Span::from_secs(7 * 86_400),
            Kind::Span { min: Span::from_secs(60), max: Span::from_secs(365 * 86_400) };
    }
}

section! {
    /// Queues and threads between requests and storage. Keep the defaults unless measurements suggest
    /// otherwise.
    RuntimeSettings at "runtime" {
        /// Maximum commands queued at one vnode; further ones are refused as overload. A node has up to
        /// `cluster.ring_size` vnodes, so requests for a single hot key are refused long before
        /// `http.requests_in_flight_max` affects all clients. At 50µs per command, the default is 50ms of
        /// work.
        vnode_in_flight_max: usize = 1000, Kind::Count { min: 1, max: 1_000_000 };
        /// Threads for long jobs that must not block a vnode: folds over a partition, such as listings. With
        /// two, a short job can overtake a long one; more compete with requests for the disk.
        pool_threads: usize = 2, Kind::Count { min: 1, max: 64 };
        /// Maximum jobs queued for `runtime.pool_threads`; further ones are refused as overload. Each may
        /// take seconds, so with a long queue clients give up before their jobs finish.
        pool_queue_max: usize = 256, Kind::Count { min: 1, max: 65_536 };
    }
}

section! {
    /// The level, format and destination of the node's log.
    LogSettings at "log" {
        /// The log level: `error`, `warn`, `info`, `debug` or `trace`, optionally per module, as in
        /// `info,ringwork_runtime=debug`. `debug` logs individual requests and slows the node; keep `info`
        /// unless you are troubleshooting.
        level: String = "info,actix_server=warn".to_owned(), Kind::LogFilter;
        /// `pretty` for people, `json` with one object a line for machines, `auto` for `pretty` on a terminal
        /// and `json` elsewhere.
        format: LogFormat = LogFormat::Auto, Kind::Choice(&["auto", "pretty", "json"]);
        /// The log file, created if missing; a relative path starts at the working directory. Empty for
        /// standard error. Each node needs its own. A moved or removed file is recreated for the next line,
        /// or immediately after SIGHUP.
        file: PathBuf = PathBuf::new(), Kind::OptionalPath;
        /// The size at which `log.file` is rotated: it is renamed to `FILE.1`, the previous `FILE.1` to
        /// `FILE.2` and so on, and a new file is created.
        file_bytes_max: Size = Size::from_bytes(64 * MIB),
            Kind::Size { min: Size::from_bytes(64 * KIB), max: Size::from_bytes(TIB) };
        /// The number of rotated files to keep. The log takes up to this number plus one times
        /// `log.file_bytes_max`. 0 disables rotation and lets `log.file` grow, for use with tools such as
        /// logrotate.
        old_files_max: u32 = 5, Kind::Count { min: 0, max: 1000 };
    }
}

impl HttpSettings {
    /// The number of worker threads on a machine with `cores` cores: the configured value, or else `cores -
    /// 1` but at least one.
    pub fn workers_on(&self, cores: usize) -> usize {
        if self.workers == 0 { cores.saturating_sub(1).max(1) } else { self.workers }
    }
}

impl SecuritySettings {
    /// The directory with the certificates of a node that keeps its data in `data_dir`.
    pub fn directory(&self, data_dir: &Path) -> PathBuf {
        if self.certificates.as_os_str().is_empty() {
            data_dir.join("certificates")
        } else {
            self.certificates.clone()
        }
    }
}

impl NodeSettings {
    /// The location, if there is one.
    pub fn location(&self) -> Option<&str> {
        (!self.location.is_empty()).then_some(self.location.as_str())
    }
}

impl ClusterSettings {
    /// The address advertised to other nodes when this node listens at `bound`.
    pub fn advertised(&self, bound: SocketAddr) -> String {
        if self.advertise.is_empty() { bound.to_string() } else { self.advertise.clone() }
    }
}
