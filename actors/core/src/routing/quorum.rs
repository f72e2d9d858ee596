//! When and how a request ends. Pure state machines over the answers of the replicas. They do not know how a replica is
//! reached, nor what the request is.
//!
//! A write ends as *done*, *refused* (no replica applied it) or *unknown* (it may still appear): a timeout never counts
//! as a failure. The rules count acknowledgements by partitions (w), durable ones (dw), those of primaries (pw), and
//! distinct nodes (node_confirms). Unlike in Riak, two acknowledgements of one node do not count as two copies.

use crate::ids::NodeId;
use crate::limits::N_VAL_MAX;
use crate::mutant::{Mutant, planted};
use crate::routing::preflist::{Preflist, Role};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::fmt;
use std::str::FromStr;

/// How many of n replicas, as a number or a keyword.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Count {
    /// This number.
    Exactly(usize),
    /// One.
    One,
    /// More than half of n.
    Quorum,
    /// All n.
    All,
}

impl Count {
    /// The number for `n` replicas.
    #[doc(hidden)]
    pub fn of(self, n: usize) -> usize {
        match self {
            Self::Exactly(count) => count,
            Self::One => 1,
            Self::Quorum => n / 2 + 1,
            Self::All => n,
        }
    }
}

/// The text is not a valid count.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected a whole number, 'one', 'quorum' or 'all'")]
pub struct CountError;

impl FromStr for Count {
    type Err = CountError;
    fn from_str(text: &str) -> Result<Self, CountError> {
        match text {
            "one" => Ok(Self::One),
            "quorum" => Ok(Self::Quorum),
            "all" => Ok(Self::All),
            number if number.len() <= 4 && number.bytes().all(|b| b.is_ascii_digit()) => {
                number.parse().map(Self::Exactly).map_err(|_| CountError)
            }
            _ => Err(CountError),
        }
    }
}

/// The quorum parameters of a request. `None` selects the service's default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuorumOptions {
    /// The number of replicas, at most that of the service.
    pub n_val: Option<usize>,
    /// Replicas that must answer a read.
    pub r: Option<Count>,
    /// Replicas that must acknowledge a write.
    pub w: Option<Count>,
    /// How many of these acknowledgements must be durable (synced to disk).
    pub dw: Option<Count>,
    /// How many primaries must answer a read.
    pub pr: Option<Count>,
    /// How many primaries must acknowledge a write.
    pub pw: Option<Count>,
    /// How many distinct nodes must confirm.
    pub node_confirms: Option<usize>,
    /// Whether fallbacks may replace primaries that are down. True by default.
    pub sloppy: Option<bool>,
}

/// The defaults of a service, already validated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumDefaults {
    /// The number of replicas of a key.
    pub n_val: usize,
    /// See [`QuorumOptions::r`].
    pub r: Count,
    /// See [`QuorumOptions::w`].
    pub w: Count,
}

impl QuorumDefaults {
    /// `n_val` replicas; reads and writes wait for more than half of them.
    pub const fn of(n_val: usize) -> Self {
        Self { n_val, r: Count::Quorum, w: Count::Quorum }
    }
}

/// The numbers that apply to one request, checked against each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// The number of replicas.
    pub n: usize,
    /// The answers that a read needs.
    pub r: usize,
    /// The acknowledgements that a write needs.
    pub w: usize,
    /// How many of them must be durable.
    pub dw: usize,
    /// The primaries that a read needs.
    pub pr: usize,
    /// The primaries that a write needs.
    pub pw: usize,
    /// The distinct nodes that a request needs. `None` means for a write as many as the preference list has, at most w,
    /// and for a read any number.
    pub node_confirms: Option<usize>,
    /// Whether fallbacks count.
    pub sloppy: bool,
}

/// The quorum parameters of a request are impossible. Nothing was sent.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{name}={given} is impossible: {expected}")]
pub struct ImpossibleQuorum {
    /// The parameter.
    pub name: &'static str,
    /// The value that was given.
    pub given: usize,
    /// The values that are possible.
    pub expected: String,
}

impl QuorumOptions {
    /// Applies the defaults and checks the numbers.
    #[doc(hidden)]
    pub fn resolve(&self, defaults: &QuorumDefaults) -> Result<Rules, ImpossibleQuorum> {
        let within = |name, given: usize, low: usize, high: usize| {
            if (low..=high).contains(&given) {
                Ok(given)
            } else {
                Err(ImpossibleQuorum { name, given, expected: format!("it must be from {low} to {high}") })
            }
        };
        let n = within("n_val", self.n_val.unwrap_or(defaults.n_val), 1, defaults.n_val.min(N_VAL_MAX))?;
        let count = |name, asked: Option<Count>, default: usize, low| {
            within(name, asked.map_or(default, |c| c.of(n)), low, n)
        };
        Ok(Rules {
            n,
            r: count("r", self.r, defaults.r.of(n).min(n), 1)?,
            w: count("w", self.w, defaults.w.of(n).min(n), 1)?,
            dw: count("dw", self.dw, 0, 0)?,
            pr: count("pr", self.pr, 0, 0)?,
            pw: count("pw", self.pw, 0, 0)?,
            node_confirms: match self.node_confirms {
                Some(given) => Some(within("node_confirms", given, 0, n)?),
                None => None,
            },
            sloppy: self.sloppy.unwrap_or(true),
        })
    }
}

/// Why a replica, or a whole request, did nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// The queue is full. The client can retry later.
    Overloaded,
    /// The node is shutting down.
    Stopping,
    /// The vnode could not be started or asked.
    Unavailable(String),
    /// The deadline passed before the request was processed.
    Expired,
    /// The request needs a complete replica, and this one is incomplete.
    Incomplete,
    /// Fewer primaries are up than pr or pw requires.
    Primaries {
        /// Required.
        needed: usize,
        /// Up.
        up: usize,
    },
    /// Fewer distinct nodes are up than node_confirms requires.
    Nodes {
        /// Required.
        needed: usize,
        /// Up.
        up: usize,
    },
    /// Fewer replicas can be asked than r or w requires.
    Replicas {
        /// Required.
        needed: usize,
        /// Available.
        up: usize,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overloaded => f.write_str("the node has as much work waiting as it may"),
            Self::Stopping => f.write_str("the node is shutting down"),
            Self::Unavailable(why) => write!(f, "a replica is not available: {why}"),
            Self::Expired => f.write_str("the deadline passed before the request was looked at"),
            Self::Incomplete => f.write_str("the replica may lack what others hold for it"),
            Self::Primaries { needed, up } => write!(f, "{needed} primaries are needed, {up} are up"),
            Self::Nodes { needed, up } => write!(f, "{needed} distinct nodes are needed, {up} are up"),
            Self::Replicas { needed, up } => write!(f, "{needed} replicas are needed, {up} can be asked"),
        }
    }
}

/// The answer of one replica to a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The write was applied.
    Done {
        /// It is synced to disk, and so survives a crash of the machine.
        durable: bool,
    },
    /// The write was not applied and never will be.
    Refused(Refusal),
    /// The replica's state does not permit the write (see [`crate::module::vnode::Merged::Absorbed`] and
    /// `Conflicting`).
    Declined,
    /// The write may have been applied or not.
    Failed,
}

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The required numbers were reached.
    Done,
    /// The state of a replica does not permit the write.
    Declined,
    /// Nothing was written, and nothing will be.
    Refused(Refusal),
    /// The write may have been applied, or may still be.
    Unknown,
}

/// The node and role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReplicaNode {
    node: NodeId,
    primary: bool,
}

fn places(preflist: &Preflist) -> SmallVec<[ReplicaNode; 3]> {
    preflist.iter().map(|e| ReplicaNode { node: e.node, primary: e.role == Role::Primary }).collect()
}

fn distinct(nodes: impl Iterator<Item = NodeId>) -> usize {
    let mut seen: SmallVec<[NodeId; 5]> = SmallVec::new();
    for node in nodes {
        if !seen.contains(&node) {
            seen.push(node);
        }
    }
    seen.len()
}

/// A write in progress, which was sent to all replicas of the preference list at once.
#[derive(Clone, Debug)]
pub struct WriteQuorum {
    rules: Rules,
    node_confirms: usize,
    places: SmallVec<[ReplicaNode; 3]>,
    answers: SmallVec<[Option<Answer>; 3]>,
    ended: bool,
}

impl WriteQuorum {
    /// Begins a write to the replicas of `preflist`. Returns a refusal if they cannot satisfy the rules.
    pub fn new(rules: Rules, preflist: &Preflist) -> Result<Self, Refusal> {
        let places = places(preflist);
        let primaries = places.iter().filter(|p| p.primary).count();
        let nodes = distinct(places.iter().map(|p| p.node));
        if rules.pw > primaries {
            return Err(Refusal::Primaries { needed: rules.pw, up: primaries });
        }
        let needed = rules.w.max(rules.dw);
        if needed > places.len() {
            return Err(Refusal::Replicas { needed, up: places.len() });
        }
        let node_confirms = rules.node_confirms.unwrap_or(rules.w.min(nodes));
        if node_confirms > nodes {
            return Err(Refusal::Nodes { needed: node_confirms, up: nodes });
        }
        let answers = places.iter().map(|_| None).collect();
        Ok(Self { rules, node_confirms, places, answers, ended: false })
    }

    /// A replica was asked at another node than the preference list says, because its partition has moved or its node
    /// was replaced. If fewer distinct nodes are left than a write asks for by default, they are enough.
    pub fn relocate(&mut self, replica: usize, node: NodeId, primary: bool) {
        if let Some(place) = self.places.get_mut(replica) {
            *place = ReplicaNode { node, primary };
        }
        if self.rules.node_confirms.is_none() {
            self.node_confirms = self.rules.w.min(distinct(self.places.iter().map(|place| place.node)));
        }
    }

    /// Records the answer of a replica. Returns the verdict once, as soon as it is certain. Later answers are kept for
    /// [`Self::confirmed_by`].
    pub fn answer(&mut self, replica: usize, answer: Answer) -> Option<Verdict> {
        let slot = self.answers.get_mut(replica)?;
        if slot.is_some() {
            return None;
        }
        *slot = Some(answer);
        self.verdict()
    }

    fn verdict(&mut self) -> Option<Verdict> {
        if self.ended {
            return None;
        }
        let verdict = if self.answers.iter().any(|a| matches!(a, Some(Answer::Declined))) {
            Verdict::Declined
        } else if self.satisfied(
            |a| matches!(a, Some(Answer::Done { .. })),
            |a| matches!(a, Some(Answer::Done { durable: true })),
        ) {
            Verdict::Done
        } else if self.satisfied(
            |a| matches!(a, None | Some(Answer::Done { .. })),
            |a| matches!(a, None | Some(Answer::Done { durable: true })),
        ) {
            return None;
        } else if self.answers.iter().all(|a| matches!(a, Some(Answer::Refused(_)))) {
            self.refusal()
        } else if self.answers.iter().any(|a| matches!(a, Some(Answer::Done { .. } | Answer::Failed))) {
            Verdict::Unknown
        } else {
            return None; // only refusals so far: the remaining replicas decide between refused and unknown
        };
        self.ended = true;
        Some(verdict)
    }

    fn satisfied(
        &self,
        done: impl Fn(&Option<Answer>) -> bool,
        durable: impl Fn(&Option<Answer>) -> bool,
    ) -> bool {
        let each = || self.answers.iter().zip(&self.places);
        let w = self.rules.w - usize::from(planted(Mutant::AcknowledgeOneLess) && self.rules.w > 1);
        let node_confirms = if planted(Mutant::AcknowledgeOneLess) { 1 } else { self.node_confirms };
        each().filter(|(a, _)| done(a)).count() >= w
            && (self.rules.dw == 0 || each().filter(|(a, _)| durable(a)).count() >= self.rules.dw)
            && (self.rules.pw == 0 || each().filter(|(a, p)| done(a) && p.primary).count() >= self.rules.pw)
            && distinct(each().filter(|(a, _)| done(a)).map(|(_, p)| p.node)) >= node_confirms
    }

    fn refusal(&self) -> Verdict {
        let mut reason = Refusal::Overloaded;
        for answer in self.answers.iter().flatten() {
            if let Answer::Refused(refusal) = answer {
                reason = refusal.clone();
            }
        }
        Verdict::Refused(reason)
    }

    /// Ends the write at its deadline. The verdict is *unknown*, because replicas that have not answered may still
    /// apply the write, unless all have refused.
    pub fn deadline(&mut self) -> Verdict {
        self.ended = true;
        if planted(Mutant::DeadlineIsRefusal) {
            return self.refusal();
        }
        if !self.answers.is_empty() && self.answers.iter().all(|a| matches!(a, Some(Answer::Refused(_)))) {
            return self.refusal();
        }
        Verdict::Unknown
    }

    /// The replicas that have confirmed the write so far, by their index in the preference list.
    pub fn confirmed_by(&self) -> impl Iterator<Item = usize> + '_ {
        self.answers
            .iter()
            .enumerate()
            .filter(|(_, a)| matches!(a, Some(Answer::Done { .. })))
            .map(|(i, _)| i)
    }
}

/// The next step of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadStep {
    /// Ask this replica, by its index in the preference list.
    Ask(usize),
    /// Fewer than r complete replicas can answer. Ask all nodes with hinted data of these partitions as well, and pass
    /// their number to [`ReadQuorum::hinted_asked`]. Returned once.
    AskHinted,
    /// Wait for the replicas that were asked.
    Wait,
    /// Enough replicas have answered.
    Done {
        /// Fewer than r of them were complete, so something may be missing.
        degraded: bool,
    },
    /// The read can no longer succeed.
    Ended(Refusal),
}

/// The answer of one replica to a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadAnswer {
    /// It answered and is complete, so what it does not have does not exist.
    Complete,
    /// It answered, but may lack data that other nodes have for it.
    Incomplete,
    /// It did not answer the read.
    Refused(Refusal),
}

/// A read in progress. r replicas are asked, and another one whenever one fails or is late. Only complete replicas
/// count toward r. If there are fewer than r of them, all nodes with hinted data are asked, too.
#[derive(Clone, Debug)]
pub struct ReadQuorum {
    rules: Rules,
    places: SmallVec<[ReplicaNode; 3]>,
    /// Replicas in the order in which they are asked: this node, then other primaries, then fallbacks.
    order: SmallVec<[usize; 3]>,
    asked: SmallVec<[bool; 3]>,
    answers: SmallVec<[Option<ReadAnswer>; 3]>,
    /// How many hinted partitions were asked; `None` before that.
    hinted: Option<usize>,
    hinted_answered: usize,
    /// A replica is late, and there is no other one left to ask.
    nobody_left: bool,
    last_refusal: Option<Refusal>,
}

impl ReadQuorum {
    /// Begins a read by node `me` from the replicas of `preflist`. Returns a refusal if they cannot satisfy the rules.
    pub fn new(rules: Rules, preflist: &Preflist, me: NodeId) -> Result<Self, Refusal> {
        let places = places(preflist);
        let primaries = places.iter().filter(|p| p.primary).count();
        if rules.pr > primaries {
            return Err(Refusal::Primaries { needed: rules.pr, up: primaries });
        }
        if rules.r > places.len() {
            return Err(Refusal::Replicas { needed: rules.r, up: places.len() });
        }
        let nodes = distinct(places.iter().map(|p| p.node));
        if let Some(needed) = rules.node_confirms.filter(|needed| *needed > nodes) {
            return Err(Refusal::Nodes { needed, up: nodes });
        }
        let mut order: SmallVec<[usize; 3]> = (0..places.len()).collect();
        order.sort_by_key(|place| places.get(*place).map(|p| (!p.primary, p.node != me)));
        let asked = places.iter().map(|_| false).collect();
        let answers = places.iter().map(|_| None).collect();
        Ok(Self {
            rules,
            places,
            order,
            asked,
            answers,
            hinted: None,
            hinted_answered: 0,
            nobody_left: false,
            last_refusal: None,
        })
    }

    /// Asks the replicas on slow nodes after the other primaries. To be called before the first step.
    #[doc(hidden)]
    pub fn postpone(&mut self, is_slow: impl Fn(NodeId) -> bool) {
        debug_assert!(!self.asked.contains(&true), "a replica has been asked already");
        self.order.sort_by_key(|place| self.places.get(*place).map(|p| (!p.primary, is_slow(p.node))));
    }

    /// The number of complete replicas that must answer.
    pub fn answers_needed(&self) -> usize {
        self.rules.r
    }

    /// The next step. After an `Ask` it must be called again.
    pub fn step(&mut self) -> ReadStep {
        let (complete, _) = self.count(|_, answer| {
            let trusted = planted(Mutant::TrustIncomplete) && answer == Some(&ReadAnswer::Incomplete);
            trusted || answer == Some(&ReadAnswer::Complete)
        });
        let answered = |answer: Option<&ReadAnswer>| {
            matches!(answer, Some(ReadAnswer::Complete | ReadAnswer::Incomplete))
        };
        let (replied, primaries) = self.count(|_, answer| answered(answer));
        if complete >= self.rules.r && primaries >= self.rules.pr && self.confirmed_by_nodes(answered) {
            return ReadStep::Done { degraded: false };
        }

        let (waiting, _) = self.count(|asked, answer| asked && answer.is_none());
        let (_, hopeful_primaries) =
            self.count(|asked, answer| asked && (answer.is_none() || answered(answer)));
        let enough = complete + waiting >= self.rules.r;
        let nodes = self.confirmed_by_nodes(|answer| answer.is_none() || answered(answer));
        let wanted_anywhere = hopeful_primaries >= self.rules.pr && nodes;
        // A late replica may never answer. If no other one is left to ask, the read does not wait for it alone.
        if enough && wanted_anywhere && (!self.nobody_left || self.hinted.is_some()) {
            return ReadStep::Wait;
        }

        if let Some(replica) = self.ask_another(enough && nodes) {
            return ReadStep::Ask(replica);
        }

        // No suitable replica is left to ask: the read fails, or goes on as a degraded read.
        if !nodes {
            let needed = self.rules.node_confirms.unwrap_or(0);
            let up = self.nodes_of(|answer| answer.is_none() || answered(answer));
            return ReadStep::Ended(self.last_refusal.clone().unwrap_or(Refusal::Nodes { needed, up }));
        }
        if replied + waiting < self.rules.r || hopeful_primaries < self.rules.pr {
            let needed = self.rules.r.max(self.rules.pr);
            let too_few = Refusal::Replicas { needed, up: replied + waiting };
            return ReadStep::Ended(self.last_refusal.clone().unwrap_or(too_few));
        }

        match self.hinted {
            None => ReadStep::AskHinted,
            Some(hinted) if waiting > 0 || self.hinted_answered < hinted => ReadStep::Wait,
            Some(_) => ReadStep::Done { degraded: true },
        }
    }

    /// Whether [`Self::step`] would certainly return `Wait`, so that the caller need not be woken. May be false
    /// although it would.
    pub fn only_waits(&self) -> bool {
        let answered = |answer: Option<&ReadAnswer>| {
            matches!(answer, Some(ReadAnswer::Complete | ReadAnswer::Incomplete))
        };
        let hoped_for = |answer: Option<&ReadAnswer>| answer.is_none() || answered(answer);
        // The counts below are at least as strict as those in `step`.
        let (replied, _) = self.count(|_, answer| answered(answer));
        let (promising, primaries) =
            self.count(|asked, answer| asked && matches!(answer, None | Some(ReadAnswer::Complete)));
        replied < self.rules.r
            && promising >= self.rules.r
            && primaries >= self.rules.pr
            && self.confirmed_by_nodes(hoped_for)
            && !self.nobody_left
            && self.hinted.is_none()
    }

    /// The number of distinct nodes with replicas that were asked and whose answer is `wanted`.
    fn nodes_of(&self, wanted: impl Fn(Option<&ReadAnswer>) -> bool) -> usize {
        let hits = self.asked.iter().zip(&self.answers).zip(&self.places);
        distinct(hits.filter(|((asked, a), _)| **asked && wanted(a.as_ref())).map(|(_, p)| p.node))
    }

    fn confirmed_by_nodes(&self, wanted: impl Fn(Option<&ReadAnswer>) -> bool) -> bool {
        self.rules.node_confirms.is_none_or(|needed| self.nodes_of(wanted) >= needed)
    }

    fn count(&self, wanted: impl Fn(bool, Option<&ReadAnswer>) -> bool) -> (usize, usize) {
        let hits = self.asked.iter().zip(&self.answers).zip(&self.places);
        let hits = hits.filter(|((asked, answer), _)| wanted(**asked, answer.as_ref()));
        hits.fold((0, 0), |(all, primary), (_, p)| (all + 1, primary + usize::from(p.primary)))
    }

    fn ask_another(&mut self, primary_needed: bool) -> Option<usize> {
        let wanted = |place: &&usize| {
            self.asked.get(**place) == Some(&false)
                && (!primary_needed || self.places.get(**place).is_some_and(|p| p.primary))
        };
        let replica = *self.order.iter().find(wanted)?;
        *self.asked.get_mut(replica)? = true;
        Some(replica)
    }

    /// A replica was asked at another node than the preference list says, because its partition has moved.
    pub fn relocate(&mut self, replica: usize, node: NodeId, primary: bool) {
        if let Some(place) = self.places.get_mut(replica) {
            *place = ReplicaNode { node, primary };
        }
    }

    /// Records how many hinted partitions were asked.
    pub fn hinted_asked(&mut self, count: usize) {
        self.hinted = Some(count);
    }

    /// A hinted partition has answered or failed.
    pub fn hinted_answered(&mut self) {
        self.hinted_answered += 1;
    }

    /// Records the answer of a replica.
    pub fn answer(&mut self, replica: usize, answer: ReadAnswer) {
        if let Some(slot) = self.answers.get_mut(replica)
            && slot.is_none()
        {
            if let ReadAnswer::Refused(refusal) = &answer {
                self.last_refusal = Some(refusal.clone());
            }
            *slot = Some(answer);
        }
    }

    /// The answer of this replica was not enough: it is asked again, and its earlier answer does not count.
    pub fn asked_again(&mut self, replica: usize) {
        if let Some(slot) = self.answers.get_mut(replica) {
            *slot = None;
        }
    }

    /// A replica is late. Returns another one to ask, if there is one. Otherwise the answers so far may have to be
    /// enough, as when too few replicas are complete.
    pub fn hedge(&mut self) -> Option<usize> {
        let another = self.ask_another(false);
        self.nobody_left = another.is_none();
        another
    }

    /// Treats the outstanding replicas of a degraded read as unreachable. Returns whether the answers so far are enough
    /// for a degraded reply.
    pub fn give_up_on_the_rest(&mut self) -> bool {
        let replied = self.count(|_, a| matches!(a, Some(ReadAnswer::Complete | ReadAnswer::Incomplete)));
        let nodes =
            self.confirmed_by_nodes(|a| matches!(a, Some(ReadAnswer::Complete | ReadAnswer::Incomplete)));
        self.hinted.is_some() && replied.0 >= self.rules.r && replied.1 >= self.rules.pr && nodes
    }
}

#[cfg(test)]
mod tests;
