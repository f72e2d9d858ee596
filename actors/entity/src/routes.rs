//! The HTTP routes of methods: `POST /NAME/{key}/METHOD` with a JSON object, or `GET` with a query for `&self`.

use crate::admin;
use crate::client::{Entities, Key, WITHIN_MAX};
use crate::entity::{Entity, Target};
use crate::method::{Handle, Method};
use crate::rows::KEY_BYTES_MAX;
use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, ContentType};
use actix_web::web::{self, Bytes, Data, Payload};
use actix_web::{FromRequest, HttpRequest, HttpResponse};
use ringwork_node::front::input::{self, Query};
use ringwork_node::front::openapi::{Api, number, text};
use ringwork_node::front::problem::quoted;
use ringwork_node::front::{AppState, Problem, only_get, only_post};
use ringwork_node::modules::{LoggedIn, Needed, Route};
use schemars::SchemaGenerator;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::time::Duration;

const TIMEOUT: &str = "timeout";
const TIMEOUT_MS_MAX: u64 = WITHIN_MAX.as_millis() as u64;

/// An entity with all that a node needs to host it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no entity: put `#[ringwork::entity(\"name\")]` on its `impl`"
)]
pub trait Hosted: Entity {
    /// Its calls.
    const METHODS: &'static [Method];
    /// Those that have routes.
    const ROUTES: &'static [MethodRoute];
    /// Whether its events have a route.
    const HAS_EVENTS_ROUTE: bool;
}

/// A method with a route.
pub trait Routed: Handle {
    /// Such as `accounts.write`.
    const PERMISSION: &'static str;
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
    name: &'static str,
    writes: bool,
    permission: &'static str,
    summary: &'static str,
    arguments: &'static [&'static str],
    required: &'static [&'static str],
    schemas: fn(&mut SchemaGenerator) -> (Vec<Value>, [Value; 2]),
    handler: fn(actix_web::Route) -> actix_web::Route,
}

impl MethodRoute {
    /// The route of a message.
    pub const fn of<M: Routed>() -> Self {
        Self {
            name: M::NAME,
            writes: M::WRITES,
            permission: M::PERMISSION,
            summary: M::SUMMARY,
            arguments: M::ARGUMENTS,
            required: M::REQUIRED,
            schemas: M::schemas,
            handler: |route| route.to(call::<M>),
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

fn path(entity: &str, last: &str) -> String {
    format!("/{entity}/{{key}}/{last}")
}

pub(crate) fn configure<E: Hosted>(config: &mut web::ServiceConfig) {
    for route in E::ROUTES {
        let path = path(E::NAME, route.name);
        config.service(if route.writes {
            only_post(&path, (route.handler)(web::post()))
        } else {
            only_get(&path, (route.handler)(web::get()))
        });
    }
    if E::HAS_EVENTS_ROUTE {
        let follow = async |entities: Entities<E>, state, request: HttpRequest, payload| {
            crate::push::follow(key_in(&request, &entities)?, state, request, payload).await
        };
        let route = only_get(&path(E::NAME, "events"), web::get().to(follow));
        config.service(route.name(ringwork_node::front::event_stream::ROUTE_NAME));
    }
}

pub(crate) fn permission<E: Hosted>(route: &Route) -> Option<Needed> {
    let [entity, key, method] = route.parts else { return None };
    let found = E::ROUTES.iter().find(|known| *entity == E::NAME && known.name == *method)?;
    Some(Needed::new(found.permission, &[key]))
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
    let query = Query::parse_only(request, &[names, &[TIMEOUT]].concat())?;
    let ms = if names.contains(&TIMEOUT) { None } else { query.number(TIMEOUT, 1, TIMEOUT_MS_MAX)? };
    Ok((query, ms.map_or(state.request_timeout.min(WITHIN_MAX), Duration::from_millis)))
}

fn from_body<M: DeserializeOwned>(request: &HttpRequest, body: &[u8], names: &[&str]) -> Result<M, Problem> {
    let example =
        || format!("{{{}}}", Vec::from_iter(names.iter().map(|name| format!("\"{name}\": …"))).join(", "));
    if body.is_empty()
        && let Ok(message) = serde_json::from_str("{}")
    {
        return Ok(message);
    }
    let message = input::json(request, body, "").or_else(|_| input::json(request, body, &example()))?;

    // Between nodes an unknown argument is one of a later version. Here it is a mistake.
    let given: BTreeMap<String, IgnoredAny> = input::json(request, body, "")?;
    match given.keys().find(|name| !names.contains(&name.as_str())) {
        Some(name) => Err(Problem::bad_request(
            "bad-body",
            format!("there is no argument {:?}; send {}", quoted(name), example()),
        )),
        None => Ok(message),
    }
}

fn from_query<M: DeserializeOwned>(
    request: &HttpRequest,
    query: &Query,
    names: &[&str],
) -> Result<M, Problem> {
    // A query has no form for lists and structs.
    let as_json = || {
        let value = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        let given = names.iter().filter_map(|name| Some((*name, value(query.get(name)?))));
        serde_path_to_error::deserialize(Value::from_iter(given))
    };

    let plain = web::Query::from_query(request.query_string()).map(web::Query::into_inner);
    plain.or_else(|_| as_json()).map_err(|error| {
        let why = format!("{}; the parameters are: {}", quoted(&error.to_string()), names.join(", "));
        Problem::bad_request("bad-parameter", why)
    })
}

fn response(json: serde_json::Result<Vec<u8>>, is_error: bool) -> Result<HttpResponse, Problem> {
    let json = json
        .map_err(|error| Problem::unknown(format!("the call has run, but its reply is no JSON: {error}")))?;
    if !is_error {
        return Ok(HttpResponse::Ok()
            .insert_header(ContentType::json())
            .insert_header((CACHE_CONTROL, "no-store"))
            .body(json));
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
    let message: M = if M::WRITES {
        from_body(&request, &body, M::ARGUMENTS)
    } else {
        from_query(&request, &query, M::ARGUMENTS)
    }?;

    let mut call = key_in(&request, &entities)?.take(message).by(user.name()).within(within);
    if let Some(idempotency_key) = input::idempotency_key(&request)? {
        let written = serde_json::from_slice(input::without_bom(&body)).unwrap_or_else(|_| json!({}));
        call = call.once_as_written(idempotency_key, written);
    }
    let reply = call
        .await
        .map_err(Problem::from)
        .map_err(|problem| if M::WRITES { problem } else { problem.of_a_read() })?;
    response(M::json(&reply), M::is_error(&reply))
}

/// Adds the routes of an entity to `/openapi.json`.
pub fn describe<E: Hosted>(api: &mut Api) {
    admin::describe(api);
    E::ROUTES.iter().for_each(|route| route.describe(E::NAME, api));
    if E::HAS_EVENTS_ROUTE {
        api.route(
            &format!("GET {}", path(E::NAME, "events")),
            "Follows the events of a key, also as a WebSocket",
        )
        .query("after", number(0, u64::MAX), "The id of the last event that the client has")
        .header("Last-Event-ID", number(0, u64::MAX), "The same, and it takes precedence")
        .answers_with(200, Some("text/event-stream"));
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
                    json!({ "name": name, "in": "query", "required": self.required.contains(name), "schema": schema })
                }));
            }
        });
    }
}
