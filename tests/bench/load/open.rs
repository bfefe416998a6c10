//! The open loop: requests arrive at a fixed rate, whether or not earlier ones have been answered.
//!
//! A request's latency counts from its scheduled time. A stall that delays sending therefore shows up as latency, which
//! avoids coordinated omission.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::spawn_local;
use tokio::time::{sleep, sleep_until};

use super::PendingReply;
use crate::machine;
use crate::measure::Samples;

/// The requests of one period. Those that complete after its end still count.
pub type Window = Rc<RefCell<Samples>>;

pub struct Schedule {
    /// Requests per second.
    pub rate: u32,
    pub requests: u64,
    /// Due requests beyond this many in flight count as failed.
    pub in_flight_max: usize,
    /// Whether to wake up for each request. Otherwise the requests of a millisecond are sent together, which costs less
    /// CPU time but adds to their latency.
    pub is_precise: bool,
}

/// Sends the requests that `next` returns for the numbers from 0, and waits for all responses. If the future is
/// dropped, the requests in flight still complete. Must run inside a `LocalSet`.
pub async fn run(schedule: Schedule, next: &mut dyn FnMut(u64) -> (Window, PendingReply<'static>)) {
    let in_flight = Rc::new(());
    let start = Instant::now();
    let mut woken = start;
    for number in 0..schedule.requests {
        let due = start + Duration::from_secs_f64(number as f64 / f64::from(schedule.rate));
        if due > woken {
            match schedule.is_precise {
                true => machine::sleep_precisely_until(due).await,
                false => sleep_until(due.into()).await,
            }
            woken = Instant::now();
        }
        let (window, request) = next(number);
        if Rc::strong_count(&in_flight) > schedule.in_flight_max {
            window.borrow_mut().failed("not sent: too many under way", 1);
            continue;
        }
        let in_flight = in_flight.clone();
        spawn_local(async move {
            let sent = Instant::now();
            let reply = request.await;
            window.borrow_mut().record(due, sent, reply);
            drop(in_flight);
        });
    }
    while Rc::strong_count(&in_flight) > 1 {
        sleep(Duration::from_millis(10)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stall_of_the_generator_counts_as_latency() {
        for is_precise in [false, true] {
            let window = Window::default();
            let mut next = |number| -> (Window, PendingReply<'static>) {
                if number == 0 {
                    std::thread::sleep(Duration::from_millis(50));
                }
                (window.clone(), Box::pin(async { Ok(()) }))
            };
            let schedule = Schedule { rate: 1000, requests: 10, in_flight_max: 10, is_precise };
            tokio::task::LocalSet::new().run_until(run(schedule, &mut next)).await;
            let measured = window.borrow().measured();
            assert!(measured.ops == 10 && measured.p50_us >= 40_000, "{measured:?}");
        }
    }
}
