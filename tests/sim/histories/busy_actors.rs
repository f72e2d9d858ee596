//! The check of contention for actors. Each write is a debit, and some send their credit as a message. Some await after
//! that, some of those then fail, and some are sent with `tell`.

use actix::{
    Actor, ActorFutureExt, Context, Handler, Message, MessageResult, ResponseActFuture, WrapFuture, fut,
};
use ringwork::prelude::*;
use ringwork_sim::{Ended, Observed, Operations};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

const DEBIT: u8 = 0;
const CREDIT: u8 = 1;

/// For each debit and credit, whether its handler had the earlier write that it was told of.
type Book = BTreeMap<(u8, u64), bool>;

#[derive(Default)]
pub struct Accounts(BTreeMap<String, Book>);

#[derive(Clone, Copy, Message, Serialize, Deserialize)]
#[rtype("()")]
struct Debit {
    number: u64,
    /// A debit that was acknowledged before this one was sent.
    after: Option<u64>,
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Credit(u64);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Book")]
struct Show;

fn has_credit(number: u64) -> bool {
    number.is_multiple_of(7)
}

impl Actor for Accounts {
    type Context = Context<Self>;
}

impl Handler<Call<Debit>> for Accounts {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, call: Call<Debit>, _: &mut Context<Self>) -> Self::Result {
        let (Debit { number, after }, book) = (call.message, self.0.entry(call.key.clone()).or_default());
        book.insert((DEBIT, number), after.is_none_or(|after| book.contains_key(&(DEBIT, after))));
        if !has_credit(number) {
            return Box::pin(fut::ready(()));
        }

        call.send(Self::to(&call.key, Credit(number))).unwrap();
        let awaited = tokio::time::sleep(Duration::from_millis(20)).into_actor(self);
        Box::pin(awaited.map(move |(), _, _| {
            if number.is_multiple_of(23) {
                std::panic::resume_unwind(Box::new("as the test wants"));
            }
        }))
    }
}

impl Handler<Call<Credit>> for Accounts {
    type Result = ();

    fn handle(&mut self, call: Call<Credit>, _: &mut Context<Self>) {
        self.0.entry(call.key).or_default().insert((CREDIT, call.message.0), true);
    }
}

impl Handler<Call<Show>> for Accounts {
    type Result = MessageResult<Call<Show>>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.0.get(&call.key).cloned().unwrap_or_default())
    }
}

impl ActorModule for Accounts {
    const SERVICE: &str = "accounts";
    const MESSAGES: &[Handles<Self>] = &[
        Handles::at_first::<Debit>("debit"),
        Handles::at_first::<Credit>("credit"),
        Handles::read::<Show>("show"),
    ];
    const DURABLE: bool = true;
    type Id = (u8, u64);
    type Entry = bool;

    fn entries(&mut self) -> &mut impl Entries<(u8, u64), bool> {
        &mut self.0
    }
}

/// The last acknowledged debit of each key.
#[derive(Default)]
pub struct Transfers(RefCell<BTreeMap<String, u64>>);

impl Operations for Transfers {
    type Module = OfActor<Accounts>;
    const BY_MAJORITY: bool = true;

    async fn write(&self, calls: Service<Self::Module>, key: &str, number: u64) -> Ended {
        let (at, debit) =
            (calls.at(key).by_majority(), Debit { number, after: self.0.borrow().get(key).copied() });
        if number.is_multiple_of(4) {
            return at.tell(debit).map_or(Ended::Refused, |()| Ended::Unknown);
        }
        at.send(debit).await.map(|()| self.0.borrow_mut().insert(key.to_owned(), number)).into()
    }

    async fn remove(&self, _: Service<Self::Module>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, calls: Service<Self::Module>, key: &str) -> Option<Observed> {
        let book = calls.at(key).send(Show).await.ok()?;
        let of = |wanted| book.keys().filter(move |(kind, _)| *kind == wanted).map(|(_, number)| *number);
        Some(
            Observed::default()
                .all(of(DEBIT))
                .finally(book.values().all(|had| *had), "each handler had all earlier writes")
                .finally(
                    of(DEBIT).filter(|number| has_credit(*number)).eq(of(CREDIT)),
                    "debits and credits agree",
                ),
        )
    }
}
