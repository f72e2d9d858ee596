//! The commands that replace or delete a key, or one element of its collections.

use crate::service::admin::{DELETE_KEY, ELEMENT, KEY, SET_KEY, STATE_JSON_BYTES_MAX};
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use ringwork_server::command::source;
use serde_json::{Value, json};
use std::io::{IsTerminal, Write, stderr, stdin};

/// Names the key that a command changes.
#[derive(clap::Args)]
pub(crate) struct RepairArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArguments,
}

/// Names an element of a collection.
#[derive(clap::Args)]
pub(crate) struct ElementArguments {
    #[command(flatten)]
    repair: RepairArguments,
    /// The field that is the collection.
    field: String,
    /// The key in a map, or the number in a log, as 'entities show' prints it.
    #[arg(allow_negative_numbers = true)]
    element: String,
}

/// Reads an argument that is JSON, or names a file with JSON.
pub(crate) fn given_json(what: &str, argument: &str) -> Result<Value, CliError> {
    let json = match argument.strip_prefix('@') {
        Some(file) => source::read_text(file.as_ref(), STATE_JSON_BYTES_MAX as u64)?,
        None => argument.to_owned(),
    };
    serde_json::from_str(&json).map_err(|error| CliError::Usage(format!("the {what} is no JSON: {error}")))
}

/// Sets the state of a key, or deletes it.
pub(crate) async fn repair(
    arguments: RepairArguments,
    state: Option<Value>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let RepairArguments { entity, key, yes, node } = arguments;
    let (route, verb, done) = match state {
        Some(_) => (SET_KEY, "Replace", "replaced"),
        None => (DELETE_KEY, "Delete", "deleted"),
    };
    let named = format!("{} {key:?}", printable(&entity));
    let query = query_string(&[("entity", entity), ("key", key)]);
    let client = node.client()?.for_large_items();

    // The output is the only copy of the old state.
    let found = client.get(&(KEY.to_owned() + &query)).await?;
    let before = &found["state"];
    let shown = match before {
        Value::Null => format!("{named} has no state"),
        state if found["collections"].get(0).is_some() => format!(
            "{named} has the state {}\nThe elements of these collections are lost unless a new state names them: {}",
            json_line(state),
            json_line(&found["collections"])
        ),
        state => format!("{named} has the state {}", json_line(state)),
    };
    if !yes {
        confirm(&shown, &format!("{verb} it?"))?;
    } else if !node.json {
        write_line(output, &shown)?;
    }

    client.post(&(route.to_owned() + &query), state.map(|state| json!({ "state": state })).as_ref()).await?;
    write_line(output, &if node.json { json_line(&json!({ "before": before })) } else { done.to_owned() })
}

fn confirm(facts: &str, question: &str) -> Result<(), CliError> {
    if !stdin().is_terminal() {
        return Err(CliError::Usage(format!("{facts}\nnothing was changed; add --yes to do it")));
    }

    let mut answer = String::new();
    write!(stderr(), "{facts}\n{question} [y/N] ").map_err(CliError::writing)?;
    match stdin().read_line(&mut answer).map(|_| answer.trim().to_lowercase()).as_deref() {
        Ok("y" | "yes") => Ok(()),
        _ => Err(CliError::Failed("nothing was changed".to_owned())),
    }
}

/// Replaces an element, or deletes it.
pub(crate) async fn repair_element(
    arguments: ElementArguments,
    value: Option<Value>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let ElementArguments { repair: RepairArguments { entity, key, yes, node }, field, element } = arguments;
    let (change, question, done) = match value {
        Some(value) => (json!({ "set": value }), "Replace it?", "replaced"),
        None => (json!("delete"), "Delete it?", "deleted"),
    };

    let client = node.client()?.for_large_items();
    let path = ELEMENT.to_owned() + &query_string(&[("entity", entity), ("key", key)]);
    let order =
        |dry_run: bool| json!({ "field": field, "element": element, "change": change, "dry_run": dry_run });
    if !yes {
        let answer = client.post(&path, Some(&order(true))).await?;
        confirm(&format!("the element is {}", json_line(&answer["before"])), question)?;
    }

    // The output is the only copy of the old element.
    let answer = client.post(&path, Some(&order(false))).await?;
    write_line(
        output,
        &if node.json { json_line(&answer) } else { format!("{done} {}", json_line(&answer["before"])) },
    )
}
