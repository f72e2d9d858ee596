//! What one guest may use of a node, so that none can crowd out the others. Each node counts by itself.

use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permit, Permits};
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::{Clock, Moment};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The requests of this time can come at once.
const BURST: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);
/// A guest's subscriptions may cause so many reads for each request of its rate.
const READS_FOR_A_REQUEST: u32 = 10;
/// A read counts once more for each so many bytes.
const READ_BYTES: usize = 16 * 1024;
/// Their replies cannot fill the queue of a leader.
const OPEN_READS_MAX: usize = 8;
/// Well below what one key lets wait.
const OPEN_REQUESTS_MAX: usize = 256;
/// Visitors and addresses have this many quotas each. Unused ones are removed.
const QUOTAS_MAX: usize = 200_000;
const SWEEP_EVERY: Duration = Duration::from_secs(10);

/// From the settings.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Of one guest.
    pub requests_per_second: u32,
    /// Of one guest.
    pub new_keys_per_hour: u32,
    /// Of one guest.
    pub sockets_max: usize,
    /// Of all guests.
    pub all_sockets_max: usize,
}

/// The limit that a guest has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Exceeded {
    /// Its rate.
    #[error("more requests than visitors.requests_per_second allows")]
    Rate,
    /// Its requests at a time.
    #[error("more than {OPEN_REQUESTS_MAX} requests of one visitor at a time")]
    OpenRequests,
    /// Its sockets and streams.
    #[error("more sockets and streams than visitors.sockets_max allows")]
    Sockets,
    /// Its new keys.
    #[error("more new keys than visitors.new_keys_per_hour allows")]
    NewKeys,
    /// One of the whole node.
    #[error("this node has no room for more visitors; see http.connections_max")]
    Node,
}

/// A token bucket, kept as the time at which it is full again.
struct Bucket {
    full_at: Mutex<Moment>,
    interval: Duration,
    burst: Duration,
}

impl Bucket {
    fn new(count: u32, period: Duration, burst: Duration) -> Self {
        Self { full_at: Mutex::default(), interval: period.checked_div(count).unwrap_or(2 * burst), burst }
    }

    /// Takes a token, and returns how long one has to wait for it; `None` if that is longer than `patience`.
    fn take(&self, now: Moment, patience: Duration) -> Option<Duration> {
        let mut full_at = locked(&self.full_at);
        let later = now.max(*full_at) + self.interval;
        let wait = later.saturating_sub(now + self.burst);
        (wait <= patience).then(|| *full_at = later).map(|()| wait)
    }
}

struct OfNode {
    clock: Clock,
    sockets: Arc<Permits>,
    refusals: Counter,
}

/// What one guest has left.
pub struct Quota {
    requests: Bucket,
    reads: Bucket,
    open_reads: Semaphore,
    new_keys: Bucket,
    open_requests: Arc<Permits>,
    sockets: Arc<Permits>,
    node: Arc<OfNode>,
}

/// Counts a request or a socket until it is dropped.
pub struct Place {
    _permits: (Permit, Option<Permit>),
    _quota: Arc<Quota>,
}

/// A read for a subscription that is under way.
pub struct Reading<'a> {
    quota: &'a Quota,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Reading<'_> {
    /// A large reply delays the next reads.
    pub fn end(self, reply_bytes: usize) {
        let reads = &self.quota.reads;
        *locked(&reads.full_at) += reads.interval * (reply_bytes / READ_BYTES) as u32;
    }
}

impl Quota {
    fn or_refuse<T>(&self, granted: Option<T>, why: Exceeded) -> Result<T, Exceeded> {
        granted.ok_or(why).inspect_err(|_| self.node.refusals.increment())
    }

    /// Counts a request against the rate.
    pub fn request(&self) -> Result<(), Exceeded> {
        self.or_refuse(self.requests.take(self.node.clock.moment(), Duration::ZERO).map(drop), Exceeded::Rate)
    }

    /// Counts a message of a socket against the same rate. Returns the pause before the next one is read.
    pub fn message(&self) -> Duration {
        self.requests.take(self.node.clock.moment(), BURST).unwrap_or(BURST)
    }

    /// Waits until a subscription may read.
    pub async fn read(&self) -> Reading<'_> {
        let _permit = self.open_reads.acquire().await.ok();
        let pause = self.reads.take(self.node.clock.moment(), BURST).unwrap_or(BURST);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        Reading { quota: self, _permit }
    }

    /// The same without waiting, for a read that other guests get, too.
    pub fn try_read(&self) -> Option<Reading<'_>> {
        let _permit = Some(self.open_reads.try_acquire().ok()?);
        self.reads.take(self.node.clock.moment(), Duration::ZERO).map(|_| Reading { quota: self, _permit })
    }

    /// Counts a key that the guest is about to create.
    pub fn new_key(&self) -> Result<(), Exceeded> {
        self.or_refuse(
            self.new_keys.take(self.node.clock.moment(), Duration::ZERO).map(drop),
            Exceeded::NewKeys,
        )
    }

    /// Counts a request that is under way.
    pub fn open_request(self: &Arc<Self>) -> Result<Place, Exceeded> {
        let own = self.or_refuse(self.open_requests.take(), Exceeded::OpenRequests)?;
        Ok(Place { _permits: (own, None), _quota: self.clone() })
    }

    /// Counts a socket or a stream.
    pub fn open_socket(self: &Arc<Self>) -> Result<Place, Exceeded> {
        let own = self.or_refuse(self.sockets.take(), Exceeded::Sockets)?;
        let of_node = self.or_refuse(self.node.sockets.take(), Exceeded::Node)?;
        Ok(Place { _permits: (own, Some(of_node)), _quota: self.clone() })
    }

    fn is_used(self: &Arc<Self>, now: Moment) -> bool {
        let buckets = [&self.requests, &self.reads, &self.new_keys];
        Arc::strong_count(self) > 1 || buckets.iter().any(|bucket| *locked(&bucket.full_at) > now)
    }
}

#[derive(Default)]
struct Table {
    by_name: HashMap<String, Arc<Quota>>,
    sweep_at: Moment,
}

/// The quotas of all guests of a node.
pub struct Quotas {
    limits: Limits,
    node: Arc<OfNode>,
    of_visitors: Mutex<Table>,
    of_addresses: Mutex<Table>,
}

impl Quotas {
    pub(super) fn new(limits: Limits, clock: Clock) -> Self {
        let node =
            OfNode { clock, sockets: Permits::new(limits.all_sockets_max), refusals: Counter::default() };
        Self { limits, node: Arc::new(node), of_visitors: Mutex::default(), of_addresses: Mutex::default() }
    }

    /// The open sockets and streams.
    pub fn sockets(&self) -> usize {
        self.node.sockets.used()
    }

    /// How often a limit was reached.
    pub fn refusals(&self) -> u64 {
        self.node.refusals.value()
    }

    pub(crate) fn of_visitor(&self, id: &str) -> Result<Arc<Quota>, Exceeded> {
        self.find(&self.of_visitors, id)
    }

    pub(crate) fn of_address(&self, address: Option<IpAddr>) -> Result<Arc<Quota>, Exceeded> {
        self.find(&self.of_addresses, &address.map(|address| address.to_string()).unwrap_or_default())
    }

    fn find(&self, table: &Mutex<Table>, name: &str) -> Result<Arc<Quota>, Exceeded> {
        let (mut table, now) = (locked(table), self.node.clock.moment());
        if let Some(quota) = table.by_name.get(name) {
            return Ok(quota.clone());
        }

        if now >= table.sweep_at {
            table.sweep_at = now + SWEEP_EVERY;
            table.by_name.retain(|_, quota| quota.is_used(now));
        }
        if table.by_name.len() >= QUOTAS_MAX {
            self.node.refusals.increment();
            return Err(Exceeded::Node);
        }

        let (limits, second) = (self.limits, Duration::from_secs(1));
        let quota = Arc::new(Quota {
            requests: Bucket::new(limits.requests_per_second, second, BURST),
            reads: Bucket::new(limits.requests_per_second * READS_FOR_A_REQUEST, second, second),
            new_keys: Bucket::new(limits.new_keys_per_hour, HOUR, HOUR),
            open_reads: Semaphore::new(OPEN_READS_MAX),
            open_requests: Permits::new(OPEN_REQUESTS_MAX),
            sockets: Permits::new(limits.sockets_max),
            node: self.node.clone(),
        });
        table.by_name.insert(name.to_owned(), quota.clone());
        Ok(quota)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_refills() {
        let (bucket, seconds) = (Bucket::new(2, Duration::from_secs(1), BURST), Duration::from_secs);
        let taken = |at| std::iter::from_fn(|| bucket.take(seconds(at), Duration::ZERO)).count();
        assert_eq!([0, 1, 1000].map(taken), [20, 2, 20]);
        assert_eq!(bucket.take(seconds(1000), BURST), Some(Duration::from_millis(500)));
        assert_eq!(Bucket::new(0, HOUR, HOUR).take(seconds(9), Duration::ZERO), None);
    }

    #[test]
    fn places_and_quotas_have_bounds() {
        let limits =
            Limits { requests_per_second: 1, new_keys_per_hour: 1, sockets_max: 1, all_sockets_max: 2 };
        let quotas = Quotas::new(limits, Clock::system());
        let sockets = ["a", "a", "b", "c"].map(|id| quotas.of_visitor(id).unwrap().open_socket());
        assert_eq!(sockets.map(Result::err), [None, Some(Exceeded::Sockets), None, Some(Exceeded::Node)]);

        let all =
            Vec::from_iter((0u32..).map_while(|it| quotas.of_address(Some(it.to_be_bytes().into())).ok()));
        assert_eq!(all.len(), QUOTAS_MAX);

        let quota = quotas.of_visitor("d").unwrap();
        let reads = Vec::from_iter(std::iter::from_fn(|| quota.try_read()));
        assert_eq!(reads.len(), OPEN_READS_MAX);
        reads.into_iter().for_each(|read| read.end(1 << 30));
        assert!(quota.try_read().is_none());

        assert_eq!(Vec::from_iter(std::iter::from_fn(|| quota.open_request().ok())).len(), OPEN_REQUESTS_MAX);
    }
}
