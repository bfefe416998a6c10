//! How long a backup or a restore waits for an outage to end.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kv_cli_runtime::note;
use kv_core::backoff::Backoff;
use tokio::time::sleep;

/// This counts from a request's first failure.
pub const RETRY_PERIOD: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 180 });
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A shorter outage gets no note.
const NOTE_AFTER: Duration = Duration::from_secs(2);
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

/// Repeats an idempotent request with exponential backoff.
pub async fn with_retries<T, E: Display, F: Future<Output = Result<T, E>>>(
    is_transient: fn(&E) -> bool,
    mut request: impl FnMut() -> F,
) -> Result<T, E> {
    let mut first_failure = None;
    let mut backoff = BACKOFF;
    loop {
        let error = match request().await {
            Err(error) if is_transient(&error) => error,
            result => return result,
        };
        let outage = first_failure.get_or_insert_with(Instant::now).elapsed();
        if outage >= RETRY_PERIOD {
            return Err(error);
        }
        if outage >= NOTE_AFTER {
            note_retry(&error, RETRY_PERIOD - outage);
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Concurrent requests share one note.
fn note_retry(error: &dyn Display, left: Duration) {
    static LAST_NOTE: Mutex<Option<Instant>> = Mutex::new(None);
    if let Ok(mut last) = LAST_NOTE.lock()
        && last.is_none_or(|last| last.elapsed() >= NOTE_INTERVAL)
    {
        *last = Some(Instant::now());
        note(format_args!("note: retrying for up to {} s: {error}", left.as_secs()));
    }
}
