//! What the code of `#[entity]` refers to.
//!
//! The compiler prefers a type's own method to that of a trait. So [`Type`] tells a `Result` from other types, also
//! under an alias, and a type with a schema from one without.

pub use crate::call::api::context::Context;
pub use crate::call::api::entity::{Entity, Message, State, Target, Value};
pub use crate::call::api::method::{Handle, Method};
pub use crate::service::routes::{MethodRoute, Registered as Hosted, Routed, describe};
pub use ringwork_http::front::openapi::Described;
pub use ringwork_server::declare;
use ringwork_server::modules::DashboardView;
pub use ringwork_server::modules::Permissions;
use schemars::JsonSchema;
pub use schemars::SchemaGenerator;
use serde::Serialize;
use std::marker::PhantomData;
pub use {serde, serde_json};

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
pub mod internal {
    pub use crate::call::api::client::Entities;
    pub use crate::call::api::collection::Collection;
    pub use crate::call::api::collection::scope::Converting;
    pub use crate::call::api::defaults::{header_of_defaults, without_last_default};
    pub use crate::call::api::entity::{ElementConversion, Index};
    pub use crate::call::api::entity::{OwnKey, RunCall};
    pub use crate::call::api::flow::step_error::{ConvertsAnyError, ConvertsByFrom, ErrorType};
    pub use crate::call::api::flow::{Ending, Flow, Start, Workflow};
    pub use crate::call::api::following::event;
    pub use crate::call::api::method::apply;
    pub use crate::call::api::method::{Allow, Guarding, TellPresence};
    pub use crate::call::api::query::{IndexQuery, Indexed, query};
    pub use crate::call::api::state::has_non_finite_number;
    pub use crate::call::wire::fields::Fields;
    pub use crate::error::EntityError;
    pub use crate::service::catalog::OpenEntity;
    pub use crate::service::routes::index::{IndexRoute, TermField};
    pub use crate::service::routes::placement::PLACEMENT_HEADER;
    pub use crate::service::routes::{DEFAULTS_HEADER, Registered};
    pub use ringwork_core::module::entries::decode;
    pub use ringwork_core::wire::WireError;
    pub use ringwork_server::modules::{DeclaringCrate, HasSockets};
    pub use ringwork_server::traces::outer_traceparent;
}

/// The dashboard has this view if the program has an entity.
pub const VIEW: DashboardView =
    DashboardView::new("entities", "Entities", include_str!("dashboard.html"), include_str!("dashboard.js"));

/// Does not compile for other types.
pub const fn is_value<T: Value>() {}

/// Like [`is_value`].
pub const fn is_state<T: State>() {}

/// The type of an argument or a reply.
pub struct Type<T>(PhantomData<T>);

impl<T> Type<T> {
    /// Its only value.
    pub const OF: Self = Self(PhantomData);
}

impl<T: Serialize, E: Serialize> Type<Result<T, E>> {
    /// It is one.
    pub fn is_result(&self) -> bool {
        true
    }

    /// Whether the call is undone.
    pub fn is_error(&self, reply: &Result<T, E>) -> bool {
        reply.is_err()
    }

    /// The body of the HTTP answer.
    pub fn json(&self, reply: &Result<T, E>) -> serde_json::Result<Vec<u8>> {
        reply.as_ref().map_or_else(serde_json::to_vec, serde_json::to_vec)
    }

    /// The type of that body after a success.
    pub fn success(&self) -> Type<T> {
        Type::OF
    }

    /// The type of the field `error` otherwise.
    pub fn failure(&self) -> Type<E> {
        Type::OF
    }
}

impl<T: JsonSchema> Type<T> {
    /// For OpenAPI.
    pub fn schema(&self, generator: &mut SchemaGenerator) -> serde_json::Value {
        generator.subschema_for::<T>().into()
    }
}

/// The methods of [`Type`] for all other types.
#[allow(missing_docs)]
pub trait AnyType<T> {
    fn is_result(&self) -> bool {
        false
    }

    fn is_error(&self, _: &T) -> bool {
        false
    }

    fn json(&self, reply: &T) -> serde_json::Result<Vec<u8>>
    where
        T: Value,
    {
        serde_json::to_vec(reply)
    }

    fn success(&self) -> Type<T> {
        Type::OF
    }

    fn failure(&self) -> Type<()> {
        Type::OF
    }

    fn schema(&self, _: &mut SchemaGenerator) -> serde_json::Value {
        serde_json::json!({})
    }
}

impl<T> AnyType<T> for Type<T> {}
