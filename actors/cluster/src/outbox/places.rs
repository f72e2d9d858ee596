//! The places for the jobs of one service on this node, and the index rows that were skipped for lack of one. Core
//! decides who gets a place ([`ringwork_core::internal::shares`]).

use bytes::Bytes;
use ringwork_core::ids::Partition;
use ringwork_core::internal::shares::{Account, Accounts, Shares};
use ringwork_core::module::store::KeyRange;
use ringwork_platform::time::Clock;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;

const PLACES: usize = 1024;

/// The first and the last row that an account has had no place for. `None` while its rows are being taken up.
type Skipped = Option<(Bytes, Bytes)>;

pub(super) struct Places {
    shares: RefCell<Shares>,
    freed: Notify,
    skipped: RefCell<BTreeMap<(Partition, Account), Skipped>>,
}

/// The place of one job, until it is dropped.
pub(super) struct Place {
    places: Rc<Places>,
    job: Accounts,
    took: Option<Duration>,
}

impl Place {
    /// Runs the attempt, and notes how long it takes.
    pub(super) async fn time<T>(&mut self, clock: &Clock, attempt: impl Future<Output = T>) -> T {
        let begun = clock.moment();
        let result = attempt.await;
        self.took = Some(clock.moment().saturating_sub(begun));
        result
    }

    /// Frees the place, after a pause if the attempt was slow.
    pub(super) async fn leave(self) {
        let rest = self.job.rest_after(self.took.unwrap_or_default());
        if !rest.is_zero() {
            tokio::time::sleep(rest).await;
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.shares.borrow_mut().give_back(&self.job, self.took);
        self.places.freed.notify_waiters();
    }
}

impl Places {
    pub(super) fn new() -> Rc<Self> {
        Rc::new(Self {
            shares: Shares::new(PLACES).into(),
            freed: Notify::new(),
            skipped: RefCell::default(),
        })
    }

    /// Waits while all places are taken, or while `awaited` has none. Returns any other account that has none.
    pub(super) async fn take(
        self: &Rc<Self>,
        job: Accounts,
        awaited: Option<Account>,
    ) -> Result<Place, Account> {
        loop {
            let taken = self.shares.borrow_mut().take(&job);
            match taken {
                Ok(()) => return Ok(Place { places: self.clone(), job, took: None }),
                Err(account) if Some(account) != awaited && !self.shares.borrow().is_full() => {
                    return Err(account);
                }
                Err(_) => self.freed.notified().await,
            }
        }
    }

    /// Notes a row that has got no place. Returns true if nobody takes up the rows of this account yet.
    pub(super) fn skip(&self, partition: Partition, account: Account, row: Bytes) -> bool {
        let mut skipped = self.skipped.borrow_mut();
        let known = skipped.remove(&(partition, account));
        let (first, last) = known.clone().flatten().unwrap_or((row.clone(), row.clone()));
        skipped.insert((partition, account), Some((first.min(row.clone()), last.max(row))));
        known.is_none()
    }

    /// The rows to look at next. After `None`, the caller must stop.
    pub(super) fn take_skipped(&self, partition: Partition, account: Account) -> Option<KeyRange> {
        let mut skipped = self.skipped.borrow_mut();
        let (first, last) = skipped.remove(&(partition, account))??;
        skipped.insert((partition, account), None);
        Some(KeyRange { start: Bound::Included(first), end: Bound::Included(last) })
    }
}
