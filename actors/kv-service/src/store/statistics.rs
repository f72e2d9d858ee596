//! What Riak's `/stats` says about the requests of a node: totals, and counts and percentiles of the last minute.

use hdrhistogram::Histogram;
use ringwork_kv::{Conflicts, Object};
use ringwork_platform::locks::locked;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// The last minute is kept in this many slices, so that it moves in small steps.
const SLICES: usize = 6;
const SLICE_SECONDS: u64 = 10;

/// The statistics of the nodes in this process. All handles to one node's store count together.
static OF_NODES: Mutex<Vec<(Weak<NodeCore>, Arc<Statistics>)>> = Mutex::new(Vec::new());

/// Events that each have `N` figures.
#[derive(Default)]
pub(crate) struct Events<const N: usize>(Mutex<Recent<N>>);

#[derive(Default)]
struct Recent<const N: usize> {
    total: u64,
    slices: [Option<Slice<N>>; SLICES],
}

struct Slice<const N: usize> {
    number: u64,
    count: u64,
    figures: [Option<Histogram<u32>>; N],
}

impl Events<0> {
    pub(crate) fn add(&self, now: Moment) {
        self.add_with(now, []);
    }
}

impl<const N: usize> Events<N> {
    fn add_with(&self, now: Moment, figures: [Option<u64>; N]) {
        let (number, mut recent) = (now.as_secs() / SLICE_SECONDS, locked(&self.0));
        recent.total += 1;

        let place = &mut recent.slices[number as usize % SLICES];
        place.take_if(|slice| slice.number != number);
        let slice = place.get_or_insert_with(|| Slice {
            number,
            count: 0,
            figures: [(); N].map(|()| Histogram::new(2).ok()),
        });
        slice.count += 1;
        for (histogram, figure) in slice.figures.iter_mut().zip(figures) {
            // It grows as needed, so no figure is out of range.
            let _ = histogram.as_mut().zip(figure).map(|(histogram, figure)| histogram.record(figure));
        }
    }

    /// Adds `name`, `name_total`, and the percentiles under `figures`.
    fn show(&self, now: Moment, name: &str, figures: [&str; N], shown: &mut Map<String, Value>) {
        let (number, recent) = (now.as_secs() / SLICE_SECONDS, locked(&self.0));
        let slices = || recent.slices.iter().flatten().filter(|slice| slice.number + SLICES as u64 > number);
        shown.insert(name.to_owned(), json!(slices().map(|slice| slice.count).sum::<u64>()));
        shown.insert(format!("{name}_total"), json!(recent.total));

        for (place, figure) in figures.into_iter().enumerate() {
            let Ok(mut all) = Histogram::<u32>::new(2) else { continue };
            slices().filter_map(|slice| slice.figures[place].as_ref()).for_each(|slice| _ = all.add(slice));
            shown.insert(format!("{figure}_mean"), json!(all.mean().round() as u64));
            for (suffix, quantile) in [("median", 0.5), ("95", 0.95), ("99", 0.99), ("100", 1.0)] {
                shown.insert(format!("{figure}_{suffix}"), json!(all.value_at_quantile(quantile)));
            }
        }
    }
}

/// The figures of this node's requests, and the queues in which they wait.
#[derive(Default)]
pub(crate) struct Statistics {
    /// With time in microseconds, siblings and size.
    gets: Events<3>,
    puts: Events<1>,
    gets_with_siblings: Counter,
    /// Puts that left more siblings than `kv.siblings_warn`.
    puts_with_many_siblings: Counter,
    pub(super) deletes: Events<0>,
    pub(super) lists: Events<0>,
    pub(super) queries: Events<0>,
    pub(super) jobs: Events<0>,
    pub(super) resends: super::resends::Resends,
    pub(super) job_slots: super::jobs::JobSlots,
    /// The jobs that run or wait.
    pub(super) jobs_active: Arc<AtomicU64>,
    /// Connections for protocol buffers.
    pub(crate) connects: Events<0>,
    pub(crate) connections: Arc<AtomicU64>,
}

/// Counts one of something until it is dropped.
pub(crate) struct Active(Arc<AtomicU64>);

impl Active {
    /// `None` if there are `max` already.
    pub(crate) fn within(count: &Arc<AtomicU64>, max: u64) -> Option<Self> {
        let (before, active) = (count.fetch_add(1, Ordering::Relaxed), Self(count.clone()));
        (before < max).then_some(active)
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn microseconds((begun, now): (Moment, Moment)) -> Option<u64> {
    Some(now.saturating_sub(begun).as_micros() as u64)
}

impl Statistics {
    pub(super) fn of(node: &Arc<NodeCore>) -> Arc<Self> {
        let mut all = locked(&OF_NODES);
        all.retain(|(node, _)| node.strong_count() > 0);
        if let Some((_, known)) = all.iter().find(|(known, _)| known.as_ptr() == Arc::as_ptr(node)) {
            return known.clone();
        }

        let new = Arc::new(Self::default());
        all.push((Arc::downgrade(node), new.clone()));
        new
    }

    /// `time` is the beginning and the end of the request.
    pub(super) fn note_get(&self, time: (Moment, Moment), object: Option<&Object>, conflicts: Conflicts) {
        let object = object.filter(|object| !object.is_dead_in(conflicts));
        let siblings =
            object.map(|object| if conflicts == Conflicts::Siblings { object.len() as u64 } else { 1 });
        if siblings > Some(1) {
            self.gets_with_siblings.increment();
        }
        let bytes =
            object.map(|object| object.siblings().map(|sibling| sibling.content.bytes() as u64).sum());
        self.gets.add_with(time.1, [microseconds(time), siblings, bytes]);
    }

    pub(super) fn note_put(&self, time: (Moment, Moment), has_many_siblings: bool) {
        if has_many_siblings {
            self.puts_with_many_siblings.increment();
        }
        self.puts.add_with(time.1, [microseconds(time)]);
    }

    /// All figures, under Riak's names.
    pub(crate) fn shown(&self, now: Moment) -> Map<String, Value> {
        let mut shown = Map::new();
        let of_gets = ["node_get_fsm_time", "node_get_fsm_siblings", "node_get_fsm_objsize"];
        self.gets.show(now, "node_gets", of_gets, &mut shown);
        self.puts.show(now, "node_puts", ["node_put_fsm_time"], &mut shown);
        for (name, events) in [
            ("node_deletes", &self.deletes),
            ("list_create", &self.lists),
            ("list_fsm_create", &self.lists),
            ("index_fsm_create", &self.queries),
            ("pipeline_create", &self.jobs),
            ("pbc_connects", &self.connects),
        ] {
            events.show(now, name, [], &mut shown);
        }

        let others = [
            ("node_gets_siblings_total", self.gets_with_siblings.value()),
            ("ringwork_puts_many_siblings_total", self.puts_with_many_siblings.value()),
            ("pipeline_active", self.jobs_active.load(Ordering::Relaxed)),
            ("pbc_active", self.connections.load(Ordering::Relaxed)),
        ];
        shown.extend(others.map(|(name, figure)| (name.to_owned(), json!(figure))));
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_last_minute() {
        let (statistics, at) = (Statistics::default(), Moment::from_secs);
        statistics.note_put((at(0), at(5)), false);
        (1..=100).for_each(|us| statistics.note_put((at(30), at(30) + Moment::from_micros(us)), false));
        assert!(statistics.shown(at(40))["node_put_fsm_time_100"].as_u64() >= Some(5_000_000));

        let shown = statistics.shown(at(70));
        let figures = ["node_puts", "node_puts_total", "node_put_fsm_time_median", "node_put_fsm_time_99"];
        assert_eq!(figures.map(|name| shown[name].as_u64().unwrap()), [100, 101, 50, 99]);
    }
}
