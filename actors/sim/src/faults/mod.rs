//! The faults: one file per kind, each registering itself. A kind defines how to inject the fault once and undo it
//! after a while. Time, place and frequency are drawn from the seed.

use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

automod::dir!("src/faults");

/// One kind of fault.
pub trait Fault: Sync {
    /// Its name, in plans and in reports.
    fn name(&self) -> &'static str;
    /// Whether the counters of a run with only this kind of fault show that it had an effect.
    fn is_seen_in(&self, evidence: &Evidence) -> bool;
    /// Injects the fault, waits for its duration with [`World::while_faults`], which returns early when the fault phase
    /// ends, and undoes it. Returns false if the fault has had no effect yet.
    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a>;
}

/// Counters of the effects of a run's faults, by name.
pub type Evidence = BTreeMap<&'static str, u64>;

/// A fault in progress.
pub type Happening<'a> = std::pin::Pin<Box<dyn Future<Output = bool> + 'a>>;

/// The registration of a kind of fault.
pub struct Kind(pub &'static dyn Fault);

inventory::collect!(Kind);

/// All kinds, sorted by name.
pub fn all() -> Vec<&'static dyn Fault> {
    let mut all: Vec<&'static dyn Fault> = inventory::iter::<Kind>.into_iter().map(|kind| kind.0).collect();
    all.sort_by_key(|fault| fault.name());
    all
}

/// A random duration from `least_ms` to `most_ms`.
pub fn between(draw: &mut Draw, least_ms: u64, most_ms: u64) -> Duration {
    Duration::from_millis(least_ms + draw.below(most_ms - least_ms + 1))
}

/// How long a part of the network is cut off. Some cuts outlast the tombstones of a run, and the age at which a write
/// is refused.
fn duration_of_cut(draw: &mut Draw) -> Duration {
    let most_ms = if draw.one_in(4) { 40_000 } else { 12_000 };
    between(draw, 200, most_ms)
}
