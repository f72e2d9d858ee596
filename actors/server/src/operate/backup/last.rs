//! The cluster's note of when its last backup was finished.

use actix_web::HttpRequest;
use actix_web::web::{Data, Payload};
use ringwork_cluster::context::metadata;
use ringwork_core::cluster::metadata::{Metadata, NamespaceName};
use ringwork_http::front::changes::nothing;
use ringwork_http::front::{AppState, Problem};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The route that records the current time as the end of the last backup.
pub const PATH: &str = "/admin/backup/finished";
pub(super) const NAMESPACE: &str = ringwork_cluster::context::archive::LAST_BACKUP;

/// The last backup that was finished.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LastBackup {
    /// In milliseconds since 1970.
    pub finished_ms: u64,
}

impl LastBackup {
    /// The key is the cluster's id, because a restore by an earlier release copies the entry to other clusters.
    pub(crate) fn of(metadata: &Metadata) -> Option<Self> {
        let entries = metadata.namespace(&NAMESPACE.try_into().ok()?)?;
        serde_json::from_slice(entries.value(&metadata.cluster().to_string())?).ok()
    }
}

pub(super) async fn note(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<LastBackup, Problem> {
    nothing(&state, &request, payload).await?;
    super::routes::must_serve(&state)?;

    let last = LastBackup { finished_ms: state.core.clock.wall_ms() };
    let value = serde_json::json!(last).to_string().into_bytes();
    let change = metadata::change(&state.core, move |metadata, at| {
        let key = metadata.cluster().to_string();
        let put = NamespaceName::try_from(NAMESPACE).and_then(|name| metadata.put(&name, &key, value, at));
        put.map_err(super::routes::refusal)
    });
    change.await.map(|_| last).map_err(Problem::administration)
}
