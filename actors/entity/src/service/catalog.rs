//! What a program's entities have opened to guests.

use crate::call::api::method::Allow;
use crate::group::node_state::NodeState;
use crate::service::parts;
use crate::service::routes::{MethodRoute, OpenMethod, Registered, Schema, names, path};
use actix_web::http::Method;
use ringwork_http::visitors::routes::{Audience, OpenRoute};
use std::any::TypeId;

/// An entity with any `allow`. The macro declares it.
pub struct OpenEntity {
    pub(super) name: &'static str,
    pub(super) present_name: &'static str,
    pub(super) events: (Allow, Schema),
    routes: &'static [MethodRoute],
    type_id: TypeId,
}

inventory::collect!(OpenEntity);

pub(super) fn audience(allow: &Allow) -> Option<Audience> {
    match allow {
        Allow::Nobody => None,
        Allow::Anybody => Some(Audience::Anybody),
        Allow::Visitors | Allow::Guard(..) => Some(Audience::Visitors),
    }
}

impl OpenEntity {
    /// That of a type.
    pub const fn of<E: Registered>() -> Self {
        Self {
            name: E::NAME,
            present_name: E::PRESENT_NAME,
            events: E::EVENTS,
            routes: E::ROUTES,
            type_id: TypeId::of::<E>(),
        }
    }

    /// Those that a node hosts, or else those that the program has added, by their names.
    pub(super) fn all(node: Option<&NodeState>) -> Vec<&'static Self> {
        let mut all = Vec::from_iter(inventory::iter::<Self>);
        all.retain(|it| match node {
            Some(node) => node.entities.values().any(|kind| kind.type_id == it.type_id),
            None => parts::is_registered(it.type_id),
        });
        all.sort_by_key(|entity| entity.present_name);
        all.dedup_by_key(|entity| entity.present_name);
        all
    }

    pub(super) fn methods(
        &self,
    ) -> impl Iterator<Item = (&'static MethodRoute, &'static OpenMethod)> + use<> {
        self.routes.iter().filter_map(|route| Some((route, route.open.as_ref()?)))
    }

    pub(super) fn open_routes(&self) -> Vec<OpenRoute> {
        let mut routes = Vec::new();
        for entity in names(self.present_name, self.name) {
            let mut add =
                |verb, last, allow| routes.extend(audience(allow).map(|it| (verb, path(entity, last), it)));
            add(Method::GET, "events", &self.events.0);
            for (route, open) in self.methods() {
                let verb = if route.writes { Method::POST } else { Method::GET };
                names(route.name, route.former_name)
                    .for_each(|name| add(verb.clone(), name, open.method.allow));
            }
        }
        routes
    }
}
