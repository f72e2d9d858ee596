//! A client that lists keys at random times and nodes while faults are injected. It has its own random generator, so
//! that it does not change the requests of the other clients.

use crate::history::Operation;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Mixed into the run's seed to get an independent random generator.
const SEED_SALT: u64 = 0x6c69_7374;
/// The longest pause between two lists.
const PAUSE_MAX_MS: u64 = 2000;

impl World {
    /// Lists keys until `stopped` is set, if the service supports listings.
    pub async fn lister(self: Rc<Self>, stopped: Rc<Cell<bool>>) {
        let mut draw = Draw::from_seed(self.plan().seed ^ SEED_SALT);
        while self.around.service.lists() && !stopped.get() {
            sleep(Duration::from_millis(draw.below(PAUSE_MAX_MS))).await;
            let node = 1 + draw.below(u64::from(self.plan().nodes())) as u8;
            if self.invited.borrow().contains(&node) {
                let within = Duration::from_millis(500 + draw.below(8000));
                self.ask(node, Operation::List, within).await;
            }
        }
    }
}
