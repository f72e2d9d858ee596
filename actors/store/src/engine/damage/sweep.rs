//! Each kind of damage, at each kind of place, in each file and folder of a store, with and without a restart of the
//! machine. tests/drills/sweep.py does the same to whole nodes.

use super::{copy, files_below, id, noise, open};
use crate::engine::commit_log;
use crate::engine::disk::{DiskOptions, DiskStore};
use crate::engine::rescue::JournalRescue;
use bytes::Bytes;
use ringwork_core::ids::Boot;
use ringwork_core::internal::integrity::Integrity;
use ringwork_core::module::store::{Store, StoreError, Write};
use std::collections::BTreeSet;
use std::fs;
use std::io::Cursor;
use std::path::Path;

const PARTITIONS: [u16; 2] = [1, 2];
const KEYS: u32 = 24;
const SECTOR_BYTES: usize = 512;

/// Each round of writes changes fewer keys. The first two are in tables, and the others in a journal each.
const ROUNDS: [u32; 4] = [1, 2, 5, 7];

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flipped(usize),
    Zeroed(usize),
    Cut(usize),
    Missing,
}

fn value(partition: u16, key: u32, round: u32) -> Option<Bytes> {
    (round == 1 || !key.is_multiple_of(3))
        .then(|| noise(u32::from(partition) * 1000 + key * 10 + round).slice(..700))
}

fn latest(partition: u16, key: u32) -> Option<Bytes> {
    value(partition, key, ROUNDS.into_iter().rfind(|round| key.is_multiple_of(*round)).unwrap())
}

fn fill(directory: &Path) {
    let store = open(directory, false).unwrap();
    for round in ROUNDS {
        for (partition, key) in
            (0..KEYS).step_by(round as usize).flat_map(|key| PARTITIONS.map(|it| (it, key)))
        {
            let tree = store.open(&id(partition)).unwrap().slot;
            let write =
                Write { tree, key: key.to_be_bytes().to_vec().into(), value: value(partition, key, round) };
            store.commit(&mut vec![write]).unwrap();
        }
        match round {
            1 | 2 => PARTITIONS.into_iter().for_each(|partition| store.flush(&id(partition))),
            5 => store.writer().begin_journal().unwrap(),
            _ => store.sync().unwrap(),
        }
    }
    drop(store);

    // Without the zeros behind their records, the journals are quick to copy.
    for path in files_below(directory).into_iter().filter(|path| is_journal(path)) {
        let mut end = 0;
        commit_log::read(fs::File::open(&path).unwrap(), None, &mut |found| end = found.range.end).unwrap();
        fs::File::options().write(true).open(path).unwrap().set_len(end).unwrap();
    }
}

fn is_journal(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == commit_log::EXTENSION)
}

fn damages_of(path: &Path, content: &[u8]) -> Vec<Damage> {
    let mut places = BTreeSet::from([0, content.len() / 2, content.len() - 1]);
    if is_journal(path) {
        let mut borders = Vec::new();
        commit_log::read(Cursor::new(content), None, &mut |found| borders.push(found.range.start as usize))
            .unwrap();
        places.extend([1, borders.len() / 2, borders.len() - 1].map(|record| borders[record]));
    } else if content.len() > 8 * SECTOR_BYTES {
        places.extend([4096, content.len() - SECTOR_BYTES]);
    }

    let at = |place| [Damage::Flipped(place), Damage::Zeroed(place), Damage::Cut(place)];
    places.into_iter().flat_map(at).chain([Damage::Missing]).collect()
}

fn apply(path: &Path, damage: Damage) {
    let mut content = fs::read(path).unwrap();
    match damage {
        Damage::Flipped(at) => content[at] ^= 0x10,
        Damage::Zeroed(at) => content.iter_mut().skip(at).take(SECTOR_BYTES).for_each(|byte| *byte = 0),
        Damage::Cut(at) => content.truncate(at),
        Damage::Missing => return fs::remove_file(path).unwrap(),
    }
    fs::write(path, content).unwrap();
}

/// Opens the store as a member of a cluster does. Returns whether it knows of any damage.
fn check(directory: &Path, is_reboot: bool, what: &str) -> bool {
    let options = DiskOptions { directory: directory.join("store"), cache_bytes: 1 << 20 };
    JournalRescue::prepare(&options.directory, is_reboot.then_some(Boot(2)), true).unwrap();
    let store = DiskStore::open_damaged(&options, true, u64::MAX, |_| Ok::<_, StoreError>(()));
    let store = store.unwrap_or_else(|error| panic!("{what}: {error}"));
    let (has_lost_commits, damaged) = (store.lost_commits().is_some(), store.damaged());

    for partition in PARTITIONS.into_iter().filter(|_| !has_lost_commits) {
        let is_damaged = damaged.contains_key(&id(partition));
        let tree = store.open(&id(partition)).unwrap().tree;
        for key in 0..KEYS {
            let read = tree.get(&key.to_be_bytes());
            assert!(read.map_or(is_damaged, |found| found == latest(partition, key)), "{what}: key {key}");
        }

        store.salvage(&id(partition)).unwrap();
        for key in 0..KEYS {
            let found = tree.get(&key.to_be_bytes()).unwrap();
            assert!(
                found == latest(partition, key) || is_damaged && found.is_none(),
                "{what}: saved key {key}"
            );
        }
    }

    damaged.keys().for_each(|keyspace| store.salvage(keyspace).unwrap());
    drop(store);
    open(directory, true).unwrap_or_else(|error| panic!("{what}: the next start: {error}"));

    let knows = has_lost_commits || !damaged.is_empty();
    assert!(!knows || directory.join("store.damaged").exists(), "{what}: nothing is kept");
    knows
}

/// Returns the kinds of files in which damage was found.
fn sweep(is_reboot: bool) -> BTreeSet<&'static str> {
    let whole = tempfile::tempdir().unwrap();
    fill(whole.path());
    let files = files_below(whole.path());
    assert_eq!(files.iter().filter(|path| is_journal(path)).count(), 2);

    let mut noticed = BTreeSet::new();
    for path in files.iter().filter(|path| !path.starts_with(whole.path().join("store/keyspaces/1"))) {
        let (name, content) = (path.strip_prefix(whole.path()).unwrap(), fs::read(path).unwrap());
        for damage in if content.is_empty() { Vec::new() } else { damages_of(path, &content) } {
            let directory = tempfile::tempdir().unwrap();
            copy(whole.path(), directory.path());
            apply(&directory.path().join(name), damage);

            let what = format!("{} {damage:?}", name.display());
            if check(directory.path(), is_reboot, &what) {
                let kinds = ["0.wal", "1.wal", "tables/", "current", "2/v"];
                noticed.insert(kinds.into_iter().find(|kind| what.contains(kind)).unwrap_or("other"));
            }
        }
    }
    noticed
}

#[test]
fn after_a_kill() {
    assert_eq!(sweep(false), ["0.wal", "1.wal", "tables/", "current", "2/v"].into());
}

#[test]
fn after_a_reboot() {
    assert_eq!(sweep(true), ["0.wal", "1.wal", "tables/", "current", "2/v"].into());
}

/// Calls `change` with a copy of a filled store for each of its files and folders, and returns those for which the
/// store then knows of damage.
fn sweep_names(change: impl Fn(&Path)) -> Vec<String> {
    let whole = tempfile::tempdir().unwrap();
    fill(whole.path());
    let store = whole.path().join("store");
    let files = files_below(&store);
    let names = files.iter().flat_map(|path| path.strip_prefix(&store).unwrap().ancestors());

    let mut noticed = Vec::new();
    for name in BTreeSet::from_iter(names).into_iter().filter(|name| name.file_name().is_some()) {
        let directory = tempfile::tempdir().unwrap();
        copy(whole.path(), directory.path());
        change(&directory.path().join("store").join(name));

        let what = name.display().to_string();
        noticed.extend(check(directory.path(), true, &what).then_some(what));
    }
    noticed
}

#[test]
fn added_files_and_folders_cost_nothing() {
    let noticed = sweep_names(|path| {
        fs::write(path.with_file_name(".keep"), "").unwrap();
        fs::create_dir(path.with_file_name("lost+found")).unwrap();
        if path.is_file() {
            fs::copy(path, path.with_added_extension("bak")).unwrap();
        }
    });
    assert_eq!(noticed, [""; 0]);
}

#[test]
fn renamed_and_removed_files_and_folders() {
    let renamed = sweep_names(|path| fs::rename(path, path.with_added_extension("old")).unwrap());
    let removed = sweep_names(|path| fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)).unwrap());

    for name in ["keyspaces", "keyspaces/2", "keyspaces/2/tables"].map(str::to_owned) {
        assert!(renamed.contains(&name) && removed.contains(&name), "{name}: {renamed:?}, {removed:?}");
    }
}

#[test]
fn exchanged_files_and_folders() {
    let exchange = |one: &Path, other: &Path| {
        let aside = one.with_file_name("aside");
        for (from, to) in [(one, &*aside), (other, one), (&aside, other)].into_iter().filter(|_| one != other)
        {
            fs::rename(from, to).unwrap();
        }
    };
    let with_a_neighbour = sweep_names(|path| {
        let neighbours = fs::read_dir(path.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
        // A journal in the place of a small file stops the start, because it looks like that of a later release.
        let is_alike = |other: &std::path::PathBuf| {
            other.is_dir() == path.is_dir() && is_journal(other) == is_journal(path)
        };
        exchange(path, &neighbours.filter(is_alike).min().unwrap());
    });
    let between_keyspaces = sweep_names(|path| {
        exchange(path, path.to_str().unwrap().replace("keyspaces/2", "keyspaces/1").as_ref());
    });

    for noticed in [with_a_neighbour, between_keyspaces] {
        assert!(noticed.contains(&"keyspaces/2".to_owned()), "{noticed:?}");
    }
}
