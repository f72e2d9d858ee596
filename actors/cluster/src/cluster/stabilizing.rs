//! The rounds that advance the stable time, by which tombstones expire. The claimant takes all members through the
//! phases of core's [`Round`], and each member answers whether it has completed a phase.

use crate::context::node_core::NodeCore;
use crate::context::stability::{Times, admitted, obstacle};
use futures_util::future::join_all;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::features::STABLE_TIME;
use ringwork_core::internal::stability::{Phase, Round, Step};
use ringwork_core::wire::codec;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The name under which nodes answer. No module can have it.
const SERVICE: &str = "\0stability";
const LOOK_EVERY: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Keeps the confirmed time up to date, answers the claimant, and leads the rounds while this node is the claimant.
pub fn start(node: &Arc<NodeCore>) {
    let for_answers = Arc::downgrade(node);
    node.calls.answer(SERVICE, move |question, answer| {
        let Some((node, step)) = for_answers.upgrade().zip(codec::decode::<Step>(&question).ok()) else {
            return;
        };
        node.spawner.clone().on_control(move || {
            spawn(async move {
                let is_completed = complete(&node, step).await;
                codec::encode(&is_completed).ok().map(answer);
            });
        });
    });

    let for_clock = Arc::downgrade(node);
    let for_rounds = Arc::downgrade(node);
    node.spawner.on_control(move || {
        // A round can wait for members, so it must not be the task that keeps the time.
        spawn(async move {
            while let Some(node) = next_look(&for_clock).await {
                Times::advance(&node);
            }
        });
        spawn(async move {
            let mut round = None;
            while let Some(node) = next_look(&for_rounds).await {
                lead(&node, &mut round).await;
            }
        });
    });
}

async fn next_look(node: &Weak<NodeCore>) -> Option<Arc<NodeCore>> {
    let pause = node.upgrade()?.ticker.until_next(LOOK_EVERY);
    tokio::time::sleep(pause).await;
    node.upgrade().filter(|node| !node.is_stopping())
}

/// The claimant's part: begins a round if one is due, and takes it as far as the members are.
async fn lead(node: &NodeCore, open: &mut Option<Round>) {
    let (age, interval) = node.modules.times.age_and_interval();
    let is_due = age >= interval || node.modules.times.had_earlier_release();
    let view = node.ring.load_full();
    let state = view.state();
    if open.is_none() && !is_due || state.claimant() != Some(node.id) || node.is_outside() {
        *open = None;
        return;
    }

    let members = Vec::from_iter(admitted(state));
    let is_up = |member: &NodeId| *member == node.id || view.availability(*member) == Availability::Up;
    if !members.iter().all(is_up) || node.metadata.current().is_known_to_lack(STABLE_TIME, &members) {
        return;
    }

    let stamp = state.stamp();
    open.take_if(|round| round.step().stamp != stamp);
    let round = open.get_or_insert_with(|| {
        Round::begin(node.horizon().confirmed_ms, stamp, members.into_iter().collect())
    });

    loop {
        let step = round.step();
        let ask = async |member: &NodeId| {
            let answer = node.ask_node(*member, SERVICE, &step, ANSWER_WITHIN).await;
            (answer == Ok(true)).then_some(*member)
        };
        let completed =
            Vec::from_iter(join_all(round.waiting().iter().map(&ask)).await.into_iter().flatten());

        // A member that misses the result keeps its tombstones until the next round.
        if step.phase == Phase::Done {
            *open = None;
            return;
        }
        if !round.complete(&completed) {
            return;
        }
    }
}

/// A member's part. Returns whether it has completed the step.
async fn complete(node: &NodeCore, step: Step) -> bool {
    let is_at_rest = || node.ring.load().state().stamp() == step.stamp && obstacle(node).is_none();
    match step.phase {
        Phase::Deliver => is_at_rest(),
        Phase::Compare => has_compared(node, step),
        Phase::Confirm => {
            is_at_rest() && Times::confirm(node, step.time_ms) && node.storage.barrier(true).await.is_ok()
        }
        // After a restart the node may run modules that the round has not covered.
        Phase::Done if !is_of_this_run(node, step) => false,
        Phase::Done => {
            Times::stabilize(node, step.time_ms);
            true
        }
    }
}

fn is_of_this_run(node: &NodeCore, step: Step) -> bool {
    locked(&node.modules.times.comparisons).round == Some((step.time_ms, step.stamp))
}

/// Whether all services have compared their replicas since the first call with this step, which asks them to.
fn has_compared(node: &NodeCore, step: Step) -> bool {
    let mut comparisons = locked(&node.modules.times.comparisons);
    let round = Some((step.time_ms, step.stamp));
    let is_new = std::mem::replace(&mut comparisons.round, round) != round;

    // A node that has always been alone keeps no hash trees.
    if !node.ring.load().state().was_ever_shared() {
        return true;
    }
    comparisons.wanted += u64::from(is_new);

    let started = node.started.load();
    let is_done = |service| comparisons.done.get(service) == Some(&comparisons.wanted);
    started.as_ref().is_some_and(|started| started.services.iter().all(is_done))
}
