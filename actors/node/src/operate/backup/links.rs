//! The links' part in an undelete or a rollback. Before it, both clusters must have the same: an update that has not
//! seen a deletion can keep what the backup brings, too. And it ends only when the other cluster has its writes,
//! because they would win over what that acknowledges until then.

use super::routes::must_serve;
use super::warn;
use crate::command::client::{CliError, NodeClient, printable};
use crate::command::progress::Progress;
use crate::command::table::counted;
use crate::front::changes::needed;
use crate::front::input::Query;
use crate::front::{AppState, Problem};
use crate::operate::cluster::understood;
use actix_web::web::Payload;
use actix_web::{HttpRequest, web};
use ringwork_runtime::context::metadata::catch_up;
use ringwork_runtime::replication::Replication;
use ringwork_runtime::replication::status::Awaited;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(super) const PATH: &str = "/admin/restore/links";
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long links may fail, and how long they may need if they work.
const FAILING_FOR: Duration = Duration::from_secs(15);
const BEFORE_WITHIN: Duration = Duration::from_secs(120);
const AFTER_WITHIN: Duration = Duration::from_secs(3600);

/// What a recovery waits for.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    modules: Vec<String>,
    /// Whether this cluster also needs the writes of the others.
    both_ways: bool,
    /// From the previous answer.
    id: Option<u64>,
}

pub(super) async fn poll(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Awaited, Problem> {
    Query::parse_only(&request, &[])?;
    let Wanted { modules, both_ways, id } =
        needed(&state, &request, payload, r#"{"modules": ["kv"], "both_ways": true}"#).await?;
    must_serve(&state)?;

    if id.is_none() {
        catch_up(&state.core).await;
    }
    let links: &Arc<Replication> = state.module()?;
    links.poll_for_recovery(&modules, both_ways, id).await.map_err(Problem::administration)
}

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
             be lost until 'ringwork replication wait' has ended"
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
