//! The routes by which the check before a deploy learns what the running program writes, and what it can read.

use crate::call::api::method::Kind;
use crate::call::api::samples::{Sample, Sampled, Samples};
use crate::service::admin::consensus;
use crate::store::view::View;
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::Api;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use ringwork_server::command::effects;
use ringwork_server::operate::programs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const PROGRAM: &str = "/admin/backup/entities/program";
pub(crate) const TRIAL: &str = "/admin/backup/entities/trial";
const TRIAL_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Where a program has a type of its author. A method has the name that other nodes know it by.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TypePlace {
    State,
    Arguments(String),
    Reply(String),
    Workflow(String),
    /// It belongs to no entity.
    Effect(String),
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct MadeUpValue {
    /// In base64.
    encoded: String,
    /// The same with handles in place of collections, if it has any.
    stored: Option<String>,
    /// The same without a field that has its default.
    shortened: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningType {
    pub(crate) place: TypePlace,
    pub(crate) samples: Vec<MadeUpValue>,
    /// Whether they show all parts of the type.
    pub(crate) is_complete: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningIndex {
    pub(crate) name: String,
    pub(crate) definition: u32,
    /// A digest of its terms for each sample of the state.
    pub(crate) terms: Vec<u64>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningEntity {
    /// The name under which it is stored.
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) workflow_versions: BTreeMap<String, u32>,
    /// A digest of the source of each index and workflow.
    pub(crate) sources: BTreeMap<String, u64>,
    pub(crate) indexes: Vec<RunningIndex>,
    pub(crate) writing_methods: Vec<String>,
    pub(crate) routes: Vec<String>,
    pub(crate) types: Vec<RunningType>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningProgram {
    pub(crate) entities: Vec<RunningEntity>,
    pub(crate) effects: Vec<RunningType>,
    /// Whether another member states another version of the program, or does not answer.
    pub(crate) is_mixed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrialOrder {
    /// Null for an effect.
    pub(crate) entity: Option<String>,
    pub(crate) place: TypePlace,
    pub(crate) values: Vec<MadeUpValue>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct TrialResult {
    /// For each value, how the node writes it back, or why it cannot read it.
    pub(crate) values: Vec<Result<MadeUpValue, String>>,
}

impl fmt::Display for TypePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => f.write_str("type of the state"),
            Self::Arguments(method) => write!(f, "arguments of {method}"),
            Self::Reply(method) => write!(f, "reply of {method}"),
            Self::Workflow(name) => write!(f, "workflow {name}"),
            Self::Effect(name) => write!(f, "effect {name}"),
        }
    }
}

impl From<Sample> for MadeUpValue {
    fn from(Sample { encoded, stored, shortened }: Sample) -> Self {
        let encode = |bytes| BASE64_STANDARD.encode(bytes);
        Self { encoded: encode(encoded), stored: stored.map(encode), shortened: shortened.map(encode) }
    }
}

impl MadeUpValue {
    pub(crate) fn decode(&self) -> Result<Sample, base64::DecodeError> {
        let decode =
            |text: &Option<String>| text.as_ref().map(|text| BASE64_STANDARD.decode(text)).transpose();
        let encoded = BASE64_STANDARD.decode(&self.encoded)?;
        Ok(Sample { encoded, stored: decode(&self.stored)?, shortened: decode(&self.shortened)? })
    }
}

/// For each index of the entity, in their order, a digest of its terms for each of these states.
pub(crate) fn digests_of_terms(kind: &Kind, states: &[Sample], empty: &Rc<View>) -> Vec<Vec<u64>> {
    let mut digests = vec![Vec::new(); kind.indexes.len()];
    for terms in states.iter().filter(|_| !kind.indexes.is_empty()).map(|state| state.terms(kind, empty)) {
        for (index, digests) in kind.indexes.iter().zip(&mut digests) {
            let label = index.label();
            digests.push(terms.with_label(&label).fold(0, |digest, term| xxh3_64_with_seed(term, digest)));
        }
    }
    digests
}

impl TypePlace {
    /// A client can leave the fields of arguments out.
    pub(crate) fn samples(&self, sampled: Sampled, empty: &Rc<View>) -> Samples {
        sampled.samples(empty, matches!(self, Self::Arguments(_)))
    }

    /// Looks in an entity, or else among the effects.
    pub(crate) fn type_in(&self, kind: Option<&Kind>) -> Option<Sampled> {
        let types = kind.map_or_else(types_of_effects, types_of);
        types.into_iter().find(|(place, _)| place == self).map(|(_, sampled)| sampled)
    }
}

fn types_of_effects() -> Vec<(TypePlace, Sampled)> {
    let effects = effects::registered().into_iter();
    effects.map(|(name, effect)| (TypePlace::Effect(name.to_owned()), Sampled::Effect(effect))).collect()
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

impl RunningType {
    fn of(place: TypePlace, Samples { values, is_complete }: Samples) -> Self {
        Self { place, samples: values.into_iter().map(MadeUpValue::from).collect(), is_complete }
    }
}

impl RunningEntity {
    fn of(kind: &Kind, empty: &Rc<View>) -> Self {
        let mut indexes = Vec::new();
        let mut types = Vec::new();
        for (place, sampled) in types_of(kind) {
            let samples = place.samples(sampled, empty);
            if place == TypePlace::State {
                let digests = kind.indexes.iter().map(|index| index.id()).zip(digests_of_terms(
                    kind,
                    &samples.values,
                    empty,
                ));
                indexes.extend(digests.map(|(id, terms)| RunningIndex {
                    name: id.name,
                    definition: id.definition,
                    terms,
                }));
            }
            types.push(RunningType::of(place, samples));
        }

        let writing_methods = kind.methods.iter().filter(|method| method.writes);
        Self {
            name: kind.name.to_owned(),
            version: kind.version,
            workflow_versions: kind.workflows.iter().map(|it| (it.name.to_owned(), it.version)).collect(),
            sources: kind.sources.iter().map(|(name, digest)| ((*name).to_owned(), *digest)).collect(),
            indexes,
            writing_methods: writing_methods.map(|method| method.name.to_owned()).collect(),
            routes: (kind.offers)(),
            types,
        }
    }
}

async fn show_program(state: Data<AppState>, request: HttpRequest) -> Result<Json<RunningProgram>, Problem> {
    Query::parse_only(&request, &[])?;
    let kinds = Vec::from_iter(consensus(&state)?.local.entities.values().copied());
    let is_mixed = programs::differ(&state).await;

    off_thread(move |empty| {
        let sample = |(place, sampled): (_, Sampled)| RunningType::of(place, sampled.samples(empty, false));
        RunningProgram {
            entities: kinds.iter().map(|kind| RunningEntity::of(kind, empty)).collect(),
            effects: types_of_effects().into_iter().map(sample).collect(),
            is_mixed,
        }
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

    let kind = consensus(&state)?.local.entities.get(entity.as_deref().unwrap_or_default()).copied();
    let sampled = place.type_in(kind.as_ref());
    let sampled = sampled.ok_or_else(|| {
        Problem::bad_request("bad-body", format!("{PROGRAM} lists no such entity and place"))
    })?;
    let samples: Result<Vec<_>, _> = values.iter().map(MadeUpValue::decode).collect();
    let samples =
        samples.map_err(|_| Problem::bad_request("bad-body", "the values are written in base64"))?;

    off_thread(move |empty| TrialResult {
        values: samples.iter().map(|sample| sampled.rewrite(sample, empty).map(MadeUpValue::from)).collect(),
    })
    .await
}
