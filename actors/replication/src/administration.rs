//! What operators change: links, and which cluster runs jobs. A new link is checked with its target before either side
//! stores anything.

use super::limits::Limit;
use super::notes::{self, OwnWrites, Pair};
use super::peer::Peer;
use super::protocol::{Operation, from_json};
use super::{Outcome, Replication, expiry_of, refused, unknown_link};
use futures_util::future::join_all;
use ringwork_cluster::context::metadata::catch_up;
use ringwork_cluster::context::refusal::AdministrationRefusal;
use ringwork_cluster::partition::linked::ModuleFacts;
use ringwork_core::cluster::metadata::features::REPLICATION;
use ringwork_core::internal::JobOwner;
use ringwork_core::replication::directory::{Link, LinkedModule};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const LINKS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;
const TARGET_TOLD_WITHIN: Duration = Duration::from_secs(5);

/// What a link leads to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LinkKind {
    /// Another cluster, which merges the items into its own.
    Cluster,
    /// An HTTP endpoint, which gets the changes as lines.
    Stream,
}

impl LinkKind {
    pub(super) fn of(link: &Link) -> Self {
        if link.target.is_some() { Self::Cluster } else { Self::Stream }
    }
}

/// What the operator allows for a new link.
#[derive(Clone, Copy)]
struct Consent {
    accepts_old_data: bool,
    replaces_definitions: bool,
}

/// What a target has said about a module of a new link.
#[derive(Default)]
struct Prepared {
    /// Set if the target has items, and may lack the deletions since this time.
    behind_since_ms: Option<u64>,
    limits: Vec<Limit>,
}

fn check_name(name: &str) -> Outcome<()> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_valid) {
        return Ok(());
    }
    let why =
        format!("the name of a link has 1 to {NAME_BYTES_MAX} letters, digits, hyphens and underscores");
    Err(AdministrationRefusal::new("bad-request", why))
}

impl Replication {
    /// Adds a link, or gives one other settings and further modules. Without `modules` a new link gets all that can be
    /// sent.
    pub async fn add(
        self: &Arc<Self>,
        name: &str,
        link: Link,
        kind: LinkKind,
        modules: &[String],
        accepts_old_data: bool,
    ) -> Outcome<()> {
        self.add_and_replace(name, link, kind, modules, accepts_old_data, false).await
    }

    /// The same. With `replaces_definitions`, the target gets the definitions that differ there.
    #[doc(hidden)]
    pub async fn add_and_replace(
        self: &Arc<Self>,
        name: &str,
        mut link: Link,
        kind: LinkKind,
        modules: &[String],
        accepts_old_data: bool,
        replaces_definitions: bool,
    ) -> Outcome<()> {
        if replaces_definitions && kind == LinkKind::Stream {
            return Err(refused("a stream has no definitions"));
        }
        check_name(name)?;
        catch_up(&self.node).await;
        let directory = self.directory().map_err(refused)?;
        let before = directory.links.get(name).cloned();
        if let Some(before) = &before {
            if LinkKind::of(before) != kind {
                return Err(refused(format!(
                    "{name} cannot change between link and stream; remove it first"
                )));
            }
            link.target = before.target;
            link.modules = before.modules.clone();
            link.is_paused = before.is_paused;
        } else if directory.links.len() >= LINKS_MAX {
            return Err(refused(format!("a cluster has at most {LINKS_MAX} links and streams")));
        }

        let mut chosen = self.choose_modules(&link, kind, modules).map_err(refused)?;
        for module in self.expired_modules(&link) {
            if !accepts_old_data {
                return Err(refused(expiry_of(name, module)));
            }
            link.modules.remove(module);
        }
        self.try_urls(&mut link, kind, &chosen).await.map_err(refused)?;

        chosen.retain(|facts| !link.modules.contains_key(facts.name));
        let mut prepared = BTreeMap::new();
        if kind == LinkKind::Cluster {
            let consent = Consent { accepts_old_data, replaces_definitions };
            prepared = self.prepare_target(name, &link, &chosen, consent).await.map_err(refused)?;
        }
        for facts in chosen {
            let earlier = before.as_ref().and_then(|before| before.modules.get(facts.name)).copied();
            let since_ms = prepared.get(facts.name).and_then(|its| its.behind_since_ms);
            link.modules.insert(facts.name.to_owned(), self.new_feed(earlier, since_ms)?);
        }
        let existed = before.is_some();
        self.replace(name, before, link.clone(), accepts_old_data).await?;

        for (module, prepared) in prepared {
            let limits = crate::limits::differing_limits(self, module, &prepared.limits);
            self.progress.of(link.modules[module].feed, |its| its.limits = limits);
        }
        if existed && replaces_definitions {
            self.copy_or_replace_definitions(name, BTreeMap::new(), true).await?;
        }
        Ok(())
    }

    fn choose_modules(
        &self,
        link: &Link,
        kind: LinkKind,
        named: &[String],
    ) -> Result<Vec<ModuleFacts>, String> {
        if !self.node.metadata.is_active(REPLICATION) {
            return Err("not all members have a release with replication; finish the upgrade".to_owned());
        }
        self.check_repair()?;

        let metadata = self.node.metadata.current();
        let can_be_sent =
            |module: &str| kind == LinkKind::Cluster || self.host.renderer(module, &metadata).is_some();
        let mut names: BTreeSet<&str> = named.iter().map(String::as_str).collect();
        if let Some(left_out) =
            link.modules.keys().find(|module| !named.is_empty() && !named.contains(module))
        {
            return Err(format!("the link also sends {left_out}; name it, too, or remove the link first"));
        }
        names.extend(link.modules.keys().map(String::as_str));
        if names.is_empty() {
            names.extend(self.services.keys().filter(|module| can_be_sent(module)));
        }

        let mut chosen = Vec::new();
        for module in names {
            if self.node.entity_hooks().is_some_and(|hooks| hooks.jobs.has_entity(module)) {
                return Err(format!(
                    "{module} has entities, which are not linked; follow them with an archive"
                ));
            }
            chosen.push(self.service(module)?.facts());
            if !can_be_sent(module) {
                return Err(format!("{module} cannot be streamed, because it cannot be exported"));
            }
            self.host
                .obstacle(module, &metadata)
                .filter(|_| kind == LinkKind::Cluster)
                .map_or(Ok(()), Err)?;
        }

        if chosen.is_empty() {
            let why = if self.node.entity_hooks().is_some() { "; entities are not linked" } else { "" };
            return Err(format!("this node has no module that can be sent{why}"));
        }
        Ok(chosen)
    }

    /// A link reads only one replica, so it relies on their comparison.
    pub(super) fn check_repair(&self) -> Result<(), String> {
        let compares = self.node.repair.settings().compares();
        compares
            .then_some(())
            .ok_or_else(|| "links need the comparison of replicas, but repair.exchanges is 0".to_owned())
    }

    /// Makes a request to each URL, and learns the id of the target.
    async fn try_urls(
        self: &Arc<Self>,
        link: &mut Link,
        kind: LinkKind,
        modules: &[ModuleFacts],
    ) -> Result<(), String> {
        for url in link.endpoint.urls.clone() {
            let mut only = link.clone();
            only.endpoint.urls = vec![url];
            let peer = Peer::new(self, only);

            if kind == LinkKind::Stream {
                peer.post_lines(Default::default()).await?;
                continue;
            }
            for facts in modules {
                link.target = Some(peer.exchange(*facts, Operation::Identify, &[]).await?.cluster);
            }
        }
        Ok(())
    }

    async fn prepare_target(
        self: &Arc<Self>,
        name: &str,
        link: &Link,
        modules: &[ModuleFacts],
        consent: Consent,
    ) -> Result<BTreeMap<&'static str, Prepared>, String> {
        let peer = Peer::new(self, link.clone());
        let directory = self.directory()?;
        let target = link.target.ok_or("the link has no URL")?;
        let mut all = BTreeMap::new();
        let mut differences = Vec::new();
        for &facts in modules {
            if let Some((other, _)) =
                directory.link_to(target, facts.name).filter(|(other, _)| *other != name)
            {
                return Err(format!("the link {other} sends {} to that cluster already", facts.name));
            }

            let pair = Pair(target, facts.name);
            let greeting = peer.ask(facts, Operation::Identify, &[]).await?;
            let limits = if peer.has_checks.get() { from_json(&greeting)? } else { Vec::new() };
            crate::limits::check_limits_of_new_link(self, pair, &limits, consent.accepts_old_data)?;
            let behind_since_ms = if consent.accepts_old_data {
                None
            } else {
                self.behind_since_ms(&peer, pair, facts).await?
            };
            all.insert(facts.name, Prepared { behind_since_ms, limits });

            self.check_jobs_can_run(&peer, facts).await?;

            let found = peer.compare_definitions(facts).await?;
            if !consent.replaces_definitions {
                let renewed = peer.replace(facts, &found.different, false).await?;
                if let Some(name) = found.different.keys().find(|name| !renewed.contains(name)) {
                    return Err(format!(
                        "the definition {name} differs in the other cluster. If this cluster's is right, add \
                         --replace-definitions, which loses no data; otherwise change it here"
                    ));
                }
            }
            differences.push(found);
        }

        for (&facts, found) in modules.iter().zip(&differences) {
            peer.copy(facts, Operation::Define, &found.missing).await?;
            if consent.replaces_definitions {
                peer.replace(facts, &found.different, true).await?;
            }
        }
        for &facts in modules {
            peer.ask(facts, Operation::Admit, &[]).await?;
            self.check_all_obey(facts.name, self.job_owner(facts.name)).await?;
        }
        Ok(all)
    }

    /// Since when a target may lack this cluster's deletions. Fails if some of those may be forgotten.
    async fn behind_since_ms(
        &self,
        peer: &Peer,
        target: Pair,
        facts: ModuleFacts,
    ) -> Result<Option<u64>, String> {
        let directory = self.directory()?;
        let now_ms = self.node.clock.wall_ms();
        let span_ms = directory.expires_ms(LinkedModule::new(0, 0), facts.deletions_kept_ms);
        let check = |since_ms: Option<u64>| match since_ms.zip(span_ms) {
            Some((since_ms, span_ms)) if since_ms.saturating_add(span_ms) <= now_ms => Err(format!(
                "that cluster has had no {} from here for so long that it may have deleted data; start a new, empty \
                 cluster in its place, or use --accept-old-data",
                facts.name
            )),
            _ => Ok(since_ms),
        };

        let removed_expiry_ms = directory.removed_expiry_ms.get(&(target.0, facts.name.to_owned()));
        let removed_ms =
            removed_expiry_ms.zip(span_ms).map(|(expiry_ms, span_ms)| expiry_ms.saturating_sub(span_ms));
        let written_ms = notes::own_writes(&self.node.metadata.current(), target).map(|own| own.since_ms);
        let here_ms = check(removed_ms.into_iter().chain(written_ms).min())?;

        let answer = peer.ask(facts, Operation::CheckEmpty, &[]).await?;
        let went_back_to_ms: Option<u64> = if answer.is_empty() { None } else { from_json(&answer)? };
        check(here_ms.into_iter().chain(went_back_to_ms).min())
    }

    /// A link must not pass this cluster's jobs to a third one, which they might never reach.
    async fn check_jobs_can_run(&self, peer: &Peer, facts: ModuleFacts) -> Result<(), String> {
        let module = facts.name;
        let theirs = peer.exchange(facts, Operation::Identify, &[]).await?;
        let Some(holder) = theirs.owner.map(JobOwner::holder) else { return Ok(()) };

        let is_known = [self.cluster(), theirs.cluster].contains(&holder)
            || self.job_owner(module).is_some_and(|ours| ours.holder() == holder)
            || self.directory()?.link_to(holder, module).is_some();
        if is_known {
            return Ok(());
        }
        Err(format!(
            "the target's jobs of {module} run in the cluster {holder}, and those of this one would, too; link to that \
             cluster first, or if it is gone, run 'take-jobs --force' at the target"
        ))
    }

    fn new_feed(&self, earlier: Option<LinkedModule>, since_ms: Option<u64>) -> Outcome<LinkedModule> {
        let now_ms = self.node.clock.wall_ms();
        let since_ms = since_ms.map_or(now_ms, |ms| ms.min(now_ms));
        Ok(earlier.unwrap_or(LinkedModule::new(0, 0)).renewed(self.random_id()?, since_ms, now_ms))
    }

    /// Small enough for any reader of JSON.
    pub(super) fn random_id(&self) -> Outcome<u64> {
        let random =
            self.node.randomness.bytes().map_err(|error| refused(format!("no randomness: {error}")))?;
        Ok(u64::from_be_bytes(random) >> 11)
    }

    async fn replace(
        &self,
        name: &str,
        before: Option<Link>,
        after: Link,
        accepts_old_data: bool,
    ) -> Outcome<()> {
        let name = name.to_owned();
        let pairs = self.pairs_of(&after);
        let replaced = self.change_with_notes(move |directory, notes| {
            if accepts_old_data {
                notes.forget_going_back(&name);
                pairs.iter().try_for_each(|pair| notes.forget_stricter_limits(*pair))?;
            }
            pairs.into_iter().for_each(|pair| notes.forget_own_writes(pair));

            match directory.links.insert(name, after) == before {
                true => Ok(()),
                false => Err(refused("the link has changed meanwhile; try again")),
            }
        });
        replaced.await
    }

    /// The target of a link with each of its modules.
    pub(super) fn pairs_of(&self, link: &Link) -> Vec<Pair> {
        let pair = |module: &String| Some(Pair(link.target?, self.service(module).ok()?.facts().name));
        link.modules.keys().filter_map(pair).collect()
    }

    fn expired_modules(&self, link: &Link) -> Vec<&'static str> {
        let modules = link
            .modules
            .iter()
            .filter_map(|(name, linked)| Some((self.service(name).ok()?.facts(), *linked)));
        modules
            .filter(|(facts, linked)| self.is_expired(*linked, *facts))
            .map(|(facts, _)| facts.name)
            .collect()
    }

    /// Removes a link, or stops accepting items from the cluster whose id is `name`.
    pub async fn remove(self: &Arc<Self>, name: &str) -> Outcome<()> {
        catch_up(&self.node).await;
        let source =
            self.node.link_directory().sources.iter().map(|(id, _)| *id).find(|id| id.to_string() == name);
        if let Some(source) = source.filter(|_| self.link(name).is_err()) {
            let modules = Vec::from_iter(self.services.keys().copied());
            let forgotten = self.change_with_notes(move |directory, notes| {
                directory.sources.retain(|(id, _)| *id != source);
                modules.into_iter().for_each(|module| notes.forget_source(Pair(source, module)));
                Ok(())
            });
            return forgotten.await;
        }

        let peer = Peer::new(self, self.link(name)?);
        self.remove_link(name, self.expired_modules(&peer.link)).await?;

        // The target may be gone. If it is only away, its operator can remove the source there.
        let modules = peer.link.modules.keys().filter(|_| peer.link.target.is_some());
        let services = modules.filter_map(|module| self.service(module).ok());
        let told = join_all(services.map(|service| peer.ask_any(service.facts(), Operation::Forget, &[])));
        let _ = tokio::time::timeout(TARGET_TOLD_WITHIN, told).await;
        Ok(())
    }

    /// This does not get around the link's expiry. The target's items of `expired` modules stay refused, and a later
    /// link to that target is checked.
    async fn remove_link(&self, name: &str, expired: Vec<&'static str>) -> Outcome<()> {
        let modules = Vec::from_iter(self.services.values().map(|service| service.facts()));

        let name = name.to_owned();
        let removed = self.change_with_notes(move |directory, notes| {
            let link = directory.links.remove(&name).ok_or_else(|| unknown_link(&name))?;
            notes.forget_going_back(&name);
            for facts in modules {
                link.target
                    .map_or(Ok(()), |target| notes.set_writes_at_target(Pair(target, facts.name), None))?;
                let linked = link.modules.get(facts.name);
                let expiry_ms =
                    linked.and_then(|linked| directory.expires_ms(*linked, facts.deletions_kept_ms));
                let to = link.target.map(|target| (target, facts.name.to_owned()));
                directory.removed_expiry_ms.extend(to.zip(expiry_ms));
            }

            directory
                .sources
                .retain(|(source, module)| Some(*source) != link.target || !expired.contains(&&**module));
            Ok(())
        });
        removed.await
    }

    /// Stops sending. Changes are still marked.
    pub async fn pause(&self, name: &str) -> Outcome<()> {
        let name = name.to_owned();
        let paused = self.change(move |directory| {
            directory.links.get_mut(&name).ok_or_else(|| unknown_link(&name))?.is_paused = true;
            Ok(())
        });
        paused.await
    }

    /// Goes on after a pause, or with `accepts_old_data` also after the link has expired.
    pub async fn resume(self: &Arc<Self>, name: &str, accepts_old_data: bool) -> Outcome<()> {
        catch_up(&self.node).await;
        let before = self.link(name)?;
        let mut link = before.clone();
        link.is_paused = false;

        for module in self.expired_modules(&before) {
            if !accepts_old_data {
                return Err(refused(expiry_of(name, module)));
            }
            link.modules.insert(module.to_owned(), self.new_feed(before.modules.get(module).copied(), None)?);
        }

        let peer = Peer::new(self, link.clone());
        for module in link.modules.keys().filter(|_| accepts_old_data && link.target.is_some()) {
            let facts = self.service(module).map_err(refused)?.facts();
            peer.ask_any(facts, Operation::Identify, &[]).await.map_err(refused)?;
            peer.ask_any(facts, Operation::Admit, &[]).await.map_err(refused)?;
        }
        self.replace(name, Some(before), link, accepts_old_data).await
    }

    /// Asks for the jobs of all linked modules. They come when the other cluster has sent its last results, or with
    /// `is_forced` at once.
    pub async fn take_jobs(&self, is_forced: bool) -> Outcome<()> {
        let cluster = self.cluster();
        let writes = OwnWrites { since_ms: self.node.clock.wall_ms(), is_taken_over: true };
        let sources = crate::sources::sources_without_link_back(self, &self.node.link_directory());
        let taken = self.change_with_notes(move |directory, notes| {
            sources.into_iter().try_for_each(|source| notes.note_own_writes(source, writes))?;
            for (module, owner) in &mut directory.duties {
                let holder = owner.holder();
                let can_hand_over = holder == cluster || directory.sources.contains(&(holder, module.clone()));
                if !is_forced && !can_hand_over {
                    return Err(refused(format!(
                        "the cluster {holder} runs the jobs of {module}, and has no link to this one; add that, or use \
                         --force if it is off"
                    )));
                }
                *owner = if is_forced { owner.forced_by(cluster) } else { owner.wanted_by(cluster).max(*owner) };
            }
            Ok(())
        });
        taken.await
    }
}
