//! Sends with one idempotency key arrive at all nodes at once, while one node after the other pauses. All get one id.

use super::{Calls, Chat, Messages, Operations};
use futures_util::future::{join, join_all};
use ringwork_sim::history::{Operation, Outcome};
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script_with;
use ringwork_sim::world::{Report, World};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// They begin a millisecond apart, so the pause finds each at another step.
const KEYS_IN_A_ROUND: u64 = 16;

/// Runs one seed.
pub fn run(seed: u64) -> Report {
    let chat = Rc::new(Messages::default());
    let routes = chat.clone();
    run_script_with::<Chat>(
        seed,
        |builder| builder,
        move |node| routes.started(node),
        move |world| Box::pin(script(world, chat.clone())),
    )
}

async fn script(world: Rc<World>, chat: Rc<Messages>) {
    for (round, pause_ms) in (0..).zip([100, 450, 3000, 450, 3000, 100, 3000, 100, 450]) {
        let paused = world.machine(round as u8 % 3 + 1);
        let pause = async {
            sleep(Duration::from_millis(KEYS_IN_A_ROUND / 2)).await;
            paused.set_pace(Pace::Stopped);
            sleep(Duration::from_millis(pause_ms)).await;
            paused.set_pace(Pace::Running);
        };
        let keys = (0..KEYS_IN_A_ROUND).map(|key| check_key(&world, &chat, round * KEYS_IN_A_ROUND + key));

        join(pause, join_all(keys)).await;
        sleep(Duration::from_secs(3)).await;
    }
}

async fn check_key(world: &World, chat: &Rc<Messages>, serial: u64) {
    sleep(Duration::from_millis(serial % KEYS_IN_A_ROUND)).await;
    let mut ids = BTreeSet::from_iter(join_all([1, 2, 3].map(|node| send(world, chat, node, serial))).await);

    // A replica that runs a send late must not change the id either.
    sleep(Duration::from_secs(1)).await;
    ids.insert(send(world, chat, 1, serial).await);
    if ids.len() > 1 || ids.iter().any(Result::is_err) {
        world.breaks(format!("the sends of message {serial} got {ids:?}"));
    }
}

async fn send(world: &World, chat: &Rc<Messages>, node: u8, serial: u64) -> Result<String, String> {
    let calls = world.machine(node).calls().unwrap().downcast::<Calls<Chat>>().ok().unwrap();
    let write =
        Operation::Write { key: format!("user{serial}"), serial, name: Some("once".to_owned()), w: 2 };
    let chat = chat.clone();
    match world.machine(node).inside(async move { chat.perform((*calls).clone(), write).await }).await {
        Some(Outcome::Acknowledged { id: Some(id), .. }) => Ok(id),
        other => Err(format!("{other:?}")),
    }
}
