//! Chat rooms with members, a history and push. `POST /rooms/lobby/join` with `{"user": "ann"}`, and follow
//! `GET /rooms/lobby/events` at any node.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

const PAGE_LINES: u64 = 100;
const TEXT_BYTES_MAX: usize = 2000;

/// The section `[module.rooms]`.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    idle_seconds: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Line {
    user: String,
    text: String,
    at_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct NumberedLine {
    number: u64,
    #[serde(flatten)]
    line: Line,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Happened<'a> {
    Joined(&'a str),
    Left(&'a str),
    Said(&'a Line),
}

#[derive(Default, Serialize, Deserialize)]
struct Room {
    members: BTreeSet<String>,
    history: Log<Line>,
}

// Version 1 had the history in a `VecDeque`.
#[ringwork::entity("rooms", events, version = 2)]
impl Room {
    /// Becomes a member, or stays one.
    #[route]
    fn join(&mut self, context: &mut Context, user: String) {
        if self.members.insert(user.clone()) {
            context.publish(Happened::Joined(&user));
        }
        let idle = Duration::from_secs(context.shared::<Settings>().idle_seconds.unwrap_or(300));
        context.set_timer(&user, idle, Self::later().leave(user.clone()));
    }

    #[route]
    fn leave(&mut self, context: &mut Context, user: String) {
        if self.members.remove(&user) {
            context.cancel_timer(&user);
            context.publish(Happened::Left(&user));
        }
    }

    #[route]
    fn say(&mut self, context: &mut Context, user: String, text: String) -> Result<(), String> {
        if !self.members.contains(&user) {
            return Err(format!("{user} is no member"));
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("a text has up to {TEXT_BYTES_MAX} bytes"));
        }
        self.join(context, user.clone());

        let line = Line { user, text, at_ms: context.now_ms() };
        context.publish(Happened::Said(&line));
        self.history.push(line);
        Ok(())
    }

    #[route]
    fn members(&self) -> BTreeSet<String> {
        self.members.clone()
    }

    /// The last lines, or those before the one with a number.
    #[route]
    fn history(&self, last: Option<u64>, before: Option<u64>) -> Vec<NumberedLine> {
        let end = before.unwrap_or(u64::MAX).min(self.history.numbers().end);
        let lines = self.history.range(end.saturating_sub(last.unwrap_or(PAGE_LINES))..end);
        lines.map(|(number, line)| NumberedLine { number, line }).collect()
    }

    /// Removes the room with its history.
    #[route(permission = "close")]
    fn close(&mut self, context: &mut Context) {
        self.members.iter().for_each(|user| context.publish(Happened::Left(user)));
        context.delete();
    }
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().entity::<Room>().shared_settings::<Settings>("rooms"))
}
