//! What replicas store and send. These are our own types, so the formats do not depend on the library.

use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Random. A replica that may have forgotten anything never has its id again.
pub(crate) type ReplicaId = u64;

/// No term, index or sequence number gets this far, so adding to one cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// In the sequence number of an append without entries, it asks only whether the follower still has this term. Nodes of
/// 0.2.0 repeat it like any number, and answer after their sync.
pub(super) const ONLY_CONFIRMS: u64 = 1 << 63;

/// Replicas, each with its node.
pub(crate) type Members = BTreeMap<ReplicaId, NodeId>;

/// The place of an entry in a log. Of two logs, that with the greater last position is more recent.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<noraft::LogPosition> for Position {
    fn from(position: noraft::LogPosition) -> Self {
        Self { term: position.term.get(), index: position.index.get() }
    }
}

impl From<Position> for noraft::LogPosition {
    fn from(position: Position) -> Self {
        Self::new(position.term.into(), position.index.into())
    }
}

/// The members of a group.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) voters: Members,
    /// Not empty during a joint consensus.
    pub(crate) new_voters: Members,
    pub(crate) learners: Members,
}

impl Config {
    pub(crate) fn all(&self) -> impl Iterator<Item = (ReplicaId, NodeId)> {
        self.voters.iter().chain(&self.new_voters).chain(&self.learners).map(|(id, node)| (*id, *node))
    }

    fn is_plausible(&self) -> bool {
        !self.voters.is_empty() && self.learners.keys().all(|id| !self.is_voter(*id))
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains_key(&id) || self.new_voters.contains_key(&id)
    }

    /// How many of the voters that count could be lost; `None` if they are no majority.
    pub(crate) fn spare_voters(&self, counts: impl Fn(ReplicaId, NodeId) -> bool) -> Option<usize> {
        let spare = |voters: &Members| {
            voters.iter().filter(|(id, node)| counts(**id, **node)).count().checked_sub(voters.len() / 2 + 1)
        };
        if self.new_voters.is_empty() {
            spare(&self.voters)
        } else {
            spare(&self.voters).min(spare(&self.new_voters))
        }
    }

    pub(crate) fn has_majority(&self, counts: impl Fn(ReplicaId, NodeId) -> bool) -> bool {
        self.spare_voters(counts).is_some()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// The first entry of a leader.
    Term(u64),
    Config(Config),
    /// Whole rows and removals. Applying a part of the log again does no harm.
    Rows(Blob),
}

impl Wire for Entry {}

impl Entry {
    /// Whether it can follow an entry of the term `last`, in a log that ends no later than in `latest`. Raises `last`.
    pub(crate) fn can_follow(&self, last: &mut u64, latest: u64) -> bool {
        match self {
            Self::Term(term) => std::mem::replace(last, *term) < *term && *term <= latest,
            Self::Config(config) => config.is_plausible(),
            Self::Rows(_) => true,
        }
    }
}

/// What a replica stores besides its entries and rows.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: ReplicaId,
    /// The id of the disk when the replica got its own id.
    pub(crate) disk: u64,
    pub(crate) term: u64,
    pub(crate) voted_for: Option<ReplicaId>,
    /// The entry before the first one that is kept, and the members at that time.
    pub(crate) base: Position,
    pub(crate) config: Config,
    /// The rows have at least this entry.
    pub(crate) applied: u64,
    /// Names the keyspace of the rows.
    pub(crate) generation: Option<Generation>,
    /// There are no rows yet, or they cannot be trusted.
    pub(crate) needs_copy: bool,
}

impl Wire for Record {}

impl Record {
    /// Whether a replica can have stored this.
    pub(crate) fn is_plausible(&self) -> bool {
        self.term.max(self.applied) <= NUMBER_MAX
            && self.base.index <= self.applied
            && self.base.term <= self.term
    }

    /// A replica of a group that has just been created.
    pub(crate) fn first(id: ReplicaId, disk: u64, voters: Members, generation: Generation) -> Self {
        Self {
            id,
            disk,
            term: 1,
            base: Position { term: 1, index: 1 },
            config: Config { voters, ..Config::default() },
            applied: 1,
            generation: Some(generation),
            ..Self::default()
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) term: u64,
    /// Rises with each append of a leader. The acknowledgement repeats it.
    pub(crate) sequence: u64,
    pub(crate) previous: Position,
    pub(crate) entries: Vec<Entry>,
    pub(crate) commit: u64,
    /// The log may be trimmed up to here.
    pub(crate) trim: u64,
    /// The leader no longer has the entries that the follower needs.
    pub(crate) must_copy: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    pub(crate) term: u64,
    pub(crate) sequence: u64,
    pub(crate) last: Position,
    pub(crate) may_lead: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Append(Append),
    Acknowledge(Acknowledgement),
    /// Asks the leader for an append.
    Ping,
    AskPreVote {
        last: Position,
    },
    PreVote,
    AskVote {
        term: u64,
        last: Position,
    },
    Vote {
        term: u64,
        is_granted: bool,
    },
    /// The leader passes its leadership on.
    Campaign {
        term: u64,
    },
    /// Asks a node for a replica. The receiver's id is not known yet.
    Invite,
    Accept,
    /// The node does not have the replica, and never will.
    Gone,
    /// Comes before each acknowledgement of a node that is not fit, once all members know this message.
    Unfit(Fitness),
}

/// How well the disk of a node suits a leader, the best first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Fitness {
    #[default]
    Fit,
    Slow,
    Full,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    pub(crate) body: Body,
}

impl Message {
    /// Whether a replica can have sent this. The library trusts its input.
    pub(crate) fn is_plausible(&self) -> bool {
        let fits = |term: u64, last: Position| term.max(last.index) <= NUMBER_MAX && last.term <= term;
        let has_numbers = match &self.body {
            Body::Append(Append { term, previous, entries, .. }) => {
                let mut last = previous.term;
                fits(*term, *previous) && entries.iter().all(|entry| entry.can_follow(&mut last, *term))
            }
            Body::Acknowledge(Acknowledgement { term, last, .. }) | Body::AskVote { term, last } => {
                fits(*term, *last)
            }
            Body::Vote { term, .. } => *term <= NUMBER_MAX,
            _ => true,
        };
        has_numbers && self.from != self.to
    }
}
