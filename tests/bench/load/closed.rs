//! The closed loop: each caller keeps a fixed number of requests in flight, and sends a new one for each response.

use std::cell::RefCell;
use std::time::Instant;

use futures_util::future::join_all;
use tokio::time::Interval;

use super::{PendingReply, Reply};
use crate::measure::{Load, Measured, Recorder};

/// A connection and the requests to send on it.
pub trait Caller {
    /// Queues the next request, or returns false if there is none. `id` is below [`Load::in_flight`].
    fn queue(&mut self, id: u64) -> bool;

    /// Sends the queued requests, waits for responses and appends those that have arrived. An error ends the caller.
    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a>;

    /// Limits the caller to one exchange per tick. The wait does not count as latency.
    fn pace(&mut self) -> Option<&mut Interval> {
        None
    }
}

/// Runs until the time of `load` is over or the callers have no more requests, and waits for all responses.
pub fn run<'a>(callers: &'a mut [impl Caller], load: &'a Load) -> impl Future<Output = Measured> {
    run_all(callers.iter_mut().map(|caller| caller as &mut dyn Caller).collect(), load)
}

async fn run_all(callers: Vec<&mut dyn Caller>, load: &Load) -> Measured {
    let recorder = RefCell::new(Recorder::new(load));
    let loops = callers.into_iter().map(async |caller| {
        let mut outstanding = 0;
        if let Err(kind) = run_one(caller, load.in_flight, &recorder, &mut outstanding).await {
            recorder.borrow_mut().failed(&kind, outstanding.max(1));
        }
    });
    // All callers share this task, so they would exhaust its budget in tokio's cooperative scheduling.
    tokio::task::unconstrained(join_all(loops)).await;
    recorder.into_inner().measured()
}

async fn run_one(
    caller: &mut dyn Caller,
    in_flight: usize,
    recorder: &RefCell<Recorder>,
    outstanding: &mut u64,
) -> Reply {
    let mut free_ids = Vec::from_iter(0..in_flight as u64);
    let mut sent = vec![Instant::now(); in_flight];
    let mut replies = vec![];
    loop {
        if let Some(ticks) = caller.pace() {
            ticks.tick().await;
        }
        let now = Instant::now();
        for id in free_ids.drain(..) {
            if recorder.borrow().open(now) && caller.queue(id) {
                sent[id as usize] = now;
                *outstanding += 1;
            }
        }
        if *outstanding == 0 {
            return Ok(());
        }
        let exchanged = caller.exchange(&mut replies).await;
        let now = Instant::now();
        for (id, reply) in replies.drain(..) {
            let sent = *sent.get(id as usize).ok_or("response to an unknown request")?;
            match reply {
                Ok(()) => recorder.borrow_mut().succeeded(sent, now),
                Err(kind) => recorder.borrow_mut().failed(&kind, 1),
            }
            *outstanding -= 1;
            free_ids.push(id);
        }
        exchanged?;
    }
}
