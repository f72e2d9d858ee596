//! `ringwork compact`: a node frees the space of deleted data now.

use crate::operate::cluster::understood;
use ringwork_server::command::client::{CliError, NodeArguments, json_line, write_line};
use ringwork_server::command::progress::Progress;
use ringwork_server::command::table::bytes;
use ringwork_server::operate::compact::{Compaction, PATH};
use std::io::Write;
use std::time::Duration;

const ASKED_EVERY: Duration = Duration::from_millis(200);
const HELP: &str = "\
A node does this by itself soon after much was deleted. The command does it now, for one node, and
waits for the store; modules' own files follow in the background. A deletion keeps a tombstone until
it expires, after ten days by default. Ctrl-C ends only the waiting.";

/// Arguments of `ringwork compact`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct CompactArguments {
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs `ringwork compact`.
pub(crate) async fn run(arguments: CompactArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let (client, mut progress) = (arguments.node.client()?, Progress::new());
    let mut now: Compaction = understood(&client.post(PATH, None).await?, client.url())?;
    let before = now.store_bytes;
    while now.running {
        progress.show(|| format!("compacting: {} keyspaces left", now.keyspaces_left));
        tokio::time::sleep(ASKED_EVERY).await;
        now = understood(&client.get(PATH).await?, client.url())?;
    }
    drop(progress);

    if now.needed_bytes > 0 {
        return Err(CliError::Failed(format!(
            "the disk has too little room to compact all of the store, which still has {}. Remove other files or \
             enlarge the disk until {} are free, and run this again",
            bytes(now.store_bytes),
            bytes(now.needed_bytes)
        )));
    }
    if arguments.node.json {
        let sizes = serde_json::json!({ "store_bytes_before": before, "store_bytes": now.store_bytes });
        return write_line(output, &json_line(&sizes));
    }
    write_line(output, &format!("the store had {}, and has {} now", bytes(before), bytes(now.store_bytes)))
}
