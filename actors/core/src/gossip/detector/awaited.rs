//! Members for which requests wait. A member that is silent although requests wait for it is found down sooner than by
//! the regular probes. This module decides when. It does not know how a member is asked, or what others say about it.
//!
//! If a member that is silent here objects through others, only the path to it is broken. It is then left alone for a
//! while. If requests still wait for it after that, it is suspected again: it may have sent its objection just before
//! the others lost contact with it, too.

use super::Availability;
use crate::ids::NodeId;
use std::collections::BTreeMap;

/// How long such a member may be silent before it is suspect.
const SILENCE_MS: u64 = 250;
/// The time from suspect to down.
const SUSPICION_MS: u64 = 300;
/// After this time without a request that waits, the member is forgotten.
const FORGOTTEN_AFTER_MS: u64 = 1000;
/// How long a member that has objected is left alone.
const LEFT_ALONE_MS: u64 = 500;
/// How often a member that answers only others is probed, to notice when the path works again.
const ASKED_AGAIN_AFTER_MS: u64 = 1000;

/// What the detector should do about a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Suggestion {
    /// Its reply is late. Probe other members, too: if the network is split, several are silent, and those that would
    /// replace the first one must not be waited for in turn.
    AskOthers,
    /// Others hear it, and this node has not heard it for a while. Probe it again.
    AskAgain,
    /// See it as suspect.
    Suspect,
    /// See it as down.
    Down,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// It was probed.
    Asked { since_ms: u64 },
    /// It was late, and others were asked.
    Late { since_ms: u64 },
    /// It was silent for too long.
    Suspected { since_ms: u64 },
    /// It has objected through others, or was seen as down.
    LeftAlone { since_ms: u64 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Wait {
    noted_ms: u64,
    stage: Stage,
    /// It was silent for too long, and has not been heard since.
    is_silent: bool,
}

/// The members for which requests wait, and how long each has been silent.
#[derive(Default)]
pub(super) struct AwaitedMembers(BTreeMap<NodeId, Wait>);

impl AwaitedMembers {
    /// Requests wait for `node`. Returns whether it has to be probed.
    pub(super) fn note(&mut self, node: NodeId, now_ms: u64) -> bool {
        let mut is_new = false;
        let stage = Stage::Asked { since_ms: now_ms };
        let wait = self.0.entry(node).or_insert_with(|| {
            is_new = true;
            Wait { noted_ms: now_ms, stage, is_silent: false }
        });
        wait.noted_ms = now_ms;
        if matches!(wait.stage, Stage::LeftAlone { since_ms } if now_ms >= since_ms + LEFT_ALONE_MS) {
            wait.stage = stage;
            is_new = true;
        }
        is_new
    }

    /// Something has arrived from `node` itself.
    pub(super) fn heard(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Members that were silent for too long and not heard since. Those of them that are up answer others.
    pub(super) fn silent(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.iter().filter(|(_, wait)| wait.is_silent).map(|(node, _)| *node)
    }

    /// This process was paused, so answers may wait unread. Suspects get their whole time to object again.
    pub(super) fn note_pause(&mut self, now_ms: u64) {
        for wait in self.0.values_mut() {
            if let Stage::Suspected { since_ms } = &mut wait.stage {
                *since_ms = now_ms;
            }
        }
    }

    /// Keeps only these members.
    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }

    /// What to do now.
    pub(super) fn due(
        &mut self,
        now_ms: u64,
        availability: impl Fn(NodeId) -> Availability,
    ) -> Vec<(NodeId, Suggestion)> {
        let mut due = Vec::new();
        self.0.retain(|_, wait| wait.is_silent || now_ms < wait.noted_ms + FORGOTTEN_AFTER_MS);

        let alone = Stage::LeftAlone { since_ms: now_ms };
        for (node, wait) in &mut self.0 {
            wait.stage = match (wait.stage, availability(*node)) {
                (Stage::LeftAlone { since_ms }, Availability::Up)
                    if wait.is_silent && now_ms >= since_ms + ASKED_AGAIN_AFTER_MS =>
                {
                    due.push((*node, Suggestion::AskAgain));
                    alone
                }
                (stage @ Stage::LeftAlone { .. }, _) => stage,
                (_, Availability::Down) => alone,
                (Stage::Asked { since_ms }, _) if now_ms >= since_ms + SILENCE_MS / 2 => {
                    due.push((*node, Suggestion::AskOthers));
                    Stage::Late { since_ms }
                }
                (Stage::Late { since_ms }, seen) if now_ms >= since_ms + SILENCE_MS => {
                    if seen == Availability::Up {
                        due.push((*node, Suggestion::Suspect));
                    }
                    wait.is_silent = true;
                    Stage::Suspected { since_ms: now_ms }
                }
                (Stage::Suspected { .. }, Availability::Up) => alone,
                (Stage::Suspected { since_ms }, Availability::Suspect)
                    if now_ms >= since_ms + SUSPICION_MS =>
                {
                    due.push((*node, Suggestion::Down));
                    alone
                }
                (stage, _) => stage,
            };
        }
        due
    }
}
