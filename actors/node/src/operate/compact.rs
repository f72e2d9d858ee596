//! `ringwork compact` and its routes: a node frees the space of deleted data now.

use crate::command::client::{CliError, NodeArguments, json_line, write_line};
use crate::command::progress::Progress;
use crate::command::table::bytes;
use crate::front::changes::{answer, nothing};
use crate::front::input::Query;
use crate::front::{AppState, Problem};
use crate::operate::cluster::understood;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::time::Duration;

const PATH: &str = "/admin/compact";
const ASKED_EVERY: Duration = Duration::from_millis(200);
const HELP: &str = "\
A node does this by itself soon after much was deleted. The command does it now, for one node, and
waits for the store; modules' own files follow in the background. A deletion keeps a small record until
it expires, after ten days by default. Ctrl-C ends only the waiting.";

/// The state of the compactions that were asked for.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Compaction {
    /// Whether one runs or waits.
    running: bool,
    /// The parts of the store that it has yet to rewrite.
    keyspaces_left: u64,
    /// The size of the store. It changes when the compaction ends.
    store_bytes: u64,
    /// The free space that the last one would have needed to rewrite all parts; 0 if it had enough.
    #[serde(default)]
    needed_bytes: u64,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let others =
        async |request: HttpRequest| Problem::method(request.method().as_str(), "GET, HEAD, POST").response();
    config.service(web::resource(PATH).get(show).post(begin).default_service(web::to(others)));
}

fn compaction(state: &AppState) -> Compaction {
    let usage = state.core.store.space().map(|space| space.usage()).unwrap_or_default();
    let (asked, done) = usage.compactions;
    Compaction {
        running: asked > done,
        keyspaces_left: usage.keyspaces_left,
        store_bytes: usage.used_bytes,
        needed_bytes: usage.needed_bytes,
    }
}

async fn show(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(Query::parse_only(&request, &[]).map(|_| compaction(&state)))
}

async fn begin(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(nothing(&state, &request, payload).await.map(|()| {
        state.core.store.space().inspect(|space| space.compact());
        compaction(&state)
    }))
}

/// Arguments of `ringwork compact`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct CompactArguments {
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs `ringwork compact`.
pub(crate) async fn run(arguments: CompactArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let (client, mut progress) = (arguments.node.client()?, Progress::new());
    let mut now: Compaction = understood(&client.post(PATH, None).await?, client.url())?;
    let before = now.store_bytes;
    while now.running {
        progress.show(|| format!("compacting: {} keyspaces left", now.keyspaces_left));
        tokio::time::sleep(ASKED_EVERY).await;
        now = understood(&client.get(PATH).await?, client.url())?;
    }
    drop(progress);

    if now.needed_bytes > 0 {
        return Err(CliError::Failed(format!(
            "the disk has too little room to compact all of the store, which still has {}. Remove other files or \
             enlarge the disk until {} are free, and run this again",
            bytes(now.store_bytes),
            bytes(now.needed_bytes)
        )));
    }
    if arguments.node.json {
        let sizes = serde_json::json!({ "store_bytes_before": before, "store_bytes": now.store_bytes });
        return write_line(output, &json_line(&sizes));
    }
    write_line(output, &format!("the store had {}, and has {} now", bytes(before), bytes(now.store_bytes)))
}
