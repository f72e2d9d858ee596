//! A module whose call saves items and sets a timer. The timer starts an effect that says whether it found them all.

use super::sites::{Checked, require};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

#[derive(Clone, PartialEq, Debug, Item)]
pub struct Alarm {
    #[item(key)]
    name: String,
    #[item(id)]
    part: u32,
    is_set: Max<bool>,
}

impl Alarm {
    pub fn parts(name: &str) -> [Self; 4] {
        [0, 1, 2, 3].map(|part| Self { name: name.to_owned(), part, is_set: Max(true) })
    }
}

pub struct Alarms;

impl ItemModule for Alarms {
    const SERVICE: &str = "alarms";
    type Item = Alarm;
    const COMMANDS: &[Runs<Self>] = &[Runs::command::<Step>()];
}

#[derive(Serialize, Deserialize)]
pub enum Step {
    Set {
        after_ms: u64,
    },
    /// Sets only the timer. It reads nothing, and so repairs no replica.
    Wake,
    Ring,
}

#[derive(Serialize, Deserialize)]
pub struct Bell {
    name: String,
    was_set: bool,
}

impl Effect for Bell {
    const NAME: &str = "bell";
}

impl Command<Alarms> for Step {
    const NAME: &str = "step";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Alarms>) -> Result<(), ItemsError> {
        let name = items.key().clone();
        let parts = Alarm::parts(&name);
        let after_ms = match self {
            Step::Set { after_ms } => {
                parts.into_iter().try_for_each(|part| items.save(part).map(drop))?;
                after_ms
            }
            Step::Wake => 0,
            Step::Ring => {
                let was_set = items.list(None, parts.len())? == parts;
                return items.start(Bell { name, was_set }).map(drop);
            }
        };
        items.set_timer("ring", Duration::from_millis(after_ms), Step::Ring).map(drop)
    }
}

/// The effects that have run in either cluster.
#[derive(Default)]
pub struct Bells(Mutex<BTreeMap<String, Vec<bool>>>);

impl Bells {
    pub fn note(&self, bell: Bell) {
        self.0.lock().unwrap().entry(bell.name).or_default().push(bell.was_set);
    }

    pub fn check_rung(&self, name: &str) -> Checked {
        let all = self.0.lock().unwrap();
        let runs = all.get(name).ok_or(format!("{name} has not rung"))?;
        require(!runs.contains(&false), format!("the timer of {name} has missed the data of its call"))
    }

    pub fn check_once(&self) -> Checked {
        let all = self.0.lock().unwrap();
        require(all.len() >= 20, "too few effects have run")?;
        all.iter()
            .try_for_each(|(name, runs)| require(runs.len() == 1, format!("the effect of {name} ran twice")))
    }
}
