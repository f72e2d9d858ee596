//! Takes the place of a dependency that nothing uses: see the checker's Cargo.toml.
