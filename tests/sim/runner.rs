//! The command line: runs one seed, many seeds on all processors, or the tests for `cargo test` and `cargo nextest`.

use crate::histories::{self, BUSY, MODULES};
#[cfg(feature = "mutants")]
use crate::plan::{Sought, run_for};
use crate::plan::{plan_of, run};
use ringwork_sim::runs::{quiet_planted_panics, runs, summary};
use ringwork_sim::world::Report;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

/// Which services a run may host.
const SERVICES: [&str; 4] = ["chat", "counter", "presence", "kv"];

/// The command line options.
#[derive(Default)]
struct Wanted {
    seed: Option<u64>,
    seeds: Option<u64>,
    from: u64,
    mutants: bool,
    /// Only this mutant.
    mutant: Option<String>,
    /// Only seeds that host this service.
    service: Option<String>,
    /// The history check of this module, in place of the usual runs.
    history: Option<String>,
}

impl Wanted {
    fn run(&self, seed: u64, readable: bool) -> Report {
        match &self.history {
            Some(module) => histories::run(module, seed, readable),
            None => run(plan_of(seed), readable),
        }
    }

    /// The command that reproduces a failed run.
    fn reproduce(&self, report: &Report) -> String {
        let history = self.history.as_ref().map(|module| format!(" --history {module}")).unwrap_or_default();
        format!("  REPRODUCE: scripts/sim.sh --seed {}{history}\n", report.seed)
    }
}

fn wanted() -> Result<Option<Wanted>, String> {
    let mut arguments = std::env::args().skip(1).peekable();
    let mut wanted = Wanted::default();
    let mut ours = false;
    while let Some(argument) = arguments.next() {
        let (name, given) = match argument.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (argument.clone(), None),
        };
        if name == "--mutants" {
            (ours, wanted.mutants) = (true, true);
            continue;
        }
        if name == "--history" {
            let all = [
                &MODULES[..],
                &BUSY,
                &histories::links::ALL,
                &[
                    "busy",
                    "subscriptions",
                    "broken-path",
                    "chat-keys",
                    "late-copies",
                    "slow-fallback",
                    "missing-parts",
                    "stale-first-replica",
                    "paused-queries",
                    "readers",
                    "deletions",
                    "expiry",
                    "undelete",
                    "rollback",
                ],
            ]
            .concat();
            let module = given.or_else(|| arguments.next()).filter(|name| all.contains(&name.as_str()));
            wanted.history = Some(module.ok_or(format!("--history wants one of {}", all.join(", ")))?);
            ours = true;
            continue;
        }
        if !["--seed", "--seeds", "--from", "--mutant", "--service"].contains(&name.as_str()) {
            continue;
        }
        if name == "--service" {
            let service = given.or_else(|| arguments.next()).filter(|name| SERVICES.contains(&name.as_str()));
            wanted.service = Some(service.ok_or(format!("--service wants one of {}", SERVICES.join(", ")))?);
            continue;
        }
        if name == "--mutant" {
            (ours, wanted.mutants) = (true, true);
            wanted.mutant = given.or_else(|| arguments.next());
            continue;
        }
        ours = true;
        let value = given.or_else(|| arguments.next()).ok_or(format!("{name} wants a number"))?;
        let number = value.parse().map_err(|_| format!("{name} wants a number, not {value:?}"))?;
        match name.as_str() {
            "--seed" => wanted.seed = Some(number),
            "--seeds" => wanted.seeds = Some(number),
            _ => wanted.from = number,
        }
    }
    Ok(ours.then_some(wanted))
}

/// Parses the command line and runs the selected mode.
pub fn main() -> ExitCode {
    quiet_planted_panics();
    match wanted() {
        Ok(Some(Wanted { mutant: Some(mutant), seed: Some(seed), .. })) => one_with(&mutant, seed),
        Ok(Some(Wanted { mutants: true, seeds, from, mutant, service, .. })) => {
            mutants(from, seeds.unwrap_or(50), mutant.as_deref(), service.as_deref())
        }
        Ok(Some(wanted @ Wanted { seed: Some(seed), .. })) => one(|| wanted.run(seed, true)),
        Ok(Some(wanted)) => many(&wanted),
        Ok(None) => crate::tests::main(),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// The first `count` seeds starting at `from`; with `service`, only seeds that host it.
fn seeds(from: u64, count: u64, service: Option<&str>) -> Vec<u64> {
    let hosts = |seed: &u64| service.is_none_or(|service| plan_of(*seed).service == service);
    (from..).filter(hosts).take(count as usize).collect()
}

/// Makes one run and prints its trace.
fn one(run: impl FnOnce() -> Report) -> ExitCode {
    // With RUST_LOG the nodes' own log comes between the lines of the trace.
    if let Ok(filter) = std::env::var("RUST_LOG") {
        let log =
            tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(std::io::stderr);
        log.with_ansi(false).init();
    }
    let report = run();
    for line in &report.text {
        println!("{line}");
    }
    println!("{}", summary(&report));
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(feature = "mutants")]
fn all_mutants() -> impl Iterator<Item = Sought> {
    use ringwork_core::mutant::Mutant;
    let of_histories = Mutant::OF_HISTORIES.iter().map(|(mutant, module)| (*mutant, Some(*module)));
    of_histories.chain(Mutant::ALL.map(|mutant| (mutant, None)))
}

/// Runs one seed with a mutant and prints its trace.
#[cfg(feature = "mutants")]
fn one_with(name: &str, seed: u64) -> ExitCode {
    use ringwork_core::mutant::plant;
    let Some(sought) = all_mutants().find(|(mutant, _)| name == format!("{mutant:?}")) else {
        let known: std::collections::BTreeSet<_> = all_mutants().map(|(mutant, _)| mutant).collect();
        eprintln!("no planted fault is named {name}; there are {known:?}");
        return ExitCode::from(2);
    };
    plant(Some(sought.0));
    one(|| run_for(sought, seed, true))
}

#[cfg(not(feature = "mutants"))]
fn one_with(_: &str, _: u64) -> ExitCode {
    mutants(0, 0, None, None)
}

fn many(wanted: &Wanted) -> ExitCode {
    let seeds = seeds(wanted.from, wanted.seeds.unwrap_or(1), wanted.service.as_deref());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let reports = runs(&seeds, threads, &|seed| wanted.run(seed, false), &|report| wanted.reproduce(report));
    let took = cpu_time();
    let failed: Vec<&Report> = reports.iter().filter(|report| !report.violations.is_empty()).collect();
    let virtual_time: Duration = reports.iter().map(|report| report.lasted).sum();
    let (asked, completed): (usize, usize) =
        reports.iter().fold((0, 0), |sum, report| (sum.0 + report.asked, sum.1 + report.completed));
    let mut happened: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, times) in reports.iter().flat_map(|report| &report.happened) {
        *happened.entry(name).or_default() += times;
    }
    println!(
        "{} seeds from {} to {}, {} failed; {} virtual seconds in {:.1} s of CPU time on {threads} threads: {:.0} \
         a core-second; {asked} requests, {completed} served",
        seeds.len(),
        seeds.first().copied().unwrap_or_default(),
        seeds.last().copied().unwrap_or_default(),
        failed.len(),
        virtual_time.as_secs(),
        took.as_secs_f64(),
        virtual_time.as_secs_f64() / took.as_secs_f64(),
    );
    println!("faults: {happened:?}");
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The CPU time of this process, with a resolution of 10 ms. Unlike elapsed time, it does not depend on other load on
/// the machine. Returns one second if there is no `/proc`.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Duration::from_millis(if ticks == 0 { 1000 } else { ticks * 10 })
}

/// Enables each mutant in turn and prints the seed that detects it. Unless `service` is given, a mutant that affects
/// only one service is tested with the seeds that host it.
#[cfg(feature = "mutants")]
fn mutants(from: u64, most: u64, only: Option<&str>, service: Option<&str>) -> ExitCode {
    use ringwork_core::mutant::plant;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU64, Ordering};
    let found: Mutex<BTreeMap<Sought, String>> = Mutex::default();
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(sought) = all_mutants().nth(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    let (mutant, history) = sought;
                    if only.is_some_and(|only| only != format!("{mutant:?}")) {
                        continue;
                    }
                    plant(Some(mutant));
                    let mut of = seeds(from, most, service.or(mutant.service()));
                    if let Some(turn) = BUSY.iter().position(|busy| Some(*busy) == history) {
                        // The seeds that `--history busy` runs for this module.
                        let is_its_turn = |seed: &u64| *seed as usize % BUSY.len() == turn;
                        of = (from..).filter(is_its_turn).take(most as usize).collect();
                    }
                    let caught = of.iter().zip(1..).find_map(|(seed, runs)| {
                        let report = run_for(sought, *seed, false);
                        // A run that also fails without the planted fault shows nothing about it.
                        let is_its_cause = |_: &&String| {
                            plant(None);
                            let without = run_for(sought, *seed, false);
                            plant(Some(mutant));
                            if !without.violations.is_empty() {
                                println!("fails without {mutant:?}, too: {}", summary(&without));
                            }
                            without.violations.is_empty()
                        };
                        report.violations.first().filter(is_its_cause).map(|violation| {
                            let violation: String = violation.chars().take(110).collect();
                            format!("seed {seed}, after {runs}: {violation}")
                        })
                    });
                    plant(None);
                    let text = caught.unwrap_or_else(|| "NOT FOUND".to_owned());
                    let place = history.map(|module| format!(" in {module}")).unwrap_or_default();
                    println!("{mutant:?}{place}: {text}");
                    found.lock().unwrap().insert(sought, text);
                }
            });
        }
    });
    let found = found.into_inner().unwrap();
    let missed = found.values().filter(|text| *text == "NOT FOUND").count();
    println!("{} of {} planted faults were found within {most} seeds", found.len() - missed, found.len());
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(not(feature = "mutants"))]
fn mutants(_: u64, _: u64, _: Option<&str>, _: Option<&str>) -> ExitCode {
    eprintln!("planted faults are compiled in only with the feature: scripts/sim.sh --mutants");
    ExitCode::from(2)
}
