//! Writes that must not be reordered, and increments that must count once. Both are retried at another replica when one
//! is slow, so every fault that delays a request tests them. This module generates the requests and checks at the end:
//!
//! - in a last-write-wins bucket, no acknowledged write is replaced by one that was requested before it;
//! - a counter is at least the number of acknowledged increments, and at most the number of requested ones.
//!
//! A delayed write is visible only if no later write replaces it, so each of many keys is written just twice, some
//! seconds apart.

use super::own::{Attempt, LOOK, Ledger, Reply, Shown};
use ringwork::kv::{BucketProps, Content, Deleted, KvFailure, KvStore, ObjectName, PutRequest, Request};
use ringwork_sim::history::History;
use ringwork_sim::service::OwnRequest;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Writes a value without a context in a last-write-wins bucket.
const OVERWRITE: &str = "put where the latest value counts";
/// Deletes without a context in that bucket. It is never the first write of a key.
const ERASE: &str = "erase";
/// Adds one to a counter.
const ADD: &str = "add one";
/// The key prefixes of last-write-wins objects and of counters.
const LATEST: &str = "own-latest-";
const SUM: &str = "own-sum-";
/// Writes that start within this time count as concurrent, since each node has its own clock.
const SIMULTANEOUS: Duration = Duration::from_secs(2);

/// The delay before the second write of a key: just long enough for the order to be guaranteed.
const WRITTEN_AGAIN_AFTER: Duration = Duration::from_millis(2100);

/// The final read at each node, by key: the number of the request that wrote the value, or the counter's value.
pub type InTheEnd = BTreeMap<String, Vec<(u8, Option<i64>)>>;

/// The keys that were written.
#[derive(Default)]
pub struct Keys {
    count: usize,
    /// The keys written only once so far, with the time of the write, by kind of request.
    once: BTreeMap<&'static str, VecDeque<(String, Duration)>>,
}

impl Keys {
    /// Replaces one in four service-specific requests with a request of this module.
    pub fn instead_of(&mut self, dice: u64, now: Duration) -> Option<OwnRequest> {
        let (kind, what) = match dice % 8 {
            0 => (LATEST, OVERWRITE),
            1 => (SUM, ADD),
            _ => return None,
        };
        let once = self.once.entry(what).or_default();
        if let Some((key, _)) = once.pop_front_if(|(_, at)| *at + WRITTEN_AGAIN_AFTER <= now) {
            let what = if what == OVERWRITE && (dice >> 32).is_multiple_of(3) { ERASE } else { what };
            return Some(OwnRequest { key, what, dice });
        }
        self.count += 1;
        let key = format!("{kind}{}", self.count);
        once.push_back((key.clone(), now));
        Some(OwnRequest { key, what, dice })
    }
}

/// Performs a request of this module.
pub async fn ask(
    store: &KvStore,
    ledger: &Ledger,
    number: usize,
    request: &Request<'_>,
    w: u8,
    failed: impl Fn(KvFailure) -> Reply,
) -> Reply {
    let asked = ledger.attempt(number).beginning;
    let is_sum = asked.request.key.starts_with(SUM);
    let props = BucketProps { allow_mult: is_sum, ..request.props.clone() };
    let request = Request { props: &props, ..*request };
    if asked.request.what == LOOK {
        let shown = if is_sum { sum(store, &request).await } else { writer(store, &request).await };
        return match shown {
            Ok(shown) => {
                ledger.in_the_end(&asked.request.key, asked.node, shown);
                Reply::Done(Vec::new())
            }
            Err(failure) => failed(failure),
        };
    }
    ledger.writes_under(number, &Shown::default(), w);
    if asked.request.what == ERASE {
        return match store.delete(&request, None, Default::default()).await {
            Ok(Deleted::NotFound) => Reply::NotFound,
            Ok(_) => Reply::Done(Vec::new()),
            Err(failure) => failed(failure),
        };
    }
    let done = if is_sum {
        store.count(&request, 1).await
    } else {
        store.put(&request, PutRequest::of(Content::of(number.to_string().as_str()))).await
    };
    let node = &store.calls().core().node;
    match done {
        Ok(done) => Reply::Done(done.nodes.iter().map(|of| node.name_of(*of).to_string()).collect()),
        Err(failure) => failed(failure),
    }
}

async fn sum(store: &KvStore, request: &Request<'_>) -> Result<Option<i64>, KvFailure> {
    let object = store.get(request).await?.object;
    let counter = ringwork::kv::Counter::of(&object).ok().flatten();
    Ok(counter.and_then(|counter| counter.value().try_into().ok()))
}

async fn writer(store: &KvStore, request: &Request<'_>) -> Result<Option<i64>, KvFailure> {
    let object = store.get(request).await?.object;
    let text =
        object.siblings().next().map(|value| String::from_utf8_lossy(&value.content.value).into_owned());
    Ok(text.and_then(|text| text.parse().ok()))
}

/// Whether a key belongs to this module.
pub fn is_late(name: &str) -> bool {
    name.starts_with(LATEST) || name.starts_with(SUM)
}

/// The object name for a key of this module.
pub fn name_of(key: &str) -> ObjectName {
    ObjectName::new("default", b"late", key.as_bytes()).unwrap()
}

/// Checks the final reads of a key against its writes.
pub fn check(
    key: &str,
    answers: &[(u8, Option<i64>)],
    writers: &[(usize, &Attempt)],
    history: &History,
) -> Result<(), String> {
    let Some((_, shown)) = answers.first() else { return Ok(()) };
    if answers.iter().any(|(_, other)| other != shown) {
        return Err(format!("the nodes show different things of {key}: {answers:?}"));
    }
    let may_be_lost = |one: &Attempt| match one.beginning.request.what {
        // The answer to a delete does not name the nodes that have it.
        ERASE => history.wipes.iter().chain(&history.power_losses).any(|loss| loss.at >= one.beginning.at),
        _ => history.copies_lost(&one.facts()),
    };
    let sure = || writers.iter().filter(|(_, one)| one.is_done() && !may_be_lost(one));
    if key.starts_with(SUM) {
        let (least, most) = (sure().count(), writers.iter().filter(|(_, one)| one.may_be_done()).count());
        let stands_at = shown.unwrap_or(0);
        return match (least as i64..=most as i64).contains(&stands_at) {
            true => Ok(()),
            false => Err(format!("{key} stands at {stands_at}: {least} to {most} were added")),
        };
    }
    let began =
        |number: i64| writers.iter().find(|(one, _)| *one as i64 == number).map(|(_, one)| one.beginning.at);
    let Some(shown_began) = shown.and_then(began) else {
        let may_be_erased =
            writers.iter().any(|(_, one)| one.beginning.request.what == ERASE && one.may_be_done());
        return match sure().next().filter(|_| !may_be_erased) {
            Some((number, _)) => Err(format!("{key} shows nothing, and #{number} was acknowledged")),
            None => Ok(()),
        };
    };
    let overtaken = sure().find(|(_, one)| shown_began + SIMULTANEOUS < one.beginning.at);
    match overtaken {
        Some((number, one)) if history.clocks_are_right => Err(format!(
            "{key} shows #{shown:?}, requested at {shown_began:?}, and #{number}, requested at {:?}, was acknowledged",
            one.beginning.at
        )),
        _ => Ok(()),
    }
}
