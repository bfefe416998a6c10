//! Requests through the client library: half reads and half writes of random keys.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use kv_client::{Client, ClientError, Put};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::{JoinHandle, spawn_local};

use super::closed::Caller;
use super::open::{self, Schedule, Window};
use super::{PendingReply, Reply};
use crate::driver::{self, key_name};
use crate::{BenchError, report};

const BATCH_KEYS: u32 = 500;

/// Sends `put` of each number below `count`, with a progress bar on standard error.
pub async fn put_all(client: &Client, count: u32, put: &dyn Fn(u32) -> Put) -> Result<(), BenchError> {
    let progress = report::loading_progress(count.into());
    for first in (0..count).step_by(BATCH_KEYS as usize) {
        for written in client.multi_put((first..count.min(first + BATCH_KEYS)).map(put)).await {
            written.map_err(|error| BenchError::Cluster(format!("a key could not be loaded: {error}")))?;
        }
        progress.inc(BATCH_KEYS.into());
    }
    Ok(())
}

/// Generates requests, and spreads them randomly over clients.
#[derive(Clone)]
pub struct Requests {
    clients: Vec<Client>,
    keys: u32,
    value: Vec<u8>,
    random: SmallRng,
}

impl Requests {
    /// Writes every key once.
    pub async fn prepare(clients: Vec<Client>, keys: u32, value_bytes: u32) -> Result<Requests, BenchError> {
        let value = vec![b'v'; value_bytes as usize];
        put_all(&clients[0], keys, &|number| Put::new(key_name(number as usize), value.clone())).await?;
        Ok(Requests { clients, keys, value, random: SmallRng::seed_from_u64(0) })
    }

    pub fn with_seed(&self, seed: u64) -> Requests {
        Requests { random: SmallRng::seed_from_u64(seed), ..self.clone() }
    }

    /// Starts an open loop with `rate` requests per second.
    pub fn at_rate(&self, rate: u32) -> Arrivals {
        let mut requests = self.clone();
        let window = Rc::new(RefCell::new(Window::default()));
        let current = window.clone();
        let mut next = move |_| (current.borrow().clone(), requests.next());
        let schedule = Schedule { rate, requests: u64::MAX, in_flight_max: 100_000, is_precise: false };
        let task = spawn_local(async move { open::run(schedule, &mut next).await });
        Arrivals { window, window_start: Instant::now(), task }
    }

    fn next(&mut self) -> PendingReply<'static> {
        let client = self.clients[self.random.random_range(0..self.clients.len())].clone();
        let key = key_name(self.random.random_range(0..self.keys) as usize);
        let is_read: bool = self.random.random();
        let value = self.value.clone();
        Box::pin(async move {
            let result = match is_read {
                true => client.get(key).r(2).await.map(drop),
                false => client.put(key, value).w(2).await.map(drop),
            };
            result.inspect_err(|error| log::debug!("{error}")).map_err(|error| kind(&error).into())
        })
    }
}

/// For one request in flight.
impl Caller for Requests {
    fn queue(&mut self, _: u64) -> bool {
        true
    }

    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a> {
        Box::pin(async move {
            replies.push((0, self.next().await));
            Ok(())
        })
    }
}

/// An open loop that runs until it is dropped.
pub struct Arrivals {
    window: Rc<RefCell<Window>>,
    window_start: Instant,
    task: JoinHandle<()>,
}

impl Arrivals {
    /// Closes and returns the current window, and starts a new one.
    pub fn take(&mut self) -> Window {
        let taken = self.window.take();
        taken.borrow_mut().length = self.window_start.elapsed();
        self.window_start = Instant::now();
        taken
    }
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Classifies an error. An unknown outcome takes precedence over its cause.
fn kind(error: &ClientError) -> &'static str {
    match error {
        error if error.outcome_unknown() => "outcome unknown",
        ClientError::Failure(failure) => driver::kind(failure),
        ClientError::Timeout { .. } => "timeout",
        ClientError::Connect { .. } => "no node reached",
        _ => "wrong use",
    }
}
