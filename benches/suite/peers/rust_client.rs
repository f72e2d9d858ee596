//! Writes to entities with the Rust client, which calls the leader of each key, on three and on nine nodes.

use super::client::{Protocol, Work};
use super::entities;
use super::load::{Load, Measured, OPERATIONS_IN_FLIGHT};
use crate::login::secured_cluster;
use crate::node::{Cluster, Programs};
use crate::probe::Probe;
use crate::{Outcome, Suite};
use ringwork_client::{Remote, RemoteEntities};
use std::io;

/// A client of a cluster, and the load that it sends.
struct Caller<'a> {
    probes: RemoteEntities<Probe>,
    load: Load<'a>,
}

impl<'a> Caller<'a> {
    async fn of(cluster: &'a Cluster<'_>) -> Outcome<Self> {
        let mut load = entities::load(cluster.running(), Protocol::Http, Work::CallOnce);
        load.operations_in_flight = OPERATIONS_IN_FLIGHT * load.servers.len() / 3;
        load.fill(1).await?;

        // With the operator's certificate beside the authority, the client would log in with that.
        let login = load.login.as_ref().ok_or("the cluster is open")?;
        let trusted = tempfile::tempdir()?;
        std::fs::copy(&login.authority, trusted.path().join("authority.pem"))?;

        let urls = load.addresses.iter().map(|address| format!("https://{address}"));
        let remote = Remote::builder(urls).token(&login.token).certificates(trusted.path()).build()?;
        Ok(Self { probes: remote.entities(), load })
    }

    async fn measure(&self) -> Outcome<Measured> {
        let call = async |entries: &[(String, String)]| {
            for (key, text) in entries {
                self.probes.at(key).put(text.clone()).await.map_err(io::Error::other)?;
            }
            Ok(())
        };
        self.load.measure_with(vec![call; self.load.operations_in_flight]).await
    }
}

/// The rounds on three nodes, and those on nine.
pub(super) async fn costs(suite: &Suite, entity_node: &Programs) -> Outcome<[Vec<Measured>; 2]> {
    let directory = suite.directory.path().join("rust-client");
    let three = secured_cluster(51..54, entity_node, &directory.join("three"))?;
    let nine = secured_cluster(61..70, entity_node, &directory.join("nine"))?;
    let callers = [Caller::of(&three).await?, Caller::of(&nine).await?];

    // In this round the clients connect, and learn the leaders.
    for caller in &callers {
        caller.measure().await?;
    }

    let mut rounds = [Vec::new(), Vec::new()];
    for turn in (0..suite.rounds as usize).flat_map(|round| [round % 2, (round + 1) % 2]) {
        rounds[turn].push(callers[turn].measure().await?);
    }
    Ok(rounds)
}
