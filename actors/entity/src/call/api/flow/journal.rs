//! The records of one run while it is in memory, and the awaits that have claimed their names.

use super::host::Host;
use crate::call::api::entity::Value;
use crate::store::runs::{AwaitKind, End, NAME_BYTES_MAX, Record, Run};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::problem::quoted;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};
use tokio::sync::Semaphore;

const AWAITS_MAX: usize = 20_000;
const RECORDED_BYTES_MAX: usize = 16 * 1024 * 1024;
const VALUE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The steps and calls of one run at a time.
const ATTEMPTS_AT_A_TIME: usize = 32;

/// In a replay, awaits without a result come after all others.
pub(super) const FIRST_NEW_TURN: usize = usize::MAX / 2;

pub(crate) struct Entry {
    pub(crate) name: Rc<str>,
    pub(crate) record: Record,
    /// Whether the function has come to this await since it last began.
    pub(crate) is_claimed: bool,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// Their places name them below.
    pub(crate) entries: Vec<Entry>,
    pub(super) places: HashMap<Rc<str>, usize>,
    bytes: usize,
    /// The places that have to be stored.
    pub(crate) changed: Vec<usize>,
    pub(crate) has_stored: bool,
    /// The awaits without a result. Of these: those that have failed, and those that wait for a time or a change.
    pub(super) open: BTreeSet<usize>,
    pub(super) failed: BTreeSet<usize>,
    pub(super) blocked: BTreeMap<usize, Waker>,
    /// The steps and calls that run, or wait for their turn; and those that run.
    pub(super) attempts: usize,
    pub(crate) attempts_begun: usize,
    /// The steps among the latter. Unlike calls, they take effect again if another leader repeats them.
    pub(crate) steps_begun: usize,
    /// The number of the next result that is recorded, and that of the next one that is replayed.
    ended: usize,
    pub(super) replayed: usize,
    /// By the numbers of their results.
    pub(super) replaying: BTreeMap<usize, Waker>,
    pub(super) has_replayed: bool,
    /// An attempt begins when a commit that was asked for after its arrival has ended.
    pub(crate) commits_asked: u64,
    pub(super) commits_ended: u64,
    pub(crate) wants_commit: bool,
    pub(super) committing: BTreeMap<usize, Waker>,
}

pub(crate) struct Journal {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) run: RefCell<Run>,
    pub(crate) progress: RefCell<Progress>,
    /// Why the run cannot go on with this program.
    pub(super) mistake: RefCell<Option<String>>,
    /// The place of the step whose work is being polled.
    pub(super) current_step: Cell<Option<usize>>,
    pub(super) turns: Semaphore,
}

fn bytes_of(record: &Record) -> usize {
    let value = record.end.as_ref().and_then(|end| end.value.as_ref());
    value.or(record.message.as_ref().map(|message| &message.1.body)).map_or(0, |bytes| bytes.len())
}

impl Progress {
    fn add(&mut self, name: Rc<str>, record: Record) -> usize {
        self.bytes += bytes_of(&record);
        self.ended = self.ended.max(record.end.as_ref().map_or(0, |end| end.number + 1));
        self.places.insert(name.clone(), self.entries.len());
        self.entries.push(Entry { name, record, is_claimed: false });
        self.entries.len() - 1
    }

    pub(crate) fn open_entries(&self) -> impl Iterator<Item = &Entry> {
        self.open.iter().map(|place| &self.entries[*place])
    }
}

impl Journal {
    pub(crate) fn new(host: Rc<dyn Host>, run: Run, records: Vec<(Rc<str>, Record)>) -> Rc<Self> {
        let mut progress = Progress::default();
        progress.places.reserve(records.len());
        records.into_iter().for_each(|(name, record)| _ = progress.add(name, record));
        progress.has_replayed = progress.entries.is_empty();

        let ((mistake, current_step), turns) = (Default::default(), Semaphore::new(ATTEMPTS_AT_A_TIME));
        Rc::new(Self { host, run: run.into(), progress: progress.into(), mistake, current_step, turns })
    }

    /// The first mistake counts. No await goes on afterwards.
    pub(super) fn stop(&self, why: String) {
        self.mistake.borrow_mut().get_or_insert(why);
    }

    /// It has the time of the run's origin.
    pub(super) fn id_of(&self, name: &str) -> CallId {
        let run = self.run.borrow();
        let whole = (run.origin, self.host.key().to_owned(), run.name.clone(), name.to_owned()).ordered();
        let hash = xxhash_rust::xxh3::xxh3_64(&whole);
        CallId::take(&mut &[&whole[..8], &hash.to_be_bytes()].concat()[..]).unwrap_or_default()
    }

    pub(super) fn claim(&self, name: String, kind: AwaitKind) -> Claim<'_> {
        let mut progress = self.progress.borrow_mut();
        let place = progress.places.get(&*name).copied().unwrap_or_else(|| {
            let (due_ms, failure, message, end) = Default::default();
            progress.add(
                name.as_str().into(),
                Record { kind, begun_ms: self.host.now_ms(), due_ms, failure, message, end },
            )
        });

        let entry = &mut progress.entries[place];
        let mistake = if self.current_step.get().is_some() {
            Some("is inside a step, whose work is not replayed. Move it out".to_owned())
        } else if std::mem::replace(&mut entry.is_claimed, true) {
            Some(format!(
                "is used twice. Rename the second use; in a loop, write ({:?}, number)",
                quoted(&name)
            ))
        } else if entry.record.kind != kind {
            Some(format!("was recorded for `{}`. Give the new await another name", entry.record.kind.name()))
        } else if name.len() > NAME_BYTES_MAX {
            Some(format!("has a name of more than {NAME_BYTES_MAX} bytes"))
        } else {
            (place >= AWAITS_MAX).then(|| format!("comes after {AWAITS_MAX} awaits. Go on in a new run"))
        };
        mistake.inspect(|mistake| self.stop(format!("{} {:?} {mistake}", kind.name(), quoted(&name))));
        Claim { journal: self, place, has_ended: Cell::new(false) }
    }
}

/// One await, from its creation to its result.
pub(super) struct Claim<'a> {
    pub(super) journal: &'a Journal,
    pub(super) place: usize,
    has_ended: Cell<bool>,
}

impl Entry {
    /// Such as `step "charge"`.
    pub(crate) fn label(&self) -> String {
        format!("{} {:?}", self.record.kind.name(), self.name)
    }
}

impl Claim<'_> {
    pub(super) fn progress(&self) -> RefMut<'_, Progress> {
        self.journal.progress.borrow_mut()
    }

    pub(super) fn entry(&self) -> RefMut<'_, Entry> {
        RefMut::map(self.progress(), |progress| &mut progress.entries[self.place])
    }

    fn stop(&self, why: &str) {
        self.journal.stop(format!("{}: {why}", self.entry().label()));
    }

    /// After any mistake of the run, this never returns.
    pub(super) async fn or_stop<T>(&self, result: Result<T, String>) -> T {
        let value =
            result.map_err(|why| self.stop(&why)).ok().filter(|_| self.journal.mistake.borrow().is_none());
        if let Some(value) = value { value } else { pending().await }
    }

    pub(super) async fn decoded<T: Value>(&self, value: Blob) -> T {
        self.decoded_with(value, ringwork_core::internal::value::read).await
    }

    pub(super) async fn decoded_with<T>(&self, value: Blob, read: fn(&[u8]) -> Result<T, String>) -> T {
        let advice = "Keep its type, with new fields as an `Option`, or give it another name to do it again";
        self.or_stop(
            read(&value).map_err(|why| format!("its recorded result cannot be read: {why}. {advice}")),
        )
        .await
    }

    /// The recorded result, if there is one. Results come in the order in which they were recorded, so that
    /// branches see each other as they did then.
    pub(super) async fn replay(&self) -> Option<Option<Blob>> {
        self.or_stop(Ok(())).await;
        let end = self.entry().record.end.as_ref().map(|end| (end.number, end.value.clone()));

        poll_fn(|context| {
            let mut progress = self.progress();
            let (is_due, turn) = match end {
                Some((number, _)) => (number <= progress.replayed, number),
                None => (progress.has_replayed, FIRST_NEW_TURN + self.place),
            };
            if !is_due {
                progress.replaying.insert(turn, context.waker().clone());
                return Poll::Pending;
            }

            progress.replaying.remove(&turn);
            match end {
                Some(_) => progress.replayed = progress.replayed.max(turn + 1),
                None => _ = progress.open.insert(self.place),
            }
            Poll::Ready(())
        })
        .await;

        self.has_ended.set(end.is_some());
        self.or_stop(Ok(end.map(|(_, value)| value))).await
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Record)) {
        let progress = &mut *self.progress();
        let record = &mut progress.entries[self.place].record;
        progress.bytes -= bytes_of(record);
        change(record);
        progress.bytes += bytes_of(record);
        progress.changed.push(self.place);
    }

    /// Stops the run unless it can record so many more bytes.
    pub(super) async fn require_room(&self, bytes: usize) {
        let fits = bytes <= VALUE_BYTES_MAX && self.progress().bytes + bytes <= RECORDED_BYTES_MAX;
        let advice = "an await records up to 2 MiB, and a run 16 MiB. Keep large data in an entity";
        self.or_stop(if fits { Ok(()) } else { Err(advice.to_owned()) }).await;
    }

    /// Records the result, and returns it.
    pub(super) async fn end(&self, value: Option<Blob>) -> Option<Blob> {
        self.require_room(value.as_ref().map_or(0, |value| value.len())).await;
        let end =
            End { number: self.progress().ended, at_ms: self.journal.host.now_ms(), value: value.clone() };
        self.change(|record| (record.end, record.message) = (Some(end), None));

        let mut progress = self.progress();
        progress.ended += 1;
        progress.open.remove(&self.place);
        progress.failed.remove(&self.place);
        self.has_ended.set(true);
        value
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if !self.has_ended.get() && !std::thread::panicking() && self.journal.mistake.borrow().is_none() {
            self.stop(
                "it was dropped without its result, as in a race by `select!`, `try_join!` or `timeout`. Await all \
                 with `flow.both` or `flow.all`; for a deadline, use `until` or `within`",
            );
        }
    }
}
