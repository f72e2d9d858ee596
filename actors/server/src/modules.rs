//! Registers a module with a node: its settings, routes, handler state, metrics, commands, and start and stop hooks.
//! Built-in and custom modules use the same interface.

mod declarations;
mod files;
mod identity;
mod open;

use crate::command::client::CliError;
use crate::logging::LogLayer;
use crate::settings::Settings;
use crate::settings::visitors::VisitorSettings;
use actix_web::web;
use clap::ArgMatches;
use ringwork_cluster::actor::{ActorModule, OfActor, VnodeHandle};
use ringwork_core::internal::inspection::DataRules;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item_module::{ItemModule, OfItems};
use ringwork_core::module::outbox::{Effect, Outgoing};
use ringwork_core::module::recovery::{Goal, Recovery, Saved};
use ringwork_core::module::vnode::Vnode;
use ringwork_http::front::overlap::KeyOfPath;
use ringwork_http::front::plain::PlainRoutes;
use ringwork_http::front::session::Serve;
use ringwork_http::front::{ModuleStates, listener};
use ringwork_http::security::permission::Classify;
use ringwork_http::visitors::routes::{OpenRoute, OpenRoutes};
use ringwork_runtime::node::{Node, NodeBuilder};
use serde::de::DeserializeOwned;
use std::any::Any;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use tracing_subscriber::{Layer, Registry};

#[doc(hidden)]
pub use declarations::{CommandHelp, DashboardView, HasSockets, ShownInHelp};
#[doc(hidden)]
pub use identity::{DeclaringCrate, ProgramIdentity};
pub use ringwork_cluster::actor::{ActorAt, ActorFactory, AllActors};
pub use ringwork_cluster::request::Service;
pub use ringwork_cluster::request::{At, CallError, Claimed, Following, FollowingAll};
pub use ringwork_http::front::for_modules::{LoggedIn, events};
pub use ringwork_http::front::{AppState, Metric, Problem};
pub use ringwork_http::security::permission::{Needed, Permissions, Route};
pub use ringwork_http::visitors::Visitor;

/// How a handler calls a module of items: `calls.at("ann").run(…)`.
pub type Calls<M> = web::Data<Service<OfItems<M>>>;

/// How a handler calls an actor module: `chat.at("ann").send(…)`.
pub type Actors<A> = web::Data<Service<OfActor<A>>>;

/// Adds a module's routes; each HTTP worker calls it once.
pub type Routes = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

type Host = Box<dyn FnOnce(NodeBuilder) -> NodeBuilder>;
type MakeState = Box<dyn FnOnce(&Node, &mut ModuleStates)>;
type MakeRoutes = Box<dyn FnOnce(&Node, &web::Data<AppState>) -> Option<Routes>>;
type MakeServe = Box<dyn FnOnce(&Node, &web::Data<AppState>) -> Option<Serve>>;
type Started = Box<dyn FnOnce(&Node)>;
type Later<T> = Pin<Box<dyn Future<Output = T>>>;
/// A hook that runs before the node stops.
pub(crate) type Stopping = Box<dyn FnOnce() -> Later<()>>;

/// Tells `/admin/ring/preflist` where the keys of a service with buckets are. The module adds it as app data.
#[doc(hidden)]
pub struct Buckets {
    pub service: &'static str,
    /// Returns the routing key and the number of replicas for a bucket type, a bucket and a key.
    #[allow(clippy::type_complexity)]
    pub locate: Box<dyn Fn(Option<&str>, Option<&str>, &str) -> Result<(Vec<u8>, usize), Problem>>,
}

/// Commands that a new user can try, for [`declare!`](crate::declare).
#[doc(hidden)]
pub struct Examples {
    /// What `start` prints, given the node's URL.
    pub for_node: fn(&Settings, &str) -> Option<String>,
    /// What `dev` prints, given the URLs of two nodes.
    pub for_cluster: fn(&str, &str) -> Vec<String>,
}

inventory::collect!(Examples);

/// An address at which a module speaks a protocol of its own.
#[doc(hidden)]
pub struct Port {
    /// The setting that has the address.
    pub setting: &'static str,
    pub address: SocketAddr,
    /// Whether the node also starts if the address is taken.
    pub is_optional: bool,
}

/// Gives each node of `dev` a port for a module's protocol, for [`declare!`](crate::declare).
#[doc(hidden)]
#[derive(PartialEq, Eq, Debug)]
pub struct DevPort {
    pub setting: &'static str,
    /// The name of the protocol.
    pub name: &'static str,
    /// The distance from the node's HTTP port, 2 to 9.
    pub offset: u16,
}

inventory::collect!(DevPort);

/// The registration of one module.
pub struct Module {
    host: Host,
    rest: Rest,
}

type MakePlainRoutes = Box<dyn FnOnce(&Node, &web::Data<AppState>) -> Option<Arc<dyn PlainRoutes>>>;

/// The parts of a registration other than hosting the vnodes.
#[derive(Default)]
struct Rest {
    state: Option<MakeState>,
    routes: Vec<MakeRoutes>,
    started: Vec<Started>,
    stopping: Vec<Stopping>,
    metrics: Vec<Metric>,
    permissions: Vec<Classify>,
    open_routes: Vec<OpenRoute>,
    opened_by_author: Option<OpenRoute>,
    folders: Vec<files::Folder>,
    keys_of_paths: Vec<KeyOfPath>,
    plain_routes: Option<MakePlainRoutes>,
    ports: Vec<(Port, MakeServe)>,
    data: Option<DataRules>,
}

/// Begins an undelete or a rollback of a module's items.
pub type BeginRecovery = fn(Goal, [Saved; 2]) -> Box<dyn Recovery>;

impl Rest {
    fn of<V: Vnode>() -> Self {
        Self { data: Some(DataRules::of::<V>()), ..Self::default() }
    }
}

impl Module {
    /// Hosts `V` with its settings.
    pub fn new<V: Vnode>(config: V::Config) -> Self {
        Self { host: Box::new(|builder| builder.service::<V>(config)), rest: Rest::of::<V>() }
    }

    /// As [`Self::new`], for a module that many clusters do not use.
    #[doc(hidden)]
    pub fn lazy<V: Vnode>(config: V::Config) -> Self {
        Self { host: Box::new(|builder| builder.rare_service::<V>(config)), rest: Rest::of::<V>() }
    }

    #[doc(hidden)]
    #[deprecated(note = "use lazy")]
    pub fn rare<V: Vnode>(config: V::Config) -> Self {
        Self::lazy::<V>(config)
    }

    /// Hosts a module of items.
    pub fn of_items<M: ItemModule>() -> Self {
        Self::new::<OfItems<M>>(())
    }

    /// Hosts an actor module. `create` makes the actor of each partition.
    pub fn of_actor<A: ActorModule>(create: impl Fn(VnodeHandle<A>) -> A + Send + Sync + 'static) -> Self {
        Self::new::<OfActor<A>>(ActorFactory::new(create))
    }

    /// Hosts no vnodes: for routes or metrics alone.
    #[doc(hidden)]
    pub fn without_vnodes() -> Self {
        Self { host: Box::new(|builder| builder), rest: Rest::default() }
    }

    /// Hosts whatever `host` adds to the node.
    #[doc(hidden)]
    pub fn hosting(host: impl FnOnce(NodeBuilder) -> NodeBuilder + 'static) -> Self {
        Self { host: Box::new(host), rest: Rest::default() }
    }

    /// Sets the handler state, which is built once the node has started. Handlers get it with [`AppState::module`].
    pub fn state<T: Any + Send + Sync>(mut self, make: impl FnOnce(&Node) -> Option<T> + 'static) -> Self {
        self.rest.state = Some(Box::new(move |node, states| {
            if let Some(state) = make(node) {
                states.add(state);
            }
        }));
        self
    }

    /// Adds routes. Built-in routes take precedence.
    pub fn routes(self, routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static) -> Self {
        self.routes_over(move |_, _| Some(Arc::new(routes)))
    }

    /// Adds routes whose handlers call the hosted module `V`, which they find as `web::Data<Service<V>>`.
    pub fn routes_to<V: Vnode>(
        self,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.routes_over(move |node, _| {
            let calls = web::Data::new(node.service::<V>()?);
            Some(Arc::new(move |app: &mut web::ServiceConfig| {
                app.app_data(calls.clone());
                routes(app);
            }))
        })
    }

    /// Adds routes that are built from the started node.
    pub fn routes_over(
        mut self,
        make: impl FnOnce(&Node, &web::Data<AppState>) -> Option<Routes> + 'static,
    ) -> Self {
        self.rest.routes.push(Box::new(make));
        self
    }

    /// Accepts connections at another address. They are served on the threads of the HTTP server.
    #[doc(hidden)]
    pub fn listens(
        mut self,
        port: Port,
        make: impl FnOnce(&Node, &web::Data<AppState>) -> Option<Serve> + 'static,
    ) -> Self {
        self.rest.ports.push((port, Box::new(make)));
        self
    }

    /// Adds a value to `GET /metrics`.
    pub fn metric(mut self, metric: Metric) -> Self {
        self.rest.metrics.push(metric);
        self
    }

    /// Sets the permissions that the module's routes require when security is on. If `classify` returns `None`, a
    /// request needs the `read` or `write` permission of the service named by its first path segment.
    pub fn permissions(mut self, classify: Classify) -> Self {
        self.rest.permissions.push(classify);
        self
    }

    /// Lets requests overlap that a client sends on one connection without waiting for answers. `key_of` gets the path
    /// as it was sent, and returns the one key that the route reads or writes, decoded. Requests for one key still run
    /// in their order. If it returns `None`, the request runs alone.
    pub fn pipelined(mut self, key_of: fn(&str) -> Option<Vec<u8>>) -> Self {
        self.rest.keys_of_paths.push(key_of);
        self
    }

    /// Answers some requests before the router. Only for built-in modules, whose routes come before all others.
    #[doc(hidden)]
    pub fn plain_routes(
        mut self,
        make: impl FnOnce(&Node, &web::Data<AppState>) -> Option<Arc<dyn PlainRoutes>> + 'static,
    ) -> Self {
        self.rest.plain_routes = Some(Box::new(make));
        self
    }

    /// Runs `started` when the node has started, before it serves HTTP.
    pub fn on_start(mut self, started: impl FnOnce(&Node) + 'static) -> Self {
        self.rest.started.push(Box::new(started));
        self
    }

    /// Runs `stopping` when the node stops: requests are finished, and the module can still be called. It may take as
    /// long as `http.shutdown_timeout`.
    pub fn on_stop(mut self, stopping: impl AsyncFnOnce() + 'static) -> Self {
        self.rest.stopping.push(Box::new(|| Box::pin(async move { stopping().await })));
        self
    }
}

/// The modules of a program. None by default.
#[derive(Default)]
pub struct Modules {
    /// Their routes come before those of operators.
    built_in: Vec<MakeModule>,
    /// An author's open routes come before the closed ones, so a guest's request never gets to those.
    open: Vec<MakeModule>,
    modules: Vec<MakeModule>,
    /// Names of the sections with settings of these modules.
    sections: Vec<&'static str>,
    commands: Vec<OwnCommand>,
    /// `None` in the program `ringwork`, and in an embedded node that states none.
    identity: Option<ProgramIdentity>,
    log_layers: Vec<LogLayer>,
    application: Option<Application>,
}

/// Makes the future that runs the program around a node. It gets the node's HTTP address, and a flag that is raised
/// when it has to end.
#[doc(hidden)]
pub type Application =
    Box<dyn FnOnce(&Node, SocketAddr, tokio::sync::watch::Receiver<bool>) -> Later<Result<(), String>>>;

/// Builds a module from the node's settings.
type MakeModule = Box<dyn FnOnce(&Settings) -> Result<Module, String>>;

/// A command that a program adds to those of `ringwork`.
pub struct OwnCommand {
    /// Its name, arguments and help.
    pub command: clap::Command,
    /// Runs the command with its parsed arguments.
    pub run: Box<dyn FnOnce(ArgMatches) -> Later<Result<(), CliError>>>,
}

/// Modules that a node hosts, without their routes yet.
pub(crate) struct Hosted(Vec<Rest>);

impl Modules {
    /// Hosts module `V` with its settings, and adds `routes`. Their handlers call it through `web::Data<Service<V>>`.
    pub fn vnode<V: Vnode>(
        self,
        config: V::Config,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.add(Module::new::<V>(config).routes_to::<V>(routes))
    }

    #[doc(hidden)]
    #[deprecated(note = "use vnode")]
    pub fn with<V: Vnode>(
        self,
        config: V::Config,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.vnode::<V>(config, routes)
    }

    /// Hosts a module of items, and adds `routes`. Their handlers call it through [`Calls`].
    pub fn items<M: ItemModule>(
        self,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.vnode::<OfItems<M>>((), routes)
    }

    /// As [`Self::items`], with the settings in `[module.SERVICE]`: see [`Self::configured`]. Handlers get them as
    /// `web::Data<T>`, and pass them on in commands, so that all replicas use the same value.
    pub fn configured_items<M: ItemModule, T: DeserializeOwned + Send + Sync + 'static>(
        self,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.configured(M::SERVICE, |settings: T| {
            let settings = web::Data::new(settings);
            Module::of_items::<M>().routes_to::<OfItems<M>>(move |app| routes(app.app_data(settings.clone())))
        })
    }

    /// Hosts an actor module, and adds `routes`. `create` makes the actor of each partition. Handlers call it through
    /// [`Actors`].
    pub fn actor<A: ActorModule>(
        self,
        create: impl Fn(VnodeHandle<A>) -> A + Send + Sync + 'static,
        routes: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static,
    ) -> Self {
        self.vnode::<OfActor<A>>(ActorFactory::new(create), routes)
    }

    /// Says how an effect is carried out: see [`NodeBuilder::effect`].
    pub fn effect<E: Effect>(
        self,
        run: impl AsyncFn(E, CallId) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        crate::command::effects::register::<E>();
        self.add(Module::hosting(|builder| builder.effect(run)))
    }

    /// As [`Self::effect`], for an effect with a result. `answer` makes the message that brings it to the key that has
    /// started the effect. After the last attempt it gets the last error.
    pub fn effect_with_answer<E: Effect, T: 'static>(
        self,
        run: impl AsyncFn(E, CallId) -> Result<T, String> + Send + Sync + 'static,
        answer: impl Fn(&str, E, Result<T, String>) -> Outgoing + Send + Sync + 'static,
    ) -> Self {
        crate::command::effects::register::<E>();
        self.add(Module::hosting(|builder| builder.effect_with_answer(run, answer)))
    }

    /// Adds a layer of `tracing-subscriber` to the node's logger, such as that of an error tracker. It gets all lines
    /// that pass `log.level`. Those of a method are within a span `call`, which names that method and its key.
    pub fn log_layer(mut self, layer: impl Layer<Registry> + Send + Sync + 'static) -> Self {
        self.log_layers.push(Box::new(layer));
        self
    }

    /// Removes the layers, for whoever starts the logger.
    #[doc(hidden)]
    pub fn take_log_layers(&mut self) -> Vec<LogLayer> {
        std::mem::take(&mut self.log_layers)
    }

    /// Sets or removes the program around the node, and returns the one that it had.
    #[doc(hidden)]
    pub fn replace_application(&mut self, application: Option<Application>) -> Option<Application> {
        std::mem::replace(&mut self.application, application)
    }

    /// Adds a module.
    #[allow(clippy::should_implement_trait)] // a step of a builder, not a sum
    pub fn add(mut self, module: Module) -> Self {
        self.modules.push(Box::new(|_| Ok(module)));
        self
    }

    #[doc(hidden)]
    #[deprecated(note = "use add")]
    pub fn and(self, module: Module) -> Self {
        self.add(module)
    }

    /// Adds a module whose routes are looked up before those of operators, which saves time. It must not use their
    /// paths.
    #[doc(hidden)]
    pub fn built_in(mut self, make: impl FnOnce(&Settings) -> Module + 'static) -> Self {
        self.built_in.push(Box::new(|settings| Ok(make(settings))));
        self
    }

    /// Adds a module with settings of its own: the section `[module.NAME]` of the node's file, or
    /// `--set module.NAME.KEY=VALUE`. A setting that `T` does not know is an error if `T` has
    /// `#[serde(deny_unknown_fields)]`.
    pub fn configured<T: DeserializeOwned>(
        mut self,
        name: &'static str,
        make: impl FnOnce(T) -> Module + 'static,
    ) -> Self {
        self.sections.push(name);
        self.modules.push(Box::new(move |settings| {
            let nothing = || serde_json::Value::Object(serde_json::Map::new());
            let section = settings.module.get(name).cloned().unwrap_or_else(nothing);
            serde_json::from_value(section).map(make).map_err(|error| format!("module.{name}: {error}"))
        }));
        self
    }

    /// Adds a command to the program: `A` has its name, its arguments and its help. It runs in a process of its own,
    /// and asks a node over HTTP as any client does. An error is printed, and the exit code is 1.
    pub fn command<A: clap::Parser>(self, run: impl AsyncFnOnce(A) -> Result<(), String> + 'static) -> Self {
        self.with_command(A::command(), async |arguments: A| run(arguments).await.map_err(CliError::Failed))
    }

    /// As [`Self::command`], for arguments that have no name of their own, and with all exit codes.
    #[doc(hidden)]
    pub fn named_command<A: clap::Args>(
        self,
        name: &'static str,
        about: &'static str,
        run: impl AsyncFnOnce(A) -> Result<(), CliError> + 'static,
    ) -> Self {
        self.with_command(A::augment_args(clap::Command::new(name)).about(about).long_about(None), run)
    }

    fn with_command<A: clap::FromArgMatches>(
        mut self,
        command: clap::Command,
        run: impl AsyncFnOnce(A) -> Result<(), CliError> + 'static,
    ) -> Self {
        let run = Box::new(|matches: ArgMatches| -> Later<Result<(), CliError>> {
            Box::pin(async move {
                let arguments =
                    A::from_arg_matches(&matches).map_err(|error| CliError::Usage(error.to_string()))?;
                run(arguments).await
            })
        });
        self.commands.push(OwnCommand { command, run });
        self
    }

    /// Whether a command has this name.
    #[doc(hidden)]
    pub fn has_command(&self, name: &str) -> bool {
        self.commands.iter().any(|own| own.command.get_name() == name)
    }

    /// The definitions of the added commands, for parsing and help.
    #[doc(hidden)]
    pub fn commands(&self) -> impl Iterator<Item = clap::Command> {
        self.commands.iter().map(|own| own.command.clone())
    }

    /// Separates the added commands from the modules, and returns both.
    #[doc(hidden)]
    pub fn take_commands(self) -> (Self, Vec<OwnCommand>) {
        (Self { commands: Vec::new(), ..self }, self.commands)
    }

    /// Adds the modules and commands of `others`.
    pub fn extend(mut self, others: Self) -> Self {
        self.built_in.extend(others.built_in);
        self.open.extend(others.open);
        self.modules.extend(others.modules);
        self.sections.extend(others.sections);
        self.log_layers.extend(others.log_layers);
        self.identity = self.identity.or(others.identity);
        self.application = self.application.or(others.application);
        for other in others.commands {
            if !self.has_command(other.command.get_name()) {
                self.commands.push(other);
            }
        }
        self
    }

    #[doc(hidden)]
    #[deprecated(note = "use extend")]
    pub fn join(self, others: Self) -> Self {
        self.extend(others)
    }

    /// Builds the modules from the node's settings. The error describes an invalid setting.
    #[doc(hidden)]
    pub fn made(self, settings: &Settings) -> Result<Vec<Module>, String> {
        if let Some(name) = settings.module.keys().find(|name| !self.sections.contains(&name.as_str())) {
            let known = match self.sections.as_slice() {
                [] => "no module with settings of its own".to_owned(),
                names => format!("settings of {}", names.join(", ")),
            };
            return Err(format!("module.{name}: there is no such section; this program has {known}"));
        }
        VisitorSettings::check(settings)?;
        self.built_in.into_iter().chain(self.open).chain(self.modules).map(|make| make(settings)).collect()
    }

    /// How each service is recovered. A module whose settings are missing is left out.
    #[doc(hidden)]
    pub fn recoveries(self, settings: &Settings) -> Vec<(&'static str, BeginRecovery)> {
        self.data_rules(settings).into_iter().map(|rules| (rules.service, rules.begin_recovery)).collect()
    }

    /// The rules of the modules that are not built in. A module whose settings are missing is left out.
    #[doc(hidden)]
    pub fn data_rules(self, settings: &Settings) -> Vec<DataRules> {
        self.modules.into_iter().filter_map(|make| make(settings).ok()?.rest.data).collect()
    }

    /// The rules of all modules, each with whether it is built in. The error describes an invalid setting.
    #[doc(hidden)]
    pub fn all_data_rules(self, settings: &Settings) -> Result<Vec<(DataRules, bool)>, String> {
        let built_in = self.built_in.len();
        let made = self.made(settings)?.into_iter().enumerate();
        Ok(made.filter_map(|(at, module)| Some((module.rest.data?, at < built_in))).collect())
    }

    pub(crate) fn host(
        self,
        mut builder: NodeBuilder,
        settings: &Settings,
    ) -> Result<(NodeBuilder, Hosted), String> {
        if !self.log_layers.is_empty() {
            return Err(
                "an embedded node starts no logger; add the layer to your program's subscriber".to_owned()
            );
        }

        let mut hosted = Vec::new();
        if let Some(identity) = self.identity.clone() {
            identity.check()?;
            hosted.push(Module::without_vnodes().state(move |_| Some(identity)).rest);
        }

        for Module { host, rest } in self.made(settings)? {
            if let Some(metric) = rest.metrics.iter().find(|metric| !metric.has_valid_name()) {
                return Err(format!(
                    "{:?} is not a valid metric name: use letters, digits and _",
                    metric.name()
                ));
            }
            hosted.push(rest);
            builder = host(builder);
        }
        Ok((builder, Hosted(hosted)))
    }
}

impl Hosted {
    /// The modules' functions that map requests to permissions.
    pub(crate) fn permissions(&self) -> Vec<Classify> {
        self.0.iter().flat_map(|module| module.permissions.iter().copied()).collect()
    }

    pub(crate) fn open_routes(&self) -> Result<OpenRoutes, String> {
        let built_in = self.0.iter().flat_map(|module| module.open_routes.iter().cloned()).collect();
        OpenRoutes::of(built_in, self.0.iter().filter_map(|module| module.opened_by_author.clone()).collect())
    }

    /// Binds the modules' addresses. The error names the setting.
    pub(crate) fn listen(&mut self) -> Result<Vec<(TcpListener, MakeServe)>, String> {
        let mut bound = Vec::new();
        for (Port { setting, address, is_optional }, make) in
            self.0.iter_mut().flat_map(|of| of.ports.drain(..))
        {
            let why =
                |error| format!("cannot listen on {address}: {error}. Choose another address with {setting}");
            match listener::listen(address).map_err(why) {
                Ok(listener) => bound.push((listener, make)),
                // That is normal with several nodes on one machine.
                Err(why) if is_optional => tracing::info!(target: "ringwork::server", "{why}"),
                Err(why) => return Err(why),
            }
        }
        Ok(bound)
    }

    /// Builds the modules' handler state from the started node.
    pub(crate) fn states(&mut self, node: &Node) -> ModuleStates {
        let mut states = ModuleStates::default();
        for module in &mut self.0 {
            if let Some(make) = module.state.take() {
                make(node, &mut states);
            }
            states.metrics.append(&mut module.metrics);
            states.keys_of_paths.append(&mut module.keys_of_paths);
        }
        states
    }

    pub(crate) fn plain_routes(
        &mut self,
        node: &Node,
        app: &web::Data<AppState>,
    ) -> Vec<Arc<dyn PlainRoutes>> {
        self.0.iter_mut().filter_map(|module| module.plain_routes.take()?(node, app)).collect()
    }

    /// Runs the start hooks. Returns the routes and the stop hooks.
    pub(crate) fn routes(self, node: &Node, app: &web::Data<AppState>) -> (Vec<Routes>, Vec<Stopping>) {
        let (mut all, mut stopping, mut folders) = (Vec::new(), Vec::new(), Vec::new());
        for module in self.0 {
            module.started.into_iter().for_each(|started| started(node));
            all.extend(module.routes.into_iter().filter_map(|make| make(node, app)));
            stopping.extend(module.stopping);
            folders.extend(module.folders);
        }
        all.extend(files::routes_of(folders, app));
        (all, stopping)
    }
}
