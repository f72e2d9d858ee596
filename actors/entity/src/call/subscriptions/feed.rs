//! Learns which keys of a group change. A node holds one request open for each group in which it has topics, however
//! many these are.

use crate::call::routing::caller::Caller;
use crate::call::routing::topic::Topic;
use crate::call::subscriptions::sharing;
use crate::call::wire::protocol::{Changed, EVENTS_WAIT, Tick};
use crate::call::wire::requests::AwaitChanges;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::disk::GroupId;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_platform::locks::locked;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// With more topics, the leader reports all changes.
const FILTERED_TOPICS_MAX: usize = 1024;
/// After a gap, so many topics are read in each step.
const STEP_TOPICS: usize = 32;
/// Between those steps, and after changes of other keys only.
const PAUSE: Duration = Duration::from_millis(20);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Starts the feed of a group, unless it runs. It ends after its last topic.
pub(crate) fn start(caller: &Arc<Caller>, group: GroupId) -> Result<(), EntityError> {
    let mut table = locked(&caller.topics(group).table);
    table.has_feed = table.has_feed || (caller.spawn)(group, Box::pin(run(caller.clone(), group)));
    if table.has_feed { Ok(()) } else { Err(EntityError::Refused("the node starts or stops".to_owned())) }
}

/// `None` if a topic has come that the filter lacks. The position then stays, so that no change of it is skipped.
async fn next_changes(
    caller: &Arc<Caller>,
    group: GroupId,
    after: Option<Tick>,
    may_filter: bool,
) -> Option<Result<Changed, EntityError>> {
    let own = caller.topics(group);
    let (only, added) = {
        let table = locked(&own.table);
        let filters =
            may_filter && table.topics.len() <= knobs::bound("filtered topics", FILTERED_TOPICS_MAX);
        (filters.then(|| Vec::from_iter(table.topics.keys().map(|(hash, _)| *hash))), table.topics_added)
    };

    let is_filtered = only.is_some();
    let is_current = || !is_filtered || locked(&own.table).topics_added == added;
    let outdated = async {
        while is_current() {
            own.topic_added.notified().await;
        }
    };
    tokio::select! {
        biased;
        changed = caller.ask(group, AwaitChanges { after, only }) => is_current().then_some(changed),
        () = outdated => None,
    }
}

fn changed_topics(caller: &Caller, group: GroupId, hashes: Option<&[u32]>) -> Vec<Arc<Topic>> {
    let topics = &locked(&caller.topics(group).table).topics;
    let Some(hashes) = hashes else { return topics.values().cloned().collect() };

    let with = |&hash: &u32| topics.range((hash, Bytes::new())..).take_while(move |(name, _)| name.0 == hash);
    hashes.iter().flat_map(with).map(|(_, topic)| topic.clone()).collect()
}

async fn run(caller: Arc<Caller>, group: GroupId) {
    let now = || caller.node.clock.moment();
    let (mut position, mut known_until, mut filter_from) = (None, now(), now());

    loop {
        let begun = now();
        let Some(changed) = next_changes(&caller, group, position, begun >= filter_from).await else {
            // The leader holds each abandoned request for a while, so there must be few.
            filter_from = now() + EVENTS_WAIT;
            continue;
        };

        // Without a position, all topics read again, so they miss no change before it. They also learn of an error.
        let since = known_until;
        let hashes = match changed {
            Ok(changed) => {
                known_until = now().min(begun + EVENTS_WAIT);
                let is_first = position.replace(changed.position).is_none();
                changed.hashes.or((is_first && planted(Mutant::ReadBeforePosition)).then(Vec::new))
            }
            Err(_) => position.take().and(None),
        };

        let topics = changed_topics(&caller, group, hashes.as_deref());
        for (number, topic) in topics.iter().enumerate() {
            if hashes.is_none() && number % STEP_TOPICS == STEP_TOPICS - 1 {
                sleep(PAUSE).await;
            }
            sharing::note_change(&caller, topic, since);
        }

        if position.is_none() {
            sleep(RETRY_AFTER).await;
        } else if topics.is_empty() && hashes.is_some_and(|hashes| !hashes.is_empty()) {
            sleep(PAUSE).await;
        }

        let mut table = locked(&caller.topics(group).table);
        table.has_feed = !table.topics.is_empty();
        if !table.has_feed {
            return;
        }
    }
}
