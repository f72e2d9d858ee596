//! Compares this program with the one that a node runs. The stored data cannot show what old nodes and clients will
//! send during the deploy, nor whether they can read what this program writes.

use super::report::Report;
use super::{Kinds, failed};
use crate::call::api::method::Kind;
use crate::call::api::samples::{Change, Sample, Sampled};
use crate::service::program::{
    MadeUpValue, PROGRAM, RunningEntity, RunningProgram, RunningType, TRIAL, TrialOrder, TrialResult,
    TypePlace,
};
use crate::store::view::View;
use ringwork_server::command::client::{CliError, NodeClient};
use std::cmp::Ordering;
use std::rc::Rc;

pub(super) async fn compare(client: &NodeClient, kinds: &Kinds, report: &mut Report) -> Result<(), CliError> {
    let answer = match client.get(PROGRAM).await {
        Err(CliError::Refused { code: Some(code), .. }) if code == "no-such-route" => return Ok(()),
        answer => answer?,
    };
    let running: RunningProgram = serde_json::from_value(answer).map_err(failed)?;
    let empty = Rc::new(View::in_memory().map_err(failed)?);

    for entity in &running.entities {
        let Some(kind) = kinds.get(entity.name.as_str()) else {
            let why = "the running program has this entity, so its calls will fail during the deploy";
            report.warn_of_entity(&entity.name, "entity", why.to_owned());
            continue;
        };

        for running in &entity.types {
            if let Some(why) = compare_place(client, entity, running, kind, &empty, report).await? {
                report.warn_of_entity(kind.name, &running.place.to_string(), why);
            }
        }
    }
    report.has_compared_programs = true;
    Ok(())
}

/// Returns what would go wrong during a rollout or a rollback.
async fn compare_place(
    client: &NodeClient,
    entity: &RunningEntity,
    RunningType { place, samples }: &RunningType,
    kind: &Kind,
    empty: &Rc<View>,
    report: &mut Report,
) -> Result<Option<String>, CliError> {
    let Some(own) = place.type_in(kind) else { return Ok(describe_removal(place)) };
    if let Some(why) = describe_other_version(place, entity, kind) {
        return Ok(Some(why));
    }
    if samples.is_empty() {
        report.uncompared.push(format!("{}, {place}", kind.present_name));
    }

    let samples: Vec<_> =
        samples.iter().map(MadeUpValue::decode).collect::<Result<_, _>>().map_err(failed)?;
    let problem = match rewrite_all(own, &samples, empty) {
        Err(why) => Some(why),
        Ok(values) if values.is_empty() => None,
        Ok(values) => {
            let order = TrialOrder { entity: entity.name.clone(), place: place.clone(), values };
            let answer = client.post(TRIAL, Some(&serde_json::json!(order))).await?;
            let TrialResult { failure } = serde_json::from_value(answer).map_err(failed)?;
            failure.map(|why| format!("the running program cannot read what this one writes: {why}"))
        }
    };

    let advice = match place {
        TypePlace::State => "raise the entity's version",
        TypePlace::Arguments(_) | TypePlace::Reply(_) => "add a new method instead",
        TypePlace::Workflow(_) => "add a new workflow instead",
    };
    Ok(problem.map(|why| format!("{why}; {advice}")))
}

fn describe_removal(place: &TypePlace) -> Option<String> {
    match place {
        TypePlace::Arguments(name) => Some(format!(
            "this program lacks the method {name}, so it fails if old nodes or clients still call it; after a \
             rename, add `#[formerly({name:?})]`"
        )),
        TypePlace::Workflow(name) => Some(format!(
            "this program lacks the workflow {name}, so the runs that old nodes start will be stuck"
        )),
        TypePlace::State | TypePlace::Reply(_) => None,
    }
}

fn describe_other_version(place: &TypePlace, entity: &RunningEntity, kind: &Kind) -> Option<String> {
    let (running, own, what) = match place {
        TypePlace::State => (entity.version, kind.version, "keys"),
        TypePlace::Workflow(name) => {
            let own = kind.workflows.iter().find(|workflow| workflow.name == name)?;
            (*entity.workflow_versions.get(name)?, own.version, "runs")
        }
        TypePlace::Arguments(_) | TypePlace::Reply(_) => return None,
    };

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

/// Returns the values that this program writes in another way, or what it would lose.
fn rewrite_all(own: Sampled, samples: &[Sample], empty: &Rc<View>) -> Result<Vec<MadeUpValue>, String> {
    let named = |path: &str| if path.is_empty() { "it".to_owned() } else { format!("the field {path:?}") };
    let mut different = Vec::new();

    for sample in samples {
        let rewritten = own.rewrite(&sample.encoded, empty);
        let rewritten = rewritten
            .map_err(|why| format!("this program cannot read what the running one may write: {why}"))?;

        match sample.change_to(&rewritten) {
            None if rewritten.encoded == sample.encoded => {}
            None => different.push(rewritten.into()),
            Some(Change::Renamed(path)) => {
                return Err(format!(
                    "{} seems to be renamed, so one program will miss its value",
                    named(&path)
                ));
            }
            Some(Change::Altered(path)) => {
                return Err(format!("{} would be written back with another type or value", named(&path)));
            }
            Some(Change::Moved(path)) => {
                return Err(format!("{} is a `Map` or a `Log` in only one of the programs", named(&path)));
            }
        }
    }
    Ok(different)
}
