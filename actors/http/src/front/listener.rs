//! The listening sockets and the HTTP server. This module accepts connections; the given routes handle their
//! requests.

use super::connection::handover::Lent;
use super::connection::pipeline::{self, Pipelines};
use super::connection::{Connection, Exchange, Next};
use super::plain::PlainRoutes;
use super::session::{Serve, Session};
use super::{AppState, admit, not_found, problem};
use actix_http::{HttpService, KeepAlive, Request, Response, ServiceConfig};
use actix_server::Server;
use actix_service::{IntoServiceFactory, Service, ServiceFactory, ServiceFactoryExt, fn_factory, fn_service};
use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::AppConfig;
use actix_web::middleware::from_fn;
use actix_web::{App, Error, web};
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

/// The accept queue length, sized for many clients reconnecting after a restart. This is Linux's default maximum.
const BACKLOG: u32 = 4096;
/// Together, how long a start waits for its address.
const BIND_RETRIES_MAX: u32 = 10;
const BIND_PAUSE: Duration = Duration::from_millis(100);
/// How long to drain a closing connection, so that the client receives the response.
pub(super) const CLOSE_WITHIN: Duration = Duration::from_secs(5);

/// The bounds of a server.
pub struct Bounds {
    /// Threads.
    pub workers: usize,
    /// Connections of all threads.
    pub connections_max: usize,
    /// The timeout for the head of a connection's first request.
    pub head_timeout: Duration,
    /// The idle timeout between requests.
    pub keep_alive: Duration,
}

/// Listens. Must run in an actix system.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allows a restart while old connections are in TIME_WAIT. On Windows the option would let two nodes bind the same
    // address.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

/// The same, but waits a moment for an address that is in use: a killed node keeps it until its process is gone.
pub async fn listen_when_free(address: SocketAddr) -> io::Result<TcpListener> {
    for _ in 0..BIND_RETRIES_MAX {
        match listen(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => tokio::time::sleep(BIND_PAUSE).await,
            result => return result,
        }
    }
    listen(address)
}

/// Where a server listens.
pub struct Listeners {
    /// For all clients.
    pub clients: TcpListener,
    /// For operators, where they have an address of their own.
    pub operators: Option<TcpListener>,
    /// For the protocols of modules.
    pub of_modules: Vec<(TcpListener, Serve)>,
    /// What is answered before the router.
    pub plain: Vec<Arc<dyn PlainRoutes>>,
}

impl Listeners {
    /// The same sockets, for a second server.
    pub fn try_clone(&self) -> io::Result<Self> {
        let of_module = |(listener, serve): &(TcpListener, Serve)| Ok((listener.try_clone()?, serve.clone()));
        Ok(Self {
            plain: self.plain.clone(),
            clients: self.clients.try_clone()?,
            operators: self.operators.as_ref().map(TcpListener::try_clone).transpose()?,
            of_modules: self.of_modules.iter().map(of_module).collect::<io::Result<_>>()?,
        })
    }
}

/// Serves a connection from this address until it ends. The client learns of a failure by that end.
type ServeHttp<Io> = Rc<dyn Fn(Connection<Io>, Option<SocketAddr>) -> LocalBoxFuture<'static, ()>>;

/// Speaks HTTP on connections, and passes their requests to the application.
async fn http_service<Io, S, B>(
    application: S,
    address: SocketAddr,
    head_timeout: Duration,
    keep_alive: KeepAlive,
) -> Result<ServeHttp<Io>, ()>
where
    Io: AsyncRead + AsyncWrite + Unpin + 'static,
    S: ServiceFactory<Request, Config = AppConfig, InitError: Debug> + 'static,
    S::Error: Into<Error>,
    S::Response: Into<Response<B>>,
    B: MessageBody + 'static,
{
    #[allow(deprecated)] // actix-web 4.18 has no other constructor for this
    let config = AppConfig::__priv_test_new(false, address.to_string(), address);
    let application = application
        .map(|response| response.into().map_into_boxed_body())
        .map_err(|error| Response::<BoxBody>::from(error.into().error_response()))
        .new_service(config);
    let application =
        Rc::new(application.await.map_err(|error| tracing::error!(?error, "cannot set up the routes"))?);

    let of_library = application.clone();
    let with_groups = fn_service(move |request: Request| {
        let (exchange, application) = (request.conn_data::<Rc<Exchange>>(), of_library.clone());
        let call = move |request| application.call(request);
        match exchange.and_then(|exchange| Some((exchange.group()?, exchange.clone()))) {
            None => call(request).left_future(),
            Some((group, exchange)) => pipeline::run(exchange, *group, request, call).map(Ok).right_future(),
        }
    });
    let library = HttpService::build()
        .client_request_timeout(head_timeout)
        .client_disconnect_timeout(CLOSE_WITHIN)
        .keep_alive(keep_alive)
        .local_addr(address)
        .on_connect_ext(|connection: &Lent<Io>, data| {
            data.insert(connection.0.borrow().exchange());
        })
        .finish(with_groups);
    let library = Rc::new(library.new_service(()).await?);

    Ok(Rc::new(move |mut connection, peer| {
        let (application, library) = (application.clone(), library.clone());
        Box::pin(async move {
            let Ok(()) = poll_fn(|context| application.poll_ready(context)).await else { return };
            let call = move |request| application.call(request);
            let next = connection.serve_directly(peer, head_timeout, call).await;
            if next.is_ok_and(|next| next == Next::Library) {
                let protocol = connection.protocol();
                connection.lend(|lent| library.call((lent, protocol, peer))).await;
            }
        })
    }))
}

/// Serves an application on a stream that is no socket, and without timeouts. For simulations.
#[doc(hidden)]
pub async fn serve_stream<I, S, B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    state: web::Data<AppState>,
    application: I,
) where
    I: IntoServiceFactory<S, Request>,
    S: ServiceFactory<Request, Config = AppConfig, InitError: Debug> + 'static,
    S::Error: Into<Error>,
    S::Response: Into<Response<B>>,
    B: MessageBody + 'static,
{
    let http = http_service(application.into_factory(), state.address, Duration::ZERO, KeepAlive::Os);
    let Ok(http) = http.await else { return };

    let config = ServiceConfig::new(KeepAlive::Os, Duration::ZERO, CLOSE_WITHIN, false, None);
    http(Connection::plain(stream, Rc::new(Pipelines { state, config, plain: Vec::new() })), None).await;
}

/// Adds the routes. It runs on each worker thread, once for each address.
pub type Configure = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

/// Serves routes behind the admission. This is not generic, so that the path of a request is compiled here, and not in
/// a crate that is optimized for size.
pub fn serve(
    listeners: Listeners,
    state: &web::Data<AppState>,
    bounds: &Bounds,
    configure: Configure,
) -> io::Result<Server> {
    let Bounds { workers, connections_max, head_timeout, keep_alive } = *bounds;
    let Listeners { clients, operators, of_modules, plain } = listeners;
    let certificates = state.security.certificates().cloned();

    let connections = |address: SocketAddr, is_for_operators: bool| {
        let (configure, certificates, state) = (configure.clone(), certificates.clone(), state.clone());
        let plain = plain.clone();
        let of_worker = move || {
            let application = App::new()
                .app_data(state.clone())
                .configure(|app| problem::of_extractors(app, state.body_bytes_max))
                .wrap(from_fn(admit))
                .configure(&*configure)
                .default_service(web::to(not_found));

            let http = http_service(application.into_factory(), address, head_timeout, keep_alive.into());
            let config =
                ServiceConfig::new(keep_alive.into(), head_timeout, CLOSE_WITHIN, false, Some(address));
            let (certificates, pipelines) = (
                certificates.clone(),
                Rc::new(Pipelines { state: state.clone(), config, plain: plain.clone() }),
            );

            http.map_ok(move |http| {
                fn_service(move |stream: TcpStream| {
                    let (http, peer) = (http.clone(), stream.peer_addr().ok());
                    Connection::accepted(
                        stream,
                        certificates.clone(),
                        is_for_operators,
                        Some(pipelines.clone()),
                    )
                    .then(move |connection| http(connection, peer))
                    .map(Ok::<(), ()>)
                })
            })
        };
        move || fn_factory(of_worker.clone())
    };

    let address = clients.local_addr()?;
    let mut server = Server::build()
        .workers(workers)
        .max_concurrent_connections(connections_max.div_ceil(workers))
        .disable_signals()
        .listen("http", clients, connections(address, false))?;

    if let Some(operators) = operators {
        let address = operators.local_addr()?;
        server = server.listen("operators", operators, connections(address, true))?;
    }

    for (listener, serve) in of_modules {
        let state = state.clone();
        server = server.listen("module", listener, move || {
            let (state, serve) = (state.clone(), serve.clone());
            fn_service(move |stream: TcpStream| serve(Session::new(state.clone(), stream)).map(Ok::<(), ()>))
        })?;
    }

    Ok(server.run())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn five_hundred_connections_wait_to_be_accepted() {
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = async {
            let mut connections = Vec::new();
            for _ in 0..500 {
                connections.push(TcpStream::connect(address).await.unwrap());
            }
        };
        tokio::time::timeout(Duration::from_secs(30), connect).await.expect("nobody waits for another");
    }

    #[actix_rt::test]
    async fn a_start_waits_for_its_address() {
        // No other test uses this host, so the port stays free.
        let host = if cfg!(target_os = "linux") { [127, 0, 0, 254] } else { [127, 0, 0, 1] };
        let earlier = listen((host, 0).into()).unwrap();
        let address = earlier.local_addr().unwrap();
        assert_eq!(listen_when_free(address).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);

        let mut listening = Box::pin(listen_when_free(address));
        assert!(listening.as_mut().now_or_never().is_none());
        drop(earlier);
        assert_eq!(listening.await.unwrap().local_addr().unwrap(), address);
    }
}
