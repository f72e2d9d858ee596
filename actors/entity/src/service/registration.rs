//! How a program adds entities to its node.

use crate::call::api::client::Entities;
use crate::call::api::entity::Entity;
use crate::call::api::method::{Kind, Method};
use crate::call::api::samples::Sampled;
use crate::error::EntityError;
use crate::group::consensus::{Consensus, Registry};
use crate::group::operate::status;
use crate::service::admin;
use crate::service::catalog::OpenEntity;
use crate::service::commands;
use crate::service::routes::{self, Registered};
use crate::service::runs;
use crate::service::socket;
use crate::service::{archive, parts};
use actix_web::web::ServiceConfig;
use ringwork_node::program::{NotHosted, RunningNode};
use ringwork_runtime::node::{Node, NodeBuilder, NodeCore};
use ringwork_server::modules::{Module, Modules};
use ringwork_server::settings::workflows::WorkflowSettings;
use serde::de::DeserializeOwned;
use std::any::{Any, TypeId};
use std::rc::Rc;

/// Adds entities to [`Modules`], or to a node without HTTP.
pub trait HostEntities: Sized {
    /// Hosts an entity, with the routes that it has asked for.
    fn entity<E: Registered>(self) -> Self;

    /// Gives methods a value such as an HTTP client. `make` is called once on each worker thread.
    fn shared<T: Any>(self, make: impl Fn() -> T + Send + Sync + 'static) -> Self;
}

impl HostEntities for NodeBuilder {
    fn entity<E: Registered>(self) -> Self {
        with_kind(self, kind_of::<E>())
    }

    fn shared<T: Any>(self, make: impl Fn() -> T + Send + Sync + 'static) -> Self {
        self.with_entities(|registry: &mut Registry| registry.shared.push(Box::new(move || Rc::new(make()))))
    }
}

pub(crate) fn kind_of<E: Registered>() -> Kind {
    let (name, present_name, version) = (E::NAME, E::PRESENT_NAME, E::VERSION);
    let (set, elements, terms) = (Method::set::<E>(), Method::elements::<E>(), Method::terms::<E>());
    Kind {
        name,
        present_name,
        version,
        kept_calls: E::KEPT_CALLS,
        methods: E::METHODS,
        indexes: E::INDEXES,
        set,
        put: Method::put::<E>(),
        export: Method::export::<E>(),
        elements,
        terms,
        events: Method::events(&E::EVENTS.0),
        migrate: Method::migrate::<E>(),
        repair_element: Method::repair_element::<E>(),
        examine: crate::call::api::method::maintenance::examine::<E>,
        state_type: const { &Sampled::of::<E::State>() },
        offers: super::routes::offers::<E>,
        presence: E::PRESENCE,
        workflows: E::WORKFLOWS,
        sources: E::SOURCES,
        type_id: TypeId::of::<E>(),
    }
}

fn with_kind(builder: NodeBuilder, kind: Kind) -> NodeBuilder {
    builder.with_entities(|registry: &mut Registry| registry.entities.push(kind))
}

impl HostEntities for Modules {
    fn entity<E: Registered>(self) -> Self {
        parts::register(kind_of::<E>());
        let module = Module::hosting(NodeBuilder::entity::<E>).routes(routes::configure::<E>);
        let module = module.plain_routes(|_, state| routes::plain::routes::<E>(state));
        let module = socket::add_to(module, &OpenEntity::of::<E>());
        with_operations(self.built_in(|_| module.permissions(routes::permission::<E>)))
    }

    fn shared<T: Any>(self, make: impl Fn() -> T + Send + Sync + 'static) -> Self {
        let make = std::sync::Arc::new(make);
        let for_checks = make.clone();
        parts::check::share(Box::new(move |_| Ok(Rc::new(for_checks()))));

        self.add(Module::hosting(|builder| builder.shared(move || make())))
    }
}

/// Adds the routes and the command for operators, once. It is not generic, or each program would compile them.
fn with_operations(modules: Modules) -> Modules {
    if modules.has_command("entities") {
        return modules;
    }
    modules
        .routes(admin::routes)
        .built_in(|settings| {
            let keep = Some(settings.section::<WorkflowSettings>().history_keep.duration());
            Module::hosting(move |builder| builder.with_entities(|it: &mut Registry| it.history_keep = keep))
        })
        .routes(runs::routes)
        .routes(super::history::routes)
        .routes(super::migrations::routes)
        .routes(super::retire::routes)
        .routes(super::program::routes)
        .routes(archive::routes)
        .named_command(
            "entities",
            "Shows entities and their Raft groups, repairs keys, and checks a deploy",
            commands::run,
        )
}

/// More steps for [`Modules`] with entities.
pub trait ServeEntities {
    /// Reads the section `[module.NAME]` of the node's settings, and shares it with methods.
    fn shared_settings<T: DeserializeOwned + Clone + Send + Sync + 'static>(self, name: &'static str)
    -> Self;

    /// Adds routes of your own. Their handlers can take [`Entities`].
    fn routes(self, routes: impl Fn(&mut ServiceConfig) + Send + Sync + 'static) -> Self;
}

impl ServeEntities for Modules {
    fn shared_settings<T: DeserializeOwned + Clone + Send + Sync + 'static>(
        self,
        name: &'static str,
    ) -> Self {
        parts::check::share(Box::new(move |settings| {
            let section = settings.module.get(name).cloned().unwrap_or_else(|| serde_json::json!({}));
            Ok(Rc::new(
                serde_json::from_value::<T>(section).map_err(|error| format!("module.{name}: {error}"))?,
            ))
        }));

        self.configured(name, |settings: T| {
            Module::hosting(|builder| builder.shared(move || settings.clone()))
        })
    }

    fn routes(self, routes: impl Fn(&mut ServiceConfig) + Send + Sync + 'static) -> Self {
        self.add(Module::without_vnodes().routes(routes))
    }
}

/// Gives the program around a node its entities.
pub trait ReachEntities {
    /// The entities of one type, as in `node.entities::<Account>()?`. Clones are cheap, and work on any thread.
    fn entities<E: Entity>(&self) -> Result<Entities<E>, NotHosted>;
}

impl ReachEntities for RunningNode {
    fn entities<E: Entity>(&self) -> Result<Entities<E>, NotHosted> {
        Entities::of_core(self.core()).ok_or_else(|| NotHosted::module(E::NAME))
    }
}

impl<E: Entity> Entities<E> {
    /// The entities of a running node; `None` if it does not host them.
    pub fn of(node: &Node) -> Option<Self> {
        Self::of_core(node.core())
    }

    /// For tests: does what `entities recover --yes` does, and returns the number of groups that were lost.
    #[doc(hidden)]
    pub async fn recover_groups(&self) -> Result<usize, EntityError> {
        let Some(consensus) = Consensus::of(&self.caller.node) else { return Ok(0) };
        Ok(status::recover(&consensus.local, false).await?.len())
    }

    #[doc(hidden)]
    pub fn of_core(node: &NodeCore) -> Option<Self> {
        let local = &Consensus::of(node)?.local;
        local.entities.contains_key(E::NAME).then(|| Self::new(local.caller.clone()))
    }
}
