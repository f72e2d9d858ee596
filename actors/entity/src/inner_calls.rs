//! The writes that an `async` method makes to other keys. The method runs again after a change of the leader, and a
//! timer or message also after a failure. These calls must take effect once, so each is recorded in the method's own
//! group before it is sent, and a later run sends it under the same idempotency key.
//!
//! A call is recognized by its arguments, or else by its key and method. If a run does not fit the record, it fails.

use crate::caller::locked;
use crate::disk::parse;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::protocol::{Call, Fault, Identity, ReplyTo};
use crate::rows::{self, Address, EXPIRY, join};
use bytes::Bytes;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, stored};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::oneshot;

pub(crate) const CALLS_MAX: usize = 10_000;
/// How long the record of a call that has not succeeded is kept: as long as it can be repeated.
const KEPT_MS: u64 = 24 * 3_600_000;
const JOB_KEPT_MS: u64 = 10 * KEPT_MS;
/// The receiver forgets an idempotency key after a day. So replies are recorded when a run fails, up to this size.
const REPEATABLE_MS: u64 = 23 * 3_600_000;
const REPLIES_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Rows that are stored together. `None` removes one.
pub(crate) type Rows = BTreeMap<Bytes, Option<Bytes>>;
/// Has the leader commit rows, and reply then.
pub(crate) type Commit = Box<dyn Fn(Rows, ReplyTo) + Send + Sync>;

/// The first row of a record.
#[derive(Default, Serialize, Deserialize)]
struct Head {
    expires_ms: u64,
    /// The runs that have failed.
    failures: u32,
    /// How a run has differed from the record.
    difference: Option<String>,
}

/// One further row.
#[derive(Serialize, Deserialize)]
struct Recorded {
    address: Address,
    method: String,
    /// The idempotency key, and the digest of the call that has used it first.
    name: String,
    digest: [u8; 20],
    sent_ms: u64,
    /// A run that has made this call has ended, so its caller knows that the call may stay done.
    is_settled: bool,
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
    New,
}

struct InnerCall {
    number: u32,
    recorded: Recorded,
    usage: Usage,
    /// It has changed nothing, so the next attempt makes it anew.
    is_void: bool,
}

impl InnerCall {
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
    reply_bytes: usize,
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
    commit: Commit,
    run: Mutex<Run>,
}

/// How an inner call goes on.
pub(crate) enum Begun {
    /// It is to be sent. The number is for [`Origin::note_outcome`].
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
    pub(crate) fn of(call: &Call, now_ms: u64, commit: Commit) -> Option<Self> {
        let name = match &call.identity {
            Identity::Read => return None,
            Identity::Call(id) | Identity::Message(id) | Identity::Foreign(id) => id.to_string(),
            Identity::Timer(job) => job.id().to_string(),
            Identity::Once(name, digest) => {
                format!("{:?}", (call.address.entity(), call.address.key(), name, digest))
            }
        };
        let is_job = !matches!(call.identity, Identity::Call(_) | Identity::Once(..));
        let head =
            Head { expires_ms: now_ms + if is_job { JOB_KEPT_MS } else { KEPT_MS }, ..Head::default() };

        let row = call.address.inner_calls(&Sha1::digest(&name));
        Some(Self { name, row, is_job, commit, run: Mutex::new(Run { head, ..Run::default() }) })
    }

    /// Takes a row of the record that earlier runs have left.
    pub(crate) fn load(&self, row: &[u8], value: &[u8]) -> Result<(), EntityError> {
        let mut run = locked(&self.run);
        match row[self.row.len()..].first_chunk() {
            _ if planted(Mutant::NameInnerCallsByArguments) => {}
            None => run.head = parse(value)?,
            Some(number) => {
                let (number, recorded) = (u32::from_be_bytes(*number), parse(value)?);
                run.calls.push(InnerCall { number, recorded, usage: Usage::Unused, is_void: false });
            }
        }

        // The caller has been told that nothing was written, so a late copy of its call must not succeed.
        run.head.difference.as_deref().filter(|_| !self.is_job).map_or(Ok(()), |how| Err(differs(how)))
    }

    /// Gives a call its identity, and waits until that is committed.
    pub(crate) async fn begin(
        &self,
        call: &mut Call,
        digest: [u8; 20],
        now_ms: u64,
    ) -> Result<Begun, EntityError> {
        let (sender, committed) = oneshot::channel();
        let (place, rows) = {
            let mut run = locked(&self.run);
            let place = match run.find(call, digest, now_ms) {
                Ok(Some(place)) => place,
                Ok(None) => self.add(&mut run, call, digest, now_ms)?,
                Err(how) => return Err(differs(run.difference.get_or_insert(how))),
            };

            let inner = &run.calls[place];
            if let Some(reply) = &inner.recorded.reply {
                return Ok(Begun::Replied(reply.clone()));
            }
            call.identity = Identity::Once(inner.recorded.name.clone(), inner.recorded.digest);
            // A task that the method has started may outlive it.
            if inner.usage != Usage::New || run.has_ended {
                return Ok(Begun::Send(place));
            }
            (place, self.rows(&run.head, [inner])?)
        };

        (self.commit)(rows, ReplyTo::new(|answer| drop(sender.send(answer))));
        let error = match committed.await {
            Ok(Ok(_)) => return Ok(Begun::Send(place)),
            Ok(Err(Fault::Error(error))) => error,
            _ => EntityError::Refused("the key of this method has changed its leader".to_owned()),
        };
        self.note_outcome(place, Err(&error));
        Err(error)
    }

    fn add(&self, run: &mut Run, call: &Call, digest: [u8; 20], now_ms: u64) -> Result<usize, EntityError> {
        EntityError::limit("writes to other keys in one method", run.calls.len() + 1, CALLS_MAX)?;

        // The first attempt has the names of the first release with entities, which may have begun this call.
        let what = format!("{:?}", (&self.name, call.address.entity(), call.address.key(), digest));
        let what = String::from_iter(Sha1::digest(what).iter().map(|byte| format!("{byte:02x}")));
        let count = run.calls.iter().filter(|it| it.recorded.digest == digest && it.goes_to(call)).count();
        let attempt = if run.head.failures == 0 { String::new() } else { format!(".{}", run.head.failures) };

        let recorded = Recorded {
            address: call.address.clone(),
            method: call.method.clone(),
            name: format!("\0{what}{count}{attempt}"),
            digest,
            sent_ms: now_ms,
            is_settled: false,
            reply: None,
        };
        let number = run.calls.last().map_or(0, |last| last.number + 1);
        run.calls.push(InnerCall { number, recorded, usage: Usage::New, is_void: false });
        Ok(run.calls.len() - 1)
    }

    /// A reply comes with whether it is an `Err`.
    pub(crate) fn note_outcome(&self, place: usize, outcome: Result<(&Blob, bool), &EntityError>) {
        let run = &mut *locked(&self.run);
        let inner = &mut run.calls[place];
        match outcome {
            Ok((_, true)) => inner.is_void = true,
            Ok((reply, false)) if run.reply_bytes + reply.len() <= REPLIES_BYTES_MAX => {
                run.reply_bytes += reply.len();
                inner.recorded.reply = Some(reply.clone());
            }
            Ok(_) | Err(EntityError::Unknown) => {}
            // An earlier run may have got through.
            Err(_) => inner.is_void = inner.usage == Usage::New,
        }
    }

    /// Called when the method has returned. It fails if this run has left out a call of an earlier one.
    pub(crate) fn check(&self, is_declined: bool) -> Result<(), EntityError> {
        let mut run = locked(&self.run);
        let has_new = run.calls.iter().any(|it| it.usage == Usage::New && !it.is_void);
        let is_left_out = |it: &&InnerCall| it.usage == Usage::Unused && (has_new || !it.recorded.is_settled);
        let left_out = run.calls.iter().find(is_left_out).filter(|_| has_new || !is_declined);

        let how =
            left_out.map(|it| format!("an earlier run has called {}, and this one has not", it.shown()));
        run.difference = run.difference.take().or(how);
        run.difference.as_deref().map_or(Ok(()), |how| Err(differs(how)))
    }

    /// The changes of the record at the end of a run. A call that has its receipt needs none.
    pub(crate) fn end(&self, has_receipt: bool) -> Result<Rows, EntityError> {
        let run = &mut *locked(&self.run);
        run.has_ended = true;
        if run.calls.is_empty() && run.head.failures == 0 {
            return Ok(Rows::new());
        }

        run.head.failures += 1;
        run.head.difference = run.head.difference.take().or(run.difference.take());
        run.calls.iter_mut().for_each(|inner| inner.recorded.is_settled = true);
        let mut rows = self.rows(&run.head, &run.calls)?;
        rows.values_mut().filter(|_| has_receipt).for_each(|value| *value = None);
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
            let value = (!inner.is_void).then(|| stored(&inner.recorded)).transpose()?;
            rows.insert(join(&[&self.row, &inner.number.to_be_bytes()]), value.map(Bytes::from));
        }
        Ok(rows)
    }
}

impl Run {
    /// The recorded call that this one repeats. The error says why that cannot be told.
    fn find(&mut self, call: &Call, digest: [u8; 20], now_ms: u64) -> Result<Option<usize>, String> {
        if let Some(how) = &self.difference {
            return Err(how.clone());
        }
        let first = |usage, is_equal: bool| {
            let has_arguments = |it: &InnerCall| !is_equal || it.recorded.digest == digest;
            self.calls.iter().position(|it| it.usage == usage && has_arguments(it) && it.goes_to(call))
        };

        let (place, usage) = if let Some(place) = first(Usage::Unused, true) {
            (place, Usage::Repeated)
        } else if let Some(place) = first(Usage::WithOtherArguments, true) {
            return Err(format!("an earlier run has called {} in another order", self.calls[place].shown()));
        } else if let Some(place) = first(Usage::Unused, false) {
            (place, Usage::WithOtherArguments)
        } else {
            // A hash map gives its keys in any order, so another key may come first. That is tried only once.
            let unused =
                self.calls.iter().find(|it| it.usage == Usage::Unused && self.head.difference.is_some());
            let how = |it: &InnerCall| {
                format!("an earlier run has called {}, and this one another key", it.shown())
            };
            return unused.map_or(Ok(None), |unused| Err(how(unused)));
        };

        let inner = &mut self.calls[place];
        if inner.recorded.reply.is_none() && now_ms > inner.recorded.sent_ms + REPEATABLE_MS {
            return Err(format!(
                "an earlier run has called {} too long ago to learn the result",
                inner.shown()
            ));
        }
        inner.usage = usage;
        Ok(Some(place))
    }
}
