//! The node's environment: clocks, randomness and the event loops that actors run on.
//!
//! In production, actors run on several actix arbiters (event-loop threads) and use the machine's clocks. In a
//! simulation, everything runs on the simulated host's loop, time is virtual, and all randomness derives from one seed.
//! Sockets are abstracted separately in [`kv_wire::net`], and storage is passed in.

use std::ops::Add;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use kv_coordination::clock;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::reap::horizon::Horizon;
use kv_core::ring::{Member, Ring};
use kv_core::version::{Dot, Object, Timestamp};
use kv_wire::heartbeat::Told;
use kv_wire::net;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::runtime::clocks::Clocks;
use crate::runtime::hybrid::{ClockReading, HybridClock};
use crate::runtime::tasks;
use crate::runtime::watchdog::Watchdog;
use crate::runtime::workers::Workers;

/// Monotonic time, which is virtual in a simulation.
pub type Moment = tokio::time::Instant;

pub fn now() -> Moment {
    Moment::now()
}

/// Monotonic time that, unlike [`Moment`], keeps advancing while the machine is suspended. Leases use it, because other
/// nodes keep running during a suspend. Values are comparable only within one start of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootTime {
    nanos: u64,
}

impl BootTime {
    pub fn after_boot(elapsed: Duration) -> BootTime {
        BootTime { nanos: elapsed.as_nanos().try_into().unwrap_or(u64::MAX) }
    }

    pub fn nanos(self) -> u64 {
        self.nanos
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: BootTime) -> Duration {
        Duration::from_nanos(self.nanos.saturating_sub(earlier.nanos))
    }
}

impl Add<Duration> for BootTime {
    type Output = BootTime;

    fn add(self, later: Duration) -> BootTime {
        BootTime::after_boot(Duration::from_nanos(self.nanos).saturating_add(later))
    }
}

/// Receives a node's internal events, so that a simulation can check invariants.
pub trait Observer: Send + Sync {
    /// `store` assigned a dot to a write.
    fn minted(&self, store: StoreId, key: &Key, dot: Dot, object: &Object);

    /// `store` relied on its lease: its replica responded as leased, or its coordinator completed a strict request.
    /// This must never happen after the coordination service has expired the lease's session.
    fn strict_counted(&self, _store: StoreId) {}

    /// `store` purged a tombstone.
    fn reaped(&self, _store: StoreId, _key: &Key) {}

    /// `store` dropped the bytes of a value that expired at this Unix time.
    fn stripped(&self, _store: StoreId, _key: &Key, _expired_ms: u64) {}

    /// The node of `store` published a ring. Epochs increase within one start.
    fn published(&self, _store: StoreId, _ring: &Ring) {}

    /// The leader of a transactional bucket relies on the promises of these followers for this long, by its own clock.
    fn read_lease(&self, _group: u64, _term: u64, _followers: &[StoreId], _duration: Duration) {}

    /// `store` voted in an election of a transactional bucket.
    fn voted(&self, _group: u64, _store: StoreId, _term: u64) {}

    /// A replica applied the batch with this number, term and digest.
    fn applied_batch(&self, _group: u64, _batch: (u64, u64, u64), _time_ms: u64) {}

    /// The replica of a transactional bucket could not read or verify its data.
    fn found_damaged_replica(&self) {}
}

/// Selects an independent random stream, so that one use of randomness does not affect the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Replica incarnations.
    Incarnation = 1,
    /// Reconnect jitter.
    Reconnect = 2,
    /// Simulated disk latency.
    Disk = 3,
    /// IDs and jitter during bootstrap.
    Bootstrap = 4,
    /// The starting point of the Merkle verification cycle.
    Verify = 5,
    /// Choosing a random item to return.
    Pick = 6,
}

#[derive(Clone)]
enum Placement {
    /// Everything runs on the current event loop.
    Here,
    /// One thread per event loop: the handles of all, and the arbiters that this environment must stop.
    Arbiters(Arc<Vec<ArbiterHandle>>, Arc<Mutex<Vec<Arbiter>>>),
}

/// A node's environment. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    placement: Placement,
    seed: [u8; 32],
    arbiters: usize,
    simulated: Option<Simulated>,
    clocks: Arc<Clocks>,
    /// The origin of a simulated node's [`BootTime`].
    made: Moment,
    /// The speed of a simulated node's [`BootTime`].
    clock_rate: f64,
    hybrid: Arc<HybridClock>,
    watchdog: Arc<Watchdog>,
    workers: Workers,
}

/// The parameters that a simulation controls.
#[derive(Clone)]
pub struct Simulated {
    /// The seed of all the node's randomness. The caller must use a different one for each start.
    pub seed: u64,
    /// The wall clock's offset. May change while the node runs.
    pub skew_ms: Arc<AtomicI64>,
    /// The longest fsync latency. May change while the node runs.
    pub sync_us_max: Arc<AtomicU64>,
    pub observer: Arc<dyn Observer>,
}

impl Env {
    /// Uses real threads, the machine's clocks and OS randomness. Must be called inside an actix system.
    pub fn real(arbiters: usize) -> Env {
        let mut seed = [0; 32];
        rand::fill(&mut seed);
        let started: Vec<Arbiter> = (1..arbiters).map(|_| Arbiter::new()).collect();
        let handles: Vec<_> = std::iter::once(Arbiter::current()).chain(started.iter().map(Arbiter::handle)).collect();
        let watchdog = Arc::new(Watchdog::default());
        for (index, handle) in handles.iter().enumerate() {
            handle.spawn(watchdog.heartbeat(format!("arbiter {index}")));
        }
        handles[0].spawn(watchdog.check_stages());
        let computations = Arc::default();
        watchdog.watch("computations", &computations, Duration::ZERO);
        Env {
            placement: Placement::Arbiters(Arc::new(handles), Arc::new(Mutex::new(started))),
            seed,
            arbiters,
            simulated: None,
            clocks: Arc::default(),
            made: now(),
            clock_rate: 1.0,
            hybrid: Arc::default(),
            watchdog,
            workers: Workers::with_threads(arbiters, computations),
        }
    }

    /// Runs `arbiters` logical event loops on the current one.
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
            clock_rate: 1.0,
            hybrid: Arc::default(),
            watchdog: Arc::default(),
            workers: Workers::simulated(),
        }
    }

    #[must_use]
    pub fn with_clock_rate(self, clock_rate: f64) -> Env {
        Env { clock_rate, ..self }
    }

    pub fn arbiters(&self) -> usize {
        self.arbiters
    }

    /// Whether blocking I/O can be moved to another thread. False in a simulation.
    pub fn has_threads(&self) -> bool {
        matches!(self.placement, Placement::Arbiters(..))
    }

    pub fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// A random stream determined by the seed, `place` and `purpose`.
    pub fn rng(&self, place: u64, purpose: Purpose) -> StdRng {
        let mut seed = self.seed;
        seed.iter_mut().zip(place.to_le_bytes()).for_each(|(s, p)| *s ^= p);
        seed[31] ^= purpose as u8;
        StdRng::from_seed(seed)
    }

    /// Unix time in milliseconds, corrected if the majority of nodes contradicts this node's clock.
    pub fn wall_ms(&self) -> u64 {
        self.clocks.right_ms(self.own_wall_ms(), || self.boot_time())
    }

    pub fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// The latest expiry whose value may be stripped in a ring of this many members, if enough clocks are known.
    pub(crate) fn expiry_horizon_ms(&self, horizon: &mut Horizon, members: usize) -> Option<u64> {
        self.clocks.horizon_ms(horizon, members, self.wall_ms(), self.boot_time())
    }

    pub fn uptime(&self) -> Duration {
        self.made.elapsed()
    }

    /// Records a peer's time sample.
    pub(crate) fn tell_clock(&self, by: &Member, told: Told) {
        self.clocks.tell(by, told, self.own_wall_ms(), self.boot_time());
        self.hybrid.hear(by.store, told, self.read_clocks());
    }

    /// A hybrid logical clock timestamp for a new version. It falls when clocks are corrected.
    pub fn timestamp(&self) -> Timestamp {
        self.hybrid.now(self.read_clocks())
    }

    /// Uncorrected Unix time in milliseconds.
    pub(crate) fn own_wall_ms(&self) -> u64 {
        self.own_wall_us() / 1000
    }

    fn read_clocks(&self) -> ClockReading {
        let wall_us = self.own_wall_us();
        let since_boot = self.since_boot();
        let majority_ms = self.clocks.majority_ms(wall_us / 1000, BootTime::after_boot(since_boot));
        ClockReading { wall_us, since_boot, majority_ms }
    }

    fn own_wall_us(&self) -> u64 {
        let skew_ms = self.simulated.as_ref().map_or(0, |s| s.skew_ms.load(Ordering::Relaxed));
        (net::wall().as_micros() as i64).saturating_add(skew_ms * 1000).max(0) as u64
    }

    /// The current time on the clock that counts suspend. A simulated node is never suspended.
    pub fn boot_time(&self) -> BootTime {
        BootTime::after_boot(self.since_boot())
    }

    /// When this start of the node began, or later if the machine was suspended since.
    pub fn started(&self) -> BootTime {
        let uptime = self.drifted_uptime();
        BootTime::after_boot(self.since_boot().saturating_sub(uptime))
    }

    fn since_boot(&self) -> Duration {
        if self.simulated.is_some() { self.drifted_uptime() } else { clock::since_boot() }
    }

    #[cold]
    fn drifted_uptime(&self) -> Duration {
        self.uptime().mul_f64(self.clock_rate)
    }

    pub fn observer(&self) -> Option<&dyn Observer> {
        self.simulated.as_ref().map(|s| &*s.observer)
    }

    /// Draws the latency of one simulated fsync.
    pub fn sync_latency(&self, rng: &mut impl Rng) -> Duration {
        let most = self.simulated.as_ref().map_or(0, |s| s.sync_us_max.load(Ordering::Relaxed));
        Duration::from_micros(rng.random_range(0..=most))
    }

    /// Starts an actor on an arbiter. The index wraps around.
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

    pub fn spawn<F, T>(&self, arbiter: usize, make: F)
    where
        F: FnOnce() -> T + Send + 'static,
        T: Future<Output = ()> + 'static,
    {
        self.run_on(arbiter, Box::new(|| drop(tasks::spawn(make()))));
    }

    fn run_on(&self, arbiter: usize, run: Box<dyn FnOnce() + Send>) {
        match &self.placement {
            Placement::Here => run(),
            Placement::Arbiters(handles, _) => _ = handles[arbiter % handles.len()].spawn_fn(run),
        }
    }

    /// Takes ownership of an extra arbiter, so that [`Env::stop_arbiters`] stops it too.
    pub fn keep(&self, arbiter: Arbiter) -> ArbiterHandle {
        let handle = arbiter.handle();
        handle.spawn(self.watchdog.heartbeat("auxiliary arbiter".into()));
        if let Placement::Arbiters(_, started) = &self.placement {
            started.lock().expect("no panic while the arbiters are locked").push(arbiter);
        }
        handle
    }

    /// Stops the arbiters that this environment owns, and waits until their actors are dropped.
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
