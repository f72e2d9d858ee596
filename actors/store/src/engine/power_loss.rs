//! Journals after a power loss: any page that was not synced may be missing or have its previous content. After its
//! journals are cut, a store opens with every complete batch, and with everything that was synced.

use super::commit_log;
use super::disk::{DiskOptions, DiskStore};
use super::journal::Front;
use super::rescue::{JournalRescue, journals};
use crate::machine_went_on;
use bytes::Bytes;
use ringwork_core::ids::{Boot, Generation, Partition};
use ringwork_core::module::store::{KeyspaceId, Store, Write};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

const PAGE_BYTES: usize = 4096;
const COMMITS: u32 = 24;

fn id(partition: u16) -> KeyspaceId {
    KeyspaceId::Vnode { service: "test".into(), partition: Partition(partition), generation: Generation(0) }
}

fn open(store: &Path) -> Result<DiskStore, ringwork_core::module::store::StoreError> {
    DiskStore::open(&DiskOptions { directory: store.to_owned(), cache_bytes: 1 << 20 }, false)
}

/// Values of many sizes. The larger ones are compressed, and every second one is incompressible.
fn value(number: u32) -> Bytes {
    let length = 1 + (number * 7919) % 17_000;
    let mut state = u64::from(number) + 1;
    let byte = |at| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        if number.is_multiple_of(2) { (state >> 40) as u8 | 1 } else { (at / 50) as u8 | 1 }
    };
    (0..length).map(byte).collect()
}

fn commit(store: &DiskStore, number: u32) {
    let writes = [1, 2].map(|partition| Write {
        tree: store.open(&id(partition)).unwrap().slot,
        key: Bytes::copy_from_slice(&number.to_be_bytes()),
        value: Some(value(number)),
    });
    store.commit(&mut writes.into()).unwrap();
}

/// The commits that a store has. Checks that each is complete.
fn commits(store: &DiskStore, of: u32) -> Vec<u32> {
    let trees = [1, 2].map(|partition| store.open(&id(partition)).unwrap().tree);
    let found = |number: &u32| {
        let [one, other] = trees.each_ref().map(|tree| tree.get(&number.to_be_bytes()).unwrap());
        assert!(one == other, "commit {number} is there in part");
        assert!(one.is_none() || one == Some(value(*number)), "commit {number} is damaged");
        one.is_some()
    };
    (0..of).filter(found).collect()
}

fn used(journal: &[u8]) -> usize {
    journal.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The whole records at the start of a journal.
fn front(content: &[u8]) -> Front {
    let mut bytes = 0;
    let torn =
        commit_log::read(std::io::Cursor::new(content), None, &mut |found| bytes = found.range.end).unwrap();
    Front { bytes, torn }
}

fn write_journal(path: &Path, content: &[u8]) {
    let mut padded = content.to_vec();
    // Shorter than a new journal, which makes no difference and is faster to copy.
    padded.resize(content.len() + 3 * PAGE_BYTES, 0);
    fs::write(path, padded).unwrap();
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let place = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &place);
        } else if place.extension().is_none_or(|extension| extension != "wal") {
            fs::copy(entry.path(), place).unwrap();
        }
    }
}

/// A store whose journal was written with a given durability.
struct Written {
    store: PathBuf,
    journal: String,
    /// The used part of the journal at the end. `synced` is the same after the last sync.
    last: Vec<u8>,
    synced: Vec<u8>,
    /// The position of the first commit, and the end position of each.
    begin: usize,
    ends: Vec<usize>,
}

impl Written {
    fn new(directory: &Path, syncs: impl Fn(u32) -> bool) -> Self {
        let store = directory.join("written");
        let open = open(&store).unwrap();
        let journal = journals(&store).pop().unwrap();
        let read = || {
            let mut content = Vec::new();
            // The file is much longer than what is written here.
            File::open(&journal).unwrap().take(1 << 20).read_to_end(&mut content).unwrap();
            content
        };
        // The last bytes of a record can be zeros.
        let read = || Vec::from(&read()[..front(&read()).bytes as usize]);
        [1, 2].into_iter().for_each(|partition| _ = open.open(&id(partition)).unwrap());
        open.sync().unwrap();
        let (begin, mut ends, mut synced) = (read().len(), Vec::new(), read());
        for number in 0..COMMITS {
            commit(&open, number);
            ends.push(read().len());
            if syncs(number) {
                open.sync().unwrap();
                synced = read();
            }
        }
        let last = read();
        // A power loss comes before the sync with which a store may be closed.
        let mark = fs::read(store.join(commit_log::SYNCED_FILE)).unwrap();
        drop(open);
        fs::write(store.join(commit_log::SYNCED_FILE), mark).unwrap();
        let journal = journal.file_name().unwrap().to_str().unwrap().to_owned();
        Self { store, journal, last, synced, begin, ends }
    }

    /// Number of commits before the first byte that differs from the original journal.
    fn whole(&self, content: &[u8]) -> usize {
        let same = content.iter().zip(&self.last).take_while(|(is, was)| is == was).count();
        self.ends.iter().take_while(|end| **end <= same).count()
    }

    fn check_front(&self, what: &str, content: &[u8]) {
        let end = self.whole(content).checked_sub(1).map_or(self.begin, |last| self.ends[last]);
        assert_eq!(front(content), Front { bytes: end as u64, torn: used(content) > end }, "{what}");
    }

    /// Opens the store with such a journal after a restart of the machine.
    fn check(&self, what: &str, content: &[u8]) {
        self.check_front(what, content);
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("store");
        copy(&self.store, &store);
        let journal = store.join(&self.journal);
        write_journal(&journal, content);
        let rescue = JournalRescue::prepare(&store, Some(Boot(7)), true).unwrap().unwrap();
        assert!(rescue.is_cut(), "{what}");
        let kept = directory.path().join("store.cut-7").join(&self.journal);
        assert!(fs::read(&kept).unwrap().starts_with(content), "{what}");
        let opened = open(&store).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(commits(&opened, COMMITS), Vec::from_iter(0..self.whole(content) as u32), "{what}");
        rescue.done();
        assert!(kept.exists(), "{what}: the copy stays");
        // New commits follow the cut.
        commit(&opened, COMMITS);
        drop(opened);
        assert_eq!(commits(&open(&store).unwrap(), COMMITS + 1).last(), Some(&COMMITS), "{what}");
    }

    fn with_zeros(&self, from: usize, length: usize) -> Vec<u8> {
        let mut torn = self.last.clone();
        let end = torn.len().min(from + length);
        torn[from..end].fill(0);
        torn
    }
}

fn any_page_since_the_last_sync_may_be_missing(syncs: impl Fn(u32) -> bool) {
    let directory = tempfile::tempdir().unwrap();
    let written = Written::new(directory.path(), syncs);
    let (first, last) = (written.synced.len().div_ceil(PAGE_BYTES), written.last.len() / PAGE_BYTES);
    for page in first..=last {
        let at = page * PAGE_BYTES;
        written.check_front(&format!("zeros at {at}"), &written.with_zeros(at, PAGE_BYTES));
        written.check_front(&format!("the end at {at}"), &written.last[..at]);
        let mut flipped = written.last.clone();
        let place = (at + page * 97 % PAGE_BYTES).min(flipped.len() - 1);
        flipped[place] ^= 0x10;
        written.check_front(&format!("a bit at {place}"), &flipped);
    }
    let large = (1..COMMITS as usize).rev().find(|number| value(*number as u32).len() > 3 * PAGE_BYTES);
    let inside = (written.ends[large.unwrap()] / PAGE_BYTES - 1) * PAGE_BYTES;
    written.check("zeros within a value", &written.with_zeros(inside, PAGE_BYTES));
    written.check("zeros near the end", &written.with_zeros((last - 1) * PAGE_BYTES, PAGE_BYTES));
    // The last page at the time of the last sync, with its content from then.
    let page = written.synced.len() / PAGE_BYTES * PAGE_BYTES;
    let mut old = written.with_zeros(page, PAGE_BYTES);
    old[page..written.synced.len()].copy_from_slice(&written.synced[page..]);
    written.check("an old page", &old);
}

#[test]
fn with_a_sync_after_each_commit_the_last_may_be_torn() {
    let directory = tempfile::tempdir().unwrap();
    let written = Written::new(directory.path(), |number| number + 1 < COMMITS);
    let (synced, end) = (written.synced.len(), written.last.len());
    for at in (synced..end).step_by(131) {
        written.check_front(&format!("zeros at {at}"), &written.with_zeros(at, 300));
        written.check_front(&format!("the end at {at}"), &written.last[..at]);
    }
    let torn = written.with_zeros((synced + end) / 2, 500);
    assert_eq!(written.whole(&torn), COMMITS as usize - 1, "all that was acknowledged");
    written.check("the last", &torn);
}

#[test]
fn with_a_sync_now_and_then_any_page_since_may_be_missing() {
    any_page_since_the_last_sync_may_be_missing(|number| number == COMMITS / 2);
}

#[test]
fn without_a_sync_any_page_may_be_missing() {
    any_page_since_the_last_sync_may_be_missing(|_| false);
}

#[test]
fn a_whole_journal_is_distinguished_from_a_half_written_end() {
    let directory = tempfile::tempdir().unwrap();
    let written = Written::new(directory.path(), |_| false);
    let bytes = written.last.len() as u64;
    assert_eq!(front(&written.last), Front { bytes, torn: false });
    assert_eq!(front(&[written.last.as_slice(), &[0; 5000]].concat()), Front { bytes, torn: false });
    assert_eq!(front(&[written.last.as_slice(), &[0; 5000], &[9]].concat()), Front { bytes, torn: true });
    assert_eq!(front(&[]), Front { bytes: 0, torn: false });
    assert_eq!(front(&[0; 70_000]), Front { bytes: 0, torn: false });
    // Lengths as in a damaged head. Nothing is allocated for them.
    let mut claims = vec![1, 255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0, 2];
    claims.resize(100, 255);
    assert_eq!(front(&claims), Front { bytes: 0, torn: true });
    assert_eq!(Front::of(std::io::Cursor::new(claims)).unwrap(), Front { bytes: 0, torn: true });
}

#[test]
fn copies_of_a_start_that_failed_before_the_restart_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let written = Written::new(directory.path(), |_| false);
    let store = directory.path().join("store");
    copy(&written.store, &store);
    let mut torn = written.last.clone();
    torn[written.ends[10]..][..40].fill(0);
    let journal = store.join(&written.journal);
    write_journal(&journal, &torn);
    let refused = JournalRescue::prepare(&store, None, true).unwrap().unwrap();
    assert!(!refused.is_cut() && front(&fs::read(&journal).unwrap()).torn, "not restarted");
    // What a start does to the journal.
    File::options().write(true).open(&journal).unwrap().set_len(written.ends[10] as u64).unwrap();
    let rescue = JournalRescue::prepare(&store, Some(Boot(3)), true).unwrap().unwrap();
    assert!(rescue.is_cut());
    rescue.done();
    let kept = directory.path().join("store.cut-3").join(&written.journal);
    assert_eq!(used(&fs::read(kept).unwrap()), torn.len());
    assert_eq!(commits(&open(&store).unwrap(), COMMITS).len(), 11);
}

#[test]
fn of_many_restarts_the_last_copies_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("store");
    fs::create_dir_all(&store).unwrap();
    for boot in 8..13 {
        fs::write(store.join("0.jnl"), "torn").unwrap();
        JournalRescue::prepare(&store, Some(Boot(boot)), true).unwrap().unwrap().done();
        assert_eq!(fs::read(store.join("0.jnl")).unwrap(), b"");
    }
    let kept: Vec<_> =
        (8..13).filter(|boot| directory.path().join(format!("store.cut-{boot}")).exists()).collect();
    assert_eq!(kept, [10, 11, 12]);
}

#[test]
fn a_machine_that_does_not_name_its_lives_may_have_been_restarted() {
    assert!(machine_went_on("a", "a"));
    for (before, now) in [("a", "b"), ("", ""), ("a", ""), ("", "a")] {
        assert!(!machine_went_on(before, now), "{before:?} {now:?}");
    }
}
