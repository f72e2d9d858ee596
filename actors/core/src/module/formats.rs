//! The format versions of what two nodes exchange in one request. During a deploy they can differ. This module decides
//! whether a replica may serve the request all the same, before it has done anything.

use crate::module::item::layout::Layout;
use crate::module::item::type_name;
use crate::wire::Wire;
use crate::wire::versioned::{oldest_read, oldest_written};
use serde::{Deserialize, Serialize};
use std::any::TypeId;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The versions of one type that a program reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Versions {
    oldest: u16,
    present: u16,
}

impl Versions {
    const FIRST: Self = Self { oldest: 1, present: 1 };

    const fn of<T: Wire>() -> Self {
        Self { oldest: oldest_read::<T>(), present: T::VERSION }
    }

    /// Whether that program reads any version in which this one writes `T`.
    fn check_readable<T: Wire>(self) -> Result<(), String> {
        if self.oldest <= T::VERSION && oldest_written::<T>() <= self.present {
            return Ok(());
        }
        Err(format!(
            "{} has version {} at this replica, and {} at the asking node; the higher one needs \
             Earlier::read_and_write",
            type_name::<T>(),
            T::VERSION,
            self.present
        ))
    }
}

/// The versions of a request, its reply, and the module's items, in one program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Formats {
    request: Versions,
    reply: Versions,
    item: Versions,
}

impl Formats {
    /// No type has changed yet. A request need not say that.
    pub const FIRST: Self = Self { request: Versions::FIRST, reply: Versions::FIRST, item: Versions::FIRST };

    /// Those of this program.
    pub const fn of<Request: Wire, Reply: Wire, Item: Wire>() -> Self {
        Self {
            request: Versions::of::<Request>(),
            reply: Versions::of::<Reply>(),
            item: Versions::of::<Item>(),
        }
    }

    /// Whether they are [`Self::FIRST`].
    pub const fn is_first(self) -> bool {
        self.request.present == 1 && self.reply.present == 1 && self.item.present == 1
    }

    /// Checks the use of these formats with a release up to 0.3.0, which does not name its own. They are assumed to be
    /// the same, unless this program expects others.
    pub fn check_unnamed(self) -> Result<(), String> {
        let expects_others = [self.request, self.reply, self.item].iter().any(|it| it.oldest < it.present);
        if expects_others {
            return Err("a type with EARLIER needs ringwork 0.4 or later on both nodes".to_owned());
        }
        Ok(())
    }

    /// Checks that a node with these formats understands the reply of this program. `sends_items` says that the reply
    /// also has the items that were changed.
    pub fn check_peer<Request: Wire, Reply: Wire, Item: Wire>(self, sends_items: bool) -> Result<(), String> {
        if self.item.present != Item::VERSION {
            check_raised::<Request, Item>(self.request, self.item)?;
            check_raised::<Reply, Item>(self.reply, self.item)?;
        }
        self.reply.check_readable::<Reply>()?;
        if sends_items { self.item.check_readable::<Item>() } else { Ok(()) }
    }
}

/// A type that contains items changes its format with them. That is easy to forget, and would give wrong values.
fn check_raised<T: Wire, Item: Wire>(theirs: Versions, their_items: Versions) -> Result<(), String> {
    if theirs.present != T::VERSION || !contains::<T, Item>() {
        return Ok(());
    }
    Err(format!(
        "{} contains {}, which has version {} at this replica, and {} at the asking node; it needs a new VERSION too",
        type_name::<T>(),
        type_name::<Item>(),
        Item::VERSION,
        their_items.present
    ))
}

fn contains<Outer: Wire, Inner: Wire>() -> bool {
    thread_local! {
        static KNOWN: RefCell<BTreeMap<TypeId, bool>> = RefCell::default();
    }
    let find = || Layout::compact::<Outer>().contains(&Layout::compact::<Inner>());
    KNOWN.with_borrow_mut(|known| *known.entry(TypeId::of::<(Outer, Inner)>()).or_insert_with(find))
}
