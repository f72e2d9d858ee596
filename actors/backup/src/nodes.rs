//! The nodes that a long-running command asks. It goes on with the next one when one fails.

use super::{Patience, RETRIED_FOR, RETRY_PAUSE, warn};
use awc::http::Method;
use bytes::Bytes;
use ringwork_server::command::client::understood;
use ringwork_server::command::client::{CliError, NodeClient};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::protocol::{decode, encode};
use ringwork_server::operate::backup::routes::{CONTENTS, Contents};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// A service outlasts an outage of the cluster. After this time it leaves the next attempt to its manager.
const SERVICE_RETRIED_FOR: Duration = Duration::from_secs(24 * 3600);
const SILENT_AFTER: Duration = Duration::from_secs(3);
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A failure that lasts, such as a restore for which an archive waits, is reported less and less often.
const WARN_PAUSE_MAX: Duration = Duration::from_secs(3600);

pub(super) async fn contents(client: &NodeClient) -> Result<Contents, CliError> {
    understood(&client.get(CONTENTS).await?, client.url())
}

/// Repeats a request while the cluster does not answer, and returns the body of the answer.
pub async fn post(
    client: &NodeClient,
    path: &str,
    content_type: &str,
    body: Bytes,
) -> Result<Bytes, CliError> {
    let (mut patience, mut progress) = (Patience::new(), Progress::new());
    loop {
        match post_once(client, path, content_type, body.clone()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => patience.wait(error, &mut progress).await?,
        }
    }
}

pub(super) struct Nodes {
    clients: Vec<RefCell<NodeClient>>,
    failures: Cell<usize>,
    retried_for: Duration,
}

pub(super) fn client_of(url: &str) -> Result<NodeClient, CliError> {
    Ok(NodeClient::new(url)?.for_large_items().with_answer_timeout(super::ANSWER_TIMEOUT))
}

/// One attempt.
pub(super) async fn post_once(
    client: &NodeClient,
    path: &str,
    content_type: &str,
    body: Bytes,
) -> Result<Bytes, CliError> {
    let answer =
        client.request_with(Method::POST, path, &[("content-type", content_type)], Some(body)).await?;
    if answer.is_success() { Ok(answer.body) } else { Err(client.refusal(&answer)) }
}

/// Tells a frozen node from a long request.
async fn until_silent(client: &NodeClient) -> CliError {
    loop {
        tokio::time::sleep(SILENT_AFTER / 2).await;
        if tokio::time::timeout(SILENT_AFTER, client.request_with(Method::GET, "/ping", &[], None))
            .await
            .is_err()
        {
            return CliError::Failed(format!("{} does not answer", client.url()));
        }
    }
}

impl Nodes {
    /// `urls` has commas between them.
    pub(super) fn new(urls: &str, is_service: bool) -> Result<Self, CliError> {
        let clients =
            urls.split(',').map(|url| client_of(url.trim()).map(RefCell::new)).collect::<Result<_, _>>()?;
        Ok(Self {
            clients,
            failures: Cell::new(0),
            retried_for: if is_service { SERVICE_RETRIED_FOR } else { RETRIED_FOR },
        })
    }

    pub(super) fn current(&self) -> NodeClient {
        self.clients[self.failures.get() % self.clients.len()].borrow().clone()
    }

    /// Sends the next request to another node.
    pub(super) fn take_next(&self) {
        self.failures.update(|count| count + 1);
    }

    pub(super) fn all(&self) -> Vec<NodeClient> {
        self.clients.iter().map(|client| client.borrow().clone()).collect()
    }

    /// Their hosts and ports.
    pub(super) fn addresses(&self) -> Vec<String> {
        let address = |client: &RefCell<NodeClient>| {
            let url: awc::http::Uri = client.borrow().url().parse().ok()?;
            let usual_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
            Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(usual_port)))
        };
        self.clients.iter().filter_map(address).collect()
    }

    /// A service runs for longer than a certificate is valid.
    fn read_certificates_again(&self) {
        for client in &self.clients {
            let renewed = client_of(client.borrow().url());
            match renewed {
                Ok(renewed) => *client.borrow_mut() = renewed,
                // The files may be half written.
                Err(error) => return warn(&error.to_string()),
            }
        }
    }

    /// One attempt. After a failure, the next request goes to another node.
    pub(super) async fn try_once<T>(
        &self,
        ask: impl AsyncFn(&NodeClient) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let client = self.current();
        let asked = tokio::select! {
            answer = ask(&client) => answer,
            error = until_silent(&client), if self.clients.len() > 1 => Err(error),
        };
        if asked.as_ref().is_err_and(Patience::may_pass) {
            self.take_next();
        }
        asked
    }

    pub(super) async fn insist<T>(
        &self,
        ask: impl AsyncFn(&NodeClient) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let mut patience = Patience::new();
        let mut warn_at = WARN_EVERY / 5;
        let mut renew_at = warn_at;
        loop {
            match self.try_once(&ask).await {
                Err(error) if Patience::may_pass(&error) && patience.failed() < self.retried_for => {
                    let failed_for = patience.failed();
                    if failed_for > warn_at {
                        warn(&format!("trying again: {error}"));
                        warn_at = failed_for + failed_for.clamp(WARN_EVERY, WARN_PAUSE_MAX);
                    }
                    if failed_for > renew_at {
                        self.read_certificates_again();
                        renew_at = failed_for + WARN_EVERY;
                    }

                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        order: &impl Serialize,
    ) -> Result<T, CliError> {
        decode(&self.post(path, super::JSON, encode(order)).await?)
    }

    pub(super) async fn post(&self, path: &str, content_type: &str, body: Bytes) -> Result<Bytes, CliError> {
        self.insist(async |client| post_once(client, path, content_type, body.clone()).await).await
    }
}
