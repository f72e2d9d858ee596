//! Runs many seeds in parallel and summarizes their reports.

use crate::disk::Planted;
use crate::world::Report;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Installs a panic hook that suppresses the messages of injected panics.
pub fn quiet_planted_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !info.payload().is::<Planted>() {
            before(info);
        }
    }));
}

/// Runs the seeds on `threads` threads.
pub fn runs(
    seeds: &[u64],
    threads: usize,
    run: &(dyn Fn(u64) -> Report + Sync),
    reproduce: &(dyn Fn(&Report) -> String + Sync),
) -> Vec<Report> {
    let (next, reports) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    let report = run(*seed);
                    if !report.violations.is_empty() {
                        println!("{}{}", summary(&report), reproduce(&report));
                    }
                    reports.lock().unwrap().push(report);
                }
            });
        }
    });
    let mut reports = reports.into_inner().unwrap();
    reports.sort_by_key(|report| report.seed);
    reports
}

/// A summary of a run, followed by its violations.
pub fn summary(report: &Report) -> String {
    let plan = &report.plan;
    let mut text = format!(
        "seed {}: {} on {}+{} nodes, ring of {}, {:?}, faults {:?}; {:.1} virtual seconds, {} requests, {} served, \
         trace {:08x} of {} lines\n",
        report.seed,
        plan.service,
        plan.founders,
        plan.spares,
        plan.ring_size,
        plan.durability,
        report.happened,
        report.lasted.as_secs_f64(),
        report.asked,
        report.completed,
        report.sum.0,
        report.sum.1,
    );
    for violation in &report.violations {
        text.push_str(&format!("  VIOLATED {violation}\n"));
    }
    text
}

/// The number of seeds for a test: `full` with `RINGWORK_TEST_SCALE=full`, which wants an optimized build.
pub fn scaled(quick: u64, full: u64) -> u64 {
    if std::env::var("RINGWORK_TEST_SCALE").is_ok_and(|scale| scale == "full") { full } else { quick }
}
