//! `ringwork kv fetch` and `ringwork kv update`: reads and changes data types.

use super::{ALONE, DEGRADED, ObjectArguments, done, note_degraded};
use awc::http::Method;
use ringwork_server::command::client::{CliError, json_line, write_line};
use serde_json::{Value, json};
use std::io::Write;

const FETCH_HELP: &str = "\
Prints the value as JSON. With --json it also prints the context, for a later removal.

Example:
  ringwork kv fetch carts ann --type sets";

const UPDATE_HELP: &str = r#"A removal affects only the additions seen by the read that returned --context.
Without --context, it affects those that a read sees now.

Examples:
  ringwork kv update visits home 1 --type counters
  ringwork kv update carts ann --add milk --remove eggs --type sets
  ringwork kv update users ann '{"update": {"name_register": "Ann", "logins_counter": 1}}' --type maps"#;

#[derive(clap::Args)]
#[command(after_help = FETCH_HELP)]
pub(super) struct FetchArguments {
    #[command(flatten)]
    object: ObjectArguments,
    /// Replicas that have to answer: a number, `one`, `quorum` or `all`.
    #[arg(long, value_name = "N")]
    r: Option<String>,
}

#[derive(clap::Args)]
#[command(after_help = UPDATE_HELP)]
pub(super) struct UpdateArguments {
    #[command(flatten)]
    object: ObjectArguments,
    /// The update as JSON; for a counter, the amount.
    #[arg(allow_negative_numbers = true)]
    #[arg(required_unless_present_any = ["add", "remove"], conflicts_with_all = ["add", "remove"])]
    update: Option<String>,
    /// A member to add; may be repeated.
    #[arg(long, value_name = "MEMBER")]
    add: Vec<String>,
    /// A member to remove; may be repeated.
    #[arg(long, value_name = "MEMBER")]
    remove: Vec<String>,
    /// The context of an earlier read, as shown by 'fetch --json'.
    #[arg(long, value_name = "CONTEXT")]
    context: Option<String>,
    /// Replicas that have to confirm: a number, `one`, `quorum` or `all`.
    #[arg(long, value_name = "N")]
    w: Option<String>,
}

pub(super) async fn fetch(
    FetchArguments { object, r }: FetchArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let client = object.client()?.for_large_items();
    let answer =
        client.request(Method::GET, &object.path_below("datatypes", &[("r", &r)])?, &[], None).await?;
    note_degraded(answer.header(DEGRADED).is_some(), &mut std::io::stderr());

    match (answer.status, serde_json::from_slice::<Value>(&answer.body)) {
        (200, Ok(shown)) => {
            write_line(output, &json_line(if object.node.json { &shown } else { &shown["value"] }))
        }
        (404, Ok(_)) => Err(CliError::Refused {
            status: 404,
            code: None,
            message: format!("there is no {}", object.shown()),
        }),
        _ => Err(client.refusal(&answer)),
    }
}

pub(super) async fn update(arguments: UpdateArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let UpdateArguments { object, update, add, remove, context, w } = arguments;
    let update = update.map(|text| serde_json::from_str(text.trim_start_matches('+'))).transpose();
    let update = update.map_err(|error| CliError::Usage(format!("the update is not JSON: {error}")))?;
    let mut update = update.unwrap_or_else(|| json!({ "add_all": add, "remove_all": remove }));
    if let Some(context) = context {
        let all = update
            .as_object_mut()
            .ok_or_else(|| CliError::Usage("a counter takes no --context".to_owned()))?;
        all.insert("context".to_owned(), context.into());
    }

    let client = object.client()?;
    let answer = client
        .request(Method::POST, &object.path_below("datatypes", &[("w", &w)])?, &[], Some(&update))
        .await?;
    if !answer.is_success() {
        return Err(client.refusal(&answer));
    }
    done("updated", &object, answer.header(ALONE).is_some(), output)
}
