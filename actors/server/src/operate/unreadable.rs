//! The route of `ringwork modules remove-unreadable`: it removes the entries of an actor that this program cannot read.

use actix_web::web::Payload;
use actix_web::{HttpRequest, web};
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_http::front::changes::needed;
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem, only_post};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The route.
pub const REMOVE: &str = "/admin/modules/remove-unreadable";
const EXAMPLE: &str = r#"{"module": "log", "key": "ann"}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UnreadableKey {
    module: String,
    key: String,
}

/// The result of a removal.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RemovedEntries {
    /// The number of entries. Those of the key that can be read have stayed.
    pub removed: usize,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_post(REMOVE, web::post().to(remove)));
}

async fn remove(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<web::Json<RemovedEntries>, Problem> {
    let UnreadableKey { module, key } = needed(&state, &request, payload, EXAMPLE).await?;
    if !(1..=ROUTING_KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Problem::bad_request(
            "bad-body",
            format!("a key has 1 to {ROUTING_KEY_BYTES_MAX} bytes"),
        ));
    }

    let removal = state.core.modules.named(&module).and_then(|service| service.remove_unreadable(key));
    let removal = removal.ok_or_else(|| {
        Problem::not_found("no-such-module", format!("this node has no actor module {:?}", quoted(&module)))
    })?;
    let removed = removal.await.map_err(|why| Problem::unknown(format!("{why}; it can be repeated")))?;
    let removed = removed.ok_or_else(|| {
        let why = "other replicas can read the entries of this key; finish the deploy or the rollback first";
        Problem::conflict("readable-elsewhere", why)
    })?;
    Ok(web::Json(RemovedEntries { removed }))
}
