//! What nodes send each other about entities.

use crate::error::EntityError;
use crate::raft::message::{Config, Message, Position, ReplicaId};
pub(crate) use crate::store::archive::SKIPPED_TERMS;
use crate::store::archive::{LogPlace, Reader, Standby};
use crate::store::disk::{GroupId, Page};
use crate::store::indexes::IndexId;
use crate::store::rows::Address;
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, codec};
use ringwork_http::visitors::Visitor;
use ringwork_platform::trace::{self, Cause};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a leader holds a request for events or changes while there are none.
pub(crate) const EVENTS_WAIT: Duration = Duration::from_secs(2);

/// The method of a subscription to events. Its argument is the id after which they follow.
pub(crate) const EVENTS: &str = "\0events";
/// Asks whether a key exists. It is a call and no [`Read`], so that a standby or a closed cluster refuses it.
pub(crate) const EXISTS: &str = "\0exists";

/// The first voters of all groups. A cluster decides this once, and every member stores it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Creation {
    pub(crate) id: u64,
    /// The number of voters that a group should have, until the cluster has a record of its copies.
    pub(crate) copies: usize,
    /// The first replicas have the ids of their disks. A list is encoded like a map, and takes a third of the memory.
    pub(crate) voters: Vec<Vec<(ReplicaId, NodeId)>>,
}

impl Wire for Creation {}

impl Creation {
    /// Whether it replaces one that all members have lost. Its groups have no voters until an operator recovers them.
    pub(crate) fn replaces_lost_one(&self) -> bool {
        self.voters.iter().all(Vec::is_empty)
    }

    /// Earlier releases would look for keys in the wrong groups.
    pub(crate) fn has_many_groups(&self) -> bool {
        self.voters.len() > crate::store::placement::GROUPS_PER_NODE_MAX
    }
}

/// How many rounds a disk has synced. A disk that has fewer than another node has heard of was rolled back.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) disk: u64,
    pub(crate) rounds: u64,
}

/// The Raft messages of one round for one node. It has no reply.
#[derive(Serialize, Deserialize)]
pub(crate) struct Frame {
    pub(crate) creation: u64,
    pub(crate) progress: Progress,
    pub(crate) messages: Vec<(GroupId, Message)>,
}

/// What one node asks another. [`crate::call::wire::requests`] explains the variants here and below,
/// and has their replies.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Greet {
        disk: u64,
        is_creating: bool,
    },
    /// The receiver passes it on if it is not the `leader`.
    Leader {
        leader: NodeId,
        group: GroupId,
        within: Duration,
        task: Task,
    },
    Replica {
        group: GroupId,
        order: Order,
    },
    ReadSnapshot {
        id: u64,
        group: GroupId,
        from: Blob,
        bytes: usize,
    },
    KeepSnapshot {
        id: u64,
    },
    /// [`Scanned`]. It is passed on like [`Self::Leader`].
    Scan {
        leader: NodeId,
        groups: Vec<GroupId>,
        within: Duration,
        scan: Scan,
    },
    GreetBriefly {
        disk: u64,
    },
    MayHaveForgotten,
    ReleaseSnapshot {
        id: u64,
    },
}

impl Request {
    fn calls(&mut self) -> &mut [Call] {
        match self {
            Self::Leader { task: Task::Call(call) | Task::Visit(call, _), .. } => std::slice::from_mut(call),
            Self::Leader { task: Task::Messages(calls), .. } => calls,
            _ => &mut [],
        }
    }

    /// The causes of its calls, if any has one. They are appended to the encoded request for a node that knows them.
    pub(crate) fn causes(&mut self) -> Option<Vec<Cause>> {
        let calls = self.calls();
        let has_any = calls.iter().any(|call| call.cause != Cause::default());
        has_any.then(|| calls.iter().map(|call| call.cause).collect())
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (mut request, length) = codec::decode_front::<Self>(bytes)?;
        if length < bytes.len() {
            let causes: Vec<Cause> = codec::decode(&bytes[length..])?;
            request.calls().iter_mut().zip(causes).for_each(|(call, cause)| call.cause = cause);
        }
        Ok(request)
    }
}

/// A range of an index, or of the keys of an entity. Bounds and rows lack the prefix that all of these rows have.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) entity: String,
    pub(crate) index: Option<IndexId>,
    pub(crate) first: Blob,
    pub(crate) end: Option<Blob>,
    pub(crate) is_reversed: bool,
    pub(crate) most: usize,
}

/// The first rows of these groups together.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Scanned {
    pub(crate) groups: Vec<GroupId>,
    pub(crate) rows: Vec<Blob>,
    /// Why another group does not have the index.
    pub(crate) unbuilt: Option<String>,
    /// The keys that the index may lack. The encoding of the other fields is released, so these follow it.
    #[serde(skip)]
    pub(crate) unindexed: Vec<String>,
}

impl Scanned {
    pub(crate) fn encode(&self) -> Answer {
        if self.unindexed.is_empty() { encoded(self) } else { encoded(&(self, &self.unindexed)) }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (scanned, length) = codec::decode_front::<Self>(bytes)?;
        let unindexed = if length < bytes.len() { codec::decode(&bytes[length..])? } else { Vec::new() };
        Ok(Self { unindexed, ..scanned })
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) disk: u64,
    /// The most rounds that this node has heard of the asking disk.
    pub(crate) your_rounds: u64,
    pub(crate) creation: Option<Creation>,
    pub(crate) members: Vec<NodeId>,
    /// It has a creation that is not on its disk yet.
    pub(crate) is_storing: bool,
    pub(crate) may_change_cluster: bool,
}

/// For a node's own replica of a group.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Order {
    Status { doubts: bool },
    Retire { id: ReplicaId, term: Option<u64> },
    Recreate { term: u64 },
    Checksum { id: u64 },
    Condemn { generation: Generation },
    Rows,
    Entries { after: LogPlace, through: u64 },
}

/// The rows for backups of some entries, by their cuts.
#[derive(Serialize, Deserialize)]
pub(crate) struct LogPage {
    pub(crate) cuts: Vec<(u64, Blob)>,
    pub(crate) last: LogPlace,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Checksumming {
    NotReached,
    Running,
    Failed,
    Done(Checksum),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub(crate) sum: u128,
    /// The node's boot number, and the keyspace.
    pub(crate) rows: (u32, Generation),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    pub(crate) id: ReplicaId,
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) last: Position,
    pub(crate) config: Config,
    /// Its rows are missing, damaged, or too old for the leader's log.
    pub(crate) needs_copy: bool,
    /// The voters that it cannot reach, if that leaves no majority.
    pub(crate) missing: Vec<NodeId>,
}

/// For the leader of a group.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Task {
    /// The method's reply.
    Call(Call),
    Read(Read),
    Copy(Blob),
    ReplaceJob(Address, Box<Job>),
    Hold(u64),
    Restore(String, RestoreStep),
    Messages(Vec<Call>),
    Reindex(String),
    /// A call with its [`Call::visit`]. The purpose names the reply.
    Visit(Call, Box<Visit>),
    Changes {
        after: Option<Tick>,
        only: Option<Vec<u32>>,
    },
    Presence(PresenceReport),
    ShowRuns(Address, usize),
    ControlRun(Address, CallId, Control),
    Archive(Box<ArchiveTask>),
    Migrate(String, u32),
}

/// Each needs [`crate::store::placement::ARCHIVE_FEATURE`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ArchiveTask {
    Begin(String),
    Peek(Reader),
    Cut(Reader),
    Stop,
    Close { is_closed: bool },
    Lags,
    Claim(String, Option<u64>),
    Apply { archive: String, turn: (u64, u64), rows: Vec<(Blob, Option<Blob>)> },
    Note(String, Standby),
    Stage(Staged),
}

impl ArchiveTask {
    pub(crate) fn into_task(self) -> Task {
        Task::Archive(Box::new(self))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Peeked {
    /// The group's rows do not follow from what the archive has.
    Gap,
    Follows {
        has_changed: bool,
        is_closed: bool,
    },
}

/// How many seconds the archive of the entities is behind, and how many they are behind as a standby.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Lags {
    pub(crate) archive_seconds: Option<u64>,
    pub(crate) standby_seconds: Option<u64>,
    /// Whether they refuse calls because of `entities close`.
    pub(crate) closed: bool,
}

impl Lags {
    pub(crate) fn worst(self, other: Self) -> Self {
        Self {
            archive_seconds: self.archive_seconds.max(other.archive_seconds),
            standby_seconds: self.standby_seconds.max(other.standby_seconds),
            closed: self.closed || other.closed,
        }
    }
}

/// Elements of a collection that no state has yet. If none has it at the deadline, they are removed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub(crate) address: Address,
    pub(crate) collection: u64,
    pub(crate) deadline_ms: u64,
    pub(crate) is_first: bool,
    pub(crate) elements: Vec<(Blob, Blob)>,
}

/// The state of a key from a backup, with its staged collections. Without one the key is deleted.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub(crate) state: Option<Blob>,
    pub(crate) collections: Vec<u64>,
    pub(crate) deadline_ms: u64,
    pub(crate) only_if_absent: bool,
}

/// A request or a reply that has a cut begins with this byte, as none of the others does.
const CUT_MARK: u8 = 0xff;

/// A cluster that has never had an archive has the cut 0, and sends what earlier releases can read.
pub(crate) fn encode_with_cut(
    cut: u64,
    message: &impl Serialize,
    out: &mut Vec<u8>,
) -> Result<(), WireError> {
    if cut > 0 {
        out.push(CUT_MARK);
        out.extend(cut.to_be_bytes());
    }
    codec::encode_into(message, out)
}

pub(crate) fn split_cut(body: &[u8]) -> (u64, &[u8]) {
    let marked = body.strip_prefix(&[CUT_MARK]).and_then(<[u8]>::split_first_chunk);
    marked.map_or((0, body), |(cut, rest)| (u64::from_be_bytes(*cut), rest))
}

/// What an operator does to a run.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Control {
    Retry,
    Cancel,
    /// It ends at once, and undoes nothing.
    Drop,
}

impl Task {
    pub(crate) fn of(mut call: Call) -> Self {
        match call.visit.take() {
            Some(visit) => Self::Visit(call, visit),
            None => Self::Call(call),
        }
    }

    pub(crate) fn is_for_workflows(&self) -> bool {
        matches!(
            self,
            Self::ShowRuns(..)
                | Self::ControlRun(..)
                | Self::Call(Call { identity: Identity::Awaited(..), .. })
        )
    }

    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Call(call) | Self::Visit(call, _) => !matches!(call.identity, Identity::Read),
            other => {
                !matches!(other, Self::Read(_) | Self::Copy(_) | Self::Changes { .. } | Self::ShowRuns(..))
            }
        }
    }
}

/// A leader's term, and a number that it counts up.
pub(crate) type Tick = (u64, u64);

/// Somebody whom a guard has to let in; `None` without a login.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Guest(
    #[serde(serialize_with = "Visitor::write", deserialize_with = "Visitor::read")] pub(crate) Option<Visitor>,
);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Visit {
    pub(crate) guests: Vec<Guest>,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// The method's reply, for one guest.
    Call { may_create: bool },
    /// [`Observed`], for one subscription. It has no guest if it is a user's or the program's.
    OwnRead,
    /// [`Observed`], for several. The method learns of none of them.
    SharedRead,
    /// [`Observed`], without a content.
    Guards,
    /// The leader's own call of the method with `#[presence]`.
    Presence { row: Blob, is_here: bool },
}

/// A key at one moment, as a subscription sees it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Observed {
    /// It orders the reads of a key.
    pub(crate) at: Tick,
    /// For each guest. False in an own read says that the content is from before a deletion, and no guard has seen
    /// the present state.
    pub(crate) allowed: Vec<bool>,
    pub(crate) content: Content,
    /// Whether the entity wants to know that the guest is here.
    pub(crate) has_presence: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Content {
    None,
    Reply(Blob),
    Events { page: Events, newest: u64 },
}

impl Content {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::None => 0,
            Self::Reply(reply) => reply.len(),
            Self::Events { page, .. } => page.events.iter().map(|json| json.len()).sum(),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Changed {
    pub(crate) position: Tick,
    /// `None` if any key may have changed.
    pub(crate) hashes: Option<Vec<u32>>,
}

/// Which visitors have come to a node's subscriptions, or have gone. An empty report keeps its session alive.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PresenceReport {
    pub(crate) session: CallId,
    /// Counts the session's reports from 0.
    pub(crate) number: u64,
    /// Rows of [`Address::present`].
    pub(crate) changes: Vec<(Blob, bool)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Delivered {
    /// So many have taken effect, at least one.
    First(usize),
    /// Why the first one has failed.
    Failed(String),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Read {
    Events { address: Address, after: Option<u64> },
    Keys { prefix: Blob, from: Blob, most: usize },
    Row(Blob),
    Members,
    Snapshot(u64),
    History(Address),
    EndedRuns(Box<RunSearch>),
}

/// Asks for runs that have ended, the latest one first.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RunSearch {
    pub(crate) entity: String,
    pub(crate) prefix: String,
    pub(crate) workflow: Option<String>,
    pub(crate) outcome: Option<String>,
    /// The range in the index of ended runs.
    pub(crate) first: Blob,
    pub(crate) end: Blob,
    pub(crate) most: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct FoundRuns {
    /// Rows of the index, with their values.
    pub(crate) rows: Vec<(Blob, Blob)>,
    /// The last row that was looked at, unless the search has reached the start of the range.
    pub(crate) stopped_at: Option<Blob>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum RestoreStep {
    Check,
    Begin,
    Cancel,
    Write(Vec<(Blob, Blob)>),
    Finish,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) address: Address,
    pub(crate) method: String,
    pub(crate) arguments: Blob,
    pub(crate) user: Option<String>,
    pub(crate) identity: Identity,
    /// The encoding of a call is released, so [`Task::of`] sends this beside it.
    #[serde(skip)]
    pub(crate) visit: Option<Box<Visit>>,
    /// For the same reason this follows the whole request: see [`Request::causes`].
    #[serde(skip)]
    pub(crate) cause: Cause,
    /// The leader sets it when it takes [`super::existing::IF_EXISTS`] off the name of the method.
    #[serde(skip)]
    pub(crate) needs_key: bool,
}

impl Call {
    /// One of the program itself, or of an operator.
    pub(crate) fn new(address: Address, method: String, arguments: Blob, identity: Identity) -> Self {
        let (user, visit, cause, needs_key) = Default::default();
        Self { address, method, arguments, user, identity, visit, cause, needs_key }
    }

    /// Makes it a part of the request and the trace for which this thread works.
    pub(crate) fn in_present_cause(self) -> Self {
        Self { cause: trace::current(), ..self }
    }

    /// The same for a repair, whose line in the key's history names the operator.
    pub(crate) fn of_operator(self, user: Option<&str>) -> Self {
        Self { user: user.map(str::to_owned), ..self.in_present_cause() }
    }

    /// The guest for whom the method runs.
    pub(crate) fn guest(&self) -> Option<&Guest> {
        self.visit
            .as_ref()
            .filter(|visit| matches!(visit.purpose, Purpose::Call { .. } | Purpose::OwnRead))?
            .guests
            .first()
    }
}

/// How a repeat of a call is recognized.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Identity {
    /// A repeat does no harm.
    Read,
    Call(CallId),
    /// An idempotency key, and a digest of the call.
    Once(String, [u8; 20]),
    Message(CallId),
    /// A message of a module that merges. The time in its id may be long ago.
    Foreign(CallId),
    Timer(Box<Job>),
    /// The call of a run. It is like a message, but its receipt keeps the reply, also an `Err`.
    /// A call to the own key also names the run, and ends with it.
    Awaited(CallId, Option<CallId>),
}

/// Events as JSON. Their ids follow `after` without a gap.
#[derive(Serialize, Deserialize)]
pub(crate) struct Events {
    pub(crate) after: u64,
    pub(crate) events: Vec<Blob>,
}

impl Events {
    /// Those after an id, with their own ones.
    pub(crate) fn following(&self, last_id: Option<u64>) -> impl Iterator<Item = (u64, &Blob)> {
        (self.after + 1..).zip(&self.events).filter(move |(id, _)| Some(*id) > last_id)
    }

    pub(crate) fn last_id(&self) -> u64 {
        self.after + self.events.len() as u64
    }
}

/// Rows that have at least the entry at `applied`.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopyPage {
    pub(crate) applied: (Position, Config),
    pub(crate) page: Page,
}

/// Why an attempt has no reply.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// Nothing was done, because the request has not reached a leader.
    NotLeader,
    /// Nothing was done. Ask the same leader again soon.
    Busy,
    /// The request may have been carried out.
    NoAnswer,
    /// Nothing was done, because receipts up to this id have been removed.
    ReceiptExpired(CallId),
    Error(EntityError),
}

impl<E: Into<EntityError>> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

pub(crate) type Answer = Result<Blob, Fault>;

pub(crate) fn encoded(reply: &impl Serialize) -> Answer {
    Ok(codec::encode(reply)?.into())
}

/// Where an answer goes. If it is dropped, the answer is [`Fault::NoAnswer`].
#[derive(Default)]
pub(crate) struct ReplyTo(Option<Box<dyn FnOnce(Answer) + Send>>);

impl ReplyTo {
    pub(crate) fn new(take: impl FnOnce(Answer) + Send + 'static) -> Self {
        Self(Some(Box::new(take)))
    }

    pub(crate) fn send(mut self, answer: Answer) {
        if let Some(take) = self.0.take() {
            take(answer);
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if let Some(take) = self.0.take() {
            take(Err(Fault::NoAnswer));
        }
    }
}
