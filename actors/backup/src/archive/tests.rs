//! An archive is written under wrong clocks and restarts from older copies, and then its files are mixed up. Whatever
//! can still be read from it must be the source's state at the time that the command prints.

use super::super::extract::{Extract, Selection};
use super::super::files::{self, ModuleFiles};
use super::clock::{ArchiveClock, Stamp};
use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use ringwork_cluster::backup::rows;
use ringwork_server::operate::backup::protocol::{ArchiveCursor, StepTime};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const MODULE: &str = "calls";
const BEGUN_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;

type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Clone, Debug)]
enum Event {
    Step,
    FullBackup,
    /// The source goes on for so many seconds without the service.
    Restart(u8),
    /// The archive goes on from an older copy.
    PutBack(Index),
    OwnClock(i64),
    BothClocks(i64),
}

#[derive(Clone, Debug)]
enum Accident {
    Remove(Index),
    Repeat(Index, Index),
    Exchange(Index, Index),
    /// A file gets a content that it has had before.
    RollBack(Index),
}

/// A source that gets one call each second, which adds one row, and the service that archives it.
struct World {
    folder: tempfile::TempDir,
    archive: Archive,
    clock: ArchiveClock,
    /// For each call its cut, and the source's time at the end of its second.
    calls: Vec<(u64, u64)>,
    source_skew_ms: i64,
    own_skew_ms: i64,
    copies: Vec<Files>,
}

fn files_in(folder: &Path) -> Files {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() { files_in(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
        })
        .collect()
}

fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn row_of(call: usize) -> Bytes {
    format!("{call:04}").into()
}

impl World {
    fn new() -> Self {
        // In memory, the many syncs take no time.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        fs::create_dir(folder.path().join("archive")).unwrap();
        let head = Head { module: MODULE.into(), asked_ms: BEGUN_MS, ..Head::default() };
        let archive = Archive::take_over(&Place::on_disk(folder.path()), head).unwrap();

        let clock = ArchiveClock::starting_at(BEGUN_MS);
        let mut world = Self {
            folder,
            archive,
            clock,
            calls: Vec::new(),
            source_skew_ms: 0,
            own_skew_ms: 0,
            copies: Vec::new(),
        };
        world.run(&[Event::Step, Event::FullBackup]);
        world
    }

    fn root(&self) -> Place {
        Place::on_disk(self.folder.path())
    }

    fn time_ms(&self, skew_ms: i64) -> u64 {
        (BEGUN_MS + 1000 * self.calls.len() as u64).strict_add_signed(skew_ms)
    }

    /// As on a node, cuts follow the clock, but never go back.
    fn call(&mut self) {
        let now_ms = self.time_ms(self.source_skew_ms);
        self.calls.push((self.calls.last().map_or(now_ms, |(cut, _)| now_ms.max(cut + 1)), now_ms + 1000));
    }

    fn step(&mut self) {
        self.call();
        let mut changes = Vec::new();
        for (call, (cut, _)) in
            self.calls.iter().enumerate().filter(|(_, (cut, _))| *cut >= self.archive.head.span.reach.cut)
        {
            let mut row = Vec::new();
            rows::put(&mut row, &row_of(call), &row_of(call));
            rows::put(&mut changes, &cut.to_be_bytes(), &row);
        }

        let (cut, ended_ms) = *self.calls.last().unwrap();
        let monotonic_ms = self.time_ms(0) - BEGUN_MS;
        let reading = self.clock.read(
            monotonic_ms..monotonic_ms,
            Some(StepTime { ended_ms, took_ms: 0 }),
            self.time_ms(self.own_skew_ms),
        );
        self.archive
            .head
            .advance(ArchiveCursor { complete_cut: cut + 1, ..ArchiveCursor::default() }, &reading);
        self.archive.append(&changes, None).unwrap();
        self.archive.save().unwrap();
    }

    fn full_backup(&mut self) {
        let segment = self.archive.head.span.next_segment;
        let directory = Directory::open(&self.root()).unwrap();
        let number = directory.numbers().unwrap().len() as u32 + 1;
        let mut manifest =
            Manifest { format: files::FORMAT, number, is_finished: true, ..Manifest::default() };
        directory.begin(&manifest).unwrap();

        let mut part = directory.part(&manifest, MODULE).unwrap();
        (0..self.calls.len()).for_each(|call| part.add(&row_of(call), &[row_of(call)]).unwrap());
        manifest.modules.insert(
            MODULE.into(),
            ModuleFiles { parts: vec![part.finish(b"z").unwrap()], is_finished: true },
        );
        directory.save(&manifest).unwrap();

        self.step();
        self.archive.head.add_base(number, manifest.sha256(), segment);
        self.archive.save().unwrap();
    }

    fn restart(&mut self) {
        self.archive = Archive::take_over(&self.root(), Head::default()).unwrap();
        self.clock = ArchiveClock::starting_at(BEGUN_MS.strict_add_signed(self.source_skew_ms));
        self.step();
    }

    fn put_back(&mut self, copy: usize) {
        fs::remove_dir_all(self.folder.path()).unwrap();
        self.copies[copy].iter().for_each(|(path, content)| write(path, content));
        self.restart();
    }

    fn run(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::Step => self.step(),
                Event::FullBackup => self.full_backup(),
                Event::Restart(seconds) => {
                    (0..*seconds).for_each(|_| self.call());
                    self.restart();
                }
                Event::PutBack(copy) => self.put_back(1 + copy.index(self.copies.len() - 1)),
                Event::OwnClock(skew_ms) => self.own_skew_ms = *skew_ms,
                Event::BothClocks(skew_ms) => {
                    (self.own_skew_ms, self.source_skew_ms) = (*skew_ms, *skew_ms);
                    self.step();
                }
            }
            self.copies.push(files_in(self.folder.path()));
        }
    }

    fn suffer(&self, accident: &Accident) {
        let files = files_in(self.folder.path());
        let paths = Vec::from_iter(files.keys());
        let copy = |from: &Index, to: &Index| write(paths[to.index(paths.len())], &files[*from.get(&paths)]);

        match accident {
            Accident::Remove(file) => fs::remove_file(file.get(&paths)).unwrap(),
            Accident::Repeat(from, to) => copy(from, to),
            Accident::Exchange(one, other) => {
                copy(one, other);
                copy(other, one);
            }
            Accident::RollBack(choice) => {
                let earlier =
                    self.copies.iter().flatten().filter(|(path, old)| files.get(*path) != Some(old));
                let (path, content) = *choice.get(&Vec::from_iter(earlier));
                write(path, content);
            }
        }
    }

    /// Panics if a restore succeeds with another state than that of its time.
    fn restore(&self, at_ms: Option<u64>) -> Result<(), CliError> {
        let chosen = Chosen::of(&self.root(), None, at_ms)?;
        let all = Selection { ranges: vec![Bytes::new()..Bytes::from("z")], has: Box::new(|_| true) };
        let extract = Extract::of_chosen(&chosen, MODULE, all)?;

        let mut reader = extract.read(&[]).unwrap();
        let rows = Vec::from_iter(std::iter::from_fn(|| reader.next_if(|_| true).unwrap()));
        let printed_ms = chosen.later.unwrap().1.at_ms;
        assert_eq!(rows, Vec::from_iter((0..rows.len()).map(row_of)), "no call is skipped");
        assert_eq!(self.calls[rows.len() - 1].1, printed_ms, "the last call is that of the printed time");
        assert_eq!(at_ms.unwrap_or(printed_ms), printed_ms);
        Ok(())
    }
}

fn event() -> impl Strategy<Value = Event> {
    let skew = || proptest::sample::select(vec![0, 0, 5000, -5000, HOUR_MS, -HOUR_MS]);
    prop_oneof![
        4 => Just(Event::Step),
        1 => Just(Event::FullBackup),
        1 => (0..4u8).prop_map(Event::Restart),
        2 => any::<Index>().prop_map(Event::PutBack),
        1 => skew().prop_map(Event::OwnClock),
        1 => skew().prop_map(Event::BothClocks),
    ]
}

fn accident() -> impl Strategy<Value = Accident> {
    prop_oneof![
        1 => any::<Index>().prop_map(Accident::Remove),
        1 => any::<[Index; 2]>().prop_map(|[from, to]| Accident::Repeat(from, to)),
        1 => any::<[Index; 2]>().prop_map(|[one, other]| Accident::Exchange(one, other)),
        4 => any::<Index>().prop_map(Accident::RollBack),
    ]
}

proptest! {
    #[test]
    fn a_restore_has_the_state_of_its_time_or_is_refused(
        events in proptest::collection::vec(event(), 0..12),
        accidents in proptest::collection::vec(accident(), 0..3),
    ) {
        // Nobody can tell what the source's clock has shown while no service watched it, so it jumps only in histories
        // that are not put back.
        let is_put_back = events.iter().any(|event| matches!(event, Event::PutBack(_)));
        let mut events = events;
        events.retain(|event| !(is_put_back && matches!(event, Event::BothClocks(_))));
        let is_steady = !events.iter().any(|event| matches!(event, Event::BothClocks(_)));

        let mut world = World::new();
        world.run(&events);
        world.restore(None).unwrap();
        accidents.iter().for_each(|accident| world.suffer(accident));

        for at_ms in world.calls[1..].iter().map(|(_, ms)| Some(*ms)).chain([None]) {
            let restored = world.restore(at_ms);
            prop_assert!(restored.is_ok() || !is_steady || !accidents.is_empty(), "{restored:?}");
        }
    }
}

#[test]
fn another_cluster_does_not_take_an_archive_over() {
    let world = World::new();
    let other = Head { cluster: "other".into(), ..Head::default() };
    assert!(Archive::take_over(&world.root(), other).is_err());
}

#[test]
fn pruning_spares_a_backup_under_way_and_those_of_other_clusters() {
    let mut world = World::new();
    world.run(&[Event::FullBackup, Event::FullBackup, Event::Step]);
    let directory = Directory::open(&world.root()).unwrap();
    directory.save(&Manifest { cluster: "other".into(), ..directory.manifest(1).unwrap() }).unwrap();

    // The head has no base yet, and the third backup is about to become one.
    world.archive.head.span.bases.clear();
    world.archive.head.last_backup = 3;
    directory.save(&Manifest { is_finished: false, ..directory.manifest(2).unwrap() }).unwrap();
    world.archive.remove_unused(&directory, 3).unwrap();
    assert_eq!(directory.numbers().unwrap(), [1, 3]);
    assert!(world.archive.segment(0).is_ok());

    world.archive.remove_unused(&directory, 4).unwrap();
    assert_eq!(directory.numbers().unwrap(), [1]);
    assert!(world.archive.segment(0).is_err());
}

#[test]
fn a_reader_notices_that_the_archive_goes_on_from_an_older_copy() {
    let mut world = World::new();
    world.run(&[Event::Step, Event::Step]);
    let seen = world.archive.head.last_link.clone().unwrap();
    world.step();
    assert!(world.archive.continues(&seen).unwrap());

    // It has fewer segments than the reader has seen, then as many, and then more.
    world.put_back(1);
    for _ in 0..3 {
        assert!(!world.archive.continues(&seen).unwrap());
        world.step();
    }
}

#[test]
fn only_time_that_has_passed_makes_a_base_expire() {
    let mut world = World::new();
    world.run(&[Event::FullBackup]);
    for skew_ms in [720 * HOUR_MS, 0, -720 * HOUR_MS, 0] {
        world.run(&[Event::BothClocks(skew_ms), Event::FullBackup]);
        assert!(!world.archive.head.expire(Duration::from_secs(60)));
    }

    world.run(&[Event::Restart(60)]);
    assert!(world.archive.head.expire(Duration::from_secs(60)));
    assert_eq!(world.archive.head.bases().count(), 1);
}

#[test]
fn the_lag_counts_from_damage_until_there_is_a_new_base() {
    let mut world = World::new();
    world.run(&[Event::Step, Event::Step, Event::Step]);
    fs::remove_file(world.folder.path().join("archive/000000/000000003.lz4")).unwrap();

    let directory = Directory::open(&world.root()).unwrap();
    let listing = inspection::Depth::Listing { read_from: 5 };
    let found = world.archive.inspect(&directory, &world.archive.head.span.bases[0], listing).unwrap();
    assert_eq!(found.damage.in_segments.unwrap().intact_until, Stamp { period: 0, ms: BEGUN_MS + 3000 });
    world.archive.head.span.bases[0].damage = found.damage;
    assert_eq!(world.archive.head.restorable_until_ms(), BEGUN_MS + 3000);

    world.full_backup();
    assert_eq!(world.archive.head.restorable_until_ms(), BEGUN_MS + 6000);
    assert_eq!(world.archive.head.covered().len(), 2);
}

#[test]
fn restarts_with_wrong_clocks_make_nothing_expire() {
    let mut world = World::new();
    world.run(&[Event::FullBackup]);

    for skew_ms in [720 * HOUR_MS, 720 * HOUR_MS, 0] {
        (world.own_skew_ms, world.source_skew_ms) = (skew_ms, skew_ms);
        world.run(&[Event::Restart(0), Event::FullBackup]);
        assert!(!world.archive.head.expire(Duration::from_secs(60)));
    }
}

#[test]
fn the_later_head_counts_after_copies_between_a_bucket_and_a_directory() {
    let mut world = World::new();
    let folder = world.folder.path().join("archive");
    let bucket_head = folder.join("control/000000001-a.head.json");
    let last_segment = |world: &World| Archive::require(&world.root()).unwrap().head.span.next_segment;

    fs::copy(folder.join("head.json"), &bucket_head).unwrap();
    world.step();
    assert_eq!(last_segment(&world), 3);

    let older = fs::read(&bucket_head).unwrap();
    fs::rename(folder.join("head.json"), &bucket_head).unwrap();
    write(&folder.join("head.json"), &older);
    assert_eq!(last_segment(&world), 3);

    world.restart();
    world.archive.remove_old_heads().unwrap();
    assert!(!bucket_head.exists() && last_segment(&world) == 4);
}
