//! Damage to the files of the disk store. The store has all synced rows afterwards, or knows which it may lack. What
//! only looks like damage, because of a crash at a bad moment, is none.

mod sweep;

use super::disk::{DiskOptions, DiskStore};
use bytes::Bytes;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::internal::integrity::Integrity;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const VALUE_BYTES: usize = 100_000;

fn id(partition: u16) -> KeyspaceId {
    KeyspaceId::Vnode { service: "test".into(), partition: Partition(partition), generation: Generation(0) }
}

fn open(directory: &Path, expected: bool) -> Result<DiskStore, StoreError> {
    // Other tests start programs. A child has this process's locks until it has begun to run its own.
    let options = DiskOptions { directory: directory.join("store"), cache_bytes: 1 << 20 };
    let attempt = || DiskStore::open(&options, expected);
    (0..20)
        .map(|_| attempt())
        .find(|opened| !matches!(opened, Err(StoreError::Locked(_))))
        .unwrap_or_else(attempt)
}

/// Bytes that cannot be compressed.
fn noise(seed: u32) -> Bytes {
    let mut state = u64::from(seed) * 2 + 1;
    let words = (0..VALUE_BYTES / 8).flat_map(|_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state ^ (state >> 29)).to_be_bytes()
    });
    words.collect()
}

fn fill(store: &DiskStore, partitions: std::ops::Range<u16>, values: u32) {
    for partition in partitions {
        let tree = store.open(&id(partition)).unwrap().slot;
        for number in 0..values {
            let key = Bytes::copy_from_slice(&number.to_be_bytes());
            store.commit(&mut vec![Write { tree, key, value: Some(noise(number)) }]).unwrap();
        }
    }
}

/// A store of three keyspaces with tables, closed cleanly.
fn filled(directory: &Path) {
    let store = open(directory, false).unwrap();
    fill(&store, 1..4, 10);
    for partition in 1..4 {
        store.flush(&id(partition));
    }
    store.writer().begin_journal().unwrap();
    store.writer().remove_flushed_journals().unwrap();
    store.sync().unwrap();
}

fn files_below(folder: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_below(&path));
        } else {
            found.insert(path);
        }
    }
    found
}

pub(super) fn tables(directory: &Path) -> Vec<PathBuf> {
    let all = files_below(&directory.join("store/keyspaces"));
    all.into_iter().filter(|path| path.parent().unwrap().ends_with("tables")).collect()
}

fn copy(from: &Path, to: &Path) {
    for path in files_below(from) {
        let target = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        // A merge may remove an old list of tables meanwhile.
        let _ = fs::copy(path, target);
    }
    for path in fs::read_dir(from.join("store/keyspaces")).unwrap() {
        let number = path.unwrap().file_name();
        fs::create_dir_all(to.join("store/keyspaces").join(number).join("tables")).unwrap();
    }
}

fn assert_named(directory: &Path, path: &Path, damage: &str) {
    let error = open(directory, true).err();
    let error = error.unwrap_or_else(|| panic!("{damage} of {} was not noticed", path.display()));
    assert!(matches!(error, StoreError::Damaged(_)), "{error:?}");
    let message = error.to_string();
    assert!(message.contains(path.to_str().unwrap()), "{damage} of {}: {message}", path.display());
    assert!(message.contains("Way out"), "{message}");
}

#[test]
fn a_copy_without_its_lock_opens() {
    let directory = tempfile::tempdir().unwrap();
    filled(directory.path());
    fs::remove_file(directory.path().join("store/lock")).unwrap();
    open(directory.path(), true).unwrap();
}

#[test]
fn a_keyspace_that_is_gone_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, keyspaces) = (directory.path(), directory.path().join("store/keyspaces"));
    filled(directory);

    for gone in [keyspaces.join("2/current"), keyspaces.join("2"), keyspaces.clone()] {
        fs::rename(&gone, directory.join("aside")).unwrap();
        assert_named(directory, &gone, "loss");
        let _ = fs::remove_dir(&gone);
        fs::rename(directory.join("aside"), &gone).unwrap();
    }
    open(directory, true).unwrap();
}

#[test]
fn a_table_in_the_wrong_place_is_not_read() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), false).unwrap();
    for partition in 1..3 {
        fill(&store, partition..partition + 1, partition.into());
        store.flush(&id(partition));
    }
    drop(store);
    let table = |number| directory.path().join(format!("store/keyspaces/{number}/tables/0"));
    fs::copy(table(1), table(2)).unwrap();

    let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
    let store = DiskStore::open_damaged(&options, true, u64::MAX, |_| Ok::<_, StoreError>(())).unwrap();
    assert!(!matches!(store.open(&id(2)).unwrap().tree.get(&1u32.to_be_bytes()), Ok(None)));
}

#[test]
fn rows_leave_the_journal_before_deletions_are_forgotten() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), false).unwrap();
    store.flush_deletions_within(Duration::from_secs(20));
    fill(&store, 1..2, 1);
    assert!(comes_true(|| store.tables(&id(1)) > 0));
}

fn comes_true(condition: impl Fn() -> bool) -> bool {
    let pause = || crossbeam_channel::never::<()>().recv_timeout(Duration::from_millis(100));
    (0..600).any(|_| pause().is_err() && condition())
}

#[test]
fn damage_is_found_in_the_background() {
    let directory = tempfile::tempdir().unwrap();
    filled(directory.path());
    let store = open(directory.path(), true).unwrap();
    let table = directory.path().join("store/keyspaces/2/tables/0");
    File::options().write(true).open(&table).unwrap().write_all_at(b"rot", 5 * VALUE_BYTES as u64).unwrap();

    store.scrub_every(Duration::from_secs(1), u64::MAX);
    assert!(comes_true(|| !store.damaged().is_empty()));
    assert_eq!(Vec::from_iter(store.damaged().into_keys()), [id(2)]);

    // The rows on both sides of the damage are saved, and the table is kept as it is.
    let damaged = fs::read(&table).unwrap();
    store.salvage(&id(2)).unwrap();
    let tree = store.open(&id(2)).unwrap().tree;
    let has = |number: u32| tree.get(&number.to_be_bytes()).unwrap().is_some();
    assert_eq!([0, 9].map(has), [true; 2]);
    assert!(!(0..10).all(has) && store.damaged().is_empty());
    let kept = files_below(&directory.path().join("store.damaged"));
    assert!(kept.iter().any(|path| fs::read(path).unwrap() == damaged), "{kept:?}");
}

/// The files of a new store of this or an earlier release, in order. The machine may go down between any two.
#[test]
fn a_first_start_that_broke_off_does_not_stop_the_next() {
    let whole = tempfile::tempdir().unwrap();
    drop(open(whole.path(), false).unwrap());
    let version = fs::read(whole.path().join("store/version")).unwrap();
    let steps: [(&str, Option<&[u8]>); 7] = [
        ("lock", Some(b"")),
        ("keyspaces", None),
        ("0.jnl", Some(&[0; 5000])),
        ("version", Some(b"")),
        ("version", Some(&version)),
        ("keyspaces/0/tables", None),
        ("keyspaces/0/v0", Some(b"SFA")),
    ];
    for (broken_off, is_earlier) in (1..=steps.len()).flat_map(|step| [(step, false), (step, true)]) {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("store");
        fs::create_dir(&store).unwrap();
        for (name, content) in &steps[..broken_off] {
            match content {
                Some(content) if is_earlier && *content == version => {
                    fs::write(store.join(name), b"FJL\x03").unwrap()
                }
                Some(content) => fs::write(store.join(name), content).unwrap(),
                None => fs::create_dir_all(store.join(name)).unwrap(),
            }
        }
        let store = open(directory.path(), false).unwrap_or_else(|error| panic!("{broken_off}: {error}"));
        fill(&store, 1..2, 1);
        drop(store);
        assert_eq!(open(directory.path(), true).unwrap().keyspaces().unwrap(), [id(1)]);
    }
}

#[test]
fn an_interrupted_creation_or_removal_does_not_stop_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let keyspaces = directory.join("store/keyspaces");
    let store = open(directory, false).unwrap();
    // So little data that nothing is flushed or compacted while the files are copied.
    fill(&store, 1..3, 1);
    store.flush(&id(2));

    // The handle keeps the files of the removed keyspace. This is the state after the engine's first step of the
    // removal.
    let held = store.open(&id(2)).unwrap();
    store.drop_keyspace(&id(2)).unwrap();
    let crashed = directory.join("crashed");
    copy(directory, &crashed);
    fs::remove_file(crashed.join("store/keyspaces/2/current")).unwrap();
    drop(open(&crashed, true).unwrap());
    assert!(!crashed.join("store/keyspaces/2").exists());
    drop(open(&crashed, true).unwrap());
    drop((held, store));
    assert!(!keyspaces.join("2").exists());

    // A keyspace whose creation was interrupted after its first version.
    fs::create_dir_all(keyspaces.join("7/tables")).unwrap();
    fs::write(keyspaces.join("7/v0"), b"SFA").unwrap();
    let store = open(directory, true).unwrap();
    assert!(!keyspaces.join("7").exists());

    fill(&store, 5..7, 1);
    store.drop_keyspace(&id(5)).unwrap();
    drop(store);
    let store = open(directory, true).unwrap();
    assert_eq!(store.keyspaces().unwrap(), [id(1), id(6)]);
}

#[test]
fn an_open_store_is_locked_and_not_called_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), false).unwrap();
    fill(&store, 1..2, 1);
    assert!(matches!(open(directory.path(), true).err(), Some(StoreError::Locked(_))));
}

#[test]
fn a_database_that_was_moved_away_is_begun_anew() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let store = open(directory, false).unwrap();
    fill(&store, 1..2, 1);
    drop(store);
    fs::rename(directory.join("store"), directory.join("aside")).unwrap();
    drop(open(directory, false).unwrap());
    open(directory, true).unwrap();
}
