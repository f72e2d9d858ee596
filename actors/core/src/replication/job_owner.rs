//! Which of several linked clusters runs the timers, messages and effects of a module. Each cluster stores a
//! [`JobOwner`]. Requests and replies of links carry it, and the greater one wins.
//!
//! A move has two steps. The new cluster names itself the successor, which stops the holder. When the holder has sent
//! the results of all attempts, it passes the jobs on.

use crate::ids::ClusterId;
use crate::mutant::{Mutant, planted};
use serde::{Deserialize, Serialize};

/// The order of the fields matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct JobOwner {
    /// How often it was taken by force. That also wins against moves that the taker has not heard of.
    forced: u64,
    moves: u64,
    holder: ClusterId,
    successor: Option<ClusterId>,
}

impl JobOwner {
    /// The owner when a module is first linked.
    pub fn first(holder: ClusterId) -> Self {
        Self { forced: 0, moves: 0, holder, successor: None }
    }

    pub fn holder(self) -> ClusterId {
        self.holder
    }

    pub fn successor(self) -> Option<ClusterId> {
        self.successor
    }

    /// Whether this cluster may begin attempts.
    pub fn is_with(self, cluster: ClusterId) -> bool {
        self.holder == cluster && self.successor.is_none()
    }

    /// The owner after a cluster has asked for it. If the holder asks, that cancels a move.
    pub fn wanted_by(self, cluster: ClusterId) -> Self {
        if self.is_with(cluster) {
            self
        } else if self.holder == cluster || planted(Mutant::TakeJobsEarly) {
            self.passed_to(cluster)
        } else {
            Self { successor: Some(cluster), ..self }
        }
    }

    /// Only the holder may do this.
    pub fn passed_to(self, holder: ClusterId) -> Self {
        Self { moves: self.moves.saturating_add(1), holder, successor: None, ..self }
    }

    /// The owner after a cluster has taken it without the holder.
    pub fn forced_by(self, cluster: ClusterId) -> Self {
        Self { forced: self.forced.saturating_add(1), ..self.passed_to(cluster) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ClusterId = ClusterId([2; 16]);
    const NEW: ClusterId = ClusterId([1; 16]);

    #[test]
    fn nobody_runs_jobs_during_a_move() {
        let asked = JobOwner::first(OLD).wanted_by(NEW);
        assert!(asked > JobOwner::first(OLD) && !asked.is_with(OLD) && !asked.is_with(NEW));
        assert!(asked.max(asked.passed_to(NEW)).is_with(NEW));
        assert!(asked.max(asked.wanted_by(OLD)).is_with(OLD));
    }

    #[test]
    fn force_wins_against_unseen_moves() {
        let first = JobOwner::first(OLD);
        assert!(first.forced_by(NEW) > first.passed_to(OLD).passed_to(OLD));
    }
}
