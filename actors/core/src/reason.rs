//! The only parts of error messages on which behaviour depends.
//!
//! Released nodes send and store errors as text, and cannot read a new variant of an error. So where code has to decide
//! by an error, its text has a fixed phrase. **These phrases are wire format, and never change.** This file writes them
//! and recognizes them. All other code matches on [`Reason`], and may reword the rest of a message freely.

use std::fmt;

/// Why something has failed, as far as any code has to know. Its `Display` is its phrase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The call has crashed or blocked a node before.
    Quarantined,
    /// The actor of a replica has ended during the call.
    ActorEnded,
    /// A replica has answered, but not in a form that this program reads.
    AnswerUnreadable,
    /// The program of a replica does not understand a message for its actor.
    MessageUnreadable,
    /// A coordinator should repeat its read.
    HintsMoved,
    /// A listing should wait for the replica.
    CatchingUp,
    /// A method has run again, and has not made the same calls to other keys.
    DifferingRun,
    /// The leader cannot decode the arguments of a call.
    ArgumentsUnreadable,
    /// The cause is the node, and not the call or its key.
    StoreUnreadable,
    /// The leader cannot decode the state of the key.
    StateUnreadable,
    /// The call would lose a field of the state. Other calls to the key may succeed.
    UnknownField,
    /// The state of the key has a later version than the leader's program.
    LaterState,
    /// The leader lacks a method, an argument or a guard that the caller's node has.
    OtherVersion,
    /// A key has reached a limit by growing. [`beyond_limit`] writes the text.
    Outgrown(Growth),
    /// The groups of entities do not exist yet.
    BeingCreated,
    /// The outcome of a call is unknown.
    NoAnswerInTime,
    /// The receipt of a message may have been removed.
    MessageTooOld,
    /// The same for the call of a workflow.
    CallTooOld,
    /// The author's code has panicked for lack of a shared value.
    NotShared,
    /// The refusal already says that the request has had no effect.
    NothingWritten,
    /// The message about a damaged store already says what the operator can do.
    WayOut,
    /// The target of a link has a definition that its source lacks.
    OnlyThere,
    /// The route is served at the node's other address.
    OperatorsAddress,
    /// Releases without replication ask for this permission at routes that they do not know.
    NeedsAdminChange,
}

/// A limit that depends on what the key of an entity has stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // `what` describes each
pub enum Growth {
    StateBytes,
    ReplyBytes,
    ElementBytes,
    ReadElements,
    ReadBytes,
    WrittenBytes,
    Terms,
    Runs,
    Effects,
}

/// Where a phrase stands in its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Whole,
    Start,
    End,
    Anywhere,
}

const UP_TO: &str = ": up to ";
const ARE_ALLOWED: &str = " are allowed";
const LINE: &str = "line ";

impl Reason {
    /// If a text has several phrases, the first of these counts.
    pub const ALL: [Self; 32] = [
        Self::Quarantined,
        Self::ActorEnded,
        Self::AnswerUnreadable,
        Self::MessageUnreadable,
        Self::HintsMoved,
        Self::CatchingUp,
        Self::DifferingRun,
        Self::ArgumentsUnreadable,
        Self::StoreUnreadable,
        Self::StateUnreadable,
        Self::UnknownField,
        Self::BeingCreated,
        Self::NoAnswerInTime,
        Self::MessageTooOld,
        Self::CallTooOld,
        Self::LaterState,
        Self::OtherVersion,
        Self::Outgrown(Growth::StateBytes),
        Self::Outgrown(Growth::ReplyBytes),
        Self::Outgrown(Growth::ElementBytes),
        Self::Outgrown(Growth::ReadElements),
        Self::Outgrown(Growth::ReadBytes),
        Self::Outgrown(Growth::WrittenBytes),
        Self::Outgrown(Growth::Terms),
        Self::Outgrown(Growth::Runs),
        Self::Outgrown(Growth::Effects),
        Self::NothingWritten,
        Self::OnlyThere,
        Self::NotShared,
        Self::WayOut,
        Self::OperatorsAddress,
        Self::NeedsAdminChange,
    ];

    const fn pinned(self) -> (Place, &'static str) {
        use Place::{Anywhere, End, Start, Whole};
        match self {
            Self::Quarantined => (Start, "quarantined: "),
            Self::ActorEnded => (Start, "the actor has "),
            Self::AnswerUnreadable => (Start, "the answer of a replica cannot be read: "),
            Self::MessageUnreadable => (Start, "a replica does not understand the message: "),
            Self::HintsMoved => (Whole, "hints have just been moved"),
            Self::CatchingUp => {
                (Whole, "a node has failed, and this replica is still being compared with the others")
            }
            Self::DifferingRun => (Start, "the method has run again, and differently: "),
            Self::ArgumentsUnreadable => (Start, "the arguments of "),
            Self::StoreUnreadable => (Start, "the store cannot be read: "),
            Self::StateUnreadable => (Start, "this version cannot read the state"),
            Self::UnknownField => (Start, "this program does not know the field"),
            Self::LaterState => (End, "finish the upgrade"),
            Self::OtherVersion => (Anywhere, "does it run another version?"),
            Self::Outgrown(growth) => (End, growth.what()),
            Self::BeingCreated => (Whole, "the groups of entities are being created"),
            Self::NoAnswerInTime => (Whole, "no answer in time: the call may have taken effect"),
            Self::MessageTooOld => (Whole, "it is too old to tell whether it has been delivered"),
            Self::CallTooOld => {
                (Whole, "it is too old to tell whether it has taken effect; 'entities retry' makes it again")
            }
            Self::NotShared => (Anywhere, "is shared"),
            Self::NothingWritten => (End, "; nothing was written"),
            Self::WayOut => (Anywhere, "Way out"),
            Self::OnlyThere => (End, "only there"),
            Self::OperatorsAddress => (Anywhere, "operators_address"),
            Self::NeedsAdminChange => (Anywhere, "admin.change"),
        }
    }

    /// The words that a message with this reason must have.
    pub const fn phrase(self) -> &'static str {
        self.pinned().1
    }

    /// The reason that a message gives, if it is one of these.
    pub fn of(message: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.is_given_by(message))
    }

    fn is_given_by(self, message: &str) -> bool {
        match (self, self.pinned()) {
            (Self::Outgrown(_), (_, what)) => counted_in(message).is_some_and(|text| text.ends_with(what)),
            (_, (Place::Whole, phrase)) => message == phrase,
            (_, (Place::Start, phrase)) => message.starts_with(phrase),
            (_, (Place::End, phrase)) => message.ends_with(phrase),
            (_, (Place::Anywhere, phrase)) => message.contains(phrase),
        }
    }

    /// Whether a text has a message with this reason anywhere in it, such as after the name of a node.
    pub fn is_quoted_in(self, text: &str) -> bool {
        text.contains(self.phrase())
    }

    /// A message without this reason's phrase at its end.
    pub fn taken_off(self, message: &str) -> &str {
        debug_assert_eq!(self.pinned().0, Place::End, "{self:?} stands elsewhere");
        message.strip_suffix(self.phrase()).unwrap_or(message)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phrase())
    }
}

impl Growth {
    /// What is counted, for [`beyond_limit`].
    pub const fn what(self) -> &'static str {
        match self {
            Self::StateBytes => "bytes of state",
            Self::ReplyBytes => "bytes in a reply",
            Self::ElementBytes => "bytes in an element of a collection",
            Self::ReadElements => "elements of collections are read by one call",
            Self::ReadBytes => "bytes of collections are read by one call",
            Self::WrittenBytes => "or more bytes of collections are written by one call",
            Self::Terms => "terms of one key",
            Self::Runs => "runs of one key",
            Self::Effects => "events, timers, messages and effects in one call",
        }
    }
}

/// The message for a count that is beyond its limit, such as "101 runs of one key: up to 100 are allowed".
pub fn beyond_limit(found: usize, what: &str, most: usize) -> String {
    format!("{found} {what}{UP_TO}{most}{ARE_ALLOWED}")
}

/// The part of such a message before its limit.
fn counted_in(message: &str) -> Option<&str> {
    let (counted, most) = message.strip_suffix(ARE_ALLOWED)?.rsplit_once(UP_TO)?;
    most.parse::<usize>().is_ok().then_some(counted)
}

/// A message about one line of a request's body.
pub fn at_line(line: impl fmt::Display, message: impl fmt::Display) -> String {
    format!("{LINE}{line}: {message}")
}

/// The reverse of [`at_line`].
pub fn line_of(message: &str) -> Option<(usize, &str)> {
    let (line, rest) = message.strip_prefix(LINE)?.split_once(": ")?;
    Some((line.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages as released nodes send or store them.
    const RELEASED: [(&str, Reason); 23] = [
        ("quarantined: deposit has crashed n1. See the command 'quarantine list'", Reason::Quarantined),
        ("the actor has panicked: oops", Reason::ActorEnded),
        ("the answer of a replica cannot be read: it ends early", Reason::AnswerUnreadable),
        ("a replica does not understand the message: it ends early", Reason::MessageUnreadable),
        ("hints have just been moved", Reason::HintsMoved),
        ("a node has failed, and this replica is still being compared with the others", Reason::CatchingUp),
        ("the method has run again, and differently: it has made fewer calls", Reason::DifferingRun),
        ("the arguments of deposit cannot be read: no number", Reason::ArgumentsUnreadable),
        ("the store cannot be read: a block is damaged", Reason::StoreUnreadable),
        ("this version cannot read the state of accounts \"ann\", which is kept: x", Reason::StateUnreadable),
        (
            "this program does not know the field \"x\", and cannot keep it in this call; finish the upgrade",
            Reason::UnknownField,
        ),
        (
            "the state of accounts \"ann\" has version 2, and its leader runs version 1; finish the upgrade",
            Reason::LaterState,
        ),
        ("node n1 has no method pay of accounts; does it run another version?", Reason::OtherVersion),
        ("the groups of entities are being created", Reason::BeingCreated),
        ("no answer in time: the call may have taken effect", Reason::NoAnswerInTime),
        ("it is too old to tell whether it has been delivered", Reason::MessageTooOld),
        (
            "it is too old to tell whether it has taken effect; 'entities retry' makes it again",
            Reason::CallTooOld,
        ),
        ("no Mailer is shared: register it with `.shared(|| …)`", Reason::NotShared),
        ("too few replicas answered; nothing was written", Reason::NothingWritten),
        ("the journal is damaged. Way out: restore data from a backup", Reason::WayOut),
        ("bucket prices exists only there", Reason::OnlyThere),
        ("operator routes are served at another address, http.operators_address", Reason::OperatorsAddress),
        ("user ann lacks the permission admin.change", Reason::NeedsAdminChange),
    ];

    const RELEASED_LIMITS: [(&str, Growth); 9] = [
        ("bytes of state", Growth::StateBytes),
        ("bytes in a reply", Growth::ReplyBytes),
        ("bytes in an element of a collection", Growth::ElementBytes),
        ("elements of collections are read by one call", Growth::ReadElements),
        ("bytes of collections are read by one call", Growth::ReadBytes),
        ("or more bytes of collections are written by one call", Growth::WrittenBytes),
        ("terms of one key", Growth::Terms),
        ("runs of one key", Growth::Runs),
        ("events, timers, messages and effects in one call", Growth::Effects),
    ];

    #[test]
    fn released_messages_keep_their_reasons() {
        assert_eq!(RELEASED.len() + RELEASED_LIMITS.len(), Reason::ALL.len());
        for (message, reason) in RELEASED {
            assert_eq!(Reason::of(message), Some(reason), "{message}");
        }
        for (what, growth) in RELEASED_LIMITS {
            let message = format!("101 {what}: up to 100 are allowed");
            assert_eq!(beyond_limit(101, growth.what(), 100), message);
            assert_eq!(Reason::of(&message), Some(Reason::Outgrown(growth)));
        }
        assert_eq!(line_of("line 7: no field x: y"), Some((7, "no field x: y")));
        assert_eq!(at_line(7, "no field"), "line 7: no field");
    }

    #[test]
    fn the_rest_of_a_message_can_be_reworded() {
        for (_, reason) in RELEASED {
            let reworded = match reason.pinned().0 {
                Place::Whole => continue,
                Place::Start => format!("{reason}other words"),
                Place::End => format!("other words {reason}"),
                Place::Anywhere => format!("other {reason} words"),
            };
            assert_eq!(Reason::of(&reworded), Some(reason));
        }
    }

    #[test]
    fn other_messages_have_no_reason() {
        let others = [
            "",
            "indexes need a newer release of ringwork on n2; finish the upgrade first",
            "300 bytes in a key: up to 255 are allowed",
            "runs of one key",
            "the key \"quarantined: \" does not exist",
        ];
        assert_eq!(others.map(Reason::of), [None; 5]);
    }
}
