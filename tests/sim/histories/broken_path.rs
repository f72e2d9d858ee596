//! The path between two nodes breaks while sends with idempotency keys are under way. Later messages overtake them, so
//! the replica that is asked in place of the silent one refuses their ids. All sends succeed, and soon.

use super::{Calls, Chat, Messages, Operations};
use futures_util::future::{join, join_all};
use ringwork_sim::history::{Operation, Outcome};
use ringwork_sim::workload::run_script_with;
use ringwork_sim::world::{Report, World};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Part of the violation for a send that succeeds late.
pub const SLOW: &str = "succeeds only after";

/// Enough for some of them to have their first replica beyond the broken path.
const USERS: u64 = 24;
/// Less than the silence after which a connection is given up.
const SEND_WITHIN: Duration = Duration::from_secs(3);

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
    // The first sends start the vnodes.
    join_all((0..USERS).map(|user| send(&world, &chat, user, None))).await;

    world.around.network.cut(1, 2);
    world.around.network.cut(2, 1);
    let overtake = async |user| {
        for _ in 0..2 {
            sleep(Duration::from_millis(5 + user)).await;
            send(&world, &chat, user, None).await;
        }
    };
    join_all((0..USERS).map(|user| join(send(&world, &chat, user, Some("once")), overtake(user)))).await;

    world.around.network.mend_all();
}

async fn send(world: &World, chat: &Rc<Messages>, user: u64, key: Option<&str>) {
    let calls = world.machine(1).calls().unwrap().downcast::<Calls<Chat>>().ok().unwrap();
    let name = key.map(str::to_owned);
    let write = Operation::Write { key: format!("user{user}"), serial: user, name, w: 2 };

    let begun = world.now();
    let chat = chat.clone();
    let outcome = world.machine(1).inside(async move { chat.perform((*calls).clone(), write).await }).await;
    let took = world.now() - begun;

    if !matches!(outcome, Some(Outcome::Acknowledged { .. })) {
        world.breaks(format!(
            "a send to user{user} with the key {key:?} ends with {outcome:?} after {took:?}"
        ));
    } else if took > SEND_WITHIN {
        world.breaks(format!("a send to user{user} with the key {key:?} {SLOW} {took:?}"));
    }
}
