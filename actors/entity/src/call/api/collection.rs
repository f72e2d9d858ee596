//! [`Map`] and [`Log`]: fields whose elements are rows of their own.
//!
//! The macro does not see the struct, so all happens through serde. In the state a collection is only a [`Handle`].
//! Decoding the state connects it with the key's rows, and encoding it collects the changes: see [`scope`].

mod borrowed;
mod conversion;
mod elements;
mod handle;
mod log;
mod map;
pub(crate) mod scope;
#[cfg(test)]
mod tests;
mod untyped;

pub use borrowed::{ElementMut, MapEntry};
pub use conversion::Collection;
pub(crate) use conversion::{load, load_given};
pub(crate) use handle::{Handle, Shape};
pub use log::Log;
pub use map::Map;
pub(crate) use untyped::{Untyped, change_collections};
