//! Clients append to logs while simulated nodes crash, are cut off, join and leave.

use super::{Append, Chat, Show};
use actix::Handler;
use ringwork::prelude::*;
use ringwork_sim::{Client, Workload};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::rc::Rc;

/// Remembers each acknowledged text with its user.
#[derive(Default)]
pub(crate) struct Writers<A = Chat>(RefCell<BTreeSet<(&'static str, String)>>, PhantomData<A>);

impl<A: ActorModule + Handler<Call<Append>> + Handler<Call<Show>>> Workload for Writers<A> {
    type Module = OfActor<A>;
    const KEYS: &'static [&'static str] = &["ann", "bob", "eve", "fay", "gus", "hal"];
    const CLIENTS: u64 = 3;

    async fn client(self: Rc<Self>, client: Client<Self::Module>) {
        for serial in (0..).take_while(|_| client.goes_on()) {
            client.pause().await;
            let user = Self::KEYS[client.below(Self::KEYS.len() as u64) as usize];
            let text = format!("{}-{serial}", client.number());

            let append = Append(text.clone());
            if let Some(Ok(())) = client.ask(|chat| async move { chat.at(user).send(append).await }).await {
                self.0.borrow_mut().insert((user, text));
            }
        }
    }

    async fn check(self: Rc<Self>, client: Client<Self::Module>) {
        let mut lost = self.0.take();
        for user in Self::KEYS {
            let log = client.ask(|chat| async move { chat.at(*user).send(Show).await }).await;
            let log = log.and_then(Result::ok).unwrap_or_default();
            client.require(BTreeSet::from_iter(&log).len() == log.len(), format!("doubled: {log:?}"));
            log.into_iter().for_each(|text| _ = lost.remove(&(user, text)));
        }
        client.require(lost.is_empty(), format!("acknowledged, and lost: {lost:?}"));
    }
}
