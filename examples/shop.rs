//! A shop with stock, a workflow for each order, and a live page. Run `dev`, send `{"count": 5}` to
//! `POST /stock/tea/add`, and open the address of a node. `GET /orders/open` and `GET /orders/history?equal=ann` list.

use ringwork::entities::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::{Duration, UNIX_EPOCH};

/// The section `[module.shop]`.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// Of the service that charges, ships and refunds. Without it, all of that succeeds.
    partner_url: Option<String>,
    pay_within_seconds: Option<u64>,
}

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

    #[route(allow = visitors)]
    fn free(&self) -> u64 {
        self.free
    }

    fn reserve(&mut self, order: String, count: u32) -> Result<(), String> {
        self.free = self.free.checked_sub(count.into()).ok_or("sold out")?;
        self.reserved.insert(order, count);
        Ok(())
    }

    fn settle(&mut self, order: String, is_sold: bool) {
        let count = self.reserved.remove(&order).unwrap_or(0);
        self.add(if is_sold { 0 } else { count });
    }
}

#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Stage {
    #[default]
    New,
    Placed,
    Reserved,
    Paying,
    #[serde(alias = "paid")]
    Shipped,
    SoldOut,
    Expired,
    Cancelled,
    Refunded,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Order {
    user: String,
    item: String,
    placed_ms: u64,
    stage: Stage,
}

#[ringwork::entity("orders")]
impl Order {
    #[route(allow = visitors)]
    fn place(&mut self, context: &mut Context, user: String, item: String, count: u32) -> Result<(), String> {
        if self.stage != Stage::New {
            return Err("this order exists".to_owned());
        }
        if context.visitor().is_some_and(|visitor| visitor.id() != user) || !(1..=100).contains(&item.len()) {
            return Err("order under your own name, and name an item with 1 to 100 bytes".to_owned());
        }

        *self = Self { user, item: item.clone(), placed_ms: context.now_ms(), stage: Stage::Placed };
        context.run("fulfil", Self::later().fulfil(item, count));
        Ok(())
    }

    #[workflow(version = 2)]
    async fn fulfil(flow: &Flow<Self>, item: String, count: u32) {
        let (stock, order) = (|| flow.at::<Stock>(&item), flow.key());
        if flow.call("reserve", stock().reserve(order.into(), count)).await.is_err() {
            return flow.call("refuse", flow.own().enter(Stage::SoldOut)).await;
        }
        flow.call("offer", flow.own().enter(Stage::Reserved)).await;

        let within = Duration::from_secs(flow.shared::<Settings>().pay_within_seconds.unwrap_or(900));
        let end = match flow.until("checkout", within, |order| order.stage == Stage::Paying).await {
            Ok(true) => {
                let charged = flow.step("charge", async |id| ask(flow, "charge", id).await).attempts(4).await;
                if charged == Ok(true) && flow.step("ship", async |id| ask(flow, "ship", id).await).await {
                    flow.step("invoice", async |id| ask(flow, "invoice", id).await).await;
                    Stage::Shipped
                } else {
                    // A charge without an answer may have been made, too.
                    flow.step("refund", async |_| ask(flow, "refund", flow.id_of("charge")).await).await;
                    Stage::Refunded
                }
            }
            Ok(false) => Stage::Expired,
            Err(_) => Stage::Cancelled,
        };

        flow.call("end", flow.own().enter(end)).await;
        flow.call("settle", stock().settle(order.into(), end == Stage::Shipped)).await;
    }

    fn enter(&mut self, stage: Stage) {
        if self.stage != Stage::Cancelled {
            self.stage = stage;
        }
    }

    #[route(allow = is_customer)]
    fn pay(&mut self) -> Result<(), String> {
        if self.stage != Stage::Reserved {
            return Err("nothing is reserved for this order".to_owned());
        }
        self.stage = Stage::Paying;
        Ok(())
    }

    #[route(allow = is_customer)]
    fn cancel(&mut self, context: &mut Context) -> Result<(), String> {
        self.open().ok_or("this order is not open")?;
        self.stage = Stage::Cancelled;
        context.cancel_run("fulfil");
        Ok(())
    }

    #[route(allow = is_customer)]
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
    fn is_customer(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| visitor.id() == self.user)
    }
}

/// Returns whether the partner agrees. It acts once for each id, and refuses a charge that comes after its refund.
async fn ask(flow: &Flow<Order>, action: &str, id: CallId) -> Result<bool, String> {
    let Some(url) = flow.shared::<Settings>().partner_url.clone() else { return Ok(true) };
    let sent_at = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let body = serde_json::json!({ "id": id, "order": flow.key(), "sent_at": sent_at });

    let answer = flow.shared::<HttpClient>().post(format!("{url}/{action}")).send_json(&body).await;
    match answer.map_err(|error| error.to_string())?.status().as_u16() {
        200 => Ok(true),
        409 if action != "refund" => Ok(false),
        status => Err(format!("the partner answers {status}")),
    }
}

pub(crate) fn main() -> std::process::ExitCode {
    let modules = Modules::default().entity::<Stock>().entity::<Order>().shared_settings::<Settings>("shop");
    let modules = modules.shared(http_client);
    let modules = modules.public_files("/", include_folder!("shop-page"));
    let modules = modules.public_files("/", &[("login.js", include_bytes!("rooms-page/login.js"))]);
    let modules = modules.public_files("/", &[("page.css", include_bytes!("rooms-page/page.css"))]);
    ringwork::program::run(modules)
}

#[cfg(test)]
#[path = "../tests/examples/shop_tests.rs"]
mod tests;
