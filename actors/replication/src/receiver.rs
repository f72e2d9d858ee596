//! The target's side of a link. Any node takes a request. This module decides whether its source may send items.

use super::members::Question;
use super::notes::{self, Pair, Received};
use super::protocol::{self, Head, Operation, Reply, ReplyWithReceipts, RequestError, Row, to_json};
use super::{Replication, expiry_of};
use bytes::Bytes;
use ringwork_cluster::context::metadata::catch_up;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::features::LINK_CHECKS;
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::wire::stored;
use ringwork_platform::post::Later;
use std::sync::Arc;

/// A request of another cluster.
pub struct Incoming {
    head: Head,
    rows: Vec<Row>,
}

impl Incoming {
    /// Parses the body of a request from another cluster. The error says what is wrong with it.
    pub fn decode(body: Bytes) -> Result<Self, String> {
        protocol::decode(body).map(|(head, rows)| Self { head, rows })
    }

    /// Whether its sender must be allowed to change users.
    pub fn changes_users(&self) -> bool {
        self.head.operation == Operation::DefineUsers
    }

    /// What it asks to change beside items, for the audit log.
    pub fn change(&self) -> Option<String> {
        let Head { operation, source, module, .. } = &self.head;
        let names =
            || Vec::from_iter(self.rows.iter().map(|(name, _)| String::from_utf8_lossy(name))).join(", ");
        match operation {
            Operation::Admit => Some(format!("accept {module} from the cluster {source}")),
            Operation::Forget => Some(format!("no longer accept {module} from the cluster {source}")),
            Operation::Define | Operation::DefineUsers => Some(format!("add if missing: {}", names())),
            Operation::Replace => Some(format!("replace: {}", names())),
            _ => None,
        }
    }
}

impl Replication {
    /// Carries out a request, and returns the encoded reply.
    pub fn receive(self: Arc<Self>, incoming: Incoming) -> Later<Result<Bytes, String>> {
        Box::pin(async move {
            let Incoming { head, rows } = incoming;
            let mut receipts = Vec::new();
            let result = serve(&self, &head, rows, &mut receipts).await.map(Into::into);

            let owner = self.job_owner(&head.module);
            let reply = Reply { cluster: self.cluster(), now_ms: self.node.clock.wall_ms(), owner, result };
            let reply =
                if head.has_checks() { stored(&ReplyWithReceipts(reply, receipts)) } else { stored(&reply) };
            reply.map(Bytes::from).map_err(|error| error.to_string())
        })
    }
}

async fn admit(replication: &Replication, head: &Head, facts: ModuleFacts) -> Result<(), String> {
    // Only the source of the first link gets the jobs.
    catch_up(&replication.node).await;
    let owner = head
        .owner
        .or(replication.job_owner(facts.name))
        .or(facts.has_jobs.then(|| JobOwner::first(head.source)));

    // No job may arrive while a member would still run it.
    replication.adopt(facts.name, owner).await?;
    replication.check_all_obey(facts.name, replication.job_owner(facts.name)).await?;

    accept(replication, head, facts).await?;
    let partitions = head.ring_size.count();
    tracing::info!(service = facts.name, cluster = %head.source, partitions, "accepted a link");
    Ok(())
}

async fn forget(replication: &Replication, head: &Head) -> Result<(), String> {
    let pair = Pair(head.source, replication.service(&head.module)?.facts().name);
    let stored = replication.change_with_notes(move |directory, notes| {
        directory.sources.remove(&(pair.0, pair.1.to_owned()));
        notes.forget_source(pair);
        Ok(())
    });
    stored.await.map_err(|refusal| refusal.detail)
}

/// Stores that the source may send items of the module.
async fn accept(replication: &Replication, head: &Head, facts: ModuleFacts) -> Result<(), String> {
    let (pair, has_checks, now_ms) =
        (Pair(head.source, facts.name), head.has_checks(), replication.node.clock.wall_ms());
    let stored = replication.change_with_notes(move |directory, notes| {
        directory.sources.insert((pair.0, pair.1.to_owned()));
        notes.admit(
            pair,
            now_ms,
            has_checks.then(|| Received { heard_ms: now_ms, ..Received::default() }),
        )?;

        notes.set_writes_at_target(pair, None)?;

        // The source brings what this cluster has lost, and says how far it has got.
        let comes_back = |module: &String| directory.sources.contains(&(pair.0, module.clone()));
        if let Some((name, _)) = directory.link_to(pair.0, pair.1)
            && directory.links[name].modules.keys().all(comes_back)
        {
            notes.forget_going_back(name);
        }
        Ok(())
    });
    stored.await.map_err(|refusal| refusal.detail)
}

/// Returns the time to which this cluster went back, if it did. It lacks the source's deletions since then.
async fn check_empty(replication: &Replication, head: &Head, facts: ModuleFacts) -> Result<Vec<u8>, String> {
    catch_up(&replication.node).await;
    let question = Question::HasItems { module: head.module.clone() };
    if has_link_back(replication, head, facts)? || !replication.ask_all(&question).await?.contains(&true) {
        let link_back =
            replication.directory()?.link_to(head.source, facts.name).map(|(name, _)| name.to_owned());
        return to_json(
            &link_back.and_then(|name| notes::went_back_to_ms(&replication.node.metadata.current(), &name)),
        );
    }
    Err(format!(
        "it has items of {} already. What one cluster has deleted long ago could stay in the other, or come back; \
         start a new, empty cluster, or use --accept-old-data",
        facts.name
    ))
}

/// Whether this cluster sends the module to the source. If that link has expired, the source may have items whose
/// deletions are forgotten here.
fn has_link_back(replication: &Replication, head: &Head, facts: ModuleFacts) -> Result<bool, String> {
    match replication.directory()?.link_to(head.source, facts.name) {
        Some((name, linked)) if replication.is_expired(linked, facts) => {
            Err(format!("there, {}", expiry_of(name, facts.name)))
        }
        found => Ok(found.is_some()),
    }
}

/// Whether the two clusters can exchange items of the module. The source's operator reads the error.
fn check_fit(replication: &Replication, head: &Head) -> Result<ModuleFacts, String> {
    let cluster = replication.cluster();
    if head.source == cluster {
        return Err("it is a node of this cluster, or of one that was started from copies of its data".into());
    }
    match head.target {
        Some(target) if target != cluster => {
            return Err(format!(
                "it is a node of the cluster {cluster}, but the link leads to {target}; if that was replaced, \
                 remove the link first"
            ));
        }
        None if head.operation != Operation::Identify => return Err("the request names no target".into()),
        _ => {}
    }
    // The source checks the clocks only afterwards. Items from the future would win over later ones.
    if head.now_ms.saturating_sub(replication.node.clock.wall_ms()) >= CLOCK_AHEAD_MS_MAX {
        return Err("its clock is too far behind this cluster's".into());
    }
    if !replication.node.metadata.is_confirmed() {
        return Err("it has not heard from another member since its start".into());
    }
    if let Some(feature) = head.features.iter().find(|feature| !replication.node.metadata.is_active(feature))
    {
        return Err(format!("not all of its members have the feature {feature:?}; finish their upgrade"));
    }

    let facts = replication.service(&head.module)?.facts();
    let ModuleFacts { name, item_version, deletions_kept_ms, .. } = facts;
    if item_version != head.item_version {
        return Err(format!("its items of {name} have version {item_version}, not {}", head.item_version));
    }
    if deletions_kept_ms != head.deletions_kept_ms {
        let [here, there] = [deletions_kept_ms, head.deletions_kept_ms]
            .map(|kept_ms| kept_ms.map_or("ever".to_owned(), |ms| format!("{} s", ms / 1000)));
        return Err(format!(
            "it keeps deletions of {name} for {here}, and this cluster for {there}; make them equal"
        ));
    }
    Ok(facts)
}

/// Fails unless the source may send items.
async fn hear(replication: &Replication, head: &Head, facts: ModuleFacts) -> Result<(), String> {
    if !replication.directory()?.sources.contains(&(head.source, head.module.clone())) {
        return Err(format!(
            "it does not accept {} from this cluster, whose data may be outdated; to go on all the same, resume \
             the link with --accept-old-data",
            facts.name
        ));
    }
    replication.adopt(facts.name, head.owner).await?;
    has_link_back(replication, head, facts)?;
    replication.heard.note(Pair(head.source, facts.name), replication.node.clock.wall_ms(), None);
    Ok(())
}

async fn serve(
    replication: &Replication,
    head: &Head,
    rows: Vec<Row>,
    receipts: &mut Vec<Receipt>,
) -> Result<Vec<u8>, RequestError> {
    let facts = check_fit(replication, head)?;
    let has_checks = replication.node.metadata.is_active(LINK_CHECKS);

    let answer = match head.operation {
        Operation::Identify if has_checks => to_json(&replication.host.limits(facts.name)),
        Operation::Identify => Ok(Vec::new()),
        Operation::CheckEmpty => check_empty(replication, head, facts).await,
        Operation::Admit => admit(replication, head, facts).await.map(|()| Vec::new()),
        Operation::Forget => forget(replication, head).await.map(|()| Vec::new()),
        Operation::ListDefinitions => Ok(replication.list_definitions(facts.name, head.has_checks())),
        Operation::Define | Operation::DefineUsers | Operation::Replace => {
            replication.define(head, rows).await
        }
        Operation::AwaitBack => replication.await_back(head, &rows).await,
        Operation::Check => {
            hear(replication, head, facts).await?;
            crate::sources::serve_check(replication, head, facts, &rows).await
        }
        Operation::Merge | Operation::Compare => {
            hear(replication, head, facts).await?;
            if head.operation == Operation::Merge && rows.is_empty() {
                return Ok(Vec::from_iter(has_checks.then_some(1)));
            }
            return crate::replicas::pass_to_replicas(replication, head, rows, receipts).await;
        }
    };
    Ok(answer?)
}
