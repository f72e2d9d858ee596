//! How the cluster state is sent. It is divided into sections, each with a digest, so that two nodes can compare a few
//! bytes and send only the sections that differ. Members, reports and ownership are divided further, so that a change
//! of one node's report does not require sending all. This module decides the division; gossip decides who sends what.

use super::member::Member;
use super::report::Report;
use super::staging::Staging;
use super::state::{ClusterState, StateError};
use super::target::{Ownership, Target};
use crate::ids::{ClusterId, NodeId};
use crate::limits::MEMBERS_MAX;
use crate::ring::RingSize;
use crate::wire::codec;
use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of pieces into which members, reports and ownership are each divided.
pub const PIECES: usize = 16;
/// The number of sections.
pub const SECTIONS: usize = 2 + 3 * PIECES;

/// A part of the state that is compared and sent as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Section {
    /// The target.
    Target,
    /// The staged changes.
    Staging,
    /// The members whose ids belong to this piece.
    Members(usize),
    /// The ownership of the partitions of this piece.
    Possession(usize),
    /// The reports of nodes whose ids belong to this piece.
    Reports(usize),
}

impl Section {
    /// All sections by their numbers.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SECTIONS).filter_map(Self::from_number)
    }

    /// The section with this number.
    pub fn from_number(number: usize) -> Option<Self> {
        match number {
            0 => Some(Self::Target),
            1 => Some(Self::Staging),
            _ => {
                let (kind, piece) = ((number - 2) / PIECES, (number - 2) % PIECES);
                match kind {
                    0 => Some(Self::Members(piece)),
                    1 => Some(Self::Possession(piece)),
                    2 => Some(Self::Reports(piece)),
                    _ => None,
                }
            }
        }
    }
}

/// The piece to which a node belongs.
pub(crate) fn piece_of(node: NodeId) -> usize {
    // The last byte is used because it is random, while the ids of few nodes may begin alike.
    usize::from(node.0[15]) % PIECES
}

/// For each piece, whether its entries may differ.
fn changed_pieces<T: PartialEq>(ours: &BTreeMap<NodeId, T>, theirs: &BTreeMap<NodeId, T>) -> [bool; PIECES] {
    let mut changed = [ours.len() != theirs.len(); PIECES];
    for ((one, _), (other, _)) in ours.iter().zip(theirs).filter(|(one, other)| one != other) {
        changed[piece_of(*one)] = true;
        changed[piece_of(*other)] = true;
    }
    changed
}

/// The content of one section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SectionContent {
    /// See [`Section::Target`].
    Target(Target),
    /// See [`Section::Staging`].
    Staging(Staging),
    /// See [`Section::Members`].
    Members(Vec<(NodeId, Member)>),
    /// See [`Section::Possession`]. Starts at the given partition.
    Possession(u16, Vec<Ownership>),
    /// See [`Section::Reports`].
    Reports(Vec<(NodeId, Report)>),
}

/// Like [`SectionContent`], but borrowed. It encodes to the same bytes, so a digest can be computed without a copy.
#[derive(PartialEq, Serialize)]
enum SectionRef<'a> {
    Target(&'a Target),
    Staging(&'a Staging),
    Members(Vec<(&'a NodeId, &'a Member)>),
    Possession(u16, &'a [Ownership]),
    Reports(Vec<(&'a NodeId, &'a Report)>),
}

/// Some sections of a cluster's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatePart {
    /// The cluster.
    pub cluster: ClusterId,
    /// The size of the ring.
    pub size: RingSize,
    /// The sections.
    pub sections: Vec<SectionContent>,
}

/// A short digest of a value's encoding. It does not protect against forgery, since only members send sections.
pub fn digest_of<T: Serialize>(value: &T) -> u64 {
    // Encoded in pieces, because the target of a large ring has hundreds of kilobytes and each change needs a digest.
    let mut hasher = Sha1::new();
    if codec::encode_in_pieces(value, &mut |piece| hasher.update(piece)).is_err() {
        // A value that cannot be encoded cannot be sent either. The digest of empty input differs from all others.
        hasher = Sha1::new();
    }
    let digest: [u8; 20] = hasher.finalize().into();
    u64::from_be_bytes([
        digest[0], digest[1], digest[2], digest[3], digest[4], digest[5], digest[6], digest[7],
    ])
}

impl ClusterState {
    /// The content of a section.
    pub fn section(&self, section: Section) -> SectionContent {
        match section_ref(self, section) {
            SectionRef::Target(target) => SectionContent::Target(target.clone()),
            SectionRef::Staging(staging) => SectionContent::Staging(staging.clone()),
            SectionRef::Members(members) => SectionContent::Members(
                members.into_iter().map(|(node, member)| (*node, member.clone())).collect(),
            ),
            SectionRef::Possession(first, ownership) => SectionContent::Possession(first, ownership.to_vec()),
            SectionRef::Reports(reports) => SectionContent::Reports(
                reports.into_iter().map(|(node, report)| (*node, report.clone())).collect(),
            ),
        }
    }

    /// The digest of a section, equal if the contents are equal.
    pub fn section_digest(&self, section: Section) -> u64 {
        digest_of(&section_ref(self, section))
    }

    /// The digests of all sections, by number.
    pub fn digests(&self) -> Vec<u64> {
        Section::all().map(|section| self.section_digest(section)).collect()
    }

    /// The same, given the `digests` of an `earlier` state. Only sections that have changed are hashed.
    #[doc(hidden)]
    pub fn digests_after(&self, earlier: &Self, digests: &[u64]) -> Vec<u64> {
        let members = changed_pieces(&self.members, &earlier.members);
        let reports = changed_pieces(&self.reports, &earlier.reports);
        let has_changed = |section| match section {
            Section::Members(piece) => members[piece],
            Section::Reports(piece) => reports[piece],
            Section::Target => self.target.key() != earlier.target.key(),
            Section::Possession(_) if Arc::ptr_eq(&self.ownership, &earlier.ownership) => false,
            Section::Staging | Section::Possession(_) => {
                section_ref(self, section) != section_ref(earlier, section)
            }
        };
        let digest = |(section, known): (_, &u64)| {
            if has_changed(section) { self.section_digest(section) } else { *known }
        };
        Section::all().zip(digests).map(digest).collect()
    }

    /// Whether the [stamps](Self::stamp) are equal. It is much cheaper than computing one.
    #[doc(hidden)]
    pub fn has_stamp_of(&self, other: &Self) -> bool {
        self.target.key() == other.target.key()
            && (Arc::ptr_eq(&self.ownership, &other.ownership) || self.ownership == other.ownership)
            && self.staging == other.staging
            && self.members == other.members
    }

    /// The section with the report of a node.
    #[doc(hidden)]
    pub fn part_with_report_of(&self, node: NodeId) -> StatePart {
        self.part([Section::Reports(piece_of(node))])
    }

    /// Some sections, to be sent.
    pub fn part(&self, sections: impl IntoIterator<Item = Section>) -> StatePart {
        let sections = sections.into_iter().map(|section| self.section(section)).collect();
        StatePart { cluster: self.cluster, size: self.size, sections }
    }

    /// Merges sections that another node has sent. Returns whether the state changed. If any section is invalid,
    /// nothing is merged.
    pub fn merge_part(&mut self, part: &StatePart) -> Result<bool, StateError> {
        if part.cluster != self.cluster {
            return Err(StateError::OtherCluster { ours: self.cluster, theirs: part.cluster });
        }
        if part.size != self.size {
            return Err(StateError::Partitions { expected: self.size.count(), found: part.size.count() });
        }

        // Validate all sections first, so that an error leaves the state unchanged.
        for content in &part.sections {
            check_content(self, content)?;
        }

        let mut grew = false;
        for content in &part.sections {
            match content {
                SectionContent::Target(target) => grew |= self.target.merge(target),
                SectionContent::Staging(staging) => grew |= self.staging.merge(staging),
                SectionContent::Members(members) => {
                    for (node, member) in members {
                        grew |= self.merge_member(*node, member);
                    }
                }
                SectionContent::Reports(reports) => {
                    for (node, report) in reports {
                        grew |= self.merge_report(*node, report);
                    }
                }
                SectionContent::Possession(first, theirs) => {
                    for (place, theirs) in (usize::from(*first)..).zip(theirs) {
                        grew |= self.members.contains_key(&theirs.holder) && self.raise(place, *theirs);
                    }
                }
            }
        }
        Ok(grew)
    }
}

fn check_content(state: &ClusterState, content: &SectionContent) -> Result<(), StateError> {
    let count = state.size.count();
    match content {
        SectionContent::Target(target) if target.owners().len() != count => {
            Err(StateError::Partitions { expected: count, found: target.owners().len() })
        }
        SectionContent::Target(target) if !target.is_sound() => {
            Err(StateError::Value("the target's digest does not belong to its content".into()))
        }
        SectionContent::Staging(staging) if !staging.is_sound() => {
            Err(StateError::Value("what is staged is too much, or has a detail that cannot be".into()))
        }
        SectionContent::Members(members) => {
            let unknown = members.iter().filter(|(node, _)| !state.members.contains_key(node)).count();
            if state.members.len() + unknown > MEMBERS_MAX {
                return Err(StateError::Members(state.members.len() + unknown));
            }
            members.iter().try_for_each(|(_, member)| {
                member.check().map_err(|error| StateError::Value(error.to_string()))
            })
        }
        SectionContent::Reports(reports) => {
            let unknown = reports.iter().filter(|(node, _)| !state.reports.contains_key(node)).count();
            if state.reports.len() + unknown > MEMBERS_MAX {
                return Err(StateError::Members(state.reports.len() + unknown));
            }
            if reports.iter().all(|(_, report)| report.is_sound(count)) {
                return Ok(());
            }
            Err(StateError::Value("a report names services or partitions that cannot be".into()))
        }
        SectionContent::Possession(first, theirs) if usize::from(*first) + theirs.len() > count => {
            Err(StateError::Partitions { expected: count, found: usize::from(*first) + theirs.len() })
        }
        _ => Ok(()),
    }
}

fn section_ref(state: &ClusterState, section: Section) -> SectionRef<'_> {
    match section {
        Section::Target => SectionRef::Target(&state.target),
        Section::Staging => SectionRef::Staging(&state.staging),
        Section::Members(piece) => {
            SectionRef::Members(state.members.iter().filter(|(node, _)| piece_of(**node) == piece).collect())
        }
        Section::Reports(piece) => {
            SectionRef::Reports(state.reports.iter().filter(|(node, _)| piece_of(**node) == piece).collect())
        }
        Section::Possession(piece) => {
            let length = state.size.count().div_ceil(PIECES);
            let first = (piece * length).min(state.size.count());
            let end = (first + length).min(state.size.count());
            // A ring has up to 65 536 partitions, so the start of an empty last piece may not fit into 16 bits.
            let from = u16::try_from(first).unwrap_or(u16::MAX);
            SectionRef::Possession(from, state.ownership.get(first..end).unwrap_or_default())
        }
    }
}
