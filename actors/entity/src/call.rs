//! A call of an entity, from its sender to its method. Each of [`wire`], [`routing`], [`subscriptions`] and [`api`]
//! imports only from those before it.

pub(crate) mod api;
pub(crate) mod routing;
pub(crate) mod subscriptions;
pub(crate) mod wire;
