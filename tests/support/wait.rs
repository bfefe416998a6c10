//! Waiting for conditions, as patiently as the machine is slow.

use std::pin::pin;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// How long anything may take that should happen at once or soon, on a machine with nothing else to do.
pub const SOON: Duration = Duration::from_secs(45);
/// The most that a slow machine adds to a time limit, so that a test that cannot pass fails within minutes.
const EXTENSION_MAX: Duration = Duration::from_secs(135);
const ASK_EVERY: Duration = Duration::from_millis(20);

/// Asks until there is an answer, and returns it. Panics after three quarters of a minute, longer on a slow machine, saying what
/// was waited for.
pub async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    until_ok(what, async || ask().await.ok_or("not yet")).await
}

/// The same, also saying what was wrong in the end.
pub async fn until_ok<T, E: std::fmt::Display>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(wrong) => {
                let (waited, limit) = (start.elapsed(), patient(SOON));
                assert!(
                    waited < limit,
                    "waited {waited:?} in vain, {:.1} times slower than usual: {what}: {wrong}",
                    slowness()
                );
            }
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// What a future comes to, if it comes to anything within this time, or longer on a slow machine.
pub async fn within<T>(usual: Duration, what: &str, future: impl Future<Output = T>) -> T {
    let (start, mut future) = (Instant::now(), pin!(future));
    loop {
        // The machine may prove slow while it waits.
        let left = patient(usual).saturating_sub(start.elapsed());
        match tokio::time::timeout(left, &mut future).await {
            Ok(value) => return value,
            Err(_) if start.elapsed() < patient(usual) => {}
            Err(_) => panic!("not within {usual:?}, {:.1} times slower than usual: {what}", slowness()),
        }
    }
}

/// How long something may take on this machine, if it may take so long on one with nothing else to do.
pub fn patient(usual: Duration) -> Duration {
    usual.mul_f64(slowness()).min(usual + EXTENSION_MAX)
}

/// How many times longer than usual work has taken in the worst seconds since the first question: the one measure of patience. A
/// thread goes on measuring while the tests run.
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

/// What [`work`] takes on a machine with nothing else to do.
const USUAL: Duration = Duration::from_millis(10);

/// Longer than a thread that has slept gets at once, so that it waits for its turn like everybody; and in the standard library, which is as
/// quick in tests that are not optimised.
fn work() -> Duration {
    let text = "\u{20ac}".repeat(1 << 14).into_bytes();
    let start = Instant::now();
    for _ in 0..200 {
        std::hint::black_box(std::str::from_utf8(std::hint::black_box(&text)).is_ok());
    }
    start.elapsed()
}
