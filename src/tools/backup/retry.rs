//! How long a backup or a restore waits for an outage to end.

use std::fmt::Display;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use backon::{ExponentialBuilder, Retryable};
use kv_cli_runtime::note;
use tokio::time::sleep;

/// This counts from a request's first failure.
pub const RETRY_PERIOD: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 180 });
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(10))
    .without_max_times();
/// A shorter outage gets no note.
const NOTE_AFTER: Duration = Duration::from_secs(2);
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

/// Repeats an idempotent request with exponential backoff.
pub async fn with_retries<T, E: Display, F: Future<Output = Result<T, E>>>(
    is_transient: fn(&E) -> bool,
    request: impl FnMut() -> F,
) -> Result<T, E> {
    // The builder's own limit would count only the delays, and not the time that the requests take to fail.
    let first_failure = OnceLock::new();
    let outage = || first_failure.get_or_init(Instant::now).elapsed();
    let retries = request.retry(BACKOFF).sleep(sleep).when(|error| is_transient(error) && outage() < RETRY_PERIOD);
    retries.notify(|error, _| note_retry(error, outage())).await
}

/// Concurrent requests share one note.
fn note_retry(error: &dyn Display, outage: Duration) {
    static LAST_NOTE: Mutex<Option<Instant>> = Mutex::new(None);
    if outage >= NOTE_AFTER
        && let Ok(mut last) = LAST_NOTE.lock()
        && last.is_none_or(|last| last.elapsed() >= NOTE_INTERVAL)
    {
        *last = Some(Instant::now());
        note(format_args!("note: retrying for up to {} s: {error}", RETRY_PERIOD.saturating_sub(outage).as_secs()));
    }
}
