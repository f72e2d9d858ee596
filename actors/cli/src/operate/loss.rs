//! `ringwork accept-loss`: the cluster serves keys again whose data is lost on all replicas.

use crate::operate::cluster::understood;
use ringwork_cluster::operator::safety::{Safety, loss_text};
use ringwork_server::command::client::{CliError, NodeArguments, json_line, printable, write_line};
use ringwork_server::operate::safety::{ACCEPT_PATH, AcceptedLoss, PATH};
use std::io::Write;

const HELP: &str = "\
If all replicas of a partition have lost data of a module, requests for its keys fail, so that they do not seem empty.
If you have a backup, first run 'ringwork restore DIR --only module:NAME'. After this command the keys are served with
what is left: a key may be absent, or have an earlier value. For entities, use 'entities recover' instead.";

/// Arguments of `ringwork accept-loss`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct AcceptLossArguments {
    /// Accept the loss. Without this, the command only shows what is lost.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs `ringwork accept-loss`.
pub(crate) async fn accept(arguments: AcceptLossArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let lost = match arguments.yes {
        true => understood::<AcceptedLoss>(&client.post(ACCEPT_PATH, None).await?, client.url())?.lost,
        false => understood::<Safety>(&client.get(PATH).await?, client.url())?.lost,
    };

    if arguments.node.json {
        write_line(output, &json_line(&serde_json::json!({ "lost": lost, "accepted": arguments.yes })))?;
    } else if lost.is_empty() {
        write_line(output, "no merging module has lost data")?;
    } else {
        let prefix = if arguments.yes { "accepted: " } else { "" };
        for (module, partitions) in &lost {
            write_line(
                output,
                &format!("{prefix}{}: {partitions:?}", printable(&loss_text(module, partitions))),
            )?;
        }
    }

    match arguments.yes || lost.is_empty() {
        true => Ok(()),
        false => Err(CliError::Failed("nothing was changed; add --yes to serve what is left".to_owned())),
    }
}
