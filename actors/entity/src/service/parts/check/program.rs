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

/// The values of one request. With base64, they stay within the default limit of nginx.
const TRIAL_BYTES: usize = 512 * 1024;
/// A finding about an effect has this in place of an entity.
const EFFECTS: &str = "effects";

struct Comparer<'a> {
    client: &'a NodeClient,
    empty: Rc<View>,
    report: &'a mut Report,
}

pub(super) async fn compare(client: &NodeClient, kinds: &Kinds, report: &mut Report) -> Result<(), CliError> {
    let answer = match client.get(PROGRAM).await {
        Err(CliError::Refused { code: Some(code), .. }) if code == "no-such-route" => return Ok(()),
        answer => answer?,
    };
    let running: RunningProgram = serde_json::from_value(answer).map_err(failed)?;
    report.has_compared_programs = true;

    let mut comparer = Comparer { client, empty: Rc::new(View::in_memory().map_err(failed)?), report };
    for entity in &running.entities {
        comparer.compare_entity(entity, kinds.get(entity.name.as_str())).await?;
    }
    for effect in &running.effects {
        if let Some(why) = comparer.compare_type(effect, None).await? {
            comparer.report.warn_of_entity(EFFECTS, &effect.place.to_string(), why);
        }
    }
    Ok(())
}

impl Comparer<'_> {
    async fn compare_entity(&mut self, entity: &RunningEntity, kind: Option<&Kind>) -> Result<(), CliError> {
        let Some(kind) = kind else {
            let why = "only the running program has this entity, so its calls will fail during the deploy";
            self.report.warn_of_entity(&entity.name, "entity", why.to_owned());
            return Ok(());
        };

        let offers = (kind.offers)();
        for route in entity.routes.iter().filter(|route| !offers.contains(route)) {
            let why = "this program lacks the route or changes who may use it, so its clients can fail";
            self.report.warn_of_entity(kind.name, route, why.to_owned());
        }

        for running in &entity.types {
            let problem = match describe_other_definition(&running.place, entity, kind) {
                None => self.compare_type(running, Some(kind)).await?,
                other => other,
            };
            if let Some(why) = problem {
                self.report.warn_of_entity(kind.name, &running.place.to_string(), why);
            }
        }
        Ok(())
    }

    /// Returns what would go wrong during a rollout or a rollback.
    async fn compare_type(
        &mut self,
        running: &RunningType,
        kind: Option<&Kind>,
    ) -> Result<Option<String>, CliError> {
        let RunningType { place, samples, is_complete } = running;
        let Some(own) = place.type_in(kind) else { return Ok(describe_removal(place)) };
        if !is_complete {
            self.report
                .uncompared
                .push(format!("{}, {place}", kind.map_or(EFFECTS, |kind| kind.present_name)));
        }

        let samples: Vec<_> =
            samples.iter().map(MadeUpValue::decode).collect::<Result<_, _>>().map_err(failed)?;
        let problem = match rewrite_all(own, place, &samples, &self.empty) {
            Err(why) => Some(why),
            Ok(rewritten) => self.try_at_node(kind, place, rewritten).await?,
        };

        let advice = match place {
            TypePlace::State => "raise the entity's version",
            TypePlace::Arguments(_) | TypePlace::Reply(_) => "add a new method instead",
            TypePlace::Workflow(_) => "add a new workflow instead",
            TypePlace::Effect(_) => "add a new effect instead",
        };
        Ok(problem.map(|why| format!("{why}; {advice}")))
    }

    async fn try_at_node(
        &self,
        kind: Option<&Kind>,
        place: &TypePlace,
        mut samples: Vec<Sample>,
    ) -> Result<Option<String>, CliError> {
        let largest_bytes = samples.iter().map(Sample::bytes).max().unwrap_or_default();
        let batch_count = (TRIAL_BYTES / largest_bytes.max(1)).max(1);

        while !samples.is_empty() {
            let values = samples.drain(..batch_count.min(samples.len())).map(MadeUpValue::from).collect();
            let order =
                TrialOrder { entity: kind.map(|kind| kind.name.to_owned()), place: place.clone(), values };
            let answer = self.client.post(TRIAL, Some(&serde_json::json!(order))).await?;

            if let TrialResult { failure: Some(why) } = serde_json::from_value(answer).map_err(failed)? {
                return Ok(Some(format!("the running program cannot read what this one writes: {why}")));
            }
        }
        Ok(None)
    }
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
        TypePlace::Effect(name) => {
            Some(format!("this program lacks the effect {name}, so those that old nodes start will not run"))
        }
        TypePlace::State | TypePlace::Reply(_) => None,
    }
}

fn describe_other_definition(place: &TypePlace, entity: &RunningEntity, kind: &Kind) -> Option<String> {
    let (running, own, what) = match place {
        TypePlace::State => (entity.version, kind.version, "keys"),
        TypePlace::Workflow(name) => {
            let own = kind.workflows.iter().find(|workflow| workflow.name == name)?;
            (*entity.workflow_versions.get(name)?, own.version, "runs")
        }
        TypePlace::Arguments(name) => {
            let writes = kind.methods.iter().find(|method| method.name == name)?.writes;
            let why =
                format!("{name} takes `&mut self` in only one of the programs; add a new method instead");
            return (writes != entity.writing_methods.contains(name)).then_some(why);
        }
        TypePlace::Reply(_) | TypePlace::Effect(_) => return None,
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

/// Returns `None` if the change does no harm in this place.
fn describe_change(change: Change, path: &str, place: &TypePlace) -> Option<String> {
    let why = match (change, place) {
        (Change::Renamed, _) => "seems to be renamed, so one program will miss its value",
        (Change::Altered, _) => "would be written back with another type or value",
        (Change::Moved, _) => "is a `Map` or a `Log` in only one of the programs",
        (Change::Removed, TypePlace::Arguments(_)) => {
            "is removed, so calls and repeats that still have it can be refused"
        }
        (Change::AddedInList, TypePlace::State) => {
            "is new in the elements of a list, so an old node that changes or replaces an element can lose its \
             value, or give it to another element"
        }
        (Change::Removed | Change::AddedInList, _) => return None,
    };
    Some(if path.is_empty() { format!("it {why}") } else { format!("the field {path:?} {why}") })
}

/// Returns the values that this program writes in another way, or what would go wrong.
fn rewrite_all(
    own: Sampled,
    place: &TypePlace,
    samples: &[Sample],
    empty: &Rc<View>,
) -> Result<Vec<Sample>, String> {
    let mut different = Vec::new();
    for sample in samples {
        let rewritten = own
            .rewrite(sample, empty)
            .map_err(|why| format!("this program cannot read what the running one may write: {why}"))?;
        if rewritten == *sample {
            continue;
        }

        let changes = sample.changes_to(&rewritten);
        if let Some(why) = changes.iter().find_map(|(change, path)| describe_change(*change, path, place)) {
            return Err(why);
        }
        different.push(rewritten);
    }
    Ok(different)
}
