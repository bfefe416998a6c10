//! A thread that serves HTTP connections.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_rt::Arbiter;
use actix_service::{Service, ServiceFactory, map_config};
use actix_web::body::MessageBody;
use actix_web::dev::{AppConfig, ServiceRequest, ServiceResponse};
use actix_web::middleware::{Next, from_fn};
use actix_web::web::Data;
use actix_web::{App, Error, ResponseError};
use kv_listener::{Accepted, Frontend};
use kv_node::clients::access::{Caller, PortPolicy};
use kv_node::runtime::tasks;
use kv_wire::net::{Detached, Stream};
use tokio::sync::{mpsc, watch};

use super::auth::{self, ConnectionAuth};
use super::backend::{Backend, ConnectionPermit};
use super::console::History;
use super::cors::Origins;
use super::header_case;
use super::host::Hosts;
use super::readiness::Readiness;
use super::routes::routes;

/// The listener's name in logs and reports.
pub const NAME: &str = "http";
/// How long a client has to close its side.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Worker {
    pub frontend: Frontend,
    pub policy: PortPolicy,
    pub address: SocketAddr,
    pub idle_timeout: Duration,
    pub origins: Data<Origins>,
    pub hosts: Data<Hosts>,
    pub readiness: Data<Readiness>,
    pub history: Data<History>,
    pub stop: watch::Receiver<bool>,
}

impl Worker {
    /// Returns the thread and its queue, which the limit on pending connections bounds.
    pub fn start(self, index: usize) -> (Arbiter, mpsc::UnboundedSender<Accepted<Detached>>) {
        let thread = Arbiter::new();
        let (queue, connections) = mpsc::unbounded_channel();
        thread.spawn(self.frontend.env.watchdog().heartbeat(format!("HTTP worker {index}")));
        thread.spawn_fn(move || drop(tasks::spawn(self.run(index, connections))));
        (thread, queue)
    }

    async fn run(self, index: usize, mut connections: mpsc::UnboundedReceiver<Accepted<Detached>>) {
        let Worker { frontend, policy, address, idle_timeout, origins, hosts, readiness, history, stop } = self;
        if index == 0 {
            tasks::spawn(history.clone().into_inner().record(frontend.clone()));
        }
        let app = App::new()
            .app_data(Data::new(Backend::new(frontend.clone(), index)))
            .app_data(readiness)
            .app_data(history)
            .app_data(origins.clone())
            .app_data(hosts)
            .wrap(origins.middleware())
            .wrap(from_fn(guard_and_finish))
            .configure(routes);
        // The service has no parameter for a connection's state. It asks for that within `call`.
        let next_auth = Rc::new(Cell::new(None::<ConnectionAuth>));
        let passed_auth = next_auth.clone();
        let factory = HttpService::build()
            .graceful_shutdown_signal(move || {
                let mut stop = stop.clone();
                async move { drop(stop.wait_for(|is_stopping| *is_stopping).await) }
            })
            .keep_alive(idle_timeout)
            .client_request_timeout(frontend.patience())
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .local_addr(address)
            .on_connect_ext(move |_: &Stream, extensions| {
                if let Some(auth) = passed_auth.take() {
                    extensions.insert(auth);
                }
            })
            .finish(map_config(app, |()| AppConfig::default()));
        let service = factory.new_service(()).await.expect("no part of the application can fail to start");

        while let Some(Accepted { stream, from, slot, mut eviction }) = connections.recv().await {
            let Ok(stream) = stream.attach().inspect_err(|error| frontend.lost(NAME, from, error)) else { continue };
            let caller = Caller::with_policy(&frontend.guard, NAME, from, &stream, policy);
            next_auth.set(Some(ConnectionAuth::new(caller, ConnectionPermit::Pending { _slot: slot })));
            let connection = Box::pin(service.call((stream, Protocol::Http1, Some(from))));
            let frontend = frontend.clone();
            tasks::spawn(async move {
                frontend.unless_evicted(NAME, from, &mut eviction, connection).await;
            });
        }
    }
}

/// One middleware does all three, because each costs every request an allocation.
async fn guard_and_finish(
    origins: Data<Origins>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let mut response = match origins.check(request.headers()) {
        Ok(()) => next.call(request).await?.map_into_left_body(),
        Err(error) => request.into_response(error.error_response()).map_into_right_body(),
    };
    auth::close_unauthenticated(&mut response);
    header_case::capitalize(&mut response);
    Ok(response)
}
