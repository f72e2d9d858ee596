//! `ringwork cluster cancel`: calls off a change that is committed and not complete.

use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, NodeArguments, json_line, write_line};
use std::io::Write;

const HELP: &str = "\
It takes effect at once, without plan and commit. Members that are leaving stay, and each
partition stays where it is now. Nodes that were admitted remain members. Forced removals
cannot be called off. Staged changes are dropped.

Example:
  ringwork cluster cancel";

/// Arguments of `ringwork cluster cancel`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct CancelArguments {
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs `ringwork cluster cancel`.
pub(crate) async fn run(
    CancelArguments { node }: CancelArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let answer = node.client()?.post("/admin/cluster/cancel", None).await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }
    write_line(output, "the change is called off: all members stay, and no partition has to move")?;
    write_line(
        output,
        &format!("if some have moved already, even out the ring with '{PROGRAM} cluster rebalance'"),
    )
}
