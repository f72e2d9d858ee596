//! The admin routes for members, the ring and cluster changes. Each handler parses and validates its input, calls the
//! node's [`Administration`], and converts refusals to HTTP errors.

use crate::modules::Buckets;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::cluster::administration::{
    Administration, AdministrationRefusal, Change, PartitionStatus, PreflistStatus, StagedChange,
};
use ringwork_core::limits::{N_VAL_MAX, ROUTING_KEY_BYTES_MAX, SERVICE_NAME_BYTES_MAX};
use ringwork_http::front::changes::{answer, needed, nothing, optional};
use ringwork_http::front::input::Query;
use ringwork_http::front::problem::Problem;
use ringwork_http::front::{AppState, only_get, only_post};
use serde::de::Deserializer;
use serde::{Deserialize, Serialize};

pub(super) mod handoff;
pub(super) mod revocation;
pub(super) mod setting;
pub(super) mod user;

/// Maximum size of a name, id or `host:port` from a client. A host name has at most 253 bytes.
const NAME_BYTES_MAX: usize = 320;

const JOIN_EXAMPLE: &str = r#"{"seed": "10.0.0.1:8099"}"#;
const LEAVE_EXAMPLE: &str = r#"{"node": "n3"}, or no body for this node itself"#;
const LOCATION_EXAMPLE: &str =
    r#"{"location": "rack 1", "node": "n3"}, where "node" is optional and null clears the location"#;
const REPLACE_EXAMPLE: &str = r#"{"old": "n1", "new": "n4"}, the member to replace and its replacement"#;
const FORCE_REMOVE_EXAMPLE: &str = r#"{"node": "n3"}"#;
const DOWN_EXAMPLE: &str = r#"{"node": "n3"}"#;

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinBody {
    seed: String,
}

#[derive(Deserialize, Default, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaveBody {
    node: Option<String>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LocationBody {
    // Required: clearing a location takes an explicit null.
    #[serde(deserialize_with = "present")]
    #[schemars(with = "Nullable")]
    location: Option<String>,
    node: Option<String>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplaceBody {
    old: String,
    new: String,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ForceRemoveBody {
    node: String,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DownBody {
    node: String,
}

/// A text or null that has to be there. For an `Option`, the schema would say that it may be left out.
#[derive(schemars::JsonSchema)]
#[serde(untagged)]
#[allow(dead_code)] // only its schema is used
enum Nullable {
    Text(String),
    Null,
}

#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct Partitions {
    partitions: Vec<PartitionStatus>,
}

/// All changes that are staged now.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct Staged {
    staged: Vec<StagedChange>,
}

#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct MarkedDown {
    node: String,
    status: &'static str,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::deserialize(deserializer)
}

/// Adds the routes below `/admin/`, except `/admin/status`.
pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/admin/members", web::get().to(members)))
        .service(only_get("/admin/ring", web::get().to(ring)))
        .service(only_get("/admin/ring/partitions", web::get().to(partitions)))
        .service(only_get("/admin/ring/preflist", web::get().to(preflist)))
        .service(only_get("/admin/plan", web::get().to(shown_plan)))
        .service(only_post("/admin/cluster/join", web::post().to(join)))
        .service(only_post("/admin/cluster/leave", web::post().to(leave)))
        .service(only_post("/admin/cluster/location", web::post().to(location)))
        .service(only_post("/admin/cluster/rebalance", web::post().to(rebalance)))
        .service(only_post("/admin/cluster/replace", web::post().to(replace)))
        .service(only_post("/admin/cluster/force-replace", web::post().to(force_replace)))
        .service(only_post("/admin/cluster/force-remove", web::post().to(force_remove)))
        .service(only_post("/admin/cluster/down", web::post().to(down)))
        .service(only_post("/admin/cluster/plan", web::post().to(plan)))
        .service(only_post("/admin/cluster/commit", web::post().to(commit)))
        .service(only_post("/admin/cluster/clear", web::post().to(clear)))
        .service(only_post("/admin/cluster/cancel", web::post().to(cancel)))
        .service(only_get("/admin/repair", web::get().to(repair)))
        .configure(handoff::routes)
        .configure(revocation::routes)
        .configure(setting::routes)
        .configure(user::routes);
}

pub(super) fn refused(refusal: AdministrationRefusal) -> Problem {
    Problem::administration(refusal)
}

async fn members(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let query = Query::parse_only(&request, &[]);
    answer(query.map(|_| state.administration.cluster_status()))
}

async fn repair(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let query = Query::parse_only(&request, &[]);
    answer(query.map(|_| state.administration.anti_entropy_status()))
}

async fn ring(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let query = Query::parse_only(&request, &[]);
    answer(query.map(|_| state.administration.ring_status()))
}

async fn partitions(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(try_partitions(&*state.administration, &request))
}

fn try_partitions(administration: &dyn Administration, request: &HttpRequest) -> Result<Partitions, Problem> {
    let query = Query::parse_only(request, &["of"])?;
    let of = query.get("of");
    if let Some(of) = of {
        must_be_short("the query parameter of", of, NAME_BYTES_MAX, "bad-parameter")?;
    }
    Ok(Partitions { partitions: administration.partitions(of).map_err(refused)? })
}

async fn preflist(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(try_preflist(&*state.administration, &request))
}

fn try_preflist(
    administration: &dyn Administration,
    request: &HttpRequest,
) -> Result<PreflistStatus, Problem> {
    let query = Query::parse_only(request, &["service", "key", "n", "bucket", "type"])?;
    let wanted = |name: &'static str| {
        let missing = || {
            let detail = format!("the query parameter {name} is missing; ask for ?service=MODULE&key=KEY");
            Problem::bad_request("missing-parameter", detail)
        };
        query.get(name).ok_or_else(missing)
    };
    let (service, key) = (wanted("service")?, wanted("key")?);
    must_be_short("the query parameter service", service, SERVICE_NAME_BYTES_MAX, "bad-parameter")?;
    must_be_short("the query parameter key", key, ROUTING_KEY_BYTES_MAX, "bad-parameter")?;
    let n = query.number("n", 1, N_VAL_MAX as u64)?.map(|n| n as usize);
    let (bucket, bucket_type) = (query.get("bucket"), query.get("type"));
    let Some(buckets) = request.app_data::<Buckets>().filter(|buckets| buckets.service == service) else {
        if bucket.or(bucket_type).is_some() {
            let detail = format!("bucket and type do not apply; a key of {service} has none");
            return Err(Problem::bad_request("bad-parameter", detail));
        }
        return administration.preflist(service, key.as_bytes(), n).map_err(refused);
    };

    let (routing_key, n_val) = (buckets.locate)(bucket_type, bucket, key)?;
    let found = administration.preflist(service, &routing_key, Some(n.unwrap_or(n_val)));
    Ok(PreflistStatus { key: key.to_owned(), ..found.map_err(refused)? })
}

async fn shown_plan(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    if let Err(problem) = Query::parse_only(&request, &[]) {
        return problem.response();
    }
    answer(state.administration.shown_plan().await.map_err(refused))
}

async fn join(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let change = async {
        let JoinBody { seed } = needed(&state, &request, payload, JOIN_EXAMPLE).await?;
        must_be_short("seed", &seed, NAME_BYTES_MAX, "bad-body")?;
        Ok(Change::Join { seed })
    };
    staged(&state, change.await).await
}

async fn leave(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let change = async {
        let LeaveBody { node } = optional(&state, &request, payload, LEAVE_EXAMPLE).await?;
        Ok(Change::Leave { node: named(node)? })
    };
    staged(&state, change.await).await
}

async fn location(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let change = async {
        let LocationBody { location, node } = needed(&state, &request, payload, LOCATION_EXAMPLE).await?;
        // The cluster validates location names. This check only bounds the text that is forwarded.
        if let Some(location) = &location {
            must_be_short("location", location, NAME_BYTES_MAX, "bad-location")?;
        }
        Ok(Change::Location { node: named(node)?, location })
    };
    staged(&state, change.await).await
}

async fn rebalance(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let change = nothing(&state, &request, payload).await.map(|()| Change::Rebalance);
    staged(&state, change).await
}

async fn replace(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let pair = pair(&state, &request, payload).await;
    staged(&state, pair.map(|ReplaceBody { old, new }| Change::Replace { old, new })).await
}

async fn force_replace(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let pair = pair(&state, &request, payload).await;
    staged(&state, pair.map(|ReplaceBody { old, new }| Change::ForceReplace { old, new })).await
}

async fn pair(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<ReplaceBody, Problem> {
    let pair: ReplaceBody = needed(state, request, payload, REPLACE_EXAMPLE).await?;
    must_be_short("old", &pair.old, NAME_BYTES_MAX, "bad-body")?;
    must_be_short("new", &pair.new, NAME_BYTES_MAX, "bad-body")?;
    Ok(pair)
}

async fn force_remove(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let change = async {
        let ForceRemoveBody { node } = needed(&state, &request, payload, FORCE_REMOVE_EXAMPLE).await?;
        must_be_short("node", &node, NAME_BYTES_MAX, "bad-body")?;
        Ok(Change::ForceRemove { node })
    };
    staged(&state, change.await).await
}

async fn down(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let marking = async {
        let DownBody { node } = needed(&state, &request, payload, DOWN_EXAMPLE).await?;
        must_be_short("node", &node, NAME_BYTES_MAX, "bad-body")?;
        state.administration.mark_down(&node).await.map_err(refused)?;
        Ok(MarkedDown { node, status: "down" })
    };
    answer(marking.await)
}

async fn plan(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    if let Err(problem) = nothing(&state, &request, payload).await {
        return problem.response();
    }
    answer(state.administration.sized_plan().await.map_err(refused))
}

async fn commit(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    if let Err(problem) = nothing(&state, &request, payload).await {
        return problem.response();
    }
    answer(state.administration.commit().await.map_err(refused))
}

async fn clear(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    if let Err(problem) = nothing(&state, &request, payload).await {
        return problem.response();
    }
    let cleared = state.administration.clear().await.map_err(refused);
    answer(cleared.map(|()| Staged { staged: Vec::new() }))
}

async fn cancel(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    if let Err(problem) = nothing(&state, &request, payload).await {
        return problem.response();
    }
    let cancelled = state.administration.cancel().await.map_err(refused);
    answer(cancelled.map(|()| state.administration.cluster_status()))
}

async fn staged(state: &AppState, change: Result<Change, Problem>) -> HttpResponse {
    let change = match change {
        Ok(change) => change,
        Err(problem) => return problem.response(),
    };
    let staged = state.administration.stage(change).await.map_err(refused);
    answer(staged.map(|staged| Staged { staged }))
}

fn named(node: Option<String>) -> Result<Option<String>, Problem> {
    if let Some(node) = &node {
        must_be_short("node", node, NAME_BYTES_MAX, "bad-body")?;
    }
    Ok(node)
}

fn must_be_short(what: &str, text: &str, bytes_max: usize, code: &'static str) -> Result<(), Problem> {
    let wrong = match text.len() {
        0 => "is empty".to_owned(),
        length if length > bytes_max => format!("has {length} bytes, at most {bytes_max} are allowed"),
        _ if text.contains(char::is_control) && what != "the query parameter key" => {
            "has a control character".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Problem::bad_request(code, format!("{what} {wrong}")))
}
