//! Which thread commits, and what submitters are told if that fails.

use super::*;
use ringwork_core::module::store::TreeSlot;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_platform::files::NumberFile;
use ringwork_platform::spawner::Spawner;
use ringwork_platform::time::TimeSource;

/// On some kinds of damage the engine panics.
struct Panics(MemoryStore);

impl Store for Panics {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        self.0.open(keyspace)
    }
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.0.keyspaces()
    }
    fn commit(&self, _: &mut Vec<Write>) -> Result<(), StoreError> {
        panic!("planted")
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.0.drop_keyspace(keyspace)
    }
}

fn start(store: impl Store, durability: Durability, clock: Clock) -> (Storage, TreeSlot) {
    let slot = store.open(&KeyspaceId::Node).unwrap().slot;
    let clocks = (clock.clone(), Arc::new(HybridClock::new(clock)));
    let limits = QueueLimits { writes_max: 100, bytes_max: 10_000 };
    let (store, placement) = (Arc::new(store), Placement::Own(1));
    let started = Storage::start(store, durability, limits, placement, clocks, Arc::default(), None);
    (started.unwrap(), slot)
}

#[test]
fn a_committer_that_panics_leaves_nobody_waiting_and_says_that_the_store_has_failed() {
    let (storage, slot) = start(Panics(MemoryStore::new()), Durability::Os, Clock::system());
    // Receives whether the write was committed. If the callback is dropped, the channel is closed.
    let submit = || {
        let (sender, receiver) = std::sync::mpsc::channel();
        let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
        storage.submit_turn(vec![write], false, move |result| {
            let _ = sender.send(result.is_ok());
        });
        receiver
    };
    let waiting: Vec<_> = (0..50).map(|_| submit()).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let failure = runtime.block_on(storage.failure());
    assert!(failure.to_string().contains("panic"), "{failure}");
    let nobody = |receiver: std::sync::mpsc::Receiver<bool>| {
        // Long enough to be sure that no answer will come.
        let heard = receiver.recv_timeout(Duration::from_secs(20));
        matches!(heard, Ok(false) | Err(std::sync::mpsc::RecvTimeoutError::Disconnected))
    };
    assert!(waiting.into_iter().all(nobody), "who waited is told or dropped");
    assert!(nobody(submit()), "and so is who comes later");
    assert!(!storage.has_room());
}

#[test]
fn a_shard_whose_commit_panics_leaves_nobody_waiting_either() {
    actix_rt::System::new().block_on(async {
        let (storage, slot) = start(Panics(MemoryStore::new()), Durability::Os, Clock::system());
        let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
        spawner.adopt_current_thread();
        let submit = || {
            let (sender, receiver) = oneshot::channel();
            let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
            storage.submit_turn(vec![write], false, move |result| {
                let _ = sender.send(result.is_ok());
            });
            receiver
        };
        let waiting: Vec<_> = (0..5).map(|_| submit()).collect();
        for receiver in waiting {
            // Long enough to be sure that no answer will come.
            let heard = tokio::time::timeout(Duration::from_secs(20), receiver).await;
            assert_ne!(heard.expect("who waited is told or dropped"), Ok(true));
        }
        let failure = tokio::time::timeout(Duration::from_secs(20), storage.failure()).await;
        assert!(failure.expect("the store has failed").to_string().contains("panic"));
        assert_ne!(submit().await, Ok(true), "and nobody who comes later");
        assert!(!storage.has_room());
        spawner.stop();
    });
}

#[test]
fn storage_thread_commits_the_writes_of_an_ended_thread() {
    let (storage, slot) = start(MemoryStore::new(), Durability::Os, Clock::system());
    let (sender, receiver) = std::sync::mpsc::channel();
    let system = actix_rt::System::new();
    system.block_on(async {
        let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
        spawner.adopt_current_thread();
        let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
        storage.submit_turn(vec![write], false, move |_| {
            let _ = sender.send(std::thread::current().id());
        });
        spawner.stop();
    });
    drop(system);
    let by = receiver.recv_timeout(Duration::from_secs(20)).unwrap();
    assert_ne!(by, std::thread::current().id());
}

#[tokio::test]
async fn an_idle_committer_waits_for_the_stop() {
    let (storage, _) = start(MemoryStore::new(), Durability::Os, Clock::system());

    // The committer wakes up between the two steps of a stop.
    storage.0.stopping.store(true, Ordering::Relaxed);
    assert!(storage.0.work().is_some());
    storage.stop().await.unwrap();
}

thread_local! {
    /// The commits to `Takes` that this thread has done.
    static COMMITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// A store whose commits take a given time, on a clock that only commits advance.
struct Takes(MemoryStore, Arc<AtomicU64>, Arc<AtomicU64>);

impl Store for Takes {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        self.0.open(keyspace)
    }
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.0.keyspaces()
    }
    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        COMMITS.set(COMMITS.get() + 1);
        self.2.fetch_add(self.1.load(Ordering::SeqCst), Ordering::SeqCst);
        self.0.commit(writes)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.0.drop_keyspace(keyspace)
    }
}

struct Milliseconds(Arc<AtomicU64>);

impl TimeSource for Milliseconds {
    fn wall_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
    fn moment(&self) -> Moment {
        Duration::from_millis(self.0.load(Ordering::SeqCst))
    }
}

/// Whether the calling thread commits a write of this size.
async fn commits_here(storage: &Storage, slot: TreeSlot, bytes: usize, sync: bool) -> bool {
    let ((sender, receiver), before) = (oneshot::channel(), COMMITS.get());
    let value = Some(Bytes::from(vec![7; bytes]));
    storage.submit_turn(
        vec![Write { tree: slot, key: Bytes::from_static(b"k"), value }],
        sync,
        move |result| {
            let _ = sender.send(result.map(|_| std::thread::current().id()));
        },
    );
    let called_on = receiver.await.unwrap().unwrap();
    assert_eq!(called_on == std::thread::current().id(), is_shard(), "a shard runs its own callbacks");
    COMMITS.get() > before
}

/// A store whose syncs beside commits end as they are told. It counts the other syncs.
struct SyncsSlowly(MemoryStore, crossbeam_channel::Receiver<Result<(), StoreError>>, Arc<AtomicU64>);

impl Store for SyncsSlowly {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        self.0.open(keyspace)
    }
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.0.keyspaces()
    }
    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        self.0.commit(writes)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.2.fetch_add(1, Ordering::SeqCst);
        self.0.sync()
    }
    fn sync_beside_commits(&self) -> Result<(), StoreError> {
        self.1.recv().unwrap_or(Ok(()))
    }
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.0.drop_keyspace(keyspace)
    }
}

#[tokio::test]
async fn staged_writes_go_on_during_a_sync_and_do_not_count_as_synced_by_it() {
    let (end_sync, ends) = crossbeam_channel::bounded(0);
    let awaited = Arc::new(AtomicU64::new(0));
    let (storage, tree) =
        start(SyncsSlowly(MemoryStore::new(), ends, awaited.clone()), Durability::Sync, Clock::system());
    let write = async |synced: tokio::sync::oneshot::Sender<()>| {
        let (written, is_written) = tokio::sync::oneshot::channel();

        let writes = vec![Write { tree, key: "key".into(), value: None }];
        storage.submit_staged(writes, || _ = written.send(()), Some(Box::new(|| _ = synced.send(()))));
        is_written.await.unwrap();
    };

    let (synced, mut first) = tokio::sync::oneshot::channel();
    write(synced).await;
    while storage.0.telemetry.storage_syncs.value() == 0 {
        tokio::task::yield_now().await;
    }
    let (synced, second) = tokio::sync::oneshot::channel();
    write(synced).await;
    assert!(first.try_recv().is_err());
    assert_eq!((awaited.load(Ordering::SeqCst), storage.last_acknowledged()), (0, 0));

    for result in [Ok(()), Err(StoreError::Broken("planted".to_owned()))] {
        end_sync.send_timeout(result, Duration::from_secs(30)).unwrap();
    }
    assert!(first.await.is_ok() && second.await.is_err());
    assert_eq!(storage.last_acknowledged(), 1);
    assert!(storage.failure().await.to_string().contains("planted"));
}

#[tokio::test]
async fn commits_go_on_while_an_acknowledgement_waits_for_its_sync() {
    let (end_sync, ends) = crossbeam_channel::bounded(0);
    let under_lock = Arc::new(AtomicU64::new(0));
    let store = SyncsSlowly(MemoryStore::new(), ends, under_lock.clone());
    let (storage, tree) = start(store, Durability::Os, Clock::system());
    let writes = |count| Vec::from_iter((0..count).map(|_| Write { tree, key: "key".into(), value: None }));

    // This also shows that all earlier writes are committed.
    let write_staged = async || {
        let (written, is_written) = oneshot::channel();
        storage.submit_staged(writes(1), || _ = written.send(()), None);
        tokio::time::timeout(Duration::from_secs(30), is_written).await.unwrap().unwrap();
    };
    let (notify, mut notified) = tokio::sync::mpsc::unbounded_channel();
    let write = async |name: &'static str, count, sync| {
        let notify = notify.clone();
        storage.submit(writes(count), sync, move |result| {
            let _ = notify.send((name, result.ok().map(|committed| committed.durable)));
        });
        write_staged().await;
    };

    write("first", 1, true).await;
    while storage.0.telemetry.storage_syncs.value() == 0 {
        tokio::task::yield_now().await;
    }
    write("unsynced", 100, false).await;
    write("during the sync", 1, true).await;
    assert!(notified.try_recv().is_err(), "notifications keep their order");
    assert!(!storage.has_room(), "their writes count toward the limit");

    end_sync.send_timeout(Ok(()), Duration::from_secs(30)).unwrap();
    assert_eq!(notified.recv().await, Some(("first", Some(true))));
    assert_eq!(notified.recv().await, Some(("unsynced", Some(false))));
    write_staged().await;
    assert!(notified.try_recv().is_err() && storage.has_room());

    let error = StoreError::Broken("planted".to_owned());
    end_sync.send_timeout(Err(error), Duration::from_secs(30)).unwrap();
    assert_eq!(notified.recv().await, Some(("during the sync", None)));
    assert_eq!(under_lock.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn commits_wait_only_for_a_late_sync() {
    let (end_sync, ends) = crossbeam_channel::bounded(0);
    let (now, awaited) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let store = SyncsSlowly(MemoryStore::new(), ends, awaited.clone());
    let clock = Clock::of(Arc::new(Milliseconds(now.clone())));
    let (storage, slot) = start(store, Durability::Interval(Duration::from_secs(1)), clock);
    let awaited_at = async |now_ms| {
        now.store(now_ms, Ordering::SeqCst);
        commits_here(&storage, slot, 1, false).await;
        storage.barrier(false).await.unwrap();
        awaited.load(Ordering::SeqCst)
    };

    assert_eq!(awaited_at(500).await, 0, "a sync has begun");
    assert_eq!(awaited_at(999).await, 0);
    assert_eq!(awaited_at(1000).await, 1, "it has not ended");

    let error = StoreError::Broken("planted".to_owned());
    end_sync.send_timeout(Err(error), Duration::from_secs(30)).unwrap();
    assert!(storage.failure().await.to_string().contains("planted"));
}

#[test]
fn a_shard_commits_little_itself_and_leaves_to_the_thread_what_may_take_long() {
    actix_rt::System::new().block_on(async {
        let (takes, now) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let store = Takes(MemoryStore::new(), takes.clone(), now.clone());
        let clock = Clock::of(Arc::new(Milliseconds(now.clone())));
        let (storage, slot) = start(store, Durability::Interval(Duration::from_secs(3600)), clock);
        assert!(!commits_here(&storage, slot, 1, false).await, "this thread is no shard yet");
        // The storage thread may still hold the lock, or may have been called for a sync. It notifies the submitter
        // before it releases the lock, and on a single processor it may be preempted by that submitter each time.
        let until_here = async || {
            for _ in 0..1000 {
                if commits_here(&storage, slot, 1, false).await {
                    return true;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            false
        };
        let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
        spawner.adopt_current_thread();
        assert!(until_here().await);
        assert!(!commits_here(&storage, slot, 1, true).await, "a sync");
        assert!(!commits_here(&storage, slot, SHARD_BYTES_MAX + 1, false).await, "many bytes");
        assert!(until_here().await);

        takes.store(SLOW_COMMIT.as_millis() as u64 + 1, Ordering::SeqCst);
        assert!(until_here().await, "nobody knew");
        takes.store(0, Ordering::SeqCst);
        assert!(!commits_here(&storage, slot, 1, false).await, "the engine is slow at the moment");
        let pause = SHARD_PAUSE_TIMES as u64 * (SLOW_COMMIT.as_millis() as u64 + 1);
        now.fetch_add(pause - 1, Ordering::SeqCst);
        assert!(!commits_here(&storage, slot, 1, false).await, "it stands still a twentieth at most");
        now.fetch_add(1, Ordering::SeqCst);
        assert!(until_here().await);

        takes.store(60_000, Ordering::SeqCst);
        assert!(until_here().await);
        takes.store(0, Ordering::SeqCst);
        assert!(!commits_here(&storage, slot, 1, false).await);
        now.fetch_add(SHARD_PAUSE_MAX.as_millis() as u64, Ordering::SeqCst);
        assert!(until_here().await, "a minute is not paid for with twenty");
        storage.stop().await.unwrap();
        spawner.stop();
    });
}

#[test]
fn with_durability_sync_no_shard_waits_for_the_disk() {
    actix_rt::System::new().block_on(async {
        let (storage, slot) = start(
            Takes(MemoryStore::new(), Arc::default(), Arc::default()),
            Durability::Sync,
            Clock::system(),
        );
        let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
        spawner.adopt_current_thread();
        assert!(!commits_here(&storage, slot, 1, false).await);
        storage.stop().await.unwrap();
        spawner.stop();
    });
}

#[test]
fn commit_file_follows_the_store_after_power_loss() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("commit-mark");
    let commit_file = |boot_unchanged| LastCommitFile::new(NumberFile::open(&path).unwrap(), boot_unchanged);
    commit_file(true).advance(187).unwrap();
    assert!(commit_file(true).check(185).is_err(), "on a machine that went on, nothing can be gone");
    commit_file(false).check(185).unwrap(); // the machine was restarted, and two commits had not been synced
    commit_file(true).check(185).unwrap(); // this run ended before its first commit
    commit_file(true).advance(186).unwrap();
    assert!(commit_file(true).check(185).is_err());
}
