//! What operators see of a cluster that runs by itself: the metrics of the automation, and whether metrics are scraped.

use ringwork_http::front::AppState;
use ringwork_platform::locks::locked;
use ringwork_platform::metrics::Metrics;
use ringwork_platform::time::Moment;
use std::sync::Mutex;

/// When `/metrics` was last asked.
#[derive(Default)]
pub(crate) struct LastScrape(Mutex<Option<Moment>>);

pub(super) fn note_scrape(state: &AppState) {
    if let Ok(LastScrape(last)) = state.module() {
        *locked(last) = Some(state.core.clock.moment());
    }
}

pub(super) fn last_scrape_age_ms(state: &AppState) -> Option<u64> {
    let last = (*locked(&state.module::<LastScrape>().ok()?.0))?;
    Some(state.core.clock.moment().saturating_sub(last).as_millis() as u64)
}

pub(super) fn add_metrics(state: &AppState, metrics: &mut Metrics) {
    let automation = state.core.automation();
    let is_waiting = automation.is_some_and(|automation| automation.status().waits_because.is_some());

    let help = "Whether `cluster.automatic` has something to do, and may not do it yet.";
    metrics.gauge("automation_waiting", help).set(is_waiting);
    metrics
        .counter(
            "automation_actions",
            "Changes of the membership that `cluster.automatic` has made at this node.",
        )
        .set(automation.map_or(0, |automation| automation.actions.value()));
}
