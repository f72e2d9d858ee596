//! `ringwork bucket-type`: manages bucket types. This file formats the output and waits until a new type can be
//! activated. The node validates the types.

use awc::http::Method;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, percent_encode, printable, write_line,
};
use ringwork_server::command::table::{Align, Table};
use serde_json::{Map, Value, json};
use std::io::Write;
use std::time::Duration;

#[cfg(test)]
mod tests;

const CREATE_HELP: &str = "\
A new type must reach every member before it can be activated with 'activate'; --activate waits for
that and activates it. Properties and their defaults are those of Riak's bucket types, so siblings
are kept by default.

Examples:
  ringwork bucket-type create carts
  ringwork bucket-type create logs allow_mult=false n_val=2 --activate
  ringwork bucket-type create once '{\"props\": {\"write_once\": true}}' --activate";

const ACTIVATE_HELP: &str = "\
Waits up to 60 s for every member to have the type. If a member still lacks it, the type is
unchanged and the command fails.

Example:
  ringwork bucket-type activate carts";

const UPDATE_HELP: &str = "\
Changes the properties of an active type. This affects all its buckets that do not override them.

Example:
  ringwork bucket-type update carts w=all";

/// How long to wait until all members have a type. The help texts state this value.
const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Arguments of `ringwork bucket-type`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  ringwork bucket-type create carts --activate && ringwork bucket-type list"
)]
pub struct BucketTypeArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: BucketTypeCommand,
}

/// The subcommands of `ringwork bucket-type`.
#[derive(Debug, clap::Subcommand)]
pub enum BucketTypeCommand {
    /// Create a type.
    Create(CreateArguments),
    /// Activate a type once every member has it.
    #[command(after_help = ACTIVATE_HELP)]
    Activate(NameArguments),
    /// Change the properties of an active type.
    Update(UpdateArguments),
    /// Show the stage and properties of a type.
    #[command(after_help = "Example:\n  ringwork bucket-type status carts --json | jq .props.n_val")]
    Status(NameArguments),
    /// List the types that were created.
    #[command(after_help = "Example:\n  ringwork bucket-type list")]
    List(ListArguments),
}

/// Arguments of `ringwork bucket-type create`.
#[derive(Debug, clap::Args)]
#[command(after_help = CREATE_HELP)]
pub struct CreateArguments {
    /// The type's name.
    #[arg(value_name = "TYPE")]
    pub name: String,
    /// Properties, such as n_val=2.
    #[command(flatten)]
    pub props: PropsArguments,
    /// Wait up to 60 s until every member has the type, then activate it.
    #[arg(long)]
    pub activate: bool,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork bucket-type update`.
#[derive(Debug, clap::Args)]
#[command(after_help = UPDATE_HELP)]
pub struct UpdateArguments {
    /// The type's name.
    #[arg(value_name = "TYPE")]
    pub name: String,
    /// Properties, such as n_val=2.
    #[command(flatten)]
    pub props: PropsArguments,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Properties, given as assignments or as JSON.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct PropsArguments {
    /// Properties, such as allow_mult=false, or all of them as JSON.
    #[arg(value_name = "PROPERTY=VALUE|JSON")]
    pub assigned: Vec<String>,
    /// Properties as JSON, with or without {"props": …} around them.
    #[arg(long, value_name = "JSON")]
    pub props: Option<String>,
}

/// Arguments of commands that take a type.
#[derive(Debug, clap::Args)]
pub struct NameArguments {
    /// The type's name.
    #[arg(value_name = "TYPE")]
    pub name: String,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork bucket-type list`.
#[derive(Debug, clap::Args)]
pub struct ListArguments {
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

impl PropsArguments {
    fn read(&self) -> Result<Map<String, Value>, CliError> {
        // As in `riak admin`, a JSON document is accepted in place of an assignment.
        let (documents, assigned): (Vec<&String>, Vec<&String>) =
            self.assigned.iter().partition(|given| given.trim_start().starts_with('{'));
        let mut props = Map::new();
        for document in self.props.iter().chain(documents) {
            props.extend(read_document(document)?);
        }
        for assigned in assigned {
            let Some((name, value)) = assigned.split_once('=').filter(|(name, _)| !name.is_empty()) else {
                let shown = printable(assigned);
                return Err(CliError::Usage(format!("`{shown}` is not a property; write it like n_val=2")));
            };
            // Parse the value as JSON, such as a number or boolean, and otherwise take it as a string.
            let value = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
            props.insert(name.to_owned(), value);
        }
        Ok(props)
    }
}

/// Properties as JSON, with or without `{"props": …}` around them.
fn read_document(text: &str) -> Result<Map<String, Value>, CliError> {
    let Ok(Value::Object(mut given)) = serde_json::from_str(text) else {
        let what = "properties are a JSON object, such as '{\"n_val\": 2}'";
        return Err(CliError::Usage(what.to_owned()));
    };
    match given.remove("props") {
        Some(Value::Object(props)) if given.is_empty() => return Ok(props),
        Some(other) => _ = given.insert("props".to_owned(), other),
        None => {}
    }
    Ok(given)
}

fn path(name: &str) -> Result<String, CliError> {
    if name.is_empty() {
        return Err(CliError::Usage("the name of the bucket type is empty".to_owned()));
    }
    Ok(format!("/admin/bucket-types/{}", percent_encode(name)))
}

/// Runs a command.
pub async fn run(arguments: BucketTypeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    match arguments.command {
        BucketTypeCommand::Create(arguments) => create(arguments, output).await,
        BucketTypeCommand::Activate(NameArguments { name, node }) => {
            show(&activated(&node.client()?, &path(&name)?, READY_WITHIN).await?, &node, output)
        }
        BucketTypeCommand::Update(UpdateArguments { name, props, node }) => {
            let body = json!({ "props": props.read()? });
            let answer = node.client()?.ask(Method::PATCH, &path(&name)?, &[], Some(&body)).await?;
            show(&answer, &node, output)
        }
        BucketTypeCommand::Status(NameArguments { name, node }) => {
            show(&node.client()?.get(&path(&name)?).await?, &node, output)
        }
        BucketTypeCommand::List(ListArguments { node }) => list(&node, output).await,
    }
}

async fn create(arguments: CreateArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let CreateArguments { name, props, activate, node } = arguments;
    let (client, path) = (node.client()?, path(&name)?);
    let body = json!({ "props": props.read()? });
    let mut answer = client.ask(Method::PUT, &path, &[], Some(&body)).await?;
    if activate {
        answer = activated(&client, &path, READY_WITHIN).await?;
    }
    show(&answer, &node, output)
}

/// Activates a type as soon as every member has it.
async fn activated(client: &NodeClient, path: &str, within: Duration) -> Result<Value, CliError> {
    let mut awaited = String::new();
    let activating = async {
        loop {
            match client.post(&format!("{path}/activate"), None).await {
                Err(CliError::Refused { code: Some(code), message, .. })
                    if code == "bucket-type-not-ready" =>
                {
                    awaited = message;
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                answer => return answer,
            }
        }
    };
    tokio::time::timeout(within, activating).await.unwrap_or_else(|_| {
        let waited = within.as_secs();
        Err(CliError::Failed(format!(
            "waited {waited} s for every member to have the type, and the last answer was: {awaited}; find \
             the missing member with `{PROGRAM} cluster status`, then run `{PROGRAM} bucket-type activate`"
        )))
    })
}

fn show(answer: &Value, node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    if node.json {
        return write_line(output, &json_line(answer));
    }
    let text = |name: &str| answer.get(name).and_then(Value::as_str).unwrap_or("-").to_owned();
    write_line(output, &printable(&format!("{} is {}", text("name"), text("stage"))))?;
    let props = answer.get("props").and_then(Value::as_object);
    for (name, value) in props.into_iter().flatten() {
        write_line(output, &printable(&format!("  {name}: {}", word(value))))?;
    }
    Ok(())
}

/// Formats a value, without quotes if it is a string.
fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

async fn list(node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let answer = node.client()?.get("/admin/bucket-types").await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    let columns = [
        ("type", Align::Left),
        ("stage", Align::Left),
        ("n_val", Align::Right),
        ("allow_mult", Align::Left),
        ("datatype", Align::Left),
    ];
    let mut table = Table::new(&columns);
    for listed in answer.get("types").and_then(Value::as_array).into_iter().flatten() {
        let text = |name: &str| word(listed.get(name).unwrap_or(&Value::from("-")));
        let prop = |name: &str| word(listed.pointer(&format!("/props/{name}")).unwrap_or(&Value::from("-")));
        table.row([text("name"), text("stage"), prop("n_val"), prop("allow_mult"), prop("datatype")]);
    }
    table.write(output)
}
