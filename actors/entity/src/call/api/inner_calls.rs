//! The writes that an `async` method makes to other keys. The method runs again after a change of the leader, and a
//! timer or message also after a failure. These calls must take effect once, so each is recorded in the method's own
//! group before it is sent, and a later run sends it under the same idempotency key.
//!
//! A call is recognized by its arguments, apart from the time of the run. With other arguments it is the same call only
//! if the method has seen the same state and replies. If a run does not fit the record, it fails.

use crate::call::wire::protocol::{Call, Fault, Identity, ReplyTo};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::disk::parse;
use crate::store::rows::{self, Address, EXPIRY, join};
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const CALLS_MAX: usize = 10_000;
/// How long the record of a call that has not succeeded is kept: as long as it can be repeated.
const KEPT_MS: u64 = 24 * 3_600_000;
const JOB_KEPT_MS: u64 = 10 * KEPT_MS;
/// The receiver forgets an idempotency key after a day. So replies are recorded when a run fails, up to this size.
const REPEATABLE_MS: u64 = 23 * 3_600_000;
const REPLIES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The idempotency key of an inner call begins with this. The number of its declined attempts follows a dot.
const INNER: char = '\0';

/// Rows that are stored together. `None` removes one.
pub(crate) type Rows = BTreeMap<Bytes, Option<Bytes>>;
/// Has the leader commit rows, and reply then.
pub(crate) type Commit = Box<dyn Fn(Rows, ReplyTo) + Send + Sync>;

/// The first row of a record.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Head {
    expires_ms: u64,
    /// The row and the id of the timer whose call this is. The record lasts as long as that.
    pub(crate) timer: Option<(Blob, CallId)>,
    /// How a run has differed from the record.
    difference: Option<String>,
}

/// The digests of a call.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Digests {
    pub(crate) whole: [u8; 20],
    pub(crate) without_user: [u8; 20],
    pub(crate) without_time: [u8; 20],
}

/// One further row.
#[derive(Serialize, Deserialize)]
struct Recorded {
    address: Address,
    method: String,
    /// The idempotency key, and the digests of the call that has used it first.
    name: String,
    digests: Digests,
    /// See [`Run::seen`].
    seen: u64,
    /// The receiver keeps each refusal under its idempotency key, so the next attempt needs another one.
    declines: u32,
    sent_ms: u64,
    /// A run that has made this call has ended, so its caller knows that the call may stay done.
    is_settled: bool,
    /// It has changed nothing so far.
    is_void: bool,
    reply: Option<Blob>,
}

impl Wire for Head {}
impl Wire for Recorded {}

/// What this run has done with a recorded call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Unused,
    Repeated,
    WithOtherArguments,
    /// No earlier run can have got through with it.
    New,
}

struct InnerCall {
    number: u32,
    recorded: Recorded,
    usage: Usage,
    /// A run after a change of the leader gets the same refusal. Only the next attempt asks again.
    is_declined: bool,
}

impl InnerCall {
    fn may_be_done(&self) -> bool {
        !self.recorded.is_void && !self.is_declined
    }

    fn identity(&self) -> Identity {
        let Recorded { name, declines, digests, .. } = &self.recorded;
        Identity::Once(
            if *declines == 0 { name.clone() } else { format!("{name}.{declines}") },
            digests.whole,
        )
    }

    fn goes_to(&self, call: &Call) -> bool {
        self.recorded.address == call.address && self.recorded.method == call.method
    }

    fn shown(&self) -> String {
        let Recorded { address, method, .. } = &self.recorded;
        format!("{method} of {} {:?}", address.entity(), address.key())
    }
}

#[derive(Default)]
struct Run {
    head: Head,
    calls: Vec<InnerCall>,
    /// The places of the calls whose rows do not say yet that they are void.
    voided: Vec<usize>,
    /// A digest of the state with which the method has begun, and of the replies to its reads.
    seen: u64,
    reply_bytes: usize,
    is_declined: bool,
    /// The method may ignore an error of an inner call, but not this one.
    difference: Option<String>,
    has_ended: bool,
}

/// The call whose method makes further calls.
pub(crate) struct Origin {
    name: String,
    /// The key of the head. Those of the other rows begin with it.
    pub(crate) row: Bytes,
    is_job: bool,
    is_inner: bool,
    pub(crate) begun_ms: u64,
    commit: Commit,
    run: Mutex<Run>,
}

/// How an inner call goes on.
pub(crate) enum Begun {
    /// It is to be sent. The number is for [`Origin::note_reply`] and [`Origin::note_error`].
    Send(usize),
    /// An earlier attempt has got this reply.
    Replied(Blob),
}

fn differs(how: &str) -> EntityError {
    EntityError::differing_run(&format!(
        "{how}. Earlier calls to other keys stay done. Call the same keys in the same order in each run"
    ))
}

impl Origin {
    /// `None` for a read.
    pub(crate) fn of(call: &Call, state: Option<&[u8]>, now_ms: u64, commit: Commit) -> Option<Self> {
        let is_inner = matches!(&call.identity, Identity::Once(name, _) if name.starts_with(INNER));
        let name = match &call.identity {
            Identity::Read => return None,
            Identity::Call(id) | Identity::Message(id) | Identity::Foreign(id) | Identity::Awaited(id, _) => {
                id.to_string()
            }
            Identity::Timer(job) => job.id().to_string(),
            Identity::Once(name, digest) => {
                // All attempts of an inner call share one record.
                let name = name.split_once('.').filter(|_| is_inner).map_or(name.as_str(), |(name, _)| name);
                format!("{:?}", (call.address.entity(), call.address.key(), name, digest))
            }
        };
        let is_job = !matches!(call.identity, Identity::Call(_) | Identity::Once(..));
        let expires_ms = now_ms + if is_job || is_inner { JOB_KEPT_MS } else { KEPT_MS };
        let mut head = Head { expires_ms, ..Head::default() };
        if let Identity::Timer(job) = &call.identity {
            head.timer = Some((Blob::from(&call.address.job(job)[..]), job.id()));
        }

        let row = call.address.inner_calls(&Sha1::digest(&name));
        let run = Mutex::new(Run { head, seen: state.map_or(0, xxh3_64), ..Run::default() });
        Some(Self { name, row, is_job, is_inner, begun_ms: now_ms, commit, run })
    }

    pub(crate) fn note_read(&self, reply: &[u8]) {
        let mut run = locked(&self.run);
        run.seen = run.seen.wrapping_add(xxh3_64(reply));
    }

    /// Takes a row of the record that earlier runs have left.
    pub(crate) fn load(&self, row: &[u8], value: &[u8]) -> Result<(), EntityError> {
        let mut run = locked(&self.run);
        match row[self.row.len()..].first_chunk() {
            _ if planted(Mutant::NameInnerCallsByArguments) => {}
            None => run.head = parse(value)?,
            Some(number) => {
                let (number, recorded) = (u32::from_be_bytes(*number), parse(value)?);
                run.calls.push(InnerCall { number, recorded, usage: Usage::Unused, is_declined: false });
            }
        }

        // The caller has been told that nothing was written, so a late copy of its call must not succeed.
        run.head.difference.as_deref().filter(|_| !self.is_job).map_or(Ok(()), |how| Err(differs(how)))
    }

    /// Gives a call its identity, and waits until that is committed.
    pub(crate) async fn begin(
        &self,
        call: &mut Call,
        digests: Digests,
        now_ms: u64,
    ) -> Result<Begun, EntityError> {
        let (sender, committed) = oneshot::channel();
        let (place, rows) = {
            let run = &mut *locked(&self.run);
            let place = match run.find(call, digests, now_ms) {
                Ok(Some(place)) => place,
                Ok(None) => self.add(run, call, digests, now_ms)?,
                Err(how) => return Err(differs(run.difference.get_or_insert(how))),
            };

            let inner = &run.calls[place];
            if let Some(reply) = &inner.recorded.reply {
                return Ok(Begun::Replied(reply.clone()));
            }
            call.identity = inner.identity();
            // A task that the method has started may outlive it.
            if inner.usage != Usage::New || run.has_ended {
                return Ok(Begun::Send(place));
            }
            let voided = run.voided.drain(..).map(|place| &run.calls[place]);
            (place, self.rows(&run.head, voided.chain([inner]))?)
        };

        (self.commit)(rows, ReplyTo::new(|answer| drop(sender.send(answer))));
        let error = match committed.await {
            Ok(Ok(_)) => return Ok(Begun::Send(place)),
            Ok(Err(Fault::Error(error))) => error,
            _ => EntityError::Refused("the key of this method has changed its leader".to_owned()),
        };
        Err(self.note_error(place, error))
    }

    fn add(&self, run: &mut Run, call: &Call, digests: Digests, now_ms: u64) -> Result<usize, EntityError> {
        EntityError::limit("writes to other keys in one method", run.calls.len() + 1, CALLS_MAX)?;

        // These are the names of the first release with entities, which may have begun this call.
        let what = (&self.name, call.address.entity(), call.address.key(), digests.without_user);
        let what = Sha1::digest(format!("{what:?}"));
        let what = String::from_iter(what.iter().map(|byte| format!("{byte:02x}")));
        let is_equal = |it: &&InnerCall| it.recorded.digests.without_user == digests.without_user;
        let count = run.calls.iter().filter(is_equal).filter(|it| it.goes_to(call)).count();

        let recorded = Recorded {
            address: call.address.clone(),
            method: call.method.clone(),
            name: format!("{INNER}{what}{count}"),
            digests,
            seen: run.seen,
            declines: 0,
            sent_ms: now_ms,
            is_settled: false,
            is_void: false,
            reply: None,
        };
        let number = run.calls.last().map_or(0, |last| last.number + 1);
        run.calls.push(InnerCall { number, recorded, usage: Usage::New, is_declined: false });
        Ok(run.calls.len() - 1)
    }

    pub(crate) fn note_reply(&self, place: usize, reply: &Blob, is_declined: bool) {
        let run = &mut *locked(&self.run);
        let inner = &mut run.calls[place];
        inner.is_declined = is_declined;
        if !is_declined && run.reply_bytes + reply.len() <= REPLIES_BYTES_MAX {
            run.reply_bytes += reply.len();
            inner.recorded.reply = Some(reply.clone());
        }
    }

    /// Returns the error for the method.
    pub(crate) fn note_error(&self, place: usize, error: EntityError) -> EntityError {
        let mut run = locked(&self.run);
        let inner = &mut run.calls[place];
        match error {
            EntityError::Unknown => {}
            _ if inner.usage == Usage::New => {
                inner.recorded.is_void = true;
                run.voided.push(place);
            }
            // An earlier run may have got through, and nobody has looked for its receipt.
            EntityError::Refused(_) => return EntityError::Unknown,
            _ => {}
        }
        error
    }

    /// Called when the method has returned. It fails if this run has left out a call of an earlier one.
    pub(crate) fn check(&self, is_declined: bool) -> Result<(), EntityError> {
        let mut run = locked(&self.run);
        let has_new = run.calls.iter().any(|it| it.usage == Usage::New && it.may_be_done());
        let has_strayed = has_new || run.head.difference.is_some();
        let is_left_out = |it: &&InnerCall| {
            it.usage == Usage::Unused && it.may_be_done() && (has_strayed || !it.recorded.is_settled)
        };
        let left_out = run.calls.iter().find(is_left_out).filter(|_| has_new || !is_declined);

        let how =
            left_out.map(|it| format!("an earlier run has called {}, and this one has not", it.shown()));
        run.is_declined = is_declined;
        run.difference = run.difference.take().or(how);
        run.difference.as_deref().map_or(Ok(()), |how| Err(differs(how)))
    }

    /// The changes of the record at the end of a run. A call that has its receipt needs none, unless it is an inner one
    /// that may be asked again.
    pub(crate) fn end(&self, has_receipt: bool) -> Result<Rows, EntityError> {
        let run = &mut *locked(&self.run);
        run.has_ended = true;
        if run.calls.is_empty() {
            return Ok(Rows::new());
        }

        run.head.difference = run.head.difference.take().or(run.difference.take());
        for InnerCall { recorded, is_declined, .. } in &mut run.calls {
            recorded.is_settled = true;
            recorded.is_void |= *is_declined;
            recorded.declines += u32::from(*is_declined);
        }
        let is_over = has_receipt && !(self.is_inner && run.is_declined);
        let mut rows = self.rows(&run.head, &run.calls)?;
        rows.values_mut().filter(|_| is_over).for_each(|value| *value = None);
        Ok(rows)
    }

    fn rows<'a>(
        &self,
        head: &Head,
        calls: impl IntoIterator<Item = &'a InnerCall>,
    ) -> Result<Rows, EntityError> {
        let expiry = rows::at_time(EXPIRY, head.expires_ms, &self.row);
        let mut rows =
            Rows::from([(self.row.clone(), Some(stored(head)?.into())), (expiry, Some(Bytes::new()))]);
        for inner in calls {
            rows.insert(
                join(&[&self.row, &inner.number.to_be_bytes()]),
                Some(stored(&inner.recorded)?.into()),
            );
        }
        Ok(rows)
    }
}

impl Run {
    /// The recorded call that this one repeats. The error says why that cannot be told.
    fn find(&mut self, call: &Call, digests: Digests, now_ms: u64) -> Result<Option<usize>, String> {
        if let Some(how) = &self.difference {
            return Err(how.clone());
        }
        let Some((place, usage)) = self.recognize(call, digests)? else {
            // A hash map gives its keys in any order, so another key may come first. That is tried only once.
            let is_left_out = |it: &&InnerCall| it.usage == Usage::Unused && it.may_be_done();
            let left_out = self.calls.iter().find(is_left_out).filter(|_| self.head.difference.is_some());
            let how = |it: &InnerCall| {
                format!("an earlier run has called {}, and this one another key", it.shown())
            };
            return left_out.map_or(Ok(None), |left_out| Err(how(left_out)));
        };

        let inner = &mut self.calls[place];
        inner.usage = usage;
        if std::mem::take(&mut inner.recorded.is_void) {
            let Recorded { seen, sent_ms, is_settled, .. } = &mut inner.recorded;
            (inner.usage, *seen, *sent_ms, *is_settled) = (Usage::New, self.seen, now_ms, false);
        } else if inner.recorded.reply.is_none() && now_ms > inner.recorded.sent_ms + REPEATABLE_MS {
            return Err(format!(
                "an earlier run has called {} too long ago to learn the result",
                inner.shown()
            ));
        }
        Ok(Some(place))
    }

    fn recognize(&self, call: &Call, digests: Digests) -> Result<Option<(usize, Usage)>, String> {
        let with = |usage| {
            self.calls.iter().enumerate().filter(move |(_, it)| it.usage == usage && it.goes_to(call))
        };
        let is_alike = |(_, it): &(usize, &InnerCall)| {
            let recorded = it.recorded.digests;
            recorded.whole == digests.whole || recorded.without_time == digests.without_time
        };

        // If the method has repeated a call that was refused, the repeat is the one that counts.
        if let Some((place, _)) = with(Usage::Unused).filter(is_alike).min_by_key(|(_, it)| !it.may_be_done())
        {
            return Ok(Some((place, Usage::Repeated)));
        }
        if let Some((_, earlier)) = with(Usage::WithOtherArguments).find(is_alike) {
            return Err(format!("an earlier run has called {} in another order", earlier.shown()));
        }

        let Some((place, next)) = with(Usage::Unused).next() else { return Ok(None) };
        let may_be_done = with(Usage::Unused).any(|(_, it)| it.may_be_done());
        match next.recorded.seen == self.seen {
            true if next.may_be_done() || !may_be_done => Ok(Some((place, Usage::WithOtherArguments))),
            false if !may_be_done => Ok(None),
            _ => Err(format!(
                "an earlier run has called {} with other arguments, and this may be another call; `.once(…)` names one",
                next.shown()
            )),
        }
    }
}
