//! An entity with collections, indexes, ordered messages and a repeating timer, and its version without them.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Push(u64),
    Put(u64, u64),
    Remove(u64),
    Clear,
    Send(String, Vec<Step>),
    SendStrict(String, Vec<Step>),
    SendUnordered(String, Vec<Step>),
    /// Sends a message that takes so many milliseconds.
    SendSlow(String, u64, Vec<Step>),
    /// Declines unless the map has this key.
    Require(u64),
    /// Pushes the time and the missed beats with this period in milliseconds. 0 ends that.
    Every(u64),
    At(u64),
    /// Declines unless the map is empty.
    Beat,
    Delete,
}

/// The log, and the map.
pub(crate) type Content = (Vec<u64>, BTreeMap<u64, u64>);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Shelf {
    log: Log<u64>,
    map: Map<u64, u64>,
}

#[ringwork::entity("shelves", version = 2)]
impl Shelf {
    fn run(&mut self, context: &mut Context, steps: Vec<Step>) -> Result<(), String> {
        let beat = || Self::later().run(vec![Step::Beat]);
        for step in steps {
            match step {
                Step::Push(value) => _ = self.log.push(value),
                Step::Put(key, value) => _ = self.map.insert(key, value),
                Step::Remove(key) => _ = self.map.remove(&key),
                Step::Clear => self.map.clear(),
                Step::Send(to, steps) => context.send(Self::to(to).run(steps)),
                Step::SendStrict(to, steps) => context.send_strict(Self::to(to).run(steps)),
                Step::SendUnordered(to, steps) => context.send_unordered(Self::to(to).run(steps)),
                Step::SendSlow(to, ms, steps) => context.send(Self::to(to).slowly(ms, steps)),
                Step::Require(key) => _ = self.map.get(&key).ok_or("declined")?,
                Step::Every(0) => context.cancel_timer("beat"),
                Step::Every(ms) => context.set_interval("beat", Duration::from_millis(ms), beat()),
                Step::At(ms) => context.set_timer_at("beat", ms, beat()),
                Step::Beat if !self.map.is_empty() => return Err("declined".to_owned()),
                Step::Beat => self.log.extend([context.now_ms(), context.missed_beats()]),
                Step::Delete => context.delete(),
            }
        }
        Ok(())
    }

    async fn slowly(&mut self, context: &mut Context, ms: u64, steps: Vec<Step>) -> Result<(), String> {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        self.run(context, steps)
    }

    fn content(&self) -> Content {
        (self.log.iter().map(|(_, value)| value).collect(), self.map.iter().collect())
    }

    #[index]
    fn by_entry(&self) -> Vec<(u64, u64)> {
        assert!(!self.map.contains_key(&666), "as asked");
        self.map.iter().collect()
    }

    #[index]
    fn by_length(&self) -> usize {
        self.log.len()
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PlainShelf {
    log: Vec<u64>,
    map: BTreeMap<u64, u64>,
}

#[ringwork::entity("shelves")]
impl PlainShelf {
    fn run(&mut self, steps: Vec<Step>) -> Result<(), String> {
        for step in steps {
            match step {
                Step::Push(value) => self.log.push(value),
                Step::Put(key, value) => _ = self.map.insert(key, value),
                other => return Err(format!("{other:?} is for the next version")),
            }
        }
        Ok(())
    }
}

/// It has dropped the map, and the indexes.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct LogShelf {
    log: Log<u64>,
}

#[ringwork::entity("shelves", version = 2)]
impl LogShelf {
    fn push(&mut self, value: u64) {
        self.log.push(value);
    }
}
