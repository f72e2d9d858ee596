//! Additional clients for service-specific requests, and the final check of their keys. This module chooses the time
//! and the node; the service defines the requests and interprets the replies. The clients have their own random
//! generators, so that they do not change the requests of the other clients.

use crate::service::{OwnBeginning, OwnRequest, OwnRequests};
use crate::world::{WITHIN, World};
use ringwork_core::module::testing::Draw;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Mixed into the run's seed to get independent random generators.
const SEED_SALT: u64 = 0x006f_776e;
/// Clients with one request at a time each.
const CLIENTS: u64 = 3;
/// The timeout of a request in the final check.
const LOOK_WITHIN: Duration = Duration::from_secs(10);

impl World {
    /// Starts the clients that the plan does not count: the lister, and those for service-specific requests.
    pub fn further_clients(self: &Rc<Self>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let mut clients = vec![tokio::task::spawn_local(self.clone().lister(stopped.clone()))];
        if let Some(own) = self.around.service.own() {
            for number in 0..CLIENTS {
                let draw = Draw::from_seed(self.plan().seed ^ SEED_SALT ^ (number << 32));
                let client = self.clone().own_client(own.clone(), draw, stopped.clone());
                clients.push(tokio::task::spawn_local(client));
            }
        }
        clients
    }

    async fn own_client(self: Rc<Self>, own: Rc<dyn OwnRequests>, mut draw: Draw, stopped: Rc<Cell<bool>>) {
        let pause_max_us = self.plan().pause_max.as_micros() as u64;
        while !stopped.get() {
            sleep(Duration::from_micros(draw.below(pause_max_us))).await;
            let request = own.next(&mut draw);
            let node = 1 + draw.below(u64::from(self.plan().nodes())) as u8;
            let (shortest, longest) = self.plan().within;
            let span_ms = (longest - shortest).as_millis() as u64;
            let within = shortest + Duration::from_millis(draw.below(span_ms + 1));
            if self.invited.borrow().contains(&node) {
                self.ask_own(&*own, node, request, within).await;
            }
        }
    }

    async fn ask_own(&self, own: &dyn OwnRequests, node: u8, request: OwnRequest, within: Duration) {
        let primaries = self.primaries(node, &request.key);
        let places = self.places(node, &request.key);
        let beginning = OwnBeginning { request: request.clone(), node, at: self.now(), primaries };
        let number = own.begun(beginning);
        self.note(&format!("own #{number} at n{node} within {within:?}: {request:?}; it would ask {places}"));
        let reply = self.machine(node).ask_own(number, within).await;
        self.note(&format!("own #{number} ends: {reply}"));
        own.ended(number, self.now(), self.all_up_since());
    }

    /// Reads every service-specific key at every node, and repeats until the service's check passes or the time is up.
    pub async fn last_look_at_own(&self) {
        let Some(own) = self.around.service.own() else { return };
        let until = self.now() + WITHIN;
        loop {
            for request in own.last_looks() {
                for node in self.serving() {
                    self.ask_own(&*own, node, request.clone(), LOOK_WITHIN).await;
                }
            }
            let held = own.held(&self.history.borrow());
            if held.is_ok() || self.now() > until {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}
