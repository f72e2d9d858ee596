//! The routes under `/admin/replication`: those of operators, and the one that other clusters send to.

use super::host::{self, RECEIVE};
use crate::operate::backup::ACCOUNTS;
use crate::operate::backup::routes::must_serve;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::context::metadata::catch_up;
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use ringwork_core::replication::directory::{Endpoint, Link};
use ringwork_http::front::access::{self, Caller};
use ringwork_http::front::changes::{answer, needed, nothing, optional};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::Described;
use ringwork_http::front::{AppState, Problem, audit, only_get, only_post};
use ringwork_http::security::account;
use ringwork_http::security::permission::Needed;
use ringwork_replication::status::{Awaited, ReplicationStatus};
use ringwork_replication::{Copied, Goal, Incoming, LinkKind, Replication};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The route that shows the status of all links.
pub const STATUS: &str = "/admin/replication";
const LINK: &str = "/admin/replication/links/{name}";
const NAME_SEGMENT: usize = 3;
const BYTES_PER_SECOND_MIN: u64 = 16 * 1024;
/// Longer than a source waits for a full batch. Larger bodies get more time as they arrive.
const BODY_WITHIN: Duration = Duration::from_secs(90);
/// How long a request waits for a goal, and how often it looks.
const POLL_FOR: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LinkBody {
    urls: Vec<String>,
    /// By default all that can be sent.
    #[serde(default)]
    modules: Vec<String>,
    #[serde(default)]
    stream: bool,
    /// A path on each node.
    token_file: Option<String>,
    /// Certificates in PEM.
    authority: Option<String>,
    bytes_per_second: Option<u64>,
    #[serde(default)]
    allow_http: bool,
    #[serde(default)]
    accept_old_data: bool,
    #[serde(default)]
    replace_definitions: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct ResumeBody {
    accept_old_data: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct PollBody {
    /// From the previous answer.
    id: Option<u64>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct CopyBody {
    users: bool,
    /// Whether definitions that differ are replaced.
    replace: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct TakeJobsBody {
    force: bool,
}

crate::declare!(Described(|api| {
    let action = |name| format!("POST {LINK}/{name}");
    api.tag("operators");
    api.route(&format!("GET {STATUS}"), "The links and streams").answers::<ReplicationStatus>(200);
    api.route(&format!("PUT {LINK}"), "Adds or changes one")
        .takes::<LinkBody>()
        .answers::<ReplicationStatus>(200);
    api.route(&format!("DELETE {LINK}"), "Removes it").answers::<ReplicationStatus>(200);
    api.route(&action("pause"), "Pauses it").answers::<ReplicationStatus>(200);
    api.route(&action("resume"), "Resumes it").may_take::<ResumeBody>().answers::<ReplicationStatus>(200);

    api.route(&action("wait"), "Waits some seconds for all earlier writes to be sent")
        .may_take::<PollBody>()
        .answers::<Awaited>(200);
    api.route(&action("compare"), "The same for a comparison of all items")
        .may_take::<PollBody>()
        .answers::<Awaited>(200);
    api.route(&action("copy-definitions"), "Copies the definitions that the target lacks")
        .may_take::<CopyBody>()
        .answers::<Copied>(200);
    api.route(&format!("POST {STATUS}/take-jobs"), "Asks for the timers, messages and effects")
        .may_take::<TakeJobsBody>()
        .answers::<ReplicationStatus>(200);
    api.route(&format!("POST {RECEIVE}"), "Takes a request of another cluster's link")
        .takes_bytes()
        .answers_with(200, Some("application/octet-stream"));
}));

#[derive(Clone, Copy)]
enum Action {
    Status,
    Add,
    Remove,
    Pause,
    Resume,
    Poll(Goal),
    CopyDefinitions,
    TakeJobs,
    Receive,
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    let handler = |action| {
        move |state: web::Data<AppState>, request, payload| async move {
            serve(action, &state, &request, payload).await.unwrap_or_else(Problem::response)
        }
    };
    let other_method =
        async |request: HttpRequest| Problem::method(request.method().as_str(), "PUT, DELETE").response();

    config
        .service(only_post(RECEIVE, web::post().to(handler(Action::Receive))))
        .service(only_get(STATUS, web::get().to(handler(Action::Status))))
        .service(only_post(&format!("{STATUS}/take-jobs"), web::post().to(handler(Action::TakeJobs))))
        .service(
            web::resource(LINK)
                .put(handler(Action::Add))
                .delete(handler(Action::Remove))
                .default_service(web::to(other_method)),
        );
    for (name, action) in [
        ("pause", Action::Pause),
        ("resume", Action::Resume),
        ("wait", Action::Poll(Goal::Sent)),
        ("compare", Action::Poll(Goal::Compared)),
        ("copy-definitions", Action::CopyDefinitions),
    ] {
        config.service(only_post(&format!("{LINK}/{name}"), web::post().to(handler(action))));
    }
}

async fn serve(
    action: Action,
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let links: &Arc<Replication> = state.module()?;
    let name = &input::path_segment(request, NAME_SEGMENT, "name")?;
    Query::parse_only(request, &[])?;
    must_serve(state)?;

    // Whoever manages links decides who gets all data.
    if matches!(
        action,
        Action::Add | Action::Remove | Action::Pause | Action::Resume | Action::CopyDefinitions
    ) {
        access::require(state, request, Needed::new("admin.backup", &[]))?;
    }

    let changed = match action {
        Action::Receive => return receive(links, state, request, payload).await,
        Action::Status => return Ok(answer(Ok(links.status_with_definitions().await))),
        Action::Poll(goal) => {
            let PollBody { id } = optional(state, request, payload, r#"{"id": 17}"#).await?;
            return Ok(answer(poll(links, state, name, goal, id).await));
        }
        Action::CopyDefinitions => {
            let CopyBody { users, replace } = optional(state, request, payload, r#"{"users": true}"#).await?;
            let users = if users { accounts(state, request).await? } else { BTreeMap::new() };
            return Ok(answer(
                links
                    .copy_or_replace_definitions(name, users, replace)
                    .await
                    .map_err(Problem::administration),
            ));
        }

        Action::Add => {
            let body: LinkBody =
                needed(state, request, payload, r#"{"urls": ["https://10.0.0.1:8098"]}"#).await?;
            let (link, kind) = body.link().map_err(|why| Problem::bad_request("bad-body", why))?;
            links
                .add_and_replace(
                    name,
                    link,
                    kind,
                    &body.modules,
                    body.accept_old_data,
                    body.replace_definitions,
                )
                .await
        }
        Action::Remove => {
            nothing(state, request, payload).await?;
            links.remove(name).await
        }
        Action::Pause => {
            nothing(state, request, payload).await?;
            links.pause(name).await
        }
        Action::Resume => {
            let body: ResumeBody = optional(state, request, payload, r#"{"accept_old_data": true}"#).await?;
            links.resume(name, body.accept_old_data).await
        }
        Action::TakeJobs => {
            let TakeJobsBody { force } = optional(state, request, payload, r#"{"force": true}"#).await?;
            links.take_jobs(force).await
        }
    };

    changed.map_err(Problem::administration)?;
    Ok(answer(Ok(links.status().await)))
}

impl LinkBody {
    fn link(&self) -> Result<(Link, LinkKind), String> {
        if self.bytes_per_second.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
            return Err(format!("a link needs at least {} KiB a second", BYTES_PER_SECOND_MIN / 1024));
        }

        let kind = if self.stream { LinkKind::Stream } else { LinkKind::Cluster };
        let urls = self.urls.iter().map(|url| url.trim().to_owned()).collect();
        let endpoint = Endpoint::new(urls, self.token_file.clone(), self.authority.clone());
        host::check(&endpoint, kind, self.allow_http)?;
        Ok((Link::new(endpoint, self.bytes_per_second), kind))
    }
}

async fn poll(
    links: &Arc<Replication>,
    state: &AppState,
    name: &str,
    goal: Goal,
    mut id: Option<u64>,
) -> Result<Awaited, Problem> {
    let until = state.core.clock.moment() + POLL_FOR;
    loop {
        let mut awaited = links.poll(name, goal, id).await.map_err(Problem::administration)?;
        if awaited.partitions_left == 0 {
            awaited.definitions = links.differing_definitions(name).await;
        }
        if awaited.partitions_left == 0 || state.core.clock.moment() >= until || state.core.is_stopping() {
            return Ok(awaited);
        }
        id = Some(awaited.id);
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// The users and roles that exist, as entries of the metadata.
async fn accounts(state: &AppState, request: &HttpRequest) -> Result<BTreeMap<String, Vec<u8>>, Problem> {
    catch_up(&state.core).await;
    access::require(state, request, Needed::new("admin.users", &[]))?;

    let metadata = state.core.metadata.current();
    let Some((_, entries)) = metadata.namespaces().find(|(name, _)| name.as_str() == ACCOUNTS) else {
        return Ok(BTreeMap::new());
    };
    let entry = |name| {
        let value = account::merged(entries, name).or_else(|| Some(entries.value(name)?.to_vec()))?;
        let is_removed =
            serde_json::from_slice::<account::Account>(&value).is_ok_and(|account| account.removed);
        (!is_removed).then(|| (format!("{ACCOUNTS}/{name}"), value))
    };
    Ok(entries.keys().filter_map(entry).collect())
}

async fn receive(
    links: &Arc<Replication>,
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    input::same_origin(request)?;
    let mut room = state.answers.reserve(0).ok_or_else(Problem::starting)?;
    let body =
        input::body_with_room(request, payload, MESSAGE_BYTES_MAX, BODY_WITHIN, |bytes| room.grow(bytes))
            .await?;
    let incoming = Incoming::decode(body).map_err(|why| Problem::bad_request("bad-body", why))?;

    if incoming.changes_users() {
        // The permission may have been revoked while this node was slow.
        catch_up(&state.core).await;
        state.security.follow(&state.core.metadata);
        access::require(state, request, Needed::new("admin.users", &[]))?;
    }
    if let Some(change) = incoming.change() {
        audit::log_as(&Caller::of(state, request), "POST", RECEIVE, &change);
    }

    let reply = links.clone().receive(incoming).await.map_err(Problem::failed)?;
    Ok(HttpResponse::Ok().content_type("application/octet-stream").body(reply))
}
