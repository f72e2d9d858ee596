//! A member of the cluster: its name, address, location and status. Each field is a register of its own, so that
//! changes of different fields do not conflict. This module does not know which partitions a member holds.

use super::register::{Register, RegisterValue};
use crate::ids::NodeId;
use crate::limits::{ADDRESS_BYTES_MAX, LOCATION_BYTES_MAX, NODE_NAME_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// The status of a member before it was marked as down. It is restored when the member returns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Before {
    /// It waited for a commit.
    Joining,
    /// It was a full member.
    Valid,
    /// It was handing over its partitions.
    Leaving,
}

/// The status of a member. The order of the variants decides between concurrent changes: the later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Status {
    /// Known to the cluster, but without partitions before a commit.
    Joining,
    /// A full member.
    Valid,
    /// It hands over its partitions and gets no new ones.
    Leaving,
    /// It holds nothing any more, and the claimant will remove it.
    Exiting,
    /// Marked as down by an operator, so the cluster does not wait for it. If it returns, its former status is
    /// restored.
    Down(Before),
    /// Removed for good: no later write can bring back the node id.
    Removed,
}

impl RegisterValue for Status {
    fn is_final(&self) -> bool {
        *self == Self::Removed
    }
}

impl Status {
    /// The name of the status.
    pub fn word(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Valid => "valid",
            Self::Leaving => "leaving",
            Self::Exiting => "exiting",
            Self::Down(_) => "down",
            Self::Removed => "removed",
        }
    }

    /// Whether partitions may be assigned to it.
    pub fn can_own(self) -> bool {
        matches!(self, Self::Valid | Self::Down(Before::Valid))
    }

    #[doc(hidden)]
    #[deprecated(note = "use can_own")]
    pub fn claims(self) -> bool {
        self.can_own()
    }

    /// Whether the cluster waits for its answers: it may have data, and no operator has marked it as down.
    pub fn is_waited_for(self) -> bool {
        matches!(self, Self::Valid | Self::Leaving | Self::Exiting)
    }
}

/// A node's entry in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The name for display. It is unique among members, because joins with a name that is taken are refused.
    pub name: Register<String>,
    /// host:port of its cluster port.
    pub address: Register<String>,
    /// Where the node runs, so that replicas can be spread over locations.
    pub location: Register<Option<String>>,
    /// Its status.
    pub status: Register<Status>,
}

/// The text is not valid as a name, address or location. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} {text:?} is not possible: {expected}")]
pub struct MemberTextError {
    what: &'static str,
    text: String,
    expected: String,
}

fn check_text(what: &'static str, text: &str, bytes_max: usize) -> Result<(), MemberTextError> {
    let good = !text.is_empty() && text.len() <= bytes_max && text.chars().all(|c| !c.is_control());
    if good && text.trim() == text {
        return Ok(());
    }
    let expected = format!("take 1 to {bytes_max} bytes without control characters or spaces at the ends");
    Err(MemberTextError { what, text: text.chars().take(80).collect(), expected })
}

/// Checks that the text can be a location.
pub fn check_location(text: &str) -> Result<(), MemberTextError> {
    check_text("location", text, LOCATION_BYTES_MAX)
}

impl Member {
    /// A new member, first recorded by `writer`.
    pub fn new(
        name: &str,
        address: &str,
        location: Option<&str>,
        status: Status,
        writer: NodeId,
    ) -> Result<Self, MemberTextError> {
        let member = Self {
            name: Register::new(name.to_owned(), writer),
            address: Register::new(address.to_owned(), writer),
            location: Register::new(location.map(str::to_owned), writer),
            status: Register::new(status, writer),
        };
        member.check()?;
        Ok(member)
    }

    /// Checks that its texts are within their limits.
    pub fn check(&self) -> Result<(), MemberTextError> {
        check_text("name", self.name.value(), NODE_NAME_BYTES_MAX)?;
        check_text("address", self.address.value(), ADDRESS_BYTES_MAX)?;
        self.location.value().as_deref().map_or(Ok(()), check_location)
    }

    /// Its status.
    pub fn status(&self) -> Status {
        *self.status.value()
    }

    /// Whether it has not been removed.
    pub fn is_member(&self) -> bool {
        self.status() != Status::Removed
    }

    /// Merges field by field. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let name = self.name.merge(&other.name);
        let address = self.address.merge(&other.address);
        let location = self.location.merge(&other.location);
        let status = self.status.merge(&other.status);
        name | address | location | status
    }
}
