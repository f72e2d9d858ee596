//! Samples the latency of random memory reads while the suite runs. The figure describes the machine, not the nodes,
//! and helps when comparing two tables. It does not explain the ratios: round by round, it did not predict the cost of
//! a single node's sends (docs/performance.md).

use crate::node::now;
use crate::table::median;
use std::cell::RefCell;
use std::hint::black_box;

/// 64 MiB, more than fits in a CPU cache.
const PLACES: usize = 1 << 24;
const STEPS: u32 = 200_000;

/// A memory latency probe and its samples.
pub struct Memory {
    /// Each element holds the index of the next one; together they form one cycle.
    circle: Vec<u32>,
    looks: RefCell<Vec<(&'static str, f64)>>,
    part: RefCell<&'static str>,
}

impl Memory {
    /// Builds one cycle through all elements, in an unpredictable order (Sattolo 1986).
    pub fn new() -> Self {
        let mut circle: Vec<u32> = (0..PLACES as u32).collect();
        let mut drawn = 0x9e37_79b9_7f4a_7c15_u64;
        for place in (1..PLACES).rev() {
            drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            circle.swap(place, (drawn >> 33) as usize % place);
        }
        Self { circle, looks: RefCell::default(), part: RefCell::new("") }
    }

    /// Sets the part of the suite that later samples belong to.
    pub fn begin(&self, part: &'static str) {
        self.part.replace(part);
    }

    /// Takes a sample by following the cycle for a few milliseconds.
    pub fn look(&self) {
        let begun = now();
        let mut place = 0;
        for _ in 0..STEPS {
            place = self.circle.get(place as usize).copied().unwrap_or_default();
        }
        black_box(place);
        let took_ns = (now() - begun).as_secs_f64() * 1e9 / f64::from(STEPS);
        self.looks.borrow_mut().push((*self.part.borrow(), took_ns));
    }

    /// Nanoseconds per read: the median of all samples, and a text with the median of each part.
    pub fn found(&self) -> Option<(f64, String)> {
        let looks = self.looks.borrow();
        let mut parts: Vec<&str> = looks.iter().map(|(part, _)| *part).collect();
        parts.dedup();
        let of = |wanted: &str| {
            let ns = looks.iter().filter(|(part, _)| *part == wanted).map(|(_, ns)| *ns).collect();
            median(ns).map(|ns| format!("{wanted} {ns:.0}"))
        };
        let words: Vec<String> = parts.into_iter().filter_map(of).collect();
        Some((median(looks.iter().map(|(_, ns)| *ns).collect())?, words.join(", ")))
    }
}
