//! A test module that keeps the largest number under each name, which is about the simplest mergeable state. Some of
//! its commands panic on purpose.

use ringwork_core::ids::{Dot, Partition, ReplicaId};
use ringwork_core::module::keyspace::{Keyspace, Snapshot};
use ringwork_core::module::question::EveryItem;
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::module::vnode::{After, Item, Merged, Outcome, Resolution, Turn, Vnode};
use ringwork_core::wire::Wire;
use ringwork_test_support::wait::wait_until;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{ThreadId, current};
use std::time::Duration;

/// The previous release, which encodes items differently.
pub(crate) const BEFORE: u16 = 1;
/// The current release.
pub(crate) const NOW: u16 = 2;
/// A release that has changed the encoding, but not its version.
pub(crate) const UNVERSIONED: u16 = 3;
/// A release whose `init` waits for [`MAY_OPEN`].
pub(crate) const HANGING: u16 = 4;

pub(crate) static MAY_OPEN: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Makes merges and `RaiseTo` fail in the simulation of this thread.
    pub(crate) static FAILS: Cell<bool> = const { Cell::new(false) };
}

fn fail_if_told() -> Result<(), StoreError> {
    if FAILS.get() {
        Err(StoreError::LaterRelease { what: "the test's row", version: 2, known: 1 })
    } else {
        Ok(())
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Highest<const RELEASE: u16 = NOW> {
    pub(crate) name: String,
    pub(crate) number: u64,
}

impl<const RELEASE: u16> Highest<RELEASE> {
    /// The prefix byte that the previous release writes before an item.
    fn front() -> Option<u8> {
        (RELEASE != NOW).then_some(0)
    }
}

impl<const RELEASE: u16> Serialize for Highest<RELEASE> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match Self::front() {
            Some(front) => (front, &self.name, self.number).serialize(serializer),
            None => (&self.name, self.number).serialize(serializer),
        }
    }
}

impl<'de, const RELEASE: u16> Deserialize<'de> for Highest<RELEASE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (name, number) = match Self::front() {
            Some(_) => {
                <(u8, String, u64)>::deserialize(deserializer).map(|(_, name, number)| (name, number))?
            }
            None => <(String, u64)>::deserialize(deserializer)?,
        };
        Ok(Self { name, number })
    }
}

impl<const RELEASE: u16> Wire for Highest<RELEASE> {
    const VERSION: u16 = if RELEASE == BEFORE { BEFORE } else { NOW };
}

impl<const RELEASE: u16> Item for Highest<RELEASE> {
    fn routing_key(&self) -> &[u8] {
        self.name.as_bytes()
    }
    fn key(&self) -> Vec<u8> {
        self.name.clone().into_bytes()
    }
    fn join(self, other: Self) -> Self {
        Self { number: self.number.max(other.number), name: self.name }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    Get(String),
    GetOnThePool(String),
    /// Adds one, under a dot that is new to a client that has seen the given replica id up to the given counter.
    RaiseUnseen(String, u64, u64),
    /// Adds one, under a dot.
    Raise(String),
    /// Adds one at every tick until the number is reached.
    RaiseTo(String, u64),
    /// Makes the row unreadable.
    Spoil(String),
    Panic,
    PanicAfterWriting(String),
    PanicOnThePool,
    /// Counts which of `init` and offloaded work run on another thread than turns.
    OtherThreads,
    /// Replicates the numbers up to this one, and counts those that were accepted.
    Replicate(String, u64),
    /// Sets so many timers.
    Later(u64),
    /// The same, and counts those that were accepted.
    TryLater(u64),
    /// Schedules so many commands that offload work, which goes on while [`SWEEPS`] is above 0.
    ScheduleSweeps(u64),
    Sweep,
}

/// The number of sweeps that have been offloaded. A test sets it to 0 to end them.
pub(crate) static SWEEPS: AtomicU64 = AtomicU64::new(0);

impl Wire for Ask {
    const VERSION: u16 = 1;
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum MaxRegisterReply {
    Number(u64),
    Dot(u64, u64),
}

impl Wire for MaxRegisterReply {
    const VERSION: u16 = 1;
}

pub(crate) struct MaxRegister<const RELEASE: u16 = NOW> {
    store: Keyspace,
    opened_on: ThreadId,
}

fn number(bytes: Option<bytes::Bytes>) -> u64 {
    bytes.and_then(|b| <[u8; 8]>::try_from(b.as_ref()).ok()).map_or(0, u64::from_be_bytes)
}

impl<const RELEASE: u16> MaxRegister<RELEASE> {
    fn raise(&mut self, name: &str) -> Result<Highest<RELEASE>, StoreError> {
        let next = number(self.store.get(name.as_bytes())?) + 1;
        let item = Highest { name: name.to_owned(), number: next };
        self.keep(next - 1, &item);
        Ok(item)
    }

    fn keep(&self, before: u64, item: &Highest<RELEASE>) {
        self.store.put(item.name.clone().into_bytes(), item.number.to_be_bytes().to_vec());
        let was = Highest { name: item.name.clone(), number: before };
        self.store.changed(Some(&was).filter(|was| was.number > 0), Some(item));
    }
}

impl<const RELEASE: u16> Vnode for MaxRegister<RELEASE> {
    const SERVICE: &'static str = "register";
    type Config = ();
    type Command = Ask;
    type Reply = MaxRegisterReply;
    type Item = Highest<RELEASE>;
    type Question = EveryItem;
    type Error = StoreError;

    fn init(_: Partition, _: &(), store: Keyspace) -> Result<Self, StoreError> {
        wait_until("the test lets it open", || RELEASE != HANGING || MAY_OPEN.load(Ordering::SeqCst));
        Ok(Self { store, opened_on: current().id() })
    }

    fn handle_command(
        &mut self,
        command: Ask,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, StoreError> {
        match command {
            Ask::Get(name) => {
                Ok(Outcome::Reply(MaxRegisterReply::Number(number(self.store.get(name.as_bytes())?))))
            }
            Ask::GetOnThePool(name) => Ok(Outcome::Offload(Box::new(move |snapshot| {
                Ok(After::Reply(MaxRegisterReply::Number(number(snapshot.get(name.as_bytes())?))))
            }))),
            Ask::Raise(name) => {
                let item = self.raise(&name)?;
                let dot = turn.dot();
                assert!(turn.replicate(item));
                Ok(Outcome::Reply(MaxRegisterReply::Dot(dot.actor.0, dot.counter)))
            }
            Ask::RaiseUnseen(name, replica_id, counter) => {
                let item = self.raise(&name)?;
                let dot = turn
                    .dot_unseen_by(&[Dot { actor: ReplicaId(replica_id), counter }].into_iter().collect());
                assert!(turn.replicate(item));
                Ok(Outcome::Reply(MaxRegisterReply::Dot(dot.actor.0, dot.counter)))
            }
            Ask::RaiseTo(name, goal) => {
                fail_if_told()?;
                let item = self.raise(&name)?;
                if item.number < goal {
                    turn.later(Duration::from_millis(1), Ask::RaiseTo(name, goal));
                }
                assert!(turn.replicate(item));
                Ok(Outcome::Nothing)
            }
            Ask::Spoil(name) => {
                let number = number(self.store.get(name.as_bytes())?);
                self.store.put(name.clone().into_bytes(), vec![0xff]);
                self.store.changed(Some(&Highest::<RELEASE> { name, number }), None);
                Ok(Outcome::Reply(MaxRegisterReply::Number(number)))
            }
            Ask::OtherThreads => {
                let (opened_on, turn_on) = (self.opened_on, current().id());
                Ok(Outcome::Offload(Box::new(move |_| {
                    let others = [opened_on, current().id()].into_iter().filter(|thread| *thread != turn_on);
                    Ok(After::Reply(MaxRegisterReply::Number(others.count() as u64)))
                })))
            }
            Ask::Replicate(name, count) => {
                let accepted = (1..=count)
                    .filter(|number| turn.replicate(Highest { name: name.clone(), number: *number }));
                Ok(Outcome::Reply(MaxRegisterReply::Number(accepted.count() as u64)))
            }
            Ask::Later(count) => {
                (0..count).for_each(|_| turn.later(Duration::from_secs(3600), Ask::Panic));
                Ok(Outcome::Reply(MaxRegisterReply::Number(count)))
            }
            Ask::TryLater(count) => {
                let accepted = (0..count).filter(|_| turn.try_later(Duration::from_secs(3600), Ask::Panic));
                Ok(Outcome::Reply(MaxRegisterReply::Number(accepted.count() as u64)))
            }
            Ask::ScheduleSweeps(count) => {
                (0..count).for_each(|_| turn.later(Duration::ZERO, Ask::Sweep));
                Ok(Outcome::Reply(MaxRegisterReply::Number(count)))
            }
            Ask::Sweep => {
                SWEEPS.fetch_add(1, Ordering::SeqCst);
                Ok(Outcome::Offload(Box::new(|_| {
                    wait_until("the test ends the sweeps", || SWEEPS.load(Ordering::SeqCst) == 0);
                    Ok(After::Reply(MaxRegisterReply::Number(0)))
                })))
            }
            Ask::Panic => panic!("planted"),
            Ask::PanicAfterWriting(name) => {
                self.store.put(name.into_bytes(), u64::MAX.to_be_bytes().to_vec());
                panic!("planted after a write")
            }
            Ask::PanicOnThePool => Ok(Outcome::Offload(Box::new(|_| panic!("planted on the pool")))),
        }
    }

    fn merge(&mut self, item: Highest<RELEASE>) -> Result<Merged, StoreError> {
        fail_if_told()?;
        let before = number(self.store.get(item.name.as_bytes())?);
        if before >= item.number {
            return Ok(Merged::Unchanged);
        }
        self.keep(before, &item);
        Ok(Merged::Changed)
    }

    fn fold(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: &mut dyn FnMut(Highest<RELEASE>) -> Flow,
    ) -> Result<(), StoreError> {
        snapshot.scan(range, Direction::Ascending, &mut |key, value| {
            let name = String::from_utf8_lossy(key).into_owned();
            let Ok(number) = value.try_into().map(u64::from_be_bytes) else {
                snapshot.skipped_unreadable();
                return Flow::Continue(());
            };
            visit(Highest { name, number })
        })
    }

    fn is_empty(&self) -> Result<bool, StoreError> {
        let mut empty = true;
        self.store.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
            empty = false;
            Flow::Break(())
        })?;
        Ok(empty)
    }

    fn delete(&mut self) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        self.store.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            Flow::Continue(())
        })?;
        self.store.changed_within(&KeyRange::all());
        keys.into_iter().for_each(|key| self.store.remove(key));
        Ok(())
    }

    fn resolve(command: &Ask, replies: &[MaxRegisterReply]) -> Option<Resolution<Self>> {
        let (Ask::Get(name) | Ask::GetOnThePool(name)) = command else { return None };
        let of = |answer: &MaxRegisterReply| {
            if let MaxRegisterReply::Number(number) = answer { *number } else { 0 }
        };
        let best = replies.iter().map(of).max()?;
        let lacking = replies.iter().enumerate().filter(|(_, answer)| of(answer) < best);
        let item = || Highest { name: name.clone(), number: best };
        Some(Resolution {
            reply: MaxRegisterReply::Number(best),
            repairs: lacking.map(|(place, _)| (place, item())).collect(),
        })
    }
}
