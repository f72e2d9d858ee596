//! The parts of a leader without a cluster: on a store in memory, and with a clock that the test moves.

mod archives;
mod background;
mod jobs;
mod keys;
mod runs;
mod scheduling;

use super::host::Host;
use super::led_group::LedGroup;
use super::scheduler::{BackgroundWork, OwnCall, Step};
use crate::call::api::method::Kind;
use crate::call::routing::caller::NodeCut;
use crate::call::wire::protocol::{Answer, Call, Identity, ReplyTo};
use crate::entities::{Cancelled, Context, EntityError, Flow};
use crate::group::node_state::Counters;
use crate::group::notices::Notices;
use crate::service::registration::kind_of;
use crate::store::disk::{Table, logs_id};
use crate::store::indexes::Terms;
use crate::store::rows::Address;
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::NodeId;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{Job, Outgoing, Starter};
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{KeyRange, Store};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// The wall clock at the start of a test.
const START_MS: u64 = 1_800_000_000_000;
const SECOND: Duration = Duration::from_secs(1);

/// An entity with an index, a workflow, presence and a history. Its code never runs here.
#[derive(Default, Serialize, Deserialize)]
struct Room {
    topic: String,
}

#[ringwork::entity("rooms")]
impl Room {
    #[index]
    fn topic(&self) -> String {
        self.topic.clone()
    }

    #[presence]
    fn seen(&mut self, _context: &mut Context, visitor: String, is_here: bool) {
        self.topic = format!("{visitor} {is_here}");
    }

    #[workflow]
    async fn close(flow: &Flow<Self>) -> Result<(), Cancelled> {
        flow.sleep("grace", SECOND).await
    }
}

#[derive(Default)]
struct TestHost {
    now: Mutex<Moment>,
    ids: AtomicU64,
    entities: BTreeMap<&'static str, Kind>,
    outdated_member: Mutex<Option<String>>,
    lack_of_space: Mutex<Option<String>>,
    cut: NodeCut,
    counters: Counters,
    notices: Mutex<Notices>,
    stuck_build: Mutex<Option<(String, Moment)>>,
    migration_step_at: Mutex<Moment>,
}

impl TestHost {
    fn pass(&self, time: Duration) {
        *locked(&self.now) += time;
    }
}

impl Host for TestHost {
    fn now(&self) -> Moment {
        *locked(&self.now)
    }

    fn now_ms(&self) -> u64 {
        START_MS + self.now().as_millis() as u64
    }

    fn confirmed_ms(&self) -> u64 {
        self.now_ms()
    }

    fn id_above(&self, time: HybridTime) -> CallId {
        let time = time.successor().max(HybridTime::at_ms(self.now_ms()));
        format!("{:016x}{:016x}", time.0, self.ids.fetch_add(1, Relaxed)).parse().unwrap()
    }

    fn name(&self) -> String {
        "n1".to_owned()
    }

    fn names(&self, nodes: &[NodeId]) -> String {
        format!("{} nodes", nodes.len())
    }

    fn entities(&self) -> &BTreeMap<&'static str, Kind> {
        &self.entities
    }

    fn upgrade(&self) -> Result<(), String> {
        locked(&self.outdated_member).clone().map_or(Ok(()), Err)
    }

    fn has_history(&self) -> bool {
        true
    }

    fn require_workflows(&self) -> Result<(), EntityError> {
        Ok(())
    }

    fn require_migrations(&self) -> Result<(), EntityError> {
        Ok(())
    }

    fn lack_of_space(&self) -> Option<String> {
        locked(&self.lack_of_space).clone()
    }

    fn is_salvage(&self) -> bool {
        false
    }

    fn cut(&self) -> &NodeCut {
        &self.cut
    }

    fn history_keep(&self) -> Duration {
        3600 * SECOND
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn notices(&self) -> &Mutex<Notices> {
        &self.notices
    }

    fn stuck_build(&self) -> &Mutex<Option<(String, Moment)>> {
        &self.stuck_build
    }

    fn migration_step_at(&self) -> &Mutex<Moment> {
        &self.migration_step_at
    }
}

/// A group whose entries are committed when the test says so.
struct Bench {
    host: Arc<TestHost>,
    store: MemoryStore,
    group: LedGroup,
}

impl Bench {
    fn new() -> Self {
        let kind = Kind { version: 2, kept_calls: 2, ..kind_of::<Room>() };
        let host = Arc::new(TestHost { entities: [(kind.name, kind)].into(), ..TestHost::default() });
        let store = MemoryStore::without_crashes();
        let group = LedGroup::open(host.clone(), 0, 1, Table::open(&store, &logs_id()).unwrap()).unwrap();
        Self { host, store, group }
    }

    /// Stores all rows that wait, and returns those that were written rather than removed.
    fn commit(&mut self) -> Vec<Bytes> {
        let changes = self.group.pending.take_all();
        self.group.pending.elements.waiting.borrow_mut().clear();
        let written =
            changes.iter().filter(|(_, value)| value.is_some()).map(|(row, _)| row.clone()).collect();

        let table = &self.group.pending.stored;
        self.store
            .commit(&mut changes.into_iter().map(|(row, value)| table.write(row, value)).collect())
            .unwrap();
        written
    }

    /// Commits one entry.
    fn change<E: std::fmt::Debug>(
        &mut self,
        add: impl FnOnce(&LedGroup, &mut Changes) -> Result<(), E>,
    ) -> Vec<Bytes> {
        let mut changes = Changes::new();
        add(&self.group, &mut changes).unwrap();
        self.group.pending.write(changes);
        self.commit()
    }

    fn put(&mut self, row: Bytes, value: &[u8]) {
        self.group.pending.write([(row, Some(Bytes::copy_from_slice(value)))].into());
        self.commit();
    }

    fn has(&self, row: &[u8]) -> bool {
        self.group.pending.get(row).unwrap().is_some()
    }

    fn count(&self, prefix: &[u8]) -> usize {
        self.group.pending.stored.keys(&KeyRange::prefix(prefix), usize::MAX).unwrap().len()
    }

    /// Runs one whole step, commits it, and returns its calls. A key's only index term is its state, if that is text.
    fn step(&mut self, work: &mut dyn BackgroundWork) -> Vec<OwnCall> {
        let terms_of = |group: &LedGroup, _: &Kind, address: &Address| {
            let state = group.pending.get(&address.state())?.unwrap_or_default();
            let term = str::from_utf8(&state).map_err(|_| EntityError::Failed("no text".to_owned()))?;
            Ok(Terms::of(vec![term.into()]))
        };

        let begun = self.group.now();
        let mut calls = Vec::new();
        while let Some(call) = work
            .step(&mut Step { group: &mut self.group, begun, calls_made: calls.len(), terms_of: &terms_of })
            .unwrap()
        {
            calls.push(call);
        }

        for row in self.commit() {
            work.note_stored(&row);
        }
        calls
    }

    /// Runs steps until the work knows of nothing that is left, and returns their number.
    fn finish(&mut self, work: &mut dyn BackgroundWork) -> usize {
        let is_done = |_: &usize| {
            self.step(work);
            !work.has_work()
        };
        (1..100).find(is_done).expect("the work ends")
    }

    fn id(&self) -> CallId {
        self.host.id_above(HybridTime::default())
    }

    fn call(&self, key: &str) -> Call {
        Call::new(room(key), "post".to_owned(), Blob::default(), Identity::Call(self.id()))
    }

    fn timer(&self, key: &str, name: &str, delay: Duration) -> Job {
        let id = self.id();
        let call = Outgoing::new("rooms", key.as_bytes(), Some("post"), &());
        let name = Starter::timer_name(key.as_bytes(), name).unwrap();
        Starter::new(id, self.host.now_ms()).timer(name, id, Some((delay, call))).unwrap()
    }

    /// A job of the key `ann`. Without a service it is an effect, or the run of a workflow.
    fn message(&self, service: &str, key: &str, name: &str) -> Job {
        let message = Outgoing::new(service, key.as_bytes(), Some(name), &());
        Starter::new(self.id(), self.host.now_ms()).message(b"ann", message).unwrap()
    }
}

fn room(key: &str) -> Address {
    Address::new("rooms", key.as_bytes()).unwrap()
}

fn reply_to() -> (ReplyTo, mpsc::Receiver<Answer>) {
    let (sender, answers) = mpsc::channel();
    (ReplyTo::new(move |answer| drop(sender.send(answer))), answers)
}

#[test]
fn a_full_follower_or_a_full_disk_leaves_only_reads_and_deletes() {
    use super::mode::Work;
    let mut bench = Bench::new();
    assert!(bench.group.may(Work::Write));

    bench.group.full_followers = vec![NodeId([2; 16])];
    assert!(!bench.group.may(Work::Write) && bench.group.may(Work::Delete));

    bench.group.full_followers.clear();
    *locked(&bench.host.lack_of_space) = Some("full".to_owned());
    assert!(!bench.group.may(Work::Write) && bench.group.may(Work::Call));
}
