//! What an undelete or a rollback tells the operator.

use super::files::Manifest;
use ringwork_core::module::recovery::{Count, Finding, Found};
use ringwork_server::command::client::{CliError, printable};
use ringwork_server::operate::backup::routes::{Entry, EntryName};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Each finding with its name in JSON and its text.
const SHOWN: [(Finding, &str, &str); 6] = [
    (Finding::Added, "added", "added"),
    (Finding::Changed, "changed", "changed"),
    (Finding::Removed, "removed", "removed"),
    (Finding::Kept, "kept", "kept with a later write"),
    (Finding::EndedJob, "ended_jobs", "of the backup's timers, messages and effects ended since"),
    (Finding::Unsupported, "unsupported", "not recoverable"),
];

pub(super) struct Report {
    number: u32,
    begun: String,
    /// The time of the entities, if they are from an archive.
    pub(super) at: Option<String>,
    /// The same for the modules that merge.
    pub(super) changes_until: Option<String>,
    is_dry: bool,
    definitions: Vec<EntryName>,
    modules: BTreeMap<String, Found>,
}

impl Report {
    pub(super) fn new(backup: &Manifest, definitions: &[Entry], is_dry: bool) -> Self {
        let definitions = definitions.iter().map(Entry::name).collect();
        Self {
            number: backup.number,
            begun: backup.begun.clone(),
            at: None,
            changes_until: None,
            is_dry,
            definitions,
            modules: BTreeMap::new(),
        }
    }

    pub(super) fn of_module(&mut self, module: &str) -> &mut Found {
        self.modules.entry(module.to_owned()).or_default()
    }

    /// Whether there was nothing to compare.
    pub(super) fn is_empty(&self) -> bool {
        self.definitions.is_empty() && self.modules.values().all(|found| found.counts.is_empty())
    }

    fn total(&self, finding: Finding) -> u64 {
        self.modules.values().filter_map(|found| found.counts.get(&finding)).map(|count| count.items).sum()
    }

    pub(super) fn outcome(&self) -> Result<(), CliError> {
        match self.total(Finding::Unsupported) {
            0 => Ok(()),
            count => Err(CliError::Failed(format!(
                "{count} of the items cannot be recovered: their module has to implement Item::rolled_back, or its \
                 merge has absorbed them"
            ))),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut all = json!({
            "number": self.number, "dry_run": self.is_dry, "definitions": self.definitions, "modules": {},
        });
        self.at.iter().for_each(|at| all["at"] = json!(at));
        self.changes_until.iter().for_each(|until| all["changes_until"] = json!(until));
        for (finding, name, _) in SHOWN {
            all[name] = self.total(finding).into();
            for (module, found) in &self.modules {
                all["modules"][module][name] = json!(found.counts.get(&finding).unwrap_or(&Count::default()));
            }
        }
        all
    }

    pub(super) fn to_text(&self) -> String {
        let [added, changed, removed] =
            [Finding::Added, Finding::Changed, Finding::Removed].map(|of| self.total(of));
        let changes = self.changes_until.iter().map(|until| format!(", with the changes until {until}"));
        let later =
            String::from_iter(changes.chain(self.at.iter().map(|at| format!(", with the entities of {at}"))));
        let mut lines = vec![format!(
            "{}backup {} of {}{later}: {added} added, {changed} changed, {removed} removed",
            if self.is_dry { "dry run with " } else { "" },
            self.number,
            self.begun
        )];

        lines.extend(
            self.definitions.iter().map(|name| format!("  {}: {:?} added", name.namespace, name.key)),
        );
        for (module, found) in &self.modules {
            for (finding, _, text) in SHOWN {
                let Some(Count { items, examples, .. }) = found.counts.get(&finding) else { continue };
                let more = if *items > examples.len() as u64 { ", …" } else { "" };
                lines.push(format!("  {module}: {items} {text}: {}{more}", printable(&examples.join(", "))));
            }
        }
        lines.push("No timer, message between actors or effect is started again or cancelled.".to_owned());
        lines.join("\n")
    }
}
