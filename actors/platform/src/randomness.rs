//! The source of random bytes: the operating system in production, a seed in simulations. Only identities need them; no
//! request draws random bytes.

use crate::locks::locked;
use ringwork_core::module::testing::Draw;
use std::io;
use std::sync::{Arc, Mutex};

/// A source of random bytes. Cheap to clone.
#[derive(Clone)]
pub struct Randomness(Source);

#[derive(Clone)]
enum Source {
    System,
    Seeded(Arc<Mutex<Draw>>),
}

impl Randomness {
    /// The random bytes of the operating system.
    pub fn system() -> Self {
        Self(Source::System)
    }

    /// A source that gives the same bytes for the same seed. For simulations.
    pub fn seeded(seed: u64) -> Self {
        Self(Source::Seeded(Arc::new(Mutex::new(Draw::from_seed(seed)))))
    }

    /// Returns `N` random bytes, or an error if the system has none.
    pub fn bytes<const N: usize>(&self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        match &self.0 {
            Source::System => getrandom::fill(&mut bytes).map_err(io::Error::other)?,
            Source::Seeded(draw) => {
                let mut draw = locked(draw);
                for chunk in bytes.chunks_mut(8) {
                    chunk.copy_from_slice(&draw.bits().to_be_bytes()[..chunk.len()]);
                }
            }
        }
        Ok(bytes)
    }
}
