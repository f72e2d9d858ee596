//! Modules that are actix actors. [`ActorModule`] is what their author writes. One actor runs beside the vnode of each
//! partition, which keeps an encoded copy of its entries ([`ringwork_core::module::entries`]).
//!
//! Reading order: `entries` (the state of an actor), `call` (what a handler gets), `coordinator` (the caller),
//! `all_partitions` (a read of all keys), `supervision` (how an actor starts and ends), `dispatcher` (what happens
//! inside of it), `starting` (the kinds of replies).

mod all_partitions;
mod call;
mod coordinator;
mod dispatcher;
mod encoding;
mod entries;
mod starting;
mod supervision;

pub use all_partitions::AllActors;
pub use call::{Call, VnodeHandle};
pub use coordinator::ActorAt;
pub use entries::Entries;

use crate::request::CallError;
use actix::{Actor, Context, Handler, Message};
use ringwork_core::internal::inspection::Flaw;
use ringwork_core::internal::value;
use ringwork_core::module::entries::{Entry, EntryModule, JoinEncoded, Mode, OfEntries};
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::Outgoing;
use ringwork_core::wire::blob::Blob;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starting::Started;
use std::any::{Any, TypeId};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

/// Makes an actix actor a module. One actor runs for each partition, and keeps the *entries* of its keys in any form.
/// ringwork reads the entries of a key after each message, and replicates those that have changed. `docs/actors.md` is
/// the guide.
#[allow(unused_variables)]
pub trait ActorModule: Actor<Context = Context<Self>> {
    /// 1 to 32 lower-case letters and digits. It is part of every key's hash, and can never change.
    const SERVICE: &'static str;
    /// The messages that can be sent to it.
    const MESSAGES: &'static [Handles<Self>];
    /// Whether entries and timers are kept in the node's store. Otherwise only the other replicas outlast a restart.
    const DURABLE: bool = false;
    /// Whether each actor gets a thread of its own, so that it may block or compute for long.
    const BLOCKS: bool = false;
    /// How long a removal is remembered at least. It stays for as long as any node may have an older copy.
    const REMOVALS_KEPT: Duration = Duration::from_secs(if Self::DURABLE { 10 * 24 * 3600 } else { 3600 });
    /// Joins the values of two replicas. It must be commutative, associative and idempotent. Without it, the value of
    /// the later call counts.
    const JOIN: Option<Join<Self::Entry>> = None;

    /// Tells the entries of a key apart: text, a number, a `CallId`, or `()` for one entry.
    type Id: Ordered;
    /// The value of an entry.
    type Entry: Serialize + DeserializeOwned + PartialEq + 'static;

    /// Where the actor keeps its entries. An actor without state has `()` as `Id` and `Entry`, and leaves this out.
    fn entries(&mut self) -> &mut impl Entries<Self::Id, Self::Entry> {
        const {
            let has_data = size_of::<Self::Id>() > 0 || size_of::<Self::Entry>() > 0;
            assert!(!has_data, "an actor with entries needs `fn entries`");
        }
        // It has no size, so nothing is allocated.
        Box::leak(Box::new(entries::NoEntries))
    }

    /// What the actor has changed in this key without a call could not be stored, and it has the stored entries again.
    /// It may repeat the change unless the error is [`CallError::Wrong`].
    fn rolled_back(&mut self, key: &str, error: &CallError, ctx: &mut Context<Self>) {}

    /// The partition begins to move to another node. Messages keep coming.
    fn handoff_starting(&mut self, ctx: &mut Context<Self>) {}
    /// The partition stays after all.
    fn handoff_cancelled(&mut self, ctx: &mut Context<Self>) {}
    /// Another node has the partition now. The actor stops once it has replied to all calls.
    fn handoff_finished(&mut self, ctx: &mut Context<Self>) {}
    /// Called last after a handoff, to delete what the actor keeps outside of itself.
    fn delete(&mut self) {}

    /// Addresses a message to a key, so that a command or an actor can send it.
    fn to<M: Message + Serialize + DeserializeOwned + 'static>(key: impl AsRef<str>, message: M) -> Outgoing
    where
        Self: Handler<Call<M>>,
    {
        const { require_listed::<Self, M>() };
        Outgoing::new(Self::SERVICE, key.as_ref().as_bytes(), name_of::<Self>(TypeId::of::<M>()), &message)
    }
}

/// Adds the second value to the first.
type Join<T> = fn(&mut T, T);
/// Decodes a message, and passes it to its handler.
type Start<A> = fn(Call<&[u8]>, &mut A, &mut Context<A>) -> Result<Started<A>, String>;

/// A message in the list of an actor module. Its name is part of requests and stored timers, and can never change.
pub struct Handles<A: Actor<Context = Context<A>>> {
    name: &'static str,
    mode: Mode,
    only_removes: bool,
    message: TypeId,
    /// See [`require_listed`].
    footprint: u128,
    start: Start<A>,
    /// Decodes the message without handling it.
    check: fn(&[u8]) -> Result<(), String>,
}

impl<A: Actor<Context = Context<A>>> Handles<A> {
    /// All replicas handle the message, and the caller waits for a quorum. A replica may already have the entries that
    /// the message writes, so handling it twice must do no harm.
    pub const fn at_all<M>(name: &'static str) -> Self
    where
        A: Handler<Call<M>>,
        M: Message<Result: Serialize + DeserializeOwned> + DeserializeOwned + 'static,
    {
        Self {
            name,
            mode: Mode::All,
            only_removes: false,
            message: TypeId::of::<M>(),
            footprint: footprint::<M>(),
            start: starting::start::<A, M>,
            check: |body| value::decode::<M>(body).map(drop).map_err(|error| error.to_string()),
        }
    }

    /// The first available replica handles the message, and the others get the entries that it has changed.
    pub const fn at_first<M>(name: &'static str) -> Self
    where
        A: Handler<Call<M>>,
        M: Message<Result: Serialize + DeserializeOwned> + DeserializeOwned + 'static,
    {
        Self { mode: Mode::First, ..Self::at_all::<M>(name) }
    }

    /// The message changes no entry. The reply comes from a replica that has every acknowledged write.
    pub const fn read<M>(name: &'static str) -> Self
    where
        A: Handler<Call<M>>,
        M: Message<Result: Serialize + DeserializeOwned> + DeserializeOwned + 'static,
    {
        Self { mode: Mode::Read, ..Self::at_all::<M>(name) }
    }

    /// Declares that the message only removes entries, so that a node with a nearly full disk still takes it.
    pub const fn only_removes(self) -> Self {
        assert!(!matches!(self.mode, Mode::Read), "a read removes nothing");
        Self { only_removes: true, ..self }
    }
}

/// What a constant can know of the types of a message and its reply.
const fn footprint<M: Message>() -> u128 {
    const fn of<T>() -> u128 {
        (size_of::<T>() << 16 | align_of::<T>() << 2) as u128
            | (std::mem::needs_drop::<T>() as u128) << 1
            | (size_of::<Option<T>>() == size_of::<T>()) as u128
    }
    of::<M>() << 64 | of::<M::Result>()
}

/// Stops the compiler for a message that is missing in `MESSAGES`. Constants cannot compare types, so one that has the
/// footprint of a listed message passes, and fails when it is sent.
const fn require_listed<A: ActorModule, M: Message>() {
    let mut at = 0;
    while at < A::MESSAGES.len() && A::MESSAGES[at].footprint != footprint::<M>() {
        at += 1;
    }
    assert!(at < A::MESSAGES.len(), "this message is not in MESSAGES of its actor module");
}

fn handles<A: ActorModule>(message: TypeId) -> Option<&'static Handles<A>> {
    A::MESSAGES.iter().find(|handles| handles.message == message)
}

fn name_of<A: ActorModule>(message: TypeId) -> Option<&'static str> {
    handles::<A>(message).map(|handles| handles.name)
}

/// The vnode of an [`ActorModule`]: a program hosts `OfActor<A>`.
pub type OfActor<A> = OfEntries<Hosted<A>>;

/// Creates the actor of each partition, on its thread. It is the configuration of [`OfActor`].
pub struct ActorFactory<A: ActorModule>(Arc<dyn Fn(VnodeHandle<A>) -> A + Send + Sync>);

impl<A: ActorModule> ActorFactory<A> {
    /// `create` is called again after each panic, and whenever a partition comes to the node.
    pub fn new(create: impl Fn(VnodeHandle<A>) -> A + Send + Sync + 'static) -> Self {
        Self(Arc::new(create))
    }
}

impl<A: ActorModule> Clone for ActorFactory<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: ActorModule + Default> Default for ActorFactory<A> {
    fn default() -> Self {
        Self::new(|_| A::default())
    }
}

/// What the vnode knows of the actor `A`.
#[doc(hidden)]
pub struct Hosted<A>(PhantomData<fn() -> A>);

impl<A: ActorModule> EntryModule for Hosted<A> {
    const SERVICE: &'static str = {
        assert!(are_names_distinct(A::MESSAGES), "two messages of a module have the same name");
        A::SERVICE
    };
    const DURABLE: bool = A::DURABLE;
    const REMOVALS_KEPT: Duration = A::REMOVALS_KEPT;
    const JOIN: Option<JoinEncoded> = if A::JOIN.is_some() { Some(join_encoded::<A>) } else { None };
    type Config = ActorFactory<A>;

    fn actors(_: &ActorFactory<A>) -> Box<dyn Any + Send + Sync> {
        Box::new(supervision::actors::<A>())
    }

    fn inspect(entry: &Entry) -> Option<Flaw> {
        let (read, ignored) = value::with_ignored_fields(|| encoding::check::<A>(entry));
        let advice = "if it was renamed, its value is lost without an alias";
        let warn =
            |field| Flaw::Doubtful(format!("this program ignores the stored field {field:?}; {advice}"));
        read.err().map(Flaw::Unreadable).or_else(|| ignored.first().map(warn))
    }

    fn only_removes(name: &str) -> bool {
        A::MESSAGES.iter().any(|handles| handles.name == name && handles.only_removes)
    }

    fn check_message(name: &str, body: &[u8]) -> Result<(), String> {
        let handles = A::MESSAGES.iter().find(|handles| handles.name == name);
        (handles.ok_or_else(|| format!("{} has no message {name:?}", A::SERVICE))?.check)(body)
    }
}

const fn are_names_distinct<A: ActorModule>(mut messages: &[Handles<A>]) -> bool {
    while let [first, others @ ..] = messages {
        let mut other = 0;
        while other < others.len() {
            if first.name.eq_ignore_ascii_case(others[other].name) {
                return false;
            }
            other += 1;
        }
        messages = others;
    }
    true
}

/// Replicas compare bytes. So if the join equals one of the values, it keeps the bytes of that one.
fn join_encoded<A: ActorModule>(one: &Blob, other: &Blob) -> Blob {
    let (larger, smaller) = (one.max(other), one.min(other));
    let read = |value: &Blob| encoding::decode::<A>(value).ok();
    let joined = || {
        let mut joined = read(larger)?;
        A::JOIN?(&mut joined, read(smaller)?);
        let same = [larger, smaller].into_iter().find(|value| read(value).as_ref() == Some(&joined));
        same.cloned()
            .or_else(|| encoding::comparable::<A>(&joined).ok().map(|it| encoding::storable::<A>(it.into())))
    };

    // Joins also run where nothing catches a panic.
    let joined = std::panic::catch_unwind(std::panic::AssertUnwindSafe(joined));
    // A value that this release cannot read must stay, so that its key reports it.
    let unjoined = || if read(larger).is_some() && read(smaller).is_none() { smaller } else { larger };
    joined.ok().flatten().unwrap_or_else(|| unjoined().clone())
}
