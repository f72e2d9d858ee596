//! Chat rooms with a web page. Run `dev`, and open the address of a node in two tabs.

use ringwork::entities::*;
use schemars::JsonSchema;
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

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Line {
    user: String,
    text: String,
    at_ms: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct NumberedLine {
    number: u64,
    #[serde(flatten)]
    line: Line,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Happened<'a> {
    Joined(&'a str),
    Left(&'a str),
    Said(NumberedLine),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Room {
    members: BTreeSet<String>,
    history: Log<Line>,
    owner: Option<String>,
    removed: BTreeSet<String>,
    here: BTreeSet<String>,
}

// Version 1 had the history in a `VecDeque`.
#[ringwork::entity("rooms", events(type = Happened, allow = is_member), version = 2)]
impl Room {
    /// Becomes a member, or stays one. The first one owns the room.
    #[route(allow = is_welcome)]
    fn join(&mut self, context: &mut Context, user: Option<String>) -> Result<(), String> {
        let user = caller(context, user)?;
        self.owner = self.owner.take().or(self.members.is_empty().then(|| user.clone()));
        if self.members.insert(user.clone()) {
            context.publish(Happened::Joined(&user));
        }
        self.leave_when_idle(context, &user);
        Ok(())
    }

    #[route(allow = is_member)]
    fn leave(&mut self, context: &mut Context, user: Option<String>) -> Result<(), String> {
        caller(context, user).map(|user| self.drop_member(context, &user))
    }

    /// Removes a member for good.
    #[route(allow = is_owner)]
    fn remove(&mut self, context: &mut Context, user: String) {
        self.drop_member(context, &user);
        self.removed.insert(user);
    }

    #[route(allow = is_member)]
    fn say(&mut self, context: &mut Context, user: Option<String>, text: String) -> Result<(), String> {
        let user = caller(context, user)?;
        if !self.members.contains(&user) {
            return Err(format!("{user} is no member"));
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("a text has up to {TEXT_BYTES_MAX} bytes"));
        }
        self.leave_when_idle(context, &user);

        let line = Line { user, text, at_ms: context.now_ms() };
        let number = self.history.push(line.clone());
        context.publish(Happened::Said(NumberedLine { number, line }));
        Ok(())
    }

    #[presence]
    fn seen(&mut self, context: &mut Context, visitor: String, is_here: bool) {
        match is_here {
            true => self.here.insert(visitor.clone()),
            false => self.here.remove(&visitor),
        };
        self.leave_when_idle(context, &visitor);
    }

    #[route]
    fn members(&self) -> BTreeSet<String> {
        self.members.clone()
    }

    /// The owner, and each member with whether their page is open.
    #[route(allow = is_member)]
    fn people(&self) -> (Option<String>, Vec<(String, bool)>) {
        (self.owner.clone(), self.members.iter().map(|it| (it.clone(), self.here.contains(it))).collect())
    }

    /// The last lines, or those before the one with a number.
    #[route(allow = is_member)]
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

impl Room {
    fn is_member(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| self.members.contains(visitor.id()))
    }

    fn is_welcome(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| !self.removed.contains(visitor.id()))
    }

    fn is_owner(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| self.owner.as_deref() == Some(visitor.id()))
    }

    fn drop_member(&mut self, context: &mut Context, user: &str) {
        if self.members.remove(user) {
            context.cancel_timer(user);
            context.publish(Happened::Left(user));
        }
    }

    fn leave_when_idle(&self, context: &mut Context, user: &str) {
        if self.here.contains(user) || !self.members.contains(user) {
            return context.cancel_timer(user);
        }
        let idle = Duration::from_secs(context.shared::<Settings>().idle_seconds.unwrap_or(300));
        context.set_timer(user, idle, Self::later().leave(Some(user.to_owned())));
    }
}

/// A visitor acts under their own name. Timers and the cluster's users name somebody.
fn caller(context: &Context, user: Option<String>) -> Result<String, String> {
    let visitor = context.visitor().map(|visitor| visitor.id().to_owned());
    visitor.xor(user).ok_or_else(|| "either log in as a visitor, or name a user".to_owned())
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default().entity::<Room>().shared_settings::<Settings>("rooms");
    ringwork::program::run(modules.public_files("/", include_folder!("rooms-page")))
}

#[cfg(test)]
#[path = "../tests/examples/rooms_tests.rs"]
mod tests;
