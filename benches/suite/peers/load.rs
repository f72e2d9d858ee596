//! One load generator for all systems: one thread, and a task for each connection.

use super::client::{Client, Protocol, Work};
use crate::Outcome;
use crate::node::{Process, now};
use futures_util::future::{join, try_join_all};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::Duration;

pub const USERS: u64 = 2000;
const KEYS: u64 = 10_000;
pub const VALUE_BYTES: usize = 100;
/// The usual load of three servers.
pub const OPERATIONS_IN_FLIGHT: usize = 64;
const WARM_UP: Duration = Duration::from_millis(300);
const MEASURED: Duration = Duration::from_millis(1500);
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// What is sent, and to which system.
#[derive(Clone)]
pub struct Load<'a> {
    pub servers: Vec<&'a Process>,
    pub addresses: Vec<SocketAddr>,
    pub protocol: Protocol,
    pub login: Option<crate::login::Login>,
    pub work: Work,
    pub operations_in_flight: usize,
    /// The operations that a connection sends at once. There are fewer connections then.
    pub depth: usize,
    /// `None` sends as fast as the answers come.
    pub per_second: Option<f64>,
}

/// The result of one round.
#[derive(Clone, Copy)]
pub struct Measured {
    pub cpu_us: f64,
    pub wake_ups: f64,
    pub per_second: f64,
    pub median_ms: f64,
    pub p99_ms: f64,
}

/// SplitMix64.
fn mixed(number: u64) -> u64 {
    let number = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

impl Load<'_> {
    pub fn keys(&self) -> u64 {
        match self.work {
            Work::Append | Work::Page | Work::ActorAppend => USERS,
            Work::CallOneKey => 1,
            _ => KEYS,
        }
    }

    /// A key with a value of random letters, which compresses as little as text does.
    fn entry(key: u64, seed: u64, value_bytes: usize) -> (String, String) {
        let bytes = (0..).flat_map(|word| mixed(seed.wrapping_add(word)).to_be_bytes());
        let value = bytes.take(value_bytes).map(|byte| char::from(b'a' + byte % 16)).collect();
        (format!("k{key:07}"), value)
    }

    async fn connect(&self) -> std::io::Result<Vec<Client>> {
        let addresses = self.addresses.iter().cycle().take(self.operations_in_flight / self.depth);
        try_join_all(addresses.map(|address| Client::log_in(self.protocol, *address, self.login.as_ref())))
            .await
    }

    async fn send(&self, client: &mut Client, entries: &[(String, String)]) -> std::io::Result<()> {
        tokio::time::timeout(ANSWER_WITHIN, client.round_trip(self.work, entries)).await?
    }

    /// Writes to each key this many times.
    pub async fn fill(&self, times: u64) -> Outcome {
        self.fill_with(times * self.keys(), self.keys(), VALUE_BYTES).await
    }

    /// Makes `count` writes to `keys` keys.
    pub async fn fill_with(&self, count: u64, keys: u64, value_bytes: usize) -> Outcome {
        let numbers = &RefCell::new((0..count).step_by(self.depth));
        let fill = async |mut client| {
            while let Some(first) = { numbers.borrow_mut().next() } {
                let entry = |number| Self::entry(number % keys, mixed(number), value_bytes);
                self.send(&mut client, &(first..count).take(self.depth).map(entry).collect::<Vec<_>>())
                    .await?;
            }
            std::io::Result::Ok(())
        };
        Ok(try_join_all(self.connect().await?.into_iter().map(fill)).await.map(drop)?)
    }

    /// Runs one round.
    pub async fn measure(&self) -> Outcome<Measured> {
        let sender =
            |mut client| async move |entries: &[(String, String)]| self.send(&mut client, entries).await;
        self.measure_with(self.connect().await?.into_iter().map(sender).collect()).await
    }

    /// The same with other clients. Each sends the entries that it gets, and waits for the answers.
    pub async fn measure_with<Sender>(&self, clients: Vec<Sender>) -> Outcome<Measured>
    where
        Sender: AsyncFnMut(&[(String, String)]) -> std::io::Result<()>,
    {
        let begun = now();
        let (counter, latencies) = (&Cell::new(begun.as_nanos() as u64), &RefCell::new(Vec::new()));
        let (connections, has_ended) = (clients.len() as f64, &Cell::new(false));
        let gap = self.per_second.map(|rate| Duration::from_secs_f64(connections / rate));

        let run = async |(number, mut send): (usize, Sender)| {
            let mut due = begun + gap.unwrap_or_default().mul_f64(number as f64 / connections);
            while !has_ended.get() {
                // A request that waits for the previous answer has been waiting since it was due.
                let mut sent = if gap.is_some() { due } else { now() };
                if sent > now() {
                    tokio::time::sleep(sent.saturating_sub(now())).await;
                    sent = now();
                }
                let seeds = (0..self.depth).map(|_| mixed(counter.replace(counter.get() + 1)));
                let entries = seeds.map(|seed| Self::entry(seed % self.keys(), seed, VALUE_BYTES));
                send(&Vec::from_iter(entries)).await?;
                latencies.borrow_mut().push(now() - sent);
                due += gap.unwrap_or_default();
            }
            std::io::Result::Ok(())
        };
        let cpu = || self.servers.iter().map(|server| server.cpu_time()).sum::<Duration>();
        let wake_ups = || self.servers.iter().map(|server| server.wake_ups()).sum::<u64>();
        let watch = async {
            tokio::time::sleep(WARM_UP).await;
            let (_, cpu_before, woken, from) = (latencies.take(), cpu(), wake_ups(), now());
            tokio::time::sleep(MEASURED).await;
            has_ended.set(true);
            (
                latencies.take(),
                cpu().saturating_sub(cpu_before),
                wake_ups().saturating_sub(woken),
                now() - from,
            )
        };
        let (ran, (mut latencies, cpu, wake_ups, took)) =
            join(try_join_all(clients.into_iter().enumerate().map(run)), watch).await;
        ran?;

        latencies.sort();
        let p99 = latencies.get(latencies.len() * 99 / 100).ok_or("no request was answered")?;
        let operations = (latencies.len() * self.depth) as f64;
        Ok(Measured {
            cpu_us: cpu.as_secs_f64() * 1e6 / operations,
            wake_ups: wake_ups as f64 / operations,
            per_second: operations / took.as_secs_f64(),
            median_ms: latencies[latencies.len() / 2].as_secs_f64() * 1e3,
            p99_ms: p99.as_secs_f64() * 1e3,
        })
    }
}
