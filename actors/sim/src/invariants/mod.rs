//! The invariants: one file each, each registering itself. An invariant is checked several times a second during the
//! run, and again at the end, after healing.

use crate::final_check::End;
use crate::world::World;

automod::dir!("src/invariants");

/// A property that every run must satisfy.
pub trait Invariant {
    /// Its name, in reports.
    fn name(&self) -> &'static str;

    /// Checks the invariant during the run, while faults may be active. The error describes the violation.
    fn holds(&mut self, world: &World) -> Result<(), String> {
        let _ = world;
        Ok(())
    }

    /// Checks the invariant after all faults have ended and every key was read at every node.
    fn held(&mut self, world: &World, end: &End) -> Result<(), String> {
        let _ = (world, end);
        Ok(())
    }
}

/// The registration of an invariant: a constructor that is called for each run.
pub struct Promise(pub fn() -> Box<dyn Invariant>);

inventory::collect!(Promise);

/// A new instance of each invariant, sorted by name.
pub fn all() -> Vec<Box<dyn Invariant>> {
    let mut all: Vec<Box<dyn Invariant>> =
        inventory::iter::<Promise>.into_iter().map(|new| (new.0)()).collect();
    all.sort_by_key(|invariant| invariant.name());
    all
}
