//! The port and its threads.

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
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::desk::Desk;
use super::origin::{self, Origins};
use super::proof::{self, Proof};
use super::routes::routes;
use super::spelling;
use crate::api::door::{BEGINNINGS_MAX, Door};
use crate::config::{Config, ListenError, Port};
use crate::node::access::Caller;
use crate::node::admission::Admission;
use crate::wire::net::{self, Stream};

/// What the door is called in logs and reports.
const NAME: &str = "http";
/// How long a client is given to close its side.
const DISCONNECT: Duration = Duration::from_secs(1);

/// An HTTP server that runs.
pub struct Http {
    handle: ServerHandle,
    address: SocketAddr,
}

impl Http {
    /// Opens the port, if the configuration names one. Until the node serves, what it waits for is all that is said.
    ///
    /// # Errors
    /// [`ListenError`] if the address cannot be listened on.
    pub fn start(config: &Config, door: &Door) -> Result<Option<Http>, ListenError> {
        let (settings, limits) = (&config.node.http, &config.node.limits);
        let Some(listen) = &settings.listen else { return Ok(None) };
        let refused = |error| ListenError::new(Port::Http, listen, error);
        let listener = TcpListener::bind(listen).and_then(net::roomy).map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let workers = match settings.workers {
            0 => door.env.arbiters(),
            workers => workers.into(),
        };
        let (origins, next) = (settings.cors_origins.clone(), Arc::new(AtomicUsize::new(0)));
        // Where there are handshakes, those who have yet to log in must not take the places of users.
        let seats = door.transport.has_tls().then(|| Admission::new(limits.connections_max));
        let connections = limits.connections_max as usize + seats.as_ref().map_or(0, |_| 2 * BEGINNINGS_MAX);
        let app = move |door: &Door| {
            let worker = next.fetch_add(1, Ordering::Relaxed);
            actix_rt::spawn(door.env.watchdog().heartbeat(format!("HTTP worker {worker}")));
            let desk = Desk::new(door.clone(), seats.clone(), worker);
            App::new()
                .app_data(web::Data::new(desk))
                .app_data(web::Data::new(Origins(origins.clone())))
                .wrap(from_fn(origin::guard))
                .wrap(Condition::new(door.config.is_locked(), from_fn(proof::see_off)))
                .wrap(from_fn(spelling::capitalize))
                .configure(routes)
        };
        let (idle, patience) = (Duration::from_millis(limits.idle_timeout_ms), door.patience());
        let server = Server::build()
            .workers(workers)
            .max_concurrent_connections(connections.div_ceil(workers))
            .shutdown_timeout(config.node.timing.drain_timeout_ms.div_ceil(1000))
            .disable_signals();
        let (stops, door) = (server.graceful_shutdown_signal(), door.clone());
        // As `HttpServer` does it, but for connections that may be encrypted.
        let worker = move || {
            let (stops, door, guard) = (stops.clone(), door.clone(), door.guard.clone());
            let http = HttpService::build()
                .graceful_shutdown_signal(move || {
                    let stops = stops.clone();
                    async move { stops.notified().await }
                })
                .keep_alive(idle)
                .client_request_timeout(patience)
                .client_disconnect_timeout(DISCONNECT)
                .local_addr(address)
                .on_connect_ext(move |stream: &Stream, known| {
                    if let Some(from) = stream.peer() {
                        known.insert(Proof::new(Caller::new(&guard, NAME, from, stream)));
                    }
                })
                .finish(map_config(app(&door), |()| AppConfig::default()));
            fn_service(move |stream: TcpStream| {
                let door = door.clone();
                async move {
                    let from = stream.peer_addr()?;
                    stream.set_nodelay(true)?;
                    Ok::<_, DispatchError>((secure(&door, stream.into(), from).await?, Protocol::Http1, Some(from)))
                }
            })
            .and_then(http)
        };
        let server = server.listen("http", listener, worker).map_err(refused)?.run();
        let handle = server.handle();
        actix_rt::spawn(async move {
            if let Err(error) = server.await {
                log::error!("HTTP is not served any more: {error}");
            }
        });
        Ok(Some(Http { handle, address }))
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the port and answers what was asked, or gives up after `drain_timeout_ms`.
    pub async fn stop(self) {
        self.handle.stop(true).await;
    }
}

/// Has a connection begun where those of all doors do: a worker has requests to serve.
async fn secure(door: &Door, stream: Stream, from: SocketAddr) -> io::Result<Stream> {
    if !door.transport.has_tls() {
        return Ok(stream);
    }
    let (stream, (tell, told)) = (net::detach(stream)?, oneshot::channel());
    door.spawn(move |door| async move {
        door.take_turn().await;
        let beginning = async {
            match async { net::detach(door.secure(stream.attach()?).await?) }.await {
                Ok(stream) => _ = tell.send(stream),
                Err(error) => door.lost(NAME, from, &error),
            }
        };
        door.clone().begin(NAME, from, Box::pin(beginning)).await;
    });
    told.await.map_err(io::Error::other)?.attach()
}
