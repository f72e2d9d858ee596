//! The admin routes that revoke certificates and list the revocations.

use super::refused;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::context::metadata;
use ringwork_http::front::changes::{answer, needed};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem};
use ringwork_net::certificates::Role;
use ringwork_net::revocation::{Revocation, Revocations, Shown};
use serde::Deserialize;
use serde_json::{Value, json};

const EXAMPLE: &str = r#"{"certificate": "-----BEGIN CERTIFICATE-----…", "older": false}"#;

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct RevocationBody {
    certificate: String,
    /// Revoke the earlier certificates of its holder instead.
    #[serde(default)]
    older: bool,
}

#[derive(serde::Serialize, schemars::JsonSchema)]
pub(in crate::operate) struct AllRevocations {
    revocations: Revocations,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let other_method = |request: HttpRequest| async move {
        Problem::method(request.method().as_str(), "GET, HEAD, POST").response()
    };
    config.service(
        web::resource("/admin/revocations")
            .route(web::get().to(list))
            .route(web::post().to(revoke))
            .default_service(web::to(other_method)),
    );
}

fn all(state: &AppState) -> Value {
    json!(AllRevocations { revocations: Revocations::of(&state.core.metadata.current()) })
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(Query::parse_only(&request, &[]).map(|_| all(&state)))
}

async fn revoke(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_revoke(&state, &request, payload).await)
}

async fn try_revoke(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<Value, Problem> {
    let bad = |why: &str| Problem::bad_request("bad-account", why);
    let RevocationBody { certificate, older } = needed(state, request, payload, EXAMPLE).await?;
    let shown = Shown::of_pem(certificate.as_bytes()).map_err(|why| bad(&why))?;
    let own = state.security.certificates().and_then(|own| own.current());
    if own.is_none_or(|own| own.details.holder.cluster != shown.details.holder.cluster) {
        return Err(bad("the certificate is not of this node's cluster"));
    }
    if shown.details.holder.role == Role::Authority {
        return Err(bad("an authority cannot be revoked; renew it as docs/security.md says"));
    }
    if state.core.is_outside() {
        return Err(Problem::starting());
    }

    // The log gets the revocation, and not the text that was sent, which may include a private key.
    let revocation = if older { Revocation::of_older_than(&shown) } else { Revocation::of(&shown) };
    ringwork_http::front::audit::note_body(request, &json!(revocation).to_string().into());
    let changed = metadata::change(&state.core, move |metadata, at| {
        revocation
            .add_to(metadata, at)
            .map_err(|refusal| AdministrationRefusal::of_entry(&refusal, "bad-account"))
    });
    changed.await.map(|_| all(state)).map_err(refused)
}
