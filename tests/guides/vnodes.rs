//! The snippets of docs/vnodes.md that are in no example.

use crate::presence::{Presence, Seen, WhenSeen};
use ringwork::prelude::*;
use ringwork::vnode::{HybridTime, Refusal};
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

async fn seen_in_order(calls: &Service<Presence>, user: String) -> Result<(), Problem> {
    let read = calls.key(user.as_bytes()).read(WhenSeen(user.clone())).await??;
    if read.degraded {
        return Err(Problem::refused(&Refusal::Incomplete));
    }
    let last = read.reply.map_or(HybridTime::default(), |seen| seen.at);
    let at = calls.core().node.stamp_above(last).time;
    let written = calls.key(user.as_bytes()).merge(Seen { user: user.clone(), at }).await?;
    Problem::unless_done(&written, "Send it again")
}
