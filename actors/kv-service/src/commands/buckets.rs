//! `ringwork kv buckets` and `ringwork kv props`.

use super::{bucket_path, keys};
use awc::http::Method;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, write_line,
};
use serde_json::{Map, Value, json};
use std::io::Write;
use std::time::Duration;

const PROPS_HELP: &str = "\
A value is JSON, or else a string. The properties are printed afterwards.

Examples:
  ringwork kv props fruit
  ringwork kv props fruit allow_mult=true w=all";

#[derive(clap::Args)]
pub(super) struct BucketsArguments {
    /// The type of the buckets.
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    /// How long the node may take, as in 30s.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
#[command(after_help = PROPS_HELP)]
pub(super) struct PropsArguments {
    /// The bucket.
    bucket: String,
    /// The properties to change.
    #[arg(value_name = "NAME=VALUE", value_parser = assignment)]
    changes: Vec<(String, Value)>,
    /// Go back to the properties of the bucket's type.
    #[arg(long, conflicts_with = "changes")]
    reset: bool,
    /// The bucket's type.
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    node: NodeArguments,
}

fn assignment(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, as in allow_mult=true")?;
    Ok((name.trim().to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.trim().into())))
}

pub(super) async fn list(arguments: BucketsArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let typed =
        arguments.bucket_type.map(|named| format!("/types/{}", percent_encode(&named))).unwrap_or_default();
    keys::print_list(
        &arguments.node,
        &format!("{typed}/buckets"),
        "buckets",
        "bucket",
        arguments.timeout,
        output,
    )
    .await
}

pub(super) async fn props(arguments: PropsArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let path = format!("{}/props", bucket_path(arguments.bucket_type.as_deref(), &arguments.bucket)?);
    if arguments.reset {
        client.ask(Method::DELETE, &path, &[], None).await?;
    } else if !arguments.changes.is_empty() {
        client
            .ask(Method::PUT, &path, &[], Some(&json!({ "props": Map::from_iter(arguments.changes) })))
            .await?;
    }

    let props = client.get(&path).await?["props"].take();
    if arguments.node.json {
        return write_line(output, &json_line(&props));
    }
    let line =
        |(name, value): (&String, &Value)| write_line(output, &printable(&format!("{name} = {value}")));
    props.as_object().into_iter().flatten().try_for_each(line)
}
