//! The command `entities`.

mod call;
mod history;
mod migrations;
mod repair;
mod retire;
mod runs;

use crate::call::api::inspect::ElementPage;
use crate::group::operate::keys::{EntityKeys, KEYS_MAX, KeyTimer, LargeKey};
use crate::group::operate::status::RecoveredGroup;
use crate::service::admin::{self, EntityStatus};
use crate::service::parts::check;
use repair::{ElementArguments, RepairArguments, given_json, repair, repair_element};
use ringwork_backup::times::time;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table};
use serde_json::json;
use std::io::Write;

const RECOVER_HELP: &str = "\
A group is lost if a majority of its replicas cannot come back: their disks were emptied, or their
nodes were removed by force. It restarts from its most recent replica. Calls that this replica lacks
are lost, although they were acknowledged. Nodes that were removed must stay off.";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Shows the leader, the voters and the state of each Raft group, and the indexes
    Status(NodeArguments),
    /// Checks that this program can read what a cluster or a backup has stored. It changes nothing
    #[command(after_help = check::HELP)]
    Check(check::Arguments),
    /// Converts all keys of an entity to its present version, and waits for that
    Migrate(migrations::MigrateArguments),
    /// Lists the keys of an entity
    Keys(KeysArguments),
    /// Shows the state, the timers, the collections and the runs of a key
    Show(ShowArguments),
    /// Shows the last calls of a key, and its runs that have ended
    History(history::HistoryArguments),
    /// Calls a method through its route, and prints the reply
    Call(call::CallArguments),
    /// Lists the runs of workflows and what they wait for, or those that have ended
    Runs(runs::ListArguments),
    /// Retries a failing or stuck workflow run
    Retry(runs::RunArguments),
    /// Cancels a workflow run: its waits are interrupted, and it can run its compensation
    Cancel {
        #[command(flatten)]
        run: runs::RunArguments,
        /// Terminate the run at once, without compensation.
        #[arg(long)]
        force: bool,
    },
    /// Lists the keys with the largest collections
    Largest(NodeArguments),
    /// Rebuilds the indexes of an entity. Their queries are refused meanwhile
    Reindex {
        /// The name of the entity.
        entity: String,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Replaces the state of a key, also one that the program cannot read
    Set {
        #[command(flatten)]
        repair: RepairArguments,
        /// The new state as JSON, or @FILE, or @- for standard input.
        state: String,
    },
    /// Deletes the state, the runs and the timers of a key, also of an entity that the program does not have
    Delete(RepairArguments),
    /// Cancels many timers or waiting messages, or deletes many keys
    #[command(after_help = retire::HELP)]
    Retire(retire::RetireArguments),
    /// Replaces one element of a collection, also one that the program cannot read
    SetElement {
        #[command(flatten)]
        element: ElementArguments,
        /// The new element as JSON, or @FILE, or @- for standard input.
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Deletes an entry of a map, or the first element of a log
    DeleteElement(ElementArguments),
    /// Makes all entities refuse calls and stop their jobs, for a failover or failback without data loss
    Close(NodeArguments),
    /// Lets closed entities serve again. Never use it after a standby has taken over: both would accept writes
    Open(NodeArguments),
    /// Writes the client for browsers, client.js and client.d.ts. It needs no node
    Typescript {
        /// Where the files go.
        directory: std::path::PathBuf,
    },
    /// Restarts the Raft groups that have permanently lost their majority
    #[command(after_help = RECOVER_HELP)]
    Recover {
        /// Do it. Without this flag the groups are only listed.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArguments,
    },
}

#[derive(clap::Args)]
struct KeysArguments {
    /// The name of the entity.
    entity: String,
    /// Only keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// The maximum number of keys.
    #[arg(long)]
    limit: Option<usize>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
struct ShowArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    /// List the elements of this collection instead.
    field: Option<String>,
    /// The maximum number of elements.
    #[arg(long, requires = "field")]
    limit: Option<usize>,
    /// Begin with the last element.
    #[arg(long, requires = "field")]
    reverse: bool,
    #[command(flatten)]
    node: NodeArguments,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), CliError> {
    let output = &mut std::io::stdout();
    match arguments.command {
        Command::Status(node) => status(node, output).await,
        Command::Check(arguments) => check::run(arguments, output).await,
        Command::Migrate(arguments) => migrations::migrate(arguments, output).await,
        Command::SetElement { element, value } => {
            repair_element(element, Some(given_json("element", &value)?), output).await
        }
        Command::DeleteElement(element) => repair_element(element, None, output).await,
        Command::Keys(arguments) => keys(arguments, output).await,
        Command::Set { repair: arguments, state } => {
            repair(arguments, Some(given_json("state", &state)?), output).await
        }
        Command::Delete(arguments) => repair(arguments, None, output).await,
        Command::Retire(arguments) => retire::run(arguments, output).await,
        Command::Recover { yes, node } => recover(yes, node, output).await,
        Command::Typescript { directory } => crate::service::typescript::write(&directory, output),
        Command::History(arguments) => history::show(arguments, output).await,
        Command::Call(arguments) => call::run(arguments, output).await,
        Command::Runs(arguments) => runs::list(arguments, output).await,
        Command::Retry(run) => runs::retry(run, output).await,
        Command::Cancel { run, force } => runs::cancel(run, force, output).await,
        Command::Close(node) => close(true, node, output).await,
        Command::Open(node) => close(false, node, output).await,
        Command::Largest(node) => largest(node, output).await,
        Command::Reindex { entity, node } => {
            let path = admin::REINDEX.to_owned() + &query_string(&[("entity", entity)]);
            node.client()?.post(&path, None).await?;
            write_line(output, if node.json { "{}" } else { "begun; 'entities status' shows how far it is" })
        }
        Command::Show(arguments) if arguments.field.is_some() => elements(arguments, output).await,
        Command::Show(ShowArguments { entity, key, node, .. }) => {
            let path = admin::KEY.to_owned() + &query_string(&[("entity", entity), ("key", key)]);
            let shown = node.client()?.for_large_items().get(&path).await?;
            if node.json {
                return write_line(output, &json_line(&shown));
            }

            let fields = shown.as_object().into_iter().flatten();
            for (name, value) in fields.filter(|(name, _)| !["runs", "schedule"].contains(&name.as_str())) {
                write_line(output, &format!("{name:<13} {}", json_line(value)))?;
            }
            shown.get("schedule").map_or(Ok(()), |all| show_timers(understood(all.clone())?, output))?;
            shown.get("runs").map_or(Ok(()), |all| runs::show(understood(all.clone())?, output))
        }
    }
}

fn show_timers(timers: Vec<KeyTimer>, output: &mut dyn Write) -> Result<(), CliError> {
    for KeyTimer { name, method, due_ms, repeats, error } in timers {
        let next = due_ms.map_or("has been given up".to_owned(), |ms| format!("is due at {}", time(ms)));
        let repeats = repeats.map(|how| format!(", and repeats {how}")).unwrap_or_default();
        let error = error.map(|why| format!("; it has failed: {why}")).unwrap_or_default();
        write_line(output, &printable(&format!("timer {name:?} calls {method}: it {next}{repeats}{error}")))?;
    }
    Ok(())
}

async fn close(closes: bool, node: NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    node.client()?.post(crate::service::archive::CLOSE, Some(&json!({ "closed": closes }))).await?;
    write_line(
        output,
        if node.json {
            "{}"
        } else if closes {
            "the entities are closed"
        } else {
            "the entities are open"
        },
    )
}

async fn status(node: NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let answer = node.client()?.get(admin::STATUS).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let status: EntityStatus = understood(answer)?;
    write_line(output, &format!("entities: {}", status.entities.join(", ")))?;
    if let Some(why) = status.waits_for {
        return write_line(output, &printable(&why));
    }

    let headings = ["group", "state", "leader", "voters", "missing", "lag"];
    let mut table = Table::new(&headings.map(|heading| (heading, Align::Left)));
    let count = status.groups.len();
    let healthy = status.groups.iter().filter(|group| group.state == "ok").count();
    let has_lost = status.groups.iter().any(|group| group.state == "lost");
    for group in status.groups {
        let leader = group.leader.unwrap_or_else(|| "-".to_owned());
        let [voters, missing] = [group.voters, group.missing].map(|names| names.join(" "));
        table.row([group.group.to_string(), group.state, leader, voters, missing, group.lag.to_string()]);
    }
    table.write(output)?;

    for index in status.indexes {
        let progress = match (index.built_groups, index.obstacle) {
            (built, _) if built == count => "ready".to_owned(),
            (built, None) => format!("built in {built} of {count} groups"),
            (built, Some(why)) => format!("built in {built} of {count} groups; {why}"),
        };
        write_line(output, &printable(&format!("index {} of {}: {progress}", index.name, index.entity)))?;
    }

    for migration in &status.migrations {
        write_line(output, &printable(&migrations::summary(migration)))?;
    }
    for (what, seconds) in
        [("the archive", status.lags.archive_seconds), ("this standby", status.lags.standby_seconds)]
    {
        seconds.map_or(Ok(()), |seconds| write_line(output, &format!("{what} is {seconds} s behind")))?;
    }
    if status.lags.closed {
        write_line(output, "the entities are closed")?;
    }

    let advice = if has_lost { "; 'entities recover' restarts the lost ones" } else { "" };
    write_line(output, &format!("{healthy} of {count} groups are ok{advice}"))
}

async fn keys(arguments: KeysArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let mut left = arguments.limit.unwrap_or(usize::MAX);
    let mut after = None;

    while left > 0 {
        let mut query = vec![("entity", arguments.entity.clone()), ("limit", left.min(KEYS_MAX).to_string())];
        query.extend(arguments.prefix.clone().map(|prefix| ("prefix", prefix)));
        query.extend(after.map(|after| ("after", after)));
        let page: EntityKeys =
            understood(client.get(&(admin::KEYS.to_owned() + &query_string(&query))).await?)?;

        for key in &page.keys {
            let line =
                if arguments.node.json { json_line(&json!({ "key": key })).into() } else { printable(key) };
            write_line(output, &line)?;
        }
        left = if page.next.is_some() { left.saturating_sub(page.keys.len()) } else { 0 };
        after = page.next;
    }
    Ok(())
}

async fn elements(arguments: ShowArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let ShowArguments { entity, key, field, limit, reverse, node } = arguments;
    let client = node.client()?.for_large_items();
    let named = [("entity", entity), ("key", key), ("field", field.unwrap_or_default())];
    let (mut left, mut after) = (limit.unwrap_or(usize::MAX), None);

    while left > 0 {
        let mut query = vec![("reverse", reverse.to_string()), ("limit", left.min(KEYS_MAX).to_string())];
        query.extend(named.clone().into_iter().chain(after.map(|after| ("after", after))));
        let page: ElementPage =
            understood(client.get(&(admin::ELEMENTS.to_owned() + &query_string(&query))).await?)?;

        for element in &page.elements {
            let plain = || format!("{}  {}", json_line(&element.key), json_line(&element.value));
            write_line(output, &if node.json { json_line(&json!(element)) } else { plain() })?;
        }
        left = if page.next.is_some() { left.saturating_sub(page.elements.len()) } else { 0 };
        after = page.next;
    }
    Ok(())
}

async fn largest(node: NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let answer = node.client()?.get(admin::LARGEST).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let keys: Vec<LargeKey> = understood(answer)?;
    if keys.is_empty() {
        return write_line(output, "no key with collections has 64 KiB or more");
    }

    let mut table = Table::new(&[
        ("about KiB", Align::Right),
        ("group", Align::Right),
        ("entity", Align::Left),
        ("key", Align::Left),
    ]);
    for LargeKey { entity, key, group, bytes } in keys {
        table.row([(bytes / 1024).to_string(), group.to_string(), entity, key]);
    }
    table.write(output)
}

async fn recover(yes: bool, node: NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let answer = node.client()?.post(admin::RECOVER, Some(&json!({ "dry_run": !yes }))).await?;
    if node.json {
        return write_line(output, &json_line(&json!({ "dry_run": !yes, "groups": answer })));
    }

    let groups: Vec<RecoveredGroup> = understood(answer)?;
    for RecoveredGroup { group, from } in &groups {
        let source =
            from.as_ref().map_or("empty: no replica is left".to_owned(), |node| format!("from {node}"));
        write_line(output, &format!("group {group} restarts {}", printable(&source)))?;
    }
    let result = match () {
        () if groups.is_empty() => "no group is lost",
        () if yes => "done; their last calls may be lost",
        () => "nothing was changed; add --yes to do it. Their last calls may be lost",
    };
    write_line(output, result)
}

/// Reads the answer of a node.
fn understood<T: serde::de::DeserializeOwned>(answer: serde_json::Value) -> Result<T, CliError> {
    serde_json::from_value(answer)
        .map_err(|error| CliError::Failed(format!("the answer cannot be read: {error}")))
}
