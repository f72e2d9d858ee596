//! The snippets of docs/vnodes.md that are in no example.

use ringwork::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct LevelV1(u32);

impl Wire for LevelV1 {}

#[derive(Serialize, Deserialize)]
struct Level(i64);

impl Wire for Level {
    const VERSION: u16 = 2;
    const EARLIER: Option<Earlier<Self>> = Some(Earlier::read_and_write::<LevelV1>());
}

impl From<LevelV1> for Level {
    fn from(old: LevelV1) -> Self {
        Self(old.0.into())
    }
}

impl TryFrom<&Level> for LevelV1 {
    type Error = std::num::TryFromIntError;

    fn try_from(new: &Level) -> Result<Self, Self::Error> {
        new.0.try_into().map(Self)
    }
}
