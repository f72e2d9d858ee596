//! The clients that a run has unless its service brings its own, and the record of their requests.

use super::World;
use crate::history::{Operation, Outcome, Record};
use ringwork_core::module::testing::Draw;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

impl World {
    /// Runs one client, which sends one request at a time to a random node.
    pub(super) async fn client(self: Rc<Self>, mut draw: Draw, stopped: Rc<Cell<bool>>) {
        let mut again: Option<Operation> = None;
        while !stopped.get() {
            sleep(Duration::from_micros(draw.below(self.plan().pause_max.as_micros() as u64))).await;
            let operation = match again.take().filter(|_| !draw.one_in(4)) {
                Some(operation) => operation,
                None => self.next_operation(&mut draw),
            };
            let node = 1 + draw.below(u64::from(self.plan().nodes())) as u8;
            if !self.invited.borrow().contains(&node) {
                continue;
            }
            let (shortest, longest) = self.plan().within;
            let span = (longest - shortest).as_millis() as u64;
            let within = shortest + Duration::from_millis(draw.below(span + 1));
            let outcome = self.ask(node, operation.clone(), within).await;
            again = operation.retry_of(&outcome);
        }
    }

    /// Sends a request to a node and records it in the history.
    pub async fn ask(&self, node: u8, operation: Operation, within: Duration) -> Outcome {
        let begun = self.now();
        let record = Record {
            operation: operation.clone(),
            node,
            primaries: self.primaries(node, operation.key()),
            places: self.asked_places(node, operation.key()),
            begun,
            deadline: begun + within,
            ended: None,
            outcome: None,
        };
        let number = {
            let records = &mut self.history.borrow_mut().records;
            records.push(record);
            records.len() - 1
        };

        let places = self.places(node, operation.key());
        // Some faults read the common keys. In a run without them, these reads say nothing.
        let note = |what: String| (self.plan().keys > 0).then(|| self.note(&what));
        note(format!("#{number} at n{node} within {within:?}: {operation:?}; it would ask {places}"));
        let key = operation.key().to_owned();
        let outcome = self.machine(node).ask(operation, within).await;
        note(format!("#{number} ends: {outcome:?}"));

        // Use the views of all nodes: a holder can confirm for a partition before it learns that it holds it.
        let views: Vec<Vec<(u16, String)>> =
            self.serving().into_iter().map(|other| self.asked_places(other, &key)).collect();
        let record = &mut self.history.borrow_mut().records[number];
        record.note_new_stand_ins(&self.primaries(node, &key), &self.asked_places(node, &key));
        record.keep_sure_places(&views);
        record.ended = Some(self.now());
        record.outcome = Some(outcome.clone());
        outcome
    }

    fn next_operation(&self, draw: &mut Draw) -> Operation {
        let plan = self.plan();
        let key = format!("key{}", draw.below(plan.keys));
        let dice = draw.below(1000);
        if dice < plan.reads {
            return Operation::Read { key, r: 2, whole: draw.one_in(8) };
        }
        if dice < plan.reads + plan.forgets && self.around.service.forgets() {
            let history = self.history.borrow();
            let of_key = |record: &&Record| record.operation.key() == key;
            let ids: Vec<&String> = history.records.iter().filter(of_key).filter_map(Record::id).collect();
            if let Some(through) = draw.pick(&ids) {
                return Operation::Forget { key, through: (*through).clone() };
            }
        }
        let serial = self.serial.get();
        self.serial.set(serial + 1);
        let name = (draw.one_in(4) || serial.is_multiple_of(3)).then(|| format!("name-{serial}"));
        let w = if draw.below(1000) < plan.weak { 1 } else { 2 };
        Operation::Write { key, serial, name, w }
    }
}
