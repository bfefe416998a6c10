//! What a node takes from its surroundings: the seam for clock, randomness and placement.
//!
//! In production an actor goes to one of several arbiters and time is the machine's. In a simulation everything runs on the
//! simulated host's own loop, time is virtual, and every random stream comes from one seed. Sockets have
//! their own seam, [`crate::wire::net`]; storage is handed in.

use std::ops::Add;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng, TryRngCore};

use super::clocks::Clocks;
use super::watchdog::Watchdog;
use crate::coordination::clock;
use crate::core::id::StoreId;
use crate::core::key::Key;
use crate::core::ring::{Member, Ring};
use crate::core::version::{Dot, Object, Timestamp};
use crate::node::hybrid::HybridClock;
use crate::wire::heartbeat::Told;
use crate::wire::net;

/// Monotonic time: real, or virtual in a simulation.
pub type Moment = tokio::time::Instant;

/// Now, by the monotonic clock.
pub fn now() -> Moment {
    Moment::now()
}

/// A moment by a monotonic clock that goes on while the machine is suspended, unlike that of [`Moment`]. Others go on meanwhile, so
/// promises to them are timed by this one. Comparable within one start of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootTime {
    nanos: u64,
}

impl BootTime {
    /// So long after the clock began.
    pub fn after_boot(elapsed: Duration) -> BootTime {
        BootTime { nanos: elapsed.as_nanos().try_into().unwrap_or(u64::MAX) }
    }

    /// Nanoseconds since the clock began; five centuries fit.
    pub fn nanos(self) -> u64 {
        self.nanos
    }
}

impl Add<Duration> for BootTime {
    type Output = BootTime;

    fn add(self, later: Duration) -> BootTime {
        BootTime::after_boot(Duration::from_nanos(self.nanos).saturating_add(later))
    }
}

/// Told of what happens inside a node; a simulation records it.
pub trait Observer: Send + Sync {
    /// `store` gave a write its dot.
    fn minted(&self, store: StoreId, key: &Key, dot: Dot, object: &Object);

    /// `store` relied on its lease: its replica replied as leased, or its coordinator answered a strict request with success.
    /// Nothing of that kind may happen after the coordination service has ended the session that the lease is of.
    fn strict_counted(&self, _store: StoreId) {}

    /// `store` forgets a deleted key.
    fn reaped(&self, _store: StoreId, _key: &Key) {}

    /// The node of `store` works by this ring from now on. Within one start of it epochs rise.
    fn published(&self, _store: StoreId, _ring: &Ring) {}
}

/// For which purpose a random stream is drawn: a draw for one does not shift the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Incarnations of a replica.
    Incarnation = 1,
    /// Jitter of reconnects.
    Reconnect = 2,
    /// Latencies of a simulated disk.
    Disk = 3,
    /// What is drawn in becoming a member of a cluster.
    Bootstrap = 4,
    /// Where the slow round of verifying what is stored begins.
    Verify = 5,
    /// Which of many is shown.
    Pick = 6,
}

#[derive(Clone)]
enum Placement {
    /// Everything on the loop that is running.
    Here,
    /// One event loop on a thread of its own each; the first runs already, the others were started here.
    Arbiters(Arc<Vec<ArbiterHandle>>, Arc<Mutex<Vec<Arbiter>>>),
}

/// A node's surroundings. Cheap to clone and to send.
#[derive(Clone)]
pub struct Env {
    placement: Placement,
    seed: [u8; 32],
    arbiters: usize,
    simulated: Option<Simulated>,
    clocks: Arc<Clocks>,
    /// When this was made: where a simulated node's [`BootTime`] begins.
    made: Moment,
    hybrid: Arc<HybridClock>,
    watchdog: Arc<Watchdog>,
}

/// What a simulation decides for a node.
#[derive(Clone)]
pub struct Simulated {
    /// The seed of all its randomness. Different at each start of a node: that is the caller's duty.
    pub seed: u64,
    /// How far its wall clock is off, in milliseconds. May change while it runs, as when somebody sets the clock.
    pub skew_ms: Arc<AtomicI64>,
    /// How long its disk takes to sync, at most, in microseconds. May change while it runs.
    pub sync_us_max: Arc<AtomicU64>,
    /// Who is told of what happens inside.
    pub observer: Arc<dyn Observer>,
}

impl Env {
    /// Real threads, the machine's clock, randomness from the operating system. Must be called inside an actix system.
    pub fn real(arbiters: usize) -> Env {
        let mut seed = [0; 32];
        rand::rngs::OsRng.unwrap_err().fill_bytes(&mut seed);
        let started: Vec<Arbiter> = (1..arbiters).map(|_| Arbiter::new()).collect();
        let handles: Vec<_> = std::iter::once(Arbiter::current()).chain(started.iter().map(Arbiter::handle)).collect();
        let watchdog = Arc::new(Watchdog::default());
        for (index, handle) in handles.iter().enumerate() {
            handle.spawn(watchdog.heartbeat(format!("arbiter {index}")));
        }
        Env {
            placement: Placement::Arbiters(Arc::new(handles), Arc::new(Mutex::new(started))),
            seed,
            arbiters,
            simulated: None,
            clocks: Arc::default(),
            made: now(),
            hybrid: Arc::default(),
            watchdog,
        }
    }

    /// One loop, `arbiters` logical ones on it, and whatever the simulation decides.
    pub fn simulated(arbiters: usize, simulated: Simulated) -> Env {
        let mut seed = [0; 32];
        rand::rngs::SmallRng::seed_from_u64(simulated.seed).fill_bytes(&mut seed);
        Env {
            placement: Placement::Here,
            seed,
            arbiters,
            simulated: Some(simulated),
            clocks: Arc::default(),
            made: now(),
            hybrid: Arc::default(),
            watchdog: Arc::default(),
        }
    }

    /// How many arbiters there are.
    pub fn arbiters(&self) -> usize {
        self.arbiters
    }

    /// Whether there are threads beside the loop: disks may then block one.
    pub fn has_threads(&self) -> bool {
        matches!(self.placement, Placement::Arbiters(..))
    }

    pub(crate) fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    /// A random stream, the same for the same seed, place and purpose.
    pub fn rng(&self, place: u64, purpose: Purpose) -> StdRng {
        let mut seed = self.seed;
        seed.iter_mut().zip(place.to_le_bytes()).for_each(|(s, p)| *s ^= p);
        seed[31] ^= purpose as u8;
        StdRng::from_seed(seed)
    }

    /// Milliseconds since 1970: by this node's wall clock, unless those of most other nodes contradict it.
    pub fn wall_ms(&self) -> u64 {
        self.clocks.right_ms(self.own_wall_ms(), || self.boot_time())
    }

    /// How the nodes' clocks differ.
    pub fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// Another node has told its time.
    pub(super) fn tell_clock(&self, by: &Member, told: Told) {
        self.clocks.tell(by, told, self.own_wall_ms(), self.boot_time());
        self.hybrid.hear(told.wall_ms * 1000, self.right_us(), self.since_boot());
    }

    /// Now, for a version: by the clock that all nodes follow.
    pub fn timestamp(&self) -> Timestamp {
        self.hybrid.now(self.right_us(), self.since_boot())
    }

    /// Milliseconds since 1970 by this node's wall clock, right or wrong.
    pub(super) fn own_wall_ms(&self) -> u64 {
        self.own_wall_us() / 1000
    }

    /// As [`Env::wall_ms`], in microseconds.
    fn right_us(&self) -> u64 {
        let own_us = self.own_wall_us();
        self.clocks.right_ms(own_us / 1000, || self.boot_time()) * 1000 + own_us % 1000
    }

    fn own_wall_us(&self) -> u64 {
        let skew_ms = self.simulated.as_ref().map_or(0, |s| s.skew_ms.load(Ordering::Relaxed));
        (net::wall().as_micros() as i64).saturating_add(skew_ms * 1000).max(0) as u64
    }

    /// Now, by the clock that counts suspend. A simulated node is never suspended.
    pub fn boot_time(&self) -> BootTime {
        BootTime::after_boot(self.since_boot())
    }

    fn since_boot(&self) -> Duration {
        if self.simulated.is_some() { self.made.elapsed() } else { clock::since_boot() }
    }

    /// Who is told of what happens inside.
    pub fn observer(&self) -> Option<&dyn Observer> {
        self.simulated.as_ref().map(|s| &*s.observer)
    }

    /// How long a simulated sync takes this time.
    pub fn sync_latency(&self, rng: &mut impl rand::Rng) -> Duration {
        let most = self.simulated.as_ref().map_or(0, |s| s.sync_us_max.load(Ordering::Relaxed));
        Duration::from_micros(rng.random_range(0..=most))
    }

    /// Starts an actor on an arbiter, counted from zero and around.
    pub fn start<A, F>(&self, arbiter: usize, make: F) -> Addr<A>
    where
        A: Actor<Context = Context<A>>,
        F: FnOnce(&mut Context<A>) -> A + Send + 'static,
    {
        match &self.placement {
            Placement::Here => A::create(make),
            Placement::Arbiters(handles, _) => A::start_in_arbiter(&handles[arbiter % handles.len()], make),
        }
    }

    /// Runs a task on an arbiter.
    pub fn spawn<F, T>(&self, arbiter: usize, make: F)
    where
        F: FnOnce() -> T + Send + 'static,
        T: Future<Output = ()> + 'static,
    {
        match &self.placement {
            Placement::Here => {
                actix_rt::spawn(make());
            }
            Placement::Arbiters(handles, _) => {
                handles[arbiter % handles.len()].spawn_fn(move || {
                    actix_rt::spawn(make());
                });
            }
        }
    }

    /// Takes an arbiter for other work, to end it with those of this environment.
    pub fn keep(&self, arbiter: Arbiter) -> ArbiterHandle {
        let handle = arbiter.handle();
        handle.spawn(self.watchdog.heartbeat("auxiliary arbiter".into()));
        if let Placement::Arbiters(_, started) = &self.placement {
            started.lock().expect("no panic while the arbiters are locked").push(arbiter);
        }
        handle
    }

    /// Ends the arbiters that this environment started, and waits until all that their actors held is dropped.
    pub fn stop_arbiters(&self) {
        let Placement::Arbiters(_, started) = &self.placement else { return };
        let started = std::mem::take(&mut *started.lock().expect("no panic while the arbiters are locked"));
        for arbiter in &started {
            arbiter.stop();
        }
        for arbiter in started {
            if arbiter.join().is_err() {
                log::error!("an event-loop thread panicked");
            }
        }
    }
}
