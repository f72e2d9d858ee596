//! Runs a node beside an application that has its own `main`, runtime and server.

use futures_util::FutureExt;
use ringwork_cluster::actor::{ActorModule, OfActor};
use ringwork_core::module::item_module::{ItemModule, OfItems};
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::internal::ServiceFinder;
use ringwork_runtime::node::NodeCore;
use ringwork_server::modules::{Application, Modules, Service};
use std::error::Error;
use std::fmt;
use std::io::Write;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The thread takes the place of a main thread, so it gets the stack that Linux gives that.
const STACK_BYTES: usize = 8 * 1024 * 1024;
/// An application that blocks its task for so long after the node has ended would keep the process alive.
const RETURNS_WITHIN: Duration = Duration::from_secs(5);

/// The node in this process, for the application of [`run_beside`]. Clones are cheap, and work on any thread.
#[derive(Clone)]
pub struct RunningNode {
    core: Arc<NodeCore>,
    services: ServiceFinder,
    address: SocketAddr,
    is_stopping: watch::Receiver<bool>,
}

/// The application has asked for an entity or a module that its [`Modules`] lack.
pub struct NotHosted(&'static str);

impl NotHosted {
    #[doc(hidden)]
    pub fn module(name: &'static str) -> Self {
        Self(name)
    }
}

impl fmt::Display for NotHosted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node does not host {}: add it to its `Modules`", self.0)
    }
}

impl fmt::Debug for NotHosted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for NotHosted {}

impl RunningNode {
    /// Calls an actor module, as in `node.actor::<Rooms>()?.at("lobby").send(…)`.
    pub fn actor<A: ActorModule>(&self) -> Result<Service<OfActor<A>>, NotHosted> {
        self.service()
    }

    /// Calls a module of items, as in `node.items::<Visits>()?.at("ann").run(…)`.
    pub fn items<M: ItemModule>(&self) -> Result<Service<OfItems<M>>, NotHosted> {
        self.service()
    }

    /// Calls any merging module.
    pub fn service<V: Vnode>(&self) -> Result<Service<V>, NotHosted> {
        self.services.find().ok_or(NotHosted(V::SERVICE))
    }

    /// Where the node itself serves HTTP.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Completes when the application has to end, as after SIGTERM. The node goes on until the application has
    /// returned, but for no longer than `http.shutdown_timeout`.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_stopping = self.is_stopping.clone();
        // An error means that the node has ended.
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    #[doc(hidden)]
    pub fn core(&self) -> &NodeCore {
        &self.core
    }
}

/// Like [`run`](crate::program::run), within an `async` program such as one with `#[tokio::main]`. `modules` is called
/// on the node's own thread. Return the result from `main`.
///
/// `application` runs on the caller's runtime once the node is ready, and not at all for a command such as `status`.
/// When it returns, the node stops gracefully. Its error or its panic is printed, and makes the exit code 1.
pub async fn run_beside(
    modules: impl FnOnce() -> Modules + Send + 'static,
    application: impl AsyncFnOnce(RunningNode) -> Result<(), Box<dyn Error>>,
) -> ExitCode {
    let (tell_ready, ready) = oneshot::channel();
    let (tell_ended, ended) = oneshot::channel();
    let (_until_returned, returned) = mpsc::channel();
    let exited = spawn_node(Box::new(modules), tell_ready, ended, returned);

    let run_application = async {
        if let Ok(node) = ready.await {
            let _ = tell_ended.send(match AssertUnwindSafe(application(node)).catch_unwind().await {
                Ok(result) => result.map_err(|error| with_causes(&*error)),
                Err(_) => Err("the application has panicked".to_owned()),
            });
        }
        std::future::pending().await
    };
    tokio::select! {
        // Without a code the thread has panicked or not started, which has been printed.
        code = exited => code.unwrap_or(ExitCode::FAILURE),
        never = run_application => never,
    }
}

fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |cause| (*cause).source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

/// It is not generic, or each program would compile it. Returns what receives the exit code.
fn spawn_node(
    modules: Box<dyn FnOnce() -> Modules + Send>,
    tell_ready: oneshot::Sender<RunningNode>,
    ended: oneshot::Receiver<Result<(), String>>,
    returned: mpsc::Receiver<()>,
) -> oneshot::Receiver<ExitCode> {
    let (tell_exited, exited) = oneshot::channel();
    let run = move || {
        let application: Application = Box::new(|node, address, is_stopping| {
            let (core, services) = (node.core().clone(), node.service_finder());
            Box::pin(async move {
                let _ = tell_ready.send(RunningNode { core, services, address, is_stopping });
                // Without a result, the caller has dropped the future of `run_beside`.
                ended.await.unwrap_or(Ok(()))
            })
        });

        let mut modules = modules();
        modules.replace_application(Some(application));
        let _ = tell_exited.send(ringwork_cli::program::run(modules));

        // The node has taken over the signals, so nothing but SIGKILL would end this process.
        if returned.recv_timeout(RETURNS_WITHIN) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = writeln!(
                std::io::stderr(),
                "error: the node has ended, but the application blocks its thread"
            );
            std::process::exit(1);
        }
    };

    #[allow(clippy::disallowed_methods)] // no node exists yet that could start it
    let spawned = std::thread::Builder::new().name("ringwork".to_owned()).stack_size(STACK_BYTES).spawn(run);
    if let Err(error) = spawned {
        let _ = writeln!(std::io::stderr(), "error: cannot start the thread of the node: {error}");
    }
    exited
}
