//! What the commands and a node say to each other about snapshots, archives and standbys. A field that earlier releases
//! do not send is optional.

use crate::command::client::CliError;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The stored names of a program's entities, with their versions.
pub type EntityVersions = BTreeMap<String, u32>;

/// A snapshot that the nodes keep until it is released, or no longer read.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TakenSnapshot {
    /// Its id.
    pub snapshot: String,
    /// The entities of the node's program.
    #[serde(default)]
    pub entities: EntityVersions,
}

/// A step of a restore, with the id of its backup or archive.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", content = "backup", rename_all = "lowercase", deny_unknown_fields)]
pub enum RestoreOrder {
    /// Whether all members know the second format of backups.
    Check(String),
    /// Whether all members can take an archive.
    Follow(String),
    /// The entities refuse calls from now on.
    Begin(String),
    /// The entities serve again.
    Finish(String),
}

/// The answer to a step of a restore.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RestoreAnswer {
    /// After the last step: whether the entities still refuse calls, because an operator has closed them.
    pub closed: Option<bool>,
    /// The entities of the node's program.
    pub entities: Option<EntityVersions>,
}

/// Asks for the next changes.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchiveOrder {
    /// The id of the archive.
    pub archive: String,
    /// The id of its source.
    pub cluster: String,
    /// The last time that the archive can restore.
    pub until_ms: u64,
    /// From the last answer that the archive has stored. The groups may drop their logs up to there.
    pub cursor: Option<ArchiveCursor>,
}

/// How far an archive is. It stores this with each step, and brings it to the next.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveCursor {
    /// It has all entries below this cut.
    pub complete_cut: u64,
    /// All groups were closed before the last cut, so no call is missing once that is complete.
    pub is_final: bool,
    /// The cut that is being read, with the last index that each group has for it.
    pub goal: Option<(u64, Vec<u64>)>,
    /// One for each group; empty at the beginning.
    pub places: Vec<LogPlace>,
}

/// How far an archive has read a log. The groups store this, too, so its fields cannot change.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPlace {
    /// The term of the last entry that was read.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// Its cut, or 0 if that is unknown.
    pub cut: u64,
}

/// When a node has answered a step of an archive.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct StepTime {
    /// The node's wall clock at the end.
    pub ended_ms: u64,
    /// The time since the request, by its monotonic clock.
    pub took_ms: u64,
}

/// Claims a standby, or records its progress.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StandbyOrder {
    /// The id of the archive.
    pub archive: String,
    /// Without it, the sender becomes the only one that may write.
    pub standby: Option<Standby>,
}

/// A group that is restored from an archive. Only the first group has the fields after `turn`. The groups store this,
/// too, so its fields cannot change.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Standby {
    /// The number of the command that may write, and that of its last batch. Earlier ones would put old rows back.
    pub turn: (u64, u64),
    /// The command's own note of how far it is.
    pub progress: Option<String>,
    /// The time of its state.
    pub until_ms: Option<u64>,
    /// It has a whole cut, and takes no more.
    pub is_sealed: bool,
}

impl ringwork_core::wire::Wire for Standby {}

/// The body of a request.
pub fn encode(message: &impl Serialize) -> bytes::Bytes {
    serde_json::json!(message).to_string().into()
}

/// Reads the body of an answer.
pub fn decode<T: DeserializeOwned>(answer: &[u8]) -> Result<T, CliError> {
    serde_json::from_slice(answer).map_err(|error| {
        CliError::Failed(format!("the cluster's answer cannot be read; is it of a later release? {error}"))
    })
}
