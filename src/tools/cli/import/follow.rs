//! `kv-cli import --follow`: shows the follower's state, and starts the cut-over on a signal.

use std::io::{self, IsTerminal};
use std::mem::discriminant;
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use kv_cli_runtime::{CliError, Exit, Interrupt, count, note};
use kv_core::sync::lock;
use kv_import::follow::guard::Consent;
use kv_import::follow::start;
use kv_import::follow::status::{Shared, Status};
use kv_import::mapping::capabilities;
use kv_import::redis::topology::Topology;
use kv_import::scheduler::Scheduler;
use serde_json::json;

use crate::output::Output;

const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// How often an unchanged state is printed if there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const NO_CUT_OVER: &str = "note: the cut-over has not happened. Run the same command to continue. To let Redis clients \
    write to a bucket as it is: kv-cli bucket set BUCKET importer=none";

pub async fn follow(
    topology: Topology,
    scheduler: Scheduler,
    consent: Consent,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let mut interrupt = Interrupt::without_deadline()?;
    let shared = Arc::new(Shared::default());
    let limits = capabilities(&scheduler.client).await?.map(|node| node.transactional);
    let mut ended = start(topology, scheduler, limits, consent, shared.clone());
    let mut ticks = tokio::time::interval(STATUS_INTERVAL);
    let mut logged = (Status::Connecting, Instant::now());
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
                let status = *lock(&shared.status);
                if output.is_json() {
                    output.json_line(&to_json(status));
                    _ = output.flush();
                } else if io::stderr().is_terminal() {
                    line.set_message(describe(status));
                } else if discriminant(&status) != discriminant(&logged.0) || logged.1.elapsed() >= LOG_INTERVAL {
                    note(describe(status));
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

fn to_json(status: Status) -> serde_json::Value {
    match status {
        Status::Connecting => json!({ "state": "connecting" }),
        Status::Paused => json!({ "state": "connecting", "possible_loss": true }),
        Status::Copying { copied, keys } => json!({ "state": "copying", "copied": copied, "keys": keys }),
        Status::Following { as_of, skipped } => {
            json!({ "state": "following", "lag_ms": as_of.elapsed().as_millis() as u64, "skipped": skipped })
        }
    }
}

fn describe(status: Status) -> String {
    match status {
        Status::Connecting => "connecting to the source".into(),
        Status::Paused => "paused: the source may have lost data".into(),
        Status::Copying { copied, keys } => {
            format!("copying {}: {} so far", count(keys, "key"), count(copied, "write"))
        }
        Status::Following { as_of, skipped } => {
            format!("following: lag {:.1} s, {} skipped", as_of.elapsed().as_secs_f64(), count(skipped, "key"))
        }
    }
}
