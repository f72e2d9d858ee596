//! Runs `ringwork bench` against nodes and the echo server, alternately or separately, and collects the results.
//! Defines the length of rounds.

use crate::Outcome;
use crate::node::{Process, Programs};
use crate::table::median;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Round length for measuring CPU time, which has a resolution of 10 ms. The cost of a send varies by half from second
/// to second under the same load, so many short rounds are more reliable than a few long ones.
const FOR_CPU_TIME: Spans = Spans { warm_up: "300ms", measured: "1s" };
/// Round length for tail latency. The preceding measurement uses the same servers, so only the connections are new.
pub const FOR_TAIL: Spans = Spans { warm_up: "100ms", measured: "4s" };
/// Round length for maximum throughput.
pub const FOR_THROUGHPUT: Spans = Spans { warm_up: "100ms", measured: "500ms" };

/// The warm-up time and measured time of a round.
#[derive(Clone, Copy)]
pub struct Spans {
    warm_up: &'static str,
    measured: &'static str,
}

/// The workload of an echo server alone.
pub const ECHO: &str = "echo";

/// The parameters of a load.
#[derive(Clone, Copy)]
pub struct Load<'a> {
    /// `chat`, `kv` or [`ECHO`].
    pub workload: &'a str,
    /// Share of reads.
    pub read_share: f64,
    /// Operations per second; `None` for a closed loop.
    pub rate: Option<f64>,
    /// The number of users or keys; `None` for 1000.
    pub users: Option<u64>,
    /// The number of connections, spread over the nodes.
    pub connections: usize,
    /// Whether users have messages before anything is read.
    pub prefilled: bool,
    /// The number of rounds.
    pub rounds: u32,
    /// The length of each round.
    pub spans: Spans,
    /// The certificate directory for HTTPS.
    pub certificates: Option<&'a Path>,
}

/// The results of a load without a reference server.
pub struct Alone {
    /// Answers per second, median of the rounds.
    pub per_second: f64,
    /// The tail latency of each round of an open loop.
    pub tails: Vec<Tail>,
}

/// Mean and median of the 99th percentiles of a round's 100 ms intervals, in milliseconds.
#[derive(Clone, Copy)]
pub struct Tail {
    pub mean_ms: f64,
    pub median_ms: f64,
}

impl Alone {
    fn of(report: &Value) -> Outcome<Self> {
        let rounds = report["node"]["rounds"].as_array().into_iter().flatten();
        let tails = rounds.filter_map(|round| {
            let ms = |of_tenths| Some(round["p99_of_tenths"][of_tenths].as_f64()? / 1e3);
            Some(Tail { mean_ms: ms("mean_us")?, median_ms: ms("median_us")? })
        });
        match report["node"]["answered_per_second"].as_f64() {
            Some(per_second) => Ok(Self { per_second, tails: tails.collect() }),
            None => Err(format!("a figure is missing in {report}").into()),
        }
    }
}

/// The results of a load on nodes and on the echo server.
pub struct Found {
    /// The nodes' CPU time per request as a multiple of the echo server's; median of the rounds.
    pub ratio: f64,
    /// CPU time per request, summed over all nodes.
    pub cpu_us: f64,
    /// The echo server's CPU time per request.
    pub echo_cpu_us: f64,
    /// Answers per second.
    pub per_second: f64,
    /// The ratio of each round.
    pub ratios: Vec<f64>,
}

impl Found {
    /// Combines the reports of one load.
    fn of(reports: &[Value]) -> Outcome<Self> {
        let middle = |path: &str| {
            let figures = reports.iter().filter_map(|report| report.pointer(path)?.as_f64()).collect();
            median(figures).ok_or_else(|| format!("{path} is missing in {reports:?}"))
        };
        let rounds = |report: &Value| report["cpu_ratio"]["rounds"].as_array().cloned().unwrap_or_default();
        let ratios: Vec<f64> = reports.iter().flat_map(rounds).filter_map(|ratio| ratio.as_f64()).collect();
        Ok(Self {
            ratio: median(ratios.clone()).ok_or_else(|| format!("no ratio is in {reports:?}"))?,
            cpu_us: middle("/node/cpu_us_per_operation")?,
            echo_cpu_us: middle("/reference/cpu_us_per_operation")?,
            per_second: middle("/node/answered_per_second")?,
            ratios,
        })
    }

    /// The remark that the table shows next to the ratio.
    pub fn remark(&self) -> String {
        let (least, most) = self
            .ratios
            .iter()
            .fold((f64::MAX, f64::MIN), |(least, most), ratio| (least.min(*ratio), most.max(*ratio)));
        let (cpu, echo, rate) = (self.cpu_us, self.echo_cpu_us, self.per_second);
        format!("rounds {least:.1}–{most:.1}; {cpu:.1} µs against {echo:.1} µs; {rate:.0}/s")
    }
}

impl<'a> Load<'a> {
    /// A load of chat sends with the given number of rounds.
    pub fn sends(rounds: u32) -> Self {
        Self {
            workload: "chat",
            read_share: 0.0,
            rate: None,
            users: None,
            connections: 64,
            prefilled: false,
            rounds,
            spans: FOR_CPU_TIME,
            certificates: None,
        }
    }

    /// Sets the share of reads. A read fetches twenty messages or one object.
    pub fn reading(self, read_share: f64) -> Self {
        Self { read_share, ..self }
    }

    /// Loads the nodes and the echo server alternately.
    pub fn run(&self, programs: &Programs, nodes: &[String], echo: &Process) -> Outcome<Found> {
        Found::of(&[self.report(programs, nodes, Some(echo))?])
    }

    /// Runs several loads with interleaved rounds, each with the echo server as reference. All loads then cover the
    /// same period, and a longer one than if they ran consecutively. The first load sets the number of rounds.
    pub fn run_in_turn(
        loads: &[(Self, Vec<String>)],
        programs: &Programs,
        echo: &Process,
    ) -> Outcome<Vec<Found>> {
        let mut reports: Vec<Vec<Value>> = loads.iter().map(|_| Vec::new()).collect();
        for round in 0..loads.first().map_or(0, |(load, _)| load.rounds) {
            for ((load, urls), reports) in loads.iter().zip(&mut reports) {
                let load = Self { prefilled: load.prefilled || round > 0, rounds: 1, ..*load };
                reports.push(load.report(programs, urls, Some(echo))?);
            }
        }
        reports.iter().map(|reports| Found::of(reports)).collect()
    }

    /// Loads servers without a reference server.
    pub fn run_alone(&self, programs: &Programs, servers: &[String]) -> Outcome<Alone> {
        let report = self.report(programs, servers, None)?;
        let alone = Alone::of(&report)?;
        if self.rate.is_some() && alone.tails.len() != self.rounds as usize {
            return Err(format!("a round has no tail in {report}").into());
        }
        Ok(alone)
    }

    fn report(&self, programs: &Programs, servers: &[String], echo: Option<&Process>) -> Outcome<Value> {
        let mut command = Command::new(&programs.ringwork);
        let Spans { warm_up, measured } = self.spans;
        command.args(["bench", self.workload, "--json", "--warmup", warm_up, "--duration", measured]);
        command.args(["--node", &servers.join(","), "--rounds", &self.rounds.to_string()]);
        command.args(["--connections", &self.connections.to_string()]);
        if let Some(certificates) = self.certificates {
            command.env("RINGWORK_CERTIFICATES", certificates);
        }
        if let Some(echo) = echo {
            command.args(["--reference", &echo.url()]);
        }
        if let Some(rate) = self.rate {
            command.args(["--rate", &format!("{rate:.0}")]);
        }
        if self.workload != ECHO {
            command.args(["--read-share", &self.read_share.to_string()]);
        }
        if let Some(users) = self.users {
            command.args([if self.workload == "kv" { "--keys" } else { "--users" }, &users.to_string()]);
        }
        // `kv` has few objects, and every run that reads writes them once.
        if self.prefilled && self.workload != "kv" {
            command.args(["--prefill", "0"]);
        }
        let output = command.output()?;
        if !output.status.success() {
            return Err(format!("ringwork bench: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let failures = &report["node"]["failures"];
        if failures.as_object().is_some_and(|failures| !failures.is_empty()) {
            // Refused requests are cheap and would distort the ratio.
            return Err(format!("some operations failed: {failures}").into());
        }
        Ok(report)
    }
}
