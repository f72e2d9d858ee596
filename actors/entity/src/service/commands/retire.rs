//! `entities retire`: cancels timers or messages, or deletes keys, in bulk.

use super::understood;
use crate::group::operate::keys::EntityKeys;
use crate::service::admin::{DELETE_KEY, KEYS};
use crate::service::retire::{RETIRE, RetireOrder, RetiredJobs, RetiredPage};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, printable, query_string, write_line,
};
use serde_json::json;
use std::io::Write;

const EXAMPLES_MAX: usize = 10;
const DELETIONS_AT_A_TIME: usize = 16;
/// The calls that send messages may go on. Beyond those that were waiting at first, only this many are cancelled.
const LATER_MESSAGES_MAX: usize = 10_000;

pub(super) const HELP: &str = "\
Example: ringwork entities retire timers accounts --method remind

Without --yes it only counts. Running it again is safe. A method that sets the timer or sends
the message again undoes it, so first deploy a program that has stopped doing that.";

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Retired {
    Timers,
    Messages,
    Keys,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("choice").required(true).multiple(true))]
pub(super) struct RetireArguments {
    /// What to cancel or delete.
    #[arg(value_enum)]
    what: Retired,
    /// The entity whose keys are deleted, or whose methods the timers or messages call.
    entity: String,
    /// Only the timers or messages that call this method. Give the former name of a renamed one.
    #[arg(long, group = "choice")]
    method: Option<String>,
    /// Only the timers with this name.
    #[arg(long, group = "choice")]
    name: Option<String>,
    /// Only keys with this prefix, or the calls to them.
    #[arg(long, group = "choice", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// All of them.
    #[arg(long, group = "choice", conflicts_with_all = ["method", "name", "prefix"])]
    all: bool,
    /// Do it. Without this flag they are only counted.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Default)]
struct Tally {
    count: usize,
    examples: Vec<String>,
    behind: u64,
}

impl Tally {
    fn add(&mut self, found: Vec<String>) {
        self.count += found.len();
        self.examples.extend(found.into_iter().take(EXAMPLES_MAX - self.examples.len()));
    }
}

async fn retire_jobs(
    client: &NodeClient,
    arguments: &RetireArguments,
    tally: &mut Tally,
) -> Result<(), CliError> {
    let path = RETIRE.to_owned() + &query_string(&[("entity", arguments.entity.clone())]);
    let mut order = RetireOrder {
        jobs: if arguments.what == Retired::Timers { RetiredJobs::Timers } else { RetiredJobs::Messages },
        method: arguments.method.clone(),
        name: arguments.name.clone(),
        prefix: arguments.prefix.clone(),
        after: None,
        dry_run: !arguments.yes,
    };

    if order.dry_run || order.jobs == RetiredJobs::Timers {
        return pass(client, &path, &mut order, tally, usize::MAX).await;
    }

    let mut waiting = Tally::default();
    order.dry_run = true;
    pass(client, &path, &mut order, &mut waiting, usize::MAX).await?;

    // A message can become the first of its queue behind the back of a pass.
    order.dry_run = false;
    loop {
        let count_before = tally.count;
        pass(client, &path, &mut order, tally, waiting.count + LATER_MESSAGES_MAX).await?;
        if tally.count == count_before {
            return Ok(());
        }
    }
}

/// Goes through all pages once.
async fn pass(
    client: &NodeClient,
    path: &str,
    order: &mut RetireOrder,
    tally: &mut Tally,
    count_max: usize,
) -> Result<(), CliError> {
    tally.behind = 0;
    while tally.count <= count_max {
        let page: RetiredPage = understood(client.post(path, Some(&json!(order))).await?)?;
        tally.add(page.found);
        tally.behind += page.behind;
        order.after = page.next;
        if order.after.is_none() {
            return Ok(());
        }
    }
    Err(CliError::Failed("new messages keep coming; first stop the calls that send them".to_owned()))
}

async fn retire_keys(
    client: &NodeClient,
    arguments: &RetireArguments,
    tally: &mut Tally,
) -> Result<(), CliError> {
    let entity = ("entity", arguments.entity.clone());
    let delete = async |key: &String| {
        let query = query_string(&[entity.clone(), ("key", key.clone())]);
        client.post(&(DELETE_KEY.to_owned() + &query), None).await.map(drop)
    };

    let mut after = None;
    loop {
        let mut query = vec![entity.clone()];
        query.extend(arguments.prefix.clone().map(|prefix| ("prefix", prefix)));
        query.extend(after.map(|after| ("after", after)));
        let page: EntityKeys = understood(client.get(&(KEYS.to_owned() + &query_string(&query))).await?)?;

        if arguments.yes {
            stream::iter(&page.keys)
                .map(&delete)
                .buffer_unordered(DELETIONS_AT_A_TIME)
                .try_collect::<()>()
                .await?;
        }
        tally.add(page.keys.iter().map(|key| format!("key {key:?}")).collect());
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

pub(super) async fn run(arguments: RetireArguments, output: &mut dyn Write) -> Result<(), CliError> {
    if arguments.name.is_some() && arguments.what != Retired::Timers {
        return Err(CliError::Usage("only timers have a --name".to_owned()));
    }
    if arguments.method.is_some() && arguments.what == Retired::Keys {
        return Err(CliError::Usage("keys have no --method; choose them with --prefix or --all".to_owned()));
    }
    debug_assert!(
        arguments.all
            != [&arguments.method, &arguments.name, &arguments.prefix].iter().any(|it| it.is_some()),
        "the parser requires one kind of choice"
    );

    let client = arguments.node.client()?;
    let mut tally = Tally::default();
    let (noun, verb, retired) = match arguments.what {
        Retired::Keys => ("keys", "deleted", retire_keys(&client, &arguments, &mut tally).await),
        Retired::Timers => ("timers", "cancelled", retire_jobs(&client, &arguments, &mut tally).await),
        Retired::Messages => ("messages", "cancelled", retire_jobs(&client, &arguments, &mut tally).await),
    };

    let Tally { count, examples, behind } = tally;
    match retired {
        Err(error) if arguments.yes && count > 0 => {
            return Err(CliError::Failed(format!(
                "{error}\nat least {count} {noun} were {verb} before that"
            )));
        }
        retired => retired?,
    }

    if arguments.node.json {
        let report =
            json!({ "dry_run": !arguments.yes, "count": count, "examples": examples, "behind": behind });
        write_line(output, &json_line(&report))?;
    } else {
        examples.iter().try_for_each(|example| write_line(output, &printable(example)))?;
        let summary = match arguments.yes {
            true => format!("{noun} {verb}: {count}"),
            false => format!("{noun} that would be {verb}: {count}. Nothing was changed; add --yes to do it"),
        };
        write_line(output, &summary)?;
    }

    match behind {
        0 => Ok(()),
        _ => Err(CliError::Failed(format!(
            "{behind} more wait behind other ordered messages; run this again when those have been delivered"
        ))),
    }
}
