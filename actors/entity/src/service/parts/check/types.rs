//! Compares one type with that of the running program. Each side makes up values, and the other one reads them.

use super::failed;
use crate::call::api::method::Kind;
use crate::call::api::samples::comparison::Change;
use crate::call::api::samples::outline::{Outline, outer_path};
use crate::call::api::samples::{Sample, Sampled};
use crate::service::program::{MadeUpValue, TRIAL, TrialOrder, TrialResult, TypePlace};
use crate::store::view::View;
use ringwork_server::command::client::{CliError, NodeClient};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The values of one request. With base64, they stay within the default limit of nginx.
const TRIAL_BYTES: usize = 512 * 1024;
/// The errors of reading that are listed for one type. An enum that loses many variants has one for each.
const FAILURES_MAX: usize = 8;

/// The path of a field, or an empty one for the whole type, and what would go wrong.
pub(super) type Problem = (String, String);

pub(super) struct Types<'a> {
    pub(super) client: &'a NodeClient,
    pub(super) empty: &'a Rc<View>,
    /// `None` for the effects.
    pub(super) kind: Option<&'a Kind>,
    /// The samples of the arguments of the running program's writes.
    pub(super) arguments: Vec<&'a [Sample]>,
}

/// What differs between the two types.
struct Differences {
    running: Outline,
    own: Outline,
    failures: BTreeSet<String>,
    /// The first reason for each field.
    changed: BTreeMap<String, &'static str>,
    removed: BTreeSet<String>,
    /// Each says whether its struct can move.
    added: BTreeMap<String, bool>,
}

impl Types<'_> {
    /// Returns what would go wrong during a rollout or a rollback.
    pub(super) async fn compare(
        &self,
        place: &TypePlace,
        samples: &[Sample],
    ) -> Result<Vec<Problem>, CliError> {
        let Some(own) = place.type_in(self.kind) else {
            return Ok(Vec::from_iter(describe_removal(place).map(|why| (String::new(), why))));
        };
        let own_samples = place.samples(own, self.empty).values;
        if own_samples == samples {
            return Ok(Vec::new());
        }

        let mut found = Differences::of(samples, &own_samples);
        if *place == TypePlace::State {
            self.arguments.iter().for_each(|arguments| found.running.add_arguments(arguments));
        }

        let (originals, rewritten): (Vec<_>, Vec<_>) =
            samples.iter().filter_map(|it| Some((it, found.rewrite(own, it, self.empty)?))).unzip();
        for (original, returned) in originals.into_iter().zip(self.try_at_node(place, rewritten).await?) {
            found.note_returned(original, returned);
        }

        // Only its own values show the fields that this program leaves out when they are empty.
        let known = BTreeSet::from_iter(samples);
        let new = Vec::from_iter(
            own_samples.into_iter().filter(|it| it.shortened.is_none() && !known.contains(it)),
        );
        for (sample, returned) in new.iter().zip(self.try_at_node(place, new.clone()).await?) {
            // A value that the node cannot read has a new variant.
            returned.iter().for_each(|returned| found.note_unknown(sample, returned));
        }
        Ok(found.problems(place))
    }

    /// Returns what the node makes of each sample.
    async fn try_at_node(
        &self,
        place: &TypePlace,
        mut samples: Vec<Sample>,
    ) -> Result<Vec<Result<Sample, String>>, CliError> {
        let largest_bytes = samples.iter().map(Sample::bytes).max().unwrap_or_default();
        let batch_count = (TRIAL_BYTES / largest_bytes.max(1)).max(1);

        let mut results = Vec::new();
        while !samples.is_empty() {
            let values = samples.drain(..batch_count.min(samples.len())).map(MadeUpValue::from).collect();
            let order = TrialOrder {
                entity: self.kind.map(|kind| kind.name.to_owned()),
                place: place.clone(),
                values,
            };
            let answer = self.client.post(TRIAL, Some(&serde_json::json!(order))).await?;

            for result in serde_json::from_value::<TrialResult>(answer).map_err(failed)?.values {
                results.push(match result {
                    Ok(value) => Ok(value.decode().map_err(failed)?),
                    Err(why) => Err(why),
                });
            }
        }
        Ok(results)
    }
}

impl Differences {
    fn of(running: &[Sample], own: &[Sample]) -> Self {
        Self {
            running: Outline::of(running),
            own: Outline::of(own),
            failures: BTreeSet::new(),
            changed: BTreeMap::new(),
            removed: BTreeSet::new(),
            added: BTreeMap::new(),
        }
    }

    fn fail(&mut self, why: String) {
        if self.failures.len() < FAILURES_MAX {
            self.failures.insert(why);
        }
    }

    /// Returns a sample of the running program as this one writes it, if that is another way.
    fn rewrite(&mut self, own: Sampled, sample: &Sample, empty: &Rc<View>) -> Option<Sample> {
        let unreadable =
            |why| self.fail(format!("this program cannot read what the running one may write: {why}"));
        let rewritten = own.rewrite(sample, empty).map_err(unreadable).ok()?;
        if rewritten.encoded == sample.encoded && rewritten.stored == sample.stored {
            return None;
        }

        for (change, path) in sample.changes_to(&rewritten, &self.running) {
            let why = match change {
                Change::Added { can_move } => {
                    *self.added.entry(path).or_default() |= can_move;
                    continue;
                }
                Change::Removed { .. } => {
                    self.removed.extend(Some(path).filter(|path| !self.own.has(path)));
                    continue;
                }
                Change::Altered if sample.shortened.is_some() => {
                    "it has another default, so the repeat of a call can be taken for another call, or the reverse"
                }
                Change::Altered => "it would be written back with another type or value",
                Change::Widened => {
                    "it has more bits, so the running program cannot read most results of arithmetic"
                }
                Change::Moved => "it is a `Map` or a `Log` in only one of the programs",
            };
            self.changed.entry(path).or_insert(why);
        }
        Some(rewritten)
    }

    /// Takes a sample of the running program, and what that has made of it after this program.
    fn note_returned(&mut self, original: &Sample, returned: Result<Sample, String>) {
        let returned = match returned {
            Ok(returned) => returned,
            Err(why) => {
                return self.fail(format!("the running program cannot read what this one writes: {why}"));
            }
        };

        for (_, path) in original.changes_to(&returned, &self.running) {
            if self.own.has(&path) && self.running.has(&path) {
                let why = "one program leaves out a value that the other one does not have as its default";
                self.changed.entry(path).or_insert(why);
            }
        }
    }

    /// Takes a sample of this program, and what the running one has made of it.
    fn note_unknown(&mut self, sample: &Sample, returned: &Sample) {
        for (change, path) in sample.changes_to(returned, &self.running) {
            if let (Change::Removed { can_move }, false) = (change, self.running.has(&path)) {
                *self.added.entry(path).or_default() |= can_move;
            }
        }
    }

    fn problems(self, place: &TypePlace) -> Vec<Problem> {
        let Self { running, own, failures, mut changed, removed, added } = self;
        let mut note = |path: &str, why| _ = changed.entry(path.to_owned()).or_insert(why);

        for path in running.narrowed_in(&own) {
            note(path, "it has fewer bits, so this program cannot read the large numbers of the running one");
        }
        for path in &removed {
            if added.keys().any(|other| outer_path(other) == outer_path(path) && !running.has(other)) {
                note(path, "it seems to be renamed, so one program will miss its value");
            } else if let TypePlace::Arguments(_) = place {
                note(path, "it is removed, so calls and repeats that still have it can be refused");
            }
        }
        for (path, _) in added.iter().filter(|(_, can_move)| **can_move && *place == TypePlace::State) {
            let why = "it is new in a struct that the running program can move or replace, so an old node can lose \
                       its value, or leave it with another struct";
            note(path, why);
        }

        let advice = match place {
            TypePlace::State => "a higher version of the entity",
            TypePlace::Arguments(_) | TypePlace::Reply(_) => "a new method",
            TypePlace::Workflow(_) => "a new workflow",
            TypePlace::Effect(_) => "a new effect",
        };
        let of_type = failures.into_iter().map(|why| (String::new(), why));
        let all = of_type.chain(changed.into_iter().map(|(path, why)| (path, why.to_owned())));
        all.map(|(path, why)| (path, format!("{why}; to be safe, such a change needs {advice}"))).collect()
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
