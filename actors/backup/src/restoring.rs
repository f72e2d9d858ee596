//! Restores a backup: checks all that it needs before anything is written, then sends the metadata, then the items.
//! A cluster that has nothing else to serve is closed meanwhile.

use super::archive::{Archive, Chosen};
use super::entries::{Changes, is_portable};
use super::extract::SnapshotRules;
use super::files::Manifest;
use super::nodes::contents;
use super::nodes::{Nodes, post};
use super::replicas::{Needed, Replicas};
use super::saved::{Saved, SavedItems};
use super::snapshots::SnapshotModule;
use super::standby::Standby;
use super::times::{parse_time, time};
use super::{JSON, RestoreArguments, warn, warn_of_missing};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_cluster::context::archive::ArchivePosition;
use ringwork_http::security::SECURITY_REQUIRED;
use ringwork_server::command::client::{CliError, NodeClient, percent_encode, printable};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::archive::{RESTORE, RestoreStep};
use ringwork_server::operate::backup::protocol::{RestoreOrder, encode};
use ringwork_server::operate::backup::routes::{
    BINARY, Contents, ENTRIES_MAX, Entry, RESTORE_ITEMS, RESTORE_METADATA,
};
use ringwork_server::operate::backup::{OF_THE_CLUSTER, Restorable};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::task::JoinHandle;

/// Less than the 1 MiB that nginx accepts by default. Only a larger item makes a larger batch.
const BATCH_BYTES: usize = 1_000_000;
const TOMBSTONE_BYTES_MAX: usize = 32 * 1024;
const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// What a restore has done.
#[derive(Serialize)]
pub(super) struct Restored {
    pub(super) number: u32,
    /// The time of the entities, if they are from an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<String>,
    /// The same for the modules that merge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) changes_until: Option<String>,
    /// Their names.
    #[serde(skip)]
    pub(super) merging_modules: String,
    /// Whether the cluster has refused its clients until now.
    #[serde(skip)]
    pub(super) has_opened: bool,
    /// Whether `entities close` keeps the restored entities from serving.
    #[serde(skip)]
    pub(super) is_closed: bool,
    pub(super) items: u64,
    pub(super) metadata_entries: usize,
    missing_replicas: BTreeSet<String>,
}

/// What is to be restored: the entries, and for modules the prefixes of their keys.
#[derive(Default)]
pub(super) struct Wanted<'a> {
    pub(super) entries: Vec<&'a Entry>,
    pub(super) prefixes: BTreeSet<(&'a str, Vec<u8>)>,
}

impl Wanted<'_> {
    pub(super) fn parts(&self) -> Vec<(&str, &[u8])> {
        self.prefixes.iter().map(|(module, prefix)| (*module, prefix.as_slice())).collect()
    }

    pub(super) fn merging_modules(&self) -> Vec<&str> {
        let mut modules = Vec::from_iter(self.prefixes.iter().map(|(module, _)| *module));
        modules.retain(|module| SnapshotModule::of(module).is_none());
        modules.dedup();
        modules
    }
}

pub(super) fn wanted<'a>(
    only: &[String],
    modules: &'a [String],
    metadata: &'a [Entry],
) -> Result<Wanted<'a>, CliError> {
    if only.is_empty() {
        let prefixes = modules.iter().map(|module| (module.as_str(), Vec::new())).collect();
        return Ok(Wanted {
            entries: metadata.iter().filter(|entry| is_portable(entry)).collect(),
            prefixes,
        });
    }

    let decoded =
        |entry: &'a Entry| Some(((&*entry.namespace, &*entry.key), STANDARD.decode(&entry.value).ok()?));
    let values: BTreeMap<_, _> = metadata.iter().filter_map(decoded).collect();
    let lookup = |namespace: &str, key: &str| {
        values.iter().find(|(name, _)| **name == (namespace, key)).map(|(_, value)| value.as_slice())
    };

    let (mut wanted, mut entries) = (Wanted::default(), BTreeSet::new());
    for text in only {
        let wrong = |why: String| CliError::Usage(format!("--only {}: {why}", printable(text)));
        let (kind, name) = text.split_once(':').unwrap_or_default();

        let (module, prefix) = match inventory::iter::<Restorable>().find(|known| known.kind == kind) {
            Some(known) => {
                let (prefix, needed) = (known.select)(name, &lookup).map_err(wrong)?;
                entries.extend(needed.into_iter().map(|(namespace, key)| (namespace.to_owned(), key)));
                wanted.prefixes.insert((known.service, [known.also_under, &prefix].concat()));
                (known.service, prefix)
            }
            None if kind == "module" => {
                let own = metadata.iter().filter(|entry| entry.module() == name);
                let own = own.filter(|entry| !OF_THE_CLUSTER.contains(&&*entry.namespace));
                entries.extend(own.map(|entry| (entry.namespace.clone(), entry.key.clone())));
                (name, Vec::new())
            }
            None if inventory::iter::<SnapshotRules>().any(|rules| rules.kind == kind) => {
                return Err(wrong("it needs --rollback or --undelete".to_owned()));
            }
            None => {
                let others = inventory::iter::<SnapshotRules>().map(|rules| rules.kind);
                let kinds: BTreeSet<_> = inventory::iter::<Restorable>()
                    .map(|known| known.kind)
                    .chain(others)
                    .chain(["module"])
                    .collect();
                return Err(wrong(format!(
                    "write KIND:NAME, where KIND is {}",
                    Vec::from_iter(kinds).join(", ")
                )));
            }
        };

        let is_its_snapshot = |known: &&String| SnapshotModule::of(known).is_some_and(|it| it.name == module);
        let module =
            modules.iter().find(|known| *known == module).or_else(|| modules.iter().find(is_its_snapshot));
        let module = module.ok_or_else(|| wrong("there is no such module".into()))?;
        wanted.prefixes.insert((module, prefix));
    }

    // One prefix can include another one.
    let all = wanted.prefixes.clone();
    wanted.prefixes.retain(|one| {
        !all.iter().any(|other| other != one && other.0 == one.0 && one.1.starts_with(&other.1))
    });
    wanted.entries.extend(
        metadata.iter().filter(|entry| entries.contains(&(entry.namespace.clone(), entry.key.clone()))),
    );
    Ok(wanted)
}

pub(super) async fn restore(client: &NodeClient, arguments: &RestoreArguments) -> Result<Restored, CliError> {
    let chosen = Chosen::of(&arguments.place()?, arguments.number, arguments.at)?;
    let Chosen { directory, manifest, later } = &chosen;
    let metadata = chosen.metadata()?;
    let modules = chosen.modules();
    let mut wanted = wanted(&arguments.only, &modules, &metadata)?;

    // Verify the files first, so that a damaged backup changes nothing in the cluster.
    let mut progress = Progress::new();
    let saved = Saved::of(&chosen, &wanted.parts(), &mut progress)?;
    let lack_of_items = chosen.lack_of_items(&wanted.merging_modules());
    let mut merging_modules = Vec::from_iter(wanted.merging_modules().into_iter().map(str::to_owned));

    let later = later
        .as_ref()
        .filter(|(archive, _)| wanted.prefixes.iter().any(|(module, _)| *module == archive.head.module));
    let cluster = contents(client).await?;

    // Drop the parts without items: the cluster does not need to have their modules.
    for (module, prefix) in std::mem::take(&mut wanted.prefixes) {
        if later.is_some() && SnapshotModule::of(module).is_some() || saved.has_items(module, &prefix)? {
            wanted.prefixes.insert((module, prefix));
        }
    }

    let is_lacked = |(module, _): &(&str, _)| !cluster.services.iter().any(|has| has == module);
    for (module, _) in wanted.prefixes.extract_if(.., is_lacked) {
        if !arguments.as_is {
            return Err(CliError::Failed(format!(
                "the cluster has no module {module}; switch it on, or use --only, or leave it out with --as-is"
            )));
        }
        warn(&format!("{module} is left out, because the cluster does not have that module"));
    }
    let later = later.filter(|(archive, _)| cluster.services.contains(&archive.head.module));
    merging_modules
        .retain(|module| cluster.services.contains(module) && manifest.modules.contains_key(module));
    if !arguments.only.is_empty() && wanted.prefixes.is_empty() {
        return Err(CliError::Failed(format!(
            "backup {} has no items of {}",
            manifest.number,
            arguments.only.join(", ")
        )));
    }

    let backup = chosen.as_backup();
    let mut changes = Changes::new(&backup, &cluster, arguments.keep_existing);
    changes.write(&wanted.entries).map_err(CliError::Failed)?;
    if arguments.only.is_empty() {
        changes.remove_others(&metadata);
    }
    changes.warnings.iter().for_each(|warning| warn(warning));
    warn_of_missing(&manifest.missing);
    if arguments.only.len() > 1 {
        refuse_empty_parts(None, &arguments.only, &saved, &modules, &metadata).await?;
    }
    warn_of_limits(manifest, &metadata, &cluster, arguments.only.is_empty());

    wanted.prefixes.retain(|(module, _)| later.is_none() || SnapshotModule::of(module).is_none());
    lack_of_items.inspect(|lack| warn(lack));
    let closes = closes_cluster(client, &cluster, &chosen, &wanted, arguments).await?;
    let nodes = Nodes::new(client.url(), false)?;
    refuse_mixture(&cluster, &chosen, arguments)?;
    let mut standby = match later {
        Some((archive, point)) => {
            Some((Standby::claim(&nodes, directory, archive.clone(), point, false).await?, point))
        }
        None => None,
    };

    let of_snapshots = wanted.prefixes.iter().filter_map(|(module, _)| SnapshotModule::of(module));
    for module in of_snapshots.clone() {
        module.check(client, manifest).await?;
        module.restore_step(client, RestoreOrder::Begin(manifest.sha256())).await?;
    }

    let step =
        |is_finished, source| encode(&RestoreStep { cluster: cluster.cluster.clone(), is_finished, source });
    let source = closes.then(|| position_of_archive(&chosen)).flatten();
    if closes {
        send(client, RESTORE, JSON, step(false, Some(chosen_state(&chosen)?))).await?;
    }

    chosen.warn_of_outdated_users(&changes.written, &cluster);
    send_entries(client, &changes).await?;
    let mut restored = Restored {
        is_closed: false,
        number: manifest.number,
        at: None,
        changes_until: (chosen.later.is_some() && !merging_modules.is_empty())
            .then(|| chosen.time_of_items()),
        merging_modules: merging_modules.join(", "),
        has_opened: closes,
        items: 0,
        metadata_entries: changes.written.len(),
        missing_replicas: manifest.missing.reasons.clone(),
    };

    for (module, prefix) in &wanted.prefixes {
        let items = saved.items(module, prefix)?;
        let target = SnapshotModule::of(module).map(|module| module.restored_as(manifest));
        send_items(
            Batches::new(client, target.as_deref().unwrap_or(module)),
            module,
            items,
            prefix,
            &changes,
            &mut restored.items,
            &mut progress,
        )
        .await
        .map_err(|error| {
            CliError::Failed(format!(
                "{error}. The restore is not finished; run it again when all nodes are up and have room"
            ))
        })?;
    }

    // The last step of the entities cannot be repeated, so nothing may be left to do after it.
    if let Some((standby, point)) = &mut standby {
        standby.reach(point).await?;
    }
    if closes {
        send(client, RESTORE, JSON, step(true, source)).await?;
    }

    for module in of_snapshots {
        module.restore_step(client, RestoreOrder::Finish(manifest.sha256())).await?;
    }
    if let Some((mut standby, point)) = standby {
        restored.at = Some(time(standby.finish(Some(point)).await?));
        restored.items += standby.items;
        restored.is_closed = standby.is_closed;
    }
    Ok(restored)
}

/// Whether the cluster refuses its clients until this restore is complete. One that has data goes on serving that.
async fn closes_cluster(
    client: &NodeClient,
    cluster: &Contents,
    chosen: &Chosen,
    wanted: &Wanted<'_>,
    arguments: &RestoreArguments,
) -> Result<bool, CliError> {
    let is_whole = arguments.only.is_empty();
    if cluster.archive.is_restoring {
        if !is_whole && !arguments.as_is {
            warn("the cluster goes on refusing its clients; with --as-is it would serve after this part");
        }
        return Ok(is_whole || arguments.as_is);
    }

    // Nodes of earlier releases cannot be closed, and report no modules here.
    let can_close = cluster.archive.has_merging_modules && !wanted.merging_modules().is_empty();
    if !is_whole || chosen.later.is_none() || !can_close {
        return Ok(false);
    }

    // Only a restore of entities finds out whether the cluster has some, and then refuses it.
    let is_unchecked =
        |module: &String| SnapshotModule::of(module).is_some() && !chosen.modules().contains(module);
    if cluster.services.iter().any(is_unchecked) {
        return Ok(false);
    }
    for module in cluster.services.iter().filter(|module| SnapshotModule::of(module).is_none()) {
        if cluster_has_items(client, module, &[]).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What the cluster records as its source until the restore is finished: the cluster and the time of the data.
fn chosen_state(chosen: &Chosen) -> Result<ArchivePosition, CliError> {
    let step_ms = match &chosen.later {
        Some((_, point)) => point.at_ms,
        None => parse_time(&chosen.manifest.begun).map_err(CliError::Failed)?,
    };
    Ok(ArchivePosition { archive: chosen.manifest.cluster.clone(), segment: 0, step_ms })
}

/// A merge takes nothing back. So an interrupted restore can only be continued with the same data, or with later data
/// of the same cluster.
fn refuse_mixture(cluster: &Contents, chosen: &Chosen, arguments: &RestoreArguments) -> Result<(), CliError> {
    let unfinished = cluster.archive.restore.as_ref().filter(|restore| !restore.is_finished);
    let Some(begun) = unfinished.and_then(|restore| restore.source.as_ref()) else { return Ok(()) };
    let state = chosen_state(chosen)?;
    if begun.archive == state.archive && begun.step_ms <= state.step_ms {
        return Ok(());
    }

    let found = printable(&format!(
        "an interrupted restore has left data and users here that the cluster {} had at {}",
        begun.archive,
        time(begun.step_ms)
    ))
    .into_owned();
    if !arguments.as_is {
        return Err(CliError::Failed(format!(
            "{found}. Run that restore again, or begin anew with empty data directories, or keep both with --as-is"
        )));
    }
    warn(&format!("{found}; they stay"));
    Ok(())
}

/// A backup that `--number` has chosen may be of an archive, too. That need not have a usable head.
fn position_of_archive(chosen: &Chosen) -> Option<ArchivePosition> {
    match &chosen.later {
        Some((archive, _)) => Some(archive.head.position()),
        None => {
            let head = Archive::open(&chosen.directory.place).ok()??.head;
            head.is_of(&chosen.manifest.cluster).then(|| head.position())
        }
    }
}

async fn cluster_has_items(client: &NodeClient, module: &str, prefix: &[u8]) -> Result<bool, CliError> {
    let progress = &mut Progress::new();
    let cluster = contents(client).await?;

    let from = Bytes::copy_from_slice(prefix);
    let mut replicas =
        Replicas::open(client, &cluster, module, from, Default::default(), Needed::All, progress).await?;
    Ok(replicas.next(progress).await?.is_some_and(|(key, _)| key.starts_with(prefix)))
}

/// A mistyped `--only` must not go unnoticed beside a right one. A part that is rolled back may also match in
/// the cluster alone.
pub(super) async fn refuse_empty_parts(
    rolled_back: Option<&NodeClient>,
    only: &[String],
    saved: &Saved<'_>,
    modules: &[String],
    metadata: &[Entry],
) -> Result<(), CliError> {
    for part in only {
        let mut is_empty = true;
        for (module, prefix) in wanted(std::slice::from_ref(part), modules, metadata)?.prefixes {
            // The entities may all be later than the full backup.
            is_empty &= SnapshotModule::of(module).is_none() && !saved.has_items(module, &prefix)?;
            if let Some(client) = rolled_back.filter(|_| is_empty) {
                is_empty = !cluster_has_items(client, module, &prefix).await?;
            }
        }
        if is_empty {
            return Err(CliError::Failed(format!(
                "the backup has no items of {}; nothing was changed",
                printable(part)
            )));
        }
    }
    Ok(())
}

fn warn_of_limits(manifest: &Manifest, metadata: &[Entry], cluster: &Contents, is_whole: bool) {
    if manifest.cluster == cluster.cluster {
        warn(
            "the backup is of this cluster. What was changed or deleted here since then stays as it is; to get deleted \
             data back, use --undelete. But a deletion is remembered only while its tombstone is kept, by default for \
             ten days: an older backup brings back what was deleted before that",
        );
    }
    let is_secured = |entries: &[Entry]| {
        entries.iter().any(|entry| entry.key == SECURITY_REQUIRED && entry.value == STANDARD.encode("true"))
    };
    // A node's own configuration can require it, too.
    if is_whole && is_secured(metadata) && !is_secured(&cluster.metadata) && !cluster.is_secured {
        warn(
            "the backup is of a secured cluster. Its users are restored, but security.required is not set here",
        );
    }
}

pub(super) async fn send(
    client: &NodeClient,
    path: &str,
    content_type: &str,
    body: Bytes,
) -> Result<(), CliError> {
    post(client, path, content_type, body).await.map(drop)
}

async fn send_entries(client: &NodeClient, changes: &Changes<'_>) -> Result<(), CliError> {
    let written = changes.written.chunks(ENTRIES_MAX).map(|some| json!({ "metadata": some }));
    let removed = changes.removed.chunks(ENTRIES_MAX).map(|some| json!({ "metadata": [], "removed": some }));
    for mut body in written.chain(removed) {
        if let Some(origin) = &changes.origin {
            body["origin"] = json!(origin);
        }
        send(client, RESTORE_METADATA, "application/json", body.to_string().into()).await?;
    }
    Ok(())
}

async fn send_items(
    mut batches: Batches<'_>,
    module: &str,
    mut items: SavedItems,
    prefix: &[u8],
    changes: &Changes<'_>,
    count: &mut u64,
    progress: &mut Progress,
) -> Result<(), CliError> {
    while let Some((key, copies)) = items.next_part()?.filter(|(key, _)| key.starts_with(prefix)) {
        if changes.leaves_out(module, &key) {
            continue;
        }

        *count += 1;
        batches.add_copies(&copies).await?;
        progress.show(|| format!("restoring {module}: {count} items so far"));
    }
    batches.finish().await
}

/// Sends the items of a module to be merged.
pub(super) struct Batches<'a> {
    client: &'a NodeClient,
    path: String,
    batch: Vec<u8>,
    /// Tasks, so that they go on while the caller waits for something else.
    sent: VecDeque<JoinHandle<Result<(), CliError>>>,
}

impl<'a> Batches<'a> {
    pub(super) fn new(client: &'a NodeClient, module: &str) -> Self {
        let path = format!("{RESTORE_ITEMS}?service={}", percent_encode(module));
        Self { client, path, batch: Vec::new(), sent: VecDeque::new() }
    }

    pub(super) async fn add(&mut self, item: &[u8]) -> Result<(), CliError> {
        self.add_together(&[item]).await
    }

    /// Adds the copies of one key. The node joins those that come together, which an expired tombstone needs to have
    /// any effect. So the last copy comes with each other one, if it is small enough to be a tombstone.
    async fn add_copies(&mut self, copies: &[Bytes]) -> Result<(), CliError> {
        match copies {
            [others @ .., last] if !others.is_empty() && last.len() <= TOMBSTONE_BYTES_MAX => {
                for copy in others {
                    self.add_together(&[copy, last]).await?;
                }
            }
            _ => {
                for copy in copies {
                    self.add(copy).await?;
                }
            }
        }
        Ok(())
    }

    async fn add_together(&mut self, items: &[&[u8]]) -> Result<(), CliError> {
        let bytes: usize = items.iter().map(|item| item.len()).sum();
        if !self.batch.is_empty() && self.batch.len() + bytes > BATCH_BYTES {
            self.flush().await?;
        }

        items.iter().for_each(|item| rows::put(&mut self.batch, &[], item));
        if self.batch.len() < BATCH_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Sends what has been added, and waits until there is room for another batch.
    pub(super) async fn flush(&mut self) -> Result<(), CliError> {
        // A large item is sent alone, because the node has all that it gets in memory.
        let in_flight_max = if self.batch.len() > 2 * BATCH_BYTES { 1 } else { BATCHES_IN_FLIGHT_MAX };
        if !self.batch.is_empty() {
            let (client, path) = (self.client.clone(), self.path.clone());
            let batch = std::mem::take(&mut self.batch).into();
            self.sent.push_back(actix_rt::spawn(async move { send(&client, &path, BINARY, batch).await }));
        }
        self.wait_for_all_but(in_flight_max - 1).await
    }

    pub(super) async fn finish(mut self) -> Result<(), CliError> {
        self.flush().await?;
        self.wait_for_all_but(0).await
    }

    async fn wait_for_all_but(&mut self, count: usize) -> Result<(), CliError> {
        for oldest in self.sent.drain(..self.sent.len().saturating_sub(count)) {
            oldest.await.map_err(|error| CliError::Failed(error.to_string()))??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn a_batch_is_sent_before_it_outgrows_the_limit_of_a_proxy() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = NodeClient::new(&format!("http://{}", silent.local_addr().unwrap())).unwrap();
        let mut batches = Batches::new(&client, "kv");

        let item = vec![0; 300_000];
        for _ in 0..4 {
            batches.add(&item).await.unwrap();
        }
        assert_eq!((batches.sent.len(), batches.batch.len() / item.len()), (1, 1));
    }
}
