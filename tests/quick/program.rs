//! A node with chat, kv and search, an actor module, and an entity with a workflow; and clusters of it.

#[allow(dead_code)] // its `main`
#[path = "../../examples/memory_chat.rs"]
mod memory_chat;

use memory_chat::{Append, Chat, Show};
use ringwork::prelude::Actors;
use ringwork_entity::entities::*;
use ringwork_test_support::client::Answer;
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::Launch;
use ringwork_test_support::wait::{wait_until, waited_for};
use serde::{Deserialize, Serialize};
use std::process::{Command, ExitCode};
use std::time::Duration;

/// With this variable in its environment, the test executable runs [`main`].
pub(crate) const RUN_AS_NODE: &str = "QUICK_TESTS_RUN_AS_NODE";

/// The timeout is long, because a build may run beside the tests.
pub(crate) const SETTINGS: [&str; 2] = ["cluster.ring_size=12", "http.request_timeout=40s"];

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: i64,
    is_approved: bool,
}

#[ringwork_entity::entity("accounts")]
impl Account {
    #[route]
    fn add(&mut self, cents: i64) -> i64 {
        self.cents += cents;
        self.cents
    }

    #[route]
    fn balance(&self) -> i64 {
        self.cents
    }

    #[route]
    fn pay(&mut self, context: &mut Context, to: String, cents: i64) {
        context.run("payment", Self::later().payment(to, cents));
    }

    #[route]
    fn approve(&mut self) {
        self.is_approved = true;
    }

    /// Debits at once, and credits after the approval. In between, only the run knows of the money.
    #[workflow]
    async fn payment(flow: &Flow<Self>, to: String, cents: i64) {
        flow.call("debit", flow.own().add(-cents)).await;

        let approval = flow.until("approval", Duration::from_secs(3600), |account| account.is_approved).await;
        if matches!(approval, Ok(true)) {
            flow.call("credit", flow.at::<Self>(&to).add(cents)).await;
        }
    }
}

async fn append(log: Actors<Chat>, key: web::Path<String>, text: String) -> Result<web::Json<()>, Problem> {
    Ok(web::Json(log.at(&*key).send(Append(text)).await?))
}

async fn show(log: Actors<Chat>, key: web::Path<String>) -> Result<web::Json<Vec<String>>, Problem> {
    Ok(web::Json(log.at(&*key).send(Show).await?))
}

fn log_routes(app: &mut web::ServiceConfig) {
    app.service(web::resource("/log/{key}").post(append).get(show));
}

pub(crate) fn main() -> ExitCode {
    let modules = Modules::default().entity::<Account>();
    ringwork::program::run(modules.actor(|_| Chat::default(), log_routes))
}

/// Makes a launch run this program.
pub(crate) fn with_all_modules(launch: Launch) -> Launch {
    launch.by(&std::env::current_exe().unwrap()).variable(RUN_AS_NODE, "1").set(&SETTINGS)
}

/// Three nodes of this program, each with its share of all data.
pub(crate) fn start_cluster() -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let launches = launches(directory.path(), 3, &[]).into_iter().map(with_all_modules).collect();

    let cluster = Cluster::of(launches, directory);
    cluster.form();
    wait_safe(&cluster);
    cluster
}

/// Waits until any one node may fail.
pub(crate) fn wait_safe(cluster: &Cluster) {
    let is_safe = |node: usize| cluster.ask(node, "GET", "/health/safe", "").status == 200;
    wait_until("all data has its copies", || cluster.running().into_iter().all(is_safe));
}

/// Runs a command of this program, which must succeed, and returns its output.
pub(crate) fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    let url = cluster.node(cluster.running()[0]).url();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.env_clear().env(RUN_AS_NODE, "1").args(arguments).args(["--node", &url]);

    let output = command.output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Sends a request that must succeed. Like any client, it retries a refusal, which has had no effect.
#[track_caller]
pub(crate) fn request(cluster: &Cluster, node: usize, method: &str, path: &str, body: &str) -> Answer {
    let mut answer = Answer::default();
    let _ = waited_for(|| {
        answer = cluster.ask(node, method, path, body);
        answer.status != 503 || answer.header("x-ringwork-outcome") == "unknown"
    });

    assert!((200..300).contains(&answer.status), "{method} {path} at n{}: {answer:?}", node + 1);
    answer
}
