//! The messages between clusters. A request is one [row](rows), with a [`Head`] as its key. Its value has further rows,
//! which depend on the [`Operation`].

use super::limits::Limit;
use super::notes::{OwnWrites, Received};
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, from_stored, stored};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most rows in one request.
pub(super) const ROWS_MAX: usize = 1000;
const HEAD_BYTES_MAX: usize = 8 * 1024;
const JSON_BYTES_MAX: usize = 1024 * 1024;

pub(super) type Row = (Bytes, Bytes);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Only checks that the clusters fit together. A target with the feature `link-checks` replies with its limits.
    Identify,
    /// Checks that a new link cannot bring deleted data back. The reply may have the time to which the target went
    /// back.
    CheckEmpty,
    /// Accept items of the source from now on.
    Admit,
    /// Rows: encoded items without keys. The reply comes when a majority of each item's replicas has synced it.
    /// Without rows, a target with the feature `link-checks` replies with one byte.
    Merge,
    /// Rows: keys, each with its fingerprint and routing key. The reply has a byte for each, which is 1 unless a
    /// majority has the item in that state.
    Compare,
    /// The reply has rows with the name and the hash of each definition.
    ListDefinitions,
    /// Rows: definitions. Those that are missing are stored. The reply has a byte for each, which is 1 if it was.
    Define,
    /// The same for entries that are no definitions of the module, such as users.
    DefineUsers,
    /// The link is removed: undoes [`Operation::Admit`].
    Forget,
    /// One row: a [`Check`]. The reply is [`Checked`]. This and the following ones need the feature `link-checks`.
    Check,
    /// As [`Operation::Define`], but definitions that differ are replaced.
    Replace,
    /// One row: the id of a wait. The reply has the partitions that the link back has yet to send.
    AwaitBack,
}

/// What a source tells its target every few seconds.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Check {
    /// The target has to know all of them.
    pub(super) receipts: Vec<Receipt>,
    /// See [`Checked::fences`].
    pub(super) fences: Option<u64>,
    /// The target has stored that it has everything before this time.
    pub(super) confirmed_ms: Option<u64>,
    pub(super) received: Received,
    pub(super) limits: Vec<Limit>,
    /// The entries about undeletes and rollbacks of the module, if they have changed.
    pub(super) recoveries: BTreeMap<String, serde_json::Value>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Checked {
    /// Why the target may lack items that it has confirmed.
    pub(super) loss: Option<String>,
    /// One of each member that has answered. It takes the place of those for earlier runs.
    pub(super) receipts: Vec<Receipt>,
    /// The nodes that have handed their data over and left. Their receipts have ended.
    pub(super) departed: Vec<NodeId>,
    /// Rises whenever a partition gets a holder by force.
    pub(super) fences: u64,
    /// The limits with which it has deleted more than the source.
    pub(super) stricter_limits: Vec<Limit>,
    /// Whether all members that are up have answered.
    pub(super) is_certain: bool,
    /// What the target has stored of the reports.
    pub(super) received: Option<Received>,
    pub(super) limits: Vec<Limit>,
    /// Changes with the definitions.
    pub(super) definitions: u64,
    pub(super) own_writes: Option<OwnWrites>,
}

/// The rows of a request with one value in JSON, so that later releases can add fields.
pub(super) fn json_row(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut row = Vec::new();
    rows::put(&mut row, &[], &to_json(value)?);
    Ok(row)
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec(value).map_err(|error| error.to_string())
}

pub(super) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    if bytes.len() > JSON_BYTES_MAX {
        return Err(format!("a message of a link has more than {JSON_BYTES_MAX} bytes"));
    }
    serde_json::from_slice(bytes).map_err(|error| format!("a message of a link cannot be read: {error}"))
}

pub(super) fn from_json_row<T: DeserializeOwned>(rows: &[Row]) -> Result<T, String> {
    from_json(&rows.first().ok_or("the request has no row")?.1)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) operation: Operation,
    pub(super) source: ClusterId,
    pub(super) now_ms: u64,
    pub(super) ring_size: RingSize,
    /// `None` until the source knows it.
    pub(super) target: Option<ClusterId>,
    pub(super) module: String,
    pub(super) item_version: u16,
    pub(super) deletions_kept_ms: Option<u64>,
    /// What all members of the target need.
    pub(super) features: BTreeSet<String>,
    #[serde(rename = "duty")]
    pub(super) owner: Option<JobOwner>,
}

impl Head {
    /// Whether the source knows that the target has the feature `link-checks`, and uses it.
    pub(super) fn has_checks(&self) -> bool {
        self.features.contains(LINK_CHECKS)
    }
}

/// The reply to a request that [has checks](Head::has_checks).
#[derive(Serialize, Deserialize)]
pub(super) struct ReplyWithReceipts(pub(super) Reply, pub(super) Vec<Receipt>);

#[derive(Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) cluster: ClusterId,
    pub(super) now_ms: u64,
    #[serde(rename = "duty")]
    pub(super) owner: Option<JobOwner>,
    pub(super) result: Result<Blob, RequestError>,
}

/// Why a request has failed.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RequestError {
    pub(super) why: String,
    /// The positions of the rows that have no majority. If there are any, a merge has stored all others.
    pub(super) rows: Vec<usize>,
}

impl From<String> for RequestError {
    fn from(why: String) -> Self {
        Self { why, rows: Vec::new() }
    }
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> Self {
        error.why
    }
}

impl Wire for Head {}
impl Wire for Reply {}

impl Wire for ReplyWithReceipts {
    const VERSION: u16 = 2;
}

pub(super) fn encode(head: &Head, rows: &[u8]) -> Result<Bytes, String> {
    let head = stored(head).map_err(|error| error.to_string())?;
    let mut body = Vec::with_capacity(head.len() + rows.len() + 8);
    rows::put(&mut body, &head, rows);
    Ok(body.into())
}

pub(super) fn decode(mut body: Bytes) -> Result<(Head, Vec<Row>), String> {
    let whole = rows::take(&mut body).filter(|(head, _)| body.is_empty() && head.len() <= HEAD_BYTES_MAX);
    let (head, rest) = whole.ok_or("the body is not a request of a link")?;
    let head =
        from_stored(&head).map_err(|error| format!("the request of a link cannot be read: {error}"))?;
    Ok((head, split(rest, ROWS_MAX)?))
}

pub(super) fn split(mut bytes: Bytes, rows_max: usize) -> Result<Vec<Row>, String> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        if all.len() == rows_max {
            return Err(format!("there are more than {rows_max} rows"));
        }
        all.push(rows::take(&mut bytes).ok_or("the last row is cut off")?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(rows: usize) -> Bytes {
        let head = Head {
            operation: Operation::Merge,
            source: ClusterId([1; 16]),
            now_ms: 0,
            ring_size: RingSize::DEFAULT,
            target: None,
            module: "kv".to_owned(),
            item_version: 1,
            deletions_kept_ms: None,
            features: BTreeSet::new(),
            owner: None,
        };
        encode(&head, &[0; 8].repeat(rows)).unwrap()
    }

    #[test]
    fn requests_are_whole_and_bounded() {
        assert_eq!(decode(request(ROWS_MAX)).unwrap().1.len(), ROWS_MAX);
        assert!(decode(request(ROWS_MAX + 1)).is_err());

        let whole = request(2);
        assert!((0..whole.len()).all(|length| decode(whole.slice(..length)).is_err()));
    }
}
