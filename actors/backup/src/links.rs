//! The links' part in an undelete or a rollback. Before it, both clusters must have the same: an update that has not
//! seen a deletion can keep what the backup brings, too. And it ends only when the other cluster has its writes,
//! because they would win over what that acknowledges until then.

use super::warn;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_replication::status::Awaited;
use ringwork_server::command::client::understood;
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::command::progress::Progress;
use ringwork_server::command::table::counted;
use ringwork_server::operate::backup::links::{PATH, Wanted};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long links may fail, and how long they may need if they work.
const FAILING_FOR: Duration = Duration::from_secs(15);
const BEFORE_WITHIN: Duration = Duration::from_secs(120);
const AFTER_WITHIN: Duration = Duration::from_secs(3600);

/// A dry run only warns.
pub(super) async fn before(
    client: &NodeClient,
    modules: &BTreeSet<&str>,
    is_dry: bool,
) -> Result<(), CliError> {
    match wait(client, modules, true, BEFORE_WITHIN).await {
        Ok(()) => Ok(()),
        Err(why) if is_dry => {
            warn(&format!("the links are not in step, so only a dry run is possible: {why}"));
            Ok(())
        }
        Err(why) => Err(CliError::Failed(format!(
            "the links are not in step: {why}. Nothing was changed. Repair them; or if the other cluster is lost, \
             add --ignore-links"
        ))),
    }
}

pub(super) async fn after(client: &NodeClient, modules: &BTreeSet<&str>) -> Result<(), CliError> {
    wait(client, modules, false, AFTER_WITHIN).await.map_err(|why| {
        CliError::Failed(format!(
            "it is done here, but a linked cluster does not have it yet: {why}. What that writes to the same items can \
             be lost until '{PROGRAM} replication wait' has ended"
        ))
    })
}

async fn wait(
    client: &NodeClient,
    modules: &BTreeSet<&str>,
    both_ways: bool,
    within: Duration,
) -> Result<(), String> {
    let modules = modules.iter().map(|module| (*module).to_owned()).collect();
    let mut wanted = Wanted { modules, both_ways, id: None };
    let mut progress = Progress::new();
    let mut worked_at = Duration::ZERO;
    loop {
        let answer = client.post(PATH, Some(&json!(wanted))).await;
        let obstacle = match answer.and_then(|answer| understood::<Awaited>(&answer, client.url())) {
            Ok(awaited) if awaited.partitions_left == 0 => return Ok(()),
            Ok(awaited) => {
                let left = counted(awaited.partitions_left, "partition", "partitions");
                if progress.elapsed() > within {
                    return Err(format!("{left} left after {}", humantime::format_duration(within)));
                }
                wanted.id = Some(awaited.id);
                progress.show(|| format!("waiting for the links: {left} left"));
                awaited.warnings.first().map(|why| printable(why).into_owned())
            }
            Err(error @ (CliError::Failed(_) | CliError::Refused { status: 503, .. })) => {
                Some(error.to_string())
            }
            Err(error) => return Err(error.to_string()),
        };

        match obstacle {
            Some(why) if progress.elapsed() > worked_at + FAILING_FOR => return Err(why),
            Some(_) => {}
            None => worked_at = progress.elapsed(),
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}
