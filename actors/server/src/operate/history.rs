//! `GET /admin/history`: the load of a member in the last hour. Each node keeps its own samples, in memory.

use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_core::wire::codec;
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem, changes};
use ringwork_platform::locks::locked;
use ringwork_platform::process;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The name under which nodes ask each other. No service can have it.
const NAME: &str = "\0history";
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const SAMPLED_EVERY: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 361;

/// The last hour of a node, or the time since its start. Nodes send it as JSON, so that it can gain fields.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct History {
    /// One for every ten seconds, the newest last.
    samples: VecDeque<Sample>,
}

/// Requests, errors and CPU time are totals since the node's start.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Sample {
    uptime_ms: u64,
    /// Without those of operators.
    requests: u64,
    errors: u64,
    cpu_seconds: f64,
    memory_bytes: Option<u64>,
    store_bytes: Option<u64>,
}

impl History {
    fn add(&mut self, sample: Sample) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }
}

fn sample(state: &AppState) -> Sample {
    let mut modules = state.modules.traffic.by_module();
    modules.remove("admin");
    Sample {
        uptime_ms: state.core.clock.moment().as_millis() as u64,
        requests: modules.values().map(|traffic| traffic.requests).sum(),
        errors: modules.values().map(|traffic| traffic.errors).sum(),
        cpu_seconds: process::cpu_seconds(),
        memory_bytes: process::resident_bytes(),
        store_bytes: state.core.store.space().map(|space| space.usage().used_bytes),
    }
}

/// Takes samples from now on, and gives them to the members that ask.
pub(crate) fn record(state: &web::Data<AppState>) {
    let history = Arc::new(Mutex::new(History::default()));
    let shown = history.clone();
    state.core.calls.answer(NAME, move |_, answer| {
        let json = serde_json::to_string(&*locked(&shown));
        json.ok().and_then(|json| codec::encode(&json).ok()).map(answer);
    });

    let weak = Arc::downgrade(&state.clone().into_inner());
    actix_rt::spawn(async move {
        while let Some(sample) = weak.upgrade().map(|state| sample(&state)) {
            locked(&history).add(sample);
            tokio::time::sleep(SAMPLED_EVERY).await;
        }
    });
}

async fn history(state: &AppState, request: &HttpRequest) -> Result<History, Problem> {
    let (core, query) = (&state.core, Query::parse_only(request, &["node"])?);
    let node = query.get("node").map_or(Ok(core.id), |name| core.ring.load().state().find_member(name));
    let node = node.map_err(|refusal| Problem::not_found("unknown-node", refusal.to_string()))?;

    let json = core.ask_node(node, NAME, &(), ANSWER_WITHIN).await;
    let json: String = json.map_err(|error| Problem::uncovered(error.to_string()))?;
    serde_json::from_str(&json)
        .map_err(|error| Problem::uncovered(format!("its history cannot be read: {error}")))
}

pub(super) async fn answer(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    changes::answer(history(&state, &request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept() {
        let mut history = History::default();
        for uptime_ms in (0..=7_200_000).step_by(SAMPLED_EVERY.as_millis() as usize) {
            history.add(Sample { uptime_ms, ..Sample::default() });
        }
        assert_eq!(history.samples[0].uptime_ms, 3_600_000);
    }
}
