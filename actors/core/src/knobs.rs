//! Bounds that a simulation may shrink. A run is too short to reach most bounds, so a seed sets some of them to 1, 2 or
//! 3. Results must stay right whatever a bound is. Outside of the simulator every bound has its usual value.

use siphasher::sip::SipHasher13;
use std::cell::Cell;

thread_local! {
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Says whether a simulation runs on this thread.
pub fn set_simulated(is_simulated: bool) {
    IS_SIMULATED.set(is_simulated);
}

/// Whether checks run that are too slow for production: in debug builds and in the simulator.
pub fn checks_all() -> bool {
    cfg!(debug_assertions) || IS_SIMULATED.get()
}

/// Shrinks about half of the bounds on this thread, chosen by the seed. `None` restores them.
pub fn shrink(seed: Option<u64>) {
    SEED.set(seed);
}

/// The value of the bound with this name.
#[inline]
pub fn bound(name: &str, usual: usize) -> usize {
    match SEED.get().map(|seed| SipHasher13::new_with_keys(seed, 0).hash(name.as_bytes()) % 6) {
        Some(small @ 1..=3) => usual.min(small as usize),
        _ => usual,
    }
}

/// How long modules of items keep their removals. No run is as long as the usual time.
pub(crate) mod removals {
    use std::cell::Cell;
    use std::time::Duration;

    thread_local! {
        static KEPT: Cell<Option<Duration>> = const { Cell::new(None) };
    }

    /// Makes modules of items on this thread keep their removals only for this long. `None` restores the usual time.
    pub fn shorten_removals(kept: Option<Duration>) {
        KEPT.set(kept);
    }

    pub(crate) fn kept(usual: Duration) -> Duration {
        KEPT.get().unwrap_or(usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn only_a_seed_shrinks_a_bound() {
        let with = |seed| {
            shrink(seed);
            bound("queue", 32)
        };
        assert_eq!(BTreeSet::from_iter((0..50).map(Some).map(with)), [1, 2, 3, 32].into());
        assert_eq!(with(None), 32);
    }
}
