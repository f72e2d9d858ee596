//! A shop with stock, a workflow for each order, and a live page.
//!
//! Run `dev`, send `{"count": 5}` to `POST /stock/tea/add`, and open the address of a node in a browser.
//! `GET /orders/open` lists the open orders, and `GET /orders/history?equal=ann` all orders of one user.

use ringwork::entities::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const ITEM_BYTES_MAX: usize = 100;
const DEFAULT_PAY_WITHIN_SECONDS: u64 = 15 * 60;
const CHARGE_ATTEMPTS: u32 = 4;

/// The section `[module.shop]` of the node's settings.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// The address of the service that charges, ships, invoices and refunds. Without one, all of that succeeds.
    partner_url: Option<String>,
    /// How long an unpaid order keeps its reservation.
    pay_within_seconds: Option<u64>,
}

impl Settings {
    fn pay_within(&self) -> Duration {
        Duration::from_secs(self.pay_within_seconds.unwrap_or(DEFAULT_PAY_WITHIN_SECONDS))
    }
}

/// The stock of one item. Its key is the item's name.
#[derive(Default, Serialize, Deserialize)]
struct Stock {
    /// The number of units that can still be ordered.
    free: u64,
    /// The number of units that each unfinished order holds.
    reserved: Map<String, u32>,
}

#[ringwork::entity("stock")]
impl Stock {
    /// Adds units to the stock.
    #[route]
    fn add(&mut self, count: u32) {
        self.free += u64::from(count);
    }

    /// Returns the number of units that can still be ordered.
    #[route(allow = visitors)]
    fn free(&self) -> u64 {
        self.free
    }

    /// Sets units aside for an order. It has no route, so only the program itself can call it.
    fn reserve(&mut self, order: String, count: u32) -> Result<(), String> {
        self.free = self.free.checked_sub(count.into()).ok_or("sold out")?;
        self.reserved.insert(order, count);
        Ok(())
    }

    /// Ends the reservation of an order. Units that were not sold are free again.
    fn settle(&mut self, order: String, is_sold: bool) {
        let count = self.reserved.remove(&order).unwrap_or(0);
        if !is_sold {
            self.add(count);
        }
    }
}

/// How far an order has come.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Stage {
    #[default]
    New,
    Placed,
    Reserved,
    Paying,
    // An earlier release stored this stage as "paid". The alias keeps those orders readable.
    #[serde(alias = "paid")]
    Shipped,
    SoldOut,
    Expired,
    Cancelled,
    Refunded,
}

/// One order. Its key is an id that the client chooses.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Order {
    user: String,
    item: String,
    placed_ms: u64,
    stage: Stage,
}

#[ringwork::entity("orders", history = 20)]
impl Order {
    /// Places the order, and starts the workflow that fulfils it.
    #[route(allow = visitors)]
    fn place(&mut self, context: &mut Context, user: String, item: String, count: u32) -> Result<(), String> {
        if self.stage != Stage::New {
            return Err("this order exists".to_owned());
        }
        if context.visitor().is_some_and(|visitor| visitor.id() != user) {
            return Err("order under your own name".to_owned());
        }
        if item.is_empty() || item.len() > ITEM_BYTES_MAX {
            return Err(format!("name an item with 1 to {ITEM_BYTES_MAX} bytes"));
        }

        self.user = user;
        self.item = item.clone();
        self.placed_ms = context.now_ms();
        self.stage = Stage::Placed;

        context.run("fulfil", Self::later().fulfil(item, count));
        Ok(())
    }

    /// Reserves the stock, waits for the checkout, and completes the order or releases the stock.
    ///
    /// Raise the version whenever the awaits change. During a rolling upgrade, it keeps nodes with the old code
    /// away from runs that the new code has continued.
    #[workflow(version = 2)]
    async fn fulfil(flow: &Flow<Self>, item: String, count: u32) {
        let order_id = flow.key().to_owned();

        let reserve = flow.at::<Stock>(&item).reserve(order_id.clone(), count);
        let reserved = flow.call("reserve", reserve).await;
        if reserved.is_err() {
            flow.call("refuse", flow.own().enter(Stage::SoldOut)).await;
            return;
        }
        flow.call("offer", flow.own().enter(Stage::Reserved)).await;

        let within = flow.shared::<Settings>().pay_within();
        let checkout = flow.until("checkout", within, |order| order.stage == Stage::Paying).await;
        let outcome = match checkout {
            Ok(true) => charge_and_ship(flow).await,
            Ok(false) => Stage::Expired,
            Err(_cancelled) => Stage::Cancelled,
        };
        flow.call("end", flow.own().enter(outcome)).await;

        let is_sold = outcome == Stage::Shipped;
        let settle = flow.at::<Stock>(&item).settle(order_id, is_sold);
        flow.call("settle", settle).await;
    }

    /// Records the progress of the workflow. A cancelled order stays cancelled.
    fn enter(&mut self, stage: Stage) {
        if self.stage != Stage::Cancelled {
            self.stage = stage;
        }
    }

    /// Checks out. The workflow waits for this stage, and then charges the customer.
    #[route(allow = is_customer)]
    fn pay(&mut self) -> Result<(), String> {
        if self.stage != Stage::Reserved {
            return Err("nothing is reserved for this order".to_owned());
        }

        self.stage = Stage::Paying;
        Ok(())
    }

    /// Cancels an open order. The workflow then releases its stock.
    #[route(allow = is_customer)]
    fn cancel(&mut self, context: &mut Context) -> Result<(), String> {
        if !self.is_open() {
            return Err("this order is not open".to_owned());
        }

        self.stage = Stage::Cancelled;
        context.cancel_run("fulfil");
        Ok(())
    }

    /// Returns the order. The page watches this method.
    #[route(allow = is_customer)]
    fn show(&self) -> Self {
        self.clone()
    }

    /// The index of all orders, by user and time.
    #[index]
    #[route]
    fn history(&self) -> (String, u64) {
        (self.user.clone(), self.placed_ms)
    }

    /// The index of the open orders, by user and time.
    #[index]
    #[route]
    fn open(&self) -> Option<(String, u64)> {
        if !self.is_open() {
            return None;
        }
        Some((self.user.clone(), self.placed_ms))
    }
}

impl Order {
    /// Whether the order still waits for its checkout.
    fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Placed | Stage::Reserved)
    }

    /// The guard that admits only the visitor who placed the order.
    fn is_customer(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| visitor.id() == self.user)
    }
}

/// The part of the workflow after the checkout. Returns the final stage of the order.
async fn charge_and_ship(flow: &Flow<Order>) -> Stage {
    let charge = flow.step("charge", async |id| ask(flow, "charge", id).await);
    let charged = charge.attempts(CHARGE_ATTEMPTS).await;
    if charged != Ok(true) {
        // A charge that got no answer may have been made all the same.
        refund(flow).await;
        return Stage::Refunded;
    }

    let is_shipped = flow.step("ship", async |id| ask(flow, "ship", id).await).await;
    if !is_shipped {
        refund(flow).await;
        return Stage::Refunded;
    }

    flow.step("invoice", async |id| ask(flow, "invoice", id).await).await;
    Stage::Shipped
}

/// The compensation for the step "charge". The partner finds the charge by the id of that step.
async fn refund(flow: &Flow<Order>) {
    let charge_id = flow.id_of("charge");
    flow.step("refund", async |_| ask(flow, "refund", charge_id).await).await;
}

/// Asks the partner to perform an action, and returns whether it agrees. After an `Err`, the step is retried.
///
/// `id` is the idempotency key: the partner performs an action once for each id. It must also refuse a charge
/// that arrives after its refund.
async fn ask(flow: &Flow<Order>, action: &str, id: CallId) -> Result<bool, String> {
    let settings = flow.shared::<Settings>();
    let Some(url) = &settings.partner_url else {
        return Ok(true);
    };

    let body = serde_json::json!({ "id": id, "order": flow.key() });
    let mut request = flow.shared::<HttpClient>().post(format!("{url}/{action}"));
    if let Some(parent) = traceparent() {
        request = request.insert_header(("traceparent", parent));
    }
    let response = request.send_json(&body).await.map_err(|error| error.to_string())?;

    match response.status().as_u16() {
        200 => Ok(true),
        // A refusal is final, except that a refund has to succeed in the end.
        409 if action != "refund" => Ok(false),
        status => Err(format!("the partner answers {status}")),
    }
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default()
        .entity::<Stock>()
        .entity::<Order>()
        .public_files("/", include_folder!("shop-page"))
        .public_files("/", &[("login.js", include_bytes!("rooms-page/login.js"))])
        .public_files("/", &[("page.css", include_bytes!("rooms-page/page.css"))])
        .shared_settings::<Settings>("shop")
        .shared(http_client);

    ringwork::program::run(modules)
}

#[cfg(test)]
#[path = "../tests/examples/shop_tests.rs"]
mod tests;
