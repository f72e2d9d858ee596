//! Which jobs may run at a time. Each job counts for three accounts: its sender, its target, and the pair of the two.
//! An account may only have a part of the places that are still free, so some are always left for the others.
//!
//! A receiver handles its messages one at a time, and more of them only form a queue there. So their number begins
//! at one, and grows while that does not make them slower.

use crate::module::outbox::{Action, JobName};
use std::collections::BTreeMap;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A pair may have one place for so many free ones.
const FREE_PLACES_FOR_A_PAIR: usize = 8;
/// A message has waited in a queue if it took half as long again as the fastest one, and this time.
const QUEUED_AFTER: Duration = Duration::from_millis(50);
/// A receiver that was too slow for two messages gets so many single ones before that is tried again.
const SINGLE_MESSAGES: u8 = 8;
const REST_MAX: Duration = Duration::from_millis(250);

/// A sender, a target, or a pair of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Account(u64);

impl Account {
    fn of(seed: u64, parts: &[&[u8]]) -> Self {
        Self(parts.iter().fold(seed, |seed, part| xxh3_64_with_seed(part, seed)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Timer,
    Message,
    Effect,
}

/// The accounts of a job. Its target is the receiver of a message, or the kind of an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Accounts {
    kind: Kind,
    pair: Account,
    sender: Account,
    target: Account,
}

impl Accounts {
    /// Those of a job of `service`. A timer needs no `action`.
    pub fn of(service: &str, name: &JobName, action: Option<&Action>) -> Self {
        let sender = Account::of(0, &[service.as_bytes(), name.key()]);
        let (kind, target) = match action.filter(|_| !name.is_timer()) {
            None => (Kind::Timer, Account::of(sender.0, &[b"timers"])),
            Some(action) if action.service.is_empty() => {
                (Kind::Effect, Account::of(1, &[action.name.as_bytes()]))
            }
            Some(action) => (Kind::Message, Account::of(2, &[action.service.as_bytes(), &action.key])),
        };
        Self { kind, pair: Account::of(sender.0, &[&target.0.to_be_bytes()]), sender, target }
    }

    /// How long a job keeps its place after an attempt. A slow receiver may block its thread, which others need, too.
    pub fn rest_after(&self, took: Duration) -> Duration {
        if self.kind != Kind::Effect && took >= QUEUED_AFTER {
            (took / 4).min(REST_MAX)
        } else {
            Duration::ZERO
        }
    }

    /// Whether the job counts for this account.
    pub fn has(&self, account: Account) -> bool {
        self.all().contains(&account)
    }

    fn all(&self) -> [Account; 3] {
        [self.pair, self.sender, self.target]
    }
}

struct Usage {
    running: usize,
    /// For a receiver: the messages that it may have at a time, and the time that the fastest one took.
    window: usize,
    fastest: Duration,
    singles_left: u8,
    /// It has turned a job away, so it is kept when no job runs.
    is_awaited: bool,
}

/// The places for the jobs of one group, or of one module on a node.
pub struct Shares {
    places: usize,
    running: usize,
    usage: BTreeMap<Account, Usage>,
}

impl Shares {
    /// With so many places.
    pub fn new(places: usize) -> Self {
        Self { places, running: 0, usage: BTreeMap::new() }
    }

    /// Whether no job at all can begin.
    pub fn is_full(&self) -> bool {
        self.running >= self.places
    }

    /// The account that has no place for this job now.
    pub fn obstacle(&self, job: &Accounts) -> Option<Account> {
        let free = self.places.saturating_sub(self.running);
        let running = |account| self.usage.get(&account).map_or(0, |usage| usage.running);

        // The first job of a pair may go further, so a few keys cannot use up an effect or a receiver.
        let share = if running(job.pair) == 0 { free } else { free / 2 };
        let of_target = match job.kind {
            // The timers of a key use the same data.
            Kind::Timer => 1,
            Kind::Message => self.usage.get(&job.target).map_or(1, |usage| usage.window),
            Kind::Effect => share,
        };
        let limits = [free.div_ceil(FREE_PLACES_FOR_A_PAIR), share, share.min(of_target)];
        job.all().into_iter().zip(limits).find(|(account, most)| running(*account) >= *most).map(|it| it.0)
    }

    /// Takes a place, or returns the [obstacle](Self::obstacle).
    pub fn take(&mut self, job: &Accounts) -> Result<(), Account> {
        if let Some(account) = self.obstacle(job) {
            self.usage.entry(job.target).and_modify(|usage| usage.is_awaited = true);
            return Err(account);
        }

        self.running += 1;
        for account in job.all() {
            let new =
                Usage { running: 0, window: 1, fastest: Duration::MAX, singles_left: 0, is_awaited: false };
            self.usage.entry(account).or_insert(new).running += 1;
        }
        Ok(())
    }

    /// Frees a place. `took` is `None` if the job was not attempted.
    pub fn give_back(&mut self, job: &Accounts, took: Option<Duration>) {
        debug_assert!(self.running > 0, "a place is given back once");
        self.running -= 1;
        if let Some((usage, took)) = self.usage.get_mut(&job.target).zip(took) {
            // A single message has waited for none of ours. The fastest one may have had another method.
            usage.fastest =
                if usage.window == 1 && usage.running == 1 { took } else { usage.fastest.min(took) };
            let has_queued = took > usage.fastest * 3 / 2 + QUEUED_AFTER;
            // A window that is not used up says nothing about a larger one.
            let larger = usage.window + usize::from(usage.running >= usage.window && usage.singles_left == 0);
            usage.window = if has_queued { usage.running.min(usage.window).div_ceil(2) } else { larger };
            usage.singles_left = match has_queued && usage.window == 1 {
                true => SINGLE_MESSAGES,
                false => usage.singles_left.saturating_sub(1),
            };
        }

        for account in job.all() {
            let Some(usage) = self.usage.get_mut(&account) else { continue };
            usage.running -= 1;
            if usage.running == 0 && !usage.is_awaited {
                self.usage.remove(&account);
            }
        }
        if self.usage.len() > 4 * self.places {
            self.usage.retain(|_, usage| usage.running > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module::call_id::CallId;
    use crate::module::outbox::{Outgoing, Starter};

    fn job(sender: &str, service: &str, target: &str) -> Accounts {
        let message = Outgoing::new(service, target.as_bytes(), Some(target), &());
        let job = Starter::new(CallId::default(), 0).message(sender.as_bytes(), message).unwrap();
        Accounts::of("shop", job.name(), job.action())
    }

    fn fill(shares: &mut Shares, job: &Accounts) -> usize {
        std::iter::from_fn(|| shares.take(job).ok()).count()
    }

    #[test]
    fn nobody_takes_all_places() {
        let mut shares = Shares::new(256);
        assert_eq!(fill(&mut shares, &job("ann", "", "hook")), 29);
        assert_eq!(shares.obstacle(&job("bob", "", "hook")), None);

        for number in 0..1000 {
            fill(&mut shares, &job(&number.to_string(), "", "hook"));
            fill(&mut shares, &job("hub", "rooms", &number.to_string()));
        }
        assert_eq!(shares.obstacle(&job("ann", "", "mail")), None);
        assert_eq!(shares.obstacle(&job("eve", "rooms", "lobby")), None);
    }

    #[test]
    fn a_slow_receiver_gets_few_messages() {
        let most_at_a_time = |took_ms: fn(u64) -> u64| {
            let (mut shares, job) = (Shares::new(256), job("ann", "rooms", "lobby"));
            let mut running = 0;
            let step = |_| {
                running += fill(&mut shares, &job) as u64;
                shares.give_back(&job, Some(Duration::from_millis(took_ms(running))));
                running -= 1;
                running + 1
            };
            (0..100).map(step).max()
        };
        assert_eq!(most_at_a_time(|running| 200 * running), Some(2));
        assert_eq!(most_at_a_time(|_| 200), Some(29));
    }

    #[test]
    fn a_fast_message_is_forgotten() {
        let (mut shares, job) = (Shares::new(256), job("ann", "rooms", "lobby"));
        let mut running = 0;
        for took_ms in [1].into_iter().chain([200; 50]) {
            running += fill(&mut shares, &job);
            shares.give_back(&job, Some(Duration::from_millis(took_ms)));
            running -= 1;
        }
        assert!(running > 20);
    }

    #[test]
    fn idle_accounts_are_forgotten() {
        let mut shares = Shares::new(8);
        for job in (0..100).map(|number| job("ann", "rooms", &number.to_string())) {
            assert_eq!(fill(&mut shares, &job), 1);
            shares.give_back(&job, None);
        }
        assert!(shares.usage.len() <= 32);
    }
}
