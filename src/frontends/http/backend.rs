//! An HTTP worker's access to the node.

use std::cell::RefCell;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_LENGTH, HeaderMap};
use actix_web::web;
use bytes::Bytes;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options, Request};
use kv_listener::pending::PendingConnection;
use kv_listener::{Frontend, SEE_LOG};
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::Call;
use kv_node::clients::access::Caller;
use kv_node::clients::admission::{Permit, overloaded};
use kv_node::runtime::env::{Moment, now};
use kv_redis::browse::KeyClient;
use kv_redis::collections::{AnyRead, Render, ReplySender};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::workload::Api;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::error::{HttpError, HttpResult};

/// One per worker thread. Batches the worker's requests for a Coordinator.
pub struct Backend {
    frontend: Frontend,
    /// Selects the Coordinator.
    worker: usize,
    /// Requests collected in the current turn of the event loop.
    batch: RefCell<Vec<Call>>,
}

/// The limit that a connection counts towards. It is pending until its first successful login.
pub enum ConnectionPermit {
    Pending { _slot: PendingConnection },
    Admitted { _permit: Permit },
}

/// Sends the batch on drop, so that it also goes out if its first request is cancelled.
struct FlushOnDrop<'d>(&'d Backend);

impl Drop for FlushOnDrop<'_> {
    fn drop(&mut self) {
        let calls = self.0.batch.take();
        // If the node has stopped, dropping the calls fails their handlers.
        let _ = self.0.with_node(|node| node.hand_over(self.0.worker % node.coordinators.len(), calls));
    }
}

impl Backend {
    pub fn new(frontend: Frontend, worker: usize) -> Backend {
        Backend { frontend, worker, batch: RefCell::default() }
    }

    /// Whether an anonymous client has every permission.
    pub fn is_open(&self) -> bool {
        self.frontend.guard.is_open()
    }

    /// Whether the default user needs no password. Its rules may still restrict it.
    pub fn is_default_open(&self) -> bool {
        let guard = &self.frontend.guard;
        guard.is_default_open(&guard.current_users())
    }

    /// Why clients would reject the node's certificates.
    pub(super) fn certificate_problems(&self) -> Vec<String> {
        self.frontend.certificate_problems.load().to_vec()
    }

    /// Counts a connection towards `limits.connections_max`, unless it has been admitted already.
    pub fn admit_connection(&self, caller: &Caller, permit: &mut ConnectionPermit) -> HttpResult<()> {
        if let ConnectionPermit::Pending { .. } = permit {
            let admitted = self.frontend.admit(Api::Http, caller.from());
            *permit =
                ConnectionPermit::Admitted { _permit: admitted.ok_or_else(|| overloaded("limits.connections_max"))? };
        }
        Ok(())
    }

    /// Calls `f` with the node, or fails with 503 if the node is not ready.
    pub fn with_node<T>(&self, f: impl FnOnce(&NodeHandle) -> T) -> HttpResult<T> {
        let reason = || if self.is_open() { self.frontend.reception.waits_for() } else { SEE_LOG.into() };
        self.frontend.node.borrow().as_ref().map(f).ok_or_else(|| HttpError::not_ready(&reason()))
    }

    pub async fn execute(&self, caller: &Caller, operation: Operation, options: Options) -> HttpResult<Answer> {
        let is_write = operation.is_write();
        let (sender, answered) = ReplySender::channel(caller);
        let call = self.with_node(|node| node.admit(caller, 0, Request { operation, options }, sender))??;
        self.with_node(|node| kv_redis::check_operation(node, &call.request.operation))??;
        let is_first = {
            let mut batch = self.batch.borrow_mut();
            batch.push(call);
            batch.len() == 1
        };
        if is_first {
            // Let the other requests that are ready join the batch.
            let _flush = FlushOnDrop(self);
            yield_now().await;
        }
        let dropped = || match is_write {
            true => Failure::OutcomeUnknown("the node stopped before it answered".into()),
            false => Failure::ShuttingDown,
        };
        Ok(answered.await.unwrap_or_else(|_| Err(dropped()))?)
    }

    /// Reads a key that may hold a collection, as [`AnyRead::run`] does.
    pub async fn read_any(
        &self,
        caller: &Caller,
        key: Key,
        options: Options,
        render: Option<Render>,
    ) -> HttpResult<Answer> {
        let node = &self.with_node(NodeHandle::clone)?;
        let arbiter = self.worker % node.coordinators.len();
        Ok(AnyRead { node, caller, arbiter, key, options }.run(render).await?)
    }

    pub fn key_client(&self, caller: &Caller, key: Key, options: Options) -> HttpResult<KeyClient> {
        self.with_node(|node| KeyClient::new(node, caller, self.worker % node.coordinators.len(), key, options))
    }

    /// Reads a request body of at most `limits.value_bytes_max`.
    pub async fn read_body(&self, headers: &HeaderMap, body: web::Payload) -> HttpResult<Bytes> {
        self.read_value(b"", headers, body).await
    }

    /// Like [`Backend::read_body`], with the limit of a bucket.
    pub async fn read_value(&self, bucket: &[u8], headers: &HeaderMap, body: web::Payload) -> HttpResult<Bytes> {
        let (limit, time_limit) = self.with_node(|node| {
            let limits = node.config.limits(node.ring.load().buckets.is_transactional(bucket));
            (limits.value_bytes_max, Duration::from_millis(node.config.node.limits.idle_timeout_ms))
        })?;
        let too_large = || {
            let reason = format!("the body is too large: the limit is {limit} bytes (limits.value_bytes_max)");
            HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
        };
        let announced = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if announced.is_some_and(|length| length > u64::from(limit)) {
            return Err(too_large());
        }
        match timeout(time_limit, body.to_bytes_limited(limit as usize)).await {
            Ok(Ok(read)) => {
                read.map_err(|error| HttpError::bad_request(format!("cannot read the request body: {error}")))
            }
            Ok(Err(_)) => Err(too_large()),
            Err(_) => Err(HttpError::new(
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body; nothing was written",
            )),
        }
    }

    /// Fetches one page of a listing, retrying while the node is overloaded. An empty bucket name lists all buckets.
    pub async fn list(&self, caller: &Caller, request: &ListRequest, until: Option<Moment>) -> HttpResult<ListPage> {
        let time_limit = self.with_node(|node| node.config.node.timing.request_timeout())?;
        let deadline = until.map_or(now() + time_limit, |until| until.min(now() + time_limit));
        loop {
            let node = self.with_node(NodeHandle::clone)?;
            let page = match request.bucket.is_empty() {
                true => node.survey(caller, request.clone(), deadline).await,
                false => node.list(caller, request.clone(), false, deadline).await,
            };
            match page {
                Err(Failure::Overloaded { retry_after_ms, .. }) if now() < deadline => {
                    sleep(Duration::from_millis(retry_after_ms.into())).await;
                }
                page => return Ok(page?),
            }
        }
    }
}
