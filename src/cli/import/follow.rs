//! `kv-cli import --follow`: copies a Redis server, and then copies each key again whenever it changes.
//!
//! A key is always copied whole, with its current TTL. No command is replayed, so the order of changes does not matter,
//! and a key that expires here before its renewal arrives is written again. If a change may have been missed, a new
//! [`session`] copies everything, unless the [`guard`] finds that the source may have lost data ([`history`]).
//!
//! The work runs on a thread of its own, because the Redis connections block.

mod changes;
mod differences;
mod follower;
mod guard;
mod history;
mod queue;
mod session;
mod shard;
mod target;

use std::io::{self, IsTerminal};
use std::mem::discriminant;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, process, thread};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::sync::oneshot;

use self::follower::Follower;
pub use self::guard::Consent;
use self::target::Target;
use super::mapping::capabilities;
use super::redis::topology::Topology;
use super::scheduler::Scheduler;
use crate::databases::bucket_of;
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{Output, note};
use crate::text::count;

const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// How often an unchanged state is printed if there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const NO_CUT_OVER: &str = "note: the cut-over has not happened. Run the same command to continue. To let Redis clients \
    write to a bucket as it is: kv-cli bucket set BUCKET importer=none";

#[derive(Default)]
struct Shared {
    status: Mutex<Status>,
    is_draining: AtomicBool,
    has_claim: AtomicBool,
}

#[derive(Clone, Copy, Default)]
enum Status {
    #[default]
    Connecting,
    /// The source may have lost data.
    Paused,
    Copying {
        copied: usize,
        keys: u64,
    },
    /// The cluster has every change from before `as_of`.
    Following {
        as_of: Instant,
        skipped: usize,
    },
}

pub async fn follow(
    topology: Topology,
    scheduler: Scheduler,
    consent: Consent,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let (mut interrupt, shared) = (Interrupt::without_deadline()?, Arc::new(Shared::default()));
    let mapping = topology.mapping.clone();
    let mut source = format!("{} {}", topology.endpoint.address(), topology.master.as_deref().unwrap_or_default());
    if let Some(database) = mapping.only().filter(|database| mapping.bucket_of(*database) != bucket_of(*database)) {
        source += &format!(" {database}");
    }
    let limits = capabilities(&scheduler.client).await?.map(|node| node.transactional);
    let target = Target::new(scheduler, &source, mapping, limits);
    let state = shared.clone();
    let (sender, mut ended) = oneshot::channel();
    thread::spawn(move || _ = sender.send(Follower { topology, target, consent, shared: &state }.run()));
    let (mut ticks, mut logged) = (tokio::time::interval(STATUS_INTERVAL), (Status::Connecting, Instant::now()));
    let line = ProgressBar::no_length().with_style(ProgressStyle::default_spinner());
    let result = loop {
        tokio::select! {
            result = &mut ended => break result.unwrap_or_else(|error| Err(CliError::Runtime(io::Error::other(error)))),
            exit = interrupt.recv() => {
                if exit == Exit::HungUp || shared.is_draining.swap(true, Ordering::SeqCst) {
                    line.finish_and_clear();
                    note(NO_CUT_OVER);
                    // The thread cannot be cancelled, and must not outlive the runtime.
                    process::exit(exit as i32);
                }
                line.suspend(|| note("copying the last changes; a second signal exits without a cut-over"));
            }
            _ = ticks.tick() => {
                let status = *shared.status.lock().unwrap_or_else(PoisonError::into_inner);
                if output.is_json() {
                    output.json_line(&status.to_json());
                    _ = output.flush();
                } else if io::stderr().is_terminal() {
                    line.set_message(status.to_string());
                } else if discriminant(&status) != discriminant(&logged.0) || logged.1.elapsed() >= LOG_INTERVAL {
                    note(status);
                    logged = (status, Instant::now());
                }
            }
        }
    };
    line.finish_and_clear();
    match result {
        Ok(()) if output.is_json() => output.json_line(&json!({ "state": "done" })),
        Ok(()) => output.line("both sides are equal, and Redis clients can now write to KV"),
        Err(_) if shared.has_claim.load(Ordering::SeqCst) => note(NO_CUT_OVER),
        Err(_) => {}
    }
    result.map(|()| Exit::Done)
}

impl Shared {
    /// Returns the previous status.
    fn set_status(&self, status: Status) -> Status {
        std::mem::replace(&mut self.status.lock().unwrap_or_else(PoisonError::into_inner), status)
    }
}

impl Status {
    fn to_json(self) -> serde_json::Value {
        match self {
            Status::Connecting => json!({ "state": "connecting" }),
            Status::Paused => json!({ "state": "connecting", "possible_loss": true }),
            Status::Copying { copied, keys } => json!({ "state": "copying", "copied": copied, "keys": keys }),
            Status::Following { as_of, skipped } => {
                json!({ "state": "following", "lag_ms": as_of.elapsed().as_millis() as u64, "skipped": skipped })
            }
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Status::Connecting => f.write_str("connecting to the source"),
            Status::Paused => f.write_str("paused: the source may have lost data"),
            Status::Copying { copied, keys } => {
                write!(f, "copying {}: {} so far", count(keys, "key"), count(copied, "write"))
            }
            Status::Following { as_of, skipped } => {
                write!(f, "following: lag {:.1} s, {} skipped", as_of.elapsed().as_secs_f64(), count(skipped, "key"))
            }
        }
    }
}
