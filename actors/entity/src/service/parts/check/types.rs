//! Compares one type with that of the running program, by the values that the node has made up.

use super::failed;
use crate::call::api::method::Kind;
use crate::call::api::samples::comparison::{Change, Movable};
use crate::call::api::samples::{Sample, Sampled};
use crate::service::program::{MadeUpValue, TRIAL, TrialOrder, TrialResult, TypePlace};
use crate::store::view::View;
use ringwork_server::command::client::{CliError, NodeClient};
use std::rc::Rc;

/// The values of one request. With base64, they stay within the default limit of nginx.
const TRIAL_BYTES: usize = 512 * 1024;

pub(super) struct Types<'a> {
    pub(super) client: &'a NodeClient,
    pub(super) empty: &'a Rc<View>,
    /// `None` for the effects.
    pub(super) kind: Option<&'a Kind>,
    pub(super) movable: Movable,
}

impl Types<'_> {
    /// Returns what would go wrong during a rollout or a rollback.
    pub(super) async fn compare(
        &self,
        place: &TypePlace,
        samples: &[Sample],
    ) -> Result<Option<String>, CliError> {
        let Some(own) = place.type_in(self.kind) else { return Ok(describe_removal(place)) };
        let problem = match self.rewrite_all(own, place, samples) {
            Err(why) => Some(why),
            Ok(rewritten) => self.try_at_node(place, rewritten).await?,
        };

        let advice = match place {
            TypePlace::State => "a higher version of the entity",
            TypePlace::Arguments(_) | TypePlace::Reply(_) => "a new method",
            TypePlace::Workflow(_) => "a new workflow",
            TypePlace::Effect(_) => "a new effect",
        };
        Ok(problem.map(|why| format!("{why}; to be safe, such a change needs {advice}")))
    }

    /// Returns the values that this program writes in another way, or what would go wrong.
    fn rewrite_all(
        &self,
        own: Sampled,
        place: &TypePlace,
        samples: &[Sample],
    ) -> Result<Vec<Sample>, String> {
        let mut different = Vec::new();
        for sample in samples {
            let rewritten = own
                .rewrite(sample, self.empty)
                .map_err(|why| format!("this program cannot read what the running one may write: {why}"))?;
            if rewritten.encoded == sample.encoded && rewritten.stored == sample.stored {
                continue;
            }

            let changes = sample.changes_to(&rewritten, &self.movable);
            if let Some(why) =
                changes.iter().find_map(|(change, path)| describe(*change, path, place, sample))
            {
                return Err(why);
            }
            different.push(rewritten);
        }
        Ok(different)
    }

    async fn try_at_node(
        &self,
        place: &TypePlace,
        mut samples: Vec<Sample>,
    ) -> Result<Option<String>, CliError> {
        let largest_bytes = samples.iter().map(Sample::bytes).max().unwrap_or_default();
        let batch_count = (TRIAL_BYTES / largest_bytes.max(1)).max(1);

        while !samples.is_empty() {
            let values = samples.drain(..batch_count.min(samples.len())).map(MadeUpValue::from).collect();
            let order = TrialOrder {
                entity: self.kind.map(|kind| kind.name.to_owned()),
                place: place.clone(),
                values,
            };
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

/// Returns `None` if the change does no harm in this place.
fn describe(change: Change, path: &str, place: &TypePlace, sample: &Sample) -> Option<String> {
    let why = match (change, place) {
        (Change::Renamed, _) => "seems to be renamed, so one program will miss its value",
        (Change::Altered, _) if sample.shortened.is_some() => {
            "has another default, so the repeat of a call can be taken for another call, or the reverse"
        }
        (Change::Altered, _) => "would be written back with another type or value",
        (Change::Moved, _) => "is a `Map` or a `Log` in only one of the programs",
        (Change::Removed, TypePlace::Arguments(_)) => {
            "is removed, so calls and repeats that still have it can be refused"
        }
        (Change::AddedWithoutPlace, TypePlace::State) => {
            "is new in a struct that the running program can move or replace, so an old node can lose its value, or \
             leave it with another struct"
        }
        (Change::Removed | Change::AddedWithoutPlace, _) => return None,
    };
    Some(if path.is_empty() { format!("it {why}") } else { format!("the field {path:?} {why}") })
}
