//! What `modules check` has found. Its size does not depend on the number of items.

use crate::files::Missing;
use ringwork_core::internal::inspection::Flaw;
use ringwork_server::command::client::{CliError, json_line, printable, write_line};
use serde::Serialize;
use serde_json::json;
use std::io::Write;

/// Equal warnings are listed once. Names in them can come from data, so there is still a bound.
const WARNINGS_MAX: usize = 100;

#[derive(Serialize)]
struct Finding {
    module: String,
    /// For a warning, the first key that has it.
    key: String,
    detail: String,
    count: u64,
}

#[derive(Default, Serialize)]
pub(super) struct Report {
    safe: bool,
    pub(super) checked: u64,
    error_count: u64,
    errors: Vec<Finding>,
    warning_count: u64,
    warnings: Vec<Finding>,
    #[serde(skip)]
    errors_max: usize,
}

impl Report {
    pub(super) fn new(errors_max: usize) -> Self {
        Self { errors_max, ..Self::default() }
    }

    pub(super) fn add(&mut self, module: &str, key: &str, flaw: Flaw) {
        let finding = |detail| Finding { module: module.to_owned(), key: key.to_owned(), detail, count: 1 };
        match flaw {
            Flaw::Unreadable(detail) => {
                self.error_count += 1;
                if self.errors.len() < self.errors_max {
                    self.errors.push(finding(detail));
                }
            }
            Flaw::Doubtful(detail) => {
                self.warning_count += 1;
                let is_same = |known: &&mut Finding| known.module == module && known.detail == detail;
                if let Some(known) = self.warnings.iter_mut().find(is_same) {
                    known.count += 1;
                } else if self.warnings.len() < WARNINGS_MAX {
                    self.warnings.push(finding(detail));
                }
            }
        }
    }

    /// A replica that was not read may still have a value that the others have replaced.
    pub(super) fn add_missing(&mut self, module: &str, missing: &Missing) {
        if let Some(reason) = missing.reasons.first() {
            let why = format!("some replicas were not checked ({reason}); check again when all nodes are up");
            self.add(module, "", Flaw::Doubtful(why));
        }
    }

    /// Prints the report, and fails unless the deploy is safe.
    pub(super) fn conclude(
        mut self,
        is_strict: bool,
        is_json: bool,
        output: &mut dyn Write,
    ) -> Result<(), CliError> {
        self.safe = self.error_count == 0 && !(is_strict && self.warning_count > 0);
        let written =
            if is_json { write_line(output, &json_line(&json!(self))) } else { self.write_lines(output) };

        // A closed output must not turn a failure into a success.
        if self.safe {
            return written;
        }
        let Self { error_count, warning_count, .. } = self;
        Err(CliError::Failed(format!(
            "not safe to deploy (errors: {error_count}, warnings: {warning_count})"
        )))
    }

    fn write_lines(&self, output: &mut dyn Write) -> Result<(), CliError> {
        let errors = self.errors.iter().map(|finding| ("error", finding));
        let warnings = self.warnings.iter().map(|finding| ("warning", finding));
        for (severity, Finding { module, key, detail, count }) in errors.chain(warnings) {
            let key = if key.is_empty() { String::new() } else { format!(" {key:?}") };
            let others = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            write_line(output, &printable(&format!("{severity:<8} {module}{key}{others}: {detail}")))?;
        }

        let unlisted = self.error_count - self.errors.len() as u64;
        if unlisted > 0 {
            write_line(output, &format!("{unlisted} more errors are not listed; see --limit"))?;
        }
        let unlisted = self.warning_count - self.warnings.iter().map(|warning| warning.count).sum::<u64>();
        if unlisted > 0 {
            write_line(output, &format!("{unlisted} more warnings are not listed"))?;
        }
        write_line(output, &format!("checked: items {}", self.checked))?;
        match self.warning_count {
            _ if !self.safe => Ok(()),
            0 => write_line(output, "safe to deploy"),
            _ => write_line(output, "safe to deploy, if what the warnings say is intended"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_beyond_the_bounds_are_counted() {
        let mut report = Report::new(2);
        for number in 0..WARNINGS_MAX + 5 {
            report.add("log", "ann", Flaw::Doubtful(format!("field {number}")));
            report.add("log", "ann", Flaw::Unreadable(format!("entry {number}")));
        }

        let mut output = Vec::new();
        assert!(report.conclude(false, false, &mut output).is_err());
        let text = String::from_utf8(output).unwrap();
        assert!(
            text.contains("\n103 more errors are not listed; see --limit\n5 more warnings are not listed\n")
        );
        assert_eq!(text.lines().count(), WARNINGS_MAX + 2 + 3);
    }
}
