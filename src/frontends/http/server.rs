//! The HTTP listener, which spreads its connections over the workers.
//!
//! It uses the accept loop of the other ports. That of `actix-server` could not wait for a free file descriptor.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use actix_rt::Arbiter;
use actix_web::web::Data;
use kv_config::{Config, ListenError, Port};
use kv_listener::pending::HANDSHAKES_MAX;
use kv_listener::{Accepted, Frontend};
use kv_node::clients::access::PortPolicy;
use kv_wire::net::{self, Detached, Listener};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::cors::Origins;
use super::host::Hosts;
use super::worker::{NAME, Worker};

/// A running HTTP server.
pub struct Http {
    address: SocketAddr,
    workers: Vec<Arbiter>,
    acceptor: Option<Arbiter>,
    /// A worker holds a receiver until its connections have closed.
    stop: watch::Sender<bool>,
    drain_timeout: Duration,
}

impl Http {
    /// Opens the port, if one is configured. Until the node is ready, requests that need it get 503.
    pub fn start(config: &Config, frontend: &Frontend, policy: PortPolicy) -> Result<Option<Http>, ListenError> {
        let settings = &config.node.http;
        let Some(listen) = &settings.listen else { return Ok(None) };
        let listen_error = |error| ListenError::new(Port::Http, listen, error);
        let listener = bind(listen).map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        let (stop, stopped) = watch::channel(false);
        // Unlike `config`, the front end has the names that the listen addresses were resolved from.
        let hosts = Hosts::new(&frontend.config, &config.cluster, address.ip());
        let worker = Worker {
            frontend: frontend.clone(),
            policy,
            address,
            idle_timeout: Duration::from_millis(config.node.limits.idle_timeout_ms),
            origins: Data::new(Origins(settings.cors_origins.clone())),
            hosts: Data::new(hosts),
            readiness: Data::default(),
            history: Data::default(),
            stop: stopped.clone(),
        };
        let count = match settings.workers {
            0 => frontend.env.arbiters(),
            workers => workers.into(),
        };
        let (workers, queues): (Vec<_>, Vec<_>) = (0..count).map(|index| worker.clone().start(index)).unzip();

        // A pool may open all its connections before it sends the first request.
        let pending_max = config.node.limits.connections_max as usize + HANDSHAKES_MAX;
        let signal = stop.clone();
        let mut next = 0;
        let receive = move |frontend, accepted| {
            next = (next + 1) % queues.len();
            handshake(frontend, accepted, queues[next].clone(), signal.subscribe())
        };
        // No event loop of the node accepts, so that a health probe can report a stuck one.
        let frontend = frontend.clone();
        let acceptor = Arbiter::new();
        acceptor.spawn_fn(move || frontend.accept(NAME, listener, pending_max, stopped, receive));
        let drain_timeout = Duration::from_millis(config.node.timing.drain_timeout_ms);
        Ok(Some(Http { address, workers, acceptor: Some(acceptor), stop, drain_timeout }))
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the port and drains requests for up to `drain_timeout_ms`.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if timeout(self.drain_timeout, self.stop.closed()).await.is_err() {
            log::warn!("dropping HTTP requests that are still in flight after {} ms", self.drain_timeout.as_millis());
        }
    }
}

/// A node whose start is interrupted may start again in the same process, so the port must be free at once.
impl Drop for Http {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.workers.iter().chain(&self.acceptor) {
            thread.stop();
        }
        if self.acceptor.take().is_some_and(|acceptor| acceptor.join().is_err()) {
            log::error!("the thread that accepts HTTP connections panicked");
        }
    }
}

fn bind(address: &str) -> io::Result<Listener> {
    let listener = net::roomy(TcpListener::bind(address)?)?;
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener).map(Listener::from)
}

/// Performs the TLS handshake, if any, and passes the connection to a worker.
async fn handshake(
    frontend: Frontend,
    accepted: Accepted,
    worker: mpsc::UnboundedSender<Accepted<Detached>>,
    mut stop: watch::Receiver<bool>,
) {
    let Accepted { stream, from, slot, mut eviction } = accepted;
    let secured = tokio::select! {
        biased;
        _ = stop.wait_for(|is_stopping| *is_stopping) => None,
        secured = frontend.unless_evicted(NAME, from, &mut eviction, Box::pin(frontend.secure(stream))) => secured,
    };
    match secured.map(|secured| net::detach(secured?)) {
        Some(Ok(stream)) => _ = worker.send(Accepted { stream, from, slot, eviction }),
        Some(Err(error)) => frontend.lost(NAME, from, &error),
        None => {}
    }
}
