//! Chat rooms with a web page. Run `dev`, and open the address of a node in two tabs.

use ringwork::entities::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PAGE_LINES: u64 = 100;
const TEXT_BYTES_MAX: usize = 2000;
const NAME_CHARACTERS_MAX: usize = 64;
const DEFAULT_IDLE_SECONDS: u64 = 5 * 60;

/// The section `[module.rooms]` of the node's settings.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// How long a silent member stays in the room while their page is closed.
    idle_seconds: Option<u64>,
}

/// One message in the history of a room.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Line {
    user: String,
    /// What the user was called then, if their token had a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    text: String,
    at_ms: u64,
}

/// A line with its position in the history.
#[derive(Serialize, Deserialize, JsonSchema)]
struct NumberedLine {
    number: u64,
    #[serde(flatten)]
    line: Line,
}

/// An event that a room publishes to the pages of its members.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Happened<'a> {
    Joined(&'a str),
    Left(&'a str),
    Said(NumberedLine),
}

/// One chat room. Its key is the room's name.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Room {
    members: BTreeSet<String>,
    history: Log<Line>,
    /// The first member, who may remove others.
    owner: Option<String>,
    /// The users whom the owner has banned.
    removed: BTreeSet<String>,
    /// The visitors who have the page open.
    here: BTreeSet<String>,
    /// What members are called. An id from an identity provider is not meant for people.
    names: BTreeMap<String, String>,
}

// Version 1 of this entity stored the history in a `VecDeque`.
// Version 2 stores it in a `Log`. The higher number keeps old programs away from rooms that are converted.
#[ringwork::entity("rooms", events(type = Happened, allow = is_member), version = 2)]
impl Room {
    /// Makes the caller a member. The first member owns the room.
    #[route(allow = is_welcome)]
    fn join(&mut self, context: &mut Context, user: Option<String>) -> Result<(), String> {
        let user = caller(context, user)?;
        if self.owner.is_none() && self.members.is_empty() {
            self.owner = Some(user.clone());
        }

        if let Some(name) = context.visitor().and_then(name_of) {
            self.names.insert(user.clone(), name);
        }

        let is_new = self.members.insert(user.clone());
        if is_new {
            context.publish(Happened::Joined(&user));
        }

        self.leave_when_idle(context, &user);
        Ok(())
    }

    /// Ends the caller's membership. They can join again.
    #[route(allow = is_member)]
    fn leave(&mut self, context: &mut Context, user: Option<String>) -> Result<(), String> {
        let user = caller(context, user)?;
        self.drop_member(context, &user);
        Ok(())
    }

    /// Removes a member, and bans them from joining again.
    #[route(allow = is_owner)]
    fn remove(&mut self, context: &mut Context, user: String) {
        self.drop_member(context, &user);
        self.removed.insert(user);
    }

    /// Adds a line to the history, and publishes it.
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

        let name = self.names.get(&user).cloned();
        let line = Line { user, name, text, at_ms: context.now_ms() };
        let number = self.history.push(line.clone());
        context.publish(Happened::Said(NumberedLine { number, line }));
        Ok(())
    }

    /// Notes that a visitor has opened their first page of this room, or closed their last one.
    #[presence]
    fn seen(&mut self, context: &mut Context, visitor: String, is_here: bool) {
        if is_here {
            self.here.insert(visitor.clone());
        } else {
            self.here.remove(&visitor);
        }

        self.leave_when_idle(context, &visitor);
    }

    /// Returns the members. The route has no `allow`, so it is closed to visitors.
    #[route]
    fn members(&self) -> BTreeSet<String> {
        self.members.clone()
    }

    /// Returns the owner, and each member with whether their page is open.
    #[route(allow = is_member)]
    fn people(&self) -> (Option<String>, Vec<(String, bool)>) {
        let members = self.members.iter().map(|user| (user.clone(), self.here.contains(user)));
        (self.owner.clone(), members.collect())
    }

    /// Returns the names of the members, by their ids.
    #[route(allow = is_member)]
    fn names(&self) -> BTreeMap<String, String> {
        self.names.clone()
    }

    /// Returns the `last` lines of the history. To page backwards, pass the number of a line as `before`.
    #[route(allow = is_member)]
    fn history(&self, last: Option<u64>, before: Option<u64>) -> Vec<NumberedLine> {
        let next_number = self.history.numbers().end;
        let end = before.unwrap_or(next_number).min(next_number);
        let count = last.unwrap_or(PAGE_LINES);
        let start = end.saturating_sub(count);

        let lines = self.history.range(start..end);
        lines.map(|(number, line)| NumberedLine { number, line }).collect()
    }

    /// Removes the room with its history.
    #[route(permission = "close")]
    fn close(&mut self, context: &mut Context) {
        for user in &self.members {
            context.publish(Happened::Left(user));
        }
        context.delete();
    }
}

impl Room {
    /// The guard that admits members.
    fn is_member(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| self.members.contains(visitor.id()))
    }

    /// The guard that admits every visitor who is not banned.
    fn is_welcome(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| !self.removed.contains(visitor.id()))
    }

    /// The guard that admits only the owner.
    fn is_owner(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| self.owner.as_deref() == Some(visitor.id()))
    }

    /// Ends a membership, and tells the other members.
    fn drop_member(&mut self, context: &mut Context, user: &str) {
        let was_member = self.members.remove(user);
        if was_member {
            self.names.remove(user);
            context.cancel_timer(user);
            context.publish(Happened::Left(user));
        }
    }

    /// Restarts the timer that lets an idle member leave. A member whose page is open has no timer.
    fn leave_when_idle(&self, context: &mut Context, user: &str) {
        if self.here.contains(user) || !self.members.contains(user) {
            context.cancel_timer(user);
            return;
        }

        let settings = context.shared::<Settings>();
        let idle = Duration::from_secs(settings.idle_seconds.unwrap_or(DEFAULT_IDLE_SECONDS));
        context.set_timer(user, idle, Self::later().leave(Some(user.to_owned())));
    }
}

/// Returns the user for whom a call acts. A visitor always acts under their own id. Timers and cluster users
/// are not visitors, so they name the user in an argument.
fn caller(context: &Context, user: Option<String>) -> Result<String, String> {
    match (context.visitor(), user) {
        (Some(visitor), None) => Ok(visitor.id().to_owned()),
        (None, Some(user)) => Ok(user),
        _ => Err("either log in as a visitor, or name a user".to_owned()),
    }
}

/// Returns the name in a visitor's token. People choose it themselves, so it is only shown, and decides nothing.
fn name_of(visitor: &Visitor) -> Option<String> {
    let claims = ["name", "preferred_username", "username", "cognito:username"];
    let name: String = claims.into_iter().find_map(|claim| visitor.claim(claim))?;
    Some(name.chars().take(NAME_CHARACTERS_MAX).collect())
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default()
        .entity::<Room>()
        .shared_settings::<Settings>("rooms")
        .public_files("/", include_folder!("rooms-page"));

    ringwork::program::run(modules)
}

#[cfg(test)]
#[path = "../tests/examples/rooms_tests.rs"]
mod tests;
