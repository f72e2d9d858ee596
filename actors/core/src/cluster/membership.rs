//! Membership and ownership: the state that all members gossip, and the rules by which it changes. Pure: it does not
//! know which nodes are reachable, when messages are sent, or where the state is stored.
//!
//! Reading order: [`register`], [`member`], [`target`] (target and ownership), [`staging`], [`report`], then [`state`]
//! (the whole state and its merge), [`section`] (how it is sent), [`change`], [`introduction`], [`replacement`] and
//! [`plan`] (who may change what), and `automation` (changes without an operator).

pub(crate) mod automation;
pub mod change;
pub mod introduction;
pub mod member;
pub mod plan;
pub mod register;
pub mod replacement;
pub mod report;
mod revision;
pub mod section;
pub mod staging;
pub mod state;
pub mod target;

pub use change::{ChangeRefusal, Joiner};
pub use member::{Before, Member, Status};
pub use plan::Plan;
pub use replacement::Forced;
pub use report::Report;
pub use section::{Section, SectionContent, StatePart};
pub use staging::{ChangeDetail, ChangeKind, Round, Staging};
pub use state::{ClusterState, StateError};
pub use target::{Ownership, Target, TargetKey};

#[cfg(test)]
mod tests;
