//! Waits for conditions, with timeouts that scale with the load on the machine.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// The timeout, on an idle machine, for anything that should happen promptly.
pub const SOON: Duration = Duration::from_secs(45);
/// The most that a slow machine adds to a timeout, so that a stuck test still fails within minutes.
const EXTENSION_MAX: Duration = Duration::from_secs(135);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls `ask` until it returns a value. Panics with `what` after [`SOON`], or later on a slow machine.
pub async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Some(answer) => return answer,
            None => pause(start, what, &"not yet").await,
        }
    }
}

/// Like [`until`], for a condition.
pub async fn until_true(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        pause(start, what, &"not yet").await;
    }
}

/// Like [`until`], but the panic message includes the last error.
pub async fn until_ok<T, E: Display>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(error) => pause(start, what, &error).await,
        }
    }
}

pub async fn until_listening(address: &str) {
    until_ok(&format!("a server listens on {address}"), async || TcpStream::connect(address).await).await;
}

/// The part of a wait that is not compiled again for each caller. Long waits poll less often, to save CPU time.
fn pause(start: Instant, what: &str, error: &dyn Display) -> Sleep {
    let waited = start.elapsed();
    assert!(waited < patient(SOON), "waited {waited:?}, {:.1} times slower than usual: {what}: {error}", slowness());
    sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX))
}

/// Awaits `future`. Panics after `usual`, or later on a slow machine.
pub async fn within<T>(usual: Duration, what: &str, future: impl Future<Output = T>) -> T {
    let (start, mut future) = (Instant::now(), pin!(future));
    loop {
        // The measured slowdown may increase during the wait.
        let left = patient(usual).saturating_sub(start.elapsed());
        match tokio::time::timeout(left, &mut future).await {
            Ok(value) => return value,
            Err(_) if start.elapsed() < patient(usual) => {}
            Err(_) => panic!("not within {usual:?}, {:.1} times slower than usual: {what}", slowness()),
        }
    }
}

/// Scales a timeout for an idle machine by the measured slowdown.
pub fn patient(usual: Duration) -> Duration {
    usual.mul_f64(slowness()).min(usual + EXTENSION_MAX)
}

/// The worst slowdown factor, averaged over a few seconds, since the first call. All timeouts scale by it. A background
/// thread keeps measuring while the tests run.
fn slowness() -> f64 {
    static MEASURING: Once = Once::new();
    static PERCENT: AtomicU32 = AtomicU32::new(100);
    MEASURING.call_once(|| {
        std::thread::spawn(|| {
            let mut average = 1.0;
            loop {
                average += (work().as_secs_f64() / USUAL.as_secs_f64() - average) / 4.0;
                PERCENT.fetch_max((average * 100.0) as u32, Ordering::Relaxed);
                std::thread::sleep(USUAL * 50);
            }
        });
    });
    f64::from(PERCENT.load(Ordering::Relaxed)) / 100.0
}

/// The duration of [`work`] on an idle machine.
const USUAL: Duration = Duration::from_millis(10);

/// Times a fixed CPU workload. It outlasts the time slice that a thread gets on waking, so it includes scheduling
/// delay. It runs in the standard library, so it is equally fast in unoptimized builds.
fn work() -> Duration {
    let text = "\u{20ac}".repeat(1 << 14).into_bytes();
    let start = Instant::now();
    for _ in 0..200 {
        std::hint::black_box(std::str::from_utf8(std::hint::black_box(&text)).is_ok());
    }
    start.elapsed()
}
