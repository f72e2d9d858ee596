//! A show sells each of its seats once. An order holds the seat, charges the customer, and records the sale in SQL.

use chrono::{DateTime, Utc};
use reqwest::StatusCode;
use reqwest::header::RETRY_AFTER;
use ringwork::entities::*;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use std::time::Duration;
use uuid::Uuid;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, Ordered)]
pub enum Section {
    Stalls,
    Balcony,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, Ordered)]
pub struct Seat {
    pub section: Section,
    pub number: u32,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Show {
    holders: Map<Seat, Uuid>,
    /// How many seats were sold at each price.
    sales: Map<Decimal, u32>,
}

#[ringwork::entity("shows")]
impl Show {
    #[route]
    fn open(&mut self, context: &mut Context) {
        context.set_cron("report", "0 6 * * *", "Europe/Berlin", Self::later().report());
    }

    fn hold(&mut self, seat: Seat, order: Uuid) -> bool {
        *self.holders.entry(seat).or_insert(order) == order
    }

    fn release(&mut self, seat: Seat) {
        self.holders.remove(&seat);
    }

    fn sell(&mut self, price: Decimal) {
        *self.sales.entry(price).or_default() += 1;
    }

    #[route]
    fn report(&mut self, context: &mut Context) {
        let takings = self.sales.iter().map(|(price, count)| price * Decimal::from(count)).sum();
        context.start(Report { show: context.key().to_owned(), takings });
    }

    #[route]
    fn holders(&self) -> Vec<(Seat, Uuid)> {
        self.holders.iter().collect()
    }
}

#[derive(Serialize, Deserialize)]
pub struct Report {
    show: String,
    takings: Decimal,
}

impl Effect for Report {
    const NAME: &str = "report";
}

impl Report {
    pub async fn store(self, id: CallId, pool: &PgPool) -> Result<(), String> {
        let insert = sqlx::query("insert into reports values ($1, $2, $3) on conflict do nothing");
        let insert = insert.bind(id.to_string()).bind(self.show).bind(self.takings);
        insert.execute(pool).await.map(drop).map_err(|error| error.to_string())
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, Ordered)]
pub enum Stage {
    #[default]
    Placed,
    Sold,
    Refused,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Wish {
    pub show: String,
    pub seat: Seat,
    pub price: Decimal,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Order {
    stage: Stage,
    placed_at: DateTime<Utc>,
}

#[ringwork::entity("orders")]
impl Order {
    fn place(&mut self, context: &mut Context, id: Uuid, wish: Wish) -> Stage {
        if !context.exists() {
            self.placed_at = DateTime::UNIX_EPOCH + Duration::from_millis(context.now_ms());
            context.run("buy", Self::later().buy(id, wish));
        }
        self.stage
    }

    #[workflow]
    async fn buy(flow: &Flow<Self>, id: Uuid, wish: Wish) {
        let is_held = flow.call("hold", flow.existing::<Show>(&wish.show).hold(wish.seat, id)).await;
        if is_held != Some(true) {
            return flow.call("refuse", flow.own().enter(Stage::Refused)).await;
        }

        let is_paid = flow.try_step("charge", async |step| charge(flow, step, &wish).await).await;
        if !is_paid {
            flow.call("release", flow.at::<Show>(&wish.show).release(wish.seat)).await;
            return flow.call("decline", flow.own().enter(Stage::Refused)).await;
        }

        let record = flow.try_step("record", async |_| {
            let insert = sqlx::query("insert into sales values ($1, $2) on conflict do nothing");
            insert.bind(id).bind(wish.price).execute(&*flow.shared::<PgPool>()).await?;
            Ok(())
        });
        record.await;
        flow.call("sell", flow.at::<Show>(&wish.show).sell(wish.price)).await;
        flow.call("confirm", flow.own().enter(Stage::Sold)).await;
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
    }

    fn stage(&self) -> Stage {
        self.stage
    }

    #[index]
    #[route]
    fn by_stage(&self) -> (Stage, DateTime<Utc>) {
        (self.stage, self.placed_at)
    }
}

/// Returns whether the payment service has accepted the card.
async fn charge(flow: &Flow<Order>, step: CallId, wish: &Wish) -> Result<bool, StepError> {
    let request = flow.shared::<reqwest::Client>().post(std::env::var("PAYMENTS_URL")?);
    let body = serde_json::json!({ "order": flow.key(), "price": wish.price });
    let response = request.header("idempotency-key", step.to_string()).json(&body).send().await?;

    if let Some(seconds) = response.headers().get(RETRY_AFTER) {
        let delay = Duration::from_secs(seconds.to_str()?.parse()?);
        return Err(StepError::new("the payment service is busy").retry_after(delay));
    }
    if response.status() == StatusCode::PAYMENT_REQUIRED {
        return Ok(false);
    }

    response.error_for_status()?;
    Ok(true)
}
