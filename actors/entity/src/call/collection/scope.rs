//! Connects the collections of a state with their call. serde passes no context, so the thread has it while a state is
//! decoded or encoded. Neither of these awaits.

use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use crate::store::view::{Changes, View};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// What one call may read of its collections.
const READ_ROWS_MAX: usize = 10_000;
const READ_BYTES_MAX: usize = 16 * 1024 * 1024;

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

/// The access of one call to the elements of its key.
pub(crate) struct Access {
    pub(crate) view: Rc<View>,
    pub(crate) address: Address,
    call: CallId,
    rows_and_bytes_read: Cell<(usize, usize)>,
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
}

type Scope = Option<(Rc<Access>, Pass)>;

thread_local! {
    static SCOPE: RefCell<Scope> = const { RefCell::new(None) };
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
        let (rows_and_bytes_read, failure, collected, key_types) = Default::default();
        Rc::new(Self { view, address, call, rows_and_bytes_read, failure, collected, key_types })
    }

    pub(crate) fn enter(self: &Rc<Self>, pass: Pass) -> Entered {
        Entered(SCOPE.replace(Some((self.clone(), pass))))
    }

    pub(crate) fn take_failure(&self) -> Option<EntityError> {
        self.failure.take()
    }

    /// Ends the call after an error. This is no mistake in the code, so it prints nothing.
    pub(super) fn check<T>(&self, result: Result<T, impl Into<EntityError>>) -> T {
        result.unwrap_or_else(|error| {
            self.failure.borrow_mut().get_or_insert(error.into());
            std::panic::resume_unwind(Box::new(()))
        })
    }

    pub(super) fn count_read(&self, row_bytes: usize) {
        if is_export() {
            return;
        }
        self.rows_and_bytes_read.update(|(rows, bytes)| (rows + 1, bytes + row_bytes));
        let (rows, bytes) = self.rows_and_bytes_read.get();
        self.check(EntityError::limit("elements of collections are read by one call", rows, READ_ROWS_MAX));
        self.check(EntityError::limit("bytes of collections are read by one call", bytes, READ_BYTES_MAX));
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
