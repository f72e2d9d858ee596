//! `simulate_upgrade` with an actor, items and a vnode whose types change.

#[path = "../process/deploys/releases.rs"]
#[allow(dead_code)]
mod releases;

use releases::{Meter, Peaks, PeaksV1, ReadingV1, ReadingV2, Register, Tally};
use ringwork::prelude::*;
use ringwork_sim::runs::scaled;
use ringwork_sim::{Client, Workload, simulate_upgrade};
use std::cell::Cell;
use std::marker::PhantomData;
use std::rc::Rc;

/// Shared by the clients of both versions.
#[derive(Default)]
struct Numbers {
    sent: Cell<i64>,
    acknowledged: Cell<Option<i64>>,
}

struct Writers<V>(Rc<Numbers>, PhantomData<V>, Cell<bool>);

impl<V: Register> Writers<V> {
    fn new(numbers: Rc<Numbers>) -> Self {
        Self(numbers, PhantomData, Cell::new(false))
    }

    async fn read(&self, client: &Client<V>) -> bool {
        let least = self.0.acknowledged.get();
        let Some(Ok(found)) = client.ask(|calls| async move { V::read(&calls, "ann").await }).await else {
            return false;
        };
        client.require(
            (least..=Some(self.0.sent.get())).contains(&found),
            format!("{found:?} after {least:?}"),
        );
        true
    }
}

impl<V: Register> Workload for Writers<V> {
    type Module = V;
    const KEYS: &'static [&'static str] = &["ann"];
    const CLIENTS: u64 = 2;

    async fn client(self: Rc<Self>, client: Client<V>) {
        while client.goes_on() {
            client.pause().await;
            let number = self.0.sent.get() + 1;
            self.0.sent.set(number);
            if let Some(Ok(())) =
                client.ask(|calls| async move { V::write(&calls, "ann", number).await }).await
            {
                self.0.acknowledged.set(self.0.acknowledged.get().max(Some(number)));
            }
            self.2.set(self.read(&client).await || self.2.get());
        }
    }

    async fn check(self: Rc<Self>, client: Client<V>) {
        client.require(client.is_upgraded() && self.2.get(), "the new module has not served its clients");
        client.require(self.read(&client).await, "the last read has failed");
    }
}

fn deploy_and_roll_back<Old: Register<Config: Default>, New: Register<Config: Default>>() {
    let seeds = 0..scaled(2, 50);
    simulate_upgrade(seeds.clone(), || {
        let numbers = Rc::new(Numbers::default());
        (Writers::<Old>::new(numbers.clone()), Writers::<New>::new(numbers))
    });
    simulate_upgrade(seeds, || {
        let numbers = Rc::new(Numbers::default());
        (Writers::<New>::new(numbers.clone()), Writers::<Old>::new(numbers))
    });
}

#[test]
fn an_actor_changes_its_entry() {
    deploy_and_roll_back::<OfActor<Tally<u64>>, OfActor<Tally<i64>>>();
}

#[test]
fn items_gain_a_field() {
    deploy_and_roll_back::<OfItems<PeaksV1>, OfItems<Peaks>>();
}

#[test]
fn a_vnode_changes_its_item() {
    deploy_and_roll_back::<Meter<ReadingV1>, Meter<ReadingV2>>();
}
