//! Packs the items of any groups into requests, and removes their marks when the target has confirmed them.

use super::protocol::{Operation, ROWS_MAX};
use super::sender::Sender;
use crate::backup::rows;
use crate::context::links::MarkCount;
use crate::partition::vnode::link_feed::{Confirmation, LinkTask};
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::knobs;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use std::rc::Rc;

/// The key of an item, with its last change if it is marked.
pub(super) type Key = (Vec<u8>, Option<Change>);

/// Where items are read.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) partition: Partition,
    pub(super) run: MarkCount,
    pub(super) items: Rc<Snapshot>,
    /// For streams.
    pub(super) version: String,
}

/// What has failed, and why.
pub(super) enum Failure {
    Group(String),
    Link(String),
}

pub(super) struct Batch<'a> {
    sender: &'a Sender,
    body: Vec<u8>,
    bytes_max: usize,
    items: usize,
    confirmations: Vec<(Partition, Confirmation)>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(sender: &'a Sender) -> Self {
        Self {
            sender,
            body: Vec::new(),
            bytes_max: sender.peer.batch_bytes(),
            items: 0,
            confirmations: Vec::new(),
        }
    }

    /// Adds the items with these keys, and sends whenever the batch is full. An item that cannot be read stays marked.
    pub(super) async fn add(&mut self, source: &Source, keys: Vec<Key>) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let mut outcome = Ok(());
        for key in keys {
            match self.add_item(source, &key.0, &mut scratch) {
                Ok(()) => self.unmark(source, key),
                Err(why) => outcome = Err(Failure::Group(why)),
            }
            if self.is_full() {
                self.flush().await.map_err(Failure::Link)?;
            }
        }
        outcome
    }

    /// Adds an item of another replica.
    pub(super) async fn add_encoded(&mut self, item: &[u8]) -> Result<(), Failure> {
        debug_assert!(!self.sender.is_stream(), "the versions of a stream come from one replica");
        rows::put(&mut self.body, &[], item);
        self.items += 1;
        if self.is_full() { self.flush().await.map_err(Failure::Link) } else { Ok(()) }
    }

    fn is_full(&self) -> bool {
        self.items >= knobs::bound("items in a batch of a link", ROWS_MAX)
            || self.body.len() >= self.bytes_max
    }

    /// A key has no item if that has expired, or if another item hides it.
    fn add_item(&mut self, source: &Source, key: &[u8], encoded: &mut Vec<u8>) -> Result<(), String> {
        self.sender.service.fold(&source.items, &KeyRange::only(key), &mut |item| {
            if planted(Mutant::SkipDeletions) && item.is_deletion() {
                return Ok(Flow::Break(()));
            }

            item.encode(encoded)?;
            match &mut *self.sender.render.borrow_mut() {
                Some(render) => render(key, encoded, &source.version, &mut self.body)?,
                None => rows::put(&mut self.body, &[], encoded),
            }
            self.items += 1;
            Ok(Flow::Break(()))
        })
    }

    /// Removes the mark of a key when this batch is confirmed.
    pub(super) fn unmark(&mut self, source: &Source, key: Key) {
        let (key, Some(change)) = key else { return };
        match self.confirmations.last_mut() {
            Some((_, last)) if last.run.ptr_eq(&source.run) => last.keys.push((key, change)),
            _ => {
                let confirmation =
                    Confirmation { run: source.run.clone(), keys: vec![(key, change)], comparison: None };
                self.confirmations.push((source.partition, confirmation));
            }
        }
    }

    pub(super) async fn flush(&mut self) -> Result<(), String> {
        if planted(Mutant::UnmarkBeforeConfirmed) {
            self.confirm();
        }

        let sender = self.sender;
        let body = std::mem::take(&mut self.body);
        let bytes = body.len();
        if bytes > 0 {
            sender.peer.pace(bytes).await;
            sender.check_allowed()?;
            if sender.is_stream() {
                // If a power loss took a state back, nothing would correct the receiver.
                sender.node().storage.barrier(true).await.map_err(|error| error.to_string())?;
                sender.peer.post_lines(body.into()).await?;
            } else {
                sender.peer.ask(sender.facts, Operation::Merge, &body).await?;
            }

            sender.progress(|feed| {
                feed.activity.items += self.items as u64;
                feed.activity.bytes += bytes as u64;
            });
        }

        self.items = 0;
        self.confirm();
        Ok(())
    }

    fn confirm(&mut self) {
        for (partition, confirmation) in self.confirmations.drain(..) {
            self.sender.service.tell(partition, LinkTask::Confirm(confirmation));
        }
    }
}
