//! Modules of each kind in several releases. Each keeps the largest number of a key, which becomes signed in release 2.

use actix::{Actor, Context, Handler, Message, MessageResult};
use ringwork::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::num::TryFromIntError;

/// What clients do with any of the modules.
pub(crate) trait Register: Vnode {
    async fn write(calls: &Service<Self>, key: &str, number: i64) -> Result<(), CallError>;
    async fn read(calls: &Service<Self>, key: &str) -> Result<Option<i64>, CallError>;
    /// The number of keys, from all partitions.
    async fn count(calls: &Service<Self>) -> Result<usize, CallError>;
}

pub(crate) trait Number:
    Copy + Default + Ord + TryFrom<i64> + TryInto<i64> + Serialize + DeserializeOwned + Unpin + 'static
{
    fn signed(self) -> i64 {
        self.try_into().unwrap_or(i64::MAX)
    }
}

impl Number for u64 {}
impl Number for i64 {}

/// The actor. Its writes reply with the entry.
#[derive(Default)]
pub(crate) struct Tally<N>(BTreeMap<String, N>);

#[derive(Serialize, Deserialize)]
struct Set<N>(i64, PhantomData<N>);

impl<N: 'static> Message for Set<N> {
    type Result = N;
}

/// For the key `everywhere`. It changes nothing.
#[derive(Serialize, Deserialize)]
struct Announce<N>(N);

impl<N: 'static> Message for Announce<N> {
    type Result = ();
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("Vec<i64>")]
struct Get;

impl<N: Number> Actor for Tally<N> {
    type Context = Context<Self>;
}

impl<N: Number> Handler<Call<Set<N>>> for Tally<N> {
    type Result = MessageResult<Call<Set<N>>>;

    fn handle(&mut self, call: Call<Set<N>>, _: &mut Context<Self>) -> Self::Result {
        let number = N::try_from(call.message.0).unwrap_or_default();
        MessageResult(*self.0.entry(call.key).and_modify(|old| *old = number.max(*old)).or_insert(number))
    }
}

impl<N: Number> Handler<Call<Announce<N>>> for Tally<N> {
    type Result = ();

    fn handle(&mut self, _: Call<Announce<N>>, _: &mut Context<Self>) {}
}

impl<N: Number> Handler<Call<Get>> for Tally<N> {
    type Result = Vec<i64>;

    fn handle(&mut self, call: Call<Get>, _: &mut Context<Self>) -> Vec<i64> {
        self.0.iter().filter(|(key, _)| call.covers(key)).map(|(_, number)| number.signed()).collect()
    }
}

impl<N: Number> ActorModule for Tally<N> {
    const SERVICE: &'static str = "tally";
    const MESSAGES: &'static [Handles<Self>] = &[
        Handles::at_first::<Set<N>>("set"),
        Handles::at_all::<Announce<N>>("announce"),
        Handles::read::<Get>("get"),
    ];
    const DURABLE: bool = true;
    const JOIN: Option<fn(&mut N, N)> = Some(|ours, theirs| *ours = theirs.max(*ours));
    type Id = ();
    type Entry = N;

    fn entries(&mut self) -> &mut impl Entries<(), N> {
        &mut self.0
    }
}

impl<N: Number> Register for OfActor<Tally<N>> {
    async fn write(calls: &Service<Self>, key: &str, number: i64) -> Result<(), CallError> {
        if key == "everywhere" {
            return calls.at(key).by_majority().send(Announce(N::try_from(number).unwrap_or_default())).await;
        }
        calls.at(key).by_majority().send(Set::<N>(number, PhantomData)).await.map(drop)
    }

    async fn read(calls: &Service<Self>, key: &str) -> Result<Option<i64>, CallError> {
        Ok(calls.at(key).by_majority().send(Get).await?.pop())
    }

    async fn count(calls: &Service<Self>) -> Result<usize, CallError> {
        calls.ask_all(Get, 0, |sum, found| sum + found.len()).await
    }
}

/// The items. A field cannot change its type, so release 2 adds one.
macro_rules! items {
    ($module:ident, $service:literal, $item:ident { $($field:ident),+ }) => {
        #[derive(Clone, PartialEq, Debug, Item)]
        pub(crate) struct $item {
            #[item(key)]
            key: String,
            $($field: Max<u64>,)+
        }

        pub(crate) struct $module;

        impl ItemModule for $module {
            const SERVICE: &'static str = $service;
            type Item = $item;
            const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Raise>()];
        }

        impl Command<$module> for Raise {
            const NAME: &'static str = "raise";
            type Reply = ();
            const REPEATABLE: bool = true;

            fn run(self, items: &mut SavedItems<$module>) -> Result<(), ItemsError> {
                let mut item = items.load(())?;
                $(item.$field = Max(self.0);)+
                items.save(item).map(drop)
            }
        }

        impl Register for OfItems<$module> {
            async fn write(calls: &Service<Self>, key: &str, number: i64) -> Result<(), CallError> {
                calls.at(key).by_majority().run(Raise(number.unsigned_abs())).await
            }

            async fn read(calls: &Service<Self>, key: &str) -> Result<Option<i64>, CallError> {
                Ok(calls.at(key).by_majority().get(()).await?.map(|item| item.number.0.signed()))
            }

            async fn count(calls: &Service<Self>) -> Result<usize, CallError> {
                Ok(calls.list(None, 1000).await?.len())
            }
        }
    };
}

#[derive(Serialize, Deserialize)]
struct Raise(u64);

items!(Steady, "steady", SteadyItem { number });
items!(PeaksV1, "peaks", PeakV1 { number });
items!(Peaks, "peaks", Peak { number, copy });

/// The vnode's item. Version 3 has the format of version 2, but its author has provided for nothing else.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Reading<N, const RELEASE: u8> {
    name: String,
    value: N,
}

pub(crate) type ReadingV1 = Reading<u64, 1>;
pub(crate) type ReadingV2 = Reading<i64, 2>;
pub(crate) type CarelessReading = Reading<i64, 3>;

impl Wire for ReadingV1 {}

impl Wire for ReadingV2 {
    const VERSION: u16 = 2;
    const EARLIER: Option<Earlier<Self>> = Some(Earlier::read_and_write::<ReadingV1>());
}

impl TryFrom<ReadingV1> for ReadingV2 {
    type Error = TryFromIntError;

    fn try_from(old: ReadingV1) -> Result<Self, TryFromIntError> {
        Ok(Self { name: old.name, value: old.value.try_into()? })
    }
}

impl TryFrom<&ReadingV2> for ReadingV1 {
    type Error = TryFromIntError;

    fn try_from(new: &ReadingV2) -> Result<Self, TryFromIntError> {
        Ok(Self { name: new.name.clone(), value: new.value.try_into()? })
    }
}

impl Wire for CarelessReading {
    const VERSION: u16 = 2;
}

impl<N: Number + std::fmt::Debug, const RELEASE: u8> Item for Reading<N, RELEASE>
where
    Self: Wire,
{
    fn routing_key(&self) -> &[u8] {
        self.name.as_bytes()
    }

    fn join(self, other: Self) -> Self {
        Self { value: self.value.max(other.value), ..self }
    }
}

/// A reply that contains an item.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Found<I>(Option<I>);

impl Wire for Found<ReadingV1> {}
impl Wire for Found<CarelessReading> {}

impl Wire for Found<ReadingV2> {
    const VERSION: u16 = 2;
    const EARLIER: Option<Earlier<Self>> = Some(Earlier::read_and_write::<Found<ReadingV1>>());
}

impl TryFrom<Found<ReadingV1>> for Found<ReadingV2> {
    type Error = TryFromIntError;

    fn try_from(old: Found<ReadingV1>) -> Result<Self, TryFromIntError> {
        old.0.map(ReadingV2::try_from).transpose().map(Self)
    }
}

impl TryFrom<&Found<ReadingV2>> for Found<ReadingV1> {
    type Error = TryFromIntError;

    fn try_from(new: &Found<ReadingV2>) -> Result<Self, TryFromIntError> {
        new.0.as_ref().map(ReadingV1::try_from).transpose().map(Self)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Look(String);

impl Wire for Look {}

pub(crate) struct Meter<I: Item>(Items<I>);

impl<I: Item> Vnode for Meter<I>
where
    Found<I>: Wire,
{
    const SERVICE: &'static str = "meter";
    type Config = ();
    type Command = Look;
    type Reply = Found<I>;
    type Item = I;
    type Question = EveryItem;
    type Error = ItemsError;

    fn init(_: Partition, _: &(), rows: Keyspace) -> Result<Self, ItemsError> {
        Ok(Self(Items::over(rows)))
    }

    fn handle_command(&mut self, look: Look, _: &mut Turn<Self>) -> Result<Outcome<Self>, ItemsError> {
        Ok(Outcome::Reply(Found(self.0.get(look.0.as_bytes())?)))
    }

    fn merge(&mut self, item: I) -> Result<Merged, ItemsError> {
        self.0.merge(item)
    }

    fn fold(rows: &Snapshot, range: &KeyRange, visit: VisitItem<'_, I>) -> Result<(), ItemsError> {
        Items::fold(rows, range, visit)
    }

    fn is_empty(&self) -> Result<bool, ItemsError> {
        self.0.is_empty()
    }

    fn delete(&mut self) -> Result<(), ItemsError> {
        self.0.clear()
    }

    fn resolve(_: &Look, replies: &[Found<I>]) -> Option<Resolution<Self>> {
        let joined = replies.iter().filter_map(|found| found.0.clone()).reduce(I::join);
        Some(Resolution { reply: Found(joined), repairs: Vec::new() })
    }
}

impl<N: Number, const RELEASE: u8> Register for Meter<Reading<N, RELEASE>>
where
    Reading<N, RELEASE>: Item,
    Found<Reading<N, RELEASE>>: Wire,
{
    async fn write(calls: &Service<Self>, key: &str, number: i64) -> Result<(), CallError> {
        let reading = Reading { name: key.to_owned(), value: N::try_from(number).unwrap_or_default() };
        let written = calls.key(key.as_bytes()).quorum(by_majority()).merge(reading).await?;
        Problem::unless_done(&written, "").map_err(|_| CallError::Unknown)
    }

    async fn read(calls: &Service<Self>, key: &str) -> Result<Option<i64>, CallError> {
        let read = calls.key(key.as_bytes()).quorum(by_majority()).read(Look(key.to_owned())).await??;
        Ok(read.reply.0.map(|reading| reading.value.signed()))
    }

    async fn count(calls: &Service<Self>) -> Result<usize, CallError> {
        let rows = calls.coverage(EveryItem).list().map_err(CallError::Refused)?.rows().await;
        Ok(rows.map_err(|_| CallError::Unknown)?.len())
    }
}

fn by_majority() -> QuorumOptions {
    QuorumOptions { pr: Some(Count::Quorum), pw: Some(Count::Quorum), ..QuorumOptions::default() }
}
