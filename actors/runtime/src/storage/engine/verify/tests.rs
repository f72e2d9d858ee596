//! Tests: what is checked at a start and what later, and that the record of earlier releases is ignored.

use super::*;
use crate::storage::engine::disk::{DiskOptions, DiskStore};
use bytes::Bytes;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::{KeyspaceId, Store, Write};

/// A closed store with at least one table in addition to that of names, and the path of that table.
fn store_with_a_table(directory: &Path) -> (PathBuf, PathBuf) {
    let options = DiskOptions { directory: directory.join("store"), cache_bytes: 1 << 20 };
    let store = DiskStore::open(&options, false).unwrap();
    let tree = store.open(&KeyspaceId::Node).unwrap().slot;
    let value = Some(vec![7; 100_000].into());
    store.commit(&mut vec![Write { tree, key: Bytes::from_static(b"k"), value }]).unwrap();
    store.flush(&KeyspaceId::Node);
    drop(store);
    let tables = options.directory.join("keyspaces/1/tables");
    let table = fs::read_dir(&tables).unwrap().next().unwrap().unwrap().path();
    (options.directory, table)
}

fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[5] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn damage_beyond_what_a_start_waits_for_is_found_while_the_store_runs() {
    let directory = tempfile::tempdir().unwrap();
    let (store, table) = store_with_a_table(directory.path());
    assert!(check(&store, true).unwrap().complete);
    let place = StoreDirectory(store.clone());
    let (stop, stopped) = bounded(0);
    place.compare_all(&stopped).unwrap();
    drop(stop);
    flip(&table);
    assert!(check(&store, true).is_err());
    let checked = check_within(&store, true, 0).unwrap();
    assert!(!checked.complete);
    let comparison = checked.start().unwrap();
    let patience = crossbeam_channel::after(Duration::from_secs(20));
    while comparison.fault().is_none() && patience.try_recv().is_err() {
        std::thread::yield_now();
    }
    let message = comparison.fault().unwrap().to_string();
    assert!(message.contains(table.to_str().unwrap()) && message.contains("Way out"), "{message}");
}

#[test]
fn a_table_that_is_cut_is_found_by_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let (store, table) = store_with_a_table(directory.path());
    assert_eq!(find_cut_table(&store), None);
    let length = fs::metadata(&table).unwrap().len();
    File::options().write(true).open(&table).unwrap().set_len(length - 1).unwrap();
    assert_eq!(find_cut_table(&store), Some(table));
}

#[test]
fn a_step_back_to_an_older_version_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = store_with_a_table(directory.path());
    let folder = store.join("keyspaces/1");
    let version = Layout::read(&folder).ok().unwrap().version_path;
    assert!(!version.ends_with("v0"));
    fs::copy(version, folder.join("v0")).unwrap();
    fs::write(folder.join("current"), [0; 25]).unwrap();
    let message = check(&store, true).err().unwrap().to_string();
    let current = folder.join("current").display().to_string();
    assert!(message.contains(&current) && message.contains("Way out"), "{message}");
}

#[test]
fn the_record_of_earlier_releases_is_removed_unread() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = store_with_a_table(directory.path());
    let records = ["store.audit", "store.audit.previous"].map(|name| directory.path().join(name));
    for record in &records {
        fs::write(record, "damaged, or of tables that are gone").unwrap();
    }
    drop(check(&store, true).unwrap().start().unwrap());
    assert!(records.iter().all(|record| !record.exists()));
}

/// When the engine opens a database, it ignores the names of keyspaces for its next sequence number.
#[test]
fn a_keyspace_that_was_removed_after_a_kill_is_not_missed() {
    let directory = tempfile::tempdir().unwrap();
    let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
    let keyspace = |number: u16| KeyspaceId::Vnode {
        service: "chat".to_owned(),
        partition: Partition(number),
        generation: Generation(0),
    };
    let store = DiskStore::open(&options, false).unwrap();
    for number in 0..8 {
        store.open(&keyspace(number)).unwrap();
    }
    drop(store);
    let store = DiskStore::open(&options, true).unwrap();
    store.drop_keyspace(&keyspace(7)).unwrap();
    drop(store);
    let store = DiskStore::open(&options, true).unwrap();
    assert!(store.missing().is_empty(), "{:?}", store.missing());
    let kept: Vec<_> = (0..7).map(keyspace).collect();
    assert!(kept.iter().all(|id| store.keyspaces().unwrap().contains(id)));
    drop(store);

    // A keyspace that has existed is reported as missing.
    let numbers = std::fs::read_dir(options.directory.join("keyspaces")).unwrap();
    let largest = numbers.map(|entry| entry.unwrap().path()).max().unwrap();
    std::fs::remove_dir_all(&largest).unwrap();
    let missing = DiskStore::open(&options, true).unwrap().missing();
    assert!(missing.len() == 1 && missing[0].1.to_string().contains("is missing"), "{missing:?}");
}
