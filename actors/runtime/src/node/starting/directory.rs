//! The first phases of a start: they open the data directory, and find out what the last run may have lost.

use crate::node::copied::DirectoryIdentity;
use crate::node::damage::{self, DamagedFile};
use crate::node::identity::{
    Boots, DirectoryLock, Identity, Life, claim_store, count_boot, identify, lock, machine_boot, own_member,
};
use crate::node::old_data::Position;
use crate::node::salvage::Salvage;
use crate::node::{DataLocation, NodeOptions, directory, displaced, next_identity, rebuild};
use ringwork_cluster::cluster::metadata_manager;
use ringwork_cluster::cluster::ring_manager::file::{RingFile, load_or_create};
use ringwork_cluster::context::cluster_record::{Record, has_other_copies};
use ringwork_cluster::context::metadata::Origin;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{Boot, ClusterId};
use ringwork_core::internal::integrity::Integrity;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_platform::ballast::{self, START_BYTES};
use ringwork_platform::files::NumberFile;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::HybridClock;
use ringwork_store::engine::disk::{DiskOptions, DiskStore, Findings, VERIFIED_AT_START_BYTES_MAX};
use ringwork_store::engine::rescue::{JournalRescue, with_rescue};
use ringwork_store::generations::{Generations, Loss, renew_nonces};
use ringwork_store::in_memory::WithMemory;
use ringwork_store::incarnation::forget_incarnations;
use ringwork_store::start_error::StartError;
use ringwork_store::unverified::Unverified;
use ringwork_store::{
    Durability, LastCommitFile, Storage, last_commit_ms, last_commit_number, machine_went_on,
};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The bits of a stamp's boot number that fit into a message id.
const STAMP_LIFE_MASK: u32 = 0x00ff_ffff;

/// Phase 1: identify the data directory and how its last run ended.
pub(super) struct DataDirectory {
    pub(super) path: Option<PathBuf>,
    pub(super) lock: Option<DirectoryLock>,
    place: Option<DirectoryIdentity>,
    rebuild: bool,
    has_new_identity: bool,
    pub(super) identity: Identity,
    before: Option<Identity>,
    /// It was started before, so all files that a node keeps must exist.
    pub(super) born: bool,
    machine_went_on: bool,
}

impl DataDirectory {
    pub(super) fn open(options: &NodeOptions) -> Result<Self, StartError> {
        let path = match &options.keep {
            DataLocation::Directory { path, .. } => Some(path.clone()),
            DataLocation::Given { directory, .. } => directory.clone(),
            DataLocation::Nowhere => None,
        };
        if let Some(path) = &path {
            ballast::make_room(path, START_BYTES);
            ballast::make_room(&path.join("store"), START_BYTES);
        }
        let lock = path.as_deref().map(lock).transpose()?;
        path.as_deref().map(damage::replace_dispensable_files).transpose()?;
        path.as_deref().map(directory::check).transpose()?;
        let has_new_identity = path.as_deref().map(next_identity::prepare).transpose()?.unwrap_or(false);
        path.as_deref().map(|path| displaced::check(path, &options.name)).transpose()?;
        let place = path.as_deref().map(DirectoryIdentity::of).transpose()?;
        let rebuild = match &path {
            Some(path) => rebuild::prepare(path, options.rebuild)?,
            None => false,
        };

        let machine_boot = match &options.keep {
            DataLocation::Given { machine_boot: Some(given), .. } => given.clone(),
            _ => machine_boot(),
        };
        let life = Life { machine_boot, synced: options.durability == Durability::Sync };
        let (identity, before) = identify(path.as_deref(), &options.randomness, life)?;
        // Boot 0 means that the first start was interrupted: the other files need not exist yet.
        let born = before.as_ref().is_some_and(|before| before.boot.0 > 0);
        let machine_went_on = before
            .as_ref()
            .is_some_and(|before| machine_went_on(&before.machine_boot, &identity.machine_boot));
        Ok(Self { path, lock, place, rebuild, has_new_identity, identity, before, born, machine_went_on })
    }

    pub(super) fn file(&self, name: &str) -> Option<PathBuf> {
        self.path.as_ref().map(|path| path.join(name))
    }

    fn stopped_cleanly(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.stopped_cleanly)
    }
}

/// Phase 2: the cluster state and metadata that this node had last.
pub(super) struct KeptCluster {
    pub(super) ring_file: RingFile,
    pub(super) metadata_file: metadata_manager::file::MetadataFile,
    pub(super) state: ClusterState,
    pub(super) metadata: Metadata,
    /// It has seeds and has never been in a cluster with another node.
    pub(super) outside: bool,
    /// The state is the one before that of this file.
    damaged_ring: Option<DamagedFile>,
}

impl KeptCluster {
    pub(super) fn load(
        options: &NodeOptions,
        directory: &DataDirectory,
        takes_any_ring_size: bool,
    ) -> Result<Self, StartError> {
        let seeded = options.cluster.as_ref().is_some_and(|cluster| !cluster.seeds.is_empty());
        let path = directory.path.as_deref().filter(|_| directory.born);
        let previous = path.filter(|_| !directory.rebuild).and_then(damage::previous_ring);
        let missing =
            directory.file("ring").filter(|ring| directory.born && previous.is_none() && !ring.exists());
        if let (Some(ring), Some(path)) = (missing, &directory.path) {
            match (directory.rebuild, seeded) {
                (false, _) => return Err(StartError::Missing(ring)),
                (true, false) => return Err(StartError::NoSeeds(path.clone())),
                (true, true) => {}
            }
        }

        let identity = &directory.identity;
        let member = own_member(options, identity)?;
        let random = || options.randomness.bytes().map(ClusterId::from_random);
        let (ring_file, metadata_file) = (directory.file("ring"), directory.file("metadata"));
        let (state, damaged_ring) = match previous {
            Some((state, damaged)) => (state, Some(damaged)),
            None => {
                let size = options.ring_size;
                (load_or_create(&ring_file, size, takes_any_ring_size, identity.node, member, random)?, None)
            }
        };

        path.filter(|_| state.members().count() > 1).map(damage::replace_metadata).transpose()?;
        let metadata = metadata_manager::file::load(&metadata_file, state.cluster())?;
        // A node that had other members beside it is a member, even if it is the last one.
        let outside = seeded && state.everybody().len() == 1;
        let cluster = Self { ring_file, metadata_file, state, metadata, outside, damaged_ring };
        cluster.check_copies(options).map(|()| cluster)
    }

    /// The number of copies that the data has.
    fn copies(&self, options: &NodeOptions) -> usize {
        Record::of(&self.metadata)
            .and_then(|record| record.copies)
            .map_or(options.quorum.n_val, |copies| copies.readable())
    }

    /// Refuses a setting that cannot be applied to the data.
    pub(super) fn check_copies(&self, options: &NodeOptions) -> Result<(), StartError> {
        let configured = options.quorum.n_val;
        let copies = self.copies(options);
        if options.cluster.is_none() && configured > copies {
            return Err(StartError::Mismatch(format!(
                "n_val is {configured}, but the data has {copies} copies. Only a node with a cluster address can \
                 raise that"
            )));
        }

        let objection = Record::of(&self.metadata).and_then(|record| record.objection_to(configured));
        objection.map(StartError::Mismatch).map_or(Ok(()), Err)
    }
}

/// Phase 3: the opened store, after all checks that are possible now.
pub(super) struct OpenedStore {
    pub(super) store: Arc<dyn Store>,
    rescue: Option<JournalRescue>,
    commit_file: Option<LastCommitFile>,
    /// The machine went down before all acknowledged writes were synced.
    may_have_lost: bool,
    /// Commits are missing that no crash can have taken.
    has_lost_commits: bool,
    /// The node's own keyspace was damaged.
    has_lost_records: bool,
}

impl OpenedStore {
    /// Fills a new store with salvaged rows. They come without the records that say what they are.
    pub(super) fn load(
        &mut self,
        salvage: Salvage,
        cluster: &mut KeptCluster,
        identity: &Identity,
        now_ms: u64,
    ) -> Result<(), StartError> {
        self.has_lost_records = true;
        salvage.load(&*self.store, &mut cluster.metadata, identity.node, now_ms)
    }

    /// Keeps the keyspaces of these services in memory.
    pub(super) fn with_memory(
        self,
        services: &[&'static str],
        options: &NodeOptions,
    ) -> Result<Self, StartError> {
        let Some(first) = services.first() else { return Ok(self) };
        if options.cluster.is_some() && !options.repair.compares() {
            let why = format!(
                "{first} is not DURABLE, and is refilled by anti-entropy: repair.exchanges must not be 0"
            );
            return Err(StartError::Module(why));
        }

        let store = WithMemory::over(self.store, services.to_vec())?.map_err(|service| {
            StartError::Module(format!("{service} has data in the store, so it has to stay DURABLE"))
        })?;
        Ok(Self { store: Arc::new(store), ..self })
    }
}

impl DataDirectory {
    pub(super) fn open_store(
        &self,
        options: &NodeOptions,
        cluster: &KeptCluster,
        accepts_loss: bool,
        forgets_after: Option<Duration>,
    ) -> Result<OpenedStore, StartError> {
        let missed = self.born && !self.rebuild;
        let may_have_lost_power = !self.machine_went_on && !self.stopped_cleanly();
        let rescue = match &options.keep {
            DataLocation::Directory { path, .. } => {
                let restarted = (may_have_lost_power || !self.born).then_some(self.identity.boot);
                JournalRescue::prepare(&path.join("store"), restarted, missed)?
            }
            _ => None,
        };
        let unsynced = self.before.as_ref().is_some_and(|before| !before.synced);
        let may_have_lost =
            rescue.as_ref().is_some_and(JournalRescue::is_cut) || unsynced && may_have_lost_power;

        let was_marked = self.path.as_deref().is_some_and(damage::is_marked);
        let has_copies = has_other_copies(&cluster.state, self.identity.node, cluster.copies(options));
        let accept = |findings: &Findings| self.accept(findings, has_copies || accepts_loss || was_marked);

        self.path.as_deref().map(directory::raise).transpose()?;
        let store: Arc<dyn Store> = match &options.keep {
            DataLocation::Directory { path, cache_bytes } => {
                let disk = DiskOptions { directory: path.join("store"), cache_bytes: *cache_bytes };
                // The operator accepts only what the start has found.
                let verified_bytes_max = if accepts_loss { u64::MAX } else { VERIFIED_AT_START_BYTES_MAX };
                let opened = DiskStore::open_damaged(&disk, missed, verified_bytes_max, accept);
                let opened = opened.map_err(|error| match error {
                    StartError::Store(error) => with_rescue(error, rescue.as_ref()).into(),
                    other => other,
                })?;
                // The store may be a mount of its own.
                let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
                opened.keep_ballast_in(if device(path) == device(&disk.directory) {
                    path
                } else {
                    &disk.directory
                });
                forgets_after.inspect(|time| opened.flush_deletions_within(*time));
                Arc::new(opened)
            }
            DataLocation::Nowhere => Arc::new(MemoryStore::without_crashes()),
            DataLocation::Given { store, .. } => {
                let of =
                    |it: &dyn Integrity| Findings { lost_commits: it.lost_commits(), damaged: it.damaged() };
                store.integrity().map_or(Ok(()), |store| accept(&of(store)))?;
                store.clone()
            }
        };

        let integrity = store.integrity();
        let mut has_lost_commits =
            was_marked || integrity.is_some_and(|store| store.lost_commits().is_some());
        let with_lost_records = integrity.filter(|store| store.damaged().contains_key(&KeyspaceId::Node));
        with_lost_records.map(|store| store.salvage(&KeyspaceId::Node)).transpose()?;
        let has_lost_records = with_lost_records.is_some();
        self.path
            .as_deref()
            .map(|path| claim_store(&*store, path, self.identity.node, self.has_new_identity))
            .transpose()?;

        // The end of a journal that was not synced yet is only missed by this file.
        let commit_file = self.file("commit-mark").map(|path| NumberFile::open(&path)).transpose()?;
        let mut commit_file = commit_file.map(|file| LastCommitFile::new(file, !may_have_lost_power));
        let number = last_commit_number(&*store);
        if let Some(file) = &mut commit_file
            && let Some(loss) = file.loss(number)
        {
            let is_known = has_lost_commits || has_lost_records && number == 0;
            if !is_known {
                let cause = format!("the journal in {} is damaged: {loss}", file.store().display());
                let findings = Findings { lost_commits: Some(cause.clone()), damaged: Default::default() };
                accept(&findings)?;
                rescue.as_ref().map(|rescue| rescue.keep_as_damaged(&cause)).transpose()?;
                has_lost_commits = true;
            }
            file.accept_loss();
        }

        has_lost_commits &= !planted(Mutant::TrustCutJournal);
        Ok(OpenedStore { store, rescue, commit_file, may_have_lost, has_lost_commits, has_lost_records })
    }

    /// Refuses damage, or makes sure that no later start trusts a store that no longer shows it.
    fn accept(&self, findings: &Findings, may_go_on: bool) -> Result<(), StartError> {
        let Some(what) = findings.text() else { return Ok(()) };
        if !may_go_on {
            return Err(damage::refusal(&what).into());
        }

        if findings.lost_commits.is_some() || findings.damaged.contains_key(&KeyspaceId::Node) {
            self.path.as_deref().map(damage::mark).transpose()?;
            tracing::error!(
                cause = what,
                "the store is damaged; what can be read is kept, and is completed from any other copies"
            );
        }
        Ok(())
    }

    /// The store has all that follows from what this start has found, so the next one need not find it again.
    pub(super) fn end_start(&mut self, store: &dyn Store) -> Result<(), StartError> {
        let marked = self.path.as_deref().filter(|path| damage::is_marked(path));
        if marked.is_some() || self.place.as_ref().is_some_and(DirectoryIdentity::is_copy) {
            store.sync()?;
        }
        marked.map(damage::unmark).transpose()?;
        self.place.as_mut().map(DirectoryIdentity::settle).transpose()?;
        Ok(())
    }
}

/// Phase 4: the new boot number is written, and it is known what the last run may have lost.
pub(super) struct NewRun {
    pub(super) store: Arc<dyn Store>,
    pub(super) storage: Storage,
    pub(super) hybrid: Arc<HybridClock>,
    pub(super) telemetry: Arc<Telemetry>,
    pub(super) generations: Arc<Generations>,
    pub(super) unverified: Unverified,
    pub(super) is_torn: bool,
    pub(super) is_copy: bool,
    /// The store may be older than what other clusters have seen of it, or it has had damage.
    pub(super) may_be_old: bool,
    pub(super) is_damaged: bool,
    pub(super) stamp_life: Boot,
    /// Where the last run ended, unless it is known that the store may lack writes.
    pub(super) last_run: Option<Position>,
    pub(super) earlier_release_ms: u64,
    pub(super) origin: Origin,
}

impl DataDirectory {
    fn origin_of_metadata(&self, options: &NodeOptions, copied: bool) -> Result<Origin, StartError> {
        let file = self.file("metadata");
        // A cluster without users or settings has no such file, but one with certificates nearly always has.
        let is_missing = self.born && file.as_ref().is_some_and(|file| !file.exists());
        let has_certificate = options.transport.certificates().is_some_and(|own| own.current().is_some());

        let found = match () {
            () if self.rebuild && is_missing => Origin::Rebuild,
            () if self.rebuild || copied || is_missing && has_certificate => Origin::Copy,
            () => Origin::LastRun,
        };
        Ok(metadata_manager::file::keep_origin(&file, found)?)
    }

    pub(super) fn begin_life(
        &mut self,
        options: &NodeOptions,
        opened: OpenedStore,
        cluster: &mut KeptCluster,
    ) -> Result<NewRun, StartError> {
        let OpenedStore { store, rescue, commit_file, may_have_lost, has_lost_commits, has_lost_records } =
            opened;
        let state = &cluster.state;
        let telemetry = Arc::new(Telemetry::default());
        let is_damaged = has_lost_commits || has_lost_records;
        let Boots { boot, counted, earlier_release_ms } =
            count_boot(&*store, self.identity.boot, is_damaged)?;
        self.identity.boot = boot;

        // An identity of an earlier run does not say how the last one has ended.
        let has_old_identity = self.before.as_ref().is_some_and(|before| before.boot < counted);
        let may_have_lost = may_have_lost || has_old_identity && !self.machine_went_on;
        let last_run =
            (!may_have_lost && !is_damaged && !self.rebuild).then(|| (counted, last_commit_number(&*store)));
        let copied = self.born && self.place.as_ref().is_some_and(DirectoryIdentity::is_copy);
        if copied {
            tracing::info!("the data directory is a copy: its vnodes take new replica ids");
        }
        let origin = self.origin_of_metadata(options, copied)?;

        // Other nodes may have seen later writes of this directory than it contains, or its parts are of different
        // moments: it was restored from a copy, or opened after a data loss was accepted.
        let mixed = copied
            || is_damaged
            || self.before.as_ref().is_some_and(|before| before.boot != counted)
            || commit_file
                .as_ref()
                .is_some_and(|commit_file| commit_file.is_not_of(last_commit_number(&*store)));
        let hybrid = Arc::new(HybridClock::new(options.clock.clone()));
        // The wall clock may have been set back since. New ids must still sort after existing ones.
        if let Err(error) = hybrid.observe(HybridTime::at_ms(last_commit_ms(&*store)? + 1)) {
            tracing::warn!(
                %error,
                "the clock has been set back since the last commit; new messages sort below older ones until it \
                 has caught up"
            );
        }

        let storage = Storage::start(
            store.clone(),
            options.durability,
            options.queue,
            options.placement,
            (options.clock.clone(), hybrid.clone()),
            telemetry.clone(),
            commit_file,
        )
        .map_err(|error| with_rescue(error, rescue.as_ref()))?;
        if let Some(rescue) = rescue {
            rescue.done();
        }
        if self.born && !self.stopped_cleanly() {
            // Syncs what the last run wrote without a sync; nothing else would.
            store.sync()?;
        }
        // A snapshot of a running node looks exactly like the result of a crash.
        let may_be_snapshot =
            !self.stopped_cleanly() && !planted(Mutant::IgnoreSnapshot) && !planted(Mutant::IgnoreOldCopy);
        if (may_have_lost || self.born && (mixed || may_be_snapshot)) && !planted(Mutant::ReuseActor) {
            // This must happen before the identity file records this start. If this start is interrupted, the next one
            // may find that the machine kept running, and would then keep replica ids that have to be replaced.
            forget_incarnations(&*store)?;
        }
        if self.born && mixed {
            renew_nonces(&*store, &options.randomness)?;
        }

        let is_shared = state.members().count() > 1;
        // If the directory was copied while the node ran, its files are of different moments, and it is unknown what is
        // missing.
        let has_failed = self.before.is_some() && !self.stopped_cleanly() && is_shared;
        let is_torn = copied && has_failed || has_lost_commits;
        let node = self.identity.node;
        let random = options.randomness.clone();
        let loss = match () {
            () if is_damaged && has_other_copies(state, node, cluster.copies(options)) => Loss::Consistency,
            () if is_damaged => Loss::Accepted,
            () if self.rebuild => Loss::Store,
            () if copied && is_shared => Loss::Writes,
            () => Loss::None,
        };
        let generations = Generations::load(store.clone(), storage.clone(), random, state, node, loss)?;
        if let Some(path) = self.path.as_deref().filter(|_| self.rebuild) {
            store.sync()?;
            next_identity::prepared(path)?;
            rebuild::prepared(path)?;
            tracing::info!("the store is new: the data of this node is fetched from the other replicas");
        }

        // Once the files are written, the next start cannot tell that writes may be missing.
        let may_lack_writes = may_have_lost || cluster.damaged_ring.is_some();
        let unverified = Unverified::begin(&*store, may_lack_writes && is_shared, state.held_set(node))?;
        cluster.damaged_ring.take().map(|ring| ring.replace_ring(state)).transpose()?;
        self.path.as_ref().map(|path| self.identity.keep(path)).transpose()?;

        let random = options.randomness.bytes().map_err(StartError::Randomness)?;
        let stamp_life = Boot(u32::from_be_bytes(random) & STAMP_LIFE_MASK);
        Ok(NewRun {
            store,
            storage,
            hybrid,
            telemetry,
            generations,
            unverified,
            is_torn,
            is_copy: copied && is_shared,
            may_be_old: self.born && mixed,
            is_damaged,
            stamp_life,
            last_run,
            earlier_release_ms,
            origin,
        })
    }
}
