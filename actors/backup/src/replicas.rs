//! Reads all replicas of a module side by side, in the order of their keys. Each replica has one page here and
//! one on its way. A larger item is asked for only when its key is next, so the memory does not depend on the data.
//! This module decides when a replica is left out.

use super::Patience;
use super::files::{Copies, Missing};
use awc::http::Method;
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_server::command::client::{CliError, NodeClient, percent_encode};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::routes::{BINARY, Contents, READ};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The size of one page of all replicas together, and the limits for one page.
const PAGES_BYTES: usize = 8 * 1024 * 1024;
const PAGE_BYTES: (usize, usize) = (8 * 1024, 256 * 1024);
/// How long a replica is waited for if the others are enough.
const LEFT_OUT_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Replica {
    /// The item whose key is in the queue; `None` if that is the first key of the next page.
    item: Option<Bytes>,
    rows: Bytes,
    next_page: Option<Bytes>,
    /// The request for that page.
    coming: Option<JoinHandle<Result<Bytes, CliError>>>,
    is_left_out: bool,
}

/// How many copies of each key have to be read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needed {
    One,
    Majority,
    All,
}

impl Needed {
    pub(super) fn unless_partial(allows_partial: bool) -> Self {
        if allows_partial { Self::One } else { Self::Majority }
    }
}

/// A merged scan of all replicas of a module.
pub(super) struct Replicas<'a> {
    client: &'a NodeClient,
    service: &'a str,
    copies: usize,
    replicas: Vec<Replica>,
    /// The next key of each replica, with its partition.
    queue: BinaryHeap<Reverse<(Bytes, usize)>>,
    needed: Needed,
    /// How many replicas had the last item.
    pub(super) holders: usize,
    pub(super) missing: Missing,
}

/// The fewest copies that a key of this partition still has without its replica.
fn copies_left(is_left_out: &[bool], copies: usize, partition: usize) -> usize {
    let count = is_left_out.len();
    let is_read = |at: &usize| at % count != partition && !is_left_out[at % count];
    let read_from = |first: usize| (first..first + copies).filter(is_read).count();
    (0..copies).map(|back| read_from(partition + count * copies - back)).min().unwrap_or(0)
}

impl<'a> Replicas<'a> {
    pub(super) async fn open(
        client: &'a NodeClient,
        cluster: &Contents,
        service: &'a str,
        from: Bytes,
        missing: Missing,
        needed: Needed,
        progress: &mut Progress,
    ) -> Result<Self, CliError> {
        let (replicas, queue) =
            (Vec::from_iter((0..cluster.partitions).map(|_| Replica::default())), BinaryHeap::new());
        let mut all =
            Self { client, service, copies: cluster.replicas, replicas, queue, needed, holders: 0, missing };
        for partition in 0..cluster.partitions {
            all.fetch(partition, from.clone(), 0, progress).await?;
        }
        Ok(all)
    }

    pub(super) async fn next(&mut self, progress: &mut Progress) -> Result<Option<Copies>, CliError> {
        let mut found: Option<Copies> = None;
        self.holders = 0;
        while let Some(Reverse((key, partition))) = self.queue.pop() {
            if found.as_ref().is_some_and(|(first, _)| *first != key) {
                self.queue.push(Reverse((key, partition)));
                break;
            }
            let Some(item) = self.replicas[partition].item.take() else {
                self.fetch(partition, key, 1, progress).await?;
                continue;
            };

            self.holders += 1;
            let copies = &mut found.get_or_insert((key, Vec::new())).1;
            if let Err(at) = copies.binary_search(&item) {
                copies.insert(at, item);
            }
            self.queue_next(partition)?;
        }
        Ok(found)
    }

    fn garbled(&self) -> CliError {
        CliError::Failed(format!("{} sent a page that cannot be read", self.client.url()))
    }

    fn queue_next(&mut self, partition: usize) -> Result<(), CliError> {
        let replica = &mut self.replicas[partition];
        let key = if replica.rows.is_empty() {
            replica.next_page.take()
        } else {
            let Some((key, item)) = rows::take(&mut replica.rows) else { return Err(self.garbled()) };
            replica.item = Some(item);
            Some(key)
        };
        self.queue.extend(key.map(|key| Reverse((key, partition))));
        Ok(())
    }

    fn page(
        &self,
        partition: usize,
        from: Bytes,
        items_min: u8,
    ) -> impl Future<Output = Result<Bytes, CliError>> + use<> {
        let (client, service) = (self.client.clone(), percent_encode(self.service));
        let bytes = (PAGES_BYTES / self.replicas.len()).clamp(PAGE_BYTES.0, PAGE_BYTES.1);
        let path =
            format!("{READ}?service={service}&partition={partition}&bytes={bytes}&items_min={items_min}");
        async move {
            let mut answer =
                client.request_with(Method::POST, &path, &[("content-type", BINARY)], Some(from)).await?;
            // It is a POST only because the first key does not fit into a URL.
            answer.reading = true;
            if answer.is_success() { Ok(answer.body) } else { Err(client.refusal(&answer)) }
        }
    }

    async fn fetch(
        &mut self,
        partition: usize,
        from: Bytes,
        items_min: u8,
        progress: &mut Progress,
    ) -> Result<(), CliError> {
        // The requests for other replicas only go on while this task waits.
        tokio::task::yield_now().await;

        let mut patience = Patience::new();
        let mut page = loop {
            let page = match self.replicas[partition].coming.take() {
                Some(coming) => coming.await.unwrap_or_else(|error| Err(CliError::Failed(error.to_string()))),
                None => self.page(partition, from.clone(), items_min).await,
            };
            let error = match page {
                Ok(page) => break page,
                Err(error) => error,
            };

            let is_of_replica =
                matches!(&error, CliError::Refused { code: Some(code), .. } if code == "uncovered");
            let is_left_out: Vec<bool> = self.replicas.iter().map(|replica| replica.is_left_out).collect();
            let left = copies_left(&is_left_out, self.copies, partition);
            let others_have_it = is_of_replica && left > 0 && self.needed != Needed::All;
            let has_majority = left > self.copies / 2;

            // The other replicas of a node that is down fail for the same reason, and are not waited for again.
            let is_lasting =
                patience.failed() > LEFT_OUT_AFTER || self.missing.reasons.contains(&error.to_string());
            if others_have_it && is_lasting && (has_majority || self.needed == Needed::One) {
                self.replicas[partition] = Replica { is_left_out: true, ..Replica::default() };
                self.missing.reasons.insert(error.to_string());
                self.missing.partitions.insert(partition);
                self.missing.lacks_majority |= !has_majority;
                return Ok(());
            }

            match patience.wait(error, progress).await {
                Err(error) if others_have_it => {
                    return Err(CliError::Failed(format!(
                        "{error}, so some keys have only {left} of their {} copies. Wait for that node, or use \
                         --allow-partial",
                        self.copies
                    )));
                }
                waited => waited?,
            }
        };

        let (next, more) = rows::take(&mut page).ok_or_else(|| self.garbled())?;
        // A copy, so that the page is freed with its last row.
        let next_page = (!more.is_empty()).then(|| Bytes::copy_from_slice(&next));
        let ahead = next_page.clone().filter(|_| !page.is_empty());
        let coming = ahead.map(|from| actix_rt::spawn(self.page(partition, from, 0)));
        self.replicas[partition] = Replica { rows: page, next_page, coming, ..Replica::default() };
        self.queue_next(partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_with_the_fewest_copies_counts() {
        let mut is_left_out = [false; 8];
        assert_eq!([1, 2, 3].map(|copies| copies_left(&is_left_out, copies, 0)), [0, 1, 2]);

        is_left_out[0] = true;
        let left = (1..8).map(|partition| copies_left(&is_left_out, 3, partition));
        assert_eq!(Vec::from_iter(left), [1, 1, 2, 2, 2, 1, 1]);
    }
}
