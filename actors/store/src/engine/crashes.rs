//! A crash or a full disk at every write and sync of a store, from the conversion of an earlier release's journal to a
//! merge of tables. The test runs itself under strace, which injects the fault. Then the store has a prefix of the
//! commits, each of them whole, with all that were acknowledged. After a power loss it has all that were synced.

use super::disk::{DiskOptions, DiskStore};
use super::rescue::{JournalRescue, journals};
use crate::COMMIT_NUMBER_KEY;
use ringwork_core::ids::{Boot, Generation, Partition};
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, StoreError, Write};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

const STORE_VARIABLE: &str = "RINGWORK_CRASHING_STORE";
const CALLS: [&str; 7] = ["write", "pwrite64", "fsync", "fdatasync", "ftruncate", "/^rename", "/^unlink"];
/// strace counts the calls of each thread. The test's thread begins with more writes than the harness makes.
const SKIPPED_WRITES: usize = 16;
/// The commits that an earlier release has made.
const EARLIER: u8 = 2;

fn id(partition: u16) -> KeyspaceId {
    KeyspaceId::Vnode { service: "test".into(), partition: Partition(partition), generation: Generation(0) }
}

fn open(store: &Path) -> Result<DiskStore, StoreError> {
    DiskStore::open(&DiskOptions { directory: store.to_owned(), cache_bytes: 1 << 20 }, true)
}

/// A commit overwrites a row, adds two, and removes one.
fn rows(number: u8) -> [([u8; 2], Option<[u8; 1]>); 4] {
    [
        ([0, 0], Some([number])),
        ([1, number], Some([number])),
        ([2, number], Some([1])),
        ([2, number - 1], None),
    ]
}

fn commit(store: &DiskStore, number: u8) -> Result<(), StoreError> {
    let mut writes = Vec::new();
    for partition in [1, 2] {
        let tree = store.open(&id(partition))?.slot;
        for (key, value) in rows(number) {
            writes.push(Write {
                tree,
                key: key.to_vec().into(),
                value: value.map(|value| value.to_vec().into()),
            });
        }
    }
    store.commit(&mut writes)
}

/// Writes through the engine's own journal.
fn as_earlier_release(store: &Path) {
    let database = fjall::Database::builder(store).open().unwrap();
    for number in 1..=EARLIER {
        let mut batch = database.batch();
        for partition in [1, 2] {
            let keyspace = database.keyspace(&id(partition).to_string(), Default::default).unwrap();
            for (key, value) in rows(number) {
                match value {
                    Some(value) => batch.insert(&keyspace, key, value),
                    None => batch.remove(&keyspace, key),
                }
            }
        }
        batch.commit().unwrap();
    }
    drop(database);

    // The rest is zeros, which take long to copy.
    File::options().write(true).open(store.join("0.jnl")).unwrap().set_len(4096).unwrap();
}

fn scan(store: &DiskStore, partition: u16) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push([key, value].concat());
        Flow::Continue(())
    };
    store
        .open(&id(partition))
        .unwrap()
        .tree
        .scan(&KeyRange::all(), Direction::Ascending, &mut visit)
        .unwrap();
    found
}

/// The last commit of a store. Checks that it has exactly the commits up to that one.
fn last_commit(store: &Path, what: &str) -> u8 {
    let store = open(store).unwrap_or_else(|error| panic!("{what}: {error}"));
    let last = scan(&store, 1)[0][2];

    let added = (1..=last).map(|number| vec![1, number, number]);
    let expected: Vec<_> = [vec![0, 0, last]].into_iter().chain(added).chain([vec![2, last, 1]]).collect();
    assert_eq!([scan(&store, 1), scan(&store, 2)], [expected.clone(), expected], "{what}");
    last
}

/// What runs under strace. Questions for files show in the trace how far it has come.
fn work(store: &Path) -> Result<(), StoreError> {
    (0..SKIPPED_WRITES).for_each(|_| fs::write("/dev/null", "-").unwrap());
    let store = open(store)?;
    let writer = store.writer();
    let [one, two] = [1, 2].map(|partition| writer.keyspace(&id(partition).to_string()).unwrap());

    let steps: [&dyn Fn() -> Result<(), StoreError>; 7] = [
        &|| writer.sync().map(|()| _ = Path::new("synced").exists()),
        &|| writer.flush(&one),
        &|| writer.begin_journal(),
        &|| writer.flush(&two).and_then(|()| writer.remove_flushed_journals()),
        &|| writer.flush(&one).and_then(|()| writer.remove_flushed_journals()),
        &|| writer.attempt("merging", || one.rewrite()),
        &|| writer.sync().map(|()| _ = Path::new("synced").exists()),
    ];
    for (step, number) in steps.into_iter().zip(EARLIER + 1..) {
        // It goes on after a failure, which must have no further effect.
        let _ = commit(&store, number).map(|()| Path::new("acknowledged").exists());
        let _ = step();
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Loses the first record of each journal that was written after its last sync, or tears it.
fn lose_power(store: &Path, trace: &str, tears: bool) {
    for journal in journals(store) {
        let name = format!("/{}>", journal.file_name().unwrap().display());
        let calls: Vec<_> = trace.lines().filter(|line| line.contains(&name)).collect();
        let is_sync = |line: &&str| line.contains("sync(") && line.ends_with("= 0");
        let unsynced = &calls[calls.iter().rposition(is_sync).unwrap_or(0)..];
        let Some(write) = unsynced.iter().find(|line| line.contains("pwrite64(")) else { continue };

        let offset: u64 =
            write.rsplit(", ").next().unwrap().split([')', ' ']).next().unwrap().parse().unwrap();
        let file = File::options().write(true).open(journal).unwrap();
        if tears { file.write_all_at(&[0; 40], offset + 60) } else { file.set_len(offset) }.unwrap();
    }
    JournalRescue::prepare(store, Some(Boot(2)), true).unwrap().unwrap().done();
}

fn at_every_call(test: &str, fault: &str) {
    if let Some(store) = std::env::var_os(STORE_VARIABLE) {
        return drop(work(store.as_ref()));
    }
    if !Command::new("strace").arg("true").output().is_ok_and(|output| output.status.success()) {
        // Not `eprintln!`, whose output the harness hides.
        let note = format!("SKIPPED {test}: it needs strace\n");
        return std::io::Write::write_all(&mut std::io::stderr(), note.as_bytes()).unwrap();
    }

    let earlier = tempfile::tempdir().unwrap();
    as_earlier_release(earlier.path());
    let is_injected = |call: &str, number: usize| {
        let directory = tempfile::tempdir().unwrap();
        let [store, unpowered, trace] =
            ["store", "unpowered", "trace"].map(|name| directory.path().join(name));
        copy(earlier.path(), &store);

        // With a filter for the status, a call is one line even if those of other threads overlap it.
        let what = format!("inject={call}:{fault}:when={number}");
        let mut strace = Command::new("strace");
        strace.args([
            "-fy",
            "-e",
            "status=!detached",
            "-e",
            &format!("trace=/stat,{}", CALLS.join(",")),
            "-e",
            &what,
        ]);
        strace.arg("-o").arg(&trace).arg(std::env::current_exe().unwrap()).arg(format!("crashes::{test}"));
        strace.env(STORE_VARIABLE, &store).output().unwrap();

        let trace = fs::read_to_string(trace).unwrap();
        let acknowledged = |trace: &str| EARLIER + trace.matches("\"acknowledged\"").count() as u8;
        let synced = acknowledged(trace.rsplit_once("\"synced\"").unwrap_or_default().0);
        let is_killed = trace.contains("killed by SIGKILL");
        if is_killed {
            copy(&store, &unpowered);
            lose_power(&unpowered, &trace, number.is_multiple_of(2));
            assert!(last_commit(&unpowered, &what) >= synced, "{what}, and a power loss");
        }
        assert!(last_commit(&store, &what) >= acknowledged(&trace), "{what}");
        is_killed || trace.contains("(INJECTED)")
    };

    for call in CALLS {
        let first = if call == "write" { SKIPPED_WRITES + 1 } else { 1 };
        assert!(
            (first..).take_while(|number| is_injected(call, *number)).count() > 1,
            "{call} is hardly called"
        );
    }
}

#[test]
fn a_crash_at_every_call() {
    at_every_call("a_crash_at_every_call", "signal=KILL");
}

#[test]
fn a_full_disk_at_every_call() {
    at_every_call("a_full_disk_at_every_call", "error=ENOSPC");
}

#[test]
fn a_torn_journal_of_an_earlier_release_is_cut() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("store");
    as_earlier_release(&store);
    let mut journal = fs::read(store.join("0.jnl")).unwrap();
    let end = journal.iter().rposition(|byte| *byte != 0).unwrap();
    journal[end - 14] ^= 1;
    fs::write(store.join("0.jnl"), journal).unwrap();

    assert!(JournalRescue::prepare(&store, Some(Boot(2)), true).unwrap().unwrap().is_cut());
    assert_eq!(last_commit(&store, "cut"), EARLIER - 1);
}

#[test]
fn removed_rows_stay_away_when_no_table_is_left() {
    let directory = tempfile::tempdir().unwrap();
    as_earlier_release(directory.path());
    let store = open(directory.path()).unwrap();
    let tree = store.open(&id(1)).unwrap().slot;
    let removal = |row: Vec<u8>| Write { tree, key: row[..2].to_vec().into(), value: None };
    store.commit(&mut scan(&store, 1).into_iter().map(removal).collect()).unwrap();

    store.writer().begin_journal().unwrap();
    store.flush(&id(1));
    store.writer().keyspace(&id(1).to_string()).unwrap().rewrite().unwrap();
    store.writer().remove_flushed_journals().unwrap();
    assert_eq!(store.tables(&id(1)), 0);

    drop(store);
    assert!(scan(&open(directory.path()).unwrap(), 1).is_empty());
}

#[test]
fn a_new_keyspace_gets_no_rows_of_a_dropped_one() {
    let directory = tempfile::tempdir().unwrap();
    as_earlier_release(directory.path());
    let store = open(directory.path()).unwrap();
    commit(&store, 3).unwrap();
    store.drop_keyspace(&id(2)).unwrap();
    drop(store);

    for _ in 0..2 {
        let store = open(directory.path()).unwrap();
        assert!(scan(&store, 3).is_empty());
    }
}

#[test]
fn damage_before_the_last_journal_is_named() {
    let directory = tempfile::tempdir().unwrap();
    as_earlier_release(directory.path());
    let store = open(directory.path()).unwrap();
    for number in 3..6 {
        commit(&store, number).unwrap();
        store.writer().begin_journal().unwrap();
    }
    drop(store);

    let (middle, refusal) =
        (directory.path().join("1.wal"), || open(directory.path()).err().unwrap().to_string());
    File::options().write(true).open(&middle).unwrap().write_all_at(b"?", 30).unwrap();
    assert!(refusal().contains("1.wal is damaged"), "{}", refusal());
    File::create(&middle).unwrap();
    assert!(refusal().contains("1.wal is damaged"), "{}", refusal());

    fs::remove_file(middle).unwrap();
    assert!(refusal().contains("1.wal is missing"), "{}", refusal());
    fs::remove_file(directory.path().join("0.wal")).unwrap();
    assert!(refusal().contains("0.wal is missing"), "{}", refusal());
}

#[test]
fn a_table_does_not_hide_lost_commits() {
    let directory = tempfile::tempdir().unwrap();
    as_earlier_release(directory.path());
    let store = open(directory.path()).unwrap();
    let tree = store.open(&KeyspaceId::Node).unwrap().slot;
    let ends = [1, 2, 3].map(|number| {
        let value = Some(vec![number].into());
        store.commit(&mut vec![Write { tree, key: COMMIT_NUMBER_KEY.into(), value }]).unwrap();
        store.writer().journal_bytes()
    });
    store.flush(&KeyspaceId::Node);
    drop(store);

    let journal = File::options().write(true).open(directory.path().join("0.wal")).unwrap();
    journal.set_len(ends[1]).unwrap();
    fs::remove_file(directory.path().join(super::commit_log::SYNCED_FILE)).unwrap();
    let refusal = open(directory.path()).err().unwrap().to_string();
    assert!(refusal.contains("0.wal is damaged"), "{refusal}");
}
