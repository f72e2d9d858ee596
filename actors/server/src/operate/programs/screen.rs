//! Shows which members run which version of a user's program, for `status`, `cluster status` and `doctor`.

use crate::command::client::{CliError, NodeClient, explanation, understood, write_line};
use crate::command::table::named;
use crate::operate::overview::{Overview, Report};
use crate::operate::programs::{PROGRAMS, RunningProgram};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;

/// Adds the field `programs` to a status. Earlier releases lack the route, and the status is of use without it.
pub async fn add_to(status: &mut Value, client: &NodeClient) {
    if let Value::Object(fields) = status
        && let Ok(answer) = client.get(PROGRAMS).await
        && answer["programs"].as_array().is_some_and(|programs| !programs.is_empty())
    {
        fields.insert("programs".to_owned(), answer["programs"].clone());
    }
}

/// Writes a line for each of the programs that [`add_to`] has added.
pub fn write(status: &Value, output: &mut dyn Write) -> Result<(), CliError> {
    for running in Vec::<RunningProgram>::deserialize(&status["programs"]).unwrap_or_default() {
        write_line(output, &format!("program    {}", explanation(&described(&running))))?;
    }
    Ok(())
}

/// Asks a node for the reports of all members.
pub async fn overview(client: &NodeClient) -> Result<Overview, CliError> {
    understood(&client.get("/admin/overview").await?, client.url())
}

/// Says who runs what, if the members of a user's program differ.
pub fn unfinished_deploy(reports: &BTreeMap<String, Report>) -> Option<String> {
    let programs = RunningProgram::all_in(reports);
    if programs.len() < 2 || programs.iter().all(|running| running.program.is_none()) {
        return None;
    }

    let versions = Vec::from_iter(programs.iter().map(described)).join("; ");
    Some(format!("the members run different versions: {versions}"))
}

fn described(running: &RunningProgram) -> String {
    let nodes = named(&running.nodes);
    match &running.program {
        Some(program) => format!("{} {} on {nodes}", program.name, program.versions(&running.ringwork)),
        None => format!("an unnamed program (ringwork {}) on {nodes}", running.ringwork),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_deploy_is_unfinished_while_members_differ() {
        let bank =
            |version: &str| json!({ "version": "0.3.0", "program": { "name": "bank", "version": version } });
        let found = |reports: Value| {
            let reports: BTreeMap<String, Report> = serde_json::from_value(reports).unwrap();
            unfinished_deploy(&reports)
        };

        assert_eq!(found(json!({ "n1": bank("1"), "n2": bank("1") })), None);
        assert_eq!(found(json!({ "n1": { "version": "0.2.0" }, "n2": { "version": "0.3.0" } })), None);

        let mixed =
            json!({ "n1": bank("1"), "n2": bank("2"), "n3": bank("1"), "n4": { "version": "0.2.0" } });
        assert_eq!(
            found(mixed).unwrap(),
            "the members run different versions: an unnamed program (ringwork 0.2.0) on n4; \
             bank 1 (ringwork 0.3.0) on n1, n3; bank 2 (ringwork 0.3.0) on n2"
        );
    }
}
