//! How a value that all nodes share becomes the same everywhere. This module decides what is sent to whom and when. A
//! change is *pushed* to a few random nodes for a few rounds, and each of them pushes on what was new to it. Once a
//! second a node compares its state with one random node (*anti-entropy*), for nodes that no push has reached (Demers
//! et al.: "Epidemic Algorithms for Replicated Database Maintenance", 1987, §1.3 and §1.4). The content is not known
//! here, only that it has sections with versions, and that merging is commutative, associative and idempotent, so that
//! lost, duplicated and reordered messages do no harm.
//!
//! Versions are sent first, and then only sections that differ:
//!
//! ```text
//! anti-entropy   A: Digest(a)      B, if it differs: Part(its sections, b)      A: Part(what b lacks)
//! push           A: News(a)        B, if it differs: Ask(b)   A: Part(its sections, a)   B: Part(what a lacks)
//! ```
//!
//! The receiver of a push answers with a question and not with its sections, because the sender is nearly always ahead.
//! If nothing differs, there is no answer.

use crate::ids::NodeId;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};

/// A value that all nodes share, as gossip sees it. It is a join-semilattice. The caller merges, because it may have to
/// sync the result to disk first.
pub trait Shared {
    /// A small version for each section, such as a hash. Equal digests mean equal values.
    type Digest: Clone + Eq;
    /// Names a section. Their number is small and fixed.
    type Section;
    /// The contents of some sections.
    type Part;

    /// The versions of all sections.
    fn digest(&self) -> Self::Digest;
    /// The sections whose versions differ from `theirs`, which is unchecked input from another node.
    fn sections_differing(&self, theirs: &Self::Digest) -> Vec<Self::Section>;
    /// The contents of `sections`.
    fn extract(&self, sections: &[Self::Section]) -> Self::Part;
}

/// A message between two nodes. The caller encodes it, since it knows the types of digest and part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GossipMessage<D, P> {
    /// The sender's versions. The receiver replies with sections that differ.
    Digest(D),
    /// The sender's versions after a change.
    News(D),
    /// The sender's versions, in reply to `EntryUpdate`. The receiver sends sections that differ.
    Ask(D),
    /// Sections to merge.
    Part {
        /// Their contents.
        part: P,
        /// The sender's versions, if it wants to get what it lacks.
        versions: Option<D>,
    },
}

/// What the caller must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SpreadEffect<D, P> {
    /// Send `message` to `to`. Drop it if there is no connection.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message for [`Spread::message`] on the other side.
        message: GossipMessage<D, P>,
    },
    /// Merge `part`, and call [`Spread::merged`] when the value has it (and it is on disk, if required).
    Merge {
        /// The sender.
        from: NodeId,
        /// The sections to merge.
        part: P,
        /// To be passed to [`Spread::merged`].
        versions: Option<D>,
    },
}

/// The effects for a shared value of type `S`.
pub type Effects<S> = Vec<SpreadEffect<<S as Shared>::Digest, <S as Shared>::Part>>;

/// Times and counts of gossip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpreadConfig {
    /// The number of nodes to which each round pushes.
    pub push_fanout: usize,
    /// The number of push rounds after a change. With a fanout of 3, two rounds reach 99.7 % of a large cluster.
    /// Exchanges reach the rest.
    pub push_rounds: u32,
    /// The interval between push rounds.
    pub push_interval_ms: u64,
    /// The interval between anti-entropy exchanges.
    pub exchange_interval_ms: u64,
    /// One exchange in this many goes to a node that is seen as down, in case it is not. 0 means never.
    pub exchanges_per_down_peer: u32,
}

impl Default for SpreadConfig {
    fn default() -> Self {
        Self {
            push_fanout: 3,
            push_rounds: 2,
            push_interval_ms: 200,
            exchange_interval_ms: 1000,
            exchanges_per_down_peer: 10,
        }
    }
}

/// The other members, as the caller sees them now.
#[derive(Clone, Copy, Debug)]
pub struct Peers<'a> {
    /// Those that are not down.
    pub available: &'a [NodeId],
    /// Those that are down.
    pub down: &'a [NodeId],
}

/// One node's part in the gossip of an `S`. It holds a few digests and times, whatever the size of the cluster.
pub struct Spread<S: Shared> {
    config: SpreadConfig,
    random: Xoshiro256PlusPlus,
    /// The digest that was pushed last, or the initial one.
    last_pushed: S::Digest,
    rounds_left: u32,
    push_at_ms: u64,
    exchange_at_ms: u64,
    exchanges: u32,
    /// The digest for which sections were last requested, and the time until which they are not requested again.
    asked: Option<(S::Digest, u64)>,
}

impl<S: Shared> Spread<S> {
    /// Starts gossip of `state` at `now_ms`. Its initial content is not pushed, only exchanged. `seed_random`
    /// determines the partners. The first exchange takes place at a random time within the interval, so that nodes
    /// which start together do not all send at the same time.
    pub fn new(now_ms: u64, seed_random: u64, config: SpreadConfig, state: &S) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed_random);
        let first_ms = (0..config.exchange_interval_ms.max(1)).choose(&mut random).unwrap_or_default();
        Self {
            config,
            random,
            last_pushed: state.digest(),
            rounds_left: 0,
            push_at_ms: now_ms,
            exchange_at_ms: now_ms + first_ms,
            exchanges: 0,
            asked: None,
        }
    }

    /// To be called when the value may have changed. A change is pushed from the next tick on. Changes within one
    /// interval are pushed together.
    pub fn changed(&mut self, now_ms: u64, state: &S) {
        let digest = state.digest();
        if digest != self.last_pushed {
            self.last_pushed = digest;
            if self.rounds_left == 0 {
                self.push_at_ms = self.push_at_ms.max(now_ms);
            }
            self.rounds_left = self.config.push_rounds;
        }
    }

    /// Processes a message from `from`. A `Part` results in a `Merge` effect; other messages change no value.
    pub fn message(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: GossipMessage<S::Digest, S::Part>,
        state: &S,
    ) -> Effects<S> {
        let send = |message| vec![SpreadEffect::Send { to: from, message }];

        match message {
            GossipMessage::Part { part, versions } => vec![SpreadEffect::Merge { from, part, versions }],
            GossipMessage::Digest(theirs) | GossipMessage::Ask(theirs) => match differing(state, &theirs) {
                Some(part) => {
                    let versions = Some(state.digest());
                    send(GossipMessage::Part { part, versions })
                }
                None => Vec::new(),
            },
            GossipMessage::News(theirs) => {
                let mine = state.digest();
                // Several nodes may push the same change before the first has answered.
                let asking = self
                    .asked
                    .as_ref()
                    .is_some_and(|(digest, until_ms)| *digest == theirs && now_ms < *until_ms);
                if asking || mine == theirs {
                    return Vec::new();
                }

                self.asked = Some((theirs, now_ms + self.config.push_interval_ms));
                send(GossipMessage::Ask(mine))
            }
        }
    }

    /// To be called when `state` includes what `from` has sent together with `versions`. Sends `from` what it lacks,
    /// and pushes what was new here.
    pub fn merged(
        &mut self,
        now_ms: u64,
        from: NodeId,
        versions: Option<S::Digest>,
        state: &S,
    ) -> Effects<S> {
        self.changed(now_ms, state);
        let lacking = versions.and_then(|theirs| differing(state, &theirs));
        let message = lacking.map(|part| GossipMessage::Part { part, versions: None });
        message.map(|message| SpreadEffect::Send { to: from, message }).into_iter().collect()
    }

    /// Does what is due at `now_ms`: at most one push round and one exchange, however late the call is.
    pub fn tick(&mut self, now_ms: u64, state: &S, peers: Peers<'_>) -> Effects<S> {
        let mut effects = Vec::new();
        self.changed(now_ms, state);
        if self.rounds_left > 0 && self.push_at_ms <= now_ms {
            self.rounds_left -= 1;
            self.push_at_ms = now_ms + self.config.push_interval_ms.max(1);
            let some = peers.available.iter().copied().sample(&mut self.random, self.config.push_fanout);
            effects.extend(some.into_iter().map(|to| {
                let message = GossipMessage::News(self.last_pushed.clone());
                SpreadEffect::Send { to, message }
            }));
        }

        if self.exchange_at_ms <= now_ms {
            let interval_ms = self.config.exchange_interval_ms.max(1);
            // Keeps the phase, unless the exchange is late by a whole interval. Missed exchanges are not repeated.
            let next_ms = self.exchange_at_ms + interval_ms;
            self.exchange_at_ms = if next_ms > now_ms { next_ms } else { now_ms + interval_ms };
            self.exchanges = self.exchanges.wrapping_add(1);
            let turn_of_down = self.config.exchanges_per_down_peer > 0
                && self.exchanges.is_multiple_of(self.config.exchanges_per_down_peer)
                || peers.available.is_empty();
            let from = if turn_of_down && !peers.down.is_empty() { peers.down } else { peers.available };
            if let Some(to) = from.iter().copied().choose(&mut self.random) {
                effects.push(SpreadEffect::Send { to, message: GossipMessage::Digest(state.digest()) });
            }
        }
        effects
    }

    /// When the next tick is due.
    pub fn next_wakeup_ms(&self) -> u64 {
        if self.rounds_left > 0 { self.exchange_at_ms.min(self.push_at_ms) } else { self.exchange_at_ms }
    }
}

fn differing<S: Shared>(state: &S, theirs: &S::Digest) -> Option<S::Part> {
    let sections = state.sections_differing(theirs);
    if sections.is_empty() { None } else { Some(state.extract(&sections)) }
}

#[cfg(test)]
mod tests;
