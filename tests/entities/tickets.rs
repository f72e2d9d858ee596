//! Two versions of a ticket seller, for the tests of deploys and for tests/drills/deploy.py.

use ringwork::entities::*;
use serde::{Deserialize, Deserializer, Serialize};
use std::io::Write;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);
pub(crate) const TICK_MS: u64 = 50;

/// Work in the outside world: it adds a line to a file when it begins, and then takes some time.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Work {
    file: String,
    name: String,
    ms: u64,
}

impl Effect for Work {
    const NAME: &'static str = "work";
}

impl Work {
    pub(crate) async fn run(&self, kind: &str) -> Result<(), String> {
        let file = std::fs::File::options().create(true).append(true).open(&self.file);
        let line = format!("{kind} {}\n", self.name);
        file.and_then(|mut file| file.write_all(line.as_bytes())).map_err(|error| error.to_string())?;

        tokio::time::sleep(Duration::from_millis(self.ms)).await;
        Ok(())
    }
}

fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(from).map(Some)
}

#[derive(Serialize, Deserialize)]
struct Patch {
    #[serde(default, deserialize_with = "present")]
    note: Option<Option<String>>,
    #[serde(default, skip_serializing)]
    password: String,
}

/// What the two versions have in common. They differ in the types that their modules define.
macro_rules! show {
    ($version:literal, $($more:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        pub(crate) struct Show {
            price: Cents,
            is_paid: bool,
            charged: Option<String>,
            ticks: Vec<(u64, u64)>,
            poster: String,
            sales: Log<u64>,
            guests: Map<String, Guest>,
            queue: Log<Seat>,
        }

        #[ringwork::entity("shows", version = $version)]
        impl Show {
            #[route]
            fn set_price(&mut self, cents: Cents) -> Cents {
                self.price = cents;
                cents
            }

            #[route]
            fn buy(&mut self, context: &mut Context, cents: u64) {
                context.run("buy", Self::later().purchase(cents));
            }

            #[workflow(version = $version)]
            async fn purchase(flow: &Flow<Self>, cents: u64) -> Result<(), Cancelled> {
                let quoted: Cents = flow.step("quote", async |_| Ok(cents as Cents)).await;
                flow.until("payment", DAY, |show| show.is_paid).await?;
                flow.call("charge", flow.own().charge(quoted.to_string())).await;
                Ok(())
            }

            #[route]
            fn pay(&mut self) {
                self.is_paid = true;
            }

            fn charge(&mut self, amount: String) {
                self.charged = Some(amount);
            }

            #[route]
            fn charged(&self) -> Option<String> {
                self.charged.clone()
            }

            #[route]
            fn print(&mut self, context: &mut Context, work: Work) {
                context.start(work.clone());
                context.run("print", Self::later().printing(work));
            }

            #[workflow]
            async fn printing(flow: &Flow<Self>, work: Work) {
                flow.step("print", async |_| work.run("step").await).await;
                flow.call("charge", flow.own().charge(work.name.clone())).await;
            }

            #[route]
            fn subscribe(&mut self, context: &mut Context, work: Work) {
                context.run("subscribe", Self::later().subscription(work.clone()));
                context.set_timer("print", DAY, Self::later().print(work));
            }

            #[workflow]
            async fn subscription(flow: &Flow<Self>, work: Work) -> Result<(), Cancelled> {
                flow.step(CHARGE_STEP, async |_| work.run("charge").await).await;
                flow.until("payment", DAY, |show| show.is_paid).await?;
                flow.call("print", flow.own().print(work)).await;
                Ok(())
            }

            #[route]
            fn patch(&mut self, patch: Patch) -> String {
                self.preview(patch)
            }

            #[route]
            fn preview(&self, patch: Patch) -> String {
                format!("{:?} {}", patch.note, patch.password)
            }

            #[route]
            fn visit(&mut self, context: &mut Context) {
                context.set_interval_at("tick", 0, Duration::from_millis(TICK_MS), Self::later().tick());
            }

            fn tick(&mut self, context: &mut Context) {
                self.ticks.push((context.now_ms(), context.missed_beats()));
            }

            #[route]
            fn ticks(&self) -> Vec<(u64, u64)> {
                self.ticks.clone()
            }

            #[route]
            fn decorate(&mut self, bytes: usize) {
                self.poster += &"*".repeat(bytes);
            }

            /// Each sale has its own number as its amount, in the unit of this version.
            #[route]
            fn sell(&mut self, count: u64) -> u64 {
                let first = self.sales.numbers().end;
                self.sales.extend((first..first + count).map(|number| number * UNIT));
                first + count
            }

            #[route]
            fn wrong_sales(&self, first: u64, count: u64) -> usize {
                self.sales.range(first..first + count).filter(|(number, amount)| *amount != number * UNIT).count()
            }

            #[route]
            fn invite(&mut self, name: String, guest: Guest) {
                self.queue.push(guest.seat);
                self.guests.insert(name, guest);
            }

            #[route]
            fn admit(&mut self) -> Option<Seat> {
                self.queue.pop_front()
            }

            $($more)*
        }

        /// Only the alias differs here: a version or a conversion would also rebuild the index.
        #[derive(Default, Serialize, Deserialize)]
        pub(crate) struct PricedSeat {
            price: Cents,
        }

        #[ringwork::entity("seats")]
        impl PricedSeat {
            #[route]
            fn set_price(&mut self, cents: Cents) {
                self.price = cents;
            }

            #[index]
            #[route]
            fn by_price(&self) -> Cents {
                self.price
            }
        }
    };
}

pub(crate) mod first {
    use super::*;

    type Cents = u64;
    const UNIT: u64 = 1;
    const CHARGE_STEP: &str = "charge";

    #[derive(Clone, Copy, Serialize, Deserialize)]
    enum Seat {
        Stalls,
        Balcony,
    }

    #[derive(Serialize, Deserialize)]
    struct Guest {
        seat: Seat,
        phone: String,
    }

    show!(1,);

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Till {
        pub(super) receipts: Log<u64>,
    }

    #[ringwork::entity("tills")]
    impl Till {
        #[route]
        fn ring(&mut self, count: u64) {
            self.receipts.extend(0..count);
        }
    }
}

pub(crate) mod second {
    use super::*;

    type Cents = i64;
    const UNIT: u64 = 1000;
    const CHARGE_STEP: &str = "charge card";

    #[derive(Clone, Copy, Serialize, Deserialize)]
    enum Seat {
        Stalls,
    }

    #[derive(Serialize, Deserialize)]
    struct Guest {
        seat: Seat,
    }

    show! {
        2,

        #[convert(from = 1, elements = sales)]
        fn to_millicents(cents: u64) -> u64 {
            cents * UNIT
        }

        /// Removes the first unreadable element of each collection, and replaces the second one.
        #[route]
        fn close_balcony(&mut self) {
            let names = Vec::from_iter(self.guests.keys().filter(|name| self.guests.try_get(name).is_err()));
            self.guests.discard(&names[0]);
            self.guests.set(names[1].clone(), Guest { seat: Seat::Stalls });

            assert!(self.queue.try_get(0).is_err());
            self.queue.discard_front();
            self.queue.set(1, Seat::Stalls);
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Till {
        receipts: Log<String>,
    }

    #[ringwork::entity("tills", version = 2)]
    impl Till {
        #[convert(from = 1)]
        fn from_numbers(old: first::Till) -> Self {
            Self { receipts: old.receipts.iter().map(|(_, number)| number.to_string()).collect() }
        }

        #[route]
        fn last(&self) -> Option<String> {
            self.receipts.iter().next_back().map(|(_, receipt)| receipt)
        }

        #[index]
        #[route]
        fn by_length(&self) -> usize {
            assert!(self.receipts.len() != 13, "unlucky");
            self.receipts.len()
        }
    }
}

pub(crate) fn add(modules: Modules, version: &str) -> Modules {
    let modules = modules.effect(async |work: Work, _| work.run("effect").await);
    match version {
        "first-tickets" => {
            modules.entity::<first::Show>().entity::<first::Till>().entity::<first::PricedSeat>()
        }
        _ => modules.entity::<second::Show>().entity::<second::Till>().entity::<second::PricedSeat>(),
    }
}
