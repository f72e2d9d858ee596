//! Modules that only consist of items and commands on them. [`ItemModule`] and [`Command`] are what their author
//! writes; [`OfItems`] makes a vnode of it: storage, merging, removal, expiry, handoff, comparison and listings follow
//! from the items.

mod jobs;
mod listed;
#[doc(hidden)]
pub mod prepared;
#[doc(hidden)]
pub mod ranked;
mod saved;
mod sweep;
#[cfg(test)]
mod tests;

pub use listed::LiveItems;
pub use ranked::Ranking;
pub use saved::SavedItems;

use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, NodeId, Partition};
use crate::module::call_id::CallId;
use crate::module::horizon::Horizon;
use crate::module::item::ItemFields;
use crate::module::item::record::{REMOVAL_KEPT, Record};
use crate::module::item::value;
use crate::module::keyspace::items::{Items, ItemsError};
use crate::module::keyspace::{Keyspace, Snapshot};
use crate::module::outbox::{Outbox, Outgoing};
use crate::module::store::{Direction, KeyRange};
use crate::module::vnode::{Item, Merged, Outcome, Resolution, Turn, VisitItem, Vnode, service_name};
use crate::wire::blob::Blob;
use crate::wire::{Wire, codec};
use saved::Stamps;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use sweep::Sweep;

/// A module of items and commands. `examples/rate_limiter.rs` is one.
///
/// ```
/// use ringwork_core::prelude::*;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, PartialEq, Debug, Item)]
/// struct Visits {
///     #[item(key)]
///     page: String,
///     count: Counter,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Visit;
///
/// struct Pages;
///
/// impl ItemModule for Pages {
///     const SERVICE: &'static str = "pages";
///     type Item = Visits;
///     const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Visit>()];
/// }
///
/// impl Command<Pages> for Visit {
///     const NAME: &'static str = "visit";
///     type Reply = u64;
///
///     fn run(self, items: &mut SavedItems<Pages>) -> Result<u64, ItemsError> {
///         let mut visits = items.load(())?;
///         visits.count.add(items.replica_id(), 1);
///         Ok(items.save(visits)?.count.total())
///     }
/// }
/// ```
pub trait ItemModule: Sized + Send + Unpin + 'static {
    /// See [`Vnode::SERVICE`].
    const SERVICE: &'static str;
    /// What is stored.
    type Item: ItemFields;
    /// What can be run at a replica. Saving, reading, listing and removing items need no command.
    const COMMANDS: &'static [Runs<Self>] = &[];

    /// Addresses a command to a key, so that another command or an actor can send it.
    fn to<C: Command<Self>>(key: impl AsRef<[u8]>, command: C) -> Outgoing {
        Outgoing::new(Self::SERVICE, key.as_ref(), Runs::<Self>::named(C::NAME).map(|_| C::NAME), &command)
    }
}

/// A request that one replica decides. It sees all writes that were acknowledged before the call, but two replicas may
/// decide at the same time. What must be decided only once, such as who gets a job, is a claim.
pub trait Command<M: ItemModule>: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Names the command in requests between nodes, for good.
    const NAME: &'static str;
    /// What the caller gets.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// Whether two runs leave the same as one. Only then another replica runs it when the first one is late. A command
    /// that sets fields or raises them is repeatable; one that counts is not.
    const REPEATABLE: bool = false;

    /// Runs it. `items` are those of the key for which it was called; what is saved goes to the other replicas.
    fn run(self, items: &mut SavedItems<'_, '_, M>) -> Result<Self::Reply, ItemsError>;
}

/// Runs an encoded command, and encodes its reply.
type RunEncoded<M> = fn(&[u8], &mut SavedItems<'_, '_, M>) -> Result<Vec<u8>, ItemsError>;

/// A command in the list of a module.
pub struct Runs<M: ItemModule> {
    name: &'static str,
    is_repeatable: bool,
    work: Work<M>,
}

/// Reads an encoded ranking.
type DecodeRanking<M> = fn(&[u8]) -> Result<ranked::Score<<M as ItemModule>::Item>, ItemsError>;

enum Work<M: ItemModule> {
    /// With what decodes the command without running it.
    Command(RunEncoded<M>, fn(&[u8]) -> Result<(), String>),
    Ranking(DecodeRanking<M>),
}

impl<M: ItemModule> Runs<M> {
    /// The entry of the command `C`.
    pub const fn command<C: Command<M>>() -> Self {
        let check = |body: &[u8]| value::decode::<C>(body).map(drop).map_err(|error| error.to_string());
        Self { name: C::NAME, is_repeatable: C::REPEATABLE, work: Work::Command(run::<M, C>, check) }
    }

    /// The entry of the ranking `R`.
    pub const fn ranking<R: Ranking<M>>() -> Self {
        Self { name: R::NAME, is_repeatable: false, work: Work::Ranking(ranked::decode::<M, R>) }
    }

    fn command_named(name: &str) -> Option<RunEncoded<M>> {
        if let Work::Command(run, _) = Self::named(name)?.work { Some(run) } else { None }
    }

    fn ranking_named(name: &str) -> Option<DecodeRanking<M>> {
        if let Work::Ranking(decode) = Self::named(name)?.work { Some(decode) } else { None }
    }

    /// Whether the module lists a command or ranking with this name.
    #[doc(hidden)]
    pub const fn lists(name: &str) -> bool {
        let mut at = 0;
        while at < M::COMMANDS.len() && !are_equal(M::COMMANDS[at].name.as_bytes(), name.as_bytes()) {
            at += 1;
        }
        at < M::COMMANDS.len()
    }

    fn named(name: &str) -> Option<&'static Self> {
        M::COMMANDS.iter().find(|command| command.name == name)
    }

    /// Stops the compiler when two commands of the module have one name.
    const NAMES_DIFFER: () = {
        let mut one = 0;
        while one < M::COMMANDS.len() {
            let mut other = one + 1;
            while other < M::COMMANDS.len() {
                let names = (M::COMMANDS[one].name.as_bytes(), M::COMMANDS[other].name.as_bytes());
                assert!(!are_equal(names.0, names.1), "two commands of a module have the same NAME");
                other += 1;
            }
            one += 1;
        }
    };
}

const fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let mut at = 0;
    while at < one.len() && at < other.len() && one[at] == other[at] {
        at += 1;
    }
    at == one.len() && at == other.len()
}

fn run<M: ItemModule, C: Command<M>>(
    body: &[u8],
    items: &mut SavedItems<'_, '_, M>,
) -> Result<Vec<u8>, ItemsError> {
    let command: C = value::decode(body).map_err(ItemsError::Command)?;
    let reply = command.run(items)?;

    // Earlier releases neither send nor read values with names.
    let knows_names = value::is_named(body) || value::is_typed(body) && !value::has_earlier_readers();
    let encode = if knows_names { value::encode_named } else { value::compact::encode_message };
    encode(&reply).map_err(ItemsError::Unwritable)
}

/// What is asked of the vnode of a module of items.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum ItemsCommand<I: ItemFields> {
    /// Runs a command of the module.
    Run {
        /// The routing key.
        key: Blob,
        /// The name of the command.
        name: String,
        /// The encoded command.
        body: Blob,
        /// When it was asked for.
        asked_at: Stamp,
        /// Whether another replica may have run it already.
        is_again: bool,
    },
    /// Joins an item with the stored one.
    Save(Box<I>),
    /// The item with this stored key.
    Get(Blob),
    /// The items with this routing key, in the order of their ids.
    List {
        /// The routing key.
        key: Blob,
        /// Only those after this stored key.
        after: Option<Blob>,
        /// The maximum number of items.
        most: u32,
        /// Without those that are removed or expired, or that somebody has a lease on.
        only_free: bool,
    },
    /// A step of the periodic deletion of expired items and old removals.
    Sweep(Sweep),
}

impl<I: ItemFields> ItemsCommand<I> {
    /// A command of the module `M`, for a key.
    pub fn run<M: ItemModule<Item = I>, C: Command<M>>(
        key: &[u8],
        command: &C,
        asked_at: Stamp,
    ) -> Result<Self, ItemsError> {
        let body = value::compact::encode_message(command).map_err(ItemsError::Unwritable)?.into();
        Ok(Self::Run { key: key.into(), name: C::NAME.to_owned(), body, asked_at, is_again: false })
    }

    /// Reads the items with a routing key from the last one back: up to `most`, before the stored key `before`.
    #[doc(hidden)]
    pub fn last(key: &[u8], before: Option<Blob>, most: u32) -> Self {
        // Bytes and numbers can always be encoded.
        Self::reserved(listed::LAST, key, codec::encode(&(before, most)).unwrap_or_default())
    }

    /// A command of the vnode itself. It has a name that no module can use, and needs no time.
    fn reserved(name: &str, key: &[u8], body: Vec<u8>) -> Self {
        let asked_at = Stamp { time: HybridTime::default(), node: NodeId([0; 16]), boot: Boot(0) };
        Self::Run { key: key.into(), name: name.to_owned(), body: body.into(), asked_at, is_again: false }
    }

    /// Whether a module lists a command with this name.
    pub fn is_known<M: ItemModule<Item = I>>(name: &str) -> bool {
        Runs::<M>::named(name).is_some()
    }
}

/// The reply to an [`ItemsCommand`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum ItemsReply<I: ItemFields> {
    /// The encoded reply of a command of the module.
    Ran(Blob),
    /// The replica does not know the command: it runs another release of the module.
    NoSuchCommand,
    /// The item as it is stored now.
    Saved(Box<I>),
    /// What a replica has.
    Records(Vec<Record<I>>),
}

impl<I: ItemFields> Wire for ItemsCommand<I> {}
impl<I: ItemFields> Wire for ItemsReply<I> {}

/// The vnode of an [`ItemModule`]: a program hosts `OfItems<M>`.
pub struct OfItems<M: ItemModule> {
    items: Items<Record<M::Item>>,
    /// That of the last command: what is over by then is treated as if it were not there.
    horizon: Horizon,
    /// When the first item can be deleted, as far as is known.
    due_ms: u64,
}

impl<M: ItemModule> OfItems<M> {
    fn get(&self, key: &[u8]) -> Result<Option<Record<M::Item>>, ItemsError> {
        Ok(self.items.get(key)?.filter(|record| !record.is_over(self.horizon)))
    }

    /// When the item was last removed. Also works if its fields cannot be read.
    fn removed_at(&self, key: &[u8]) -> Result<HybridTime, ItemsError> {
        Ok(self.items.head(key)?.unwrap_or_default())
    }

    /// Joins a record with the stored one. Returns the result, and what became of the new one.
    fn join(&mut self, record: Record<M::Item>) -> Result<(Record<M::Item>, Merged), ItemsError> {
        let stored = match self.items.get(&record.key()) {
            Err(ItemsError::Unreadable(_)) if record.removed_at > self.removed_at(&record.key())? => {
                // Nothing of the row would be left after the join, so it need not be read.
                self.items.overwrite(&record)?;
                self.due_ms = self.due_ms.min(record.due_ms().unwrap_or(u64::MAX));
                return Ok((record, Merged::Changed));
            }
            stored => stored?,
        };

        let before = stored.clone().filter(|stored| !stored.is_over(self.horizon));
        if record.is_over(self.horizon) {
            return Ok((before.unwrap_or(record), Merged::Absorbed));
        }
        let (after, merged) = match before {
            Some(before) => {
                let after = before.clone().join(record.clone());
                let merged = before.judge(&record, &after);
                (after, merged)
            }
            None => (record, Merged::Changed),
        };
        if stored.as_ref() != Some(&after) {
            self.items.replace(stored.as_ref(), &after)?;
            if let Some(job) = after.job() {
                job.index(stored.as_ref().and_then(Record::job), self.items.keyspace());
            }
            self.due_ms = self.due_ms.min(after.due_ms().unwrap_or(u64::MAX));
        }
        Ok((after, merged))
    }
}

impl<M: ItemModule> Vnode for OfItems<M> {
    const SERVICE: &'static str = {
        let () = Runs::<M>::NAMES_DIFFER;
        service_name(M::SERVICE)
    };
    const FORGETS_BY_STABLE_TIME: bool = true;
    const OUTBOX: Option<Outbox<Self>> = Some(jobs::outbox());
    const IS_HAND_WRITTEN: bool = false;
    type Config = ();
    type Command = ItemsCommand<M::Item>;
    type Reply = ItemsReply<M::Item>;
    type Item = Record<M::Item>;
    type Question = LiveItems;
    type Error = ItemsError;

    fn init(_: Partition, _: &(), store: Keyspace) -> Result<Self, ItemsError> {
        Ok(Self { items: Items::over(store), horizon: Horizon::default(), due_ms: 0 })
    }

    fn started(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), ItemsError> {
        // Items can arrive before the first command, and must not be joined with those that have expired.
        self.horizon = turn.horizon();
        turn.later(sweep::EVERY, ItemsCommand::Sweep(Sweep::Look));
        Ok(())
    }

    fn check_message(name: &str, body: &[u8]) -> Result<(), String> {
        match Runs::<M>::named(name).map(|runs| &runs.work) {
            Some(Work::Command(_, check)) => check(body),
            _ => Err(format!("{} has no command {name:?}", M::SERVICE)),
        }
    }

    fn starts_early(_: &()) -> bool {
        M::Item::EXPIRES
    }

    fn forgets_deletions_after(_: &()) -> Option<Duration> {
        Some(crate::knobs::removals::kept(REMOVAL_KEPT))
    }

    fn handle_command(
        &mut self,
        command: Self::Command,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, ItemsError> {
        self.horizon = turn.horizon();

        let reply = match command {
            ItemsCommand::Run { name, body, .. } if name == jobs::CLAIM => self.claim(&body, turn)?,
            ItemsCommand::Run { name, body, .. } if name == ranked::TOP => {
                return ranked::top(&body, turn);
            }
            ItemsCommand::Run { key, name, body, .. } if name == listed::LAST => {
                let (before, most) = codec::decode(&body).map_err(ItemsError::Command)?;
                return Ok(listed::list(key, before, Direction::Descending, most, false, turn));
            }
            ItemsCommand::Run { key, name, body, asked_at, is_again } => {
                match Runs::<M>::command_named(&name) {
                    Some(run) => {
                        turn.begin_command(&key, &name, &body).map_err(ItemsError::Quarantined)?;
                        let stamps = if is_again {
                            Stamps::Repeated(asked_at)
                        } else {
                            Stamps::Above(HybridTime::default())
                        };

                        let mut items = SavedItems::of(self, turn, &key, stamps)?;
                        items.begin_call(CallId::of(asked_at));
                        let reply = run(&body, &mut items)?;
                        items.commit()?;
                        ItemsReply::Ran(reply.into())
                    }
                    None => self.run_prepared(&key, &name, &body, asked_at, is_again, turn)?,
                }
            }
            ItemsCommand::Save(item) => {
                let mut items =
                    SavedItems::of(self, turn, item.routing_key(), Stamps::Above(HybridTime::default()))?;
                // This form has no reply for a conflict. Calls use `prepared`, which has one.
                let saved = items.save_unchecked(*item)?;
                items.commit()?;
                ItemsReply::Saved(Box::new(saved))
            }
            ItemsCommand::Get(key) => ItemsReply::Records(self.get(&key)?.into_iter().collect()),
            ItemsCommand::List { key, after, most, only_free } => {
                return Ok(listed::list(key, after, Direction::Ascending, most, only_free, turn));
            }
            ItemsCommand::Sweep(sweep) => return self.sweep(sweep, turn),
        };

        Ok(Outcome::Reply(reply))
    }

    fn merge(&mut self, record: Record<M::Item>) -> Result<Merged, ItemsError> {
        self.join(record).map(|(_, merged)| merged)
    }

    fn fold(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: VisitItem<'_, Record<M::Item>>,
    ) -> Result<(), ItemsError> {
        Items::fold(snapshot, range, visit)
    }

    fn is_empty(&self) -> Result<bool, ItemsError> {
        self.items.is_empty()
    }

    fn delete(&mut self) -> Result<(), ItemsError> {
        self.items.clear()
    }

    fn again(command: &Self::Command) -> Option<Self::Command> {
        let is_repeatable = match command {
            ItemsCommand::Run { name, .. } => {
                [prepared::REPEATABLE, jobs::CLAIM].contains(&name.as_str())
                    || Runs::<M>::named(name).is_some_and(|command| command.is_repeatable)
            }
            ItemsCommand::Save(_) => true,
            _ => false,
        };
        let mut command = Some(command.clone()).filter(|_| is_repeatable);
        if let Some(ItemsCommand::Run { is_again, .. }) = &mut command {
            *is_again = true;
        }
        command
    }

    fn payload_bytes(command: &Self::Command) -> usize {
        match command {
            ItemsCommand::Run { body, .. } => body.len(),
            _ => 0,
        }
    }

    fn resolve(command: &Self::Command, replies: &[Self::Reply]) -> Option<Resolution<Self>> {
        let (most, only_free) = match command {
            ItemsCommand::Run { name, .. } if name == prepared::TRIAL => {
                return prepared::resolve_trial(replies);
            }
            ItemsCommand::Run { name, body, .. } if name == listed::LAST => {
                let (_, most): (Option<Blob>, u32) = codec::decode(body).ok()?;
                return listed::resolve(most as usize, Direction::Descending, replies);
            }
            // These records have no times of removals, so they must not repair anything.
            ItemsCommand::Run { name, .. } if name == ranked::TOP => (usize::MAX, true),
            ItemsCommand::List { most, only_free, .. } => (*most as usize, *only_free),
            _ => (usize::MAX, false),
        };
        let mut resolution = listed::resolve(most, Direction::Ascending, replies)?;
        if only_free {
            // Skip read repair: the replies are filtered, so an absent item may still be stored.
            resolution.repairs.clear();
        }
        Some(resolution)
    }
}
