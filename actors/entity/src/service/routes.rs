//! The HTTP routes of methods: `POST /NAME/{key}/METHOD` with a JSON object, or `GET` with a query for `&self`.

pub(crate) mod index;
pub(crate) mod placement;
pub(crate) mod plain;

use crate::call::api::client::{Entities, Key, Request, WITHIN_MAX};
use crate::call::api::defaults::Path;
use crate::call::api::entity::Entity;
use crate::call::api::flow::Workflow;
use crate::call::api::method::{Allow, Handle, Method, TellPresence};
use crate::call::routing::caller::Caller;
use crate::call::wire::encoding::{self, arguments_as_written};
use crate::error::EntityError;
use crate::service::admin;
use crate::store::rows::KEY_BYTES_MAX;
use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use actix_web::web::{self, Bytes, Data, Payload};
use actix_web::{FromRequest, HttpRequest, HttpResponse};
use index::IndexRoute;
use placement::PLACEMENT_HEADER;
use ringwork_core::internal::value;
use ringwork_http::front::arguments::{Form, from_query as arguments_in_query};
use ringwork_http::front::guest::Guest;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::{Api, number, text};
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use ringwork_server::modules::{LoggedIn, Needed, Route};
use schemars::SchemaGenerator;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::time::Duration;

const TIMEOUT: &str = "timeout";
/// The parameter of a read that has all arguments as one JSON object. No argument can have this name.
const AS_JSON: &str = "$json";
/// The Rust client names the fields that have their defaults, as in `[["line", "is_gift"]]`. Another version of its
/// program may repeat the call without them.
pub const DEFAULTS_HEADER: &str = "ringwork-defaults";
pub(super) const TIMEOUT_MS_MAX: u64 = WITHIN_MAX.as_millis() as u64;

pub(crate) type Schema = fn(&mut SchemaGenerator) -> Value;

/// An entity with all that a node needs to host it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no entity: put `#[ringwork::entity(\"name\")]` on its `impl`"
)]
pub trait Registered: Entity {
    /// Its calls.
    const METHODS: &'static [Method];
    /// Those that have routes.
    const ROUTES: &'static [MethodRoute];
    /// Whether its events have a route.
    const HAS_EVENTS_ROUTE: bool;
    /// The indexes that have routes.
    #[doc(hidden)]
    const INDEX_ROUTES: &'static [IndexRoute] = &[];
    /// Which guests may follow its events, and the schema of one.
    #[doc(hidden)]
    const EVENTS: (Allow, Schema) = (Allow::Nobody, |_| json!({}));
    /// For its method with `#[presence]`.
    #[doc(hidden)]
    const PRESENCE: Option<TellPresence> = None;
    /// Its functions with `#[workflow]`.
    #[doc(hidden)]
    const WORKFLOWS: &'static [Workflow] = &[];
    /// A digest of the source of each index and workflow, by its name.
    #[doc(hidden)]
    const SOURCES: &'static [(&'static str, u64)] = &[];
}

/// A method with a route.
pub trait Routed: Handle {
    /// Such as `accounts.write`.
    const PERMISSION: &'static str;
    /// The name that the method has now.
    #[doc(hidden)]
    const PRESENT_NAME: &'static str = Self::NAME;
    /// The method's documentation.
    const SUMMARY: &'static str;
    /// The names of its arguments, and of those that must be given.
    const ARGUMENTS: &'static [&'static str];
    /// See [`Self::ARGUMENTS`].
    const REQUIRED: &'static [&'static str];

    /// The reply as JSON, without `Ok` or `Err` around it.
    fn json(reply: &Self::Reply) -> serde_json::Result<Vec<u8>>;

    /// The schemas of the arguments, and those of the reply and of its error.
    fn schemas(generator: &mut SchemaGenerator) -> (Vec<Value>, [Value; 2]);
}

/// A route without its types.
pub struct MethodRoute {
    pub(super) name: &'static str,
    /// The same, unless the method was renamed.
    pub(super) former_name: &'static str,
    pub(super) writes: bool,
    permission: &'static str,
    pub(super) summary: &'static str,
    pub(super) arguments: &'static [&'static str],
    pub(super) required: &'static [&'static str],
    pub(super) schemas: fn(&mut SchemaGenerator) -> (Vec<Value>, [Value; 2]),
    /// `None` without `allow`.
    pub(super) open: Option<OpenMethod>,
    handler: fn(actix_web::Route) -> actix_web::Route,
    begin_plainly: plain::Begin,
}

/// What a socket needs of a method.
#[derive(Clone, Copy)]
pub(super) struct OpenMethod {
    pub(super) method: Method,
    /// From their JSON text, because a parsed one would round numbers of 128 bits.
    pub(super) encode_arguments: fn(&[u8]) -> Result<Vec<u8>, EntityError>,
    pub(super) reply_as_json: fn(&[u8]) -> Result<Vec<u8>, Problem>,
}

impl OpenMethod {
    const fn of<M: Routed>() -> Self {
        Self {
            method: Method::of::<M>(),
            encode_arguments: |json| match serde_json::from_slice::<M>(json) {
                Ok(message) => arguments_as_written(&message, json),
                Err(why) => Err(EntityError::Wrong(format!(
                    "{}; send {}",
                    quoted(&why.to_string()),
                    example_body(M::ARGUMENTS)
                ))),
            },
            reply_as_json: |reply| {
                let unread =
                    |why| Problem::unknown(format!("the call has run, but its reply cannot be read: {why}"));
                let reply = value::read(reply).map_err(unread)?;
                success(M::json(&reply), M::WRITES, M::is_error(&reply))
            },
        }
    }
}

impl MethodRoute {
    /// The route of a message.
    pub const fn of<M: Routed>() -> Self {
        Self {
            name: M::PRESENT_NAME,
            former_name: M::NAME,
            writes: M::WRITES,
            permission: M::PERMISSION,
            summary: M::SUMMARY,
            arguments: M::ARGUMENTS,
            required: M::REQUIRED,
            schemas: M::schemas,
            open: if matches!(M::ALLOW, Allow::Nobody) { None } else { Some(OpenMethod::of::<M>()) },
            handler: |route| route.to(call::<M>),
            begin_plainly: plain::begin::<M>,
        }
    }
}

impl<E: Entity> FromRequest for Entities<E> {
    type Error = Problem;
    type Future = Ready<Result<Self, Problem>>;

    fn from_request(request: &HttpRequest, _: &mut actix_web::dev::Payload) -> Self::Future {
        let entities = request.app_data::<Data<AppState>>().and_then(|state| Self::of_core(&state.core));
        ready(entities.ok_or_else(|| {
            Problem::not_found("no-such-module", format!("this node has no entity {}", E::NAME))
        }))
    }
}

pub(super) fn path(entity: &str, last: &str) -> String {
    format!("/{entity}/{{key}}/{last}")
}

/// The routes of former names stay, for the clients that still use them.
pub(super) fn names(present: &'static str, former: &'static str) -> impl Iterator<Item = &'static str> {
    std::iter::once(present).chain((former != present).then_some(former))
}

fn add_methods(config: &mut web::ServiceConfig, entity: &str, routes: &[MethodRoute]) {
    for route in routes {
        for path in names(route.name, route.former_name).map(|name| path(entity, name)) {
            config.service(if route.writes {
                only_post(&path, (route.handler)(web::post()))
            } else {
                only_get(&path, (route.handler)(web::get()))
            });
        }
    }
}

pub(crate) fn configure<E: Registered>(config: &mut web::ServiceConfig) {
    for entity in names(E::PRESENT_NAME, E::NAME) {
        add_methods(config, entity, E::ROUTES);
        for route in E::INDEX_ROUTES {
            let find = move |entities: Entities<E>, state: Data<AppState>, request: HttpRequest| async move {
                let selection = crate::call::api::query::query::<E, (), ()>(&entities, Some(route.index)).0;
                route.answer(selection, &state, &request).await
            };
            config.service(only_get(&format!("/{entity}/{}", route.index.name), web::get().to(find)));
        }
        if E::HAS_EVENTS_ROUTE {
            let follow = async |entities: Entities<E>, state, request: HttpRequest| {
                crate::service::push::follow(key_in(&request, &entities)?, state, request).await
            };
            let route = only_get(&path(entity, "events"), web::get().to(follow));
            config.service(route.name(ringwork_http::front::event_stream::ROUTE_NAME));
        }
    }
}

/// Its routes with their permissions, and those that are open to visitors. Other releases compare these texts, so they
/// must not change.
pub(crate) fn offers<E: Registered>() -> Vec<String> {
    let mut offers = Vec::new();
    let mut add = |route: String, is_open: bool| {
        offers.extend(is_open.then(|| format!("{route} for visitors")));
        offers.push(route);
    };

    for entity in names(E::PRESENT_NAME, E::NAME) {
        for route in E::ROUTES {
            let verb = if route.writes { "POST" } else { "GET" };
            for name in names(route.name, route.former_name) {
                add(format!("{verb} {} with {}", path(entity, name), route.permission), route.open.is_some());
            }
        }
        E::INDEX_ROUTES.iter().for_each(|route| {
            add(format!("GET /{entity}/{} with {}", route.index.name, route.permission), false)
        });
        if E::HAS_EVENTS_ROUTE {
            add(format!("GET {}", path(entity, "events")), !matches!(E::EVENTS.0, Allow::Nobody));
        }
    }
    offers
}

/// Grants keep the name under which the entity is stored.
pub(crate) fn permission<E: Registered>(route: &Route) -> Option<Needed> {
    let [entity, key, rest @ ..] = route.parts else { return None };
    let routes = if [E::NAME, E::PRESENT_NAME].contains(entity) { E::ROUTES } else { return None };
    // A query shows any key, so a grant for some keys is not enough.
    if let Some(found) = E::INDEX_ROUTES.iter().find(|known| rest.is_empty() && known.index.name == *key) {
        return Some(Needed::new(found.permission, &[]));
    }
    if let Some(found) = routes.iter().find(|known| rest == [known.name] || rest == [known.former_name]) {
        return Some(Needed::new(found.permission, &[key]));
    }

    let verb = if route.method.is_safe() { "read" } else { "write" };
    (*entity != E::NAME)
        .then(|| Needed { permission: format!("{}.{verb}", E::NAME).into(), on: vec![(*key).to_owned()] })
}

fn key_in<E: Entity>(request: &HttpRequest, entities: &Entities<E>) -> Result<Key, Problem> {
    Ok(entities.key(&input::path_segment(request, 1, "key")?))
}

async fn body(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<Bytes, Problem> {
    // A form on another site can send a request without a body.
    input::same_origin(request)?;
    input::body(request, payload, state.body_bytes_max, state.request_timeout).await.map_err(|problem| {
        match problem.status() {
            StatusCode::PAYLOAD_TOO_LARGE => {
                Problem::too_large(format!("{}: see the setting http.body_bytes_max", problem.detail()))
            }
            _ => problem,
        }
    })
}

/// The query, and the deadline. An argument that is named `timeout` takes precedence.
fn query(
    state: &AppState,
    request: &HttpRequest,
    names: &[&'static str],
) -> Result<(Query, Duration), Problem> {
    let own: &[&str] = if names.is_empty() { &[TIMEOUT] } else { &[TIMEOUT, AS_JSON] };
    let query = Query::parse_with_lists(request, own, names)?;

    // The arguments are elsewhere then, so `timeout` is the deadline.
    let names = if query.get(AS_JSON).is_some() { &[] } else { names };
    let left = if names.contains(&TIMEOUT) { None } else { query.time_left(TIMEOUT_MS_MAX)? };
    Ok((query, left.unwrap_or(state.request_timeout.min(WITHIN_MAX))))
}

fn example_body(names: &[&str]) -> String {
    format!("{{{}}}", Vec::from_iter(names.iter().map(|name| format!("\"{name}\": …"))).join(", "))
}

/// Checks the arguments in a body, and encodes them for the leader.
fn from_body<M: Routed>(request: &HttpRequest, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let names = M::ARGUMENTS;
    if body.is_empty()
        && let Ok(message) = serde_json::from_slice::<M>(b"{}")
    {
        return Ok(arguments_as_written(&message, b"{}")?);
    }

    let message: M =
        input::json(request, body, "").or_else(|_| input::json(request, body, &example_body(names)))?;
    refuse_unknown_in_body(request, body, names)?;
    Ok(arguments_as_written(&message, input::without_bom(body))?)
}

fn refuse_unknown_in_body(request: &HttpRequest, body: &[u8], names: &[&str]) -> Result<(), Problem> {
    let given: BTreeMap<String, IgnoredAny> = input::json(request, body, "")?;
    refuse_unknown_arguments(given.keys(), names)
}

/// Between nodes an unknown argument is one of a later version. Here it is a mistake.
pub(super) fn refuse_unknown_arguments<'a>(
    mut given: impl Iterator<Item = &'a String>,
    names: &[&str],
) -> Result<(), Problem> {
    match given.find(|name| !names.contains(&name.as_str())) {
        Some(name) => Err(Problem::bad_request(
            "bad-body",
            format!("there is no argument {:?}; send {}", quoted(name), example_body(names)),
        )),
        None => Ok(()),
    }
}

/// Checks the names in the parameter [`AS_JSON`], and that no argument is given beside it.
fn check_json_parameter(json: &str, query: &Query, names: &[&str]) -> Result<(), Problem> {
    if let Some(name) = names.iter().find(|name| **name != TIMEOUT && query.get(name).is_some()) {
        return Err(Problem::bad_request("doubled-parameter", format!("give {name} within {AS_JSON}")));
    }
    let given: BTreeMap<String, IgnoredAny> = serde_json::from_str(json).map_err(wrong_json_parameter)?;
    refuse_unknown_arguments(given.keys(), names)
}

fn wrong_json_parameter(error: serde_json::Error) -> Problem {
    Problem::bad_request(
        "bad-parameter",
        format!("{AS_JSON} is no object with the arguments: {}", quoted(&error.to_string())),
    )
}

/// The same for the arguments in a query.
fn from_query<M: Routed>(request: &HttpRequest, query: &Query) -> Result<Vec<u8>, Problem> {
    if let Some(json) = query.get(AS_JSON) {
        check_json_parameter(json, query, M::ARGUMENTS)?;
        let message: M = serde_json::from_str(json).map_err(wrong_json_parameter)?;
        return Ok(arguments_as_written(&message, json.as_bytes())?);
    }

    let with_forms = |forms: &[(&str, Form, bool)]| {
        let (message, json) = arguments_in_query::<M>(query, forms, |given| {
            serde_path_to_error::deserialize(given)
                .map_err(|error| (error.path().iter().map(ToString::to_string).collect(), error.to_string()))
        })?;
        Ok::<_, Problem>(arguments_as_written(&message, json.to_string().as_bytes())?)
    };
    let plain = || {
        let message = web::Query::<M>::from_query(request.query_string()).ok()?.into_inner();
        let forms = Vec::from_iter(M::ARGUMENTS.iter().map(|name| (*name, Form::Plain, false)));
        // JSON has no infinite numbers.
        with_forms(&forms).ok().or_else(|| encoding::arguments(&message).ok())
    };
    let described = || {
        let mut generator = SchemaGenerator::default();
        let (schemas, _) = M::schemas(&mut generator);
        let describe = |(name, schema)| (name, Form::of(&schema, &generator), M::REQUIRED.contains(&name));
        with_forms(&Vec::from_iter(M::ARGUMENTS.iter().copied().zip(schemas).map(describe)))
    };

    // The first way is faster, but gives JSON as a text to an argument that takes any value.
    if query.has_value(|text| text.starts_with(['{', '['])) {
        described().or_else(|problem| plain().ok_or(problem))
    } else {
        plain().map_or_else(described, Ok)
    }
}

fn response(json: Vec<u8>) -> HttpResponse {
    let mut response = HttpResponse::with_body(StatusCode::OK, BoxBody::new(json));
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    response.headers_mut().insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    response
}

/// The JSON of a reply, unless that is an `Err`.
fn success(json: serde_json::Result<Vec<u8>>, writes: bool, is_error: bool) -> Result<Vec<u8>, Problem> {
    let json = json.map_err(|error| match writes && !is_error {
        // A status of 500 would promise that nothing has changed.
        true => Problem::unknown(format!("the call has taken effect, but its reply is no JSON: {error}")),
        false => Problem::failed(format!("the reply cannot be written as JSON: {error}")),
    })?;
    if !is_error {
        return Ok(json);
    }

    let error: Value = serde_json::from_slice(&json).unwrap_or_default();
    let detail = error.as_str().unwrap_or("the method has returned an error").to_owned();
    Err(Problem::conflict("declined", detail).with("error", error))
}

async fn call<M: Routed>(
    entities: Entities<M::Entity>,
    state: Data<AppState>,
    user: LoggedIn,
    request: HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let (query, within) = query(&state, &request, if M::WRITES { &[] } else { M::ARGUMENTS })?;
    let body = if M::WRITES { body(&state, &request, payload).await? } else { Bytes::new() };
    let arguments =
        if M::WRITES { from_body::<M>(&request, &body) } else { from_query::<M>(&request, &query) }?;

    // Visitors learn nothing about the cluster.
    let guest = Guest::of(&request);
    let placement_header = request.headers().get(PLACEMENT_HEADER).filter(|_| guest.is_none());
    placement_header.map_or(Ok(()), |header| placement::check_cluster(&entities.caller, header))?;

    let call = key_in(&request, &entities)?
        .with_arguments::<M>(Ok(arguments))
        .by(user.name())
        .by_guest(guest.as_ref())
        .within(within);
    let typed = request.headers().get(DEFAULTS_HEADER).map(|paths| serde_json::from_slice(paths.as_bytes()));
    let typed = typed.transpose().map_err(|_| {
        Problem::bad_request(
            "bad-parameter",
            format!("{DEFAULTS_HEADER} is a list of lists of names in JSON"),
        )
    })?;
    let mut response = response(carry_out::<M>(call, input::idempotency_key(&request)?, typed, &body).await?);

    if placement_header.is_some() {
        add_placement(&mut response, &request, &entities.caller, M::Entity::NAME);
    }
    Ok(response)
}

fn add_placement(response: &mut HttpResponse, request: &HttpRequest, caller: &Caller, entity: &str) {
    let key = input::path_segment(request, 1, "key").ok();
    if let Some(placement) = key.and_then(|key| placement::of_key(caller, entity, &key)) {
        response.headers_mut().insert(const { HeaderName::from_static(PLACEMENT_HEADER) }, placement);
    }
}

/// Returns the reply as JSON.
async fn carry_out<M: Routed>(
    mut call: Request<M::Reply>,
    idempotency_key: Option<String>,
    typed: Option<Vec<Path>>,
    body: &[u8],
) -> Result<Vec<u8>, Problem> {
    if let Some(idempotency_key) = idempotency_key {
        let written = serde_json::from_slice(input::without_bom(body)).unwrap_or_else(|_| json!({}));
        call = call.once_as_written(idempotency_key, written, typed);
    }
    let reply = call
        .reply()
        .await
        .map_err(Problem::from)
        .map_err(|problem| if M::WRITES { problem } else { problem.of_a_read() })?
        .map_err(|why| Problem::unknown(format!("the call has run, but {why}")))?;
    success(M::json(&reply), M::WRITES, M::is_error(&reply))
}

/// Adds the routes of an entity to `/openapi.json`.
pub fn describe<E: Registered>(api: &mut Api) {
    // A library crate can have entities that this program does not host.
    if !super::parts::is_registered(std::any::TypeId::of::<E>()) {
        return;
    }

    admin::describe(api);
    crate::service::runs::describe(api);
    crate::service::history::describe(api);
    crate::service::migrations::describe(api);
    crate::service::archive::describe(api);
    crate::service::retire::describe(api);
    crate::service::program::describe(api);
    E::ROUTES.iter().for_each(|route| route.describe(E::PRESENT_NAME, api));
    E::INDEX_ROUTES.iter().for_each(|route| route.describe(E::PRESENT_NAME, api));
    if E::HAS_EVENTS_ROUTE {
        api.route(
            &format!("GET {}", path(E::PRESENT_NAME, "events")),
            "Follows the events of a key, also as a WebSocket",
        )
        .query("after", number(0, u64::MAX), "The id of the last event that the client has")
        .header("Last-Event-ID", number(0, u64::MAX), "The same, and it takes precedence")
        .answers_with_events();
    }
}

impl MethodRoute {
    fn describe(&self, entity: &str, api: &mut Api) {
        let verb = if self.writes { "POST" } else { "GET" };
        let mut operation = api.route(&format!("{verb} {}", path(entity, self.name)), self.summary);
        if self.writes {
            operation = operation.header(
                "Idempotency-Key",
                text(1, 128),
                "A repeat gets the first reply for 24 hours",
            );
        }

        if self.writes || !self.arguments.contains(&TIMEOUT) {
            operation = operation.query(TIMEOUT, number(1, TIMEOUT_MS_MAX), "In milliseconds");
        }

        operation.answers_with(200, None).edit(|operation, generator| {
            let (arguments, [reply, error]) = (self.schemas)(generator);
            let arguments = self.arguments.iter().zip(arguments);
            operation["parameters"][0]["schema"] = text(1, KEY_BYTES_MAX);
            operation["responses"]["200"]["content"] = json!({ "application/json": { "schema": reply } });
            operation["responses"]["409"] = json!({
                "description": "Nothing has changed. With the code `declined`, the method has returned `error`.",
                "content": { "application/problem+json": { "schema": { "properties": { "error": error } } } },
            });

            if self.writes {
                let properties = BTreeMap::from_iter(arguments);
                let schema = json!({
                    "type": "object", "properties": properties, "required": self.required,
                    "additionalProperties": false,
                });
                let content = json!({ "application/json": { "schema": schema } });
                operation["requestBody"] = json!({ "required": !self.required.is_empty(), "content": content });
            } else if let Some(parameters) = operation["parameters"].as_array_mut() {
                parameters.extend(arguments.map(|(name, schema)| {
                    let schema = Form::of(&schema, generator).described(schema);
                    json!({ "name": name, "in": "query", "required": self.required.contains(name), "schema": schema })
                }));
            }
        });
    }
}
