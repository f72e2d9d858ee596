//! `entities migrate`.

use super::understood;
use crate::group::operate::migrations::{FailedKey, Migration};
use crate::service::migrations::{MIGRATE, MIGRATION};
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::progress::Progress;
use serde_json::json;
use std::io::Write;
use std::time::Duration;

const POLL: Duration = Duration::from_secs(1);
/// The command outlasts an election or a restart, but not an outage.
const FAILED_POLLS_MAX: usize = 30;

#[derive(clap::Args)]
pub(super) struct MigrateArguments {
    /// The name of the entity.
    entity: String,
    /// Only begin. The cluster goes on by itself, and 'entities status' shows how far it is.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    node: NodeArguments,
}

/// Such as `rooms, version 2: all keys are converted`.
pub(super) fn summary(migration: &Migration) -> String {
    let Migration {
        entity, version, groups, searched_groups, keys_found, keys_underway, elements_left, ..
    } = migration;
    let mut parts = Vec::new();
    if migration.asked_groups < *groups {
        parts.push("each key is converted at its next write, or by 'entities migrate'".to_owned());
    } else if searched_groups < groups {
        parts.push(format!(
            "{searched_groups} of {groups} groups are searched, old keys so far: {keys_found}"
        ));
    }
    if *keys_underway > 0 {
        parts.push(format!("keys under way: {keys_underway}, elements left: about {elements_left}"));
    }
    if migration.keys_failed > 0 {
        parts.push(format!(
            "keys that cannot be converted: {}; 'entities check' lists the causes",
            migration.keys_failed
        ));
    }

    let state = if parts.is_empty() { "all keys are converted".to_owned() } else { parts.join("; ") };
    format!("{entity}, version {version}: {state}")
}

async fn wait_for_end(node: &NodeArguments, query: &str) -> Result<Migration, CliError> {
    let client = node.client()?;
    let mut progress = Progress::new();
    let mut failed_polls = 0;

    loop {
        match client.get(&format!("{MIGRATION}{query}")).await.and_then(understood::<Migration>) {
            Ok(migration) if migration.asked_groups < migration.groups => {
                return Err(CliError::Failed(
                    "the version of the entity has changed; run the command again".to_owned(),
                ));
            }
            Ok(migration)
                if migration.searched_groups == migration.groups && migration.keys_underway == 0 =>
            {
                return Ok(migration);
            }
            Ok(migration) => {
                failed_polls = 0;
                progress.show(|| summary(&migration));
            }
            Err(CliError::Failed(_) | CliError::Refused { status: 500.., .. })
                if failed_polls < FAILED_POLLS_MAX =>
            {
                failed_polls += 1
            }
            Err(error) => {
                return Err(CliError::Failed(format!(
                    "the migration goes on, but its progress cannot be read: {error}"
                )));
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

pub(super) async fn migrate(arguments: MigrateArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let MigrateArguments { entity, no_wait, node } = arguments;
    let query = query_string(&[("entity", entity)]);
    node.client()?.post(&format!("{MIGRATE}{query}"), None).await?;
    if no_wait {
        return write_line(
            output,
            if node.json { "{}" } else { "begun; 'entities status' shows how far it is" },
        );
    }

    let migration = wait_for_end(&node, &query).await?;
    let lines = match migration.keys_failed {
        _ if node.json => vec![json_line(&json!(migration))],
        0 => vec![summary(&migration)],
        _ => {
            let line = |FailedKey { key, error }: &FailedKey| {
                printable(&format!("{} {key:?}: {error}", migration.entity)).into_owned()
            };
            migration.failures.iter().map(line).collect()
        }
    };

    // A closed output must not turn a failure into a success.
    let written = lines.iter().try_for_each(|line| write_line(output, line));
    if migration.keys_failed > 0 { Err(CliError::Failed(summary(&migration))) } else { written }
}
