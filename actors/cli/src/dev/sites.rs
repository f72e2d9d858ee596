//! Links two local clusters, with the requests that an operator would make.

use super::DevNode;
use crate::operate::certificate::write_private;
use awc::http::Method;
use ringwork_net::certificates::AUTHORITY_FILE;
use ringwork_server::command::client::CliError;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const USER: &str = "/admin/users/other-site";
/// The members of a new cluster need a moment to learn each other's features.
const TRIES: usize = 40;
const PAUSE: Duration = Duration::from_millis(250);

/// Adds a link, or gives that of an earlier run the present ports.
pub(super) async fn link(from: &[DevNode], to: &[DevNode]) -> Result<(), CliError> {
    let (Some(source), Some(target)) = (from.first(), to.first()) else { return Ok(()) };
    let name = format!("site{}", target.site + 1);
    // The link may have expired since the last run.
    let mut body = json!({ "urls": Vec::from_iter(to.iter().map(DevNode::url)), "accept_old_data": true });

    if let Some(access) = &target.access {
        let failed = |error| CliError::Failed(format!("{}: {error}", access.display()));
        let token_file = std::path::absolute(target.directory.with_extension("token")).map_err(failed)?;
        create_token(target, &token_file).await?;
        body["token_file"] = token_file.display().to_string().into();
        body["authority"] = std::fs::read_to_string(access.join(AUTHORITY_FILE)).map_err(failed)?.into();
    }

    let client = source.client()?;
    let path = format!("/admin/replication/links/{name}");
    let add = async || client.ask(Method::PUT, &path, &[], Some(&body)).await.map(drop);
    for _ in 1..TRIES {
        if add().await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    add().await
}

async fn create_token(target: &DevNode, file: &Path) -> Result<(), CliError> {
    let client = target.client()?;
    client.ask(Method::PUT, USER, &[], Some(&json!({}))).await?;
    client.post(&format!("{USER}/grant"), Some(&json!({ "permissions": ["admin.replicate"] }))).await?;

    // In the first run there is no token to remove, and the answer says so.
    client.request(Method::DELETE, &format!("{USER}/tokens/link"), &[], None).await?;
    let created = client.post(&format!("{USER}/tokens"), Some(&json!({ "name": "link" }))).await?;
    write_private(file, created["token"].as_str().unwrap_or_default())
}
