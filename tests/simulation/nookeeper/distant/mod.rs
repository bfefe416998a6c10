//! Makes the in-process service behave like a remote one: calls have latency, requests and responses get lost, and a
//! lagging copy serves reads where the session's guarantees and syncs allow it.
//!
//! The service is correct unless it is given a [`Lie`]. It then occasionally violates that guarantee, and the checks
//! must detect it.

mod session;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_coordination::api::{self, Error, Service, Session};
use kv_coordination::local::Local;
use kv_coordination::state::State;
use kv_test_support::lock::lock;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use session::DistantSession;
use tokio::time::{Instant, sleep};

/// The maximum one-way latency.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// The maximum lag of the copy.
const BEHIND_MAX: Duration = Duration::from_millis(300);
/// The probability that a message is lost.
const LOSS: f64 = 0.03;
/// The probability of injecting the bug at each opportunity.
const LYING: f64 = 0.05;

/// An injected bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lie {
    /// A set is acknowledged but not applied.
    LoseWrite,
    /// A set is applied twice.
    ApplyTwice,
    /// An abandoned set is applied much later, after later writes were acknowledged.
    ApplyLate,
    /// The expected version is ignored.
    IgnoreVersion,
    /// A read after a sync may be stale.
    ReadOldAfterSync,
    /// A session's reads are not monotonic.
    ReadBack,
    /// Sessions expire before their timeout.
    ExpireEarly,
    /// A watch notification is dropped.
    SkipWatch,
}

/// A handle to the service. Clones share its state.
#[derive(Clone)]
pub struct Distant(Arc<Shared>);

struct Shared {
    local: Local,
    lie: Option<Lie>,
    rng: Mutex<StdRng>,
    /// The lagging copy that may serve reads.
    copy: Mutex<State>,
}

impl Distant {
    /// Wraps a new in-process service.
    pub fn new(seed: u64, lie: Option<Lie>) -> Distant {
        let (local, rng) = (Local::new(), Mutex::new(StdRng::seed_from_u64(seed)));
        let copy = Mutex::new(local.state());
        Distant(Arc::new(Shared { local, lie, rng, copy }))
    }

    /// Advances the clock and refreshes the copy. Never returns.
    pub async fn run(self) {
        let start = Instant::now();
        let mut ahead_ms = 0;
        loop {
            for _ in 0..self.0.random(BEHIND_MAX).as_millis() {
                sleep(Duration::from_millis(1)).await;
                self.0.local.tick(start.elapsed().as_millis() as u64 + ahead_ms);
            }
            *lock(&self.0.copy) = self.0.local.state();
            if self.0.lies(Lie::ExpireEarly) {
                ahead_ms += 1_000;
            }
        }
    }
}

impl Shared {
    /// Whether to inject this bug on this occasion.
    fn lies(&self, lie: Lie) -> bool {
        self.lie == Some(lie) && lock(&self.rng).random_bool(LYING)
    }

    /// Simulates a message to or from the service. Returns false if it is lost.
    async fn travel(&self) -> bool {
        let delay = self.random(DELAY_MAX);
        sleep(delay).await;
        !lock(&self.rng).random_bool(LOSS)
    }

    fn random(&self, most: Duration) -> Duration {
        Duration::from_micros(lock(&self.rng).random_range(0..most.as_micros() as u64))
    }
}

impl Service for Distant {
    fn open(&self, timeout: Duration) -> api::Answer<'_, Box<dyn Session>> {
        Box::pin(async move {
            if !self.0.travel().await {
                return Err(lost());
            }
            let session = Arc::from(self.0.local.open(timeout).await?);
            self.0.travel().await;
            Ok(Box::new(DistantSession::new(self.0.clone(), session)) as Box<dyn Session>)
        })
    }
}

fn lost() -> Error {
    Error::ConnectionLoss { cause: "lost on the way there".into() }
}

fn unknown() -> Error {
    Error::OutcomeUnknown { cause: "lost on the way back".into() }
}
