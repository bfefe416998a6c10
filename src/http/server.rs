//! The HTTP listener and its worker threads.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix_http::error::DispatchError;
use actix_http::{HttpService, Protocol};
use actix_server::{Server, ServerHandle};
use actix_service::{ServiceFactoryExt, fn_service, map_config};
use actix_web::dev::AppConfig;
use actix_web::middleware::{Condition, from_fn};
use actix_web::{App, web};
use kv_config::{Config, ListenError, Port};
use kv_frontend::Frontend;
use kv_frontend::pending::HANDSHAKES_MAX;
use kv_node::clients::access::Caller;
use kv_node::clients::admission::Admission;
use kv_wire::net::{self, Stream};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::auth::{self, ConnectionAuth};
use super::backend::Backend;
use super::console::History;
use super::cors::{self, Origins};
use super::header_case;
use super::readiness::Readiness;
use super::routes::routes;

/// The listener's name in logs and reports.
const NAME: &str = "http";
/// Accepted beyond `limits.connections_max`, to answer health probes and to send refusals.
const SPARE_CONNECTIONS: usize = 32;
/// How long a client has to close its side.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A running HTTP server.
pub struct Http {
    handle: ServerHandle,
    address: SocketAddr,
}

impl Http {
    /// Opens the port, if one is configured. Until the node is ready, requests that need it get 503.
    pub fn start(config: &Config, frontend: &Frontend) -> Result<Option<Http>, ListenError> {
        let (settings, limits) = (&config.node.http, &config.node.limits);
        let Some(listen) = &settings.listen else { return Ok(None) };
        let listen_error = |error| ListenError::new(Port::Http, listen, error);
        let listener = TcpListener::bind(listen).and_then(net::roomy).map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        let workers = match settings.workers {
            0 => frontend.env.arbiters(),
            workers => workers.into(),
        };
        let (origins, next) = (settings.cors_origins.clone(), Arc::new(AtomicUsize::new(0)));
        // Unauthenticated connections must not use up `connections_max`.
        let permits = Admission::new(limits.connections_max);
        let spare = if frontend.transport.has_tls() { 2 * HANDSHAKES_MAX } else { SPARE_CONNECTIONS };
        let connections = limits.connections_max as usize + spare;
        let readiness = web::Data::new(Readiness::default());
        let history = Arc::new(History::default());
        let app = move |frontend: &Frontend| {
            let worker = next.fetch_add(1, Ordering::Relaxed);
            actix_rt::spawn(frontend.env.watchdog().heartbeat(format!("HTTP worker {worker}")));
            if worker == 0 {
                actix_rt::spawn(history.clone().record(frontend.clone()));
            }
            let backend = Backend::new(frontend.clone(), permits.clone(), worker);
            App::new()
                .app_data(web::Data::new(backend))
                .app_data(readiness.clone())
                .app_data(web::Data::from(history.clone()))
                .app_data(web::Data::new(Origins(origins.clone())))
                .wrap(from_fn(cors::guard))
                .wrap(Condition::new(frontend.config.is_locked(), from_fn(auth::close_unauthenticated)))
                .wrap(from_fn(header_case::capitalize))
                .configure(routes)
        };
        let (idle, patience) = (Duration::from_millis(limits.idle_timeout_ms), frontend.patience());
        let server = Server::build()
            .workers(workers)
            .max_concurrent_connections(connections.div_ceil(workers))
            .shutdown_timeout(config.node.timing.drain_timeout_ms.div_ceil(1000))
            .disable_signals();
        let (stops, frontend) = (server.graceful_shutdown_signal(), frontend.clone());
        // Like `HttpServer`, but for streams that may or may not use TLS.
        let worker = move || {
            let (stops, frontend, guard) = (stops.clone(), frontend.clone(), frontend.guard.clone());
            let http = HttpService::build()
                .graceful_shutdown_signal(move || {
                    let stops = stops.clone();
                    async move { stops.notified().await }
                })
                .keep_alive(idle)
                .client_request_timeout(patience)
                .client_disconnect_timeout(DISCONNECT_TIMEOUT)
                .local_addr(address)
                .on_connect_ext(move |stream: &Stream, extensions| {
                    if let Some(from) = stream.peer() {
                        extensions.insert(ConnectionAuth::new(Caller::new(&guard, NAME, from, stream)));
                    }
                })
                .finish(map_config(app(&frontend), |()| AppConfig::default()));
            fn_service(move |stream: TcpStream| {
                let frontend = frontend.clone();
                async move {
                    let from = stream.peer_addr()?;
                    stream.set_nodelay(true)?;
                    Ok::<_, DispatchError>((secure(&frontend, stream.into(), from).await?, Protocol::Http1, Some(from)))
                }
            })
            .and_then(http)
        };
        let server = server.listen("http", listener, worker).map_err(listen_error)?.run();
        let handle = server.handle();
        actix_rt::spawn(async move {
            if let Err(error) = server.await {
                log::error!("the HTTP server failed: {error}");
            }
        });
        Ok(Some(Http { handle, address }))
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the port and drains requests for up to `drain_timeout_ms`.
    pub async fn stop(self) {
        self.handle.stop(true).await;
    }
}

/// Runs the TLS handshake on the shared handshake thread, so that it does not delay the worker's requests.
async fn secure(frontend: &Frontend, stream: Stream, from: SocketAddr) -> io::Result<Stream> {
    if !frontend.transport.has_tls() {
        return Ok(stream);
    }
    let (stream, (sender, receiver)) = (net::detach(stream)?, oneshot::channel());
    frontend.spawn(move |frontend| async move {
        frontend.take_turn().await;
        let handshake = async {
            match async { net::detach(frontend.secure(stream.attach()?).await?) }.await {
                Ok(stream) => _ = sender.send(stream),
                Err(error) => frontend.lost(NAME, from, &error),
            }
        };
        frontend.clone().begin(NAME, from, Box::pin(handshake)).await;
    });
    receiver.await.map_err(io::Error::other)?.attach()
}
