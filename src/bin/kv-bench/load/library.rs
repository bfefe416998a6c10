//! A load generator that uses the client library, with half reads and half writes.
//!
//! At a fixed arrival rate (open loop), each request has a scheduled time and its latency counts from then. A stall
//! that delays sending therefore shows up as latency, which avoids coordinated omission. With a fixed number of callers
//! (closed loop), the generator finds the maximum throughput instead.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use kv_client::{Client, ClientError, Put};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use crate::BenchError;
use crate::driver;
use crate::measure::{Measured, latencies_us};

const FILL_BATCH_KEYS: u32 = 500;
/// Interval at which due requests are sent.
const TICK: Duration = Duration::from_millis(1);
/// Due requests beyond this many in flight count as failed.
const IN_FLIGHT_MAX: usize = 100_000;

/// The data set.
#[derive(Clone, Copy)]
pub struct Shape {
    pub keys: u32,
    pub value_bytes: usize,
}

impl Shape {
    /// Writes every key once, with a progress bar on standard error.
    pub async fn fill(self, client: &Client) -> Result<(), BenchError> {
        let style = ProgressStyle::with_template("loading {wide_bar} {human_pos}/{human_len} keys, {eta} left");
        let progress = ProgressBar::new(self.keys.into()).with_style(style.expect("a constant template is valid"));
        let value = vec![b'v'; self.value_bytes];
        for first in (0..self.keys).step_by(FILL_BATCH_KEYS as usize) {
            let some = first..self.keys.min(first + FILL_BATCH_KEYS);
            for written in client.multi_put(some.clone().map(|number| Put::new(key(number), value.clone()))).await {
                written.map_err(|error| BenchError::Cluster(format!("a key could not be loaded: {error}")))?;
            }
            progress.inc(some.len() as u64);
        }
        progress.finish_and_clear();
        Ok(())
    }
}

fn key(number: u32) -> String {
    format!("bench-{number:010}")
}

/// When the next request is sent.
#[derive(Clone, Copy)]
pub enum Pace {
    /// Open loop: this many requests per second.
    Arrivals(u32),
    /// Closed loop: this many callers, each with one request in flight.
    Callers(u32),
}

/// The measurements of one period. A request belongs to the period in which it was scheduled.
#[derive(Clone)]
pub struct Window(Rc<RefCell<Samples>>);

struct Samples {
    begun: Instant,
    ended: Option<Instant>,
    latencies_us: Histogram<u64>,
    /// Latencies from the actual send time instead of the scheduled one.
    since_sent_us: Histogram<u64>,
    errors: BTreeMap<String, u64>,
    /// The longest delay between a request's scheduled and actual send time.
    behind: Duration,
}

impl Window {
    fn begin() -> Window {
        let (begun, errors) = (Instant::now(), BTreeMap::new());
        Window(Rc::new(RefCell::new(Samples {
            begun,
            ended: None,
            latencies_us: latencies_us(),
            since_sent_us: latencies_us(),
            errors,
            behind: Duration::ZERO,
        })))
    }

    fn failed(&self, kind: &str) {
        *self.0.borrow_mut().errors.entry(kind.into()).or_default() += 1;
    }

    /// Returns the results so far. Some of the window's requests may still be in flight.
    pub fn measured(&self) -> Measured {
        let samples = self.0.borrow();
        let ended = samples.ended.unwrap_or_else(Instant::now);
        Measured::of(&samples.latencies_us, ended - samples.begun, samples.errors.clone())
    }

    /// The longest send delay. A large one means that the generator was the bottleneck.
    pub fn behind(&self) -> Duration {
        self.0.borrow().behind
    }

    /// The p99 latency from the actual send time.
    pub fn p99_since_sent_us(&self) -> u64 {
        self.0.borrow().since_sent_us.value_at_quantile(0.99)
    }

    /// Merges windows into one whose length is the sum of theirs.
    pub fn joined<'a>(windows: impl IntoIterator<Item = &'a Window>) -> Window {
        let all = Window::begin();
        for window in windows {
            let (mut all, one) = (all.0.borrow_mut(), window.0.borrow());
            let length = one.ended.unwrap_or_else(Instant::now) - one.begun;
            all.ended = Some(all.ended.unwrap_or(all.begun) + length);
            all.latencies_us.add(&one.latencies_us).expect("all have the same bounds");
            all.since_sent_us.add(&one.since_sent_us).expect("all have the same bounds");
            one.errors.iter().for_each(|(kind, count)| *all.errors.entry(kind.clone()).or_default() += count);
        }
        all
    }
}

/// Runs until dropped. Open-loop requests that are then in flight still complete and are counted.
pub struct Load {
    window: Rc<RefCell<Window>>,
    tasks: JoinSet<()>,
}

impl Load {
    /// Starts the load, spread randomly over `clients`. Must run inside a `LocalSet`.
    pub fn start(clients: &[Client], shape: Shape, pace: Pace) -> Load {
        let window = Rc::new(RefCell::new(Window::begin()));
        let source = |seed| Source {
            clients: clients.to_vec(),
            shape,
            random: SmallRng::seed_from_u64(seed),
            value: vec![b'v'; shape.value_bytes],
            window: window.clone(),
        };
        let mut tasks = JoinSet::new();
        match pace {
            Pace::Arrivals(rate) => drop(tasks.spawn_local(open_loop(source(0), rate))),
            Pace::Callers(callers) => {
                (0..callers).for_each(|caller| drop(tasks.spawn_local(closed_loop(source(caller.into())))));
            }
        }
        Load { window, tasks }
    }

    /// Closes and returns the current window, and starts a new one.
    pub fn take(&self) -> Window {
        let taken = self.window.replace(Window::begin());
        taken.0.borrow_mut().ended = Some(Instant::now());
        taken
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.tasks.abort_all();
    }
}

struct Source {
    clients: Vec<Client>,
    shape: Shape,
    random: SmallRng,
    value: Vec<u8>,
    window: Rc<RefCell<Window>>,
}

impl Source {
    /// Returns the next request, whose latency counts from `due`.
    fn next(&mut self, due: Instant) -> impl Future<Output = ()> + use<> {
        let client = self.clients[self.random.random_range(0..self.clients.len())].clone();
        let (key, is_read) = (key(self.random.random_range(0..self.shape.keys)), self.random.random());
        let (value, window) = (self.value.clone(), self.window.borrow().clone());
        async move {
            let sent = Instant::now();
            {
                let mut samples = window.0.borrow_mut();
                samples.behind = samples.behind.max(sent - due);
            }
            let result = if is_read {
                client.get(key).r(2).await.map(drop)
            } else {
                client.put(key, value).w(2).await.map(drop)
            };
            match result {
                Ok(()) => {
                    let (mut samples, now) = (window.0.borrow_mut(), Instant::now());
                    samples.latencies_us.saturating_record((now - due).as_micros() as u64);
                    samples.since_sent_us.saturating_record((now - sent).as_micros() as u64);
                }
                Err(error) => {
                    log::debug!("{error}");
                    window.failed(kind(&error));
                }
            }
        }
    }
}

async fn closed_loop(mut source: Source) {
    loop {
        source.next(Instant::now()).await;
    }
}

async fn open_loop(mut source: Source, rate: u32) {
    let in_flight = Rc::new(());
    let (start, mut sent) = (Instant::now(), 0u64);
    let mut ticks = tokio::time::interval(TICK);
    loop {
        ticks.tick().await;
        loop {
            let due = start + Duration::from_secs_f64(sent as f64 / f64::from(rate));
            if due > Instant::now() {
                break;
            }
            sent += 1;
            if Rc::strong_count(&in_flight) > IN_FLIGHT_MAX {
                source.window.borrow().failed("not sent: too many under way");
                continue;
            }
            let (request, in_flight) = (source.next(due), in_flight.clone());
            tokio::task::spawn_local(async move {
                request.await;
                drop(in_flight);
            });
        }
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
