//! A shop with stock, orders, a history for each user and a list of the open orders. `POST /stock/tea/add` with
//! `{"count": 5}`, `POST /orders/1/place` with `{"user": "ann", "item": "tea", "count": 2}`, `GET /orders/open`,
//! `GET /orders/history?equal=ann&reverse=true`.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

const PAY_WITHIN_MS: u64 = 15 * 60_000;

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    free: u64,
    /// By order.
    reserved: Map<String, u32>,
}

#[ringwork::entity("stock")]
impl Stock {
    #[route]
    fn add(&mut self, count: u32) {
        self.free += u64::from(count);
    }

    #[route]
    fn free(&self) -> u64 {
        self.free
    }

    fn reserve(&mut self, context: &mut Context, order: String, count: u32) {
        let left = self.free.checked_sub(count.into());
        context.send(Order::to(&order).reserved(left.is_some()));
        if let Some(left) = left {
            self.free = left;
            self.reserved.insert(order, count);
        }
    }

    /// Messages keep their order, so this cannot overtake `reserve`.
    fn settle(&mut self, order: String, is_sold: bool) {
        let count = self.reserved.remove(&order).unwrap_or(0);
        self.add(if is_sold { 0 } else { count });
    }
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    #[default]
    New,
    Placed,
    Reserved,
    SoldOut,
    Paid,
    Cancelled,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Order {
    user: String,
    item: String,
    placed_ms: u64,
    stage: Stage,
}

#[ringwork::entity("orders")]
impl Order {
    #[route]
    fn place(&mut self, context: &mut Context, user: String, item: String, count: u32) -> Result<(), String> {
        if self.stage != Stage::New {
            return Err("this order exists".to_owned());
        }
        (self.user, self.item, self.placed_ms) = (user, item, context.now_ms());

        context.send(Stock::to(&self.item).reserve(context.key().to_owned(), count));
        context.set_timer_at("expiry", self.placed_ms + PAY_WITHIN_MS, Self::later().cancel());
        self.enter(context, Stage::Placed);
        Ok(())
    }

    fn reserved(&mut self, context: &mut Context, is_in_stock: bool) {
        if self.stage == Stage::Placed {
            self.enter(context, if is_in_stock { Stage::Reserved } else { Stage::SoldOut });
        }
    }

    #[route]
    fn pay(&mut self, context: &mut Context) -> Result<(), String> {
        if self.stage != Stage::Reserved {
            return Err("nothing is reserved for this order".to_owned());
        }
        self.enter(context, Stage::Paid);
        Ok(())
    }

    #[route]
    fn cancel(&mut self, context: &mut Context) -> Result<(), String> {
        self.open().ok_or("this order is not open")?;
        self.enter(context, Stage::Cancelled);
        Ok(())
    }

    #[route]
    fn show(&self) -> Self {
        self.clone()
    }

    #[index]
    #[route]
    fn history(&self) -> (String, u64) {
        (self.user.clone(), self.placed_ms)
    }

    /// The open orders, by user and time.
    #[index]
    #[route]
    fn open(&self) -> Option<(String, u64)> {
        matches!(self.stage, Stage::Placed | Stage::Reserved).then(|| (self.user.clone(), self.placed_ms))
    }
}

impl Order {
    fn enter(&mut self, context: &mut Context, stage: Stage) {
        self.stage = stage;
        if self.open().is_none() {
            context.cancel_timer("expiry");
            context.send(Stock::to(&self.item).settle(context.key().to_owned(), stage == Stage::Paid));
        }
    }
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().entity::<Stock>().entity::<Order>())
}
