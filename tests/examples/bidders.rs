//! Clients open auctions and bid while simulated nodes fail. Every auction has to close, and be charged and reported
//! once.

use crate::auction::{Auctions, Sale, Step, Wallets};
use ringwork::node::NodeBuilder;
use ringwork::prelude::*;
use ringwork_sim::{Client, Workload};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const USERS: [&str; 3] = ["ann", "bob", "eve"];
const LASTS_S: u32 = 3;

#[derive(Default)]
pub(crate) struct Bidders {
    /// The auctions that are known to be open, each with its highest bid that was acknowledged in time.
    opened: RefCell<BTreeMap<String, u64>>,
    /// The ids under which the webhook has heard of each auction.
    reported: Arc<Mutex<BTreeMap<String, BTreeSet<CallId>>>>,
}

async fn step(client: &Client<OfItems<Auctions>>, name: &str, step: Step) -> bool {
    let name = name.to_owned();
    client.ask(|calls| async move { calls.at(name).by_majority().run(step).await }).await == Some(Ok(true))
}

impl Bidders {
    /// What is still missing. It ends the run if something has happened twice.
    async fn missing(&self, client: &Client<OfItems<Auctions>>) -> Option<String> {
        let mut charges: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for user in USERS {
            let wallet = client.ask(|calls| async move {
                calls.module::<OfItems<Wallets>>().unwrap().at(user).get(()).await
            });
            let Some(Ok(wallet)) = wallet.await else { return Some(format!("the wallet of {user}")) };
            for Max((auction, price)) in wallet.into_iter().flat_map(|wallet| wallet.charges.into_values()) {
                charges.entry(auction).or_default().push(price);
            }
        }

        for (name, best) in self.opened.clone().into_inner() {
            let (charged, key) = (charges.remove(&name).unwrap_or_default(), name.clone());
            let reports = self.reported.lock().unwrap().get(&name).map_or(0, BTreeSet::len);
            let is_right = charged.len() <= 1 && charged.iter().all(|price| *price >= best);
            client.require(is_right, format!("{name} with a bid of {best} is charged {charged:?}"));

            let auction = client.ask(|calls| async move { calls.at(key).get(()).await }).await;
            let is_closed = matches!(auction, Some(Ok(Some(auction))) if auction.is_closed.0);
            client.require(reports <= 1, format!("{name} is reported under {reports} ids"));
            if !is_closed || reports == 0 || best > 0 && charged.is_empty() {
                return Some(format!("{name}: closed {is_closed}, {reports} reports, charged {charged:?}"));
            }
        }
        None
    }
}

impl Workload for Bidders {
    type Module = OfItems<Auctions>;
    const KEYS: &'static [&'static str] = &["0-0", "1-3", "2-6", "0-9"];
    const CLIENTS: u64 = 3;

    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        let reported = self.reported.clone();
        builder.service::<OfItems<Wallets>>(()).effect(async move |sale: Sale, id| {
            tokio::time::sleep(Duration::from_millis(200)).await;
            reported.lock().unwrap().entry(sale.auction).or_default().insert(id);
            Ok(())
        })
    }

    async fn client(self: Rc<Self>, client: Client<Self::Module>) {
        for serial in (0..).take_while(|_| client.goes_on()) {
            let (name, begun) = (format!("{}-{serial}", client.number()), client.now());
            client.pause().await;
            if !step(&client, &name, Step::Open { seconds: LASTS_S }).await {
                continue;
            }
            self.opened.borrow_mut().insert(name.clone(), 0);

            for price in 1..=client.below(8) {
                client.pause().await;
                let user = USERS[client.below(3) as usize].to_owned();
                let has_bid = step(&client, &name, Step::Bid { price, user }).await;
                // A bid that is acknowledged at the last moment may be concurrent with the closing.
                if has_bid && client.now() < begun + Duration::from_secs(u64::from(LASTS_S) - 1) {
                    self.opened.borrow_mut().insert(name.clone(), price);
                }
            }
        }
    }

    async fn check(self: Rc<Self>, client: Client<Self::Module>) {
        let mut missing = None;
        for _ in 0..12 {
            tokio::time::sleep(Duration::from_secs(10)).await;
            missing = self.missing(&client).await;
            if missing.is_none() {
                break;
            }
        }
        client.require(missing.is_none(), format!("two minutes after the faults: {missing:?}"));
    }
}
