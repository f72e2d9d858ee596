//! A rate limiter that all nodes share: `POST /limit/ann?per_minute=5` is answered 204 while ann may go on, else 429.

use ringwork::prelude::*;
use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;

/// What a client has used of one minute.
#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Used {
    #[item(key)]
    pub(crate) client: String,
    #[item(id)]
    pub(crate) minute: u64,
    pub(crate) requests: Counter,
    #[item(expires)]
    pub(crate) until_ms: Max<u64>,
}

/// May this client have one more of so many in a minute?
#[derive(Serialize, Deserialize)]
pub(crate) struct Take {
    pub(crate) per_minute: u64,
}

pub(crate) struct RateLimiter;

impl ItemModule for RateLimiter {
    const SERVICE: &'static str = "limit";
    type Item = Used;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Take>()];
}

impl Command<RateLimiter> for Take {
    const NAME: &'static str = "take";
    type Reply = bool;

    fn run(self, items: &mut SavedItems<RateLimiter>) -> Result<bool, ItemsError> {
        let minute = items.now_ms() / MINUTE_MS;
        let mut used = items.load(minute)?;
        if used.requests.total() >= self.per_minute {
            return Ok(false);
        }
        used.requests.add(items.replica_id(), 1);
        used.until_ms.raise((minute + 1) * MINUTE_MS);
        items.save(used)?;
        Ok(true)
    }
}

async fn take(
    calls: Calls<RateLimiter>,
    client: web::Path<String>,
    take: web::Query<Take>,
) -> Result<HttpResponse, Problem> {
    let allowed = calls.at(client.into_inner()).run(take.into_inner()).await?;
    Ok(if allowed { HttpResponse::NoContent() } else { HttpResponse::TooManyRequests() }.finish())
}

fn main() -> std::process::ExitCode {
    let routes = |app: &mut web::ServiceConfig| _ = app.route("/limit/{client}", web::post().to(take));
    ringwork::program::run(Modules::default().items::<RateLimiter>(routes))
}

#[test]
fn the_limiter_is_lawful() {
    use ringwork::testing::{call, check_module};
    check_module::<RateLimiter>(|draw| {
        call::<RateLimiter, _>(draw.below(3).to_string(), Take { per_minute: draw.below(50) })
    });
}
