//! A simulated machine: a drive, and a node that runs on it as `kv-server` does.

use std::convert::Infallible;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kv_checkers::history::What;
use kv_checkers::history::transactions::CLOCK_DRIFT_MAX;
use kv_config::Config;
use kv_coordination::nookeeper::Nookeeper;
use kv_core::hint;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::mutant;
use kv_daemon::server::Server;
use kv_node::NodeHandle;
use kv_node::cluster::bootstrap::{Ending, SharedHome};
use kv_node::runtime::env::{Env, Simulated};
use kv_storage::home::Home;
use kv_storage::{Ranges, Space};
use kv_test_support::lock::lock;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::UnhandledPanic;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::LocalSet;

use crate::collection_workload::pages;
use crate::home::Drive;
use crate::logging;
use crate::recorder::Recorder;

/// The maximum sync latency of a healthy disk.
const SYNC_US_MAX: u64 = 5_000;

/// How long the supervisor waits before it restarts a process that has exited with an error.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// What a machine needs beside its node's [`Config`].
#[derive(Clone)]
pub struct Options {
    pub has_clock_drift: bool,
    /// Whether a supervisor restarts the process after an error. Otherwise such an exit fails the run.
    pub is_supervised: bool,
}

pub struct Machine {
    pub name: String,
    pub drive: Drive,
    pub config: Config,
    options: Options,
    skew_ms: Arc<AtomicI64>,
    sync_us_max: Arc<AtomicU64>,
    recorder: Arc<Recorder>,
    /// Seeds each start differently. Otherwise a restarted process would repeat the same random choices.
    rng: Mutex<StdRng>,
    life: Mutex<Life>,
    is_paused: watch::Sender<bool>,
}

type Job = Box<dyn FnOnce(NodeHandle) -> LocalBoxFuture<'static, ()> + Send>;

/// The externally visible state of the machine's process.
#[derive(Default)]
struct Life {
    /// Set once the node is serving.
    nookeeper: Option<Nookeeper>,
    stopping_nookeeper: Option<Nookeeper>,
    /// Set when the node has stopped itself because it cannot continue in its current state.
    ending: Option<(Ending, SharedHome)>,
    /// Stops the serving node gracefully. The message is the downtime before the next start.
    restart: Option<oneshot::Sender<Duration>>,
    jobs: Option<mpsc::UnboundedSender<Job>>,
    /// The downtime and the data directory, once a graceful stop has completed.
    shutdown: Option<(Duration, SharedHome)>,
    is_restarting: bool,
    /// The store and the error of the last exit, until the node serves again.
    exit_error: Option<(StoreId, String)>,
    /// The store of a lost disk, until the node serves again.
    lost_store: Option<StoreId>,
    /// Whether the process gets `--new-disk`, likewise.
    has_new_disk: bool,
    /// The store that the node has quarantined as rolled back, likewise.
    old_copy: Option<Drive>,
    /// Whether the node has left the ring.
    is_away: bool,
    /// An unexpected failure.
    trouble: Option<String>,
}

impl Machine {
    pub fn start(
        sim: &mut turmoil::Sim,
        config: Config,
        options: Options,
        drive: Drive,
        seed: u64,
        skew_ms: i64,
        recorder: Arc<Recorder>,
    ) -> Arc<Machine> {
        let machine = Arc::new(Machine {
            name: config.node.advertise.split(':').next().unwrap_or_default().into(),
            drive,
            config,
            options,
            skew_ms: Arc::new(AtomicI64::new(skew_ms)),
            sync_us_max: Arc::new(AtomicU64::new(SYNC_US_MAX)),
            recorder,
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            life: Mutex::default(),
            is_paused: watch::Sender::default(),
        });
        machine.set_clock(sim, skew_ms);
        let host = machine.clone();
        sim.host(machine.name.clone(), move || host.clone().run_with_pauses());
        machine
    }

    /// The store on the drive. `None` if no node has run on it since it was created or wiped.
    pub fn store(&self) -> Option<StoreId> {
        self.drive.store()
    }

    /// Multiplies the disk's healthy sync latency by `factor`.
    pub fn slow_disk(&self, factor: u64) {
        self.sync_us_max.store(SYNC_US_MAX * factor, Ordering::Relaxed);
    }

    /// Makes the engine report damage. No read fails, so a rebuild has no excuse for losing a write.
    pub fn set_damaged(&self, is_damaged: bool) {
        lock(&self.drive.damage).is_reported = is_damaged;
    }

    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.send_replace(is_paused);
    }

    /// Sets the wall clock's offset.
    pub fn set_clock(&self, sim: &turmoil::Sim, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
        self.recorder.set_clock(sim.elapsed(), self.config.node.id.0, skew_ms);
    }

    /// For the end of a run, when the checkers need the offsets no more.
    pub fn set_clock_unrecorded(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    pub fn step_clock(&self, sim: &turmoil::Sim, step_ms: i64) {
        self.set_clock(sim, self.skew_ms.load(Ordering::Relaxed) + step_ms);
    }

    /// Erases the drive. Under [`Mutant::ContinueAfterWipe`](kv_core::mutants::Mutant), the store keeps its ID.
    pub fn wipe(&self) {
        if mutant!(ContinueAfterWipe) {
            self.drive.disk().wipe();
        } else {
            self.drive.wipe();
        }
    }

    /// Erases the drive, but keeps the note that a store belongs there.
    pub fn lose_disk(&self) {
        let mut life = lock(&self.life);
        life.lost_store = life.lost_store.or(self.store());
        life.old_copy = None;
        self.drive.wipe();
    }

    /// Whether the node has not served since it lost its disk, and no operator has replaced that.
    pub fn lacks_disk(&self) -> bool {
        let life = lock(&self.life);
        life.lost_store.is_some() && !life.has_new_disk && !self.has_joined()
    }

    pub fn is_serving(&self) -> bool {
        lock(&self.life).nookeeper.is_some()
    }

    pub fn has_bad_blocks(&self) -> bool {
        lock(&self.drive.damage).has_bad_blocks()
    }

    pub fn has_joined(&self) -> bool {
        self.drive.directory.identity().is_some_and(|identity| identity.joined.is_some())
    }

    /// Erases the drive, and passes `--new-disk` to the node.
    pub fn replace_disk(&self) {
        self.lose_disk();
        self.pass_new_disk();
    }

    pub fn pass_new_disk(&self) {
        lock(&self.life).has_new_disk = true;
    }

    /// The quarantined store, until the cluster has admitted its successor.
    pub fn old_copy(&self) -> Option<Drive> {
        let life = lock(&self.life);
        let old_copy = life.old_copy.clone().filter(|_| !self.has_joined() && !life.has_new_disk);
        // `kv-server salvage --snapshot` refuses a store without an engine, so the operator counts it as lost.
        old_copy.filter(|drive| drive.directory.identity().is_some_and(|identity| identity.engine_made))
    }

    /// The drive with the data that the cluster can still get from this machine.
    pub fn data(&self) -> Drive {
        self.old_copy().unwrap_or_else(|| self.drive.clone())
    }

    pub fn take_exit_error(&self) -> Option<String> {
        let (store, error) = lock(&self.life).exit_error.take()?;
        (self.store() == Some(store)).then_some(error)
    }

    /// Clears the state of a killed process.
    pub fn stopped(&self) {
        let mut life = lock(&self.life);
        (life.nookeeper, life.ending) = (None, None);
        (life.restart, life.shutdown) = (None, None);
        life.stopping_nookeeper = None;
    }

    /// True from the request for a graceful restart until the node serves again.
    pub fn is_restarting(&self) -> bool {
        lock(&self.life).is_restarting
    }

    /// Stops a serving node as SIGTERM does. The cluster starts it again `downtime` after it has stopped.
    pub fn request_restart(&self, downtime: Duration) {
        let mut life = lock(&self.life);
        if let Some(restart) = life.restart.take() {
            life.is_restarting = restart.send(downtime).is_ok();
        }
    }

    /// Ends the process and closes its data directory if a graceful stop has completed. Returns the downtime.
    pub fn finish_shutdown(&self, sim: &mut turmoil::Sim) -> Option<Duration> {
        let (downtime, home) = lock(&self.life).shutdown.take()?;
        sim.crash(self.name.as_str());
        if lock(&home).is_quarantine_requested() {
            lock(&home).set_aside(self.draw()).expect("the node has stopped");
            self.recorder.count("automatic step: rebuild");
        }
        match Arc::into_inner(home).and_then(|home| home.into_inner().ok()).map(|home| home.close()) {
            Some(Ok(())) => {}
            Some(Err(_)) => self.drive.crash(),
            None => self.complain("the data directory is still in use after a graceful stop".into()),
        }
        self.recorder.record(What::Struck(format!("{} has stopped gracefully", self.name)));
        Some(downtime)
    }

    /// Takes the exit reason and the data directory of a node that has stopped itself.
    pub fn take_ending(&self) -> Option<(Ending, SharedHome)> {
        lock(&self.life).ending.take()
    }

    /// Prepares the data directory for a restart, as `kv-server` does. Fails if the node must not restart.
    pub fn make_ready(&self, ending: Ending, home: SharedHome) -> Result<(), String> {
        let fresh = self.draw();
        let home = Arc::into_inner(home).and_then(|home| home.into_inner().ok());
        let mut home = home.ok_or("its home is still in use after its end")?;
        if let Ending::RolledBack { .. } = ending {
            lock(&self.life).old_copy.insert(Drive::new()).restore(&self.drive.copy());
        }
        let restarts = ending.make_ready(&mut *home, fresh);
        // The process exits if its disk has failed, and is started again.
        if home.close().is_err() {
            self.drive.crash();
        }
        if !restarts.map_err(|error| format!("its home cannot be made ready: {error}"))? {
            return Err(ending.to_string());
        }
        if let Ending::RolledBack { .. } = ending {
            self.recorder.count("automatic step: quarantine a rolled-back store");
        }
        Ok(())
    }

    /// Closes the data directory, unchanged, after the node has left the ring and exited normally.
    pub fn put_away(&self, home: SharedHome) {
        match Arc::into_inner(home).and_then(|home| home.into_inner().ok()).map(|home| home.close()) {
            Some(Ok(())) => self.tell_what_is_left(),
            // The process exits even if its disk has failed.
            Some(Err(_)) => self.drive.crash(),
            None => return self.complain("its home is still in use after its end".into()),
        }
        lock(&self.life).is_away = true;
    }

    /// Records the objects and hints that remain on the disk.
    fn tell_what_is_left(&self) {
        let Some(store) = self.store() else { return };
        let engine = self.drive.disk().open();
        let scan = |space| engine.scan(space, &[], None, usize::MAX).expect("an open engine").into_iter();
        let name =
            |stored: &Bytes| Key::from_stored(stored).map_or_else(|| format!("{stored:?}"), |(_, key)| key.to_string());
        let hints = scan(Space::Hints).filter_map(|(hint, _)| hint::from_stored(&hint));
        let hints = hints.map(|(target, stored)| format!("{} for {target:?}", name(&stored)));
        let holds = scan(Space::Objects).map(|(stored, _)| name(&stored)).chain(hints).collect();
        self.recorder.record(What::Left { store, holds });
        pages::audit(store, &engine, &self.recorder);
    }

    /// Audits the pages on the disk. A node that is still running loses its engine.
    pub fn audit_pages(&self) {
        if let Some(store) = self.store() {
            pages::audit(store, &self.drive.disk().open(), &self.recorder);
        }
    }

    /// Whether the node has left the ring since the last call.
    pub fn take_away(&self) -> bool {
        std::mem::take(&mut lock(&self.life).is_away)
    }

    /// The node's replica of the coordination service, if it has one.
    pub fn nookeeper(&self) -> Option<Nookeeper> {
        lock(&self.life).nookeeper.clone()
    }

    /// Also returns the replica of a node that is shutting down, which still opens and ends sessions.
    pub fn applying_nookeeper(&self) -> Option<Nookeeper> {
        let life = lock(&self.life);
        life.nookeeper.clone().or_else(|| life.stopping_nookeeper.clone())
    }

    /// Runs code in the node's process, as `kv-server redis` does.
    pub async fn run_job<T: Send + 'static>(
        &self,
        job: impl FnOnce(NodeHandle) -> LocalBoxFuture<'static, T> + Send + 'static,
    ) -> Result<T, String> {
        let (done, result) = oneshot::channel();
        if let Some(jobs) = &lock(&self.life).jobs {
            _ = jobs.send(Box::new(|node| Box::pin(async { _ = done.send(job(node).await) })));
        } else {
            drop(done);
        }
        result.await.map_err(|_| format!("{} does not serve", self.name))
    }

    /// The first unexpected failure on this machine.
    pub fn trouble(&self) -> Option<String> {
        lock(&self.life).trouble.clone()
    }

    /// The node's actors and connections are local tasks, which run only while their set is polled.
    async fn run_with_pauses(self: Arc<Self>) -> turmoil::Result {
        let mut is_paused = self.is_paused.subscribe();
        let mut tasks = LocalSet::new();
        tasks.unhandled_panic(UnhandledPanic::ShutdownRuntime);
        let node = self.config.node.id;
        tasks.spawn_local(self.run());
        loop {
            let runs = !*is_paused.borrow_and_update();
            tokio::select! {
                biased;
                changed = is_paused.changed() => changed?,
                () = logging::on_node(node, &mut tasks), if runs => return Ok(()),
            }
        }
    }

    async fn run(self: Arc<Self>) -> turmoil::Result {
        let seed = lock(&self.rng).random();
        let mut home = self.drive.open(self.draw(), self.recorder.clone());
        home.storage = self.config.node.storage.clone();
        home.missing = lock(&self.life).lost_store;
        let home: Box<dyn Home> = Box::new(home);
        self.recorder.record(What::Started { store: home.identity().store });
        let home: SharedHome = Arc::new(Mutex::new(home));
        let (skew_ms, sync_us_max, observer) = (self.skew_ms.clone(), self.sync_us_max.clone(), self.recorder.clone());
        let mut env = Env::simulated(1, Simulated { seed, skew_ms, sync_us_max, observer });
        if self.options.has_clock_drift {
            env = env.with_clock_rate(if seed % 2 == 0 { 1.0 - CLOCK_DRIFT_MAX } else { 1.0 + CLOCK_DRIFT_MAX });
        }
        let mut config = self.config.clone();
        config.node.new_disk = lock(&self.life).has_new_disk;
        match Server::start(config, home.clone(), None, env).await {
            Ok(server) => self.serve(server, home).await,
            Err(_) if lock(&home).is_quarantine_requested() => lock(&self.life).shutdown = Some((Duration::ZERO, home)),
            // A peer may give the node a reason to stop during the handshake, before it starts serving.
            Err(error) => match error.ending() {
                Ok(ending) => self.end(ending, home),
                Err(error) => self.exit(format!("does not start: {error}"), home),
            },
        }
        std::future::pending().await
    }

    async fn stop_server(&self, server: Server) {
        {
            let mut life = lock(&self.life);
            life.stopping_nookeeper = life.nookeeper.take();
        }
        server.stop().await;
        lock(&self.life).stopping_nookeeper = None;
    }

    async fn serve(&self, server: Server, home: SharedHome) {
        let (restart, requested) = oneshot::channel();
        let trouble = self.trouble();
        let nookeeper = server.node.nookeeper().cloned();
        let (jobs, mut queued) = mpsc::unbounded_channel::<Job>();
        *lock(&self.life) = Life { nookeeper, restart: Some(restart), jobs: Some(jobs), trouble, ..Life::default() };
        let run_jobs = async {
            while let Some(job) = queued.recv().await {
                job(server.node.handle.clone()).await;
            }
            std::future::pending::<Infallible>().await
        };
        let rebuild = async { server.node.prepare_rebuild(&home, server.node.damaged().await).await };
        tokio::select! {
            biased;
            ending = server.ended() => {
                log::info!("{} ends: {ending}", self.name);
                self.stop_server(server).await;
                self.end(ending, home);
            }
            () = rebuild => {
                self.stop_server(server).await;
                lock(&self.life).shutdown = Some((Duration::ZERO, home));
            }
            Ok(downtime) = requested => {
                self.stop_server(server).await;
                lock(&self.life).shutdown = Some((downtime, home));
            }
            never = run_jobs => match never {},
        }
    }

    fn end(&self, ending: Ending, home: SharedHome) {
        match ending {
            Ending::GiveUp(error) if self.options.is_supervised => self.exit(error, home),
            ending => lock(&self.life).ending = Some((ending, home)),
        }
    }

    fn exit(&self, error: String, home: SharedHome) {
        if !self.options.is_supervised {
            return self.complain(error);
        }
        self.recorder.record(What::Struck(format!("{} exits: {error}", self.name)));
        let mut life = lock(&self.life);
        life.exit_error = self.store().zip(Some(error));
        life.shutdown = Some((RESTART_DELAY, home));
    }

    fn draw(&self) -> StoreId {
        StoreId(lock(&self.rng).random())
    }

    pub fn complain(&self, what: String) {
        let what = format!("{}: {what}", self.name);
        lock(&self.life).trouble.get_or_insert(what);
    }
}
