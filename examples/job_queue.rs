//! A job queue that any node serves. A job goes to one worker alone, for a time; a worker that dies loses it to another
//! one.
//!
//! - `PUT /jobs/mail/17` with a text adds job 17 to the queue `mail`.
//! - `POST /jobs/mail/next?seconds=60` gives a worker a job for so long, or 204 if there is none.
//! - `DELETE /jobs/mail/17` says that it is done.

use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// So long a job that is done is still known: adding it again does nothing.
const DONE_KEPT_MS: u64 = 10 * 60_000;

#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Job {
    #[item(key)]
    pub(crate) queue: String,
    #[item(id)]
    pub(crate) name: String,
    pub(crate) text: Once<String>,
    pub(crate) worker: Lease,
    #[item(expires)]
    pub(crate) until_ms: Max<u64>,
}

/// The job with this name is done.
#[derive(Serialize, Deserialize)]
pub(crate) struct Done(pub(crate) String);

pub(crate) struct Jobs;

impl ItemModule for Jobs {
    const SERVICE: &'static str = "jobs";
    type Item = Job;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Done>()];
}

impl Command<Jobs> for Done {
    const NAME: &'static str = "done";
    type Reply = ();
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<Jobs>) -> Result<(), ItemsError> {
        // This replica may not have the job yet. What is saved is joined with what the others have.
        let mut job = items.load(self.0)?;
        job.worker.close();
        job.until_ms.raise(items.now_ms() + DONE_KEPT_MS);
        items.save(job).map(drop)
    }
}

/// So long a worker has a job for itself.
#[derive(Deserialize)]
struct Lasting {
    seconds: u64,
}

type Answer = Result<HttpResponse, Problem>;

async fn add(calls: Calls<Jobs>, path: web::Path<(String, String)>, text: String) -> Answer {
    let (queue, name) = path.into_inner();
    let job = Job { text: Once(text), ..Job::with_key(queue.clone(), name) };
    calls.at(queue).by_majority().save(job).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn next(calls: Calls<Jobs>, queue: web::Path<String>, lasting: web::Query<Lasting>) -> Answer {
    let time = Duration::from_secs(lasting.seconds);
    let claimed = calls.at(queue.into_inner()).claim_next(|job| &mut job.worker, time).await?;
    Ok(match claimed {
        Some(job) => HttpResponse::Ok().json(json!({ "name": job.item.name, "text": job.item.text.0 })),
        None => HttpResponse::NoContent().finish(),
    })
}

async fn done(calls: Calls<Jobs>, path: web::Path<(String, String)>) -> Answer {
    let (queue, name) = path.into_inner();
    calls.at(queue).by_majority().run(Done(name)).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn routes(app: &mut web::ServiceConfig) {
    app.route("/jobs/{queue}/next", web::post().to(next));
    app.route("/jobs/{queue}/{name}", web::put().to(add));
    app.route("/jobs/{queue}/{name}", web::delete().to(done));
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().items::<Jobs>(routes))
}

#[test]
fn the_queue_is_lawful() {
    use ringwork::testing::{call, check_module, save};
    check_module::<Jobs>(|draw| {
        let name = draw.below(3).to_string();
        match draw.below(2) {
            0 => call::<Jobs, _>("mail", Done(name)),
            _ => save(Job { text: Once("hello".into()), ..Job::with_key("mail".into(), name) }),
        }
    });
}
