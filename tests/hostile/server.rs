//! An in-process node for one test. It listens on a free port and stops when the test ends. Panics on its threads are
//! recorded.

use crate::client::Connection;
use ringwork::core::module::store::Store;
use ringwork::modules::Modules;
use ringwork::server::{Served, serve_given, serve_program};
use ringwork::settings::{Engine, Settings};
use serde_json::Value;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// The timeout for every wait. It is generous so that a slow machine does not fail a test.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// Enough for both ends of ten thousand connections, plus other open files.
const OPEN_FILES: u64 = 20_600;

/// The panics on threads of nodes; each begins with the thread's name.
static PANICKED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A test that measures the whole process takes this lock exclusively.
static TURNS: RwLock<()> = RwLock::new(());

/// A guard that lets a test run, either exclusively or alongside other tests.
pub(crate) enum Turn {
    #[expect(dead_code, reason = "held, not read")]
    Shared(RwLockReadGuard<'static, ()>),
    #[expect(dead_code, reason = "held, not read")]
    Alone(RwLockWriteGuard<'static, ()>),
}

impl Turn {
    /// Waits for exclusive access: no other test in this process runs while the guard is held.
    pub(crate) fn alone() -> Self {
        Self::Alone(TURNS.write().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A running node. Dropping it stops the node gracefully.
pub(crate) struct TestServer {
    pub(crate) address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    /// The name prefix of the node's threads.
    threads: String,
    _turn: Turn,
}

/// The default settings, but in memory and on a free port.
pub(crate) fn settings() -> Settings {
    let mut settings = Settings::default();
    settings.http.address = SocketAddr::from(([127, 0, 0, 1], 0));
    settings.cluster.address = SocketAddr::from(([127, 0, 0, 1], 0));
    settings.store.engine = Engine::Memory;
    settings
}

impl TestServer {
    /// Starts a node.
    pub(crate) fn start(settings: Settings) -> Self {
        Self::start_with(settings, None, false, Modules::default)
    }

    /// Starts a node with further modules.
    pub(crate) fn start_hosting(settings: Settings, modules: fn() -> Modules) -> Self {
        Self::start_with(settings, None, false, modules)
    }

    /// Starts a node on a store that the test provides.
    pub(crate) fn start_over(settings: Settings, store: Arc<dyn Store>) -> Self {
        Self::start_with(settings, Some(store), false, Modules::default)
    }

    /// As [`Self::start_over`], while no other test runs.
    pub(crate) fn start_alone_over(settings: Settings, store: Arc<dyn Store>) -> Self {
        Self::start_with(settings, Some(store), true, Modules::default)
    }

    fn start_with(
        settings: Settings,
        store: Option<Arc<dyn Store>>,
        alone: bool,
        modules: fn() -> Modules,
    ) -> Self {
        note_panics();
        open_files_max();
        let turn = match alone {
            true => Turn::alone(),
            false => Turn::Shared(TURNS.read().unwrap_or_else(PoisonError::into_inner)),
        };
        let (stop, stopped) = oneshot::channel();
        let (sender, receiver) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new().name("test-server".into()).spawn(move || {
            actix_rt::System::new().block_on(async move {
                let served: Served = match store {
                    Some(store) => serve_given(&settings, store).await,
                    None => serve_program(&settings, false, Vec::new(), modules()).await,
                }
                .expect("the node starts");
                let threads = format!("actix-rt|system:{}|", actix_rt::System::current().id());
                sender.send((served.address(), threads)).expect("the test waits for the address");
                let _ = stopped.await;
                served.stop().await.expect("the node stops in peace");
            });
        });
        let (address, threads) = receiver.recv_timeout(DEADLINE).expect("the node listens");
        let (stop, thread) = (Some(stop), Some(thread.expect("a thread")));
        Self { address, stop, thread, threads, _turn: turn }
    }

    /// Tells the node to stop, and does not wait.
    pub(crate) fn begin_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }

    /// Whether the node has stopped.
    pub(crate) fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Fetches `/admin/status`.
    pub(crate) async fn status(&self) -> Value {
        Connection::open(self.address).await.get("/admin/status").await.json()
    }

    /// Asserts that nothing in the node has panicked, on any of its threads, and that no turn failed.
    pub(crate) async fn assert_unharmed(&self) {
        let counters = &self.status().await["counters"];
        for name in ["vnode_panics", "vnode_errors", "vnode_restarts", "vnode_start_failures"] {
            assert_eq!(counters[name], 0, "{name}");
        }
        assert_eq!(self.panics(), 0, "a thread of the node panicked");
    }

    /// Counts panics on this node's threads. The names of storage and pool threads do not identify their node, so all
    /// of those count.
    pub(crate) fn panics(&self) -> usize {
        let panicked = PANICKED.lock().unwrap_or_else(PoisonError::into_inner);
        panicked
            .iter()
            .filter(|name| name.starts_with(&self.threads) || name.starts_with("ringwork-"))
            .count()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.begin_stop();
        let ended = self.thread.take().map_or(Ok(()), JoinHandle::join);
        assert!(ended.is_ok() || std::thread::panicking(), "the node ended in a panic");
    }
}

/// Raises the open-file limit to what these tests need, or as far as the machine allows. Returns the resulting limit.
pub(crate) fn open_files_max() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let files = rlimit::Resource::NOFILE;
        let (soft, hard) = files.get().expect("the limit on open files can be read");
        // Try to raise the hard limit too. Without that privilege, raise the soft limit up to the hard limit.
        if soft < OPEN_FILES && files.set(OPEN_FILES, hard.max(OPEN_FILES)).is_err() {
            return rlimit::increase_nofile_limit(OPEN_FILES).expect("anybody may go up to the hard limit");
        }
        soft.max(OPEN_FILES)
    })
}

fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            if name.starts_with("actix-rt") || name.starts_with("ringwork") {
                PANICKED.lock().unwrap_or_else(PoisonError::into_inner).push(format!("{name}: {info}"));
            } else {
                before(info);
            }
        }));
    });
}

/// Runs the clients of a test on one thread.
pub(crate) fn run<T>(clients: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(clients)
}

/// Awaits `future`. Panics with `what` if the deadline passes first.
pub(crate) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what}: not within {DEADLINE:?}"),
    }
}

/// Waits until a condition holds. The deadline also ends a check that hangs.
pub(crate) async fn eventually(what: &str, holds: impl AsyncFnMut() -> bool) {
    within(what, ringwork_test_support::eventually(what, holds)).await;
}
