//! Connects the collections of a state with their call. serde passes no context, so the thread has it while a state is
//! decoded or encoded. Neither of these awaits.

use super::untyped::Untyped;
use crate::call::api::entity::ElementConversion;
use crate::call::api::state;
use crate::call::wire::growth::{self, Limit, NearLimit};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use crate::store::view::{Changes, View};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// What the conversion of one state may read. It keeps its thread from other keys meanwhile.
const CONVERTED_ROWS_MAX: usize = 100_000;
const CONVERTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Shows the encoded key of a map to an operator.
pub(crate) type ShowKey = fn(&[u8]) -> Option<serde_json::Value>;

/// What a call has changed in its collections.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) rows: Changes,
    /// The elements that were in the state itself before. They may need several entries of the log.
    pub(crate) converted: Changes,
    /// The ids of the collections that had no rows before.
    pub(crate) created: Vec<u64>,
    pub(super) bytes: usize,
    pub(super) converted_bytes: usize,
}

/// The versions that meet in one call.
#[derive(Clone, Copy)]
pub(super) struct Versions {
    pub(super) of_program: u32,
    pub(super) of_state: u32,
    pub(super) conversions: &'static [ElementConversion],
}

/// How much was read of collections.
#[derive(Clone, Copy, Default)]
pub(super) struct Reads {
    rows: usize,
    bytes: usize,
}

impl Reads {
    pub(super) fn with_row(self, bytes: usize) -> Self {
        Self { rows: self.rows + 1, bytes: self.bytes + bytes }
    }

    /// `unconvertible` makes the error for a conversion that reads too much.
    pub(super) fn check(self, unconvertible: impl FnOnce(&str) -> EntityError) -> Result<(), EntityError> {
        if !IS_CONVERTING.get() {
            return growth::READ_ELEMENTS.check(self.rows).and(growth::READ_BYTES.check(self.bytes));
        }
        if self.rows <= CONVERTED_ROWS_MAX && self.bytes <= CONVERTED_BYTES_MAX {
            return Ok(());
        }
        Err(unconvertible(&format!(
            "its `#[convert]` reads more than {CONVERTED_ROWS_MAX} elements or {CONVERTED_BYTES_MAX} bytes. Move \
             the collection as it is, and convert it with `#[convert(from = …, elements = field)]`"
        )))
    }
}

/// The access of one call to the elements of its key.
pub(crate) struct Access {
    pub(crate) view: Rc<View>,
    pub(crate) address: Address,
    call: CallId,
    pub(super) versions: Cell<Versions>,
    read_by_method: Cell<Reads>,
    read_by_conversion: Cell<Reads>,
    pub(crate) near_limit: Cell<Option<NearLimit>>,
    /// Whether the leader should convert the key in the background.
    pub(crate) needs_migration: Cell<bool>,
    /// The collections between [`Pass::Lend`] and [`Pass::TakeBack`].
    pub(super) lent: RefCell<Vec<Untyped>>,
    /// It fails the call even if the method has caught the panic.
    failure: RefCell<Option<EntityError>>,
    pub(crate) collected: RefCell<Collected>,
    /// For each stored map that was decoded.
    pub(crate) key_types: RefCell<Vec<(u64, ShowKey)>>,
}

/// What serde is run for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Makes the state that the method gets.
    Read,
    /// Only compares encodings.
    Compare,
    /// Encodes the state that is to be stored. The first encoding of a collection takes its changes.
    Write,
    /// Collections write all their elements, without the limits of a call.
    Export,
    /// Collections that have rows hand out copies of themselves.
    Lend,
    /// They take on what was changed in those copies.
    TakeBack,
}

type Scope = Option<(Rc<Access>, Pass)>;

thread_local! {
    static SCOPE: RefCell<Scope> = const { RefCell::new(None) };
    static IS_CONVERTING: Cell<bool> = const { Cell::new(false) };
    static ACCESS_COUNT: Cell<usize> = const { Cell::new(0) };
}

/// Exists while a function with `#[convert]` runs.
pub struct Converting {
    was_converting: bool,
}

impl Converting {
    /// Marks this thread until the result is dropped.
    pub fn begin() -> Self {
        Self { was_converting: IS_CONVERTING.replace(true) }
    }
}

impl Drop for Converting {
    fn drop(&mut self) {
        IS_CONVERTING.set(self.was_converting);
    }
}

pub(super) fn is_converting() -> bool {
    IS_CONVERTING.get()
}

/// Whether no call is under way, as in a unit test. Nothing will be stored then, so collections check the limits.
pub(super) fn is_without_node() -> bool {
    ACCESS_COUNT.get() == 0
}

impl Drop for Access {
    fn drop(&mut self) {
        ACCESS_COUNT.set(ACCESS_COUNT.get() - 1);
    }
}

/// Ends a pass when it is dropped.
pub(crate) struct Entered(Scope);

impl Drop for Entered {
    fn drop(&mut self) {
        SCOPE.set(self.0.take());
    }
}

/// For the coding of an element, which cannot have collections.
pub(super) fn leave() -> Entered {
    Entered(SCOPE.take())
}

pub(super) fn current() -> Result<(Rc<Access>, Pass), &'static str> {
    let misplaced = "a `Map` or `Log` can only be part of an entity's state, not of an element, argument, reply or \
        event; use a `Vec` or `BTreeMap` there";
    SCOPE.with_borrow(Clone::clone).ok_or(misplaced)
}

pub(super) fn is_export() -> bool {
    SCOPE.with_borrow(|scope| matches!(scope, Some((_, Pass::Export))))
}

impl Access {
    pub(crate) fn new(view: Rc<View>, address: Address, call: CallId) -> Rc<Self> {
        ACCESS_COUNT.set(ACCESS_COUNT.get() + 1);
        Rc::new(Self {
            view,
            address,
            call,
            versions: Cell::new(Versions { of_program: 1, of_state: 1, conversions: &[] }),
            read_by_method: Cell::default(),
            read_by_conversion: Cell::default(),
            near_limit: Cell::new(None),
            needs_migration: Cell::new(false),
            lent: RefCell::default(),
            failure: RefCell::default(),
            collected: RefCell::default(),
            key_types: RefCell::default(),
        })
    }

    /// Remembers if the call comes near a limit.
    pub(crate) fn measure(&self, limit: Limit, found: usize) {
        if let Some(near) = limit.near(found) {
            self.near_limit.set(Some(near));
        }
    }

    pub(crate) fn enter(self: &Rc<Self>, pass: Pass) -> Entered {
        Entered(SCOPE.replace(Some((self.clone(), pass))))
    }

    pub(crate) fn take_failure(&self) -> Option<EntityError> {
        self.failure.take()
    }

    /// Ends the call after an error. This is no mistake in the code, so it prints nothing.
    pub(crate) fn check<T>(&self, result: Result<T, impl Into<EntityError>>) -> T {
        result.unwrap_or_else(|error| {
            self.failure.borrow_mut().get_or_insert(error.into());
            std::panic::resume_unwind(Box::new(()))
        })
    }

    pub(super) fn count_read(&self, row_bytes: usize) {
        if is_export() {
            return;
        }
        let counter = if IS_CONVERTING.get() { &self.read_by_conversion } else { &self.read_by_method };
        let reads = counter.get().with_row(row_bytes);
        counter.set(reads);
        self.check(reads.check(|why| state::unreadable(self.address.parts(), why)));

        if !IS_CONVERTING.get() {
            self.measure(growth::READ_ELEMENTS, reads.rows);
            self.measure(growth::READ_BYTES, reads.bytes);
        } else if reads.rows > growth::READ_ELEMENTS.most || reads.bytes > growth::READ_BYTES.most {
            // Otherwise each read of the key would convert it again.
            self.needs_migration.set(true);
        }
    }

    /// The rows of a deleted collection stay for a while, so no id may return. A counter would have to outlast its key.
    pub(super) fn new_id(&self) -> u64 {
        let created = &mut self.collected.borrow_mut().created;
        let call = if planted(Mutant::ReuseCollectionId) { CallId::default() } else { self.call };
        let id = xxhash_rust::xxh3::xxh3_64_with_seed(&call.ordered(), created.len() as u64).max(1);
        created.push(id);
        id
    }
}
