//! The paths that releases up to 8d0a28a1 have promised, for items that are now in the inner crates. Nothing is added
//! here: our own crates import from the inner crates, and what users need goes into the documented modules.

#![allow(missing_docs, deprecated)]

pub mod actor {
    pub use ringwork_cluster::actor::{
        ActorAt, ActorFactory, ActorModule, Call, Entries, Handles, Hosted, OfActor, VnodeHandle,
    };
}

pub mod backup {
    pub use ringwork_cluster::backup::{
        BackupError, PAGE_BYTES_MAX, Page, PageSize, read, restore, services,
    };

    pub mod rows {
        pub use ringwork_cluster::backup::rows::{put, take, values};
    }
}

pub mod cluster {

    pub mod administration {
        pub use ringwork_cluster::cluster::administration::{
            Administration, AdministrationRefusal, Answering, AntiEntropyStatus, Availability, Change,
            ClusterSetting, ClusterStatus, EndedTransfer, HandoffStatus, HintedStatus, MemberStatus,
            PartitionStatus, PlanStatus, PlannedMove, PlannedShare, PreflistPlace, PreflistStatus,
            RepairSource, RepairStatus, RingStatus, StagedChange, TransferStatus, TransferTotals,
            WaitingTransfer,
        };
    }

    pub mod ring_manager {
        pub use ringwork_cluster::cluster::ring_manager::{OwnershipNotice, RingManager, RingMessage};
    }
}

pub mod context {
    crate::compat::moved! {
        generations => storage::generations;
        hinted => storage::hinted;
        start_error => storage::start_error;
        administration => cluster::administration;
    }

    pub mod founding {
        pub use ringwork_cluster::context::founding::Founding;
    }

    pub mod groups {
        pub use ringwork_cluster::compat::groups::{Eventually, Groups, GroupsBuilder};
        pub use ringwork_cluster::context::entity_hooks::{
            GroupsStart, count_attempt, fail, may_change_cluster, note_change, was_set_back, without_space,
        };
    }

    pub mod handoff_monitor {
        pub use ringwork_cluster::context::handoff_monitor::{
            Direction, End, EndedLine, HandoffCounts, HandoffMonitor, HandoffSettings, HandoffSnapshot,
            KIND_WORDS, RepairLine, SettingRefusal, Totals, TransferLine, TransferPriority, WaitingLine,
            kind_word,
        };
    }

    pub mod metadata {
        pub use ringwork_cluster::context::metadata::{PublishedMetadata, catch_up, change};
    }

    pub mod node_calls {
        pub use ringwork_cluster::context::node_calls::{Answer, NodeCallError, NodeCalls};
    }

    pub mod node_core {
        pub use ringwork_cluster::context::node_core::{Ending, NodeCore, NodeLimits};
    }

    pub mod repair_monitor {
        pub use ringwork_cluster::context::repair_monitor::{RepairLine, RepairMonitor, RepairSettings};
    }

    pub mod resting {
        pub use ringwork_cluster::context::resting::Resting;
    }

    pub mod run_time_settings {
        pub use ringwork_cluster::context::run_time_settings::{OfText, RunTimeSetting};
    }
}

pub mod handoff {
    crate::compat::moved! {
        progress => context::handoff_monitor;
        generations => storage::generations;
        metrics => operator::handoff_metrics;
    }

    crate::compat::renamed! {
        board => context::handoff_monitor { HandoffMonitor as HandoffBoard }
    }
}

pub mod net {
    pub use ringwork_net::{
        Accepted, Answering, CallError, Channel, DialError, Dialling, GivenListener, GivenStream,
        GivenTransport, Incoming, LinkError, LocalHello, MemberCheck, Network, NetworkError, NetworkHandler,
        NetworkLimits, NetworkOptions, PeerSpec, RefusalReason, Refused, Responder, SendError, Sender,
        TransferReader, TransferStream, TransferWriter, Transport, Welcome,
    };

    pub mod authority {
        pub use ringwork_net::authority::{AUTHORITY_DAYS, Authority, AuthorityError, Issued};
    }

    pub mod certificates {
        pub use ringwork_net::certificates::{
            AUTHORITY_FILE, CERTIFICATE_FILE, CertificateError, Certificates, Details,
            HTTPS_CERTIFICATE_FILE, HTTPS_KEY_FILE, Holder, KEY_FILE, NODE_HOST, OwnCertificate, Role,
            Summary, for_client, for_client_that_trusts,
        };
    }

    pub mod families {
        pub use ringwork_net::families::{
            ADMINISTRATION, CLOCK, COVERAGE, DETECTOR, GOING_OVER, GOSSIP, GROUPS, HINTED, INTRODUCTION,
            JOIN, METADATA, MODULE, OWNERSHIP_NOTICE, RELAY, REPAIR, ROOTS, STANDING, TRANSFER, TREES,
            VERSION, VNODE, reads,
        };
    }

    pub mod network {
        pub use ringwork_net::network::{Network, NetworkLimits, NetworkOptions, PeerSpec};
    }

    pub mod revocation {
        pub use ringwork_net::revocation::{Revocation, Revocations, Shown};
    }
}

pub mod operator {

    pub mod handoff_metrics {
        pub use ringwork_cluster::operator::handoff_metrics::{add_metrics, prometheus};
    }
}

pub mod outbox {
    pub use ringwork_cluster::outbox::deliver;

    pub mod failing {
        pub use ringwork_cluster::outbox::failing::{FailingJob, FailingJobs, Order, add_metrics, order};
    }
}

pub mod partition {

    pub mod messages {
        pub use ringwork_cluster::partition::messages::{
            Asked, Lost, PageAsk, ReplyTo, Request, Sink, Task, VnodeAnswer,
        };
    }

    pub mod service_core {
        pub use ringwork_cluster::partition::service_core::ServiceCore;
    }

    pub mod vnode {
        pub use ringwork_cluster::partition::vnode::{FeedChanges, FeedState, Opened, VnodeActor};
    }

    pub mod vnode_master {
        pub use ringwork_cluster::partition::vnode_master::{HeldBack, MasterMessage, Routes, VnodeMaster};
    }

    pub mod watch {
        pub use ringwork_cluster::partition::watch::{Heard, Watch, WatchEvent, Watchers};
    }
}

pub mod platform {

    pub mod files {
        pub use ringwork_platform::files::{
            FileError, NumberFile, io_error, read_versions, read_whole, write_whole,
        };
    }

    pub mod metrics {
        pub use ringwork_platform::metrics::{Metrics, Series, Value};
    }

    pub mod open_files {
        pub use ringwork_platform::open_files::{RESERVED, allowed, for_connections, raise_for};
    }

    pub mod post {
        pub use ringwork_platform::post::{Full, Permit, Permits, Port, Postbox, Posted};
    }

    pub mod process {
        pub use ringwork_platform::process::{cpu_seconds, memory_limit_bytes, open_files, resident_bytes};
    }

    pub mod randomness {
        pub use ringwork_platform::randomness::Randomness;
    }

    pub mod spawner {
        pub use ringwork_platform::spawner::{Placement, PoolFull, Spawner, simulate_shards};
    }

    pub mod telemetry {
        pub use ringwork_platform::telemetry::{Counter, Telemetry};
    }

    pub mod time {
        pub use ringwork_platform::time::{Alarm, Clock, HybridClock, Moment, TimeSource};
    }

    pub mod trace {
        pub use ringwork_platform::trace::{follow, is_on};
    }

    pub mod yielding {
        pub use ringwork_platform::yielding::Yielding;
    }
}

pub mod repair {}

pub mod replication {
    pub use ringwork_replication::{
        Copied, Goal, Incoming, LinkHost, LinkKind, Post, Render, Replication, shown_url,
    };

    pub mod status {
        pub use ringwork_replication::status::{
            Awaited, JobsStatus, LinkError, LinkStatus, LinkedModuleStatus, ReplicationStatus,
        };
    }
}

pub mod request {
    pub use ringwork_cluster::request::{
        Answered, At, CallError, Claimed, Covering, Degraded, Following, FollowingAll, KeyRequest, Keyed,
        Listing, Objections, ReadFailure, ReadResult, Runner, Service, WriteResult, Written,
        are_writes_ordered, in_key_order, is_supported,
    };

    pub mod feed {
        pub use ringwork_cluster::request::feed::{Feed, FeedChanges, FeedState, item_in, items_in};
    }
}

pub mod storage {
    pub use ringwork_store::{
        COMMIT_NUMBER_KEY, CommitMark, Committed, Durability, LastCommitFile, QueueLimits, Storage,
        last_commit_ms,
    };

    pub mod engine {

        pub mod disk {
            pub use ringwork_store::engine::disk::{DiskOptions, DiskStore};
        }

        pub mod engine_log {
            pub use ringwork_store::engine::engine_log::listen;
        }

        pub mod rescue {
            pub use ringwork_store::engine::rescue::JournalRescue;
        }
    }

    pub mod generations {
        pub use ringwork_store::generations::{Claim, Generations, Held, PartitionLock};
    }

    pub mod groups {
        pub use ringwork_store::groups::{SERVICE, is_of_groups};
    }

    pub mod hinted {
        pub use ringwork_store::hinted::HintedPartitions;
    }

    pub mod start_error {
        pub use ringwork_store::start_error::StartError;
    }
}
