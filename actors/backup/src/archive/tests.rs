//! An archive is written under wrong clocks, restarts from older copies, and passes to restored clusters, while another
//! cluster tries to write there. Then its files are mixed up. Whatever can still be read from it must be the source's
//! state at the times that the command prints.

use super::super::extract::{Extract, Selection};
use super::super::files::{self, ModuleFiles};
use super::super::saved::Saved;
use super::super::times::{parse_time, time};
use super::clock::{ArchiveClock, Stamp};
use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use ringwork_cluster::backup::rows;
use ringwork_replication::archive::{AGREED, DISPUTED, StepOutcome};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::protocol::{ArchiveCursor, StepTime};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const MODULE: &str = "calls";
const MERGING: &str = "sets";
const KEYS: usize = 3;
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
    /// The source writes once more, and its replicas lose the marks of all that is not archived.
    LoseMarks,
    /// A cluster that was restored from the archive replaces the source.
    Replace,
    /// Another cluster starts a service here. It may have been restored from an earlier state of the archive.
    Intrude {
        was_restored: bool,
    },
}

#[derive(Clone, Debug)]
enum Accident {
    Remove(Index),
    Repeat(Index, Index),
    Exchange(Index, Index),
    /// A file gets a content that it has had before.
    RollBack(Index),
}

/// A source that gets one call each second, and the service that archives it. A call adds a row to the module that does
/// not merge, and its number to one of a few sets in the module that does.
struct World {
    folder: tempfile::TempDir,
    archive: Archive,
    clock: ArchiveClock,
    /// For each call its cut, and the source's time at the end of its second.
    calls: Vec<(u64, u64)>,
    /// The first call whose set is still marked.
    first_marked: usize,
    has_lost_marks: bool,
    cluster: String,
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

fn key_of(call: usize) -> [u8; 2] {
    [0, (call % KEYS) as u8]
}

/// The set that a call has changed, as it was afterwards.
fn set_after(call: usize) -> Bytes {
    (call % KEYS..=call).step_by(KEYS).map(|member| u8::try_from(member).unwrap()).collect()
}

impl World {
    fn new() -> Self {
        // In memory, the many syncs take no time.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        fs::create_dir(folder.path().join("archive")).unwrap();
        let head = Head { module: MODULE.into(), asked_ms: BEGUN_MS, ..Head::default() };
        let archive = Archive::take_over(&Place::on_disk(folder.path()), head, None).unwrap();

        let clock = ArchiveClock::starting_at(BEGUN_MS);
        let mut world = Self {
            folder,
            archive,
            clock,
            calls: Vec::new(),
            first_marked: 0,
            has_lost_marks: false,
            cluster: String::new(),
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

        let known_before = self.archive.head.span.merging.known;
        let items = self.take_marked(reading.asked_ms);
        let contribution =
            Contribution { changes: changes.into(), items, known_before, ..Contribution::default() };
        self.archive.append(&contribution).unwrap();
        self.archive.save().unwrap();
    }

    /// In every third step the replicas differ, and each has only the last member of a set.
    fn take_marked(&mut self, asked_ms: u64) -> Bytes {
        let mut of_module = Vec::new();
        for call in std::mem::replace(&mut self.first_marked, self.calls.len())..self.calls.len() {
            let item = match self.calls.len() % 3 {
                0 => vec![DISPUTED, call as u8],
                _ => [&[AGREED], &set_after(call)[..]].concat(),
            };
            rows::put(&mut of_module, &key_of(call), &item);
        }

        let loss = std::mem::take(&mut self.has_lost_marks).then(String::new);
        let outcome =
            StepOutcome { modules: [MERGING.into()].into(), is_complete: true, loss, ..Default::default() };
        self.archive.head.advance_items(outcome, asked_ms);
        self.archive.head.span.merging.known.metadata_ms = asked_ms;

        let mut items = Vec::new();
        rows::put(&mut items, MERGING.as_bytes(), &of_module);
        items.into()
    }

    fn full_backup(&mut self) {
        let segment = self.archive.head.span.next_segment;
        let directory = Directory::open(&self.root()).unwrap();
        let number = directory.numbers().unwrap().len() as u32 + 1;
        let losses = self.archive.head.span.merging.losses;
        let mut manifest = Manifest {
            format: files::FORMAT,
            number,
            is_finished: true,
            cluster: self.cluster.clone(),
            begun: time(self.time_ms(self.source_skew_ms)),
            ..Manifest::default()
        };
        directory.begin(&manifest).unwrap();

        let mut part = directory.part(&manifest, MODULE).unwrap();
        (0..self.calls.len()).for_each(|call| part.add(&row_of(call), &[row_of(call)]).unwrap());
        manifest.modules.insert(
            MODULE.into(),
            ModuleFiles { parts: vec![part.finish(b"z").unwrap()], is_finished: true },
        );

        let mut part = directory.part(&manifest, MERGING).unwrap();
        let last_calls = self.calls.len().saturating_sub(KEYS)..self.calls.len();
        for (key, set) in BTreeMap::from_iter(last_calls.map(|call| (key_of(call), set_after(call)))) {
            part.add(&key, &[set]).unwrap();
        }
        let sets = ModuleFiles { parts: vec![part.finish(b"z").unwrap()], is_finished: true };
        manifest.modules.insert(MERGING.into(), sets);
        directory.save(&manifest).unwrap();

        self.step();
        self.archive.head.add_base(&manifest, segment, losses);
        self.archive.save().unwrap();
    }

    fn take_over(&self, cluster: &str, inherited: Option<&ArchivePosition>) -> Result<Archive, CliError> {
        Archive::take_over(&self.root(), Head { cluster: cluster.into(), ..Head::default() }, inherited)
    }

    fn replace(&mut self) {
        self.restore(None).unwrap();
        let former = std::mem::replace(&mut self.cluster, format!("restored {}", self.calls.len()));
        self.archive = self.take_over(&self.cluster, Some(&self.archive.head.position())).unwrap();
        self.has_lost_marks = true;
        self.step();
        self.full_backup();

        assert!(self.take_over(&former, None).is_err(), "the lost cluster comes back");
    }

    fn intrude(&mut self, was_restored: bool) {
        let inherited = was_restored.then(|| self.archive.head.position());
        self.step();
        assert!(self.take_over("staging", inherited.as_ref()).is_err());
    }

    fn restart(&mut self) {
        self.archive = self.take_over(&self.cluster, None).unwrap();
        self.clock = ArchiveClock::starting_at(BEGUN_MS.strict_add_signed(self.source_skew_ms));
        self.step();
    }

    fn put_back(&mut self, copy: usize) {
        fs::remove_dir_all(self.folder.path()).unwrap();
        self.copies[copy].iter().for_each(|(path, content)| write(path, content));
        self.cluster = Archive::require(&self.root()).unwrap().head.cluster;
        self.has_lost_marks = true;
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
                Event::LoseMarks => {
                    self.call();
                    self.first_marked = self.calls.len();
                    self.has_lost_marks = true;
                    self.step();
                }
                Event::Replace => self.replace(),
                Event::Intrude { was_restored } => self.intrude(*was_restored),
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

    /// Whether a time is between the last step of a cluster and the first full backup of its replacement.
    fn is_in_gap(&self, at_ms: u64) -> bool {
        let spans = Vec::from_iter(self.archive.head.spans());
        spans.windows(2).any(|pair| (pair[0].reach.until_ms + 1..pair[1].bases[0].from_ms).contains(&at_ms))
    }

    /// Panics if a restore succeeds with another state than that of its time.
    fn restore(&self, at_ms: Option<u64>) -> Result<(), CliError> {
        let chosen = Chosen::of(&self.root(), None, at_ms)?;
        let all = Selection { ranges: vec![Bytes::new()..Bytes::from("z")], has: Box::new(|_| true) };
        let extract = Extract::of_chosen(&chosen, MODULE, all)?;

        let mut reader = extract.read(&[]).unwrap();
        let rows = Vec::from_iter(std::iter::from_fn(|| reader.next_if(|_| true).unwrap()));
        let printed_ms = chosen.later.as_ref().unwrap().1.at_ms;
        assert_eq!(rows, Vec::from_iter((0..rows.len()).map(row_of)), "no call is skipped");
        assert_eq!(self.calls[rows.len() - 1].1, printed_ms, "the last call is that of the printed time");
        assert_eq!(at_ms.unwrap_or(printed_ms), printed_ms);
        self.check_sets(&chosen, rows.len())
    }

    /// The sets have every call before their printed time, and none that the other module lacks.
    fn check_sets(&self, chosen: &Chosen, restored_calls: usize) -> Result<(), CliError> {
        let saved = Saved::of(chosen, &[(MERGING, &[])], &mut Progress::new())?;
        let mut items = saved.items(MERGING, &[])?;
        let mut members = std::collections::BTreeSet::new();
        while let Some((key, copies)) = items.next()? {
            let of_key = Vec::from_iter(copies.iter().flatten().map(|member| usize::from(*member)));
            assert!(of_key.iter().all(|call| key == key_of(*call)[..]));
            members.extend(of_key);
        }
        assert!(members.last() < Some(&restored_calls), "a set has a later call");

        // The time is read by the clocks of the restored second, whatever they have shown before.
        let (archive, point) = chosen.later.as_ref().unwrap();
        let known_ms = parse_time(&chosen.time_of_items()).unwrap();
        let promised = restored_calls.saturating_sub((point.at_ms.saturating_sub(known_ms) / 1000) as usize);
        assert!(
            (0..promised).all(|call| members.contains(&call)),
            "{members:?} lack one of {promised} calls"
        );

        // Without a loss, the promise must not be an empty one.
        let span = archive.head.spans().find(|span| span.number == point.span).unwrap();
        let is_followed = archive.head.jumps.is_empty()
            && point.base.losses == Some(span.merging.losses)
            && point.at_ms > point.base.from_ms + 4000;
        assert!(!is_followed || known_ms + 4000 >= point.at_ms, "the sets are far behind");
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
        1 => Just(Event::LoseMarks),
        1 => Just(Event::Replace),
        1 => any::<bool>().prop_map(|was_restored| Event::Intrude { was_restored }),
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
            let may_fail = !is_steady || !accidents.is_empty() || at_ms.is_some_and(|ms| world.is_in_gap(ms));
            prop_assert!(restored.is_ok() || may_fail, "{restored:?}");
        }
    }
}

#[test]
fn the_backups_of_a_replaced_cluster_expire_like_any_others() {
    let mut world = World::new();
    world.run(&[Event::Replace, Event::Restart(60)]);
    assert!(world.archive.head.expire(Duration::from_secs(30)));

    let directory = Directory::open(&world.root()).unwrap();
    world.archive.remove_unused(&directory, u32::MAX).unwrap();
    assert_eq!(directory.numbers().unwrap(), [2]);
}

#[test]
fn a_later_state_of_all_replicas_replaces_that_of_the_backup() {
    let mut world = World::new();
    let mut copies_after = |flag: u8, item: &[u8]| {
        let [mut of_module, mut items] = [Vec::new(), Vec::new()];
        rows::put(&mut of_module, &key_of(0), &[&[flag], item].concat());
        rows::put(&mut items, MERGING.as_bytes(), &of_module);
        world.archive.append(&Contribution { items: items.into(), ..Contribution::default() }).unwrap();
        world.archive.save().unwrap();

        let chosen = Chosen::of(&world.root(), None, None).unwrap();
        let saved = Saved::of(&chosen, &[(MERGING, &[])], &mut Progress::new()).unwrap();
        saved.items(MERGING, &[]).unwrap().next_part().unwrap().unwrap().1
    };

    assert_eq!(copies_after(DISPUTED, b"deleted"), [set_after(0), "deleted".into()]);
    assert_eq!(copies_after(AGREED, b"created again"), ["created again"]);
    assert_eq!(copies_after(DISPUTED, b"added"), ["created again", "added"]);
}

#[test]
fn lost_changes_are_reported_until_a_full_backup_has_them() {
    let mut world = World::new();
    let lack =
        |world: &World, at_ms| Chosen::of(&world.root(), None, at_ms).unwrap().lack_of_items(&[MERGING]);
    world.run(&[Event::Step, Event::LoseMarks, Event::Restart(20)]);
    let in_the_hole_ms = world.time_ms(0);
    assert!(
        lack(&world, None).is_some() && world.archive.head.describe().contains("may lack writes to sets")
    );

    world.run(&[Event::FullBackup, Event::Step]);
    assert_eq!([None, Some(in_the_hole_ms)].map(|at_ms| lack(&world, at_ms).is_some()), [false, true]);
}

#[test]
fn clocks_that_were_ahead_hide_no_lost_changes() {
    use Event::{BothClocks, FullBackup, LoseMarks, Restart};
    for events in [
        [BothClocks(HOUR_MS), FullBackup, BothClocks(0), LoseMarks, Restart(20)],
        [BothClocks(HOUR_MS), Event::Step, LoseMarks, BothClocks(0), Restart(20)],
    ] {
        let mut world = World::new();
        world.run(&events);
        world.restore(None).unwrap();
        assert!(Chosen::of(&world.root(), None, None).unwrap().lack_of_items(&[MERGING]).is_some());
    }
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
