//! The routes by which the check before a deploy learns what the running program writes, and what it can read.

use crate::call::api::method::Kind;
use crate::call::api::samples::{SAMPLED_BYTES_MAX, Sample, Sampled};
use crate::service::admin::consensus;
use crate::store::view::View;
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::Api;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

pub(crate) const PROGRAM: &str = "/admin/backup/entities/program";
pub(crate) const TRIAL: &str = "/admin/backup/entities/trial";
/// Base64 and added fields make the samples longer.
const TRIAL_BYTES_MAX: usize = 4 * SAMPLED_BYTES_MAX;

/// Where an entity has a type of its author. A method has the name that other nodes know it by.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TypePlace {
    State,
    Arguments(String),
    Reply(String),
    Workflow(String),
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct MadeUpValue {
    /// In base64.
    encoded: String,
    /// The paths of its fields that are a `Map` or a `Log`.
    collections: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningType {
    pub(crate) place: TypePlace,
    /// It is empty if no value could be made up.
    pub(crate) samples: Vec<MadeUpValue>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningEntity {
    /// The name under which it is stored.
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) workflow_versions: BTreeMap<String, u32>,
    pub(crate) types: Vec<RunningType>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningProgram {
    pub(crate) entities: Vec<RunningEntity>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrialOrder {
    pub(crate) entity: String,
    pub(crate) place: TypePlace,
    pub(crate) values: Vec<MadeUpValue>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct TrialResult {
    /// Why the first unreadable value cannot be read; null if there is none.
    pub(crate) failure: Option<String>,
}

impl fmt::Display for TypePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => f.write_str("type of the state"),
            Self::Arguments(method) => write!(f, "arguments of {method}"),
            Self::Reply(method) => write!(f, "reply of {method}"),
            Self::Workflow(name) => write!(f, "workflow {name}"),
        }
    }
}

impl From<Sample> for MadeUpValue {
    fn from(Sample { encoded, collections }: Sample) -> Self {
        Self { encoded: BASE64_STANDARD.encode(encoded), collections }
    }
}

impl MadeUpValue {
    pub(crate) fn decode(&self) -> Result<Sample, base64::DecodeError> {
        Ok(Sample { encoded: BASE64_STANDARD.decode(&self.encoded)?, collections: self.collections.clone() })
    }
}

impl TypePlace {
    pub(crate) fn type_in(&self, kind: &Kind) -> Option<Sampled> {
        types_of(kind).into_iter().find(|(place, _)| place == self).map(|(_, sampled)| sampled)
    }
}

fn types_of(kind: &Kind) -> Vec<(TypePlace, Sampled)> {
    let mut types = vec![(TypePlace::State, *kind.state_type)];
    for method in kind.methods {
        let places = [TypePlace::Arguments, TypePlace::Reply].map(|place| place(method.name.to_owned()));
        types.extend(places.into_iter().zip(method.types.into_iter().flatten().copied()));
    }
    types
        .extend(kind.workflows.iter().map(|it| (TypePlace::Workflow(it.name.to_owned()), it.arguments_type)));
    types
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get(PROGRAM, web::get().to(show_program)))
        .service(only_post(TRIAL, web::post().to(try_reading)));
}

pub(crate) fn describe(api: &mut Api) {
    api.route(
        &format!("GET {PROGRAM}"),
        "The versions of this node's entities, and made-up values of their types",
    )
    .answers::<RunningProgram>(200);
    api.route(&format!("POST {TRIAL}"), "Tells whether this node could read values of an entity")
        .takes::<TrialOrder>()
        .answers::<TrialResult>(200);
}

/// Authors' code may be slow, so it does not run on a thread that serves requests.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce(&Rc<View>) -> T + Send + 'static,
) -> Result<Json<T>, Problem> {
    let done = web::block(|| View::in_memory().map(|empty| work(&Rc::new(empty)))).await;
    let done = done.map_err(|error| Problem::failed(error.to_string()))?;
    done.map(Json).map_err(|error| Problem::failed(error.to_string()))
}

async fn show_program(state: Data<AppState>, request: HttpRequest) -> Result<Json<RunningProgram>, Problem> {
    Query::parse_only(&request, &[])?;
    let kinds = Vec::from_iter(consensus(&state)?.local.entities.values().copied());

    off_thread(move |empty| {
        let sample = |(place, sampled): (TypePlace, Sampled)| RunningType {
            place,
            samples: sampled.samples(empty).into_iter().map(MadeUpValue::from).collect(),
        };
        let describe = |kind: &Kind| RunningEntity {
            name: kind.name.to_owned(),
            version: kind.version,
            workflow_versions: kind.workflows.iter().map(|it| (it.name.to_owned(), it.version)).collect(),
            types: types_of(kind).into_iter().map(sample).collect(),
        };
        RunningProgram { entities: kinds.iter().map(describe).collect() }
    })
    .await
}

async fn try_reading(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<TrialResult>, Problem> {
    input::same_origin(&request)?;
    Query::parse_only(&request, &[])?;
    let body = input::body(&request, payload, TRIAL_BYTES_MAX, state.request_timeout).await?;
    let TrialOrder { entity, place, values } =
        input::json(&request, &body, r#"{"entity": "accounts", "place": "state", "values": []}"#)?;

    let sampled = consensus(&state)?.local.entities.get(entity.as_str()).and_then(|kind| place.type_in(kind));
    let sampled = sampled.ok_or_else(|| {
        Problem::bad_request("bad-body", format!("{PROGRAM} lists no such entity and place"))
    })?;
    let samples: Result<Vec<_>, _> = values.iter().map(MadeUpValue::decode).collect();
    let samples = samples.map_err(|_| Problem::bad_request("bad-body", "`encoded` takes base64"))?;

    off_thread(move |empty| TrialResult {
        failure: samples.iter().find_map(|sample| sampled.rewrite(&sample.encoded, empty).err()),
    })
    .await
}
