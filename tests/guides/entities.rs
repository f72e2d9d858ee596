//! The snippets of docs/entities.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: u64,
    #[serde(default)]
    is_frozen: bool,
}

#[ringwork::entity("accounts", events)]
impl Account {
    #[route]
    fn deposit(&mut self, context: &mut Context, cents: u64) -> Result<u64, String> {
        self.cents = self.cents.checked_add(cents).ok_or("too much money")?;
        context.publish(serde_json::json!({ "deposited": cents }));
        Ok(self.cents)
    }

    #[route]
    fn withdraw(&mut self, cents: u64) -> Result<u64, String> {
        if self.is_frozen {
            return Err("the account is frozen".to_owned());
        }

        self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
        Ok(self.cents)
    }

    #[route]
    fn balance(&self) -> u64 {
        self.cents
    }

    #[route]
    fn freeze(&mut self, context: &mut Context, seconds: u64) {
        self.is_frozen = true;
        context.set_timer("unfreeze", Duration::from_secs(seconds), Self::later().unfreeze());
    }

    fn unfreeze(&mut self) {
        self.is_frozen = false;
    }

    #[route]
    fn start_fees(&mut self, context: &mut Context) {
        let day = Duration::from_secs(24 * 60 * 60);
        context.set_interval_at("fee", 0, day, Self::later().charge_fee());
    }

    fn charge_fee(&mut self, context: &mut Context) {
        let days = 1 + context.missed_beats();
        let fee = days * context.shared::<Settings>().daily_fee_cents;
        self.cents = self.cents.saturating_sub(fee);
    }

    #[route]
    async fn is_richer_than(&self, context: &Context, other: String) -> Result<bool, String> {
        let their_cents = context.entities::<Account>().at(other).balance().await?;
        Ok(self.cents > their_cents)
    }
}

#[derive(Clone, Deserialize)]
struct Settings {
    #[serde(default)]
    daily_fee_cents: u64,
}

fn modules() -> Modules {
    Modules::default().entity::<Account>().shared_settings::<Settings>("accounts").shared(http_client)
}

async fn pay(accounts: Entities<Account>, user: web::Path<String>) -> Result<String, Problem> {
    match accounts.at(user.into_inner()).withdraw(500).await? {
        Ok(left) => Ok(format!("{left} cents are left")),
        Err(reason) => Ok(reason),
    }
}

fn add_routes(modules: Modules) -> Modules {
    modules.routes(|app| {
        app.route("/accounts/{user}/pay", web::post().to(pay));
    })
}

async fn deposit_once(accounts: Entities<Account>) -> Result<(), EntityError> {
    let reply = accounts.at("ann").deposit(500).once("invoice-17").await?;
    tracing::info!(?reply);
    Ok(())
}

async fn log_events(accounts: Entities<Account>) -> Result<(), EntityError> {
    let mut events = accounts.follow("ann", None).await?;

    loop {
        let event = events.next().await?;
        tracing::info!("event {}: {}", event.id, event.json);
    }
}
