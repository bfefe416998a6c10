//! Where a worker hands what it is asked to the node.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_LENGTH, HeaderMap};
use actix_web::web;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::refusal::Refusal;
use crate::api::door::{Door, SEE_LOG};
use crate::core::id::Epoch;
use crate::core::request::{Answer, Failure, Operation, Options, Request};
use crate::node::NodeHandle;
use crate::node::access::Caller;
use crate::node::admission::{Admission, Permit, overloaded};
use crate::node::coordinator::messages::{Answers, Call};
use crate::node::env::{Moment, now};
use crate::wire::list::{ListPage, ListRequest};

/// One for each worker.
pub struct Desk {
    door: Door,
    /// For connections that have logged in, where the port takes more than `limits.connections_max`.
    seats: Option<Arc<Admission>>,
    /// The number of the worker: its calls all go to one Coordinator.
    worker: usize,
    /// Calls of this turn of the worker's event loop.
    gathered: RefCell<Vec<Call>>,
}

/// A request that waits for its answer.
struct Waiting(Mutex<Option<oneshot::Sender<Result<Answer, Failure>>>>);

impl Answers for Waiting {
    fn answer(&self, _: u64, _: Epoch, result: Result<Answer, Failure>) {
        if let Some(waiting) = self.0.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // Whoever asked may have gone.
            let _ = waiting.send(result);
        }
    }
}

/// Sends what was gathered, also if the request that was the first of it is given up.
struct Flush<'d>(&'d Desk);

impl Drop for Flush<'_> {
    fn drop(&mut self) {
        let calls = self.0.gathered.take();
        // Calls that a node which has just stopped does not get are answered by their end.
        let _ = self.0.with(|node| node.hand_over(self.0.worker % node.coordinators.len(), calls));
    }
}

impl Desk {
    /// The desk of a worker.
    pub fn new(door: Door, seats: Option<Arc<Admission>>, worker: usize) -> Desk {
        Desk { door, seats, worker, gathered: RefCell::default() }
    }

    /// Whether only users are served.
    pub fn is_locked(&self) -> bool {
        self.door.config.is_locked()
    }

    /// Gives a connection its place among `limits.connections_max`, unless it has one.
    pub fn seat(&self, permit: &mut Option<Permit>) -> Result<(), Refusal> {
        if let (Some(seats), None) = (&self.seats, &permit) {
            *permit = Some(seats.admit().ok_or_else(|| overloaded("limits.connections_max"))?);
        }
        Ok(())
    }

    /// Looks at the node, if it serves.
    pub fn with<T>(&self, look: impl FnOnce(&NodeHandle) -> T) -> Result<T, Refusal> {
        let reason = || if self.is_locked() { SEE_LOG.into() } else { self.door.reception.waits_for() };
        self.door.node.borrow().as_ref().map(look).ok_or_else(|| Refusal::not_ready(&reason()))
    }

    /// Has an operation done.
    pub async fn ask(&self, caller: &Caller, operation: Operation, options: Options) -> Result<Answer, Refusal> {
        let is_write = operation.is_write();
        let (waiting, answered) = oneshot::channel();
        let waiting = Arc::new(Waiting(Mutex::new(Some(waiting))));
        let call = self.with(|node| node.admit(caller, 0, Request { operation, options }, waiting))??;
        let is_first = {
            let mut gathered = self.gathered.borrow_mut();
            gathered.push(call);
            gathered.len() == 1
        };
        if is_first {
            // Others may have been read in the same turn.
            let _flush = Flush(self);
            yield_now().await;
        }
        let given_up = || match is_write {
            true => Failure::OutcomeUnknown("the node stopped before it answered".into()),
            false => Failure::ShuttingDown,
        };
        Ok(answered.await.unwrap_or_else(|_| Err(given_up()))?)
    }

    /// The body of a request, if it is no longer than a value may be.
    pub async fn read(&self, headers: &HeaderMap, body: web::Payload) -> Result<Bytes, Refusal> {
        let (limit, patience) = self.with(|node| {
            let limits = &node.config.node.limits;
            (limits.object.value_bytes_max, Duration::from_millis(limits.idle_timeout_ms))
        })?;
        let too_large = || {
            let reason = format!("the body is too large: the limit is {limit} bytes (limits.value_bytes_max)");
            Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
        };
        let announced = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if announced.is_some_and(|length| length > u64::from(limit)) {
            return Err(too_large());
        }
        match timeout(patience, body.to_bytes_limited(limit as usize)).await {
            Ok(Ok(read)) => read.map_err(|error| Refusal::bad(format!("the body cannot be read: {error}"))),
            Ok(Err(_)) => Err(too_large()),
            Err(_) => Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "the body does not come to its end")),
        }
    }

    /// The next page of a listing, at the latest at `until`. While the node is busy it is asked again.
    pub async fn list(
        &self,
        caller: &Caller,
        request: &ListRequest,
        until: Option<Moment>,
    ) -> Result<ListPage, Refusal> {
        let patience = self.with(|node| node.config.node.timing.request_timeout())?;
        let deadline = until.map_or(now() + patience, |until| until.min(now() + patience));
        loop {
            let node = self.with(NodeHandle::clone)?;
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
