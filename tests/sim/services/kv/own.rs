//! The object store's service-specific requests and their oracle: writes with stale contexts, conditional writes, and
//! deletes. This module generates the requests and checks their outcomes; `kv` performs them.
//!
//! The oracle relies on what each writer had *seen*. Every value contains the number of the request that wrote it, and
//! every read returns values, dots and a context. So the oracle needs no model of the store. It checks that:
//!
//! - each dot and each request corresponds to one value, whichever replicas ran the request;
//! - no value is a sibling of one whose writer had seen it: only concurrent writes become siblings;
//! - an acknowledged value is present, or was replaced or deleted by a request that had seen it, whose own value is in
//!   turn present or replaced;
//! - values that an acknowledged write or delete had seen do not reappear;
//! - a refused write never appears;
//! - the result of an acknowledged conditional write is consistent with its condition, and two writes with mutually
//!   exclusive conditions both succeed only if they are concurrent or the network is partitioned.

use super::late;
use ringwork::kv::{ConditionFailure, Object};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::ids::Dot;
use ringwork_core::module::testing::Draw;
use ringwork_sim::history::{History, WriteFacts};
use ringwork_sim::service::{OwnBeginning, OwnRequest, OwnRequests};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Keys of this workload.
const KEYS: u64 = 6;
/// Distinguishes these keys from those of the common requests.
pub const PREFIX: &str = "own-";
/// The number of recent reads per key whose contexts are kept for stale writes.
const KEPT_MAX: usize = 8;

/// Reads, with r = 2.
pub const READ: &str = "read";
/// Reads all replicas, in the final check.
pub const LOOK: &str = "look";
/// Reads, then writes with the context of that read.
pub const PUT: &str = "put";
/// Writes with the context of an earlier read.
pub const STALE: &str = "put under an old context";
/// Writes without a context.
pub const BLIND: &str = "put under no context";
/// Writes only if the object does not exist (`If-None-Match: *`).
pub const CREATE: &str = "create";
/// Writes only if the object is unchanged since a read, possibly an old one (`X-Riak-If-Not-Modified`).
pub const REPLACE: &str = "replace";
/// Reads, then deletes with the context of that read.
pub const DELETE: &str = "delete";
/// Deletes without a context. Used for one key only, because the oracle must accept any missing value there.
pub const REMOVE: &str = "remove";

/// The percentage of each kind of request.
const SHARES: [(&str, u64); 8] =
    [(READ, 30), (PUT, 22), (STALE, 12), (BLIND, 4), (CREATE, 12), (REPLACE, 12), (DELETE, 6), (REMOVE, 2)];

/// The outcome of a request, as the client sees it.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// The request succeeded. For a write, contains the nodes that confirmed it.
    Done(Vec<String>),
    /// A condition does not hold; nothing was done.
    Condition(ConditionFailure),
    /// The request was refused for another reason and had no effect.
    Refused(String),
    /// There was nothing to delete. Nothing was done.
    NotFound,
    /// The request may have taken effect.
    Unknown(String),
}

/// The result of a read: the context and, by dot, the number of the request that wrote each value.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Shown {
    context: CausalContext,
    values: BTreeMap<Dot, usize>,
}

/// A request and what is known of it.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The request with its node and start time.
    pub beginning: OwnBeginning,
    ended: Option<Duration>,
    all_up_since: Option<Duration>,
    /// The read whose context the write used.
    seen: Shown,
    reply: Option<Reply>,
    /// Whether the reply shows that the written object's history includes all of `seen`.
    full: bool,
    w: u8,
}

impl Attempt {
    fn what(&self) -> &'static str {
        self.beginning.request.what
    }

    fn key(&self) -> &str {
        &self.beginning.request.key
    }

    fn deletes(&self) -> bool {
        [DELETE, REMOVE].contains(&self.what())
    }

    fn writes(&self) -> bool {
        ![READ, LOOK].contains(&self.what())
    }

    pub fn is_done(&self) -> bool {
        matches!(self.reply, Some(Reply::Done(_)))
    }

    /// Whether it may have changed anything.
    pub fn may_be_done(&self) -> bool {
        self.writes() && matches!(self.reply, None | Some(Reply::Done(_) | Reply::Unknown(_)))
    }

    /// The write in the form that the history needs to decide whether its confirmed copies may be lost.
    pub fn facts(&self) -> WriteFacts {
        let nodes = match &self.reply {
            Some(Reply::Done(nodes)) => nodes.clone(),
            _ => Vec::new(),
        };
        let holds = |node: &&String| self.beginning.primaries.contains(node);
        WriteFacts {
            key: self.key().to_owned(),
            acknowledged: self.ended,
            primaries: nodes.iter().filter(holds).count(),
            stand_ins: nodes.iter().filter(|node| !holds(node)).cloned().collect(),
            w: self.w,
            begun: self.beginning.at,
            nodes,
            ..WriteFacts::default()
        }
    }
}

/// The record of all requests and their outcomes.
#[derive(Default)]
pub struct Ledger(RefCell<Known>);

#[derive(Default)]
struct Known {
    attempts: Vec<Attempt>,
    /// The dots of each request. There are several if a replica was slow and another one ran the request too.
    dots_of: BTreeMap<usize, BTreeSet<Dot>>,
    /// Pairs of writes that a read returned as siblings, and the number of such a read.
    beside: BTreeMap<(usize, usize), usize>,
    /// The recent read results of each key, newest last.
    kept: BTreeMap<String, Vec<Shown>>,
    /// The final read at each node, by key.
    last: BTreeMap<String, Vec<(u8, Shown)>>,
    /// The key and value written with each dot, including those of the common requests.
    value_of: BTreeMap<Dot, (String, String)>,
    /// See [`late`].
    late: late::Keys,
    /// See [`late`].
    in_the_end: late::InTheEnd,
    /// The violations found so far.
    wrong: Vec<String>,
}

impl Ledger {
    /// The request with this number.
    pub fn attempt(&self, number: usize) -> Attempt {
        self.0.borrow().attempts[number].clone()
    }

    /// Records a reply that no client should get.
    pub fn wrong(&self, number: usize, what: &str) {
        let mut known = self.0.borrow_mut();
        let text = format!("#{number}: {what}: {:?}", known.attempts[number].beginning);
        known.wrong.push(text);
    }

    /// Records a node's final read of a key of `late`.
    pub fn in_the_end(&self, key: &str, node: u8, shown: Option<i64>) {
        self.0.borrow_mut().in_the_end.entry(key.to_owned()).or_default().push((node, shown));
    }

    /// Records the dots of any object returned to a client. All keys matter, since a vnode has one counter for all of
    /// them.
    pub fn note_dots(&self, key: &str, object: &Object) {
        self.0.borrow_mut().note_dots(key, object);
    }

    /// Records the result of a read.
    pub fn shown(&self, number: usize, object: &Object) -> Shown {
        let mut known = self.0.borrow_mut();
        let shown = known.shown(number, object);
        let Attempt { beginning: OwnBeginning { request, node, .. }, .. } = known.attempts[number].clone();
        if request.what == LOOK {
            known.last.entry(request.key).or_default().push((node, shown.clone()));
        } else {
            let kept = known.kept.entry(request.key).or_default();
            kept.push(shown.clone());
            if kept.len() > KEPT_MAX {
                kept.remove(0);
            }
        }
        shown
    }

    /// The result of a random earlier read of the key.
    pub fn old(&self, key: &str, dice: u64) -> Option<Shown> {
        let known = self.0.borrow();
        Draw::from_seed(dice).pick(known.kept.get(key)?).cloned()
    }

    /// Records the context and the quorum with which a request is about to write.
    pub fn writes_under(&self, number: usize, seen: &Shown, w: u8) -> CausalContext {
        let mut known = self.0.borrow_mut();
        let attempt = &mut known.attempts[number];
        attempt.seen = seen.clone();
        attempt.w = w;
        seen.context.clone()
    }

    /// Records the outcome of a request and, for a write, the resulting object.
    pub fn note_reply(&self, number: usize, reply: Reply, object: Option<&Object>) {
        let mut known = self.0.borrow_mut();
        known.attempts[number].reply = Some(reply);
        if let Some(object) = object {
            known.left(number, object);
        }
    }
}

impl Known {
    fn note_dots(&mut self, key: &str, object: &Object) {
        for sibling in object.siblings() {
            let value = (key.to_owned(), String::from_utf8_lossy(&sibling.content.value).into_owned());
            let first = self.value_of.entry(sibling.dot).or_insert_with(|| value.clone());
            if *first != value {
                let dot = sibling.dot;
                self.wrong
                    .push(format!("{first:?} and {value:?} have one dot, {dot:?}: an actor counts twice"));
            }
        }
    }

    fn shown(&mut self, number: usize, object: &Object) -> Shown {
        let key = self.attempts[number].key().to_owned();
        self.note_dots(&key, object);
        let mut values = BTreeMap::new();
        for sibling in object.siblings() {
            let text = String::from_utf8_lossy(&sibling.content.value).into_owned();
            // The tombstone of KvStore::delete has no text; its dot is enough.
            let Ok(writer) = text.parse::<usize>() else { continue };
            values.insert(sibling.dot, writer);
            let wrote = |attempt: &Attempt| attempt.key() == self.attempts[number].key() && attempt.writes();
            if !self.attempts.get(writer).is_some_and(wrote) {
                self.wrong.push(format!("#{number} was shown a value of #{writer}, who did not write it"));
                continue;
            }
            self.dots_of.entry(writer).or_default().insert(sibling.dot);
            if let Some((other, _)) = values.iter().find(|(dot, of)| **of == writer && **dot != sibling.dot) {
                let twice =
                    format!("#{number} was shown #{writer} twice, as {other:?} and {:?}", sibling.dot);
                self.wrong.push(twice);
            }
        }
        let writers: Vec<usize> = values.values().copied().collect();
        for one in &writers {
            for other in writers.iter().filter(|other| *other != one) {
                self.beside.entry((*one, *other)).or_insert(number);
            }
        }
        Shown { context: object.context(), values }
    }

    /// Checks a write against the object that it returned.
    fn left(&mut self, number: usize, object: &Object) {
        let shown = self.shown(number, object);
        let attempt = &mut self.attempts[number];
        attempt.full = shown.context.descends(&attempt.seen.context);
        let own = shown.values.iter().find(|(_, writer)| **writer == number).map(|(dot, _)| *dot);
        let Some(own) = own else {
            // On a retry a replica returns its current object, in which a later write may have replaced this one.
            let (began, seen) = (self.attempts[number].beginning.at, &self.attempts[number].seen.context);
            let later = |writer: &usize| {
                self.attempts[*writer].beginning.at > began || self.had_seen(*writer, number)
            };
            let may_have_deleted = |by: &Attempt| {
                let ended_before = by.ended.is_some_and(|ended| ended < began);
                by.key() == self.attempts[number].key() && by.deletes() && by.may_be_done() && !ended_before
            };
            let is_overwritten = match shown.values.is_empty() {
                true => self.attempts.iter().any(may_have_deleted),
                false => shown.values.values().all(later),
            };
            if is_overwritten && shown.context.descends(seen) {
                self.attempts[number].full = false;
                return;
            }
            self.wrong.push(format!("#{number} was acknowledged, and is not in what it left: {shown:?}"));
            return;
        };
        // On a retry a replica returns later writes as well as this one.
        let is_later = |dot: Dot| {
            if dot.actor == own.actor {
                return dot.counter > own.counter;
            }
            let writer = shown.values.get(&dot).copied();
            writer.is_some_and(|writer| {
                let began = |number: usize| self.attempts[number].beginning.at;
                began(writer) > began(number) || self.had_seen(writer, number)
            })
        };
        let attempt = &self.attempts[number];
        let mut foreign =
            shown.context.dots().filter(|dot| *dot != own && !attempt.seen.context.contains(*dot));
        let is_changed = attempt.what() == REPLACE && foreign.any(|dot| !is_later(dot));
        let is_live = |sibling: &ringwork::kv::Sibling<'_>| !sibling.content.deleted && sibling.dot != own;
        let mut live = object.siblings().filter(is_live);
        let is_beside = attempt.what() == CREATE && live.any(|sibling| !is_later(sibling.dot));
        if is_changed {
            let seen = &attempt.seen;
            self.wrong.push(format!(
                "#{number} was to write only if nothing had changed since {seen:?}, was acknowledged, and left \
                 {shown:?}"
            ));
        }
        if is_beside {
            self.wrong.push(format!(
                "#{number} was to write only if nothing was there, was acknowledged, and stands beside {shown:?}"
            ));
        }
    }

    /// Whether request `other` had seen the value of request `one` when it wrote.
    fn had_seen(&self, other: usize, one: usize) -> bool {
        let seen = &self.attempts[other].seen;
        let by_dot =
            self.dots_of.get(&one).is_some_and(|dots| dots.iter().any(|dot| seen.context.contains(*dot)));
        by_dot || seen.values.values().any(|writer| *writer == one)
    }

    fn beside_what_it_replaced(&self) -> Option<String> {
        let wrong = |(one, other): &(usize, usize)| self.attempts[*other].full && self.had_seen(*other, *one);
        let (pair, read) = self.beside.iter().find(|(pair, _)| wrong(pair))?;
        let (one, other) = (&self.attempts[pair.0], &self.attempts[pair.1]);
        let (by, first) = (pair.1, pair.0);
        Some(format!("#{read} was shown #{first} beside #{by}, who had seen it: {one:?} beside {other:?}"))
    }

    /// Requests that wrote under a key, or may have.
    fn writers<'a>(&'a self, key: &'a str) -> impl Iterator<Item = (usize, &'a Attempt)> + 'a {
        self.attempts.iter().enumerate().filter(move |(_, attempt)| attempt.key() == key && attempt.writes())
    }

    /// Whether a missing value was legitimately replaced or deleted. Uses the values that reads returned, not dots: if
    /// a replica id issues a dot twice, a context can cover a value that no client saw.
    fn was_superseded(&self, one: usize, shown: &BTreeSet<usize>, history: &History) -> bool {
        let value = &self.attempts[one];
        let ends = |at: Option<Duration>| at.unwrap_or(Duration::MAX);
        let may_replace = |other: usize, by: &Attempt| {
            if other == one || !by.may_be_done() {
                return false;
            }
            if by.what() == REMOVE {
                return ends(by.ended) > value.beginning.at;
            }
            by.seen.values.values().any(|writer| *writer == one)
                && (by.deletes()
                    || shown.contains(&other)
                    || history.copies_lost(&by.facts())
                    || self.was_superseded(other, shown, history))
        };
        self.writers(value.key()).any(|(other, by)| may_replace(other, by))
    }

    fn check_key(&self, key: &str, history: &History) -> Result<(), String> {
        let Some(answers) = self.last.get(key) else { return Ok(()) };
        let Some((_, first)) = answers.first() else { return Ok(()) };
        if let Some((node, other)) = answers.iter().find(|(_, shown)| shown != first) {
            return Err(format!("n{node} shows {other:?} of {key}, another {first:?}"));
        }
        let shown: BTreeSet<usize> = first.values.values().copied().collect();
        for (number, attempt) in self.writers(key) {
            let there = shown.contains(&number);
            if self.dots_of.contains_key(&number) && !attempt.may_be_done() {
                return Err(format!("somebody was shown #{number} of {key}, which was refused: {attempt:?}"));
            }
            if !attempt.is_done() || history.copies_lost(&attempt.facts()) {
                continue;
            }
            if !attempt.deletes() && !there && !self.was_superseded(number, &shown, history) {
                return Err(format!(
                    "{key} does not show #{number}, and nobody who had seen it wrote: {attempt:?}"
                ));
            }
            let back =
                shown.iter().find(|one| attempt.full && **one != number && self.had_seen(number, **one));
            if let Some(back) = back {
                let value = &self.attempts[*back];
                return Err(format!(
                    "{key} shows #{back}, which #{number} had replaced: {value:?}, {attempt:?}"
                ));
            }
        }
        self.check_conditions(key, history)
    }

    /// Whether `later` must have seen the write of `first`: it began after `first` ended, all nodes saw each other up
    /// throughout, and no copy was lost.
    fn must_know_of(later: &Attempt, first: &Attempt, history: &History) -> bool {
        let facts = first.facts();
        let after = first.ended.is_some_and(|ended| ended < later.beginning.at);
        let whole = later.all_up_since.is_some_and(|since| since <= first.beginning.at);
        let sure = facts.w >= 2 && !history.is_hurt(&facts) && !history.copies_lost(&facts);
        after && whole && sure && first.is_done() && later.is_done()
    }

    fn check_conditions(&self, key: &str, history: &History) -> Result<(), String> {
        let may_be_deleted_between = |first: &Attempt, later: &Attempt| {
            self.writers(key).any(|(_, by)| {
                let ended_before = by.ended.is_some_and(|ended| ended < first.beginning.at);
                by.deletes() && by.may_be_done() && !ended_before && Some(by.beginning.at) < later.ended
            })
        };
        for (number, later) in self.writers(key) {
            if later.reply == Some(Reply::Condition(ConditionFailure::NoneMatch)) {
                let may_be_there = |(_, by): (usize, &Attempt)| {
                    by.may_be_done() && !by.deletes() && Some(by.beginning.at) < later.ended
                };
                if !self.writers(key).any(may_be_there) {
                    return Err(format!(
                        "#{number} was told that something is there, and nothing was: {later:?}"
                    ));
                }
            }
            for (earlier, first) in self.writers(key).filter(|(_, first)| !first.deletes()) {
                if !Self::must_know_of(later, first, history) {
                    continue;
                }
                if later.what() == CREATE && !may_be_deleted_between(first, later) {
                    return Err(format!(
                        "#{number} wrote where nothing was, though #{earlier} was there: {later:?}, {first:?}"
                    ));
                }
                let same = first.seen.context == later.seen.context;
                if later.what() == REPLACE && first.what() == REPLACE && same {
                    return Err(format!(
                        "#{number} and before it #{earlier} wrote over the same, if nothing had changed: {later:?}, \
                         {first:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl OwnRequests for Ledger {
    fn next(&self, draw: &mut Draw) -> OwnRequest {
        let number = draw.below(KEYS);
        let mut dice = draw.below(SHARES.iter().map(|(_, share)| share).sum());
        let share = SHARES.iter().find(|(_, share)| {
            let here = dice < *share;
            dice = dice.saturating_sub(*share);
            here
        });
        let what = share.map_or(READ, |(what, _)| *what);
        let what = if what == REMOVE && number > 0 { DELETE } else { what };
        let dice = draw.bits();
        let mut known = self.0.borrow_mut();
        let now = known.attempts.last().map(|last| last.beginning.at).unwrap_or_default();
        let late = known.late.instead_of(dice, now);
        late.unwrap_or_else(|| OwnRequest { key: format!("{PREFIX}{number}"), what, dice })
    }

    fn last_looks(&self) -> Vec<OwnRequest> {
        let mut known = self.0.borrow_mut();
        known.last.clear();
        known.in_the_end.clear();
        let keys = (0..KEYS).map(|number| format!("{PREFIX}{number}"));
        let written: BTreeSet<String> =
            known.attempts.iter().map(|attempt| attempt.key().to_owned()).collect();
        let all = keys.chain(written.into_iter().filter(|key| late::is_late(key)));
        all.map(|key| OwnRequest { key, what: LOOK, dice: 0 }).collect()
    }

    fn begun(&self, beginning: OwnBeginning) -> usize {
        let attempts = &mut self.0.borrow_mut().attempts;
        attempts.push(Attempt {
            beginning,
            ended: None,
            all_up_since: None,
            seen: Shown::default(),
            reply: None,
            full: false,
            w: 0,
        });
        attempts.len() - 1
    }

    fn ended(&self, number: usize, at: Duration, all_up_since: Option<Duration>) {
        let attempt = &mut self.0.borrow_mut().attempts[number];
        (attempt.ended, attempt.all_up_since) = (Some(at), all_up_since);
    }

    fn holds(&self) -> Result<(), String> {
        self.0.borrow().wrong.first().cloned().map_or(Ok(()), Err)
    }

    fn held(&self, history: &History) -> Result<(), String> {
        self.holds()?;
        let known = self.0.borrow();
        known.beside_what_it_replaced().map_or(Ok(()), Err)?;
        (0..KEYS).try_for_each(|number| known.check_key(&format!("{PREFIX}{number}"), history))?;
        known.in_the_end.iter().try_for_each(|(key, answers)| {
            let writers: Vec<(usize, &Attempt)> = known.writers(key).collect();
            late::check(key, answers, &writers, history)
        })
    }
}
