//! Seeded clients of the coordination service.
//!
//! The clients share a few znodes to create contention. [`writing`] clients modify and read them, [`electing`] clients
//! run the leader election recipe, and [`watching`] clients wait for notifications. Each client holds and renews a
//! session, and opens another when it ends. Occasionally a client cancels a call midway or lets its session expire.

mod electing;
mod watching;
mod writing;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_checkers::nookeeper::history::Micros;
use kv_coordination::api::{Answer, Error, Service, Session};
use kv_coordination::tree::{CreateMode, Path, Refusal};
use kv_test_support::nookeeper_recorder::Recorder;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::nookeeper::recorded::Recorded;

/// The parent of the nodes that clients write.
const WRITTEN: &str = "/written";
/// The parent of the election candidates.
const ELECTION: &str = "/election";
/// The children of `WRITTEN`.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The clients' timing parameters.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// When the clients stop writing.
    pub until: Micros,
    /// The longest pause between two calls.
    pub pause_max: Duration,
    /// The timeout of a call.
    pub patience: Duration,
    /// The session timeout.
    pub session: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Writing,
    Electing,
    Watching,
}

pub struct Client {
    service: Recorded,
    recorder: Arc<Recorder>,
    rng: StdRng,
    habits: Habits,
}

impl Client {
    pub fn new(service: Arc<dyn Service>, recorder: Arc<Recorder>, habits: Habits, seed: u64) -> Client {
        let id = recorder.next_client();
        let rng = StdRng::seed_from_u64(seed ^ (u64::from(id.0) << 32));
        Client { service: Recorded { service, recorder: recorder.clone(), client: id }, recorder, rng, habits }
    }

    /// Runs until `Habits::until`. A watcher runs indefinitely, so that it is notified of the last change.
    pub async fn run(mut self, role: Role) {
        self.prepare().await;
        while role == Role::Watching || self.has_time() {
            let wanted = self.habits.session;
            if let Some(Ok(session)) = patiently(self.habits.patience, self.service.open(wanted)).await {
                let mut held = Held { session, renewed: Instant::now() };
                match role {
                    Role::Writing => self.write(&mut held).await,
                    Role::Electing => self.elect(&mut held).await,
                    Role::Watching => self.watch(&mut held).await,
                }
            }
            self.pause().await;
        }
    }

    /// Reads every written node for the checks, retrying until each read succeeds.
    pub async fn look_at_all(mut self) {
        self.prepare().await;
        for name in NAMES {
            while !self.looked_at(&below(WRITTEN, name)).await {
                self.pause().await;
            }
        }
    }

    async fn looked_at(&self, path: &Path) -> bool {
        let (patience, wanted) = (self.habits.patience, self.habits.session);
        let Some(Ok(session)) = patiently(patience, self.service.open(wanted)).await else { return false };
        let synced = patiently(patience, session.sync()).await.is_some_and(|synced| synced.is_ok());
        let read = synced && patiently(patience, session.exists(path)).await.is_some_and(|read| read.is_ok());
        // The checks do not depend on whether the session is closed or expires.
        let _ = patiently(patience, session.close()).await;
        read
    }

    /// Creates the parent nodes.
    async fn prepare(&mut self) {
        while !self.prepared().await {
            self.pause().await;
        }
    }

    async fn prepared(&self) -> bool {
        let (patience, wanted) = (self.habits.patience, self.habits.session);
        let Some(Ok(session)) = patiently(patience, self.service.open(wanted)).await else { return false };
        for parent in [WRITTEN, ELECTION] {
            let created = session.create(&path(parent), self.recorder.next_data(), CreateMode::Persistent);
            match patiently(patience, created).await {
                Some(Ok(_) | Err(Error::Refused(Refusal::NodeExists { .. }))) => {}
                _ => return false,
            }
        }
        true
    }

    fn has_time(&self) -> bool {
        self.recorder.now() < self.habits.until
    }

    async fn pause(&mut self) {
        let millis = self.rng.random_range(0..=self.habits.pause_max.as_millis() as u64);
        sleep(Duration::from_millis(millis)).await;
    }

    fn data(&self) -> Bytes {
        self.recorder.next_data()
    }

    /// The timeout for the next call. Occasionally it is so short that the call is cancelled midway.
    fn patience(&mut self) -> Duration {
        match self.rng.random_bool(0.05) {
            true => Duration::from_millis(self.rng.random_range(0..20)),
            false => self.habits.patience,
        }
    }

    /// Renews the session if that is due. Returns false if it has expired.
    async fn keep(&self, held: &mut Held) -> bool {
        if held.renewed.elapsed() < held.session.timeout() / 3 {
            return true;
        }
        held.renewed = Instant::now();
        !has_expired(&patiently(self.habits.patience, held.session.renew()).await)
    }
}

/// A session and the time of its last renewal.
struct Held {
    session: Box<dyn Session>,
    renewed: Instant,
}

/// Awaits a response. Returns `None` on a timeout.
async fn patiently<T>(patience: Duration, answer: Answer<'_, T>) -> Option<Result<T, Error>> {
    timeout(patience, answer).await.ok()
}

fn has_expired<T>(answer: &Option<Result<T, Error>>) -> bool {
    matches!(answer, Some(Err(Error::SessionExpired)))
}

fn path(text: &str) -> Path {
    text.parse().expect("a path")
}

fn below(parent: &str, name: &str) -> Path {
    path(parent).child(name).expect("a name")
}
