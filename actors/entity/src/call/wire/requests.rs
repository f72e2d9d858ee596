//! Each request with the type of its reply. Callers ask with these, and nodes answer with [`Question::answer`], so both
//! sides agree when they compile. On the wire, a request is the variant of [`Task`] or [`Request`] that it turns into.
//!
//! The call of a method is not among them, because its message names its reply.

use crate::call::wire::protocol::{
    Answer, ArchiveTask, Call, Changed, Checksumming, Control, CopyPage, Delivered, Events, FoundRuns,
    Greeting, Lags, LogPage, Observed, Order, Peeked, PresenceReport, Read, ReplicaStatus, Request,
    RestoreStep, RunSearch, Staged, Task, Tick, Visit, encoded,
};
use crate::raft::message::{Config, Position, ReplicaId};
use crate::store::archive::{LogPlace, Reader, Standby};
use crate::store::disk::{GroupId, Page};
use crate::store::rows::Address;
use ringwork_core::ids::Generation;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_server::operate::runs::{KeyHistory, RunStatus};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A request that knows the type of its reply.
pub(crate) trait Question {
    /// [`Task`] for the leader of a group, or [`Request`] for one node.
    type Sent;
    type Reply: Serialize + DeserializeOwned;

    fn into_sent(self) -> Self::Sent;

    fn answer(reply: &Self::Reply) -> Answer {
        encoded(reply)
    }
}

/// Declares `Name { fields } -> Reply = what is sent;`.
macro_rules! questions {
    ($sent:ty: $($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* } -> $reply:ty = $value:expr;)*) => {$(
        $(#[$doc])*
        #[derive(Clone)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type),*
        }

        impl Question for $name {
            type Sent = $sent;
            type Reply = $reply;

            fn into_sent(self) -> $sent {
                let Self { $($field),* } = self;
                $value
            }
        }
    )*};
}

// Reads see all calls that have ended before them, and only committed rows.
questions! { Task:
    /// Without an id it only returns the newest one.
    ReadEvents { address: Address, after: Option<u64> } -> Events = Task::Read(Read::Events { address, after });
    /// The keys of the rows with a prefix, from a key on.
    ReadKeys { prefix: Blob, from: Blob, most: usize } -> Vec<Blob> = Task::Read(Read::Keys { prefix, from, most });
    ReadRow { row: Blob } -> Option<Blob> = Task::Read(Read::Row(row));
    /// The committed members, and the position of the last applied entry.
    ReadMembers {} -> (Position, Config) = Task::Read(Read::Members);
    ReadHistory { address: Address } -> KeyHistory = Task::Read(Read::History(address));
    FindEndedRuns { search: RunSearch } -> FoundRuns = Task::Read(Read::EndedRuns(Box::new(search)));
    /// The rows from this key on. It waits for no commit, because the majority may need the replica that copies.
    CopyRows { from: Blob } -> CopyPage = Task::Copy(from);
}

questions! { Task:
    /// Messages to one key, in their order.
    Deliver { calls: Vec<Call> } -> Delivered = Task::Messages(calls);
    /// A read for subscriptions. The purpose of the visit says whose.
    Observe { call: Call, visit: Box<Visit> } -> Observed = Task::Visit(call, visit);
    /// It is held while no key has changed after the position, or none with a hash in the sorted list.
    AwaitChanges { after: Option<Tick>, only: Option<Vec<u32>> } -> Changed = Task::Changes { after, only };
    /// The reply is false if the leader lacks earlier reports of the session.
    ReportPresence { report: PresenceReport } -> bool = Task::Presence(report);
    /// Carries out a [`crate::call::wire::protocol::Replacement`]. The reply says whether it has changed the key.
    ReplaceKey { call: Call } -> bool = Task::Call(call);
    ReplaceJob { address: Address, job: Job } -> () = Task::ReplaceJob(address, Box::new(job));
    /// The runs of a key for operators, each with its last so many awaits.
    ShowRuns { address: Address, awaits: usize } -> Vec<RunStatus> = Task::ShowRuns(address, awaits);
    /// The reply says whether the key has this run.
    ControlRun { address: Address, run: CallId, control: Control } -> bool = Task::ControlRun(address, run, control);
    /// Begins to build the indexes of this entity again.
    Reindex { entity: String } -> () = Task::Reindex(entity);
    /// Begins to convert all keys of this entity to this version.
    Migrate { entity: String, version: u32 } -> () = Task::Migrate(entity, version);
}

// Backups, archives and standbys.
questions! { Task:
    /// Holds messages back until the snapshot with this id is taken.
    HoldMessages { snapshot: u64 } -> () = Task::Hold(snapshot);
    TakeSnapshot { snapshot: u64 } -> () = Task::Read(Read::Snapshot(snapshot));
    /// The reply says whether the restore of this backup is finished.
    Restore { backup: String, step: RestoreStep } -> bool = Task::Restore(backup, step);
    /// The log is kept from the position of the reply on.
    BeginArchive { archive: String } -> (Position, Config) = ArchiveTask::Begin(archive).into_task();
    PeekArchive { reader: Reader } -> Peeked = ArchiveTask::Peek(reader).into_task();
    /// No entry after the position of the reply is below the reader's cut.
    CutArchive { reader: Reader } -> (Position, Config) = ArchiveTask::Cut(reader).into_task();
    StopArchive {} -> () = ArchiveTask::Stop.into_task();
    /// A closed group refuses calls, and runs no jobs.
    Close { is_closed: bool } -> () = ArchiveTask::Close { is_closed }.into_task();
    ReadLags {} -> Lags = ArchiveTask::Lags.into_task();
    /// The first group gives out the number of a command, and the others are told it.
    ClaimStandby { archive: String, command: Option<u64> } -> Standby =
        ArchiveTask::Claim(archive, command).into_task();
    /// `turn` is a [`Standby::turn`].
    ApplyRows { archive: String, turn: (u64, u64), rows: Vec<(Blob, Option<Blob>)> } -> () =
        ArchiveTask::Apply { archive, turn, rows }.into_task();
    NoteStandby { archive: String, standby: Standby } -> () = ArchiveTask::Note(archive, standby).into_task();
    Stage { staged: Staged } -> () = ArchiveTask::Stage(staged).into_task();
}

questions! { Request:
    /// The reply to a brief one lacks the creation and the members.
    Greet { disk: u64, is_creating: bool, is_brief: bool } -> Greeting =
        if is_brief { Request::GreetBriefly { disk } } else { Request::Greet { disk, is_creating } };
    /// Whether the node has lost data, and may have known a creation before.
    MayHaveForgotten {} -> bool = Request::MayHaveForgotten;
    ReadSnapshot { id: u64, group: GroupId, from: Blob, bytes: usize } -> Page =
        Request::ReadSnapshot { id, group, from, bytes };
}

// For a node's own replica of a group.
questions! { Request:
    /// With `doubts`, a follower also checks that its leader answers.
    ReadStatus { group: GroupId, doubts: bool } -> Option<ReplicaStatus> =
        Request::Replica { group, order: Order::Status { doubts } };
    /// The replica takes another id, and with a `term` becomes the only voter.
    Retire { group: GroupId, id: ReplicaId, term: Option<u64> } -> () =
        Request::Replica { group, order: Order::Retire { id, term } };
    /// Creates the group again, empty.
    Recreate { group: GroupId, term: u64 } -> () = Request::Replica { group, order: Order::Recreate { term } };
    /// Asks for the checksum of the rows just after the entry that has this id. The first question begins it.
    ReadChecksum { group: GroupId, id: u64 } -> Checksumming =
        Request::Replica { group, order: Order::Checksum { id } };
    /// These rows are to be replaced, and their files kept.
    Condemn { group: GroupId, generation: Generation } -> () =
        Request::Replica { group, order: Order::Condemn { generation } };
    /// The generation of the replica's rows, and whether they are damaged.
    DescribeRows { group: GroupId } -> Option<(Generation, bool)> = Request::Replica { group, order: Order::Rows };
    /// Committed entries up to an index; `None` if the log does not have the first one.
    ReadEntries { group: GroupId, after: LogPlace, through: u64 } -> Option<LogPage> =
        Request::Replica { group, order: Order::Entries { after, through } };
}
