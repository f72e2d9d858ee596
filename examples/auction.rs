//! Auctions that close by a timer, charge the winner's wallet and post the result to `AUCTION_WEBHOOK`.
//! `POST /auctions/vase` takes a `Step` as JSON, `GET /auctions/vase` follows it, `GET /wallets/ann` lists charges.

use actix_web::web::{Json, Path};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Auction {
    #[item(key)]
    name: String,
    ends_ms: Max<u64>,
    pub(crate) best: Max<(u64, String)>,
    pub(crate) is_closed: Max<bool>,
}

#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Wallet {
    #[item(key)]
    user: String,
    /// By the id of the message, so that a repeat adds nothing.
    pub(crate) charges: BTreeMap<CallId, Max<(String, u64)>>,
}

pub(crate) struct Auctions;

pub(crate) struct Wallets;

impl ItemModule for Auctions {
    const SERVICE: &str = "auctions";
    type Item = Auction;
    const COMMANDS: &[Runs<Self>] = &[Runs::command::<Step>()];
}

impl ItemModule for Wallets {
    const SERVICE: &str = "wallets";
    type Item = Wallet;
    const COMMANDS: &[Runs<Self>] = &[Runs::command::<Sale>()];
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    Open { seconds: u32 },
    Bid { price: u64, user: String },
    Close,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Sale {
    pub(crate) auction: String,
    price: u64,
}

impl Effect for Sale {
    const NAME: &str = "webhook";
}

impl Command<Auctions> for Step {
    const NAME: &str = "step";
    type Reply = bool; // whether the auction has changed

    fn run(self, items: &mut SavedItems<Auctions>) -> Result<bool, ItemsError> {
        let mut auction = items.load(())?;
        let ((price, winner), is_over) = (auction.best.0.clone(), items.now_ms() >= auction.ends_ms.0);
        match self {
            _ if auction.is_closed.0 => return Ok(false),
            Step::Open { seconds } if auction.ends_ms.0 == 0 => {
                auction.ends_ms.raise(items.now_ms() + u64::from(seconds) * 1000);
                items.set_timer("close", Duration::from_secs(seconds.into()), Step::Close)?;
            }
            Step::Bid { price: bid, user } if bid > price && !is_over => auction.best.raise((bid, user)),
            Step::Close if is_over && auction.ends_ms.0 > 0 => {
                auction.is_closed.raise(true);
                let sale = Sale { auction: auction.name.clone(), price };
                items.start(sale.clone())?;
                if price > 0 {
                    items.send(Wallets::to(winner, sale))?;
                }
            }
            _ => return Ok(false),
        }
        items.save(auction).map(|_| true)
    }
}

impl Command<Wallets> for Sale {
    const NAME: &str = "charge";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Wallets>) -> Result<(), ItemsError> {
        let mut wallet = items.load(())?;
        wallet.charges.insert(items.call_id(), Max((self.auction, self.price)));
        items.save(wallet).map(drop)
    }
}

async fn post(sale: Sale, id: CallId) -> Result<(), String> {
    let url = std::env::var("AUCTION_WEBHOOK").map_err(|error| format!("AUCTION_WEBHOOK: {error}"))?;
    let request = http_client().post(url).insert_header(("idempotency-key", id.to_string()));
    let status = request.send_json(&sale).await.map_err(|error| error.to_string())?.status();
    if status.is_success() { Ok(()) } else { Err(format!("the webhook answers {status}")) }
}

async fn step(calls: Calls<Auctions>, name: Path<String>, step: Json<Step>) -> Result<Json<bool>, Problem> {
    Ok(Json(calls.at(&*name).by_majority().run(step.0).await?))
}

async fn stream(calls: Calls<Auctions>, name: Path<String>, request: HttpRequest) -> HttpResponse {
    events(&request, calls.at(&*name).follow_all(), |(), item| item.map(|it| (it.best.0, it.is_closed.0)))
}

async fn charges(calls: Calls<Wallets>, user: Path<String>) -> Result<Json<Vec<(String, u64)>>, Problem> {
    let wallet = calls.at(&*user).get(()).await?;
    Ok(Json(wallet.into_iter().flat_map(|wallet| wallet.charges.into_values()).map(|it| it.0).collect()))
}

fn main() -> std::process::ExitCode {
    let wallets = |app: &mut web::ServiceConfig| _ = app.route("/wallets/{user}", web::get().to(charges));
    ringwork::program::run(Modules::default().items::<Wallets>(wallets).effect(post).items::<Auctions>(
        |app| {
            app.service(web::resource("/auctions/{name}").post(step).get(stream));
        },
    ))
}
