//! Whether a program can read what a module has stored, for the check before a deploy. It decodes with the code that a
//! node would use, and runs no handler or command.

use crate::module::outbox::Action;
use crate::module::recovery::{self, Goal, Recovery, Saved};
use crate::module::vnode::{Item, Vnode};
use crate::wire::versioned;

/// What is wrong with a stored item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// Requests for it would fail.
    Unreadable(String),
    /// It can be read, but the author may not have meant what happens then.
    Doubtful(String),
}

/// The result for one item.
#[derive(Default)]
#[non_exhaustive]
pub struct Inspected {
    /// `None` if the item cannot be decoded.
    pub routing_key: Option<Vec<u8>>,
    /// `None` if all is well.
    pub flaw: Option<Flaw>,
    /// What it does, if it is a waiting timer, message or effect. Its receiver has to check that.
    pub action: Option<Action>,
}

/// What commands can do with the data of a module, without its type and without a node.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct DataRules {
    /// The name of the module.
    pub service: &'static str,
    /// See [`Vnode::IS_HAND_WRITTEN`].
    pub is_hand_written: bool,
    /// See [`Vnode::IN_MEMORY`].
    pub is_in_memory: bool,
    /// Checks an item in the encoding of backups.
    pub inspect: fn(&[u8]) -> Inspected,
    /// See [`Vnode::check_message`].
    pub check_message: fn(&str, &[u8]) -> Result<(), String>,
    /// Begins an undelete or a rollback.
    pub begin_recovery: fn(Goal, [Saved; 2]) -> Box<dyn Recovery>,
}

impl DataRules {
    /// Those of `V`.
    pub fn of<V: Vnode>() -> Self {
        Self {
            service: V::SERVICE,
            is_hand_written: V::IS_HAND_WRITTEN,
            is_in_memory: V::IN_MEMORY,
            inspect: inspect::<V>,
            check_message: V::check_message,
            begin_recovery: recovery::begin_for::<V::Item>,
        }
    }
}

fn inspect<V: Vnode>(encoded: &[u8]) -> Inspected {
    let item = match versioned::decode::<V::Item>(encoded) {
        Ok(item) => item,
        Err(why) => return Inspected { flaw: Some(Flaw::Unreadable(why)), ..Inspected::default() },
    };

    let stored = versioned::version_of(encoded);
    let rewritten = recovery::encoded(&item).map_or(stored, |bytes| versioned::version_of(&bytes));
    let is_one_way = || {
        Flaw::Doubtful(format!(
            "items of version {stored} are written as version {rewritten}, which nodes with the old program cannot \
             read; see Earlier::read_and_write"
        ))
    };

    Inspected {
        routing_key: Some(item.routing_key().to_vec()),
        flaw: V::inspect(&item).or_else(|| (rewritten > stored).then(is_one_way)),
        action: V::OUTBOX.and_then(|outbox| outbox.job_in_item(&item)?.action().cloned()),
    }
}
