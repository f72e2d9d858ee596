//! Timers, messages to other keys, and effects. Each is a [`Job`]: an item of the key whose call has started it, so it
//! is stored with the write, replicated, and moved with the key. This module decides how two copies of a job are
//! joined, when a replica may claim it, and when it is tried again. The runtime carries jobs out.
//!
//! Beside the jobs a keyspace has index rows, which are no items: one for each waiting job in the order of their times,
//! and one for each job that has failed.

use crate::backoff::Backoff;
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::limits::{REASON_BYTES_MAX, ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX};
use crate::module::call_id::CallId;
use crate::module::item::order::Ordered;
use crate::module::item::value;
use crate::module::keyspace::Keyspace;
use crate::module::recovery::Finding;
use crate::module::store::KeyRange;
use crate::module::vnode::{Merged, Vnode};
use crate::mutant::{Mutant, planted};
use crate::wire::blob::Blob;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::Bound;
use std::time::Duration;

/// How the keys of all rows of the outbox begin. No text begins like this.
const PREFIX: &[u8] = b"\xff\xffoutbox\0";
const JOB: u8 = b'j';
const DUE: u8 = b'w';
const FAILING: u8 = b'x';

/// The time limit of one attempt, unless an effect has its own.
pub const ATTEMPT_WITHIN: Duration = Duration::from_secs(10);
/// How long a claim lasts. After that, the attempt counts as lost.
pub(crate) const CLAIM_LASTS_MS: u64 = 15_000;
/// The pause after a claim that was not confirmed. If a rival has won, its attempt usually ends within it.
const RELEASED_PAUSE_MS: u64 = 500;
/// The pause after the first failure. It doubles with each further one, up to the maximum.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_MS_MAX: u64 = 3_600_000;
/// After this many attempts, nearly a day, a job waits for an operator.
pub const ATTEMPTS_MAX: u32 = 32;
/// The longest name of a timer.
const TIMER_NAME_BYTES_MAX: usize = 255;
/// The largest encoded message.
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Work outside the cluster that a call starts, such as an HTTP request. The program says how it is done with
/// `Modules::effect`.
pub trait Effect: Serialize + DeserializeOwned + Send + 'static {
    /// Names the effect in stored data, for good.
    const NAME: &'static str;
    /// The time limit of one attempt: ten seconds by default, and up to an hour.
    const TIMEOUT: Duration = ATTEMPT_WITHIN;
    /// After so many failed attempts it is given up: 1 to 32.
    const ATTEMPTS: u32 = ATTEMPTS_MAX;
}

/// A message with the module and the key that it is for. `ItemModule::to` and `ActorModule::to` create one.
#[must_use = "pass it to `send`"]
pub struct Outgoing(Result<Action, String>);

impl Outgoing {
    /// A message that cannot be sent. It makes its sender fail for this reason.
    #[doc(hidden)]
    pub fn refused(why: String) -> Self {
        Self(Err(why))
    }

    /// `name` is `None` if the module does not list the message.
    #[doc(hidden)]
    pub fn new<M: Serialize + DeserializeOwned + 'static>(
        service: &str,
        key: &[u8],
        name: Option<&str>,
        message: &M,
    ) -> Self {
        let action = || {
            let unlisted = || format!("{service} does not list {}", super::item::type_name::<M>());
            let name = name.ok_or_else(unlisted)?.to_owned();
            if !(1..=ROUTING_KEY_BYTES_MAX).contains(&key.len()) {
                let bytes = key.len();
                return Err(format!("a key of {bytes} bytes: 1 to {ROUTING_KEY_BYTES_MAX} are allowed"));
            }

            let body = value::encode_named(message).map_err(|error| error.to_string())?;
            if body.len() > BODY_BYTES_MAX {
                return Err(format!("{name} has {} bytes: up to {BODY_BYTES_MAX} are allowed", body.len()));
            }
            Ok(Action { service: service.to_owned(), key: key.into(), name, body: body.into() })
        };
        Self(action())
    }

    /// What a job with it does, or why it cannot be sent.
    #[doc(hidden)]
    pub fn into_action(self) -> Result<Action, String> {
        self.0
    }

    /// The start of an effect.
    #[doc(hidden)]
    pub fn effect<E: Effect>(effect: &E) -> Self {
        Self::new("", b"-", Some(E::NAME), effect)
    }
}

/// What a job does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Action {
    /// The module that gets the message; empty for an effect.
    pub service: String,
    /// The routing key that gets it.
    pub key: Blob,
    /// The name of the message or effect.
    pub name: String,
    /// Its encoded content.
    pub body: Blob,
}

/// Names a job among all of a service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct JobName {
    key: Blob,
    /// The name of a timer, or the id of a message, after a letter that says which.
    name: Blob,
}

impl JobName {
    /// The routing key whose call has started the job.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The name of the timer; `None` for other jobs.
    pub fn timer(&self) -> Option<String> {
        self.name.strip_prefix(b"t").map(|name| String::from_utf8_lossy(name).into_owned())
    }

    pub(crate) fn is_timer(&self) -> bool {
        self.name.starts_with(b"t")
    }

    /// The key of the job's row.
    pub fn stored_key(&self) -> Vec<u8> {
        self.row(JOB, &[])
    }

    fn row(&self, kind: u8, time: &[u8]) -> Vec<u8> {
        [PREFIX, &[kind], time, &self.key.to_vec().ordered(), &self.name].concat()
    }

    fn read(mut bytes: &[u8]) -> Option<Self> {
        let key = Vec::<u8>::take(&mut bytes)?;
        Some(Self { key: key.into(), name: bytes.into() })
    }
}

/// A stored timer, message or effect. Of two copies the greater one wins, so the order of the fields matters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Job {
    name: JobName,
    /// A timer that is set again, or cancelled, has a later version.
    version: CallId,
    is_done: bool,
    /// Rises with every claim and every failure.
    step: u32,
    /// When the next attempt is due, or when the job was done.
    due_ms: u64,
    attempts: u32,
    id: CallId,
    /// Why the last attempt has failed.
    error: Option<String>,
    action: Option<Action>,
}

impl Job {
    /// Its name.
    pub fn name(&self) -> &JobName {
        &self.name
    }

    /// The id that its receiver sees, in every attempt.
    pub fn id(&self) -> CallId {
        self.id
    }

    /// Orders the settings of a timer.
    pub fn version(&self) -> CallId {
        self.version
    }

    /// What it does; `None` once it is done.
    pub fn action(&self) -> Option<&Action> {
        self.action.as_ref()
    }

    /// The number of attempts that have begun.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Why the last attempt has failed.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// When the next attempt is due; `None` if there is none.
    pub fn due_ms(&self) -> Option<u64> {
        Some(self.due_ms).filter(|due_ms| !self.is_done && *due_ms < u64::MAX)
    }

    /// What an undelete or a rollback says about a job; `None` if neither is given. It never writes one.
    pub(crate) fn finding(saved: Option<&Self>, current: Option<&Self>) -> Option<Finding> {
        let waits = |job: Option<&Self>| job.is_some_and(|job| !job.is_done);
        saved.or(current)?;
        Some(if waits(saved) && !waits(current) { Finding::EndedJob } else { Finding::Untouched })
    }

    /// When it was done or cancelled.
    pub(crate) fn done_ms(&self) -> Option<u64> {
        self.is_done.then_some(self.due_ms)
    }

    /// Whether it is a timer, which later calls can replace.
    pub fn is_timer(&self) -> bool {
        self.name.is_timer()
    }

    /// The same timer, so that it replaces `other`.
    pub fn above(self, other: CallId) -> Self {
        debug_assert!(self.is_timer(), "the version of a message is its id");
        Self { version: self.version.above(other), ..self }
    }

    /// The job during its next attempt; `None` if none is due.
    pub fn claimed(&self, now_ms: u64) -> Option<Self> {
        self.due_ms().filter(|due_ms| *due_ms <= now_ms)?;
        if self.attempts >= ATTEMPTS_MAX {
            return Some(self.clone().failed(now_ms, "the last attempt was interrupted"));
        }

        let lasts_ms = if planted(Mutant::LoseClaimedJob) { u64::MAX } else { CLAIM_LASTS_MS };
        let step = self.step.saturating_add(1);
        let attempts = self.attempts + 1;
        Some(Self { step, attempts, due_ms: now_ms.saturating_add(lasts_ms), ..self.clone() })
    }

    /// The job without the claim that was asked for at `claimed_ms` and not confirmed. Nobody acts on that claim, but
    /// it would keep others away. `None` if the job has moved on.
    pub fn released(&self, claimed_ms: u64, now_ms: u64) -> Option<Self> {
        // The claim may still be on its way, so it has to lose against the result even if it is not here.
        let claimed = self.claimed(claimed_ms).unwrap_or_else(|| self.clone());
        let is_ours = claimed.attempts > 0 && claimed.due_ms()? == claimed_ms.saturating_add(CLAIM_LASTS_MS);

        let step = claimed.step.saturating_add(1);
        let due_ms = now_ms.saturating_add(RELEASED_PAUSE_MS);
        is_ours.then(|| Self { step, due_ms, attempts: claimed.attempts - 1, ..claimed })
    }

    /// Whether it has had all its attempts.
    pub fn is_given_up(&self) -> bool {
        (self.attempts >= ATTEMPTS_MAX || self.error.is_some()) && self.due_ms == u64::MAX
    }

    /// The job without further attempts.
    #[doc(hidden)]
    pub fn given_up(self) -> Self {
        debug_assert!(self.error.is_some(), "only a job that has failed is given up");
        Self { due_ms: u64::MAX, ..self }
    }

    /// The job while a long attempt goes on.
    #[doc(hidden)]
    pub fn renewed(self, now_ms: u64) -> Self {
        Self { step: self.step.saturating_add(1), due_ms: now_ms.saturating_add(CLAIM_LASTS_MS), ..self }
    }

    /// An effect that has ended becomes the message with its answer. The id stays, so the receiver recognizes the
    /// answer of a second run.
    #[doc(hidden)]
    pub fn answered(self, now_ms: u64, answer: Action) -> Self {
        Self { error: None, action: Some(answer), ..self.retried(now_ms) }
    }

    /// The job after an attempt that has succeeded, or when it is dropped.
    pub fn done(self, now_ms: u64) -> Self {
        Self { is_done: true, due_ms: now_ms, error: None, action: None, ..self }
    }

    /// The job after an attempt that has failed.
    pub fn failed(self, now_ms: u64, why: &str) -> Self {
        let pause_ms = Backoff::of_ms(PAUSE_MS_MIN, PAUSE_MS_MAX).after_ms(self.attempts.saturating_sub(1));
        let due_ms = if self.attempts < ATTEMPTS_MAX { now_ms.saturating_add(pause_ms) } else { u64::MAX };

        let error = Some(why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
        Self { step: self.step.saturating_add(1), due_ms, error, ..self }
    }

    /// The job when an operator has it tried again at once.
    pub fn retried(self, now_ms: u64) -> Self {
        Self { step: self.step.saturating_add(1), due_ms: now_ms, attempts: 0, ..self }
    }

    /// Classifies the merge of `other` into the stored `self`. A claim counts only if it is a plain change at all
    /// replicas that confirm it.
    pub(crate) fn judge(&self, other: &Self) -> Merged {
        let is_rival = self.version == other.version
            && self.step > 0
            && !other.is_done
            && (self.step == other.step || self.action != other.action);
        match other.cmp(self) {
            std::cmp::Ordering::Less => Merged::Absorbed,
            std::cmp::Ordering::Equal => Merged::Unchanged,
            std::cmp::Ordering::Greater if is_rival => Merged::Conflicting,
            std::cmp::Ordering::Greater => Merged::Changed,
        }
    }

    fn index_rows(&self) -> impl Iterator<Item = Vec<u8>> {
        let due = self.due_ms().map(|due_ms| self.name.row(DUE, &due_ms.to_be_bytes()));
        due.into_iter().chain(self.error.is_some().then(|| self.name.row(FAILING, &[])))
    }

    /// Updates the index for a job that replaces `before`.
    pub(crate) fn index(&self, before: Option<&Self>, keyspace: &Keyspace) {
        before.into_iter().flat_map(Self::index_rows).for_each(|row| keyspace.remove(row));
        self.index_rows().for_each(|row| keyspace.put(row, Vec::new()));
    }
}

/// Whether a key is reserved for the outbox.
pub(crate) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

/// All those keys.
pub(crate) fn reserved_keys() -> KeyRange {
    KeyRange::prefix(PREFIX)
}

/// Whether a row belongs to the index, and so is no item.
pub(crate) fn is_index_row(key: &[u8]) -> bool {
    matches!(key.strip_prefix(PREFIX), Some([DUE | FAILING, ..]))
}

/// The index rows of the jobs that are due at this time or later.
pub fn due_from(time_ms: u64) -> KeyRange {
    let first = [PREFIX, &[DUE], &time_ms.to_be_bytes()].concat();
    KeyRange { start: Bound::Included(first.into()), ..KeyRange::prefix(&[PREFIX, &[DUE]].concat()) }
}

/// The time in such a row; `None` for any other row.
pub fn due_ms_of(row: &[u8]) -> Option<u64> {
    let [DUE, rest @ ..] = row.strip_prefix(PREFIX)? else { return None };
    rest.first_chunk().map(|time| u64::from_be_bytes(*time))
}

/// The index rows of the jobs whose last attempt has failed.
pub fn failing() -> KeyRange {
    KeyRange::prefix(&[PREFIX, &[FAILING]].concat())
}

/// The job that an index row names.
pub fn name_of(row: &[u8]) -> Option<JobName> {
    match row.strip_prefix(PREFIX)? {
        [DUE, rest @ ..] => JobName::read(rest.get(size_of::<u64>()..)?),
        [FAILING, rest @ ..] => JobName::read(rest),
        _ => None,
    }
}

/// Creates the jobs of one call.
pub struct Starter {
    id: CallId,
    now_ms: u64,
    /// How many messages of each kind the call has sent.
    sent: std::collections::BTreeMap<Vec<u8>, usize>,
}

impl Starter {
    /// For the call with this id and time.
    pub fn new(id: CallId, now_ms: u64) -> Self {
        Self { id, now_ms, sent: Default::default() }
    }

    /// The id of the call.
    pub fn id(&self) -> CallId {
        self.id
    }

    /// The name of a timer.
    pub fn timer_name(key: &[u8], name: &str) -> Result<JobName, String> {
        if name.len() > TIMER_NAME_BYTES_MAX {
            let bytes = name.len();
            return Err(format!("a timer's name of {bytes} bytes: up to {TIMER_NAME_BYTES_MAX} are allowed"));
        }
        checked(JobName { key: key.into(), name: [b"t", name.as_bytes()].concat().into() })
    }

    /// A timer with its delay and message, or its cancellation.
    pub fn timer(
        &self,
        name: JobName,
        version: CallId,
        set: Option<(Duration, Outgoing)>,
    ) -> Result<Job, String> {
        let job = self.job(self.id.child(&name.name, 0), name, version);
        let Some((delay, message)) = set else { return Ok(job.done(self.now_ms)) };

        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        Ok(Job { due_ms: self.now_ms.saturating_add(delay_ms), action: Some(message.0?), ..job })
    }

    /// A message or an effect. Its id does not depend on its content or receiver, so if two runs of the call decide
    /// differently, one of the two jobs replaces the other.
    pub fn message(&mut self, key: &[u8], message: Outgoing) -> Result<Job, String> {
        let action = message.0?;
        let kind = [b"m", action.service.as_bytes(), b"/", action.name.as_bytes()].concat();
        let id = self.id.child(&kind, self.sent.get(&kind).copied().unwrap_or_default());
        *self.sent.entry(kind).or_default() += 1;

        let name = checked(JobName { key: key.into(), name: [&b"m"[..], &id.ordered()].concat().into() })?;
        Ok(Job { action: Some(action), ..self.job(id, name, id) })
    }

    fn job(&self, id: CallId, name: JobName, version: CallId) -> Job {
        let due_ms = self.now_ms;
        Job { name, version, is_done: false, step: 0, due_ms, attempts: 0, id, error: None, action: None }
    }
}

fn checked(name: JobName) -> Result<JobName, String> {
    match name.row(DUE, &[0; 8]).len().saturating_sub(STORE_KEY_BYTES_MAX) {
        0 => Ok(name),
        over => Err(format!("the key is {over} bytes too long to have this timer or message")),
    }
}

/// What the runtime asks a vnode about a job. Both are answered with a job or none.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobCommand {
    /// Begins an attempt if one is due at this time, and replies with the job then.
    Claim(JobName, u64),
    /// Reads the job. Replicas that have an older copy are repaired.
    Get(JobName),
}

/// One attempt of a job, as its receiver gets it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The id of the job.
    pub id: CallId,
    /// The message.
    pub action: Action,
    /// The name and version of a timer. It is not run if it was replaced or cancelled since it was claimed.
    pub timer: Option<(JobName, CallId)>,
}

impl Delivery {
    /// `None` if the job is done.
    pub fn of(job: &Job) -> Option<Self> {
        let timer = job.is_timer().then(|| (job.name.clone(), job.version));
        Some(Self { id: job.id, action: job.action.clone()?, timer })
    }
}

/// The requests that deliver a message to a module: reads of what it uses, then a write.
pub trait Delivering<V: Vnode> {
    /// Sets until when the reads that follow can be relied on.
    fn begin_reads(&mut self, fresh: crate::module::freshness::Freshness);
    /// The earliest time that the next request may have.
    fn earliest(&self) -> HybridTime;
    /// The next read.
    fn read(&self, stamp: Stamp) -> Result<V::Command, String>;
    /// Takes in the reply to a read. Returns whether another read is needed.
    fn learn(&mut self, reply: V::Reply) -> bool;
    /// The write.
    fn write(&self, stamp: Stamp) -> Result<V::Command, String>;
    /// Whether the reply to the write says that the message was handled. If not, the reads have to be repeated.
    fn result(&self, reply: V::Reply) -> Result<bool, String>;
}

/// Begins a delivery at a time. The flag says whether all members read before they write.
pub type Deliver<V> = fn(Delivery, u64, bool) -> Box<dyn Delivering<V>>;

/// Translates between jobs and the types of a module that has an outbox.
pub struct Outbox<V: Vnode> {
    pub(crate) command: fn(JobCommand) -> V::Command,
    pub(crate) item: fn(Job) -> V::Item,
    pub(crate) job_in_reply: fn(V::Reply) -> Option<Job>,
    pub(crate) job_in_item: fn(&V::Item) -> Option<&Job>,
    pub(crate) data_range: fn(&[u8]) -> KeyRange,
    pub(crate) deliver: Option<Deliver<V>>,
}

impl<V: Vnode> Outbox<V> {
    /// The command for a vnode.
    pub fn command(&self, command: JobCommand) -> V::Command {
        (self.command)(command)
    }

    /// A job as an item.
    pub fn item(&self, job: Job) -> V::Item {
        (self.item)(job)
    }

    /// The job in the reply to a command.
    pub fn job_in_reply(&self, reply: V::Reply) -> Option<Job> {
        (self.job_in_reply)(reply)
    }

    /// The job that an item is.
    pub fn job_in_item(&self, item: &V::Item) -> Option<Job> {
        (self.job_in_item)(item).cloned()
    }

    /// Where the items of a routing key are stored, apart from its jobs.
    #[doc(hidden)]
    pub fn data_range(&self, routing_key: &[u8]) -> KeyRange {
        (self.data_range)(routing_key)
    }

    /// How messages reach the module, unless the runtime knows that itself.
    pub fn deliver(&self) -> Option<Deliver<V>> {
        self.deliver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(starter: &mut Starter, to: &str) -> Job {
        starter.message(b"ann", Outgoing::new("wallet", to.as_bytes(), Some("charge"), &5_u64)).unwrap()
    }

    fn starter() -> Starter {
        Starter::new(CallId::default(), 1000)
    }

    #[test]
    fn ids_are_the_same_in_every_run() {
        let (mut one, mut other) = (starter(), starter());
        let first = message(&mut one, "bob");
        assert_ne!(message(&mut one, "bob").id, first.id);

        let _ = other.message(b"ann", Outgoing::new("mail", b"eve", Some("send"), &()));
        assert_eq!(message(&mut other, "eve").id, first.id);
    }

    #[test]
    fn pauses_double_until_the_job_is_given_up() {
        let (mut job, mut pauses_s) = (message(&mut starter(), "bob"), Vec::new());
        while let Some(now_ms) = job.due_ms() {
            assert_eq!(job.claimed(now_ms - 1), None);
            let next = job.claimed(now_ms).unwrap().failed(now_ms, &"é".repeat(2000));
            assert!(next > job);
            pauses_s.extend(next.due_ms().map(|due_ms| (due_ms - now_ms) / 1000));
            job = next;
        }

        assert_eq!((&pauses_s[..4], pauses_s.last()), (&[1, 2, 4, 8][..], Some(&3600)));
        assert!(job.is_given_up() && job.attempts == ATTEMPTS_MAX);
        assert!(job.clone().retried(5) > job && job.retried(5).claimed(5).is_some());
    }

    #[test]
    fn only_one_of_two_claims_is_a_plain_change() {
        let job = message(&mut starter(), "bob");
        let (first, second) = (job.claimed(1000).unwrap(), job.claimed(1001).unwrap());
        assert_eq!(job.judge(&first), Merged::Changed);
        assert_eq!((first.judge(&second), second.judge(&first)), (Merged::Conflicting, Merged::Absorbed));
        assert_eq!(first.clone().done(0).judge(&second), Merged::Absorbed);
        assert_eq!(first.judge(&first.claimed(u64::MAX - 1).unwrap()), Merged::Changed);
    }

    #[test]
    fn index_rows_name_their_job() {
        let job = message(&mut starter(), "bob").claimed(1000).unwrap().failed(2000, "no");
        let rows: Vec<_> = job.index_rows().collect();
        assert!(rows.iter().all(|row| is_index_row(row) && name_of(row).as_ref() == Some(&job.name)));
        assert_eq!(due_ms_of(&rows[0]), Some(3000));
        assert!(due_from(3000).contains(&rows[0]) && !due_from(3001).contains(&rows[0]));
        assert!(failing().contains(&rows[1]) && !is_index_row(&job.name.stored_key()));
    }
}
