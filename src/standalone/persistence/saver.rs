//! Runs the saves that clients ask for, those of the save points, and the one at a stop.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use indicatif::HumanBytes;
use kv_cli_runtime::now_ms;
use kv_client::Builder;
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::runtime::env::{Moment, now};
use kv_redis::persistence::{Job, SavePoint, Settings, catch_up};
use kv_storage::disk::free_bytes;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::aof_guard;
use super::files::Files;
use super::lineage::Lineage;
use super::output::Pace;
use super::thread::on_thread;
use super::writer::{Request, Targets, Writer};
use crate::directory::Directory;
use crate::error::Result;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a save is this many times its duration, so that periodic saves take a twentieth of the time.
const PAUSE_FACTOR: u32 = 19;
/// The snapshots of a failed save take a minute to expire, and backups need some too.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Larger data is saved only on request and at a stop.
const PERIODIC_BYTES_MAX: u64 = 4 << 30;
/// What a key takes in a dump besides its name and value, at most.
const KEY_OVERHEAD_BYTES: u64 = 24;
/// How long the databases may take to elect their leaders after a start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A damaged database must not keep clients from the others for longer.
const LOSS_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// A full disk must not keep clients from reading for longer.
const SHARING_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Saver<'a> {
    settings: &'a Settings,
    node: NodeHandle,
    writer: Arc<Writer>,
    /// That of the files.
    lineage: Mutex<Lineage>,
}

enum Trigger {
    Command(Option<oneshot::Sender<Infallible>>),
    SavePoint,
    Stop,
}

/// When the save points apply.
struct Schedule {
    last_success: Moment,
    not_before: Moment,
}

impl<'a> Saver<'a> {
    pub fn new(
        settings: &'a Settings,
        node: &NodeHandle,
        directory: &Arc<Directory>,
        files: Files,
        client: Builder,
    ) -> Saver<'a> {
        let store = node.start.store.to_string();
        let moves = settings.moves.clone();
        let writer = Writer {
            directory: directory.clone(),
            files,
            client,
            node: node.clone(),
            store,
            moves,
            busy: Default::default(),
        };
        Saver { settings, node: node.clone(), writer: writer.into(), lineage: Mutex::default() }
    }

    /// Lets the count of changes continue from the last load or save. Call it before clients are admitted.
    pub fn resume(&self) -> Result<()> {
        let record = self.writer.record()?;
        let mut state = self.settings.state();
        let mut position = state.position(&self.node);
        position.keys = record.data.map(|data| data.keys);
        state.saved = (record.data.is_some() && !record.is_dump_outdated).then_some(position);
        state.aof.bytes = record.find(&self.writer.files.single_aof).map_or(0, |aof| aof.bytes());
        *lock(&self.lineage) = record.lineage;
        // An in-process restart has cancelled it.
        state.running = None;
        if self.settings.refusal.is_none() {
            self.writer.files.remove_temporary(state.is_aof_enabled);
        }
        Ok(())
    }

    /// Call it before clients are admitted: their writes and a kill would hide a loss from the next start.
    pub async fn check_for_loss(&self) -> Result<()> {
        if self.settings.refusal.is_some() || lock(&self.lineage).is_empty() {
            return Ok(());
        }
        let Ok(keys @ Some(_)) = timeout(LOSS_CHECK_TIMEOUT, self.await_keys_digest()).await else { return Ok(()) };
        self.keep_files_after_loss().await?;
        let writer = self.writer.clone();
        let check = on_thread(async move || writer.has_lost_functions(keys).await);
        if timeout(LOSS_CHECK_TIMEOUT, check).await.unwrap_or(Ok(false))? {
            self.keep_files().await?;
        }
        Ok(())
    }

    /// Only a single node that has loaded files does this, so that no start waits for other nodes.
    pub async fn share_version(&self) -> Result<()> {
        let record = self.writer.record()?;
        if !self.is_single_node() || record.rdb_version.is_none() {
            return Ok(());
        }
        let writer = self.writer.clone();
        let sharing = on_thread(async move || writer.share_version(&record).await);
        timeout(SHARING_TIMEOUT, sharing).await.map_err(|error| error.to_string())?
    }

    /// Call it before clients are admitted. See [`aof_guard`].
    pub async fn guard_aof(&self) {
        if self.settings.refusal.is_some() || !self.settings.state().is_aof_enabled {
            return;
        }
        let writer = self.writer.clone();
        if let Err(error) = on_thread(async move || writer.guard_aof().await).await {
            log::error!("after a kill, Redis would start in this directory without KV's latest writes: {error}");
        }
    }

    pub async fn serve(&self) -> Infallible {
        let mut schedule = Schedule { last_success: now(), not_before: now() };
        loop {
            let job = self.settings.state().jobs.pop_front();
            let began = now();
            let result = match job {
                Some(Job::Export(done)) => {
                    if !done.is_closed() {
                        _ = done.send(self.export().await);
                    }
                    continue;
                }
                Some(Job::Save { writes_aof, opening, done }) => {
                    let result = self.save(self.targets(writes_aof), Trigger::Command(opening)).await;
                    if let Some(done) = done {
                        _ = done.send(result.clone());
                    }
                    result
                }
                None if self.is_due(&schedule) => self.save(self.targets(false), Trigger::SavePoint).await,
                None => {
                    // New writes and a restart would hide the loss from a later save. Without a lease, the ring may
                    // merely lack the newest databases.
                    if self.node.lease.is_held(self.node.env.boot_time()) {
                        _ = self.keep_files_after_loss().await.inspect_err(|error| log::error!("{error}"));
                    }
                    _ = timeout(CHECK_INTERVAL, self.settings.has_job.notified()).await;
                    continue;
                }
            };
            let mut pause = began.elapsed() * PAUSE_FACTOR;
            match result {
                Ok(()) => schedule.last_success = now(),
                Err(_) => pause = pause.max(RETRY_DELAY),
            }
            schedule.not_before = now() + pause;
        }
    }

    fn is_due(&self, schedule: &Schedule) -> bool {
        if self.settings.refusal.is_some() || now() < schedule.not_before {
            return false;
        }
        let mut state = self.settings.state();
        // Nothing else would update the AOF while the server runs.
        let uses_defaults = state.save_points.is_empty() && state.is_aof_enabled;
        let points = if uses_defaults { &SavePoint::DEFAULTS } else { &state.save_points[..] };
        let elapsed_s = schedule.last_success.elapsed().as_secs();
        let needed = points.iter().filter(|point| elapsed_s >= point.seconds).map(|point| point.changes).min();
        needed.is_some_and(|needed| state.changes(&self.node) >= needed.max(1))
    }

    fn targets(&self, writes_aof: bool) -> Targets {
        Targets { dump: true, aof: writes_aof || self.settings.state().is_aof_enabled }
    }

    async fn save(&self, targets: Targets, trigger: Trigger) -> Result<()> {
        let began = now();
        self.settings.state().running = Some((began, targets.aof));
        let result = self.write(targets, trigger).await;
        let state = &mut *self.settings.state();
        state.running = None;
        for history in [Some(&mut state.rdb), targets.aof.then_some(&mut state.aof)].into_iter().flatten() {
            history.has_failed = result.is_err();
            history.duration = Some(began.elapsed());
            if let Ok(bytes) = result {
                history.count += 1;
                history.bytes = bytes;
            }
        }
        let Files { dump, single_aof, .. } = &self.writer.files;
        let dump = if targets.dump { dump } else { single_aof }.display();
        let bytes = result.inspect_err(|error| log::error!("cannot save {dump}: {error}"))?;
        state.last_save_s = now_ms() / 1000;
        // Scripts wait for the first words, which are those of Redis.
        log::info!("DB saved on disk: {} in {dump}, in {:.1} s", HumanBytes(bytes), began.elapsed().as_secs_f64());
        Ok(())
    }

    async fn write(&self, targets: Targets, trigger: Trigger) -> Result<u64> {
        let writer = self.writer.clone();
        // `CONFIG SET appendonly yes` leads here.
        self.guard_aof().await;
        // This waits for the leaders, which know whether writes were lost.
        let keys = self.keys_digest().await;
        let position = self.settings.state().position(&self.node);
        let lineage = Lineage::read(&self.node);
        self.keep_files_after_loss().await?;
        let is_periodic = matches!(trigger, Trigger::SavePoint);
        if let Err(reason) = self.check_size(is_periodic, targets.aof).await {
            if is_periodic {
                on_thread(async move || writer.move_aside(targets.aof).await).await?;
            }
            return Err(reason);
        }
        let (pace, opening) = match trigger {
            Trigger::Command(opening) => (Pace::Background, opening),
            Trigger::SavePoint => (Pace::Background, None),
            Trigger::Stop => (Pace::Full, None),
        };
        let request = Request { keys, lineage: lineage.clone(), targets, pace, opening };
        let bytes = on_thread(async move || writer.save(request).await).await?;
        *lock(&self.lineage) = lineage;
        self.settings.state().saved = Some(position);
        self.warn_of_hidden_databases().await;
        Ok(bytes)
    }

    async fn keep_files_after_loss(&self) -> Result<()> {
        let lineage = lock(&self.lineage).clone();
        let failure = |error| format!("cannot check whether the store has lost writes: {error}");
        if self.settings.refusal.is_some() || !lineage.has_lost_writes(&self.node).await.map_err(failure)? {
            return Ok(());
        }
        self.keep_files().await
    }

    async fn keep_files(&self) -> Result<()> {
        let writer = self.writer.clone();
        on_thread(async move || writer.keep_after_loss().await).await?;
        *lock(&self.lineage) = Lineage::default();
        self.settings.state().saved = None;
        Ok(())
    }

    /// A restore or a lower value of `databases` can leave keys in a database that no client can select.
    async fn warn_of_hidden_databases(&self) {
        let reports = self.node.group_reports().await;
        let used = reports.iter().filter(|report| report.keys > 0);
        let last = used.filter_map(|report| self.node.ring.load().buckets.database_of(report.bucket.as_bytes())).max();
        if let Some(last) = last.filter(|last| *last >= self.node.config.node.resp.databases) {
            log::warn!("the dump has keys in database {last}; it loads only with `databases {}` or more", last + 1);
        }
    }

    async fn export(&self) -> Result<(std::fs::File, u64)> {
        self.check_size(false, false).await?;
        let keys = self.keys_digest().await;
        let writer = self.writer.clone();
        on_thread(async move || writer.export(keys).await).await
    }

    /// A save must not take the space that the store needs for writes.
    async fn check_size(&self, is_periodic: bool, with_aof: bool) -> Result<()> {
        let reports = self.node.group_reports().await;
        let bytes: u64 = reports.iter().map(|report| report.bytes + KEY_OVERHEAD_BYTES * report.keys).sum();
        if is_periodic && bytes > PERIODIC_BYTES_MAX {
            let limit = HumanBytes(PERIODIC_BYTES_MAX);
            return Err(format!("the save points do not apply to more than {limit}; use BGSAVE or `kv-cli backup`"));
        }
        if self.writer.directory.is_in_memory() {
            return Ok(());
        }
        let copies = if with_aof { 2 } else { 1 };
        let needed = copies * bytes + self.node.config.node.storage.disk_free_bytes_min;
        match free_bytes(&self.writer.directory.path) {
            Ok(free) if free < needed => {
                Err(format!("it needs {} of free disk space, but there are {}", HumanBytes(needed), HumanBytes(free)))
            }
            _ => Ok(()),
        }
    }

    fn is_single_node(&self) -> bool {
        self.node.ring.load().ring.members().len() == 1
    }

    /// `None` in a cluster, whose other nodes take writes at any time.
    async fn keys_digest(&self) -> Option<u64> {
        if !self.is_single_node() || !catch_up(&self.node).await {
            return None;
        }
        self.settings.state().position(&self.node).keys
    }

    /// Like `keys_digest`, but it waits for databases that are still starting.
    pub async fn await_keys_digest(&self) -> Option<u64> {
        let began = now();
        loop {
            let keys = self.keys_digest().await;
            if keys.is_some() || !self.is_single_node() || began.elapsed() > START_TIMEOUT {
                return keys;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Records that the files have all data, if the store has had no write since its last load or save.
    pub async fn mark_if_unchanged(&self) -> Result<bool> {
        let keys = self.await_keys_digest().await;
        let writer = self.writer.clone();
        on_thread(async move || {
            let is_unchanged = writer.is_unchanged(keys).await?;
            if is_unchanged {
                writer.mark_as_current().await?;
            }
            Ok(is_unchanged)
        })
        .await
    }

    /// The save at a stop. `is_final` tells whether all Redis clients are gone.
    pub async fn finish(&self, is_final: bool) -> Result<()> {
        let (request, has_save_points, has_aof) = {
            let mut state = self.settings.state();
            state.jobs.clear();
            (state.saves_at_stop, !state.save_points.is_empty(), state.is_aof_enabled)
        };
        if let Some(refusal) = self.settings.refusal {
            if request == Some(true) {
                log::warn!("SHUTDOWN SAVE writes no dump: {refusal}");
            }
            return Ok(());
        }
        // `NOSAVE` concerns only the dump: Redis's AOF would have every write all the same.
        let targets = Targets { dump: request.unwrap_or(has_save_points || has_aof), aof: has_aof };
        // The other nodes of a cluster go on, so no save would be the last one.
        let is_wanted = request == Some(true) || (targets.dump || targets.aof) && self.is_single_node();
        if !is_wanted && (targets.dump || targets.aof) {
            log::warn!("a node of a cluster saves no dump when it stops; for a current one, use SHUTDOWN SAVE");
        }
        let keys = self.keys_digest().await;
        self.keep_files_after_loss().await?;
        let writer = self.writer.clone();
        let is_unchanged = on_thread(async move || writer.is_unchanged(keys).await).await.unwrap_or(false);
        let is_saved = is_unchanged && self.writer.has_own_files(has_aof).unwrap_or(false);
        if is_wanted && !is_saved {
            self.save(targets, Trigger::Stop).await.map_err(|error| {
                format!(
                    "the dump was not updated: {error}. The store is unaffected, but Redis would start with older data"
                )
            })?;
        }
        // In a cluster, the operator stops the writers before `SHUTDOWN SAVE`, so this save is complete too.
        if is_final && is_wanted && has_aof {
            let files = self.writer.files.clone();
            on_thread(async move || aof_guard::remove(&files)).await?;
        }
        if is_final && keys.is_some() && (is_wanted || is_unchanged) {
            let writer = self.writer.clone();
            // Without the mark, a start compares the data itself, which fails only if keys have expired meanwhile.
            if let Err(error) = on_thread(async move || writer.mark_as_current().await).await {
                log::warn!("{error}");
            }
        }
        Ok(())
    }
}
