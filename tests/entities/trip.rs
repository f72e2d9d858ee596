//! Workflows for the simulator, tests of processes and the benchmarks.

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
const FILLED_AT_A_TIME: usize = 1000;

/// What the outside world has seen of a step.
#[derive(Clone, Debug)]
#[allow(dead_code)] // only the simulator reads it
pub(crate) struct Attempt {
    pub(crate) token: u64,
    pub(crate) step: &'static str,
    pub(crate) id: CallId,
    pub(crate) cents: i64,
}

thread_local! {
    pub(crate) static ATTEMPTS: RefCell<Vec<Attempt>> = RefCell::default();
}

/// Each attempt has another result, and some fail.
async fn outside(token: u64, step: &'static str, id: CallId, cents: i64) -> Result<i64, String> {
    ATTEMPTS.with_borrow_mut(|all| all.push(Attempt { token, step, id, cents }));
    let number = ATTEMPTS.with_borrow(Vec::len) as i64;
    tokio::time::sleep(SECOND / 2).await;
    if number % 13 == 0 { Err("unlucky".to_owned()) } else { Ok(number) }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Trip {
    /// The token of a run, and cents.
    bookings: Log<(u64, i64)>,
    approved: BTreeSet<u64>,
}

#[ringwork::entity("trips")]
impl Trip {
    #[route]
    fn start(&mut self, context: &mut Context, token: u64, hotel: String) {
        context.run(&token.to_string(), Self::later().travel(token, hotel));
    }

    #[route]
    fn start_later(&mut self, context: &mut Context) {
        context.set_timer("start", 5 * SECOND, Self::later().start_faulty("r".into(), "fail".into()));
    }

    /// Moves a random price from the hotel to this key, or back if it is cancelled.
    #[workflow]
    async fn travel(flow: &Flow<Self>, token: u64, hotel: String) {
        let cents = flow.step("quote", async |id| outside(token, "quote", id, 0).await).await;
        let pay = flow.step("pay", async |id| outside(token, "pay", id, cents).await);
        flow.both(pay, flow.call("book", flow.at::<Self>(&hotel).book(token, -cents))).await;
        let _ = flow.sleep("rest", SECOND).await;

        let waited = flow.until("approval", DAY, |trip| trip.approved.contains(&token)).await;
        flow.step("fax", async |id| outside(token, "fax", id, cents).await).await;
        let receiver = if waited.is_ok() { flow.own() } else { flow.at::<Self>(&hotel) };
        flow.call("end", receiver.book(token, cents)).await;
    }

    fn book(&mut self, token: u64, cents: i64) {
        self.bookings.push((token, cents));
    }

    #[route]
    fn approve(&mut self, token: u64) {
        self.approved.insert(token);
    }

    fn cancel(&mut self, context: &mut Context, token: u64) {
        context.cancel_run(&token.to_string());
    }

    async fn close(&mut self, context: &mut Context) {
        tokio::time::sleep(SECOND).await;
        context.delete();
    }

    #[route]
    fn bookings(&self) -> Vec<(u64, i64)> {
        self.bookings.iter().map(|(_, booking)| booking).collect()
    }

    #[route]
    fn start_faulty(&mut self, context: &mut Context, name: String, fault: String) {
        context.run(&name, Self::later().faulty(fault));
    }

    #[workflow]
    async fn faulty(flow: &Flow<Self>, fault: String) {
        if fault != "only hang" {
            flow.call("first", flow.own().book(1, 0)).await;
        }
        if fault == "late" {
            let is_approved = flow.until("approval", 60 * SECOND, |trip| !trip.approved.is_empty()).await;
            return flow.call("second", flow.own().book(2, (is_approved == Ok(true)).into())).await;
        }

        let work = async |id| match &*fault {
            "fail" => outside(0, "work", id, 0).await.and(Err(format!("<b>no</b> for {id}"))),
            "hang" | "only hang" => std::future::pending().await,
            "abort" => {
                tokio::time::sleep(SECOND).await;
                std::process::abort()
            }
            _ => panic!("as asked"),
        };
        flow.step::<()>("work", work).within(600 * SECOND).await;
    }

    #[route]
    fn start_steps(&mut self, context: &mut Context, steps: u64) {
        context.run("steps", Self::later().steps(steps, false));
    }

    #[route]
    fn start_pausing(&mut self, context: &mut Context, steps: u64) {
        context.run("pausing", Self::later().steps(steps, true));
    }

    /// In a pause, the run leaves memory.
    #[workflow]
    async fn steps(flow: &Flow<Self>, steps: u64, pauses: bool) -> Result<(), Cancelled> {
        for number in 1..=steps {
            flow.step(("step", number), async |_| Ok(number)).await;
            if pauses && number % 100 == 0 {
                flow.sleep(("pause", number), Duration::from_millis(2)).await?;
            }
        }
        Ok(())
    }

    fn create(&mut self, context: &mut Context, sleeps: bool) {
        self.approved.insert(0);
        if sleeps {
            context.run("sleep", Self::later().sleep());
        }
    }

    #[workflow]
    async fn sleep(flow: &Flow<Self>) -> Result<(), Cancelled> {
        flow.sleep("day", DAY).await
    }
}

/// The next release. `travel` has lost two awaits and gained one, and `faulty` works.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Corrected {
    bookings: Log<(u64, i64)>,
    approved: BTreeSet<u64>,
}

#[ringwork::entity("trips")]
impl Corrected {
    fn start(&mut self, context: &mut Context, token: u64, hotel: String) {
        context.run(&token.to_string(), Self::later().journey(token, hotel));
    }

    #[workflow(version = 2)]
    #[formerly("travel")]
    async fn journey(flow: &Flow<Self>, token: u64, hotel: String) {
        let cents = flow.step("quote", async |id| outside(token, "quote", id, 0).await).await;
        flow.step("mail", async |id| outside(token, "mail", id, cents).await).await;
        flow.call("book", flow.at::<Self>(&hotel).book(token, -cents)).await;
        flow.step("pay", async |id| outside(token, "pay", id, cents).await).await;

        let waited = flow.until("approval", DAY, |trip| trip.approved.contains(&token)).await;
        let receiver = if waited.is_ok() { flow.own() } else { flow.at::<Self>(&hotel) };
        flow.call("end", receiver.book(token, cents)).await;
    }

    #[workflow(version = 2)]
    async fn faulty(flow: &Flow<Self>) {
        flow.call("first", flow.own().book(1, 0)).await;
        flow.call("second", flow.own().book(2, flow.version().into())).await;
    }

    fn book(&mut self, token: u64, cents: i64) {
        self.bookings.push((token, cents));
    }

    fn approve(&mut self, token: u64) {
        self.approved.insert(token);
    }

    fn cancel(&mut self, context: &mut Context, token: u64) {
        context.cancel_run(&token.to_string());
    }

    #[route]
    fn bookings(&self) -> Vec<(u64, i64)> {
        self.bookings.iter().map(|(_, booking)| booking).collect()
    }
}

async fn fill(trips: Entities<Trip>, path: web::Path<(u64, u64, bool)>) -> Result<String, Problem> {
    let (first, end, sleeps) = *path;
    let created =
        stream::iter(first..end).map(|number| trips.at(number.to_string()).create(sleeps).into_future());
    created.buffer_unordered(FILLED_AT_A_TIME).try_collect::<()>().await?;
    Ok(String::new())
}

#[cfg_attr(test, allow(dead_code))]
pub(crate) fn add(modules: Modules) -> Modules {
    modules
        .entity::<Trip>()
        .routes(|app| _ = app.route("/trips/{first}/fill/{end}/{sleeps}", web::post().to(fill)))
}
