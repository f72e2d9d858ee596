//! Damage to the files of the disk store, one kind after the other. Each stops the start with the file's name and a way
//! out. What only looks like damage, because of a crash at a bad moment, does not. Journals are not tested here: the
//! last-commit file detects a lost end.

use super::disk::{DiskOptions, DiskStore};
use bytes::Bytes;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const VALUE_BYTES: usize = 100_000;

fn id(partition: u16) -> KeyspaceId {
    KeyspaceId::Vnode { service: "test".into(), partition: Partition(partition), generation: Generation(0) }
}

fn open(directory: &Path, expected: bool) -> Result<DiskStore, StoreError> {
    DiskStore::open(&DiskOptions { directory: directory.join("store"), cache_bytes: 1 << 20 }, expected)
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

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Whether a version file is the one that `current` names.
fn is_current(version: &Path) -> bool {
    let current = fs::read(version.with_file_name("current")).unwrap();
    name(version) == format!("v{}", u64::from_le_bytes(current[..8].try_into().unwrap()))
}

pub(super) fn tables(directory: &Path) -> Vec<PathBuf> {
    let all = files_below(&directory.join("store/keyspaces"));
    all.into_iter().filter(|path| path.parent().unwrap().ends_with("tables")).collect()
}

fn copy(from: &Path, to: &Path) {
    for path in files_below(from) {
        let target = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(path, target).unwrap();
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

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

#[test]
fn damage_of_any_file_stops_the_start_and_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    filled(directory);

    let mut seen = BTreeSet::new();
    for path in files_below(&directory.join("store")) {
        let kind = match name(&path) {
            "lock" | "oldest-journal" => continue,
            name if name.ends_with(".wal") => continue,
            "current" => "current",
            "version" => "version marker",
            // Older versions are never read again, and the engine deletes them at its next start.
            name if name.starts_with('v') && !is_current(&path) => continue,
            name if name.starts_with('v') => "version",
            _ => "table",
        };

        let whole = fs::read(&path).unwrap();
        let last = whole.len() - 1;
        // Testing every byte would be too slow. For tables, three positions are enough.
        let step = if kind == "table" { last.div_ceil(2) } else { last.div_ceil(10) };
        for at in (0..whole.len()).step_by(step).chain([last]) {
            flip(&path, at);
            assert_named(directory, &path, &format!("byte {at}"));
            fs::write(&path, &whole).unwrap();
        }

        for length in [0, last] {
            fs::write(&path, &whole[..length]).unwrap();
            assert_named(directory, &path, &format!("{length} bytes left"));
        }

        fs::remove_file(&path).unwrap();
        let named = if kind == "version marker" { path.parent().unwrap() } else { &path };
        assert_named(directory, named, "loss");
        fs::write(&path, &whole).unwrap();
        seen.insert(kind);
    }

    assert_eq!(seen, BTreeSet::from(["current", "table", "version", "version marker"]));
    assert!(tables(directory).len() >= 3);
    let store = open(directory, true).unwrap();
    let tree = store.open(&id(2)).unwrap().tree;
    assert_eq!(tree.get(&7u32.to_be_bytes()).unwrap(), Some(noise(7)), "whole again, it opens");
}

#[test]
fn a_copy_without_its_lock_opens() {
    let directory = tempfile::tempdir().unwrap();
    filled(directory.path());
    fs::remove_file(directory.path().join("store/lock")).unwrap();
    open(directory.path(), true).unwrap();
}

#[test]
fn a_keyspace_that_is_gone_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let store = open(directory, false).unwrap();
    fill(&store, 1..3, 1);
    drop(store);
    let names = directory.join("store/keyspaces/0");
    fs::rename(&names, directory.join("aside")).unwrap();
    assert_named(directory, &names.join("current"), "loss");
    fs::rename(directory.join("aside"), &names).unwrap();
    fs::rename(directory.join("store/keyspaces"), directory.join("aside")).unwrap();
    assert_named(directory, &directory.join("store/keyspaces"), "loss");
    fs::rename(directory.join("aside"), directory.join("store/keyspaces")).unwrap();
    // The engine would create these keyspaces again, without data.
    for number in ["0", "1", "2"] {
        let current = directory.join("store/keyspaces").join(number).join("current");
        let whole = fs::read(&current).unwrap();
        fs::remove_file(&current).unwrap();
        assert_named(directory, &current, "loss");
        fs::write(&current, whole).unwrap();
    }
    open(directory, true).unwrap();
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
