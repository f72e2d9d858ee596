//! What a check has found. Its size does not depend on the number of keys.

use super::Kinds;
use crate::store::rows::Address;
use ringwork_server::command::client::{CliError, json_line, printable, write_line};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write;

/// Equal warnings are listed once. Names in them can come from data, so there is still a bound.
const WARNINGS_MAX: usize = 1000;

#[derive(Default, Serialize)]
pub(super) struct Checked {
    pub(super) keys: u64,
    pub(super) elements: u64,
    pub(super) jobs: u64,
    pub(super) runs: u64,
    pub(super) replies: u64,
}

#[derive(Serialize)]
struct Finding {
    entity: String,
    /// For a warning, the first key that has it. It is empty if the finding is about the whole entity.
    key: String,
    /// Such as `state`, or `timer "expiry"`.
    place: String,
    detail: String,
    /// How often it was found.
    count: u64,
    /// Whether `--accept` names it.
    accepted: bool,
}

#[derive(Serialize)]
struct Versions {
    entity: &'static str,
    version: u32,
    /// The keys whose state, or some of whose elements, may have an earlier version.
    outdated_keys: u64,
}

pub(super) struct Report {
    pub(super) checked: Checked,
    pub(super) has_compared_indexes: bool,
    pub(super) has_compared_programs: bool,
    /// By the stored names of the entities.
    versions: BTreeMap<&'static str, Versions>,
    errors: Vec<Finding>,
    error_count: u64,
    errors_max: usize,
    requires_converted: bool,
    /// By the entity and the detail, and by the place if the warning has no key or is accepted.
    warnings: BTreeMap<(String, String, String), Finding>,
    warning_count: u64,
    /// The values of `--accept`, each with the number of its warnings.
    acceptances: BTreeMap<String, u64>,
}

impl Report {
    pub(super) fn new(
        kinds: &Kinds,
        errors_max: usize,
        requires_converted: bool,
        accepted: Vec<String>,
    ) -> Self {
        let versions = kinds.values().map(|kind| {
            (kind.name, Versions { entity: kind.present_name, version: kind.version, outdated_keys: 0 })
        });
        Self {
            checked: Checked::default(),
            has_compared_indexes: false,
            has_compared_programs: false,
            versions: versions.collect(),
            errors: Vec::new(),
            error_count: 0,
            errors_max,
            requires_converted,
            warnings: BTreeMap::new(),
            warning_count: 0,
            acceptances: accepted.iter().map(|name| (name.trim().to_owned(), 0)).collect(),
        }
    }

    fn finding(&self, (entity, key): (&str, &str), place: &str, detail: String) -> Finding {
        let entity = self.versions.get(entity).map_or(entity, |known| known.entity);
        Finding {
            entity: entity.to_owned(),
            key: key.to_owned(),
            place: place.to_owned(),
            detail,
            count: 1,
            accepted: false,
        }
    }

    /// Something would fail after the deploy.
    pub(super) fn error(&mut self, address: &Address, place: &str, detail: String) {
        self.error_count += 1;
        if self.errors.len() < self.errors_max {
            self.errors.push(self.finding(address.parts(), place, detail));
        }
    }

    /// Something would happen that the author may not have meant, or could not be checked.
    pub(super) fn warn(&mut self, address: &Address, place: &str, detail: String) {
        self.add_warning(address.parts(), place, detail);
    }

    pub(super) fn warn_of_entity(&mut self, entity: &str, place: &str, detail: String) {
        self.add_warning((entity, ""), place, detail);
    }

    fn add_warning(&mut self, (entity, key): (&str, &str), place: &str, detail: String) {
        self.warning_count += 1;
        let mut finding = self.finding((entity, key), place, detail);
        let acceptance = self.acceptances.get_mut(&format!("{}, {place}", finding.entity));
        finding.accepted = acceptance.map(|count| *count += 1).is_some();

        let own_place = if key.is_empty() || finding.accepted { place } else { "" };
        let name = (entity.to_owned(), finding.detail.clone(), own_place.to_owned());
        if let Some(known) = self.warnings.get_mut(&name) {
            known.count += 1;
        } else if self.warnings.len() < WARNINGS_MAX {
            self.warnings.insert(name, finding);
        }
    }

    fn unused_acceptances(&self) -> impl Iterator<Item = &String> {
        self.acceptances.iter().filter(|(_, count)| **count == 0).map(|(name, _)| name)
    }

    pub(super) fn warn_of_ignored(&mut self, address: &Address, place: &str, fields: Vec<String>) {
        for field in fields {
            let advice = "if it was renamed, its value is lost without an alias or a conversion";
            self.warn(address, place, format!("this program ignores the stored field {field:?}; {advice}"));
        }
    }

    pub(super) fn count_outdated(&mut self, address: &Address) {
        if let Some(versions) = self.versions.get_mut(address.entity()) {
            versions.outdated_keys += 1;
        }
        if self.requires_converted {
            self.error(
                address,
                "state or element",
                "it is not converted yet; run 'entities migrate'".to_owned(),
            );
        }
    }

    /// Prints the report, and fails unless the deploy is safe.
    pub(super) fn conclude(
        &self,
        is_strict: bool,
        is_json: bool,
        output: &mut dyn Write,
    ) -> Result<(), CliError> {
        let open_count = self.warning_count - self.acceptances.values().sum::<u64>();
        let is_safe = self.error_count == 0 && !(is_strict && open_count > 0);
        let written =
            if is_json { self.write_json(is_safe, output) } else { self.write_lines(is_safe, output) };

        // A closed output must not turn a failure into a success.
        if is_safe {
            return written;
        }
        Err(CliError::Failed(format!(
            "not safe to deploy (errors: {}, warnings: {open_count})",
            self.error_count
        )))
    }

    fn write_json(&self, is_safe: bool, output: &mut dyn Write) -> Result<(), CliError> {
        let report = serde_json::json!({
            "safe": is_safe,
            "checked": self.checked,
            "indexes_compared": self.has_compared_indexes,
            "programs_compared": self.has_compared_programs,
            "entities": Vec::from_iter(self.versions.values()),
            "error_count": self.error_count,
            "errors": self.errors,
            "warning_count": self.warning_count,
            "unused_acceptances": Vec::from_iter(self.unused_acceptances()),
            "warnings": Vec::from_iter(self.warnings.values()),
        });
        write_line(output, &json_line(&report))
    }

    fn write_lines(&self, is_safe: bool, output: &mut dyn Write) -> Result<(), CliError> {
        let errors = self.errors.iter().map(|finding| ("error", finding));
        let warnings =
            self.warnings.values().map(|it| (if it.accepted { "accepted" } else { "warning" }, it));
        for (severity, Finding { entity, key, place, detail, count, .. }) in errors.chain(warnings) {
            let others = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            let key = if key.is_empty() { String::new() } else { format!(" {key:?}") };
            write_line(
                output,
                &printable(&format!("{severity:<8} {entity}{key}, {place}{others}: {detail}")),
            )?;
        }

        let unlisted = self.error_count - self.errors.len() as u64;
        if unlisted > 0 {
            write_line(output, &format!("{unlisted} more errors are not listed; see --limit"))?;
        }
        for Versions { entity, version, outdated_keys } in self.versions.values().filter(|it| it.version > 1)
        {
            write_line(
                output,
                &format!("{entity}, version {version}: keys that are not converted yet: {outdated_keys}"),
            )?;
        }

        for (is_compared, what) in
            [(self.has_compared_indexes, "indexes"), (self.has_compared_programs, "programs")]
        {
            if !is_compared {
                let why = "that needs a running cluster with ringwork 0.4.0 or later";
                write_line(output, &format!("the {what} were not compared: {why}"))?;
            }
        }
        for unused in self.unused_acceptances() {
            write_line(output, &printable(&format!("no warning matches --accept {unused:?}")))?;
        }

        let Checked { keys, elements, jobs, runs, replies } = self.checked;
        write_line(
            output,
            &format!(
                "checked: keys {keys}, elements {elements}, jobs {jobs}, runs {runs}, kept replies {replies}"
            ),
        )?;
        match self.warning_count {
            _ if !is_safe => Ok(()),
            0 => write_line(output, "safe to deploy"),
            _ => write_line(output, "safe to deploy, if what the warnings say is intended"),
        }
    }
}
