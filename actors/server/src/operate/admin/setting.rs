//! The admin routes for run-time settings. They parse and bound the input; the node validates keys and values.

use super::{NAME_BYTES_MAX, must_be_short, named, refused};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::cluster::administration::ClusterSetting;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::SETTING_VALUE_BYTES_MAX;
use ringwork_http::front::AppState;
use ringwork_http::front::changes::{answer, needed, only_query};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::problem::Problem;
use ringwork_http::security::account::Accounts;
use ringwork_http::security::{SECURITY_REQUIRED, has_administrator};
use serde::Deserialize;

const EXAMPLE: &str = r#"{"value": "8", "of": "n3"}, where the optional "of" limits the setting to one node"#;
/// The index of the path segment with the setting's name.
const KEY_SEGMENT: usize = 2;

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct ValueBody {
    value: String,
    of: Option<String>,
}

#[derive(serde::Serialize, schemars::JsonSchema)]
pub(in crate::operate) struct AllSettings {
    settings: Vec<ringwork_cluster::cluster::administration::ClusterSetting>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(ringwork_http::front::only_get("/admin/settings", web::get().to(all))).service(
        web::resource("/admin/settings/{key:[^/]*}")
            .route(web::get().to(one))
            .route(web::put().to(set))
            .route(web::delete().to(unset))
            .default_service(web::to(|request: HttpRequest| async move {
                Problem::method(request.method().as_str(), "GET, HEAD, PUT, DELETE").response()
            })),
    );
}

fn key(request: &HttpRequest) -> Result<String, Problem> {
    let key = input::path_segment(request, KEY_SEGMENT, "setting")?;
    must_be_short("the setting in the path", &key, NAME_BYTES_MAX, "bad-path")?;
    Ok(key)
}

async fn all(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let query = Query::parse_only(&request, &[]);
    answer(query.map(|_| AllSettings { settings: state.administration.settings() }))
}

async fn one(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let asked = Query::parse_only(&request, &[]).and_then(|_| key(&request));
    answer(asked.and_then(|key| state.administration.setting(&key).map_err(refused)))
}

async fn set(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_set(&state, &request, payload).await)
}

async fn try_set(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<ClusterSetting, Problem> {
    let key = key(request)?;
    let ValueBody { value, of } = needed(state, request, payload, EXAMPLE).await?;
    must_be_short("value", &value, SETTING_VALUE_BYTES_MAX, "bad-body")?;
    let of = named(of)?;
    if key == SECURITY_REQUIRED && value == "true" {
        ringwork_cluster::context::metadata::catch_up(&state.core).await;
        check_security_can_be_required(state)?;
    }
    state.administration.change_setting(&key, Some(&value), of.as_deref()).await.map_err(refused)
}

/// Checks that enabling `security.required` would neither disconnect members nor lock out all users.
fn check_security_can_be_required(state: &AppState) -> Result<(), Problem> {
    let not_yet = |why: String| Err(Problem::conflict("not-ready-to-close", why));
    let own = state.security.certificates().and_then(|certificates| certificates.current());
    if own.is_none() {
        return not_yet(
            "this node has no certificate yet; docs/security.md says how to create them".to_owned(),
        );
    }

    let view = state.core.ring.load();
    let members = view.state().members().filter(|(_, member)| member.status().is_waited_for());
    let network = state.core.network();
    let is_encrypted =
        |node| node == state.core.id || network.as_ref().is_some_and(|network| network.is_encrypted(node));
    let open: Vec<String> = members
        .filter(|(node, _)| !is_encrypted(*node))
        .map(|(node, _)| view.state().name_of(node))
        .collect();
    if !open.is_empty() {
        return not_yet(format!(
            "there is no encrypted connection to {}: install its certificate and wait a few seconds. To \
             stop waiting for an unreachable member, use '{PROGRAM} cluster down'",
            open.join(", ")
        ));
    }

    if !has_administrator(&Accounts::of(&state.core.metadata.current())) {
        return not_yet(format!(
            "nobody could log in: create an administrator with '{PROGRAM} user add NAME --role admin'"
        ));
    }
    Ok(())
}

async fn unset(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_unset(&state, &request, payload).await)
}

async fn try_unset(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<ClusterSetting, Problem> {
    only_query(state, request, payload).await?;
    let key = key(request)?;
    let query = Query::parse_only(request, &["of"])?;
    let of = query.get("of");
    if let Some(of) = of {
        must_be_short("the query parameter of", of, NAME_BYTES_MAX, "bad-parameter")?;
    }
    state.administration.change_setting(&key, None, of).await.map_err(refused)
}
