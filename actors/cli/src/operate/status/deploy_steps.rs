//! The conditions of `ringwork wait` that the steps of a deploy need.

use ringwork_platform::time::{Clock, Moment};
use ringwork_server::command::client::{CliError, NodeClient, NodeUrl, explanation, understood};
use ringwork_server::operate::backup::archive::{ArchiveStatus, SERVICE_STATUS};
use ringwork_server::operate::safety::{SPARE_PATH, Spared};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::net::TcpStream;

/// A node that has not answered for so long is of no use to its cluster, and may stop.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// A request that fails so late has timed out.
const HUNG_AFTER: Duration = Duration::from_secs(3);
/// The question goes to all groups of entities, so it is rare.
const STANDBY_ASKED_EVERY: Duration = Duration::from_secs(4);

/// The state of `wait spared`.
pub(super) struct Sparing {
    is_deleted: bool,
    /// Without it, a mistyped port would pass for a dead node.
    accepts_dead: bool,
    silent_since: Option<Moment>,
}

impl Sparing {
    pub(super) fn new(is_deleted: bool, or_dead: bool) -> Self {
        Self { is_deleted, accepts_dead: is_deleted || or_dead, silent_since: None }
    }

    /// Returns a warning if the node itself could not tell.
    pub(super) async fn check(
        &mut self,
        client: &NodeClient,
        clock: &Clock,
    ) -> Result<Option<String>, String> {
        let asked_at = clock.moment();
        let answer = client.post(SPARE_PATH, Some(&json!({ "is_deleted": self.is_deleted }))).await;
        if let Err(CliError::Failed(why)) = &answer
            && self.accepts_dead
            && is_dead(client, clock.moment().saturating_sub(asked_at)).await
        {
            let has_waited = clock.moment() >= *self.silent_since.get_or_insert(asked_at) + SILENT_FOR;
            return if has_waited { Ok(Some(why.clone())) } else { Err(why.clone()) };
        }
        self.silent_since = None;

        match answer {
            Err(CliError::Refused { status: 404 | 405, .. }) => super::check_safe(client).await,
            answer => {
                let spared = answer.and_then(|answer| understood::<Spared>(&answer, client.url()));
                let obstacle = spared.map_err(|error| error.to_string())?.obstacle;
                obstacle.map_or(Ok(None), |why| Err(explanation(&why)))
            }
        }
    }
}

/// After a request has failed. Neither a wrong certificate nor a broken network must pass for a dead node.
async fn is_dead(client: &NodeClient, waited: Duration) -> bool {
    let Some(url) = NodeUrl::parse(client.url()).ok().filter(NodeUrl::is_loopback) else { return false };
    waited >= HUNG_AFTER || TcpStream::connect((url.host.as_str(), url.port)).await.is_err()
}

/// The state of `wait archived`.
pub(super) struct Archiving {
    /// The last time in the archive, as each node has first reported it.
    first_ms: BTreeMap<String, u64>,
    standby_asked_at: Moment,
}

impl Archiving {
    pub(super) fn new(now: Moment) -> Self {
        Self { first_ms: BTreeMap::new(), standby_asked_at: now }
    }

    /// Returns a warning if there is nothing to archive yet.
    pub(super) async fn check(&mut self, client: &NodeClient, now: Moment) -> Result<Option<String>, String> {
        let answer = client.get(SERVICE_STATUS).await;
        let status = answer.and_then(|answer| understood::<ArchiveStatus>(&answer, client.url()));
        let status = status.map_err(|error| error.to_string())?;
        if status.is_restoring {
            return Ok(Some("the cluster waits for its restore, and is archived after that".to_owned()));
        }

        let obstacle = match status.archived_until_ms {
            Some(ms) if ms > *self.first_ms.entry(client.url().to_owned()).or_insert(ms) => return Ok(None),
            Some(_) => "its archive does not advance",
            None => "no archive asks this node",
        };

        if now >= self.standby_asked_at + STANDBY_ASKED_EVERY {
            self.standby_asked_at = now;
            let entities = client.get("/admin/entities").await;
            if entities.is_ok_and(|entities| !entities["lags"]["standby_seconds"].is_null()) {
                return Ok(Some("the cluster is a standby, and is archived after its promotion".to_owned()));
            }
        }
        Err(format!("{obstacle}; see whether its backup service runs, and what that says"))
    }
}
