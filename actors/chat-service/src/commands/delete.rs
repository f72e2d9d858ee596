//! `ringwork chat delete`: deletes the oldest messages of a user.

use super::user_path;
use awc::http::Method;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, printable, query_string, write_line,
};
use serde_json::json;
use std::io::Write;

const HELP: &str = "\
Messages are deleted from the oldest one on, and for good. 'chat get --json' shows their ids.

Example:
  ringwork chat delete ann --all";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct DeleteArguments {
    /// The user.
    user: String,
    /// The id of the last message to delete.
    #[arg(long, value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
    through: Option<String>,
    /// Delete all messages that the user has now.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    node: NodeArguments,
}

pub(super) async fn run(arguments: DeleteArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let DeleteArguments { user, mut through, all, node } = arguments;
    let (client, path) = (node.client()?, user_path(&user, "messages")?);
    if all {
        let last = client.get(&format!("{path}?before=end&limit=1")).await?;
        if last["degraded"] == true {
            return Err(CliError::Failed(
                "too few replicas are up to find the last message; use --through".to_owned(),
            ));
        }
        through = last["messages"][0]["id"].as_str().map(str::to_owned);
    }
    if let Some(id) = &through {
        client
            .ask(Method::DELETE, &format!("{path}{}", query_string(&[("through", id.clone())])), &[], None)
            .await?;
    }

    let line = match &through {
        _ if node.json => json_line(&json!({ "user": user, "through": through })),
        Some(id) => format!("deleted the messages of {} through {}", printable(&user), printable(id)),
        None => format!("{} has no messages", printable(&user)),
    };
    write_line(output, &line)
}
