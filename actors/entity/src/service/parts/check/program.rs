//! Compares this program with the one that a node runs. The stored data cannot show what old nodes and clients will
//! send during the deploy, nor whether they can read what this program writes.

use super::report::Report;
use super::types::Types;
use super::{Kinds, failed};
use crate::call::api::method::Kind;
use crate::call::api::samples::Sample;
use crate::service::program::{
    MadeUpValue, PROGRAM, RunningEntity, RunningProgram, RunningType, TypePlace, digests_of_terms,
};
use crate::store::view::View;
use ringwork_server::command::client::{CliError, NodeClient};
use std::cmp::Ordering;
use std::rc::Rc;

/// A finding that is about no entity has one of these in its place.
const EFFECTS: &str = "effects";
const CLUSTER: &str = "cluster";

pub(super) async fn compare(client: &NodeClient, kinds: &Kinds, report: &mut Report) -> Result<(), CliError> {
    let answer = match client.get(PROGRAM).await {
        Err(CliError::Refused { code: Some(code), .. }) if code == "no-such-route" => return Ok(()),
        answer => answer?,
    };
    let running: RunningProgram = serde_json::from_value(answer).map_err(failed)?;
    let empty = Rc::new(View::in_memory().map_err(failed)?);
    report.has_compared_programs = true;

    if running.is_mixed {
        let why = "another node runs another version or does not answer, and only the program of the asked node was \
                   compared";
        report.warn_of_entity(CLUSTER, "versions", why.to_owned());
    }

    for entity in &running.entities {
        match kinds.get(entity.name.as_str()) {
            Some(kind) => compare_entity(client, &empty, entity, kind, report).await?,
            None => {
                let why =
                    "only the running program has this entity, so its calls will fail during the deploy";
                report.warn_of_entity(&entity.name, "entity", why.to_owned());
            }
        }
    }

    let types = Types { client, empty: &empty, kind: None, arguments: Vec::new() };
    for effect in &running.effects {
        compare_type(&types, effect, &samples_of(effect)?, report).await?;
    }
    Ok(())
}

fn samples_of(running: &RunningType) -> Result<Vec<Sample>, CliError> {
    running.samples.iter().map(MadeUpValue::decode).collect::<Result<_, _>>().map_err(failed)
}

async fn compare_entity(
    client: &NodeClient,
    empty: &Rc<View>,
    entity: &RunningEntity,
    kind: &Kind,
    report: &mut Report,
) -> Result<(), CliError> {
    let mut warn = |place: &str, why: String| report.warn_of_entity(kind.name, place, why);
    compare_calls(entity, kind, &mut warn);
    compare_workflows(entity, kind, &mut warn);
    if let Some(why) = describe_other_version(entity.version, kind.version, "keys") {
        warn("version", why);
    }

    let all_samples: Vec<_> = entity.types.iter().map(samples_of).collect::<Result<_, _>>()?;
    let writes =
        |place: &TypePlace| matches!(place, TypePlace::Arguments(it) if entity.writing_methods.contains(it));
    let arguments = entity.types.iter().zip(&all_samples).filter(|(running, _)| writes(&running.place));
    let types =
        Types { client, empty, kind: Some(kind), arguments: arguments.map(|(_, it)| &it[..]).collect() };

    for (running, samples) in entity.types.iter().zip(&all_samples) {
        if running.place == TypePlace::State {
            compare_indexes(entity, kind, samples, empty, report);

            // The keys of another version are converted, and never go back.
            if entity.version != kind.version {
                continue;
            }
        }
        compare_type(&types, running, samples, report).await?;
    }
    Ok(())
}

async fn compare_type(
    types: &Types<'_>,
    RunningType { place, is_complete, .. }: &RunningType,
    samples: &[Sample],
    report: &mut Report,
) -> Result<(), CliError> {
    let entity = types.kind.map_or(EFFECTS, |kind| kind.name);
    for (field, why) in types.compare(place, samples).await? {
        let place = if field.is_empty() { place.to_string() } else { format!("{place}, field {field}") };
        report.warn_of_entity(entity, &place, why);
    }

    if !is_complete && place.type_in(types.kind).is_some() {
        let why = "the node could not make up all values of the type, so a change in it may go unseen. The usual \
                   causes are an untagged enum, and a text in a format of your own";
        report.warn_of_entity(entity, &format!("{place} (not compared)"), why.to_owned());
    }
    Ok(())
}

fn compare_calls(entity: &RunningEntity, kind: &Kind, warn: &mut dyn FnMut(&str, String)) {
    let offers = (kind.offers)();
    for route in entity.routes.iter().filter(|route| !offers.contains(route)) {
        warn(
            route,
            "this program lacks the route or changes who may use it, so its clients can fail".to_owned(),
        );
    }

    for running in &entity.types {
        let TypePlace::Arguments(name) = &running.place else { continue };
        let method = kind.methods.iter().find(|method| method.name == name);
        if method.is_some_and(|method| method.writes != entity.writing_methods.contains(name)) {
            let why = "it takes `&mut self` in only one of the programs; to be safe, such a change needs a new method";
            warn(&format!("method {name}"), why.to_owned());
        }
    }
}

fn has_other_source(entity: &RunningEntity, kind: &Kind, name: &str) -> bool {
    kind.sources.iter().any(|(own, digest)| *own == name && entity.sources.get(name) != Some(digest))
}

/// The types of a workflow's results show only when it runs, and there may be no open run to replay.
fn compare_workflows(entity: &RunningEntity, kind: &Kind, warn: &mut dyn FnMut(&str, String)) {
    for workflow in kind.workflows {
        let name = workflow.name;
        let Some(running) = entity.workflow_versions.get(name) else { continue };

        if let Some(why) = describe_other_version(*running, workflow.version, "runs") {
            warn(&format!("version of workflow {name}"), why);
        } else if has_other_source(entity, kind, name) {
            let why = "it has changed without a new version. That is safe only if its awaits keep their names and the \
                       types of their results; otherwise the runs that begin before the deploy ends can be stuck";
            warn(&format!("code of workflow {name}"), why.to_owned());
        }
    }
}

/// Finds a changed index for which no stored key has other terms yet.
fn compare_indexes(
    entity: &RunningEntity,
    kind: &Kind,
    states: &[Sample],
    empty: &Rc<View>,
    report: &mut Report,
) {
    // The samples of another version would need their conversion, which rebuilds the indexes anyway.
    let states = if entity.version == kind.version { states } else { &[] };

    for (index, terms) in kind.indexes.iter().zip(digests_of_terms(kind, states, empty)) {
        let running = entity.indexes.iter().find(|running| running.name == index.name);
        let Some(running) = running.filter(|it| index.continued(&[it.definition]).is_some()) else {
            continue;
        };

        let why = if terms.iter().zip(&running.terms).any(|(own, running)| own != running) {
            "it gives some states other terms than in the running program, so queries would be wrong"
        } else if has_other_source(entity, kind, index.name) {
            "it has changed, so queries would be wrong unless each state keeps its terms"
        } else {
            continue;
        };
        let why = format!("{why}; raise the version, as in `#[index(version = 2)]`");
        report.warn_of_entity(kind.name, &format!("code of index {}", index.name), why);
    }
}

fn describe_other_version(running: u32, own: u32, what: &str) -> Option<String> {
    match own.cmp(&running) {
        Ordering::Equal => None,
        Ordering::Greater => Some(format!(
            "the version rises from {running} to {own}, so there is no plain rollback: the running program will \
             not serve the {what} that this one writes"
        )),
        Ordering::Less => Some(format!(
            "the version falls from {running} to {own}, so this program will not serve the {what} that the running \
             one writes"
        )),
    }
}
