//! Periodic background work that cannot monopolise its event loop.
//!
//! actix's `run_interval` makes up for missed ticks without yielding. Work that takes longer than its interval then
//! runs back to back and starves the node's requests.

use std::time::Duration;

use actix::prelude::*;

use crate::runtime::env::now;

/// A run also seems long if the whole process was paused during it.
const REST_MAX: Duration = Duration::from_secs(10);

/// Runs `work` every `interval`, skipping ticks so that it takes at most `percent_max` of the event loop's time.
pub(crate) fn repeat<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    interval: Duration,
    percent_max: u32,
    mut work: impl FnMut(&mut A, &mut Context<A>) + 'static,
) {
    let mut resume_at = now();
    ctx.run_interval(interval, move |actor, ctx| {
        let started = now();
        if started >= resume_at {
            work(actor, ctx);
            resume_at = now() + (started.elapsed() * (100 - percent_max) / percent_max).min(REST_MAX);
        }
    });
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    struct Worker;

    impl Actor for Worker {
        type Context = Context<Self>;
    }

    #[actix_rt::test]
    async fn work_that_overruns_its_interval_rests_between_runs() {
        const WORK: Duration = Duration::from_millis(10);
        let (sender, mut starts) = mpsc::unbounded_channel();
        let _worker = Worker::create(|ctx| {
            repeat(ctx, WORK / 10, 25, move |_, _| {
                let _ = sender.send(now());
                std::thread::sleep(WORK);
            });
            Worker
        });
        let (first, second) = (starts.recv().await.unwrap(), starts.recv().await.unwrap());
        assert!(second - first >= 4 * WORK, "{:?}", second - first);
    }
}
